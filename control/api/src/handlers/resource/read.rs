//! Get, list and watch.

use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use http::Response;
use skiff_objects::PodFacts as _;
use skiff_resources::Resource;
use skiff_tasks::shares::{Limiter, Limits};

use super::exchange::{target, view};
use crate::{
    app::App,
    budget::{Pool, Reservation, SMALL, tenant},
    connection::backlog,
    handlers::websocket::{Handshake, watch_events},
    redact::{self, SharedLists},
    registry::api_version_of,
    request::{
        Call,
        accept::{Format, Shape},
        query::{ListOptions, parse_version},
    },
    response::{self, Answer, Body},
    status::Status,
    storage::unreadable,
    table::Columns,
    watch,
};

pub(super) async fn get(app: &App, call: Call, resource: &Resource) -> Result<Response<Body>, Status> {
    let (accepted, mut view) = view(&call, resource)?;
    let at_least = parse_version(call.query.get("resourceVersion"))?;
    let object = app.registry.get(&target(&call.info, resource), at_least).await?;
    // Only an object that is too deep for a list fails to parse here. A node then gets it redacted.
    let value = || (*app.registry.parse(&object.entry).unwrap_or_default()).clone();
    if let Some(node) = redact::restricted_node(&app.registry, &call, resource) {
        view.redacted = value().node_name() != node;
    }
    let bytes = view.object(resource, &object.bytes, value, Columns::Defined);
    let mut answer = Answer::new(200, bytes, accepted);
    answer.warnings = stale(app, at_least);
    Ok(answer.into_response(call.request.headers(), &call.query))
}

/// Returns the warning for a read that was served locally while no leader could confirm that it is current.
fn stale(app: &App, at_least: Option<skiff_store::Revision>) -> Vec<String> {
    let leader = app.registry.store().leadership().borrow().leader;
    let may_be = at_least.is_some() && leader.is_none();
    let text = "this server cannot reach a quorum of the servers: the response may be out of date";
    may_be.then(|| text.to_owned()).into_iter().collect()
}

/// Lists of at least this size are streamed in chunks.
const MIN_STREAMED_BYTES: usize = 256 << 10;

/// Bounds the large lists that are being converted or compressed, which takes several times their size in
/// memory.
static RENDERING: LazyLock<Limiter> = LazyLock::new(|| Limiter::new(Limits::new(2)));

pub(super) async fn list(app: &App, call: Call, resource: &Arc<Resource>) -> Result<Response<Body>, Status> {
    let (accepted, mut view) = view(&call, resource)?;
    let options = ListOptions::for_list(&call.query)?;
    view.redacted = redact::applies(
        &app.registry,
        &call,
        resource,
        view.shape,
        &options.field_selector,
    );
    let mut reservation = call.budget.reservation(Pool::Lists);
    let mut list = app
        .registry
        .list_within(resource, &call.info.namespace, &options, &mut reservation)
        .await?;
    if view.is_plain()
        && call
            .request
            .headers()
            .contains_key(skiff_formats::decode::PLACEHOLDERS_HEADER)
    {
        unreadable::add_placeholders(resource, &mut list);
    }
    let size = list.item_bytes();
    if size >= SMALL {
        reservation.reserve(size).await?;
    }
    let counted = move |mut response, reservation: Reservation| {
        if size >= SMALL {
            backlog::attach(&mut response, reservation);
        }
        response
    };
    let mut warnings = stale(app, options.resource_version);
    warnings.extend(list.warning());
    let headers = call.request.headers();
    let is_large = size >= MIN_STREAMED_BYTES;
    if is_large
        && accepted.format == Format::Json
        && view.is_plain()
        && response::is_sent_unchanged(headers, &call.query)
    {
        let (size, pieces) = list
            .in_wire_form(resource)
            .into_pieces(&api_version_of(resource), &resource.list_kind);
        let response = response::warned(response::pieces(size, pieces), &warnings);
        return Ok(counted(response, reservation));
    }
    let is_shared = view.redacted
        && matches!(view.shape, Shape::Object)
        && accepted.format == Format::Json
        && response::takes_gzip(headers)
        && SharedLists::is_worth_sharing(resource, &list);
    let shared = is_shared.then(|| app.shared_lists.clone());
    let storage = (*app.registry).clone();
    let resource = resource.clone();
    let headers = call.request.into_parts().0.headers;
    let query = call.query;
    let render = move || {
        if let Some(shared) = shared {
            let body = Bytes::from(shared.compress(&storage, &resource, &list).concat());
            let response = response::stream(stream::iter([body]), "application/json", true);
            return Ok(counted(response::warned(response, &warnings), reservation));
        }
        let mut answer = Answer::new(200, view.list(&storage, &resource, list)?, accepted);
        answer.warnings = warnings;
        Ok(counted(answer.into_response(&headers, &query), reservation))
    };
    if !is_large {
        return render();
    }
    // It may take seconds, for which Raft's tasks on this runtime must not wait.
    let permit = RENDERING.acquire(tenant(&call.user)).await;
    let span = tracing::Span::current();
    let rendered = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        span.in_scope(render)
    });
    rendered.await.map_err(Status::internal)?
}

pub(super) async fn watch(
    app: &Arc<App>,
    mut call: Call,
    resource: &Arc<Resource>,
) -> Result<Response<Body>, Status> {
    let handshake = Handshake::take(&mut call.request, &[])?;
    let (accepted, mut view) = view(&call, resource)?;
    if accepted.format == Format::Yaml {
        return Err(Status::not_acceptable());
    }
    let mut options = ListOptions::for_watch(&call.query)?;
    // GET /…/{name}?watch=true is the old way to watch one object.
    if !call.info.name.is_empty() {
        options.field_selector = format!("metadata.name={}", call.info.name);
    }
    view.redacted = redact::applies(
        &app.registry,
        &call,
        resource,
        view.shape,
        &options.field_selector,
    );
    let request = watch::Request {
        resource: resource.clone(),
        namespace: target(&call.info, resource).namespace.to_owned(),
        options,
        view,
        protobuf: accepted.format == Format::Protobuf,
        gzip: response::takes_gzip(call.request.headers()),
        budget: call.budget.clone(),
    };
    let content_type = match accepted.format {
        Format::Protobuf => "application/vnd.kubernetes.protobuf;stream=watch",
        _ => "application/json",
    };
    let watch = watch::start(&app.registry, &app.watches, request, app.stop.clone()).await?;
    if let Some(handshake) = handshake {
        let protobuf = accepted.format == Format::Protobuf;
        // A piece counts until the connection asks for the next one. Over the budget the watch ends, and its
        // client resumes it.
        let budget = call.budget;
        let events = watch.pieces.scan((), move |(), piece| {
            let mut reservation = Reservation::default();
            if piece.len() >= backlog::STREAM_ALLOWANCE {
                reservation = budget.reservation(Pool::Streams);
                if reservation.try_reserve(piece.len()).is_err() {
                    return std::future::ready(None);
                }
            }
            let events = stream::iter(watch_events(piece, protobuf)).inspect(move |_| {
                let _moved_in = &reservation;
            });
            std::future::ready(Some(events))
        });
        let events = events.flatten();
        // An upgraded connection no longer ends with its certificate by itself.
        let owner = app.clone();
        let certificate = call.certificate;
        let revoked = async move { owner.revoked(&certificate).await };
        return handshake.send(events.take_until(revoked), app.stop.clone());
    }
    Ok(response::stream(watch.pieces, content_type, watch.gzip))
}
