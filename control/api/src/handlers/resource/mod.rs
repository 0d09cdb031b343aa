//! Maps the verbs and subresources of resource requests to registry calls.

mod components;
mod exchange;
mod read;
mod subresource;
mod write;

use std::{sync::Arc, time::Duration};

use http::Response;
use skiff_resources::{Part, Resource};

use read::{get, list, watch};
use subresource::{bind, subresource};
use write::{create, delete, delete_collection, patch, review_answer, update};

use super::review;
use crate::{app::App, request::Call, response::Body, status::Status};

/// The time by which watchers learn of a write before its author, under envtest. Operators' tests often
/// expect an informer to have an object by the time of their next request, which a server that is faster than
/// kube-apiserver would defeat.
const WATCHERS_LEAD: Duration = Duration::from_millis(3);

pub(crate) async fn answer(app: &Arc<App>, call: Call) -> Result<Response<Body>, Status> {
    let info = &call.info;
    let resource = match call.row.clone().filter(|row| row.custom.is_none()) {
        Some(built_in) => Some(built_in),
        None => Box::pin(app.registry.find(&info.group, &info.version, &info.resource)).await?,
    };
    let resource = resource.ok_or_else(Status::no_such_path)?;
    let _stored = exchange::reserve_stored(&app.registry, &call, &resource).await?;
    call.warnings.extend(resource.deprecation());
    let has_test_timing = app.registry.profile().has_test_timing && !call.request.method().is_safe();
    let response = dispatch(app, call, &resource).await?;
    if has_test_timing {
        if resource.group == "rbac.authorization.k8s.io" {
            app.registry.rebuild_policy()?;
        }
        tokio::time::sleep(WATCHERS_LEAD).await;
    }
    Ok(response)
}

async fn dispatch(app: &Arc<App>, call: Call, resource: &Arc<Resource>) -> Result<Response<Body>, Status> {
    let info = &call.info;
    if resource.namespaced && info.namespace.is_empty() && !matches!(info.verb, "list" | "watch") {
        let review = resource.is("authorization.k8s.io", "localsubjectaccessreviews");
        if !review {
            // The collection across all namespaces exists, but is read-only.
            return Err(if info.name.is_empty() {
                Status::method_not_allowed()
            } else {
                Status::no_such_path()
            });
        }
    }
    if !resource.namespaced && !info.namespace.is_empty() && !resource.is("", "namespaces") {
        return Err(Status::no_such_path());
    }
    if !info.subresource.is_empty() {
        // The future is boxed, because every request's future is as large as its largest branch.
        return Box::pin(subresource(app, call, resource)).await;
    }
    if !resource.verbs.contains(&info.verb) {
        return Err(Status::method_not_allowed());
    }
    if info.verb == "create" && review::is_review(resource) {
        return review_answer(app, call, resource).await;
    }
    match info.verb {
        "create" if info.name.is_empty() && resource.is("", "bindings") => bind(app, call, resource).await,
        "get" | "list" if resource.is("", "componentstatuses") => components::answer(app, &call, resource),
        "get" => get(app, call, resource).await,
        "list" => list(app, call, resource).await,
        "watch" => watch(app, call, resource).await,
        "create" if info.name.is_empty() => create(app, call, resource).await,
        "update" | "patch" | "delete" if info.name.is_empty() => Err(Status::method_not_allowed()),
        "update" => update(app, call, resource, Part::Main).await,
        "patch" => patch(app, call, resource, Part::Main).await,
        "delete" => delete(app, call, resource).await,
        "deletecollection" => delete_collection(app, call, resource).await,
        _ => Err(Status::method_not_allowed()),
    }
}
