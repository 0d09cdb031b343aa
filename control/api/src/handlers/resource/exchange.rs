//! Reads the options and body of a resource request, and builds the response to a write.

use bytes::Bytes;
use http::{Response, header};
use serde_json::Value;
use skiff_formats::json::{list, text};
use skiff_resources::Resource;

use crate::{
    audit,
    budget::{POOL_BYTES, Pool, Reservation},
    handlers::review,
    registry::{
        Patch, PatchFormat, RequestContext, Target, Written, api_version_of, identity::check_custom_type,
    },
    request::{
        Call, RequestInfo,
        accept::{self, Accepted, Offer},
        body::{self, Syntax},
        header_text, protobuf,
        query::{FieldValidation, Query, dry_run, dry_run_of},
    },
    response::{Answer, Body},
    status::Status,
    storage::{Storage, is_secret},
    table::{Columns, Include, View},
};

const DELETE_OPTIONS: &str = "DeleteOptions";
/// Longest `fieldManager`.
const MANAGER_MAX: usize = 128;

/// Returns the target of a call. A Namespace is cluster-scoped, although its requests name a namespace.
pub(super) fn target<'a>(info: &'a RequestInfo, resource: &'a Resource) -> Target<'a> {
    Target::new(
        resource,
        if resource.namespaced { &info.namespace } else { "" },
        &info.name,
    )
}

pub(super) fn context(call: &Call) -> Result<RequestContext, Status> {
    let options = match call.info.verb {
        "patch" => "PatchOptions",
        "update" => "UpdateOptions",
        "delete" | "deletecollection" => DELETE_OPTIONS,
        _ => "CreateOptions",
    };
    let manager = call.query.get("fieldManager").unwrap_or_default();
    check_field_manager(manager, options)?;
    let agent = header_text(call.request.headers(), header::USER_AGENT);
    Ok(RequestContext {
        field_manager: manager.to_owned(),
        dry_run: dry_run(&call.query, options)?,
        field_validation: FieldValidation::from_query(&call.query)?,
        has_field_validation: call.query.get("fieldValidation").is_some(),
        user_agent: agent.unwrap_or_default().to_owned(),
        ..call.context()
    })
}

/// Checks that the name of a field manager is short and printable.
fn check_field_manager(name: &str, options: &str) -> Result<(), Status> {
    let error = |reason, message| Err(Status::invalid_option(options, reason, "fieldManager", message));
    if name.len() > MANAGER_MAX {
        let message = format!("Too long: may not be more than {MANAGER_MAX} bytes");
        return error("FieldValueTooLong", message);
    }
    match name.chars().enumerate().find(|(_, c)| c.is_control()) {
        Some((at, odd)) => {
            let message = format!(
                "Invalid value: {name:?}: invalid character U+{:04X} (at position {at})",
                u32::from(odd)
            );
            error("FieldValueInvalid", message)
        }
        None => Ok(()),
    }
}

pub(super) fn view(call: &Call, resource: &Resource) -> Result<(Accepted, View), Status> {
    let headers = call.request.headers();
    let offer = Offer {
        transforms: !review::is_review(resource),
        protobuf: accept::header(headers).contains(protobuf::MEDIA_TYPE)
            && protobuf::can_encode(&api_version_of(resource), &resource.kind),
    };
    let accepted = accept::negotiate(headers, offer)?;
    let view = View {
        shape: accepted.shape,
        include: Include::from_query(&call.query)?,
        redacted: false,
    };
    Ok((accepted, view))
}

/// The response for a written object.
pub(super) fn written(call_parts: &Parts, resource: &Resource, written: Written) -> Response<Body> {
    let code = if written.created { 201 } else { 200 };
    let value = written.value;
    let bytes = call_parts
        .view
        .object(resource, &written.bytes, || (*value).clone(), Columns::Defined);
    let mut answer = Answer::new(code, bytes, call_parts.accepted);
    answer.warnings = written.warnings;
    answer.into_response(&call_parts.headers, &call_parts.query)
}

/// A call whose body has been read.
pub(super) struct Parts {
    pub(super) headers: http::HeaderMap,
    pub(super) query: Query,
    pub(super) accepted: Accepted,
    pub(super) view: View,
    tap: Option<audit::Tap>,
    _reservation: Reservation,
}

impl Parts {
    /// Responds with a JSON text, converted to the accepted format.
    pub(super) fn respond_with(&self, code: u16, json: impl Into<Bytes>) -> Response<Body> {
        Answer::new(code, json, self.accepted).into_response(&self.headers, &self.query)
    }
}

