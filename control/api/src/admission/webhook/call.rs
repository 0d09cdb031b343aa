//! Sends one AdmissionReview and interprets its response.

use serde_json::{Value, json};
use skiff_resources::value::{int, list, text};

use super::Webhook;
use crate::{
    admission::Attributes,
    dialer::{Dialer, Limit},
    request::body,
    status::{Cause, Status},
};

/// The reasons of a denial that clients know. Any other one is left out.
const REASONS: [&str; 10] = [
    "BadRequest",
    "Conflict",
    "Forbidden",
    "InternalError",
    "Invalid",
    "NotFound",
    "ServiceUnavailable",
    "Timeout",
    "TooManyRequests",
    "Unauthorized",
];

/// A warning becomes a header of the response. Kubernetes allows this much for all of them together.
const MAX_WARNING_BYTES: usize = 4096;

/// Fits a patch that replaces an object of the largest size, which takes 4 MiB in base64.
const MAX_RESPONSE: Limit = Limit::mebibytes(5).plus_request_times(2);

/// Why a call did not admit the request.
pub(super) enum Failure {
    /// There was no valid response; the failure policy decides.
    Unanswered(String),
    /// The webhook has denied the request, or sent a patch that does not apply.
    Refused(Status),
}

/// Sends an `AdmissionRequest`. Returns its object with the webhook's patch, if there is one.
pub(super) async fn call(
    webhook: &Webhook,
    dialer: &Dialer,
    attributes: &Attributes<'_>,
    request: Value,
    mutating: bool,
) -> Result<Option<Value>, Failure> {
    let mut review = json!({"apiVersion": webhook.review_version, "kind": "AdmissionReview"});
    review["request"] = request;
    let answer = dialer
        .post_json(
            attributes.storage,
            &webhook.remote,
            &review,
            webhook.timeout,
            MAX_RESPONSE,
        )
        .await;
    let answer = answer.map_err(|why| Failure::Unanswered(format!("failed to call webhook: {why}")))?;
    check(&review, &answer, mutating)
        .map_err(|why| Failure::Unanswered(format!("received invalid webhook response: {why}")))?;
    let response = &answer["response"];
    let warnings = list(response, "warnings").iter().filter_map(Value::as_str);
    attributes
        .ctx
        .warnings
        .extend(warnings.map(|warning| &warning[..warning.floor_char_boundary(MAX_WARNING_BYTES)]));
    if response["allowed"] != true {
        return Err(Failure::Refused(denial(&webhook.name, &response["status"])));
    }
    let patch = text(response, "patch");
    if patch.is_empty() || !mutating {
        return Ok(None);
    }
    let undecodable = |why: &dyn std::fmt::Display| {
        Failure::Unanswered(format!("received undecodable patch in webhook response: {why}"))
    };
    let patch = skiff_schema::decode_base64(patch).map_err(|error| undecodable(&error))?;
    let patch = MAX_RESPONSE.parse(&patch).map_err(|error| undecodable(&error))?;
    if patch.is_null() || patch.as_array().is_some_and(Vec::is_empty) {
        return Ok(None);
    }
    let patched = match &review["request"]["object"] {
        Value::Null => Err("the object cannot be modified in this operation".to_owned()),
        object => apply(object, &patch),
    };
    patched
        .map(Some)
        .map_err(|why| Failure::Refused(bad_patch(webhook, &why)))
}

/// Applies a patch. The result is bounded like a request, or each webhook of a chain could add as much again.
fn apply(object: &Value, patch: &Value) -> Result<Value, String> {
    let patched = skiff_schema::json_patch(object, patch).map_err(|error| error.to_string())?;
    if patched.to_string().len() > body::LIMIT {
        return Err(format!("the object would be larger than {} bytes", body::LIMIT));
    }
    Ok(patched)
}

/// Checks that `answer` is a response to `review`. Version v1beta1 requires only that there is one.
fn check(review: &Value, answer: &Value, mutating: bool) -> Result<(), String> {
    let response = &answer["response"];
    if !response.is_object() {
        return Err("webhook response was absent".to_owned());
    }
    if review["apiVersion"] != "admission.k8s.io/v1" {
        return Ok(());
    }
    if answer["apiVersion"] != review["apiVersion"] || answer["kind"] != review["kind"] {
        let (version, kind) = (text(answer, "apiVersion"), text(answer, "kind"));
        return Err(format!(
            "expected webhook response of admission.k8s.io/v1, Kind=AdmissionReview, got {version}, Kind={kind}"
        ));
    }
    if response["uid"] != review["request"]["uid"] {
        return Err(format!(
            "expected response.uid={}, got {:?}",
            review["request"]["uid"],
            text(response, "uid")
        ));
    }
    match (text(response, "patch"), text(response, "patchType")) {
        ("", _) => Ok(()),
        _ if !mutating => Err("validating webhook may not return response.patch".to_owned()),
        (_, "JSONPatch") => Ok(()),
        (_, "") => Err("webhook returned response.patch but not response.patchType".to_owned()),
        (_, other) => Err(format!("unsupported patch type {other:?}")),
    }
}

/// The error for a response with `allowed: false` and this `status`.
fn denial(webhook: &str, status: &Value) -> Status {
    let explanation = match (text(status, "message"), text(status, "reason")) {
        ("", "") => " without explanation".to_owned(),
        ("", text) | (text, _) => format!(": {text}"),
    };
    let code = int(status, "code").and_then(|code| u16::try_from(code).ok());
    let mut denial = Status::new(
        code.filter(|code| (400..600).contains(code)).unwrap_or(400),
        REASONS
            .into_iter()
            .find(|reason| status["reason"] == *reason)
            .unwrap_or_default(),
        format!("admission webhook {webhook:?} denied the request{explanation}"),
    );
    for cause in list(status, "details.causes") {
        let [reason, message, field] =
            ["reason", "message", "field"].map(|field| text(cause, field).to_owned());
        let details = denial.details.get_or_insert_default();
        // kubectl prints these two, and not the message, for an invalid object.
        (details.kind, details.name) = (
            text(status, "details.kind").to_owned(),
            text(status, "details.name").to_owned(),
        );
        details.causes.push(Cause {
            reason,
            message,
            field,
        });
    }
    denial
}

/// The error for a patch that cannot be used, whatever the failure policy.
pub(super) fn bad_patch(webhook: &Webhook, why: &str) -> Status {
    Status::internal(format!(
        "admission webhook {:?} sent a patch that cannot be applied: {why}",
        webhook.name
    ))
}
