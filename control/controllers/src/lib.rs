//! Controllers and scheduler: level-triggered, one key at a time, desired and observed in, a plan out, then carried
//! out. They run on the Raft leader, in the server's process, and reach the API through the [`Api`] trait: the same
//! admission, validation and conflicts as any client, without HTTP in between.

mod access;
mod lifecycle;
mod machinery;
mod network;
mod registration;
mod scheduler;
mod storage;
#[cfg(test)]
mod testing;
mod workloads;

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use futures::{FutureExt as _, stream::BoxStream};
use serde_json::Value;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

pub use access::certificate::{CertificateAuthority, Usage};
pub use lifecycle::node::ranges as pod_ranges;
pub use machinery::Metrics;
use machinery::{Caches, Client, Clock, Recorder};
pub use network::loadbalancer::Pool;
pub use storage::localvolume::RETAINED_BY_RESTORE;

/// Names a resource: group (empty for core), version, plural.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ResourceName<'a> {
    /// API group, empty for core.
    pub group: &'a str,
    /// Version.
    pub version: &'a str,
    /// Plural.
    pub plural: &'a str,
}

/// An API error as controllers need to tell them apart.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{reason} ({code}): {message}")]
pub struct ApiError {
    /// HTTP code: 404 gone, 409 conflict or already exists, 410 expired, 422 invalid …
    pub code: u16,
    /// Kubernetes' reason: `NotFound`, `Conflict`, `AlreadyExists`, `Expired` …
    pub reason: String,
    /// Text.
    pub message: String,
}

/// One watch event. Objects are JSON, in the bytes that the store has: they cost nothing to keep.
#[derive(Clone, Debug)]
pub enum WatchEvent {
    /// Everything that exists follows, up to [`Synced`](Self::Synced).
    Listing,
    /// Created or changed, or listed.
    Applied(Bytes),
    /// Deleted; the last state.
    Deleted(Bytes),
    /// What was not listed does not exist.
    Synced,
}

/// How a patch is to be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PatchKind {
    /// RFC 7386.
    Merge,
    /// RFC 6902.
    Json,
    /// Kubernetes' strategic merge.
    Strategic,
}

/// How to delete.
#[derive(Clone, Debug, Default)]
pub struct DeleteOptions {
    /// Only the object with this uid.
    pub uid: Option<String>,
    /// Only at this resourceVersion.
    pub resource_version: Option<String>,
    /// `Background`, `Foreground`, `Orphan`.
    pub propagation: Option<&'static str>,
    /// Grace period in seconds.
    pub grace_seconds: Option<i64>,
}

/// The API as controllers see it; `skiff-control` implements it over the server's registry with the controller's
/// own service-account identity (`system:serviceaccount:kube-system:<controller>` or `system:kube-scheduler`).
#[async_trait]
pub trait Api: Send + Sync + 'static {
    /// Every kind that is stored now, here or by an extension API server, once per kind and not per version.
    fn kinds(&self) -> Vec<Arc<ResourceKind>>;
    /// Yields whenever [`kinds`](Self::kinds) may have changed.
    fn kind_changes(&self) -> BoxStream<'static, ()>;
    /// Reads one object.
    async fn get(&self, r: ResourceName<'_>, namespace: &str, name: &str) -> Result<Arc<Value>, ApiError>;
    /// Lists objects, in one namespace or (empty) everywhere.
    async fn list(&self, r: ResourceName<'_>, namespace: &str) -> Result<Vec<Arc<Value>>, ApiError>;
    /// Like [`list`](Self::list), but may leave out everything except namespace, name, UID, finalizers and deletion timestamp. Whole
    /// objects take ten times the memory of their JSON.
    async fn list_metadata(&self, r: ResourceName<'_>, namespace: &str) -> Result<Vec<Arc<Value>>, ApiError> {
        self.list(r, namespace).await
    }
    /// Follows the objects of a resource whose JSON, without spaces between its parts, is `wanted`: first a listing, then changes, as many
    /// at once as there are, or none if there were only others. An object that is wanted no more is told once again, deletions always are,
    /// and so is what is stored encrypted. Ends by itself only when the server stops; after being left behind it lists again.
    fn watch(&self, r: ResourceName<'_>, wanted: fn(&str) -> bool) -> BoxStream<'static, Vec<WatchEvent>>;
    /// Creates; `metadata.namespace` in the object says where.
    async fn create(&self, r: ResourceName<'_>, object: &Value) -> Result<Arc<Value>, ApiError>;
    /// Replaces; the object's resourceVersion is the precondition. `subresource` is empty, `status`, `finalize`, …
    async fn update(
        &self,
        r: ResourceName<'_>,
        subresource: &str,
        object: &Value,
    ) -> Result<Arc<Value>, ApiError>;
    /// Patches.
    async fn patch(
        &self,
        r: ResourceName<'_>,
        namespace: &str,
        name: &str,
        subresource: &str,
        kind: PatchKind,
        patch: &Value,
    ) -> Result<Arc<Value>, ApiError>;
    /// Deletes.
    async fn delete(
        &self,
        r: ResourceName<'_>,
        namespace: &str,
        name: &str,
        options: &DeleteOptions,
    ) -> Result<(), ApiError>;
    /// Reads the `scale` subresource of an object. `None` if its resource has none.
    async fn scale(
        &self,
        r: ResourceName<'_>,
        namespace: &str,
        name: &str,
    ) -> Result<Option<Value>, ApiError>;
    /// Replaces the `scale` subresource of an object; the resourceVersion of `scale` is the precondition.
    async fn update_scale(
        &self,
        r: ResourceName<'_>,
        namespace: &str,
        name: &str,
        scale: &Value,
    ) -> Result<(), ApiError>;
    /// Gets a path below the best version of a metrics API group, built-in or aggregated. Empty parameters are left out.
    async fn metrics(
        &self,
        group: &str,
        path: &[&str],
        parameters: &[(&str, &str)],
    ) -> Result<Value, ApiError>;
    /// Binds many pods to nodes in one log entry where possible: `(namespace, name, uid, node)` each; one result
    /// per pod, in order.
    async fn bind(&self, bindings: &[Binding]) -> Vec<Result<(), ApiError>>;
}

/// A scheduling decision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Binding {
    /// Pod namespace.
    pub namespace: String,
    /// Pod name.
    pub name: String,
    /// Pod uid (precondition).
    pub uid: String,
    /// Node name.
    pub node: String,
}

/// One stored kind, for the controllers that look at all of them.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ResourceKind {
    /// API group, empty for core.
    pub group: String,
    /// The version to read it in.
    pub version: String,
    /// Plural.
    pub plural: String,
    /// Kind, e.g. `Deployment`: owner references name kinds, not resources.
    pub kind: String,
    /// Lives in a namespace.
    pub namespaced: bool,
    /// Comes from a CustomResourceDefinition.
    pub is_custom: bool,
    /// Stored by an extension API server, which may be unavailable.
    pub is_aggregated: bool,
}

impl ResourceKind {
    /// Its resource.
    pub fn name(&self) -> ResourceName<'_> {
        ResourceName {
            group: &self.group,
            version: &self.version,
            plural: &self.plural,
        }
    }
}

