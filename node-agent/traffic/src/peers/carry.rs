//! Carries packets over a stream through the API server, for peers that UDP does not reach.

use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant},
};

use skiff_pod_network::{CarryUntil, PodNetwork};
use skiff_streaming::tunnel;
use tokio_util::task::AbortOnDropHandle;
use tracing::{debug, info};

use crate::context::Context;

/// Bounds of the backoff between attempts to reach one peer.
const MIN_RETRY_DELAY: Duration = Duration::from_secs(2);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(30);

/// An attempt to reach one peer.
struct Attempt {
    started: Instant,
    /// The delay before the next attempt.
    delay: Duration,
    task: AbortOnDropHandle<()>,
}

/// The streams that this node has requested, by peer.
#[derive(Default)]
pub(super) struct Streams(HashMap<String, Attempt>);

impl Streams {
    /// Requests a stream to each peer that needs one.
    pub fn reconcile(&mut self, context: &Arc<Context>, network: &Arc<PodNetwork>) {
        let unreached = network.unreached_peers();
        self.0
            .retain(|name, attempt| !attempt.task.is_finished() || unreached.contains(name));
        for name in unreached {
            let delay = match self.0.get(&name) {
                Some(attempt) if !attempt.task.is_finished() || attempt.started.elapsed() < attempt.delay => {
                    continue;
                }
                Some(attempt) => skiff_support::backoff::doubled(attempt.delay, MAX_RETRY_DELAY),
                None => MIN_RETRY_DELAY,
            };
            let task = tokio::spawn(carry(Arc::clone(context), Arc::clone(network), name.clone()));
            let attempt = Attempt {
                started: Instant::now(),
                delay,
                task: AbortOnDropHandle::new(task),
            };
            self.0.insert(name, attempt);
        }
    }
}

#[tracing::instrument(name = "packet stream", skip_all, fields(node = node))]
async fn carry(context: Arc<Context>, network: Arc<PodNetwork>, node: String) {
    match tunnel::packets_to(&context.node.uplink, &node).await {
        Ok(stream) => {
            info!("UDP does not get through; relaying packets through the server");
            let ended = network.carry(&node, stream, CarryUntil::Direct).await;
            info!(?ended, "stopped relaying packets through the server");
        }
        Err(error) => debug!(%error, "no stream for packets"),
    }
}
