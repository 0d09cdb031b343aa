//! The controllers and the scheduler. Each controller is level-triggered: for one key at a time, it computes
//! a plan from the desired and the observed state, and then applies it. They run in the server process on the
//! Raft leader, and reach the API through the [`Api`] trait, with the same admission, validation and
//! conflicts as any client but without HTTP.
//!
//! The main path starts at [`run`] in this file. `registration.rs` lists the controllers, and `machinery/`
//! has the caches, queue and client that they share.

mod access;
mod earlier_releases;
mod lifecycle;
mod machinery;
mod network;
mod registration;
mod scheduler;
mod simulated_node;
mod storage;
#[cfg(test)]
mod testing;
mod workloads;

use std::{sync::Arc, time::Duration};

use futures::FutureExt as _;
pub use skiff_control_client::{
    Api, ApiError, Binding, DeleteOptions, ResourceKind, ResourceName, WatchEvent,
};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

pub use access::certificate::{CertificateAuthority, IssueError, Usage};
pub use lifecycle::crd::Definition;
pub use lifecycle::node::ranges as pod_ranges;
pub use lifecycle::systempod::Liveness;
use machinery::{Caches, Client, Clock, Recorder};
pub use machinery::{Metrics, supervise_loop};
pub use network::gateway::resolve_gateways;
pub use network::loadbalancer::{Network as PoolNetwork, Pool, PoolError};
pub use registration::Scope;
pub use storage::{
    localvolume::RETAINED_BY_RESTORE,
    localvolume::record_restore,
    record::{pause_retention, withdraw_volume_orders},
    snapshot::SNAPSHOT_CONTENT,
};

/// Settings of the controllers.
#[derive(Clone)]
pub struct Config {
    /// The controllers that run.
    pub scope: Scope,
    /// PEM of the cluster's CAs, for `kube-root-ca.crt` in every namespace.
    pub root_ca: tokio::sync::watch::Receiver<String>,
    /// Signs approved CertificateSigningRequests; without one they stay unsigned.
    pub certificate_authority: Option<Arc<dyn CertificateAuthority>>,
    /// The cluster's pod range, of which every node gets a subnet (`spec.podCIDR`). An IPv6 range may follow
    /// after a comma; every node then gets a /64 too.
    pub pod_cidr: String,
    /// The prefix length of a node's IPv4 subnet.
    pub node_cidr_mask_size: u8,
    /// A node whose Lease is older than this is not ready. Kubernetes: 40 s.
    pub node_grace_seconds: u64,
    /// Whether Services of type LoadBalancer get addresses.
    pub has_load_balancer: bool,
    /// Addresses for Services of type LoadBalancer. Without a pool they get the addresses of the nodes.
    pub load_balancer_pool: Option<Pool>,
    /// The output of [`resolve_gateways`], or an empty resolution if the Gateway API is disabled.
    pub gateways: skiff_gateway::Resolutions,
    /// Whether the Gateway API is enabled.
    pub has_gateway: bool,
    /// Whether the HorizontalPodAutoscaler controller runs.
    pub has_autoscaler: bool,
    /// The servers' liveness in a kind cluster, which has system pods; `None` in any other.
    pub system_pods: Option<Liveness>,
    /// The controllers' work queue metrics.
    pub metrics: Metrics,
}

/// After a panic in a shared cache, all controllers start again after this time.
const RESTART_DELAY: Duration = Duration::from_secs(5);

/// Runs all controllers and the scheduler until `stop` is cancelled (leadership lost or shutdown). Returns
/// when all have ended. `api` gives each controller its own identity by name.
///
/// The names are those of the bootstrap roles; `registration.rs` lists them.
pub async fn run(api: impl Fn(&'static str) -> Arc<dyn Api>, config: Config, stop: CancellationToken) {
    loop {
        let term = stop.child_token();
        // The call and the `await` are separate statements, so that the future does not hold the reference to
        // `api`.
        let running = run_with(&api, config.clone(), Clock::system(), term);
        running.await;
        // Unless `stop` is cancelled, only a panic ends a term. The next term starts with empty caches.
        tokio::select! {
            () = stop.cancelled() => return,
            () = tokio::time::sleep(RESTART_DELAY) => {}
        }
    }
}

/// Does the work of [`run`] with a given clock. Tasks start at the call; `api` is used only then.
pub(crate) fn run_with(
    api: &dyn Fn(&'static str) -> Arc<dyn Api>,
    config: Config,
    clock: Clock,
    stop: CancellationToken,
) -> impl Future<Output = ()> + Send + use<> {
    let caches = Arc::new(Caches::default());
    let recorder = Recorder::new(clock.clone(), config.metrics.dropped_events());
    let client =
        |name: &'static str| Client::new(name, api(name), caches.clone(), recorder.clone(), clock.clone());
    let graph = Arc::new(lifecycle::garbage::Graph::default());
    let watcher = api("generic-garbage-collector");
    let mut tasks = JoinSet::new();

    let controllers = registration::register(&client, &config, &graph).controllers;
    caches.feed(&watcher, &mut tasks, &stop);
    if config.scope != Scope::ApiServer {
        tasks.spawn(
            stop.clone()
                .run_until_cancelled_owned(graph.feed(watcher))
                .map(drop),
        );
    }
    tasks.spawn(stop.clone().run_until_cancelled_owned(recorder.run()).map(drop));

    async move {
        tokio::select! {
            () = caches.synced() => {
                for controller in controllers {
                    tasks.spawn(stop.clone().run_until_cancelled_owned(controller).map(drop));
                }
            }
            () = stop.cancelled() => {}
        }
        while let Some(ended) = tasks.join_next().await {
            if let Err(error) = ended
                && error.is_panic()
            {
                // Controllers recover by themselves, so this is a cache or the event recorder, which all
                // share.
                tracing::error!(%error, "a task that all controllers share panicked");
                stop.cancel();
            }
        }
    }
}
