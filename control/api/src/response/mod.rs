//! Builds HTTP responses from results: format, compression, warnings.

mod body;
mod convert;
pub(crate) mod gzip;
mod pretty;
pub(crate) mod unsent;

use std::{io::Write as _, time::Duration};

use bytes::Bytes;
use futures::Stream;
use http::{HeaderMap, HeaderValue, Response, StatusCode, header};

pub(crate) use body::Body;
use convert::{to_protobuf, to_yaml};

use crate::{
    request::{
        accept::{self, Accepted, Format, Offer},
        header_text, protobuf,
        query::Query,
    },
    status::{Status, clip},
};

/// Bodies from this size on are compressed when the client can read that. Kubernetes: 128 KiB.
const GZIP_FROM: usize = 128 << 10;

/// Warnings stop after this many bytes or this many headers: clients refuse a response whose head is too
/// large.
const WARNING_BYTES: usize = 6 << 10;
const MOST_WARNINGS: usize = 64;

/// A result before it is encoded as a response.
pub(crate) struct Answer {
    pub(crate) code: u16,
    /// JSON.
    pub(crate) bytes: Bytes,
    pub(crate) accepted: Accepted,
    pub(crate) warnings: Vec<String>,
}

impl Answer {
    pub(crate) fn new(code: u16, bytes: impl Into<Bytes>, accepted: Accepted) -> Self {
        Self {
            code,
            bytes: bytes.into(),
            accepted,
            warnings: Vec::new(),
        }
    }

    /// The response, for a request with these headers and parameters.
    pub(crate) fn into_response(self, headers: &HeaderMap, query: &Query) -> Response<Body> {
        let (bytes, content_type) = match self.accepted.format {
            Format::Yaml => (to_yaml(&self.bytes), "application/yaml"),
            Format::Json if wants_pretty(headers, query) => (pretty::indent(self.bytes), "application/json"),
            Format::Json => (self.bytes, "application/json"),
            Format::Protobuf => match to_protobuf(&self.bytes) {
                Ok(bytes) => (bytes, protobuf::MEDIA_TYPE),
                Err(status) => return with_type(status.code, status.to_bytes(), "application/json", headers),
            },
        };
        warned(with_type(self.code, bytes, content_type, headers), &self.warnings)
    }
}

/// Adds warnings, which clients show to the user.
pub(crate) fn warned(mut response: Response<Body>, warnings: &[String]) -> Response<Body> {
    let mut room = WARNING_BYTES;
    for (index, text) in warnings.iter().enumerate() {
        let is_over = room == 0 || index == MOST_WARNINGS;
        let text = if is_over {
            format!("{} more warnings are left out", warnings.len() - index).into()
        } else {
            clip(text, WARNING_BYTES / 2)
        };
        if let Ok(value) = HeaderValue::from_bytes(format!("299 - {}", quote(&text)).as_bytes()) {
            room = room.saturating_sub(value.len());
            response.headers_mut().append(header::WARNING, value);
        }
        if is_over {
            break;
        }
    }
    response
}

fn quote(text: &str) -> String {
    let text: String = text.chars().filter(|c| !c.is_control()).collect();
    format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""))
}

/// Adds the `ETag` to the response for a document that varies by `Accept`. `None` stands for 304 Not
/// Modified.
pub(crate) fn with_etag(modified: Option<Response<Body>>, etag: &str) -> Response<Body> {
    let mut response = modified.unwrap_or_else(|| {
        let mut response = Response::new(Body::empty());
        *response.status_mut() = StatusCode::NOT_MODIFIED;
        response
    });
    let headers = response.headers_mut();
    if let Ok(etag) = HeaderValue::from_str(etag) {
        headers.insert(header::ETAG, etag);
    }
    headers.append(header::VARY, HeaderValue::from_static("Accept"));
    response
}

/// Builds a response with a media type, compressed if that is worthwhile.
pub(crate) fn with_type(
    code: u16,
    bytes: Bytes,
    content_type: &'static str,
    headers: &HeaderMap,
) -> Response<Body> {
    Encoded::new(bytes, headers).into_response(code, content_type)
}

/// A body that is ready to be sent, also to later clients that accept the same encodings.
#[derive(Clone)]
pub(crate) struct Encoded {
    pub(crate) bytes: Bytes,
    pub(crate) is_gzip: bool,
}

impl Encoded {
    /// Compresses a body if that is worthwhile, and if a request with these headers accepts it.
    pub(crate) fn new(bytes: Bytes, headers: &HeaderMap) -> Self {
        let gzip = bytes.len() >= GZIP_FROM && takes_gzip(headers);
        let (bytes, is_gzip) = if gzip { compress(bytes) } else { (bytes, false) };
        Self { bytes, is_gzip }
    }

