//! Cluster images: their names are in the store, and their blobs on two nodes. The main path starts at [`answer`], and for a push
//! goes on in `distribution.rs` and `push.rs`. docs/internals/images.md has the design.

mod catalog;
mod copies;
mod distribution;
mod holders;
mod push;
mod remove;
mod route;
mod sources;

use http::Response;
use rand::seq::SliceRandom as _;
use skiff_protocol::image::{Listed, Resolution};

use self::route::Route;
pub(crate) use self::{
    copies::maintain,
    distribution::failure,
    holders::Unreachable,
    route::{authorize, is_distribution, is_ours, prepare},
};
use crate::{
    app::App,
    request::Call,
    response::{Body, json},
    status::Status,
};

/// Answers an authorized request.
pub(crate) async fn answer(app: &App, call: Call) -> Result<Response<Body>, Status> {
    match Route::parse(&call.request)? {
        Route::Ping => json(&serde_json::json!({})),
        Route::Repository(repository, operation) => {
            distribution::answer(app, call, &repository, operation).await
        }
        Route::List => json(&list(app).await?),
        Route::Prune => json(&remove::prune(app, call.query.flag("all")).await?),
        Route::Resolve(name) => json(&resolve(app, &name).await?),
        Route::Similar(name) => json(&catalog::with_suffix(app.registry.store(), &format!("/{name}"))?),
        Route::Enlist(blob) => {
            let node = call.user.node().ok_or_else(Status::no_such_path)?;
            json(&sources::enlist(app, &blob, node, call.query.get("failed")).await?)
        }
    }
}

async fn resolve(app: &App, name: &str) -> Result<Resolution, Status> {
    let store = app.registry.store();
    app.registry.fresh(None).await?;
    let Some((name, image)) = catalog::lookup(store, name)? else {
        return Ok(Resolution::Unknown);
    };
    let age = name.age();
    let Some(image) = image else {
        return Ok(Resolution::Removed);
    };
    let mut nodes: Vec<_> = image.copies.keys().cloned().collect();
    nodes.shuffle(&mut rand::rng());
    nodes.sort_by_cached_key(|node| !(image.copies[node] && holders::is_ready(app, node)));
    Ok(Resolution::Found {
        id: image.id,
        digest: image.digest,
        nodes,
        age,
    })
}

async fn list(app: &App) -> Result<Vec<Listed>, Status> {
    app.registry.fresh(None).await?;
    let images = catalog::images(app.registry.store())?;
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
        nodes: copies::available(app, image),
        is_at_risk: copies::is_at_risk(app, image),
    });
    Ok(listed.collect())
}
