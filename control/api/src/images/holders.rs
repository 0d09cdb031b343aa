//! Chooses among the nodes that hold blobs, and sends requests to them over transfer streams.

use std::{collections::HashMap, sync::Arc, time::Duration};

use http::{Method, Request, Response};
use hyper::body::Incoming;
use parking_lot::Mutex;
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;
use skiff_http::connection::SendRequest;
use skiff_objects::{Conditions as _, NodeFacts as _};
use skiff_protocol::image::TENANT_HEADER;
use skiff_store::key;
use tokio::time::{Instant, timeout};

use super::{ImageService, push::sha256};
use crate::{dialer::unreachable, response::Body, status::Status, storage::meta};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout of the requests that move no blob. A node whose disk hangs still accepts streams.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a node that did not answer is tried last.
const PENALTY: Duration = Duration::from_secs(30);
/// The most nodes that one request tries.
pub(super) const MAX_TRIED: usize = 8;
/// The most nodes that are asked at once, when all of them are.
pub(super) const PARALLEL_NODES: usize = 16;
/// How long to retry when no node answers. An agent's tunnel opens a moment after its start.
const TUNNEL_GRACE: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(50);
const MAX_RESPONSE_BYTES: usize = 4 << 20;

/// The nodes that did not answer lately. They stay Ready for a while, and each request would wait for them.
#[derive(Default)]
pub(super) struct UnreachableNodes(Mutex<HashMap<String, Instant>>);

impl UnreachableNodes {
    fn set_failed(&self, node: &str, has_failed: bool) {
        let mut nodes = self.0.lock();
        nodes.retain(|name, since| name != node && since.elapsed() < PENALTY);
        if has_failed {
            nodes.insert(node.to_owned(), Instant::now());
        }
    }

    pub(super) fn contains(&self, node: &str) -> bool {
        self.0
            .lock()
            .get(node)
            .is_some_and(|since| since.elapsed() < PENALTY)
    }
}

pub(super) fn exists(service: &ImageService, node: &str) -> bool {
    let key = key::object("", "nodes", "", node);
    service.storage.store().get(&key).is_some()
}

pub(super) fn is_ready(service: &ImageService, node: &str) -> bool {
    service
        .storage
        .peek("", "nodes", "", node)
        .is_some_and(|node| node.is_ready())
}

/// Whether a node is deleted or silent. A node that is not ready yet is not lost, because it may already
/// pull.
pub(super) fn is_lost(service: &ImageService, node: &str) -> bool {
    service
        .storage
        .peek("", "nodes", "", node)
        .is_none_or(|node| node.has_condition("Ready", "Unknown"))
}

pub(super) fn node_count(service: &ImageService) -> usize {
    service.storage.store().count(&key::prefix("", "nodes", None))
}

pub(super) fn nodes(service: &ImageService) -> Result<Vec<Arc<Value>>, Status> {
    // An unreadable Node is not known to be ready, so it gets no work. Its copies stay recorded.
    service.storage.all(service.storage.built_in("", "nodes")?, "")
}

/// Returns the ready nodes, best first. The order is stable, so that an image lands where its base layers
/// are.
pub(super) fn candidates(service: &ImageService) -> Result<Vec<String>, Status> {
    let mut nodes = nodes(service)?;
    nodes.retain(|node| node.is_ready());
    nodes.sort_by_cached_key(|node| {
        (
            service.unreachable.contains(meta::name(node)),
            node.has_condition("DiskPressure", "True"),
            node.is_cordoned(),
            meta::text(node, "metadata.creationTimestamp").to_owned(),
        )
    });
    Ok(nodes.iter().map(|node| meta::name(node).to_owned()).collect())
}

/// A transfer stream to a node.
pub(super) struct Link<'a> {
    unreachable: &'a UnreachableNodes,
    pub node: String,
    /// A digest of the user, since a name may not fit into a header.
    tenant: String,
    sender: SendRequest<Body>,
}

