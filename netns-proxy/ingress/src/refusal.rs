//! Responses that the proxy generates itself.

use std::io;

use http::StatusCode;

use crate::Fault;

/// Why a request gets no response from a backend. The message is the response body.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("missing, repeated or invalid Host header")]
    InvalidHost,
    #[error("invalid or ambiguous path")]
    InvalidPath,
    #[error("incomplete or invalid request body")]
    InvalidBody,
    #[error("no route matches this host and path")]
    NoRoute,
    #[error("this route has an access rule that cannot be honoured")]
    Forbidden,
    #[error("CONNECT is not supported")]
    Connect,
    #[error("timed out reading the request body")]
    BodyTimeout,
    #[error("unsupported transfer coding")]
    TransferCoding,
    #[error("{}", .0.public_text())]
    BadGateway(Fault),
    #[error("the service has no ready endpoints")]
    NoBackends,
    #[error("the service is asleep or not ready, and this request does not wake it")]
    Asleep,
    #[error("the service cannot be started")]
    WakeFailed,
    #[error("timed out waiting for the service to start")]
    WakeTimeout,
    #[error("timed out connecting to a backend")]
    ConnectTimeout,
    #[error("too many connections")]
    Overloaded,
    #[error("timed out waiting for the backend's response")]
    ResponseTimeout,
    #[error("the request has passed through too many Ingresses")]
    Loop,
    #[error("the path is too long")]
    PathTooLong,
    #[error("the regular expressions of this host take too long for this request")]
    TooCostly,
    #[error("this host needs a connection of its own")]
    Misdirected,
    #[error("access denied")]
    Denied,
    #[error("authentication is required")]
    Unauthorized,
    #[error("the authentication server failed")]
    AuthFailed,
    #[error("the route of auth-url belongs to another namespace, which skiff.dev/shared-with does not list")]
    ForeignAuthServer,
    #[error("the requests of this client hold too much memory")]
    OverMemory,
    #[error("too many requests")]
    RateLimited,
    #[error("the request body is too large")]
    BodyTooLarge,
    #[error("there is no room to buffer the request body; send it with a Content-Length, or try again later")]
    BufferFull,
    #[error("cannot buffer the request body: {0}")]
    BufferFailed(io::ErrorKind),
    #[error("the route has no valid backend, or an invalid filter")]
    Misconfigured(StatusCode),
}

impl Refusal {
    pub const INVALID_RULE: Self = Self::Misconfigured(StatusCode::INTERNAL_SERVER_ERROR);

    pub fn status(self) -> StatusCode {
        match self {
            Self::InvalidHost | Self::InvalidPath | Self::InvalidBody | Self::TooCostly => {
                StatusCode::BAD_REQUEST
            }
            Self::NoRoute => StatusCode::NOT_FOUND,
            Self::Forbidden | Self::Denied => StatusCode::FORBIDDEN,
            Self::Misdirected => StatusCode::MISDIRECTED_REQUEST,
            Self::Unauthorized => StatusCode::UNAUTHORIZED,
            Self::AuthFailed | Self::ForeignAuthServer => StatusCode::INTERNAL_SERVER_ERROR,
            Self::BodyTooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            Self::Misconfigured(status) => status,
            Self::BodyTimeout => StatusCode::REQUEST_TIMEOUT,
            Self::Connect | Self::TransferCoding => StatusCode::NOT_IMPLEMENTED,
            Self::BadGateway(_) => StatusCode::BAD_GATEWAY,
            Self::BufferFull => StatusCode::INSUFFICIENT_STORAGE,
            Self::BufferFailed(_) => StatusCode::INTERNAL_SERVER_ERROR,
            Self::PathTooLong => StatusCode::URI_TOO_LONG,
            Self::Loop => StatusCode::LOOP_DETECTED,
            // A rate-limited request gets 503 instead of 429, as in ingress-nginx.
            Self::NoBackends | Self::Overloaded | Self::RateLimited => StatusCode::SERVICE_UNAVAILABLE,
            Self::Asleep | Self::WakeFailed | Self::OverMemory => StatusCode::SERVICE_UNAVAILABLE,
            Self::WakeTimeout | Self::ConnectTimeout | Self::ResponseTimeout => StatusCode::GATEWAY_TIMEOUT,
        }
    }
}