    pub(crate) fn into_response(self, code: u16, content_type: &'static str) -> Response<Body> {
        let mut response = plain(Body::full(self.bytes), content_type);
        *response.status_mut() = StatusCode::from_u16(code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        if self.is_gzip {
            mark_as_gzip(&mut response);
        }
        response
    }
}

fn mark_as_gzip(response: &mut Response<Body>) {
    let out = response.headers_mut();
    out.insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    out.insert(header::VARY, HeaderValue::from_static("Accept-Encoding"));
}

/// Builds a streaming response, with or without gzip.
pub(crate) fn stream(
    pieces: impl Stream<Item = Bytes> + Send + 'static,
    content_type: &'static str,
    gzip: bool,
) -> Response<Body> {
    let mut response = plain(Body::stream(pieces), content_type);
    if gzip {
        mark_as_gzip(&mut response);
    }
    response
}

/// Builds an uncompressed stream of JSON lines.
pub(crate) fn json_lines(lines: impl Stream<Item = Bytes> + Send + 'static) -> Response<Body> {
    plain(Body::stream(lines), "application/json")
}

/// Returns how long a stream without a timeout lasts: 30 to 60 minutes, as a watch in Kubernetes. Its client
/// is then authorized again, and the random part spreads the reconnects.
pub(crate) fn stream_lifetime() -> Duration {
    Duration::from_secs(1800).mul_f64(1.0 + rand::random::<f64>())
}

fn plain(body: Body, content_type: &'static str) -> Response<Body> {
    let mut response = Response::new(body);
    let out = response.headers_mut();
    out.insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    out.insert(
        header::CACHE_CONTROL,
        HeaderValue::from_static("no-cache, private"),
    );
    response
}

/// Builds a JSON response whose chunks are produced while it is sent. `size` is their total length.
pub(crate) fn pieces(size: usize, pieces: impl Iterator<Item = Bytes> + Send + 'static) -> Response<Body> {
    let mut response = plain(Body::stream(futures::stream::iter(pieces)), "application/json");
    response
        .headers_mut()
        .insert(header::CONTENT_LENGTH, HeaderValue::from(size));
    response
}

/// Whether this client gets the stored JSON bytes unchanged.
pub(crate) fn is_sent_unchanged(headers: &HeaderMap, query: &Query) -> bool {
    !takes_gzip(headers) && !wants_pretty(headers, query)
}

/// Answers with plain JSON, for paths that negotiate no format.
pub(crate) fn json(value: &impl serde::Serialize) -> Result<Response<Body>, Status> {
    let bytes = serde_json::to_vec(value).map_err(Status::internal)?;
    Ok(with_type(
        200,
        bytes.into(),
        "application/json",
        &HeaderMap::new(),
    ))
}

pub(crate) fn takes_gzip(headers: &HeaderMap) -> bool {
    header_text(headers, header::ACCEPT_ENCODING).is_some_and(|v| {
        v.split(',')
            .any(|e| e.split(';').next().unwrap_or_default().trim() == "gzip")
    })
}

fn compress(bytes: Bytes) -> (Bytes, bool) {
    // The lowest compression level suffices for a link that is slower than memory, and saves the server's
    // CPU.
    let mut encoder =
        flate2::write::GzEncoder::new(Vec::with_capacity(bytes.len() / 4), flate2::Compression::fast());
    match encoder.write_all(&bytes).and_then(|()| encoder.finish()) {
        // Caches weigh a body by its length, so it keeps no spare capacity.
        Ok(out) => (out.into_boxed_slice().into(), true),
        // The uncompressed body is as good an answer.
        Err(_) => (bytes, false),
    }
}

fn wants_pretty(headers: &HeaderMap, query: &Query) -> bool {
    if query.get("pretty").is_some() {
        return query.flag("pretty");
    }
    // As Kubernetes does for people with a browser or a plain HTTP client.
    let agent = header_text(headers, header::USER_AGENT).unwrap_or_default();
    ["curl", "Wget", "Mozilla/5.0"]
        .iter()
        .any(|name| agent.starts_with(name))
}

/// The response of a failure.
pub(crate) fn failure(status: &Status, headers: &HeaderMap, query: &Query) -> Response<Body> {
    let offer = Offer {
        transforms: true,
        protobuf: true,
    };
    let accepted = accept::negotiate(headers, offer).unwrap_or_default();
    let mut response = Answer::new(status.code, status.to_bytes(), accepted).into_response(headers, query);
    let seconds = status.details.as_ref().map_or(0, |d| d.retry_after_seconds);
    if seconds > 0 {
        response
            .headers_mut()
            .insert(header::RETRY_AFTER, HeaderValue::from(seconds));
    }
    if status.code == 401 {
        let realm = HeaderValue::from_static("Basic realm=\"kubernetes-master\"");
        response.headers_mut().insert(header::WWW_AUTHENTICATE, realm);
    }
    response
}

/// The answer to an upgrade.
pub(crate) fn switching(protocol: &'static str) -> Response<Body> {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    let headers = response.headers_mut();
    headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(header::UPGRADE, HeaderValue::from_static(protocol));
    response
}
