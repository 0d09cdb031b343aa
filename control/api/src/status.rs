//! Errors as clients see them: Kubernetes' `Status` object. Every failure of this crate becomes a [`Status`]
//! and every `Status` is rendered here.
//!
//! The order of members, the escapes and the final newline are those of Kubernetes, because some clients
//! compare the text.

use std::borrow::Cow;

use bytes::Bytes;
use serde::{Serialize, Serializer};
use serde_json::{Value, json};
use skiff_protocol::release::{self, TooOld};
use skiff_resources::{FieldError, Resource, validate::MAX_ERRORS};
use skiff_schema::PatchError;

/// The longest message in a response, in bytes. Messages quote the request, which must not make the response
/// large.
const MAX_MESSAGE: usize = 32 << 10;
/// The longest text in the details of a response, in bytes.
const MAX_DETAIL: usize = 1 << 10;

/// Shortens a text to about `most` bytes. It keeps both ends: the reason usually follows the quoted value.
pub(crate) fn clip(text: &str, most: usize) -> Cow<'_, str> {
    if text.len() <= most {
        return text.into();
    }
    let head = &text[..text.floor_char_boundary(most / 2)];
    let tail = &text[text.ceil_char_boundary(text.len() - most / 2)..];
    format!("{head}...{tail}").into()
}

/// Joins error messages as Kubernetes does: several stand in brackets.
pub(crate) fn aggregate(messages: &[String]) -> String {
    match messages {
        [one] => one.clone(),
        many => format!("[{}]", many.join(", ")),
    }
}

/// Returns the error for a field with an invalid value. `detail` starts with that value, if the message shows
/// it.
pub(crate) fn invalid_value(field: &str, detail: impl std::fmt::Display) -> FieldError {
    field_error("FieldValueInvalid", field, format!("Invalid value: {detail}"))
}

/// Returns the error for a field that may not be set.
pub(crate) fn forbidden_field(field: &str, why: impl std::fmt::Display) -> FieldError {
    field_error("FieldValueForbidden", field, format!("Forbidden: {why}"))
}

/// Returns an error that no stored object is excused from.
pub(crate) fn field_error(reason: &'static str, field: &str, message: impl Into<String>) -> FieldError {
    FieldError {
        reason,
        field: field.to_owned(),
        message: message.into(),
        rule: None,
    }
}

/// A request that failed. Source of reasons and wordings: apimachinery `metav1.Status`.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[error("{message}")]
pub struct Status {
    /// HTTP code.
    pub code: u16,
    /// `NotFound`, `AlreadyExists`, `Conflict`, `Invalid`, …; empty for none.
    pub reason: &'static str,
    /// The human-readable message.
    pub message: String,
    /// The object concerned.
    pub details: Option<Box<Details>>,
    /// The token that resumes an expired list.
    pub continue_token: Option<Box<str>>,
}

/// `Status.details`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Details {
    /// Object name.
    #[serde(skip_serializing_if = "is_unset", serialize_with = "clipped")]
    pub name: String,
    /// API group.
    #[serde(skip_serializing_if = "is_unset", serialize_with = "clipped")]
    pub group: String,
    /// Plural, or for `Invalid` the kind.
    #[serde(skip_serializing_if = "is_unset", serialize_with = "clipped")]
    pub kind: String,
    /// Uid.
    #[serde(skip_serializing_if = "is_unset", serialize_with = "clipped")]
    pub uid: String,
    /// The individual errors.
    #[serde(skip_serializing_if = "is_unset", serialize_with = "first_causes")]
    pub causes: Vec<Cause>,
    /// The seconds to wait before a retry; 0: unspecified.
    #[serde(skip_serializing_if = "is_unset")]
    pub retry_after_seconds: u32,
}

/// One entry of `Status.details.causes`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Cause {
    /// `FieldValueInvalid`, `FieldManagerConflict`, …
    #[serde(skip_serializing_if = "is_unset", serialize_with = "clipped")]
    pub reason: String,
    /// Text.
    #[serde(skip_serializing_if = "is_unset", serialize_with = "clipped")]
    pub message: String,
    /// Path of the field.
    #[serde(skip_serializing_if = "is_unset", serialize_with = "clipped")]
    pub field: String,
}

/// The name of a resource as messages print it: `deployments.apps`, or `pods` in the core group.
pub fn qualified(resource: &Resource) -> String {
    qualify(&resource.plural, &resource.group)
}

fn qualify(what: &str, group: &str) -> String {
    if group.is_empty() {
        what.to_owned()
    } else {
        format!("{what}.{group}")
    }
}

impl Status {
    /// A status without details.
    pub fn new(code: u16, reason: &'static str, message: impl Into<String>) -> Self {
        Self {
            code,
            reason,
            message: message.into(),
            details: None,
            continue_token: None,
        }
    }

