//! Serves `/images` on transfer streams. Peers may only read blobs and have them checked; all else is for
//! servers.

use std::{
    collections::BTreeSet,
    io::{self, ErrorKind},
    sync::Arc,
    time::Duration,
};

use futures::{StreamExt as _, future::BoxFuture, stream};
use http::{Request, Response, StatusCode, header};
use http_body_util::{BodyExt as _, Limited, StreamBody};
use hyper::body::{Frame, Incoming};
use serde::{Serialize, de::DeserializeOwned};
use skiff_image::{BlobKey, Chunks, ImageStore, Keyring, Survey};
use skiff_protocol::image::{Pin, Prune, Pruned, ResolvedTag, TENANT_HEADER, TagQuery};
use skiff_streaming::transfer::{self, Body, Caller, Handler, json_response};
use skiff_tasks::shares::{Limiter, Limits};

use crate::share::{Cluster, uploads::Uploads};

const MAX_REQUEST_BYTES: usize = 4 << 20;
/// The limits on streams of blobs that are still arriving, by peer. Such streams are as slow as a tenant's
/// registry, so they leave a quarter of the transfer streams to complete blobs and to volumes.
const GROWING_READS: Limits = Limits {
    total: 24,
    per_tenant: 12,
};

/// The limits on the tags that this node resolves for servers at once, by namespace.
const TAG_QUERIES: Limits = Limits {
    total: 8,
    per_tenant: 4,
};
/// How long a tag may take, including the wait for a slot.
const TAG_TIMEOUT: Duration = Duration::from_secs(20);

/// Serves this node's copies of cluster images, and its cache for peers, until it is dropped.
pub struct Holder {
    cluster: Cluster,
    store: ImageStore,
    uploads: Uploads,
    growing_reads: Limiter,
    tag_queries: Limiter,
    in_use: Box<dyn Fn() -> Option<Vec<String>> + Send + Sync>,
}

impl Holder {
    /// Starts to serve. `in_use` returns the images of the node's pods, once those are known.
    #[must_use]
    pub fn start(
        cluster: Cluster,
        store: ImageStore,
        in_use: impl Fn() -> Option<Vec<String>> + Send + Sync + 'static,
    ) -> Arc<Self> {
        let holder = Arc::new(Self {
            uploads: Uploads::new(store.clone()),
            growing_reads: Limiter::new(GROWING_READS),
            tag_queries: Limiter::new(TAG_QUERIES),
            in_use: Box::new(in_use),
            cluster,
            store,
        });
        holder
            .cluster
            .0
            .transfers
            .register("images", Arc::downgrade(&holder) as _);
        holder
    }

    async fn route(&self, from: &Caller, request: Request<Incoming>) -> io::Result<Response<Body>> {
        let Self { store, uploads, .. } = self;
        let (head, body) = request.into_parts();
        let segments: Vec<_> = head.uri.path().split('/').skip(2).collect();
        match (head.method.as_str(), &segments[..]) {
            ("GET", [kind @ ("pushed" | "pulled"), id, offset]) => {
                let key = BlobKey::parse(kind, id)?;
                let offset = offset.parse().map_err(|_| ErrorKind::InvalidInput)?;
                let blob = store.on_disk(move |store| store.open_blob(&key)).await?;
                let size = blob.size();
                let mut permit = None;
                if let (None, Caller::Node(peer)) = (size, from) {
                    let slot = self.growing_reads.try_acquire(peer);
                    permit = Some(slot.ok_or(ErrorKind::ResourceBusy)?);
                }
                let chunks = blob.chunks(offset).inspect(move |_| {
                    let _moved_in = &permit;
                });
                let left = size.map(|size| size.saturating_sub(offset));
                Ok(sized(left, streamed(chunks.boxed())))
            }
            ("POST", ["scrub", digest]) => json(store.scrub_blob(digest).await?),
            _ if *from != Caller::Server => Err(ErrorKind::PermissionDenied.into()),
            ("HEAD", ["pushed", digest, _]) => {
                let key = BlobKey::pushed(digest)?;
                let size = store.on_disk(move |store| store.touch_blob(&key)).await?;
                Ok(sized(Some(size), transfer::empty()))
            }
            ("POST", ["uploads", id]) => {
                let tenant = head
                    .headers
                    .get(TENANT_HEADER)
                    .and_then(|value| value.to_str().ok());
                json(uploads.park(id, uploads.start(tenant.unwrap_or_default()).await?))
            }
            ("GET", ["uploads", id]) => json(uploads.park(id, uploads.take(id)?)),
            ("PATCH", ["uploads", id]) => json(uploads.park(id, uploads.take(id)?.append(body).await?)),
            ("PUT", ["uploads", id, digest]) => {
                let key = BlobKey::pushed(digest)?;
                let upload = uploads.take(id)?;
                let committed = store.on_disk(move |_| upload.writer.commit(&key, key.id()));
                json(committed.await?)
            }
            ("DELETE", ["uploads", id]) => {
                let upload = uploads.take(id)?;
                store.on_disk(|_| drop(upload)).await;
                json(0)
            }
            ("GET", ["pins"]) => json(store.on_disk(ImageStore::whole_pins).await?),
            ("PUT", &["pins", id]) => {
                let id = id.to_owned();
                let Pin { blobs, sources } = parse(body).await?;
                store.copy_blobs(&blobs, sources).await?;
                json(store.on_disk(move |store| store.pin(&id, &blobs)).await?)
            }
            ("DELETE", ["pins"]) => {
                let ids: Vec<_> = parse(body).await?;
                json(store.on_disk(move |store| store.unpin(&ids)).await?)
            }
            ("POST", ["resolve"]) => {
                json(tokio::time::timeout(TAG_TIMEOUT, self.resolve_tag(parse(body).await?)).await??)
            }
            ("PUT", ["prune"]) => json(self.prune(parse(body).await?).await?),
            ("PUT", ["tags"]) => json(self.forget_stale_tags().await?),
            _ => Err(ErrorKind::InvalidInput.into()),
        }
    }