/// Settings of the controllers.
#[derive(Clone, Debug)]
pub struct Config {
    /// PEM of the cluster's CAs, for `kube-root-ca.crt` in every namespace.
    pub root_ca: tokio::sync::watch::Receiver<String>,
    /// Signs approved CertificateSigningRequests; without one they stay unsigned.
    pub certificate_authority: Option<Arc<dyn CertificateAuthority>>,
    /// Pods of the cluster get addresses from here; every node gets a part (`spec.podCIDR`), and with a second range, of IPv6,
    /// behind a comma a /64 beside it.
    pub pod_cidr: String,
    /// The prefix length of a node's IPv4 part.
    pub node_cidr_mask_size: u8,
    /// A node whose Lease is older than this is not ready. Kubernetes: 40 s.
    pub node_grace_seconds: u64,
    /// Addresses for services of type LoadBalancer; without, they have those of the nodes.
    pub load_balancer_pool: Option<Pool>,
    /// Whether the HorizontalPodAutoscaler controller runs.
    pub has_autoscaler: bool,
    /// Where the controllers count their work.
    pub metrics: Metrics,
}

/// After a panic in a shared cache, all controllers start again after this time.
const RESTART: Duration = Duration::from_secs(5);

/// Runs all controllers and the scheduler until `stop` is cancelled (leadership lost or shutdown). Returns when
/// all have ended. `api` gives each controller its own identity by name.
///
/// The names are those of the bootstrap roles; `registration.rs` lists them.
pub async fn run(api: impl Fn(&'static str) -> Arc<dyn Api>, config: Config, stop: CancellationToken) {
    loop {
        let term = stop.child_token();
        // Not one expression: the reference must not live on in the future.
        let running = run_with(&api, config.clone(), Clock::system(), term);
        running.await;
        // Only a panic gets here without `stop`. Everything is read anew, from an empty cache.
        tokio::select! {
            () = stop.cancelled() => return,
            () = tokio::time::sleep(RESTART) => {}
        }
    }
}

/// [`run`] with a clock to choose. Tasks start at the call; `api` is used only then.
pub(crate) fn run_with(
    api: &dyn Fn(&'static str) -> Arc<dyn Api>,
    config: Config,
    clock: Clock,
    stop: CancellationToken,
) -> impl Future<Output = ()> + Send + use<> {
    let caches = Arc::new(Caches::default());
    let recorder = Recorder::new(clock.clone());
    let client =
        |name: &'static str| Client::new(name, api(name), caches.clone(), recorder.clone(), clock.clone());
    let graph = Arc::new(lifecycle::garbage::Graph::default());
    let watcher = api("generic-garbage-collector");
    let mut tasks = JoinSet::new();

    let controllers = registration::register(&client, &config, &graph).controllers;
    caches.feed(&watcher, &mut tasks, &stop);
    tasks.spawn(
        stop.clone()
            .run_until_cancelled_owned(graph.feed(watcher))
            .map(drop),
    );
    let drain = {
        let stop = stop.clone();
        let recorder = recorder.clone();
        async move { recorder.run(stop).await }
    };
    tasks.spawn(drain);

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
                // Controllers recover by themselves, so this is a cache or the event recorder, which all share.
                tracing::error!(%error, "a task that all controllers share panicked");
                stop.cancel();
            }
        }
    }
}
