//! Cluster images: their names are in the store, and their blobs on two nodes. The main path starts at
//! [`answer`], and for a push goes on in `distribution.rs` and `push.rs`.
//!
//! A holder is a node that has an image's blobs, a pin keeps a holder from deleting them, and a copy is one
//! holder's pinned set.
//!
//! The records are below `/skiff-images/` (`catalog.rs`), those of shared downloads below
//! `/skiff-image-sources/` (`sources.rs`), and those for a registry's outage below `/skiff-image-pulls/`
//! (`pulls.rs`). The nodes' side is in `node-agent/pull` and `node-agent/image`.

mod catalog;
mod copies;
mod distribution;
mod holders;
mod pulls;
mod push;
mod remove;
mod route;
mod sources;
mod tombstones;
mod usage;
mod witnesses;

use std::sync::Arc;

use http::Response;
use rand::seq::SliceRandom as _;
use skiff_protocol::image::{Listed, Resolution};
use skiff_tasks::shares::{Limiter, Limits};

pub(crate) use self::{
    distribution::failure,
    route::{authorize, is_distribution, is_ours, prepare},
};
use self::{holders::UnreachableNodes, route::Route};
use crate::{
    dialer::Dialer,
    request::{Call, body},
    response::{Body, json},
    status::Status,
    storage::Storage,
};

/// The limits on the requests of nodes that search all workloads, by node.
const SEARCHES: Limits = Limits {
    total: 4,
    per_tenant: 1,
};

/// The state of the image service.
pub(crate) struct ImageService {
    storage: Storage,
    dialer: Arc<Dialer>,
    unreachable: UnreachableNodes,
    searches: Limiter,
    /// Whether the distribution API answers other machines.
    is_exposed: bool,
}

impl ImageService {
    pub(crate) fn new(storage: Storage, dialer: Arc<Dialer>, is_exposed: bool) -> Self {
        Self {
            storage,
            dialer,
            unreachable: UnreachableNodes::default(),
            searches: Limiter::new(SEARCHES),
            is_exposed,
        }
    }
}

/// Repairs copies and expires the records of removed tags, until the future is dropped.
pub(crate) async fn maintain(service: &ImageService) {
    tokio::join!(copies::maintain(service), tombstones::keep_expiring(service));
}

/// Answers an authorized request.
pub(crate) async fn answer(service: &ImageService, call: Call) -> Result<Response<Body>, Status> {
    match Route::parse(&call.request)? {
        Route::Ping => json(&serde_json::json!({})),
        Route::Repository(repository, operation) => {
            distribution::answer(service, call, &repository, operation).await
        }
        Route::List => json(&list(service).await?),
        Route::Prune => json(&remove::prune(service, call.query.flag("all")).await?),
        Route::Resolve(name) => json(&resolve(service, &name).await?),
        Route::Similar(name) => json(&catalog::with_suffix(
            service.storage.store(),
            &format!("/{name}"),
        )?),
        Route::Enlist(blob) => {
            let node = call.user.node().ok_or_else(Status::no_such_path)?;
            json(&sources::enlist(service, &blob, node, call.query.get("failed")).await?)
        }
        Route::Report => {
            let node = call.user.node().ok_or_else(Status::no_such_path)?;
            let report = parse(&body::read(call.request.into_body()).await?)?;
            json(&pulls::report(service, node, &report).await?)
        }
        Route::Usage => {
            let query = parse(&body::read(call.request.into_body()).await?)?;
            let _slot = service.searches.acquire(&call.user.name).await;
            json(&usage::answer(service, &query).await?)
        }
        Route::Reclaim => {
            let node = call.user.node().ok_or_else(Status::no_such_path)?;
            let pins = parse(&body::read(call.request.into_body()).await?)?;
            let _slot = service.searches.acquire(&call.user.name).await;
            json(&remove::reclaim(service, node, &pins).await?)
        }
        Route::Recall => {
            let recall = parse(&body::read(call.request.into_body()).await?)?;
            json(&pulls::recall(service, &recall).await?)
        }
    }
}

fn parse<T: serde::de::DeserializeOwned>(body: &[u8]) -> Result<T, Status> {
    serde_json::from_slice(body).map_err(|error| Status::bad_request(format!("invalid request: {error}")))
}

async fn resolve(service: &ImageService, name: &str) -> Result<Resolution, Status> {
    let store = service.storage.store();
    service.storage.fresh(None).await?;
    let Some((name, image)) = catalog::lookup(store, name)? else {
        return Ok(Resolution::Unknown);
    };
    let age = name.age();
    let Some(image) = image else {
        return Ok(Resolution::Removed);
    };
    let mut nodes: Vec<_> = image.copies.keys().cloned().collect();
    nodes.shuffle(&mut rand::rng());
    nodes.sort_by_cached_key(|node| !(image.copies[node] && holders::is_ready(service, node)));
    Ok(Resolution::Found {
        id: image.id,
        digest: image.digest,
        nodes,
        age,
    })
}

async fn list(service: &ImageService) -> Result<Vec<Listed>, Status> {
    service.storage.fresh(None).await?;
    let images = catalog::images(service.storage.store())?;
    let parts = catalog::parts(images.iter());
    let whole = images
        .iter()
        .filter(|image| !image.is_dangling() || !parts.contains(&*image.digest));
    let listed = whole.map(|image| Listed {
        id: image.id.clone(),
        digest: image.digest.clone(),
        names: match image.tags().next() {
            Some(_) => image.tags().cloned().collect(),
            None => image.names.iter().cloned().collect(),
        },
        is_dangling: image.is_dangling(),
        size: image.blobs.iter().map(|blob| blob.size).sum(),
        nodes: copies::available(service, image),
        is_at_risk: copies::is_at_risk(service, image),
    });
    Ok(listed.collect())
}