/// Waits for the memory of the stored objects that a request changes. A small patch parses all of a large
/// object.
pub(super) async fn reserve_stored(
    storage: &Storage,
    call: &Call,
    resource: &Resource,
) -> Result<Reservation, Status> {
    if call.budget.is_unlimited() || matches!(call.info.verb, "get" | "list" | "watch") {
        return Ok(Reservation::default());
    }
    if call.info.verb == "deletecollection" {
        // The objects of a collection are not known yet, so it reserves half of the pool, and two such
        // deletes run at a time.
        let mut reservation = call.budget.reservation(Pool::Objects);
        Box::pin(reservation.reserve(POOL_BYTES / 2)).await?;
        return Ok(reservation);
    }
    // Streams and proxies parse their object only at the start.
    let is_write = !matches!(
        &*call.info.subresource,
        "exec" | "attach" | "portforward" | "proxy"
    );
    let mut text = Bytes::new();
    if is_write && let Ok(stored) = storage.entry(&target(&call.info, resource)) {
        text = stored.value;
    }
    call.budget
        .reserve_parsed(Pool::Objects, &text, !is_secret(resource))
        .await
}

/// Takes the body out of a call.
pub(super) async fn split(call: Call, resource: &Resource) -> Result<(Parts, Bytes), Status> {
    let (accepted, view) = view(&call, resource)?;
    let (head, incoming) = call.request.into_parts();
    let bytes = body::read(incoming).await?;
    let tap = head.extensions.get::<audit::Tap>().cloned();

    let is_json = body::media_type(&head.headers).ends_with("json");
    let reservation = call
        .budget
        .reserve_parsed(Pool::Requests, &bytes, is_json)
        .await?;
    // The audit log parses the body too, so it gets only one that fits the budget.
    if let Some(tap) = &tap {
        tap.leave(&bytes);
    }
    let parts = Parts {
        _reservation: reservation,
        tap,
        headers: head.headers,
        query: call.query,
        accepted,
        view,
    };
    Ok((parts, bytes))
}

/// Parses the body as an object of this resource.
pub(super) fn parse(
    ctx: &RequestContext,
    resource: &Resource,
    parts: &Parts,
    bytes: &[u8],
) -> Result<Value, Status> {
    let object = decode(
        ctx,
        resource.schema.layout(),
        (&api_version_of(resource), &resource.kind),
        parts,
        bytes,
    )?;
    check_custom_type(resource, &object)?;
    Ok(object)
}

fn decode(
    ctx: &RequestContext,
    layout: Option<skiff_schema::Layout<'_>>,
    (api_version, kind): (&str, &str),
    parts: &Parts,
    bytes: &[u8],
) -> Result<Value, Status> {
    let syntax = Syntax::from_media_type(body::media_type(&parts.headers))?;
    let validation = if kind == DELETE_OPTIONS {
        FieldValidation::Ignore
    } else {
        ctx.field_validation
    };
    let (object, warnings) = body::parse(bytes, syntax, layout, api_version, kind, validation)?;
    ctx.warnings.extend(warnings.iter().map(String::as_str));
    if let Some(tap) = &parts.tap {
        tap.decoded(&object);
    }
    Ok(object)
}

/// Parses the body of a sub-resource, which has a type of its own; an empty body is an empty object.
pub(super) fn parse_as(
    ctx: &RequestContext,
    api_version: &str,
    kind: &str,
    parts: &Parts,
    bytes: &[u8],
) -> Result<Value, Status> {
    if bytes.is_empty() {
        return Ok(Value::Object(serde_json::Map::new()));
    }
    let layout = skiff_schema::lookup(api_version, kind).map(Into::into);
    // Kubernetes does not classify the errors of decoding DeleteOptions.
    let refusal = |status: Status| match (kind, status.code) {
        (DELETE_OPTIONS, 400) => Status::unclassified(status.message),
        _ => status,
    };
    let object = decode(ctx, layout, (api_version, kind), parts, bytes).map_err(refusal)?;
    let given_version = text(&object, "apiVersion");
    let given = text(&object, "kind");
    // Every group has DeleteOptions, and old clients send an Eviction or a Scale in a beta version.
    let is_known_version = ["", api_version].contains(&given_version)
        || kind == DELETE_OPTIONS
        || matches!(
            (kind, given_version),
            ("Eviction", "policy/v1beta1")
                | ("Scale", "apps/v1beta1" | "apps/v1beta2" | "extensions/v1beta1")
        );
    if is_known_version && ["", kind].contains(&given) {
        return Ok(object);
    }
    let message = format!("{given} in version {given_version:?} cannot be handled as a {kind}");
    Err(refusal(Status::bad_request(message)))
}

/// Whether the `DeleteOptions` in a request body ask for a dry run.
pub(super) fn asks_dry_run(options: &Value) -> Result<bool, Status> {
    dry_run_of(
        list(options, "dryRun").iter().map(|value| text(value, "")),
        DELETE_OPTIONS,
    )
}

pub(super) fn patch_of(headers: &http::HeaderMap, query: &Query, body: Bytes) -> Result<Patch, Status> {
    Ok(Patch {
        format: PatchFormat::from_media_type(body::media_type(headers))?,
        body,
        force: query.flag("force"),
    })
}
