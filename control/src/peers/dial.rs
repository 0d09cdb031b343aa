//! Connections to other members: mutual TLS, then an HTTP request or upgrade.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use bytes::Bytes;
use http::{Method, Request, StatusCode, header};
use http_body_util::Full;
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use serde_json::Value;
use skiff_api::members::{
    ADDRESS_HEADER, BoxStream, CLIENT_PATH, CLIENT_PROTOCOL, NODE_PATH, NODE_PROTOCOL, StreamKind,
    VERSION_HEADER,
};
use skiff_http::{BodyError, connection, read_body};
use tokio::net::TcpStream;

use super::Peers;
use crate::{
    members::{REMOVED_CAUSE, version::Version},
    pki::member_name,
};

/// The timeout for connecting, including TLS and the response.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// A Raft stream whose data is unacknowledged for this long is closed and reopened. The kernel's
/// retransmission backoff grows to two minutes, so a member would stay unreachable that long after a long
/// partition has healed.
const UNACKED_TIMEOUT: Duration = Duration::from_secs(3);
/// The TCP keepalive that ends a stream that is only read, such as a relayed watch, within a minute after the
/// other member goes silent.
const KEEPALIVE: socket2::TcpKeepalive = socket2::TcpKeepalive::new()
    .with_time(Duration::from_secs(30))
    .with_interval(Duration::from_secs(10))
    .with_retries(3);
/// The timeout of a request. The leader may have to wait for a majority.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
const MAX_RESPONSE_BYTES: usize = 16 << 20;