    /// Resolves a tag at its registry, for a server that checks another node's report.
    async fn resolve_tag(&self, query: TagQuery) -> io::Result<ResolvedTag> {
        let _slot = self.tag_queries.acquire(&query.namespace).await;
        let mut keyring = Keyring::default();
        for login in &query.logins {
            // The pod's own node warns of a malformed Secret.
            let _ = keyring.add_docker_config(login.as_bytes());
        }
        let name = skiff_image::name(&query.image).map_err(io::Error::other)?;
        let digest = self
            .store
            .resolve(&query.image, &keyring)
            .await
            .map_err(io::Error::other)?;
        Ok(ResolvedTag { name, digest })
    }

    fn in_use(&self) -> io::Result<Vec<String>> {
        (self.in_use)().ok_or_else(|| io::Error::other("the agent has not listed its pods yet"))
    }

    async fn prune(&self, Prune { all, pins }: Prune) -> io::Result<Pruned> {
        let mut failures = Vec::new();
        // Without the server's answer, the prune still removes the images that a registry has served.
        let survey = self.cluster.survey(&self.store).await.unwrap_or_else(|error| {
            let node = &self.cluster.0.name;
            let cause = skiff_support::chain(&error);
            failures.push(format!("node \"{node}\" keeps its imported images: {cause}"));
            Survey::default()
        });
        let keep = self.in_use()?;
        let prune = move |store: &ImageStore| {
            store
                .forget_stale_tags(&survey, &keep)
                .map_err(io::Error::other)?;
            let mut pruned = store.prune(all, &keep, &survey).map_err(io::Error::other)?;
            pruned.bytes += store.remove_abandoned(Some(&pins))?;
            Ok(Pruned { failures, ..pruned })
        };
        self.store.on_disk(prune).await
    }

    /// Drops the tags that the cluster has moved or removed. Returns the tags that this node still has, or
    /// may be pulling.
    async fn forget_stale_tags(&self) -> io::Result<BTreeSet<String>> {
        let survey = self.cluster.survey(&self.store).await?;
        let in_use = self.in_use()?;
        let forget = move |store: &ImageStore| {
            let mut kept = store
                .forget_stale_tags(&survey, &in_use)
                .map_err(io::Error::other)?;
            kept.extend(in_use.iter().flat_map(|name| skiff_image::name(name)));
            Ok(kept)
        };
        self.store.on_disk(forget).await
    }
}

impl Handler for Holder {
    #[tracing::instrument(name = "image_request", skip_all, fields(path = request.uri().path()))]
    fn answer<'a>(&'a self, from: &'a Caller, request: Request<Incoming>) -> BoxFuture<'a, Response<Body>> {
        Box::pin(async move {
            self.route(from, request).await.unwrap_or_else(|error| {
                let code = match error.kind() {
                    ErrorKind::InvalidInput | ErrorKind::InvalidData => StatusCode::BAD_REQUEST,
                    ErrorKind::PermissionDenied if *from != Caller::Server => StatusCode::FORBIDDEN,
                    ErrorKind::NotFound => StatusCode::NOT_FOUND,
                    ErrorKind::ResourceBusy => StatusCode::TOO_MANY_REQUESTS,
                    ErrorKind::StorageFull => StatusCode::INSUFFICIENT_STORAGE,
                    _ => StatusCode::INTERNAL_SERVER_ERROR,
                };
                json_response(code, &skiff_support::chain(&error).into())
            })
        })
    }
}

async fn parse<T: DeserializeOwned>(body: Incoming) -> io::Result<T> {
    let body = Limited::new(body, MAX_REQUEST_BYTES)
        .collect()
        .await
        .map_err(io::Error::other)?;
    Ok(serde_json::from_slice(&body.to_bytes())?)
}

fn json(value: impl Serialize) -> io::Result<Response<Body>> {
    Ok(json_response(StatusCode::OK, &serde_json::to_value(value)?))
}

fn sized(length: Option<u64>, body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    if let Some(length) = length {
        response
            .headers_mut()
            .insert(header::CONTENT_LENGTH, length.into());
    }
    response
}

fn streamed(chunks: Chunks) -> Body {
    // The stream is in a mutex, because a body must be `Sync`.
    let chunks = parking_lot::Mutex::new(chunks);
    let frames = stream::poll_fn(move |context| chunks.lock().poll_next_unpin(context).map_ok(Frame::data));
    Body::new(StreamBody::new(frames))
}
