//! Implements the controllers' [`Api`] on the registry, with the same checks as for any client but without
//! HTTP. Requests for aggregated kinds go to their extension API servers.

use std::sync::Arc;

use bytes::Bytes;
use futures::{
    StreamExt as _,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use http::Method;
use serde_json::{Value, json};
use skiff_api::{
    ExtensionResource, Extensions, Registry, RequestContext, Status,
    registry::{Change, DeleteOptions, Patch, PatchFormat, Preconditions, Propagation, Target},
};
use skiff_auth::User;
use skiff_controllers::{Api, ApiError, Binding, ResourceKind, ResourceName, WatchEvent};
use skiff_formats::json::text;
use skiff_resources::{Part, Resource};
use skiff_sleep_plan::{Questions, Reports, Transition, Workload, WorkloadRef};

/// One controller's API client, with its own identity.
pub struct ControllerApi {
    registry: Registry,
    extensions: Extensions,
    ctx: RequestContext,
}

impl ControllerApi {
    /// Authenticates the controller as `system:serviceaccount:kube-system:<name>`, or the scheduler as
    /// `system:kube-scheduler`.
    pub fn new(registry: Registry, extensions: Extensions, name: &str) -> Self {
        let (user, manager) = if name == "kube-scheduler" {
            (User::authenticated("system:kube-scheduler", &[]), name)
        } else {
            let account = format!("system:serviceaccount:kube-system:{name}");
            let groups = ["system:serviceaccounts", "system:serviceaccounts:kube-system"];
            (User::authenticated(account, &groups), "kube-controller-manager")
        };
        Self {
            registry,
            extensions,
            ctx: RequestContext::internal(user, manager),
        }
    }

    /// Returns the aggregated resources, except those that have the name of a stored resource.
    fn aggregated(&self) -> Vec<ExtensionResource> {
        let mut resources = self.extensions.resources().to_vec();
        resources.retain(|resource| !self.is_stored(resource));
        resources
    }

    fn is_stored(&self, resource: &ExtensionResource) -> bool {
        let catalog = self.registry.catalog();
        catalog
            .stored()
            .any(|row| row.is(&resource.group, &resource.plural))
    }

    /// Returns the resource, if an extension API server serves it.
    fn remote(&self, r: ResourceName<'_>) -> Option<ExtensionResource> {
        let resources = self.extensions.resources();
        let found = resources
            .iter()
            .find(|known| known.group == r.group && known.plural == r.plural);
        found.filter(|resource| !self.is_stored(resource)).cloned()
    }

    async fn send(
        &self,
        method: Method,
        resource: &ExtensionResource,
        object: (&str, &str),
        body: Option<&Value>,
    ) -> Result<Value, ApiError> {
        let request = self
            .extensions
            .request(&self.ctx.user, method, resource, object, body);
        Box::pin(request).await.map_err(error)
    }

    /// Controllers use a custom resource in its storage version, whether that is served or not.
    fn row(&self, r: ResourceName<'_>) -> Result<Arc<Resource>, ApiError> {
        let catalog = self.registry.catalog();
        let built_in = catalog
            .find(r.group, r.version, r.plural)
            .filter(|row| row.custom.is_none());
        let row = built_in.or_else(|| catalog.stored().find(|row| row.is(r.group, r.plural)));
        // Not a 404, which would say that an object is gone.
        row.cloned().ok_or_else(|| {
            error(Status::unavailable(format!(
                "{}.{} is not served",
                r.plural, r.group
            )))
        })
    }
}

impl Api for ControllerApi {
    fn kinds(&self) -> Vec<Arc<ResourceKind>> {
        self.registry.load_definitions();
        let kind = |row: &Arc<Resource>| ResourceKind {
            group: row.group.to_string(),
            version: row.version.to_string(),
            plural: row.plural.to_string(),
            kind: row.kind.to_string(),
            namespaced: row.namespaced,
            is_custom: row.custom.is_some(),
            is_aggregated: false,
        };
        let aggregated = self.aggregated().into_iter().map(|resource| ResourceKind {
            group: resource.group,
            version: resource.version,
            plural: resource.plural,
            kind: resource.kind,
            namespaced: resource.namespaced,
            is_custom: false,
            is_aggregated: true,
        });
        self.registry
            .catalog()
            .stored()
            .map(kind)
            .chain(aggregated)
            .map(Arc::new)
            .collect()
    }

    fn kind_changes(&self) -> BoxStream<'static, ()> {
        let changes = stream::unfold(self.registry.watch_catalog(), |mut catalog| async {
            catalog.changed().await.ok().map(|()| ((), catalog))
        });
        stream::select(changes, self.extensions.changes()).boxed()
    }

    fn get<'a>(
        &'a self,
        r: ResourceName<'a>,
        namespace: &'a str,
        name: &'a str,
    ) -> BoxFuture<'a, Result<Arc<Value>, ApiError>> {
        Box::pin(async move {
            if let Some(remote) = self.remote(r) {
                return self
                    .send(Method::GET, &remote, (namespace, name), None)
                    .await
                    .map(Arc::new);
            }
            self.registry
                .get_value(&Target::new(&*self.row(r)?, namespace, name))
                .await
                .map_err(error)
        })
    }

    fn list<'a>(
        &'a self,
        r: ResourceName<'a>,
        namespace: &'a str,
    ) -> BoxFuture<'a, Result<Vec<Arc<Value>>, ApiError>> {
        Box::pin(async move {
            if let Some(remote) = self.remote(r) {
                let listed = self.send(Method::GET, &remote, (namespace, ""), None).await?;
                let items = listed["items"].as_array().into_iter().flatten();
                // Namespace deletion deletes whatever is listed, so a server that ignores the namespace must
                // not be trusted.
                let items =
                    items.filter(|item| namespace.is_empty() || item["metadata"]["namespace"] == namespace);
                return Ok(items.cloned().map(Arc::new).collect());
            }
            self.registry
                .list_values(&*self.row(r)?, namespace)
                .await
                .map_err(error)
        })
    }

    fn list_metadata<'a>(
        &'a self,
        r: ResourceName<'a>,
        namespace: &'a str,
    ) -> BoxFuture<'a, Result<Vec<Arc<Value>>, ApiError>> {
        Box::pin(async move {
            if self.remote(r).is_some() {
                return self.list(r, namespace).await;
            }
            self.registry
                .list_metadata(&*self.row(r)?, namespace)
                .await
                .map_err(error)
        })
    }

    fn watch(&self, r: ResourceName<'_>, wanted: fn(&str) -> bool) -> BoxStream<'static, Vec<WatchEvent>> {
        if let Some(remote) = self.remote(r) {
            let changes = self.extensions.follow(User::clone(&self.ctx.user), remote);
            return changes
                .map(|changes| changes.into_iter().map(event).collect())
                .boxed();
        }
        // A resource that is not served has no objects: the watch ends at once.
        let Ok(row) = self.row(r) else {
            return stream::empty().boxed();
        };
        let changes = stream::unfold(self.registry.follow(&row, wanted), |mut follower| async move {
            let changes = follower.next().await?;
            Some((changes.into_iter().map(event).collect(), follower))
        });
        changes.boxed()
    }

    fn create<'a>(&'a self, r: ResourceName<'a>, object: Value) -> BoxFuture<'a, Result<Bytes, ApiError>> {
        Box::pin(async move {
            let namespace = text(&object, "metadata.namespace").to_owned();
            let written = self
                .registry
                .create(&self.ctx, &*self.row(r)?, &namespace, object)
                .await;
            written.map(|w| w.bytes).map_err(error)
        })
    }

    fn update<'a>(
        &'a self,
        r: ResourceName<'a>,
        subresource: &'a str,
        object: &'a Value,
    ) -> BoxFuture<'a, Result<Arc<Value>, ApiError>> {
        Box::pin(async move {
            let row = self.row(r)?;
            let target = Target::new(
                &row,
                text(object, "metadata.namespace"),
                text(object, "metadata.name"),
            );
            let written = self
                .registry
                .update(&self.ctx, &target, part(subresource), object.clone())
                .await;
            written.map(|w| w.value).map_err(error)
        })
    }

    fn patch<'a>(
        &'a self,
        r: ResourceName<'a>,
        namespace: &'a str,
        name: &'a str,
        subresource: &'a str,
        patch: &'a Value,
    ) -> BoxFuture<'a, Result<Bytes, ApiError>> {
        Box::pin(async move {
            if let (Some(remote), "") = (self.remote(r), subresource) {
                return self
                    .send(Method::PATCH, &remote, (namespace, name), Some(patch))
                    .await
                    .map(|object| object.to_string().into());
            }
            let patch = Patch {
                format: PatchFormat::Merge,
                body: patch.to_string().into(),
                force: false,
            };
            let row = self.row(r)?;
            let target = Target::new(&row, namespace, name);
            let written = self
                .registry
                .patch(&self.ctx, &target, part(subresource), &patch)
                .await;
            written.map(|w| w.bytes).map_err(error)
        })
    }

    fn delete<'a>(
        &'a self,
        r: ResourceName<'a>,
        namespace: &'a str,
        name: &'a str,
        options: &'a skiff_controllers::DeleteOptions,
    ) -> BoxFuture<'a, Result<(), ApiError>> {
        Box::pin(async move {
            if let Some(remote) = self.remote(r) {
                let uid = options.uid.as_ref().filter(|uid| !uid.is_empty());
                let body = json!({"kind": "DeleteOptions", "apiVersion": "v1", "propagationPolicy": options.propagation,
                    "preconditions": {"uid": uid, "resourceVersion": options.resource_version}});
                return self
                    .send(Method::DELETE, &remote, (namespace, name), Some(&body))
                    .await
                    .map(drop);
            }
            let options = DeleteOptions {
                grace_seconds: options.grace_seconds,
                propagation: options.propagation.map(|policy| match policy {
                    "Orphan" => Propagation::Orphan,
                    "Foreground" => Propagation::Foreground,
                    _ => Propagation::Background,
                }),
                preconditions: Preconditions {
                    uid: options.uid.clone(),
                    resource_version: options.resource_version.clone(),
                },
                ..DeleteOptions::default()
            };
            let row = self.row(r)?;
            let target = Target::new(&row, namespace, name);
            self.registry
                .delete(&self.ctx, &target, &options)
                .await
                .map(drop)
                .map_err(error)
        })
    }

    fn evict<'a>(
        &'a self,
        namespace: &'a str,
        name: &'a str,
        uid: &'a str,
    ) -> BoxFuture<'a, Result<(), ApiError>> {
        Box::pin(async move {
            let pods = self.registry.built_in("", "pods").map_err(error)?;
            let mut options = DeleteOptions::default();
            options.preconditions.uid = Some(uid.into());
            self.registry
                .evict(&self.ctx, &Target::new(pods, namespace, name), &options)
                .await
                .map_err(error)
        })
    }

    fn scale<'a>(
        &'a self,
        r: ResourceName<'a>,
        namespace: &'a str,
        name: &'a str,
    ) -> BoxFuture<'a, Result<Option<Value>, ApiError>> {
        Box::pin(async move {
            if let Some(remote) = self.remote(r) {
                let scale = self
                    .extensions
                    .scale(&self.ctx.user, &remote, (namespace, name), None);
                return Box::pin(scale).await.map(Some).map_err(error);
            }
            let row = self.row(r)?;
            if row.strategy.scale().is_none() {
                return Ok(None);
            }
            let scale = self.registry.get_scale(&Target::new(&row, namespace, name)).await;
            scale.map(Some).map_err(error)
        })
    }

    fn update_scale<'a>(
        &'a self,
        r: ResourceName<'a>,
        namespace: &'a str,
        name: &'a str,
        scale: &'a Value,
    ) -> BoxFuture<'a, Result<(), ApiError>> {
        Box::pin(async move {
            if let Some(remote) = self.remote(r) {
                let update = self
                    .extensions
                    .scale(&self.ctx.user, &remote, (namespace, name), Some(scale));
                return Box::pin(update).await.map(drop).map_err(error);
            }
            let row = self.row(r)?;
            let target = Target::new(&row, namespace, name);
            let written = self.registry.update_scale(&self.ctx, &target, scale).await;
            written.map(drop).map_err(error)
        })
    }

    fn metrics<'a>(
        &'a self,
        group: &'a str,
        path: &'a [&'a str],
        parameters: &'a [(&'a str, &'a str)],
    ) -> BoxFuture<'a, Result<Value, ApiError>> {
        Box::pin(async move {
            let read = self.extensions.metrics(&self.ctx.user, group, path, parameters);
            Box::pin(read).await.map_err(error)
        })
    }

    fn workload(&self, namespace: &str, reference: &WorkloadRef) -> Option<Workload> {
        self.registry.workload(namespace, reference)
    }

    fn commit_sleep<'a>(
        &'a self,
        namespace: &'a str,
        transition: &'a Transition,
    ) -> BoxFuture<'a, Result<Vec<Arc<Value>>, ApiError>> {
        Box::pin(async move {
            self.registry
                .commit_sleep(&self.ctx, namespace, transition)
                .await
                .map_err(error)
        })
    }

    fn restore_abandoned<'a>(&'a self, namespace: &'a str) -> BoxFuture<'a, Result<(), ApiError>> {
        Box::pin(async move {
            self.registry
                .restore_abandoned(&self.ctx, namespace)
                .await
                .map_err(error)
        })
    }

    fn activity<'a>(
        &'a self,
        node: &'a str,
        questions: &'a Questions,
    ) -> BoxFuture<'a, Result<Reports, ApiError>> {
        Box::pin(async move { self.extensions.activity(node, questions).await.map_err(error) })
    }

    fn bind<'a>(&'a self, bindings: &'a [Binding]) -> BoxFuture<'a, Vec<Result<(), ApiError>>> {
        Box::pin(async move {
            let bindings: Vec<_> = bindings
                .iter()
                .map(|b| skiff_api::registry::Binding {
                    namespace: b.namespace.clone(),
                    name: b.name.clone(),
                    uid: b.uid.clone(),
                    node: b.node.clone(),
                })
                .collect();
            let results = self.registry.bind_many(&self.ctx, &bindings).await;
            results.into_iter().map(|result| result.map_err(error)).collect()
        })
    }
}

fn event(change: Change) -> WatchEvent {
    match change {
        Change::Listing => WatchEvent::Listing,
        Change::Applied(object) => WatchEvent::Applied(object),
        Change::Deleted(object) => WatchEvent::Deleted(object),
        Change::Synced => WatchEvent::Synced,
    }
}

/// Maps the name of a subresource that controllers write to the registry's [`Part`].
fn part(subresource: &str) -> Part {
    match subresource {
        "" => Part::Main,
        "status" => Part::Status,
        "finalize" => Part::Other("finalize"),
        _ => Part::Other("binding"),
    }
}

fn error(status: Status) -> ApiError {
    ApiError {
        is_namespace_terminating: status.is_namespace_terminating(),
        code: status.code,
        reason: status.reason.to_owned(),
        message: status.message,
    }
}