/// A failed request to another member.
#[derive(Debug, thiserror::Error)]
pub enum DialError {
    /// The member or its address is unknown.
    #[error("member {0} is not known here")]
    Unknown(u64),
    /// The TCP connection or the TLS handshake failed.
    #[error("connect to {address}")]
    Connect {
        /// The member's address.
        address: SocketAddr,
        /// The cause.
        source: std::io::Error,
    },
    /// The member's certificate has expired or is not yet valid. The operator has to find out which clock is
    /// wrong.
    #[error(
        "the certificate of the server at {address} has expired or is not yet valid by this server's clock: synchronize the two clocks"
    )]
    Clock {
        /// The member's address.
        address: SocketAddr,
    },
    /// The HTTP exchange failed.
    #[error("send a request to a member")]
    Http(#[from] hyper::Error),
    /// The response is incomplete or too long.
    #[error("read the response of a member")]
    Body(#[from] BodyError),
    /// The response is not JSON.
    #[error("decode the response of a member")]
    Json(#[from] serde_json::Error),
    /// The request could not be built.
    #[error("build a request")]
    Request(#[from] http::Error),
    /// The member refused the request.
    #[error("{message} ({code})")]
    Refused {
        /// The HTTP status.
        code: u16,
        /// The message of the refusal.
        message: String,
    },
    /// The member refused this member's certificate, because this member was removed from the cluster.
    #[error("{message} (401)")]
    Removed {
        /// The message of the refusal.
        message: String,
    },
    /// The request timed out.
    #[error("timed out")]
    Timeout,
}

impl DialError {
    /// Whether the other host refused the connection.
    pub(super) fn is_refused(&self) -> bool {
        matches!(self, Self::Connect { source, .. } if source.kind() == std::io::ErrorKind::ConnectionRefused)
    }
}

impl Peers {
    /// Opens a Raft stream.
    pub(super) async fn open(
        &self,
        id: u64,
        address: SocketAddr,
        kind: StreamKind,
    ) -> Result<BoxStream, DialError> {
        let path = kind.path();
        let protocol = kind.protocol();
        let opened = self
            .upgrade(id, address, Some(UNACKED_TIMEOUT), path, protocol)
            .await;
        if let Err(DialError::Removed { message }) = &opened {
            self.removed.send_replace(Some(message.clone()));
        }
        opened
    }

    /// Opens a stream to a node through a member.
    pub(super) async fn open_node(&self, id: u64, node: &str) -> Result<BoxStream, DialError> {
        let address = self.address(id)?;
        // The stream has no timeout for unacknowledged data, because its reader may pause for any length of
        // time.
        let loss = None;
        self.upgrade(id, address, loss, &format!("{NODE_PATH}{node}"), NODE_PROTOCOL)
            .await
    }

    /// Opens a stream on which a member serves a client of this one.
    pub(crate) async fn open_client(&self, id: u64, query: &str) -> Result<BoxStream, DialError> {
        let address = self.address(id)?;
        let path = format!("{CLIENT_PATH}?{query}");
        self.upgrade(id, address, None, &path, CLIENT_PROTOCOL).await
    }

    fn address(&self, id: u64) -> Result<SocketAddr, DialError> {
        let by_id = self.by_id.lock();
        let peer = by_id.get(&id).ok_or(DialError::Unknown(id))?;
        let address = *peer.address.borrow();
        Ok(address)
    }

    async fn upgrade(
        &self,
        id: u64,
        address: SocketAddr,
        loss: Option<Duration>,
        path: &str,
        protocol: &str,
    ) -> Result<BoxStream, DialError> {
        let work = async {
            let mut sender = self.connect(id, address, loss).await?;
            let request = Request::get(path)
                .header(header::HOST, "member")
                .header(header::CONNECTION, "Upgrade")
                .header(header::UPGRADE, protocol)
                .header(ADDRESS_HEADER, self.advertise().to_string())
                .header(VERSION_HEADER, Version::current().to_string())
                .body(Full::default())?;
            let response = sender.send_request(request).await?;
            if response.status() != StatusCode::SWITCHING_PROTOCOLS {
                return Err(read_refusal(response).await);
            }
            let stream: BoxStream = Box::new(TokioIo::new(hyper::upgrade::on(response).await?));
            Ok(stream)
        };
        within(CONNECT_TIMEOUT, work).await
    }

    /// Sends a JSON request to a member.
    pub(crate) async fn ask(
        &self,
        id: u64,
        method: Method,
        path: &str,
        body: Bytes,
    ) -> Result<Value, DialError> {
        let address = self.address(id)?;
        let mut sender = within(CONNECT_TIMEOUT, self.connect(id, address, None)).await?;
        let work = async {
            let request = Request::builder()
                .method(method)
                .uri(path)
                .header(header::HOST, "member")
                .header(header::CONTENT_TYPE, "application/json")
                .body(Full::new(body))?;
            let response = sender.send_request(request).await?;
            if response.status() != StatusCode::OK {
                return Err(read_refusal(response).await);
            }
            let bytes = read_body(response.into_body(), MAX_RESPONSE_BYTES).await?;
            Ok(serde_json::from_slice(&bytes)?)
        };
        within(REQUEST_TIMEOUT, work).await
    }

    async fn connect(
        &self,
        id: u64,
        address: SocketAddr,
        loss: Option<Duration>,
    ) -> Result<connection::SendRequest<Full<Bytes>>, DialError> {
        let dial = async {
            let tcp = TcpStream::connect(address).await?;
            tcp.set_nodelay(true)?;
            socket2::SockRef::from(&tcp).set_tcp_user_timeout(loss)?;
            if loss.is_none() {
                socket2::SockRef::from(&tcp).set_tcp_keepalive(&KEEPALIVE)?;
            }
            // Only that member's certificate has this name, so an address that has passed to another member
            // is detected.
            let name = ServerName::try_from(member_name(id)).map_err(std::io::Error::other)?;
            tokio_rustls::TlsConnector::from(Arc::clone(&self.tls.client()))
                .connect(name, tcp)
                .await
        };
        let tls = dial.await.map_err(|source| not_connected(address, source))?;
        Ok(connection::open(tls).await?)
    }
}

fn not_connected(address: SocketAddr, source: std::io::Error) -> DialError {
    use rustls::CertificateError as Bad;
    match source.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(rustls::Error::InvalidCertificate(
            Bad::Expired | Bad::ExpiredContext { .. } | Bad::NotValidYet | Bad::NotValidYetContext { .. },
        )) => DialError::Clock { address },
        _ => DialError::Connect { address, source },
    }
}

async fn read_refusal(response: http::Response<hyper::body::Incoming>) -> DialError {
    let code = response.status().as_u16();
    // The status code is a refusal even if its body cannot be read.
    let body = read_body(response.into_body(), MAX_RESPONSE_BYTES).await;
    parse_refusal(code, &body.unwrap_or_default())
}

fn parse_refusal(code: u16, body: &[u8]) -> DialError {
    // A body that is not a `Status` makes a refusal without a message, and never a removal.
    let status: Value = serde_json::from_slice(body).unwrap_or_default();
    let message = status["message"].as_str().unwrap_or("refused").to_owned();
    let mut causes = status["details"]["causes"].as_array().into_iter().flatten();
    if code == 401 && causes.any(|cause| cause["reason"] == REMOVED_CAUSE) {
        return DialError::Removed { message };
    }
    DialError::Refused { code, message }
}

async fn within<T>(
    limit: Duration,
    work: impl Future<Output = Result<T, DialError>>,
) -> Result<T, DialError> {
    tokio::time::timeout(limit, work)
        .await
        .unwrap_or(Err(DialError::Timeout))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_removal_is_recognised_by_its_cause() {
        let is_removal = |code, status: &Value| {
            let refusal = parse_refusal(code, status.to_string().as_bytes());
            matches!(refusal, DialError::Removed { .. })
        };
        let mut status = crate::members::removal_status().to_value();
        assert!(is_removal(401, &status));
        assert!(!is_removal(403, &status));
        assert!(!is_removal(401, &json!({"message": status["message"]})));
        status["message"] = "other words".into();
        assert!(is_removal(401, &status));
        assert!(!is_removal(401, &json!({"message": "Unauthorized"})));
        assert!(matches!(
            parse_refusal(401, b"<html>"),
            DialError::Refused { code: 401, .. }
        ));
    }
}
