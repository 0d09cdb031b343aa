//! The OCI distribution API (distribution-spec 1.1, without referrers). Blobs stream to and from nodes; a
//! server stores none.

use std::sync::atomic::Ordering;

use http::{HeaderValue, Method, Response, header, response::Builder};
use http_body_util::{BodyExt as _, Limited};
use serde_json::json;
use skiff_protocol::image::NODES_HEADER;

use super::{
    ImageService,
    catalog::{self, Name},
    copies,
    holders::{Link, MAX_TRIED},
    push, remove,
    route::{self, Operation},
};
use crate::{
    budget,
    request::{Call, body},
    response::{self, Body},
    status::Status,
    storage::meta,
};

const BLOB_TYPE: &str = "application/octet-stream";
const DIGEST_HEADER: &str = "docker-content-digest";

pub(super) async fn answer(
    service: &ImageService,
    call: Call,
    repository: &str,
    operation: Operation,
) -> Result<Response<Body>, Status> {
    let user = budget::tenant(&call.user).to_owned();
    match operation {
        Operation::Tags => tags(service, &call, repository).await,
        Operation::ReadManifest(name) => {
            service.storage.fresh(None).await?;
            let image = catalog::lookup(service.storage.store(), &name)?.and_then(|(_, image)| image);
            let image = image.ok_or_else(|| remove::unknown(&name))?;
            let holders = copies::holders_of(service, [&image]);
            read(service, &call, holders, &image.digest, &image.media_type).await
        }
        Operation::PutManifest(name) => {
            let (head, manifest) = call.request.into_parts();
            let manifest = body::read(manifest).await?;
            let image = push::put(service, &user, &name, manifest, body::media_type(&head.headers)).await?;
            let created = created(&call.info.path, "/manifests/", &image.digest);
            empty(created.header(NODES_HEADER, copies::available(service, &image).join(",")))
        }
        Operation::DeleteManifest(name) => {
            remove::name(service, &name).await?;
            empty(Response::builder().status(202))
        }
        Operation::ReadBlob(digest) => {
            // The best node also has the uploads that no manifest refers to yet.
            let best = Link::to_best(service, &user).await?;
            if let Some(found) = read_from(best, &call, &digest, BLOB_TYPE).await {
                return Ok(found);
            }
            let images = catalog::images(service.storage.store())?;
            let having = images
                .iter()
                .filter(|image| image.blobs.iter().any(|blob| blob.digest == digest));
            let holders = copies::holders_of(service, having);
            read(service, &call, holders, &digest, BLOB_TYPE).await
        }
        Operation::StartUpload => {
            let mut link = Link::to_best(service, &user).await?;
            if let Some(mount) = call.query.get("mount") {
                let digest = route::digest(mount)?;
                let path = format!("/images/pushed/{digest}/0");
                // If the blob cannot be mounted, the client uploads it.
                if link.send(Method::HEAD, &path, Body::empty()).await.is_ok() {
                    return empty(created(&call.info.path, "/blobs/", digest));
                }
            }
            upload(call, link, &meta::new_uid()).await
        }
        Operation::Upload { node, id } => upload(call, Link::open(service, &node, &user).await?, &id).await,
    }
}

fn empty(response: Builder) -> Result<Response<Body>, Status> {
    response.body(Body::empty()).map_err(Status::internal)
}

/// Returns a request's path with `name` in place of everything after the last `kind`.
fn location(path: &str, kind: &str, name: &str) -> String {
    format!("{}{kind}{name}", path.rsplit_once(kind).unwrap_or_default().0)
}

fn created(path: &str, kind: &str, digest: &str) -> Builder {
    let response = Response::builder().status(201).header(DIGEST_HEADER, digest);
    response.header(header::LOCATION, location(path, kind, digest))
}

async fn tags(service: &ImageService, call: &Call, repository: &str) -> Result<Response<Body>, Status> {
    service.storage.fresh(None).await?;
    let prefix = format!("{repository}:");
    let names = catalog::list::<Name>(service.storage.store(), &prefix)?;
    let tags = names
        .iter()
        .filter(|(_, record)| record.digest.is_some())
        .map(|(name, _)| &name[prefix.len()..]);
    let last = call.query.get("last");
    let count = call.query.number("n")?.unwrap_or(usize::MAX);
    let tags: Vec<_> = tags.filter(|tag| Some(*tag) > last).take(count).collect();
    response::json(&json!({"name": repository.split_once('/').unwrap_or_default().1, "tags": tags}))
}

/// Answers GET or HEAD from the first of `nodes` that has the blob.
async fn read(
    service: &ImageService,
    call: &Call,
    nodes: Vec<String>,
    digest: &str,
    media_type: &str,
) -> Result<Response<Body>, Status> {
    for node in nodes.iter().take(MAX_TRIED) {
        let link = match Link::open(service, node, budget::tenant(&call.user)).await {
            Err(status) if status.code != 429 => continue,
            link => link?,
        };
        if let Some(found) = read_from(link, call, digest, media_type).await {
            return Ok(found);
        }
    }
    Err(Status::new(
        404,
        "BLOB_UNKNOWN",
        format!("no node that answers has {digest}"),
    ))
}

