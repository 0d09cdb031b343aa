//! The endpoints that a node follows on demand, with the agent's own code.
//!
//! A pod's annotation `hollow/calls` names the Services that it connects to when it starts, as
//! `namespace/name,...`. Its node follows them from then on. Each first connection waits for the endpoints,
//! and that wait counts as a call.

use std::{collections::BTreeSet, sync::Arc, time::Instant};

use futures::StreamExt as _;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use serde::Deserialize;
use skiff_node_client::endpoints::{Interest, Slice, follow};
use tokio::sync::watch;

use crate::{node::Node, stats::Stats};

/// The name for `--without` and the statistics. The EndpointSlice watch, which this module replaces, has the
/// same name.
pub const NAME: &str = "endpointslices";

/// A slice whose content is skipped.
#[derive(Default, Deserialize)]
struct Unread {}

impl From<EndpointSlice> for Unread {
    fn from(_: EndpointSlice) -> Self {
        Self {}
    }
}

impl Slice for Unread {}

/// The Services that a node's pods have used.
pub struct UsedServices {
    wanted: watch::Sender<Interest>,
    /// The Services whose endpoints have arrived: all of them, until the node follows endpoints on demand.
    known: watch::Sender<Interest>,
}

impl Default for UsedServices {
    fn default() -> Self {
        let api = BTreeSet::from(["default/kubernetes".to_owned()]);
        Self {
            wanted: watch::Sender::new(Interest::Only(api.into())),
            known: watch::Sender::new(Interest::All),
        }
    }
}

impl UsedServices {
    /// Uses the Services of a pod's annotation, one after the other.
    pub async fn connect(&self, calls: &str, stats: &Stats) {
        for key in calls.split_terminator(',') {
            if self.known.borrow().has(key) {
                continue;
            }
            let started = Instant::now();
            self.wanted.send_modify(|wanted| {
                if let Interest::Only(keys) = wanted {
                    Arc::make_mut(keys).insert(key.to_owned());
                }
            });
            let _ = self.known.subscribe().wait_for(|known| known.has(key)).await;
            stats.called(started.elapsed());
        }
    }
}

/// Reads the first endpoints, and leaves a task that follows them.
pub async fn start(node: Arc<Node>) {
    let mut updates = follow::<Unread>(node.client.agent.clone(), node.services.wanted.subscribe());
    let mut next = updates.next().await;
    tokio::spawn(async move {
        while let Some(update) = next {
            if update.covers == Interest::All {
                node.fleet
                    .stats
                    .error(NAME, &anyhow::anyhow!("fell back to a watch of all slices"));
            }
            node.services.known.send_replace(update.covers);
            next = updates.next().await;
        }
    });
}