impl<'a> Link<'a> {
    /// Connects within the share of `user`, which is empty for the server's own work.
    pub async fn open(service: &'a ImageService, node: &str, user: &str) -> Result<Self, Status> {
        let sender = timeout(CONNECT_TIMEOUT, service.dialer.transfer(node, user))
            .await
            .unwrap_or_else(|late| Err(failed(node, &late)));
        let has_failed = sender.as_ref().is_err_and(|status| status.code != 429);
        service.unreachable.set_failed(node, has_failed);
        Ok(Self {
            unreachable: &service.unreachable,
            node: node.into(),
            tenant: sha256(user.as_bytes()),
            sender: sender?,
        })
    }

    /// Connects to the best node that answers.
    pub async fn to_best(service: &'a ImageService, user: &str) -> Result<Self, Status> {
        let deadline = Instant::now() + TUNNEL_GRACE;
        loop {
            let mut failure = None;
            for node in candidates(service)?.iter().take(MAX_TRIED) {
                match Self::open(service, node, user).await {
                    Err(status) if status.code != 429 => failure = failure.or(Some(status.message)),
                    result => return result,
                }
            }
            if failure.is_none() || Instant::now() >= deadline {
                let reason = failure.unwrap_or_else(|| "none is ready".into());
                return Err(Status::unavailable(format!("no node can hold images: {reason}")));
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Sends a request; only PUT and PATCH may take long. The node's refusal becomes an error with its code.
    pub async fn send(
        &mut self,
        method: Method,
        path: &str,
        body: Body,
    ) -> Result<Response<Incoming>, Status> {
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header(TENANT_HEADER, self.tenant.as_bytes())
            .body(body)
            .map_err(Status::internal)?;
        let broken = |error: hyper::Error| failed(&self.node, &error);
        self.sender.ready().await.map_err(broken)?;
        let limit = if matches!(*request.method(), Method::PUT | Method::PATCH) {
            Duration::MAX
        } else {
            RESPONSE_TIMEOUT
        };
        let response = match timeout(limit, self.sender.send_request(request)).await {
            Ok(response) => response.map_err(broken)?,
            Err(late) => {
                self.unreachable.set_failed(&self.node, true);
                return Err(failed(&self.node, &late));
            }
        };
        let code = response.status();
        if code.is_success() {
            return Ok(response);
        }
        // The status code stands in for a reason that cannot be read.
        let reason: String = read_json(&self.node, response)
            .await
            .unwrap_or_else(|_| code.to_string());
        Err(Status::new(
            code.as_u16(),
            "",
            format!("node \"{}\": {reason}", self.node),
        ))
    }

    /// Sends a request, and parses the response.
    pub async fn call<T: DeserializeOwned>(
        &mut self,
        method: Method,
        path: &str,
        body: Body,
    ) -> Result<T, Status> {
        let response = self.send(method, path, body).await?;
        read_json(&self.node, response).await
    }
}

/// Makes one request of the server's own, with a JSON body.
pub(super) async fn ask<T: DeserializeOwned>(
    service: &ImageService,
    node: &str,
    (method, path): (Method, &str),
    body: &impl Serialize,
    limit: Duration,
) -> Result<T, Status> {
    let body = Body::full(serde_json::to_vec(body).map_err(Status::internal)?);
    let mut link = Link::open(service, node, "").await?;
    timeout(limit, link.call(method, path, body))
        .await
        .map_err(|late| failed(node, &late))?
}

fn failed(node: &str, cause: &dyn std::fmt::Display) -> Status {
    unreachable(&format!("node \"{node}\""), cause)
}

async fn read_json<T: DeserializeOwned>(node: &str, response: Response<Incoming>) -> Result<T, Status> {
    let body = skiff_http::read_body(response.into_body(), MAX_RESPONSE_BYTES).await;
    let bytes = body.map_err(|error| failed(node, &error))?;
    serde_json::from_slice(&bytes).map_err(|error| failed(node, &error))
}