    pub(crate) fn about(mut self, name: &str, group: &str, kind: &str) -> Self {
        self.details = Some(Box::new(Details {
            name: name.to_owned(),
            group: group.to_owned(),
            kind: kind.to_owned(),
            ..Details::default()
        }));
        self
    }

    /// Adds an entry to `details.causes`. Empty texts are left out of it.
    pub fn with_cause(mut self, reason: &str, message: &str, field: &str) -> Self {
        self.details.get_or_insert_default().causes.push(Cause {
            reason: reason.into(),
            message: message.into(),
            field: field.into(),
        });
        self
    }

    /// 429/503/504 with the seconds to wait.
    pub fn retry_after(mut self, seconds: u32) -> Self {
        self.details.get_or_insert_default().retry_after_seconds = seconds;
        self
    }

    /// 404 for an object.
    pub fn not_found(resource: &Resource, name: &str) -> Self {
        Self::new(
            404,
            "NotFound",
            format!("{} \"{name}\" not found", qualified(resource)),
        )
        .about(name, &resource.group, &resource.plural)
    }

    /// 404 for a path that nothing is served under.
    pub fn no_such_path() -> Self {
        Self::new(
            404,
            "NotFound",
            "the server could not find the requested resource",
        )
        .about("", "", "")
    }

    /// 409 for a create.
    pub fn already_exists(resource: &Resource, name: &str) -> Self {
        let message = format!("{} \"{name}\" already exists", qualified(resource));
        Self::new(409, "AlreadyExists", message).about(name, &resource.group, &resource.plural)
    }

    /// 409 for a precondition; `why` comes after the colon.
    pub fn conflict(resource: &Resource, name: &str, why: &str) -> Self {
        let message = format!(
            "Operation cannot be fulfilled on {} \"{name}\": {why}",
            qualified(resource)
        );
        Self::conflicting(message).about(name, &resource.group, &resource.plural)
    }

    /// 409 for a request that concerns no object.
    pub fn conflicting(message: impl Into<String>) -> Self {
        Self::new(409, "Conflict", message)
    }

    /// 409 for a stale resourceVersion.
    pub fn modified(resource: &Resource, name: &str) -> Self {
        Self::conflict(
            resource,
            name,
            "the object has been modified; please apply your changes to the latest version and try again",
        )
    }

    /// 403 for an object (or, without a name, for the resource).
    pub fn forbidden(resource: &Resource, name: &str, why: &str) -> Self {
        Self::forbidden_for(&resource.group, &resource.plural, name, why)
    }

    /// 422 for a field of a request's options, which are of this `kind`.
    pub(crate) fn invalid_option(kind: &str, reason: &'static str, field: &str, message: String) -> Self {
        Self::invalid_kind("meta.k8s.io", kind, "", &[field_error(reason, field, message)])
    }

    /// 422 for an option with a `value` that is not among the `supported` ones.
    pub(crate) fn unsupported_option(kind: &str, field: &str, value: &str, supported: &[&str]) -> Self {
        let supported = supported.join("\", \"");
        let message = format!("Unsupported value: {value}: supported values: \"{supported}\"");
        Self::invalid_option(kind, "FieldValueNotSupported", field, message)
    }

    /// 403 for a request that concerns no object.
    pub fn denied(message: impl Into<String>) -> Self {
        Self::new(403, "Forbidden", message)
    }

    /// 403, with the resource by name.
    pub fn forbidden_for(group: &str, plural: &str, name: &str, why: &str) -> Self {
        let what = qualify(plural, group);
        let message = if name.is_empty() {
            format!("{what} is forbidden: {why}")
        } else {
            format!("{what} \"{name}\" is forbidden: {why}")
        };
        Self::new(403, "Forbidden", message).about(name, group, plural)
    }

    /// 422 with one cause per field.
    pub fn invalid(resource: &Resource, name: &str, errors: &[FieldError]) -> Self {
        Self::invalid_kind(&resource.group, &resource.kind, name, errors)
    }

    /// 422, with the kind by name.
    pub fn invalid_kind(group: &str, kind: &str, name: &str, errors: &[FieldError]) -> Self {
        let (errors, omitted) = errors.split_at(errors.len().min(MAX_ERRORS));
        let mut texts: Vec<String> = errors
            .iter()
            .map(|e| format!("{}: {}", clip(&e.field, MAX_DETAIL), clip(&e.message, MAX_DETAIL)))
            .collect();
        if !omitted.is_empty() {
            texts.push("and more".into());
        }
        let text = aggregate(&texts);
        let message = format!("{} \"{name}\" is invalid: {text}", qualify(kind, group));
        let status = Self::new(422, "Invalid", message).about(name, group, kind);
        errors.iter().fold(status, |status, e| {
            status.with_cause(e.reason, &e.message, &e.field)
        })
    }

