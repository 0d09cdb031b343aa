//! Create, update, patch and delete, and the reviews that look like a create.

use http::Response;
use skiff_auth::Attributes;
use skiff_formats::json::set_default;
use skiff_resources::{Part, Resource};

use super::exchange::{Parts, asks_dry_run, context, parse, parse_as, patch_of, split, target, written};
use crate::{
    app::App,
    handlers::review,
    registry::{DeleteOptions, RequestContext},
    request::{Call, RequestInfo, accept::Accepted, query::ListOptions},
    response::{Answer, Body},
    status::{self, Status},
};

pub(super) async fn create(app: &App, call: Call, resource: &Resource) -> Result<Response<Body>, Status> {
    let ctx = context(&call)?;
    let info = call.info.clone();
    let namespace = target(&info, resource).namespace;
    let (parts, bytes) = split(call, resource).await?;
    let object = parse(&ctx, resource, &parts, &bytes)?;
    drop(bytes);
    let done = app.registry.create(&ctx, resource, namespace, object).await?;
    Ok(written(&parts, resource, done))
}

pub(super) async fn update(
    app: &App,
    call: Call,
    resource: &Resource,
    part: Part,
) -> Result<Response<Body>, Status> {
    let ctx = context(&call)?;
    let info = call.info.clone();
    let target = target(&info, resource);
    let (parts, bytes) = split(call, resource).await?;
    let object = parse(&ctx, resource, &parts, &bytes)?;
    drop(bytes);
    let done = app.registry.update(&ctx, &target, part, object).await?;
    Ok(written(&parts, resource, done))
}

pub(super) async fn patch(
    app: &App,
    call: Call,
    resource: &Resource,
    part: Part,
) -> Result<Response<Body>, Status> {
    let ctx = context(&call)?;
    let info = call.info.clone();
    let target = target(&info, resource);
    let (parts, bytes) = split(call, resource).await?;
    let patch = patch_of(&parts.headers, &parts.query, bytes)?;
    let done = app.registry.patch(&ctx, &target, part, &patch).await?;
    Ok(written(&parts, resource, done))
}

/// The options of a delete: the body, with query parameters filling in.
fn delete_options(
    app: &App,
    ctx: &RequestContext,
    parts: &Parts,
    bytes: &[u8],
) -> Result<(DeleteOptions, bool), Status> {
    let mut value = parse_as(ctx, "v1", "DeleteOptions", parts, bytes)?;
    if let Some(seconds) = parts.query.number::<i64>("gracePeriodSeconds")? {
        set_default(&mut value, "gracePeriodSeconds", seconds);
    }
    if let Some(policy) = parts.query.get("propagationPolicy") {
        set_default(&mut value, "propagationPolicy", policy);
    }
    for field in ["orphanDependents", DeleteOptions::UNSAFE] {
        if let Some(choice) = parts.query.choice(field) {
            set_default(&mut value, field, choice);
        }
    }
    for field in ["uid", "resourceVersion"] {
        if bytes.is_empty()
            && let Some(wanted) = parts.query.all(field).next()
        {
            value["preconditions"][field] = wanted.into();
        }
    }
    app.registry.emulation().drop_disabled_options(&mut value);
    Ok((DeleteOptions::from_value(&value)?, asks_dry_run(&value)?))
}

/// Requires the verb of an unsafe delete, and marks the attempt in the audit log.
fn authorize_unsafe_delete(app: &App, ctx: &RequestContext, info: &RequestInfo) -> Result<(), Status> {
    ctx.annotations
        .set("apiserver.k8s.io/unsafe-delete-ignore-read-error", "");
    let permission = Attributes {
        verb: "unsafe-delete-ignore-read-errors",
        ..info.attributes()
    };
    app.registry.require(&ctx.user, &permission)
}

pub(super) async fn delete(app: &App, call: Call, resource: &Resource) -> Result<Response<Body>, Status> {
    let mut ctx = context(&call)?;
    let info = call.info.clone();
    let target = target(&info, resource);
    let (parts, bytes) = split(call, resource).await?;
    let (options, dry) = delete_options(app, &ctx, &parts, &bytes)?;
    ctx.dry_run |= dry;
    if options.is_unsafe() {
        authorize_unsafe_delete(app, &ctx, &info)?;
    }
    let mut deleted = app.registry.delete(&ctx, &target, &options).await?;
    if options.is_unsafe() && deleted.gone {
        deleted.bytes = status::deleted_unread(resource, target.name);
    }
    // As in Kubernetes, only clients that use the legacy option `orphanDependents` get a 202.
    let code = if options.orphan_dependents == Some(false) && !deleted.gone {
        202
    } else {
        200
    };
    let mut answer = Answer::new(
        code,
        deleted.bytes,
        Accepted {
            format: parts.accepted.format,
            ..Accepted::default()
        },
    );
    answer.warnings.extend(options.warning(resource));
    Ok(answer.into_response(&parts.headers, &parts.query))
}

pub(super) async fn delete_collection(
    app: &App,
    call: Call,
    resource: &Resource,
) -> Result<Response<Body>, Status> {
    let mut ctx = context(&call)?;
    let list = ListOptions::for_list(&call.query)?;
    let info = call.info.clone();
    let namespace = target(&info, resource).namespace;
    let (parts, bytes) = split(call, resource).await?;
    let (options, dry) = delete_options(app, &ctx, &parts, &bytes)?;
    ctx.dry_run |= dry;
    let (bytes, warning) = app
        .registry
        .delete_collection(&ctx, resource, namespace, &list, &options)
        .await?;
    let mut answer = Answer::new(200, bytes, parts.accepted);
    answer.warnings.extend(warning);
    answer.warnings.extend(options.warning(resource));
    Ok(answer.into_response(&parts.headers, &parts.query))
}

pub(super) async fn review_answer(
    app: &App,
    call: Call,
    resource: &Resource,
) -> Result<Response<Body>, Status> {
    let ctx = context(&call)?;
    let namespace = call.info.namespace.clone();
    let (parts, bytes) = split(call, resource).await?;
    let object = parse(&ctx, resource, &parts, &bytes)?;
    let value = review::answer(app, &ctx, resource, &namespace, object).await?;
    Ok(parts.respond_with(201, value.to_string()))
}
