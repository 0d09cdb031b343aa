//! One node's HTTP/2 connection to the API server, with the agent's retry policy.

use std::{
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::{
    Method, Request, StatusCode,
    body::Incoming,
    client::conn::http2::{self, SendRequest},
    header,
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls::ClientConfig;
use serde_json::Value;
use skiff_backoff::Backoff;
use tokio::{net::TcpStream, sync::Mutex};
use tokio_rustls::TlsConnector;

use crate::stats::Stats;

const JSON: &str = "application/json";
/// Bounds what thousands of connections buffer when this process falls behind.
const STREAM_WINDOW: u32 = 256 << 10;
/// The delays between retries, before jitter.
pub const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(3));

/// An API client. Its calls retry until they succeed, or return `None` because of the state of the object or its namespace.
pub struct Client {
    server: SocketAddr,
    tls: TlsConnector,
    connection: Mutex<Option<SendRequest<Full<Bytes>>>>,
    stats: Arc<Stats>,
}

impl Client {
    /// Connects at the first request.
    pub fn new(server: SocketAddr, tls: ClientConfig, stats: Arc<Stats>) -> Self {
        Self {
            server,
            tls: Arc::new(tls).into(),
            connection: Mutex::default(),
            stats,
        }
    }

    /// Reads an object.
    pub async fn get(&self, path: &str) -> Option<Bytes> {
        self.call(Method::GET, path, JSON, None).await
    }

    /// Creates an object.
    pub async fn create(&self, path: &str, object: Value) -> Option<Bytes> {
        self.call(Method::POST, path, JSON, Some(object)).await
    }

    /// Sends a JSON merge patch.
    pub async fn merge(&self, path: &str, patch: Value) -> Option<Bytes> {
        self.call(Method::PATCH, path, "application/merge-patch+json", Some(patch))
            .await
    }

    /// Sends a strategic merge patch to the status of the object at `path`.
    pub async fn patch_status(&self, path: &str, patch: Value) -> Option<Bytes> {
        let content_type = "application/strategic-merge-patch+json";
        self.call(
            Method::PATCH,
            &format!("{path}/status"),
            content_type,
            Some(patch),
        )
        .await
    }

    /// Deletes an object.
    pub async fn delete(&self, path: &str, options: Value) -> Option<Bytes> {
        self.call(Method::DELETE, path, JSON, Some(options)).await
    }

    /// Starts a list or a watch, and tries only once. Returns `None` if its resource version has expired.
    pub async fn stream(&self, path: &str) -> Result<Option<Incoming>> {
        self.send(Method::GET, path, JSON, Bytes::new()).await
    }

    /// The recorded latency includes retries, so a server gains nothing by refusing a call.
    async fn call(
        &self,
        method: Method,
        path: &str,
        content_type: &str,
        body: Option<Value>,
    ) -> Option<Bytes> {
        let body = body.map_or_else(Bytes::new, |body| {
            serde_json::to_vec(&body).unwrap_or_default().into()
        });
        let (started, mut backoff) = (Instant::now(), RETRY_BACKOFF);
        loop {
            let attempt = async {
                match self
                    .send(method.clone(), path, content_type, body.clone())
                    .await?
                {
                    Some(answer) => anyhow::Ok(Some(answer.collect().await?.to_bytes())),
                    None => Ok(None),
                }
            };
            // Boxed, so that the task of an idle pod stays small.
            match Box::pin(attempt).await {
                Ok(answer) => {
                    self.stats.called(started.elapsed());
                    return answer;
                }
                Err(error) => self.stats.error(path, &error),
            }
            tokio::time::sleep(backoff.next_jittered()).await;
        }
    }

    /// Waits out 429. Returns `None` for 404, 409, 410 and a namespace that is being deleted.
    async fn send(
        &self,
        method: Method,
        path: &str,
        content_type: &str,
        body: Bytes,
    ) -> Result<Option<Incoming>> {
        loop {
            let request = Request::builder()
                .method(&method)
                .uri(format!("https://{}{path}", self.server))
                .header(header::CONTENT_TYPE, content_type)
                .header(header::USER_AGENT, "skiff-hollow")
                .body(Full::new(body.clone()))?;
            let response = self.sender().await?.send_request(request).await?;
            match response.status() {
                StatusCode::TOO_MANY_REQUESTS => {
                    self.stats.throttled.add(1);
                    let after = response.headers().get(header::RETRY_AFTER);
                    let seconds = after.and_then(|after| after.to_str().ok()?.parse().ok());
                    drop(response);
                    tokio::time::sleep(Duration::from_secs(seconds.unwrap_or(1))).await;
                }
                StatusCode::NOT_FOUND | StatusCode::CONFLICT | StatusCode::GONE => return Ok(None),
                status if status.is_success() => return Ok(Some(response.into_body())),
                status => {
                    let text = response.into_body().collect().await?.to_bytes();
                    let text = String::from_utf8_lossy(&text);
                    ensure!(
                        text.contains("NamespaceTerminating"),
                        "{method}: {status}: {}",
                        text.trim()
                    );
                    return Ok(None);
                }
            }
        }
    }

    async fn sender(&self) -> Result<SendRequest<Full<Bytes>>> {
        let mut connection = self.connection.lock().await;
        if let Some(sender) = connection.as_ref().filter(|sender| !sender.is_closed()) {
            return Ok(sender.clone());
        }
        Ok(connection.insert(Box::pin(self.connect()).await?).clone())
    }

    async fn connect(&self) -> Result<SendRequest<Full<Bytes>>> {
        let tcp = TcpStream::connect(self.server).await?;
        tcp.set_nodelay(true)?;
        let tls = self.tls.connect(self.server.ip().into(), tcp).await?;
        let (sender, connection) = http2::Builder::new(TokioExecutor::new())
            .initial_stream_window_size(STREAM_WINDOW)
            .handshake(TokioIo::new(tls))
            .await?;
        tokio::spawn(connection);
        Ok(sender)
    }
}
