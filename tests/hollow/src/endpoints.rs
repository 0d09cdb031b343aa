//! The endpoints that a node follows on demand, with the agent's own code.
//!
//! A pod's annotation `hollow/calls` names the Services that it connects to when it starts, as `namespace/name,...`. Its node
//! follows them from then on.

use std::{collections::BTreeSet, sync::Arc};

use futures::StreamExt as _;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use serde::Deserialize;
use skiff_node_client::endpoints::{Interest, Slice, follow};
use tokio::sync::watch;

use crate::node::Node;

/// The name in `--without` and in the statistics, shared with the watch that this replaces.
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
pub struct UsedServices(watch::Sender<Interest>);

impl Default for UsedServices {
    fn default() -> Self {
        let api = BTreeSet::from(["default/kubernetes".to_owned()]);
        Self(watch::Sender::new(Interest::Only(api.into())))
    }
}

impl UsedServices {
    /// Adds the Services of a pod's annotation.
    pub fn add(&self, calls: &str) {
        for key in calls.split_terminator(',') {
            self.0.send_if_modified(|interest| match interest {
                Interest::Only(keys) => !keys.contains(key) && Arc::make_mut(keys).insert(key.to_owned()),
                Interest::All => false,
            });
        }
    }
}

/// Reads the first endpoints, and leaves a task that follows them.
pub async fn start(node: &Node) {
    let mut updates = follow::<Unread>(node.client.agent.clone(), node.services.0.subscribe());
    let (mut next, stats) = (updates.next().await, Arc::clone(&node.fleet.stats));
    tokio::spawn(async move {
        while let Some(bytes) = next.take().map(|update| update.bytes) {
            stats.received(NAME, bytes);
            next = updates.next().await;
        }
    });
}
