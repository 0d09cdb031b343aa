//! Untyped calls through the agent's API client. Responses are not parsed, which would cost more than the
//! server's work.

use std::{
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use bytes::Bytes;
use hyper::{Method, Request, StatusCode, header};
use kube::client::Body;
use rustls::ClientConfig;
use serde_json::Value;
use skiff_node_client::connection::Transport;
use skiff_support::Backoff;
use tokio::net::TcpStream;

use crate::stats::Stats;

const JSON: &str = "application/json";
/// The delays between retries, before jitter.
pub const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(3));

/// An API client. Its calls retry until they succeed, or return `None` because of the state of the object or
/// its namespace.
pub struct Client {
    /// The agent's client.
    pub agent: kube::Client,
    pub tls: Arc<ClientConfig>,
    pub stats: Arc<Stats>,
}

impl Client {
    /// Connects at the first request.
    pub fn new(server: SocketAddr, tls: ClientConfig, stats: Arc<Stats>) -> Self {
        let tls = Arc::new(tls);
        let same = Arc::clone(&tls);
        let counters = Arc::clone(&stats);
        Self {
            agent: Transport::new(server, move || dial(server), move || Arc::clone(&same))
                .metered_client(move |uri| Some(counters.received(crate::watch::name_of(uri)?))),
            tls,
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
    pub async fn stream(&self, path: &str) -> Result<Option<Body>> {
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
        let started = Instant::now();
        let mut backoff = RETRY_BACKOFF;
        loop {
            let attempt = async {
                match self
                    .send(method.clone(), path, content_type, body.clone())
                    .await?
                {
                    Some(answer) => anyhow::Ok(Some(answer.collect_bytes().await?)),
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

    /// Sends a request. Returns `None` for 404, 409, 410 and a namespace that is being deleted.
    async fn send(
        &self,
        method: Method,
        path: &str,
        content_type: &str,
        body: Bytes,
    ) -> Result<Option<Body>> {
        let request = Request::builder()
            .method(&method)
            .uri(path)
            .header(header::CONTENT_TYPE, content_type);
        let response = self.agent.send(request.body(body.into())?).await?;
        match response.status() {
            StatusCode::NOT_FOUND | StatusCode::CONFLICT | StatusCode::GONE => Ok(None),
            status if status.is_success() => Ok(Some(response.into_body())),
            status => {
                let text = response.into_body().collect_bytes().await?;
                let text = String::from_utf8_lossy(&text);
                ensure!(
                    text.contains("NamespaceTerminating"),
                    "{method}: {status}: {}",
                    text.trim()
                );
                Ok(None)
            }
        }
    }
}

/// Connects directly. The agent's forwarder would take three descriptors for each connection.
pub async fn dial(server: SocketAddr) -> std::io::Result<TcpStream> {
    let socket = TcpStream::connect(server).await?;
    socket.set_nodelay(true)?;
    Ok(socket)
}
