//! Subresources: status, scale, binding, eviction, token, and the streams to nodes.

use std::sync::Arc;

use http::{Method, Response};
use serde_json::json;
use skiff_formats::json::{has, set};
use skiff_resources::{Part, Resource};

use super::{
    exchange::{asks_dry_run, context, parse_as, patch_of, split, target},
    read::get,
    write::{patch, update},
};
use crate::{
    admission::Operation,
    app::App,
    handlers::{review, stream},
    registry::{self, Binding, DeleteOptions},
    request::Call,
    response::Body,
    status::{self, Status, invalid_value},
};

pub(super) async fn subresource(
    app: &Arc<App>,
    call: Call,
    resource: &Resource,
) -> Result<Response<Body>, Status> {
    let info = &call.info;
    let name = info.subresource.as_str();
    if stream::is_stream(resource, name) {
        return stream::answer(app, call, resource).await;
    }
    let row = resource
        .subresources
        .iter()
        .find(|s| s.name == name)
        .ok_or_else(Status::no_such_path)?;
    if !row.verbs.contains(&info.verb) {
        return Err(Status::method_not_allowed());
    }
    match (name, info.verb) {
        ("scale", _) => scale(app, call, resource).await,
        ("binding", "create") => bind(app, call, resource).await,
        ("eviction", "create") => evict(app, call, resource).await,
        ("token", "create") => token(app, call, resource).await,
        (_, "get") => get(app, call, resource).await,
        ("status", "update") => update(app, call, resource, Part::Status).await,
        ("status", "patch") => patch(app, call, resource, Part::Status).await,
        (_, "update") => update(app, call, resource, Part::Other(row.name)).await,
        (_, "patch") => patch(app, call, resource, Part::Other(row.name)).await,
        _ => Err(Status::method_not_allowed()),
    }
}

async fn scale(app: &App, call: Call, resource: &Resource) -> Result<Response<Body>, Status> {
    let ctx = context(&call)?;
    let method = call.request.method().clone();
    let info = call.info.clone();
    let target = target(&info, resource);
    let (parts, bytes) = split(call, resource).await?;
    let scale = match method {
        Method::GET | Method::HEAD => app.registry.get_scale(&target).await?,
        Method::PUT => {
            let scale = parse_as(&ctx, "autoscaling/v1", "Scale", &parts, &bytes)?;
            app.registry.update_scale(&ctx, &target, &scale).await?
        }
        _ => {
            let patch = patch_of(&parts.headers, &parts.query, bytes)?;
            app.registry.patch_scale(&ctx, &target, &patch).await?
        }
    };
    Ok(parts.respond_with(200, parts.view.scale(resource, &scale)))
}

pub(super) async fn bind(app: &App, call: Call, resource: &Resource) -> Result<Response<Body>, Status> {
    let ctx = context(&call)?;
    let namespace = call.info.namespace.clone();
    let name = call.info.name.clone();
    let (parts, bytes) = split(call, resource).await?;
    let object = parse_as(&ctx, "v1", "Binding", &parts, &bytes)?;
    // The legacy form has the pod's name only in the body, not in the URL.
    let pod = registry::meta::name(&object);
    if !name.is_empty() && pod != name {
        return Err(Status::bad_request(
            "name in URL does not match name in Binding object",
        ));
    }
    if !["", &*namespace].contains(&registry::meta::namespace(&object)) {
        return Err(Status::bad_request(
            "the namespace of the provided object does not match the namespace sent on the request",
        ));
    }
    let kind = registry::meta::text(&object, "target.kind");
    let node = registry::meta::text(&object, "target.name");
    let mut wrong = Vec::new();
    if !matches!(kind, "" | "Node") {
        wrong.push(format!(
            "target.kind: Unsupported value: \"{kind}\": supported values: \"Node\", \"<empty>\""
        ));
    }
    if node.is_empty() {
        wrong.push("target.name: Required value".to_owned());
    }
    if !wrong.is_empty() {
        return Err(Status::unclassified(status::aggregate(&wrong)));
    }
    let binding = Binding {
        namespace,
        name: pod.to_owned(),
        uid: registry::meta::uid(&object).to_owned(),
        node: node.to_owned(),
    };
    app.registry.bind(&ctx, &binding, &object).await?;
    Ok(parts.respond_with(201, status::created()))
}

async fn evict(app: &App, call: Call, resource: &Resource) -> Result<Response<Body>, Status> {
    let mut ctx = context(&call)?;
    let info = call.info.clone();
    let target = target(&info, resource);
    let (parts, bytes) = split(call, resource).await?;
    let mut object = parse_as(&ctx, "policy/v1", "Eviction", &parts, &bytes)?;
    let given = registry::meta::name(&object);
    if given != target.name {
        return Err(Status::bad_request(
            "name in URL does not match name in Eviction object",
        ));
    }
    let options = &object["deleteOptions"];
    if options[DeleteOptions::UNSAFE] == true {
        let why = "true: can not be set for pod eviction, try after removing the option";
        let error = invalid_value(&format!("deleteOptions.{}", DeleteOptions::UNSAFE), why);
        return Err(Status::invalid_kind("policy", "Eviction", target.name, &[error]));
    }
    ctx.dry_run |= asks_dry_run(options)?;
    registry::meta::remove_system_fields(&mut object);
    let operation = (Operation::Create, "eviction");
    let mutated = app
        .registry
        .mutate_payload(&ctx, &target, operation, &mut object, None)
        .await?;
    let options = DeleteOptions::from_value(&object["deleteOptions"])?;
    if ctx.dry_run && has(&object, "deleteOptions") {
        set(&mut object, "deleteOptions.dryRun", json!(["All"]));
    }
    let ctx = mutated.validate(&object, None).await?;
    app.registry.evict(&ctx, &target, &options).await?;
    Ok(parts.respond_with(201, status::created()))
}

async fn token(app: &App, call: Call, resource: &Resource) -> Result<Response<Body>, Status> {
    let ctx = context(&call)?;
    let info = call.info.clone();
    let target = target(&info, resource);
    let (parts, bytes) = split(call, resource).await?;
    let mut object = parse_as(&ctx, "authentication.k8s.io/v1", "TokenRequest", &parts, &bytes)?;
    if !has(&object, "spec.expirationSeconds") {
        set(
            &mut object,
            "spec.expirationSeconds",
            review::token::DEFAULT_SECONDS,
        );
    }
    let operation = (Operation::Create, "token");
    let mutated = app
        .registry
        .mutate_payload(&ctx, &target, operation, &mut object, None)
        .await?;
    let value = review::token::request(&app.registry, &ctx.user, &target, object)?;
    // The validating phase sees the completed request, but never the token.
    let mut shown = value.clone();
    shown["status"] = json!({"token": "", "expirationTimestamp": null});
    mutated.validate(&shown, None).await?;
    Ok(parts.respond_with(201, value.to_string()))
}
