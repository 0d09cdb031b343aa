//! Request bodies: read with a limit, parsed once.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::{Bytes, BytesMut};
use http::{HeaderMap, header};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use serde_json::Value;
use skiff_schema::{Layout, Literal, PatchError};

use super::{header_text, protobuf, query::FieldValidation};
use crate::status::Status;

/// Largest request body in bytes. Kubernetes: 3 MiB.
pub const LIMIT: usize = 3 << 20;

/// Largest body of a request that needs no identity, in bytes: a token and a certificate request.
pub const OPEN_LIMIT: usize = 64 << 10;

/// A request body that has not been read yet, with the limits for reading it.
pub struct RequestBody {
    /// The body itself. Proxies pass it on without limits.
    pub incoming: Incoming,
    /// In bytes.
    pub limit: usize,
    /// For all of it.
    pub timeout: Duration,
    /// Whether the body has been read to its end.
    pub is_read: Arc<AtomicBool>,
}

/// Reads a whole body.
///
/// # Errors
/// 413 over the limit, 408 after the timeout, 400 when the client disconnects in the middle.
pub async fn read(body: RequestBody) -> Result<Bytes, Status> {
    let timeout = body.timeout;
    let read = tokio::time::timeout(timeout, collect(body.incoming, body.limit)).await;
    body.is_read.store(matches!(read, Ok(Ok(_))), Ordering::Relaxed);
    read.map_err(|_| {
        Status::new(
            408,
            "Timeout",
            format!("the request body did not arrive within {timeout:?}"),
        )
    })?
}

async fn collect(mut body: Incoming, limit: usize) -> Result<Bytes, Status> {
    let mut whole = Bytes::new();
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|e| Status::bad_request(format!("error reading the request body: {e}")))?;
        let Ok(data) = frame.into_data() else { continue };
        if whole.len() + data.len() > limit {
            return Err(Status::too_large(format!("limit is {limit}")));
        }
        // A body of one frame is not copied. Others are joined at once, so that small frames pin no buffers.
        whole = if whole.is_empty() {
            data
        } else {
            let mut joined = BytesMut::from(whole);
            joined.extend_from_slice(&data);
            joined.freeze()
        };
    }
    Ok(whole)
}

/// The media type of a body, without parameters; empty when not given.
pub fn media_type(headers: &HeaderMap) -> &str {
    header_text(headers, header::CONTENT_TYPE)
        .map(|v| v.split(';').next().unwrap_or_default().trim())
        .unwrap_or_default()
}

/// The encoding of a request body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Syntax {
    /// JSON.
    Json,
    /// YAML.
    Yaml,
    /// Kubernetes' protobuf.
    Protobuf,
}

/// The media types of objects, as a 415 lists them.
const ACCEPTED: &str = "application/json, application/yaml, application/vnd.kubernetes.protobuf";

impl Syntax {
    /// Parses a media type.
    ///
    /// # Errors
    /// 415 for anything but JSON, YAML and protobuf.
    pub fn from_media_type(media: &str) -> Result<Self, Status> {
        match &*media.to_ascii_lowercase() {
            "" | "application/json" | "*/*" => Ok(Self::Json),
            "application/yaml" | "application/x-yaml" | "text/yaml" => Ok(Self::Yaml),
            protobuf::MEDIA_TYPE => Ok(Self::Protobuf),
            _ => Err(Status::unsupported_media_type(ACCEPTED)),
        }
    }
}

