//! The interface through which the loops inside a server reach its API: the controllers, the scheduler and
//! ACME.
//!
//! [`Api`] has the same admission, validation and conflicts as any client, but no HTTP. The loops and the API
//! server do not know each other; `skiff-control` connects them.

use std::sync::Arc;

use bytes::Bytes;
use futures::{future::BoxFuture, stream::BoxStream};
use serde_json::Value;
use skiff_sleep_plan::{Questions, Reports, Transition, Workload, WorkloadRef};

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

/// An API error, with the fields that controllers decide on.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{reason} ({code}): {message}")]
pub struct ApiError {
    /// HTTP code: 404 gone, 409 conflict or already exists, 410 expired, 422 invalid …
    pub code: u16,
    /// Kubernetes' reason: `NotFound`, `Conflict`, `AlreadyExists`, `Expired` …
    pub reason: String,
    /// The human-readable description.
    pub message: String,
    /// Whether the status has the cause `NamespaceTerminating`.
    pub is_namespace_terminating: bool,
}

/// One watch event. Objects are JSON that shares the store's bytes, so keeping them costs no memory.
#[derive(Clone, Debug)]
pub enum WatchEvent {
    /// Starts a list of all objects, which ends with [`Synced`](Self::Synced).
    Listing,
    /// Created or changed, or listed.
    Applied(Bytes),
    /// Deleted; the last state.
    Deleted(Bytes),
    /// Ends a list. An object that was not in it does not exist.
    Synced,
}

/// The preconditions and options of a delete.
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

/// The API as controllers see it; `skiff-control` implements it over the server's registry with the
/// controller's own service-account identity (`system:serviceaccount:kube-system:<controller>` or
/// `system:kube-scheduler`).
pub trait Api: Send + Sync + 'static {
    /// Every kind that is stored now, here or by an extension API server, once per kind and not per version.
    fn kinds(&self) -> Vec<Arc<ResourceKind>>;
    /// Yields whenever [`kinds`](Self::kinds) may have changed.
    fn kind_changes(&self) -> BoxStream<'static, ()>;
    /// Reads one object.
    fn get<'a>(
        &'a self,
        r: ResourceName<'a>,
        namespace: &'a str,
        name: &'a str,
    ) -> BoxFuture<'a, Result<Arc<Value>, ApiError>>;
    /// Lists objects, in one namespace or (empty) everywhere.
    fn list<'a>(
        &'a self,
        r: ResourceName<'a>,
        namespace: &'a str,
    ) -> BoxFuture<'a, Result<Vec<Arc<Value>>, ApiError>>;
    /// Like [`list`](Self::list), but may leave out everything except namespace, name, UID, finalizers and
    /// deletion timestamp. Whole objects take ten times the memory of their JSON.
    fn list_metadata<'a>(
        &'a self,
        r: ResourceName<'a>,
        namespace: &'a str,
    ) -> BoxFuture<'a, Result<Vec<Arc<Value>>, ApiError>> {
        self.list(r, namespace)
    }
    /// Watches the objects of a resource whose compact JSON passes the filter `wanted`: first a list, then
    /// batches of changes. A batch is empty if the filter dropped all of it. An object that stops passing is
    /// sent once more; deletions and objects that are encrypted at rest are always sent. The stream ends only
    /// when the server stops, and relists after it has fallen behind.
    fn watch(&self, r: ResourceName<'_>, wanted: fn(&str) -> bool) -> BoxStream<'static, Vec<WatchEvent>>;
    /// Creates an object in its `metadata.namespace`, and returns its JSON.
    fn create<'a>(&'a self, r: ResourceName<'a>, object: Value) -> BoxFuture<'a, Result<Bytes, ApiError>>;
    /// Replaces an object; its resourceVersion is the precondition. `subresource` is empty, `status`,
    /// `finalize`, …
    fn update<'a>(
        &'a self,
        r: ResourceName<'a>,
        subresource: &'a str,
        object: &'a Value,
    ) -> BoxFuture<'a, Result<Arc<Value>, ApiError>>;
    /// Applies a merge patch (RFC 7386) to an object or its subresource, and returns its JSON.
    fn patch<'a>(
        &'a self,
        r: ResourceName<'a>,
        namespace: &'a str,
        name: &'a str,
        subresource: &'a str,
        patch: &'a Value,
    ) -> BoxFuture<'a, Result<Bytes, ApiError>>;
    /// Deletes an object.
    fn delete<'a>(
        &'a self,
        r: ResourceName<'a>,
        namespace: &'a str,
        name: &'a str,
        options: &'a DeleteOptions,
    ) -> BoxFuture<'a, Result<(), ApiError>>;
    /// Evicts the pod with this UID. 429 if its disruption budget does not allow that now.
    fn evict<'a>(
        &'a self,
        namespace: &'a str,
        name: &'a str,
        uid: &'a str,
    ) -> BoxFuture<'a, Result<(), ApiError>>;
    /// Reads the `scale` subresource of an object. `None` if its resource has none.
    fn scale<'a>(
        &'a self,
        r: ResourceName<'a>,
        namespace: &'a str,
        name: &'a str,
    ) -> BoxFuture<'a, Result<Option<Value>, ApiError>>;
    /// Replaces the `scale` subresource of an object; the resourceVersion of `scale` is the precondition.
    fn update_scale<'a>(
        &'a self,
        r: ResourceName<'a>,
        namespace: &'a str,
        name: &'a str,
        scale: &'a Value,
    ) -> BoxFuture<'a, Result<(), ApiError>>;
    /// Gets a path below the best version of a metrics API group, built-in or aggregated. Empty parameters
    /// are left out.
    fn metrics<'a>(
        &'a self,
        group: &'a str,
        path: &'a [&'a str],
        parameters: &'a [(&'a str, &'a str)],
    ) -> BoxFuture<'a, Result<Value, ApiError>>;
    /// Reads an owner of pods of any stored kind, without a read barrier.
    fn workload(&self, namespace: &str, reference: &WorkloadRef) -> Option<Workload>;
    /// Changes the sleep state of Services and their workloads in one transaction, and returns the changed
    /// Services.
    fn commit_sleep<'a>(
        &'a self,
        namespace: &'a str,
        transition: &'a Transition,
    ) -> BoxFuture<'a, Result<Vec<Arc<Value>>, ApiError>>;
    /// Restores the sleeping workloads that no Service would wake, in one namespace or (empty) everywhere.
    fn restore_abandoned<'a>(&'a self, namespace: &'a str) -> BoxFuture<'a, Result<(), ApiError>>;
    /// Asks a node for its use of Services.
    fn activity<'a>(
        &'a self,
        node: &'a str,
        questions: &'a Questions,
    ) -> BoxFuture<'a, Result<Reports, ApiError>>;
    /// Binds many pods to nodes in one log entry where possible: `(namespace, name, uid, node)` each; one
    /// result per pod, in order.
    fn bind<'a>(&'a self, bindings: &'a [Binding]) -> BoxFuture<'a, Vec<Result<(), ApiError>>>;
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

/// One stored kind, for the controllers that handle all kinds.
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
    /// Returns the name of its resource.
    pub fn name(&self) -> ResourceName<'_> {
        ResourceName {
            group: &self.group,
            version: &self.version,
            plural: &self.plural,
        }
    }
}
