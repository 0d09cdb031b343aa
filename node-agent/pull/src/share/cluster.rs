//! Requests to servers and to other nodes.

use std::{collections::BTreeSet, io, sync::Arc, time::Duration};

use futures::{StreamExt as _, TryStreamExt as _, future::BoxFuture};
use http::{Method, Request};
use http_body_util::BodyExt as _;
use serde::{Serialize, de::DeserializeOwned};
use skiff_image::{BlobKey, Chunks, ImageStore, Peers, Survey};
use skiff_node_client::NodeContext;
use skiff_protocol::image::{IMAGES, PullReport, Recall, Recalled, Resolution, Turn};
use skiff_streaming::transfer;

/// The timeout of requests that a pull can do without.
const OPTIONAL_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout of the report of a pull, for which the server may ask other nodes.
const REPORT_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout of the requests before a removal of images, for which the server may ask their holders.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(20);

/// A request to a server has failed.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    /// The request failed.
    #[error(transparent)]
    Api(#[from] kube::Error),
    /// The server refused the request. kube's own text would dump the whole `Status`.
    #[error("{}", .0.message)]
    Refused(Box<kube::core::Status>),
    /// The request took too long.
    #[error("no API server answered in time")]
    Timeout(#[from] tokio::time::error::Elapsed),
}

/// A client for the servers and the other nodes. Cheap to clone.
#[derive(Clone)]
pub struct Cluster(pub Arc<NodeContext>);

impl Cluster {
    /// Looks up a full image name.
    pub async fn resolve(&self, name: &str, limit: Duration) -> Result<Resolution, RequestError> {
        let path = format!("names/{name}");
        match self.send(Method::GET, &path, Vec::new(), limit).await {
            // No cluster image has a name that a URL cannot hold.
            Err(RequestError::Api(kube::Error::HttpError(_))) => Ok(Resolution::Unknown),
            result => result,
        }
    }

    /// Returns a cluster image whose name is `reference` with a registry in front. The name is only a hint in
    /// a message, so a failed request gives `None`.
    pub async fn similar(&self, reference: &str) -> Option<String> {
        let tag = if reference.contains(':') { "" } else { ":latest" };
        let path = format!("similar/{reference}{tag}");
        let similar = self.send(Method::GET, &path, Vec::new(), OPTIONAL_TIMEOUT);
        similar.await.ok()?
    }

    /// Asks a server about the images in `store`.
    pub async fn survey(&self, store: &ImageStore) -> io::Result<Survey> {
        let pending = store
            .on_disk(ImageStore::survey)
            .await
            .map_err(io::Error::other)?;
        let usage = self.post("usage", pending.query(), REMOVAL_TIMEOUT).await;
        Ok(pending.answered(usage.map_err(io::Error::other)?))
    }

    /// Has a server delete the cluster images that `store` holds and that a prune would delete, and unpins
    /// them.
    pub async fn reclaim(&self, store: &ImageStore) -> io::Result<()> {
        let pins: BTreeSet<_> = store.on_disk(ImageStore::whole_pins).await?.into_keys().collect();
        if pins.is_empty() {
            return Ok(());
        }
        let deleted = self.post("reclaim", &pins, REMOVAL_TIMEOUT).await;
        let deleted: Vec<String> = deleted.map_err(io::Error::other)?;
        store.on_disk(move |store| store.unpin(&deleted)).await.map(drop)
    }

    /// Tells the servers about a pull, and does not wait. A lost report only leaves the image unavailable
    /// during an outage.
    pub(crate) fn report(&self, report: PullReport) {
        let cluster = self.clone();
        tokio::spawn(async move { cluster.post::<()>("pulls", &report, REPORT_TIMEOUT).await });
    }

    /// Returns the image that a name led to before its registry went down, if a server knows one for these
    /// credentials. After a failed request, the pull fails with the registry's error.
    pub(crate) async fn recall(&self, recall: &Recall) -> Option<Recalled> {
        self.post("recall", recall, OPTIONAL_TIMEOUT).await.ok()?
    }

    async fn post<T: DeserializeOwned>(
        &self,
        path: &str,
        body: &impl Serialize,
        limit: Duration,
    ) -> Result<T, RequestError> {
        let body = serde_json::to_vec(body).map_err(kube::Error::SerdeError)?;
        self.send(Method::POST, path, body, limit).await
    }

    async fn send<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: Vec<u8>,
        limit: Duration,
    ) -> Result<T, RequestError> {
        let request = Request::builder().method(method).uri(format!("{IMAGES}/{path}"));
        let request = request.body(body).map_err(kube::Error::HttpError)?;
        match tokio::time::timeout(limit, self.0.client.request(request)).await? {
            Err(kube::Error::Api(status)) => Err(RequestError::Refused(status)),
            result => Ok(result?),
        }
    }
}

impl Peers for Cluster {
    fn enlist<'a>(&'a self, blob: &'a BlobKey, failed: Option<&'a str>) -> BoxFuture<'a, Turn> {
        Box::pin(async move {
            let query = failed.map(|node| format!("?failed={node}")).unwrap_or_default();
            let path = format!("sources/{}{query}", blob.id());
            let turn = self.send(Method::POST, &path, Vec::new(), OPTIONAL_TIMEOUT).await;
            // Without the servers' answer, the node fetches the blob itself.
            turn.unwrap_or(Turn::Alone)
        })
    }

    fn request_scrub(&self, node: &str, digest: &str) {
        let transfers = self.0.transfers.clone();
        let node = node.to_owned();
        if let Ok(request) = Request::post(format!("/images/scrub/{digest}")).body(transfer::empty()) {
            tokio::spawn(async move {
                tokio::time::timeout(OPTIONAL_TIMEOUT, transfers.send(&node, request)).await
            });
        }
    }

    fn read<'a>(
        &'a self,
        node: &'a str,
        blob: &'a BlobKey,
        offset: u64,
    ) -> BoxFuture<'a, io::Result<Chunks>> {
        Box::pin(async move {
            if node == self.0.name {
                return Err(io::Error::new(io::ErrorKind::NotFound, "no usable copy"));
            }
            let request = Request::get(format!("/images/{blob}/{offset}")).body(transfer::empty());
            let response = self
                .0
                .transfers
                .send(node, request.map_err(io::Error::other)?)
                .await?;
            if response.status() == http::StatusCode::TOO_MANY_REQUESTS {
                return Err(io::ErrorKind::ResourceBusy.into());
            }
            if !response.status().is_success() {
                return Err(io::Error::other(format!("it answered {}", response.status())));
            }
            Ok(response
                .into_body()
                .into_data_stream()
                .map_err(io::Error::other)
                .boxed())
        })
    }
}