/// Parses an object of a type (`api_version`, `kind`). Unknown fields are dropped with a warning (`Warn`),
/// refused (`Strict`) or dropped silently (`Ignore`). Returns the object and the warnings.
///
/// # Errors
/// 400, worded as Kubernetes words it.
pub fn parse(
    bytes: &[u8],
    syntax: Syntax,
    layout: Option<Layout<'_>>,
    api_version: &str,
    kind: &str,
    validation: FieldValidation,
) -> Result<(Value, Vec<String>), Status> {
    let version = api_version.rsplit('/').next().unwrap_or_default();
    let cannot = |why: &str| {
        Status::bad_request(format!(
            "{kind} in version \"{version}\" cannot be handled as a {kind}: {why}"
        ))
    };
    let text = |error: PatchError| cannot(&error.to_string());
    let mut yaml_warnings = Vec::new();
    let (value, problems) = match syntax {
        Syntax::Json => layout
            .map_or_else(
                || skiff_schema::decode(bytes, None),
                |layout| layout.decode(bytes),
            )
            .map_err(text)?,
        Syntax::Yaml | Syntax::Protobuf => {
            let mut value = match syntax {
                Syntax::Protobuf => {
                    protobuf::decode(bytes, api_version, kind).map_err(|e| cannot(&e.to_string()))?
                }
                _ => {
                    let (value, problems) = yaml(bytes, validation)?;
                    yaml_warnings = problems;
                    value
                }
            };
            let mut problems = match layout {
                Some(layout) => layout.prune(&mut value).map_err(text)?,
                None => Vec::new(),
            };
            // Protobuf skips unknown fields silently, also those that are later than the emulated version.
            if matches!(syntax, Syntax::Protobuf) {
                problems.clear();
            }
            (value, problems)
        }
    };
    if !value.is_object() {
        return Err(cannot("json: cannot unmarshal a value that is not an object"));
    }
    let warnings = strict(problems.into_iter().map(|p| p.0).collect(), validation, &cannot)?;
    Ok((value, [yaml_warnings, warnings].concat()))
}

/// Applies a field validation level to the problems found.
pub fn strict(
    problems: Vec<String>,
    validation: FieldValidation,
    cannot: &dyn Fn(&str) -> Status,
) -> Result<Vec<String>, Status> {
    match validation {
        FieldValidation::Ignore => Ok(Vec::new()),
        FieldValidation::Warn => Ok(problems),
        FieldValidation::Strict if problems.is_empty() => Ok(problems),
        FieldValidation::Strict => Err(cannot(&format!("strict decoding error: {}", problems.join(", ")))),
    }
}

/// Parses YAML (or JSON, which is YAML). Returns the value and the warnings about duplicate keys and further
/// documents.
///
/// # Errors
/// 400 when it does not parse, or has such a problem under strict validation.
pub fn yaml(bytes: &[u8], validation: FieldValidation) -> Result<(Value, Vec<String>), Status> {
    let cannot = |why: &str| Status::bad_request(format!("error decoding YAML: {why}"));
    let (Literal(value), problems) =
        skiff_formats::yaml::parse(bytes).map_err(|error| cannot(&error.to_string()))?;
    Ok((value, strict(problems, validation, &cannot)?))
}

/// Parses JSON without a schema.
///
/// # Errors
/// 400 when it does not parse.
pub fn json(bytes: &[u8]) -> Result<Value, Status> {
    skiff_schema::parse_json(bytes).map_err(|e| Status::bad_request(format!("error decoding JSON: {e}")))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn numbers_in_yaml_are_read_as_kubernetes_reads_them() {
        let text = "modes: [0400, 0644, 0o644, 420, 0]\nquoted: \"0644\"\ntime: 2024-01-02T03:04:05Z\nclock: 08:30\nhalf: 0.5";
        let expected = json!({"modes": [256, 420, 420, 420, 0], "quoted": "0644", "time": "2024-01-02T03:04:05Z",
            "clock": "08:30", "half": 0.5});
        assert_eq!(
            yaml(text.as_bytes(), FieldValidation::Strict).unwrap().0,
            expected
        );
    }

    #[test]
    fn a_duplicate_key_in_yaml_follows_field_validation() {
        let warnings = |validation| {
            let parsed = parse(b"a: 1\na: 2", Syntax::Yaml, None, "v1", "ConfigMap", validation);
            parsed
                .map(|(_, warnings)| warnings.len())
                .map_err(|status| status.code)
        };
        assert_eq!(warnings(FieldValidation::Ignore), Ok(0));
        assert_eq!(warnings(FieldValidation::Warn), Ok(1));
        assert_eq!(warnings(FieldValidation::Strict), Err(400));
    }
}