    /// 400.
    pub fn bad_request(message: impl Into<String>) -> Self {
        Self::new(400, "BadRequest", message)
    }

    /// 401.
    pub fn unauthorized() -> Self {
        Self::new(401, "Unauthorized", "Unauthorized")
    }

    /// 405 for a verb the resource does not have.
    pub fn method_not_allowed() -> Self {
        Self::new(
            405,
            "MethodNotAllowed",
            "the server does not allow this method on the requested resource",
        )
        .about("", "", "")
    }

    /// 406.
    pub fn not_acceptable() -> Self {
        Self::new(
            406,
            "NotAcceptable",
            "only the following media types are accepted: application/json, application/yaml",
        )
    }

    /// 415; `accepted` lists what would be read.
    pub fn unsupported_media_type(accepted: &str) -> Self {
        Self::new(
            415,
            "UnsupportedMediaType",
            format!(
                "the body of the request was in an unknown format - accepted media types include: {accepted}"
            ),
        )
    }

    /// 410 for a revision that is no longer retained.
    pub fn expired(message: impl Into<String>) -> Self {
        Self::new(410, "Expired", message)
    }

    /// 413.
    pub(crate) fn too_large(detail: impl std::fmt::Display) -> Self {
        let message = format!("Request entity too large: {detail}");
        Self::new(413, "RequestEntityTooLarge", message)
    }

    /// 504 for a future revision.
    pub fn too_large_version(requested: u64, current: u64) -> Self {
        let message = format!("Timeout: Too large resource version: {requested}, current: {current}");
        Self::new(504, "Timeout", message).retry_after(1).with_cause(
            "ResourceVersionTooLarge",
            "Too large resource version",
            "",
        )
    }

    /// 500.
    pub fn internal(message: impl std::fmt::Display) -> Self {
        let whole = format!("Internal error occurred: {message}");
        Self::new(500, "InternalError", whole).with_cause("", &message.to_string(), "")
    }

    /// 500 without a reason, which Kubernetes answers for some faults of a client.
    pub fn unclassified(message: impl Into<String>) -> Self {
        Self::new(500, "", message)
    }

    /// 503.
    pub fn unavailable(message: impl Into<String>) -> Self {
        Self::new(503, "ServiceUnavailable", message)
    }

    /// The reason of the cause with which a namespace that is being deleted refuses new objects.
    pub(crate) const NAMESPACE_TERMINATING: &str = "NamespaceTerminating";

    /// Whether a create was refused because its namespace is being deleted.
    pub fn is_namespace_terminating(&self) -> bool {
        let mut causes = self.details.iter().flat_map(|details| &details.causes);
        causes.any(|cause| cause.reason == Self::NAMESPACE_TERMINATING)
    }

    /// A patch that can't be applied.
    pub fn patch(error: PatchError) -> Self {
        match error {
            PatchError::BadRequest(message) => Self::bad_request(message),
            PatchError::Schema(message) => Self::unclassified(message),
            PatchError::TooLarge(message) => Self::too_large(message),
            PatchError::Invalid(_) | PatchError::TestFailed { .. } => {
                // No kind and no name: with them kubectl would not print the message.
                Self::new(422, "Invalid", error.to_string()).about("", "", "")
            }
            PatchError::Conflicts(ref conflicts) => {
                let status = Self::conflicting(error.to_string());
                conflicts.iter().fold(status, |status, c| {
                    status.with_cause("FieldManagerConflict", &c.message, &c.field)
                })
            }
        }
    }

    fn wire(&self) -> Wire<'_> {
        let mut wire = Wire {
            message: clip(&self.message, MAX_MESSAGE),
            reason: self.reason,
            details: self.details.as_deref(),
            code: Some(self.code),
            ..Wire::new("Failure")
        };
        if let Some(token) = &self.continue_token {
            wire.metadata["continue"] = json!(token);
        }
        wire
    }

    /// The `Status` object.
    pub fn to_value(&self) -> Value {
        json!(self.wire())
    }

    /// The `Status` object as a line of JSON.
    pub fn to_bytes(&self) -> Bytes {
        self.wire().to_bytes()
    }
}

/// A `Status` object. Some clients compare it as text, so its members, and those of [`Details`] and
/// [`Cause`], are declared in Kubernetes' order.
#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct Wire<'a> {
    kind: &'a str,
    api_version: &'a str,
    metadata: Value,
    status: &'a str,
    #[serde(skip_serializing_if = "is_unset")]
    message: Cow<'a, str>,
    #[serde(skip_serializing_if = "is_unset")]
    reason: &'a str,
    #[serde(skip_serializing_if = "is_unset")]
    details: Option<&'a Details>,
    #[serde(skip_serializing_if = "is_unset")]
    code: Option<u16>,
}

