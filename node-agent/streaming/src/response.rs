//! Response bodies, and errors as responses.

use bytes::Bytes;
use http::{Response, StatusCode, header};
use http_body_util::{BodyExt, Full, combinators::BoxBody};
use serde_json::json;

use crate::NodeError;

/// A response body.
pub type Body = BoxBody<Bytes, std::io::Error>;

/// 400.
pub fn bad_request(message: impl Into<String>) -> NodeError {
    NodeError {
        code: 400,
        message: message.into(),
    }
}

/// A body of known content.
pub fn full(bytes: impl Into<Bytes>) -> Body {
    Full::new(bytes.into()).map_err(|never| match never {}).boxed()
}

/// No body.
pub fn empty() -> Body {
    full(Bytes::new())
}

/// Builds a 200 response with this content type.
pub fn typed<B>(content_type: &'static str, body: B) -> Response<B> {
    let mut response = Response::new(body);
    let content_type = header::HeaderValue::from_static(content_type);
    response.headers_mut().insert(header::CONTENT_TYPE, content_type);
    response
}

/// A response with a JSON body.
pub fn json_response(code: StatusCode, value: &serde_json::Value) -> Response<Body> {
    let mut response = typed("application/json", full(value.to_string()));
    *response.status_mut() = code;
    response
}

/// An error as text, which is how the kubelet refuses exec and attach: kubectl puts "unable to upgrade
/// connection" before it.
pub fn plain(error: &NodeError) -> Response<Body> {
    let mut response = typed("text/plain", full(error.message.clone()));
    *response.status_mut() = StatusCode::from_u16(error.code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    response
}

/// An error as a `Status` (meta/v1).
pub fn status(error: &NodeError) -> Response<Body> {
    let code = StatusCode::from_u16(error.code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let reason = match error.code {
        400 => "BadRequest",
        404 => "NotFound",
        403 => "Forbidden",
        _ => "InternalError",
    };
    // The members are in Kubernetes' order, because some clients compare the text.
    let text = format!(
        r#"{{"kind":"Status","apiVersion":"v1","metadata":{{}},"status":"Failure","message":{},"reason":"{reason}","code":{}}}"#,
        json!(error.message),
        code.as_u16()
    );
    let mut response = typed("application/json", full(text + "\n"));
    *response.status_mut() = code;
    response
}