/// Returns the response with a blob or manifest of one node, or `None` if that node cannot supply it.
async fn read_from(
    mut link: Link<'_>,
    call: &Call,
    digest: &str,
    media_type: &str,
) -> Option<Response<Body>> {
    let method = call.request.method();
    let path = format!("/images/pushed/{digest}/0");
    let found = link
        .send(method.clone(), &path, Body::empty())
        .await
        .inspect_err(|error| tracing::debug!(%error, digest, "a node did not supply a blob"))
        .ok()?;
    let mut response = Response::builder()
        .header(header::CONTENT_TYPE, media_type)
        .header(DIGEST_HEADER, digest);
    if let Some(length) = found.headers().get(header::CONTENT_LENGTH) {
        response = response.header(header::CONTENT_LENGTH, length);
    }
    if media_type == BLOB_TYPE || method == Method::HEAD {
        return response.body(Body::Incoming(found.into_body())).ok();
    }
    // The server verifies a manifest, because a client that asks by tag has no digest to verify.
    // After a failed read the caller tries the next node.
    let manifest = Limited::new(found.into_body(), body::LIMIT)
        .collect()
        .await
        .ok()?
        .to_bytes();
    if push::sha256(&manifest) != digest {
        return None;
    }
    response.body(Body::full(manifest)).ok()
}

/// Passes one step of an upload on to its node.
async fn upload(call: Call, mut link: Link<'_>, id: &str) -> Result<Response<Body>, Status> {
    let (head, body) = call.request.into_parts();
    let digest = match (&head.method, call.query.get("digest")) {
        (&Method::PUT, digest) | (&Method::POST, digest @ Some(_)) => {
            Some(route::digest(digest.unwrap_or_default())?)
        }
        _ => None,
    };
    let path = format!("/images/uploads/{id}");
    let coded = |status: Status| match status.code {
        400 => Status {
            reason: "DIGEST_INVALID",
            ..status
        },
        404 => Status {
            reason: "BLOB_UPLOAD_UNKNOWN",
            ..status
        },
        _ => status,
    };
    let first = if matches!(head.method, Method::POST | Method::DELETE) {
        head.method.clone()
    } else {
        Method::GET
    };
    let mut length: u64 = link.call(first, &path, Body::empty()).await.map_err(coded)?;
    let has_content = !matches!(head.method, Method::GET | Method::DELETE);
    if has_content {
        let starts_at_end = |range: &HeaderValue| {
            range.to_str().is_ok_and(|range| {
                range
                    .trim_start_matches("bytes ")
                    .starts_with(&format!("{length}-"))
            })
        };
        if !head.headers.get(header::CONTENT_RANGE).is_none_or(starts_at_end) {
            return Err(Status::new(
                416,
                "BLOB_UPLOAD_INVALID",
                format!("the next byte of the upload is {length}"),
            ));
        }
        length = link
            .call(Method::PATCH, &path, Body::Incoming(body.incoming))
            .await?;
        body.is_read.store(true, Ordering::Relaxed);
    }
    if let Some(digest) = digest {
        link.send(Method::PUT, &format!("{path}/{digest}"), Body::empty())
            .await
            .map_err(coded)?;
        return empty(created(&call.info.path, "/blobs/", digest));
    }
    let upload = format!("{id}.{}", link.node);
    let response = Response::builder()
        .status(if has_content { 202 } else { 204 })
        .header(
            header::LOCATION,
            location(&call.info.path, "/blobs/", &format!("uploads/{upload}")),
        )
        .header(header::RANGE, format!("0-{}", length.saturating_sub(1)));
    empty(response.header("docker-upload-uuid", upload))
}

/// Formats an error for registry clients. A reason in upper case is a code of the specification.
pub(crate) fn failure(status: &Status) -> Response<Body> {
    let code = match status.code {
        _ if status.reason.contains('_') => status.reason,
        401 => "UNAUTHORIZED",
        403 => "DENIED",
        404 | 405 => "UNSUPPORTED",
        429 => "TOOMANYREQUESTS",
        _ => "UNKNOWN",
    };
    let message = match status.code {
        401 => "a valid token is required as the password; run `skiff image login`",
        _ => &status.message,
    };
    let errors = json!({"errors": [{"code": code, "message": message}]}).to_string();
    let mut response = response::with_type(
        status.code,
        errors.into(),
        "application/json",
        &Default::default(),
    );
    let headers = response.headers_mut();
    headers.insert(
        "docker-distribution-api-version",
        HeaderValue::from_static("registry/2.0"),
    );
    if status.code == 401 {
        headers.insert(
            header::WWW_AUTHENTICATE,
            HeaderValue::from_static("Basic realm=\"skiff\""),
        );
    }
    response
}