impl Wire<'_> {
    fn new(status: &'static str) -> Self {
        Self {
            kind: "Status",
            api_version: "v1",
            metadata: json!({}),
            status,
            ..Self::default()
        }
    }

    /// Encodes the object as Go does, which escapes the characters that are special in HTML and JavaScript,
    /// and ends the line.
    fn to_bytes(&self) -> Bytes {
        let mut text = serde_json::to_string(self).unwrap_or_default();
        for special in ['<', '>', '&', '\u{2028}', '\u{2029}'] {
            if text.contains(special) {
                text = text.replace(special, &format!("\\u{:04x}", u32::from(special)));
            }
        }
        text.push('\n');
        text.into()
    }
}

fn is_unset<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

fn clipped<S: Serializer>(text: &str, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&clip(text, MAX_DETAIL))
}

fn first_causes<S: Serializer>(causes: &[Cause], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(causes.iter().take(MAX_ERRORS))
}

/// Returns the `Status` that answers a Binding or an Eviction.
pub(crate) fn created() -> Bytes {
    let mut wire = Wire::new("Success");
    wire.code = Some(201);
    wire.to_bytes()
}

/// Returns the `Status` that answers the removal of an object.
pub(crate) fn deleted(resource: &Resource, name: &str, uid: &str) -> Bytes {
    let details = Details {
        name: name.into(),
        group: resource.group.to_string(),
        kind: resource.plural.to_string(),
        uid: uid.into(),
        ..Details::default()
    };
    let mut wire = Wire::new("Success");
    wire.details = Some(&details);
    wire.to_bytes()
}

/// Returns the `Status` that answers an unsafe delete. Kubernetes names the kind there, and not the resource.
pub(crate) fn deleted_unread(resource: &Resource, name: &str) -> Bytes {
    let details = Details {
        name: name.into(),
        kind: resource.kind.to_string(),
        ..Details::default()
    };
    let mut wire = Wire::new("Success");
    wire.details = Some(&details);
    wire.code = Some(200);
    wire.to_bytes()
}

/// Agents of every release retry after a 426, and leave their pods and volumes as they are.
impl From<TooOld> for Status {
    fn from(error: TooOld) -> Self {
        Self::new(426, release::REASON, error.to_string())
    }
}

impl From<skiff_resources::DefaultsTooLarge> for Status {
    fn from(error: skiff_resources::DefaultsTooLarge) -> Self {
        Self::too_large(error)
    }
}

impl From<skiff_store::Error> for Status {
    fn from(error: skiff_store::Error) -> Self {
        use skiff_store::Error;
        match error {
            // Writers handle conflicts themselves; one that gets here lost a race that it could not resolve.
            Error::Conflict { .. } => Self::conflicting(
                "the object has been modified; please apply your changes to the latest version and try again",
            ),
            Error::Compacted { requested, oldest } => {
                Self::expired(format!("too old resource version: {requested} ({oldest})"))
            }
            Error::Future { requested, current } => Self::too_large_version(requested, current),
            Error::TooLarge { size, limit } => Self::too_large(format!("{size} bytes, limit is {limit}")),
            // A full store is reported like an exceeded quota: a retry does not help, but a deletion does.
            full @ Error::Full { .. } => Self::new(507, "InsufficientStorage", full.to_string()),
            Error::Unavailable(why) => {
                Self::unavailable(format!("the store is unavailable: {why}")).retry_after(1)
            }
            Error::Closed(why) => {
                Self::unavailable(format!("the store of this server is closed: {why}")).retry_after(1)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_status_has_the_shape_clients_parse() {
        let status = Status::forbidden_for("", "pods", "", "User \"bob\" cannot list resource \"pods\"");
        let value = status.to_value();
        assert_eq!(value["kind"], "Status");
        assert_eq!(value["status"], "Failure");
        assert_eq!(value["code"], 403);
        assert_eq!(value["reason"], "Forbidden");
        assert_eq!(value["details"], json!({"kind": "pods"}));
        assert_eq!(
            value["message"],
            "pods is forbidden: User \"bob\" cannot list resource \"pods\""
        );
    }

    #[test]
    fn several_field_errors_are_joined_in_brackets() {
        let errors = [
            FieldError {
                reason: "FieldValueRequired",
                field: "spec.a".into(),
                message: "Required value".into(),
                rule: None,
            },
            FieldError {
                reason: "FieldValueInvalid",
                field: "spec.b".into(),
                message: "Invalid value: 3: must be less".into(),
                rule: None,
            },
        ];
        let status = Status::invalid_kind("apps", "Deployment", "x", &errors);
        assert_eq!(
            status.message,
            "Deployment.apps \"x\" is invalid: [spec.a: Required value, spec.b: Invalid value: 3: must be less]"
        );
        assert_eq!(status.to_value()["details"]["causes"][1]["field"], "spec.b");
    }
}
