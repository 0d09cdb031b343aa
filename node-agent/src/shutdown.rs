//! Graceful node shutdown: the node stops being ready, then its pods are terminated with their grace periods, critical pods last.
//! Source: Kubernetes, "Node Shutdowns".

use std::time::Duration;

use futures::future::join_all;
use tokio::time::timeout;
use tracing::info;

use crate::{
    agent::Agent,
    eviction, node,
    pod::{
        manager::Manager,
        model::{self, Sandbox},
        worker::{Msg, Running},
    },
};

/// The status reason and message of a pod that a shutdown has terminated.
pub(crate) const REASON: &str = "Terminated";
pub(crate) const MESSAGE: &str = "Pod was terminated in response to imminent node shutdown.";

/// How long to wait for the API server, which may have shut down first, to show a status.
const REPORT_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns when no pod runs any more. New pods stay pending. The service manager bounds the total time.
pub(crate) async fn run(agent: &Agent, pods: &Manager) {
    info!("the host is shutting down; terminating pods");
    agent.is_shutting_down.send_replace(true);
    // First, so that replacements are scheduled elsewhere.
    let mut own = agent.node.subscribe();
    let is_tainted = own.wait_for(|own| own.as_deref().is_some_and(node::is_tainted_not_ready));
    let _ = timeout(REPORT_TIMEOUT, is_tainted).await;
    let (critical, ordinary): (Vec<_>, Vec<_>) = pods
        .workers()
        .into_iter()
        .partition(|worker| eviction::is_critical(&worker.shared.pod.read()));
    for workers in [ordinary, critical] {
        join_all(workers.iter().map(terminate)).await;
    }
}

async fn terminate(worker: &Running) {
    let _ = worker.sender.send(Msg::NodeShutdown);
    let mut changes = worker.shared.changed.subscribe();
    let stopped = async {
        let _ = changes
            .wait_for(|_| worker.shared.view.read().sandbox == Sandbox::Removed)
            .await;
        let is_reported = changes.wait_for(|_| model::ended(&worker.shared.pod.read()).is_some());
        let _ = timeout(REPORT_TIMEOUT, is_reported).await;
    };
    tokio::select! {
        () = stopped => {}
        () = worker.sender.closed() => {}
    }
}
