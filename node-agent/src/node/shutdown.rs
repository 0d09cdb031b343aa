//! Graceful node shutdown: the node stops being ready, then its pods are terminated with their grace periods,
//! critical pods after the others, and node plugins last. Source: Kubernetes, "Node Shutdowns".

use std::{path::Path, time::Duration};

use futures::future::join_all;
use k8s_openapi::api::core::v1::Pod;
use skiff_node_client::NodeContext;
use skiff_pod::{PodWorker, Pods, model::Sandbox};
use skiff_pod_spec::pod;
use tokio::time::timeout;
use tracing::info;

/// How long to wait for the API server, which may have shut down first, to show a status.
const REPORT_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns when no pod runs any more. New pods stay pending. The service manager bounds the total time.
#[tracing::instrument(name = "shutdown", skip_all)]
pub(crate) async fn run(node: &NodeContext, pods: &Pods) {
    info!("the host is shutting down; terminating pods");
    pods.begin_shutdown();
    // First, so that replacements are scheduled elsewhere.
    let mut own = node.object.subscribe();
    let is_tainted = own.wait_for(|own| own.as_deref().is_some_and(super::is_tainted_not_ready));
    let _ = timeout(REPORT_TIMEOUT, is_tainted).await;
    let (plugins, others): (Vec<_>, Vec<_>) = pods
        .workers()
        .into_iter()
        .partition(|worker| is_plugin(&worker.state.pod()));
    let (critical, ordinary): (Vec<_>, Vec<_>) = others
        .into_iter()
        .partition(|worker| pod::is_critical(&worker.state.pod()));
    for workers in [ordinary, critical, plugins] {
        join_all(workers.iter().map(terminate)).await;
    }
}

/// Returns whether a pod may be a CSI driver, which has to unpublish the volumes of the others.
pub(crate) fn is_plugin(pod: &Pod) -> bool {
    let mut sources = pod::volumes(pod).filter_map(|volume| volume.host_path.as_ref());
    sources.any(|source| Path::new(&source.path).starts_with(skiff_host_paths::KUBELET))
}

async fn terminate(worker: &PodWorker) {
    worker.terminate();
    let stopped = async {
        worker
            .state
            .wait_for(|view| view.sandbox == Sandbox::Removed)
            .await;
        let _ = timeout(REPORT_TIMEOUT, worker.state.end_reported()).await;
    };
    tokio::select! {
        () = stopped => {}
        () = worker.ended() => {}
    }
}
