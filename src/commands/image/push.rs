//! Pushes the images of an archive to the cluster: first their blobs, and then their manifests and names.

use std::future::ready;

use anyhow::{Context as _, Result, ensure};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use http::{Method, Request, Response, header};
use http_body_util::StreamBody;
use hyper::body::Frame;
use kube::{Client, client::Body};
use skiff_image::{Progress, Section, Upload};
use skiff_protocol::image::{NODES_HEADER, REGISTRY, repository};

use super::remote::{Remote, manifest_path};

const PARALLEL_BLOBS: usize = 4;

#[derive(Debug, thiserror::Error)]
#[error("neither the archive nor the cluster has {0}")]
pub struct MissingBlob(String);

/// Sends the blobs that the cluster lacks, and returns their bytes. This changes no image of the cluster.
pub async fn send_blobs(remote: &Remote, upload: &Upload, progress: &Progress) -> Result<u64> {
    ensure!(
        upload.is_verifiable(),
        "the cluster takes only SHA-256 digests that match the content"
    );
    let first = upload.names.first().context("the image has no name")?;
    let blobs = format!("{REGISTRY}/{}/blobs", repository(first));
    // The futures are collected, because the compiler does not take a stream over these closures for `Send`.
    let checks = Vec::from_iter(
        upload
            .blobs
            .keys()
            .map(|digest| stored_size(remote, &blobs, digest)),
    );
    let sizes: Vec<_> = stream::iter(checks).buffered(PARALLEL_BLOBS).collect().await;
    let mut total = 0;
    let mut sends = Vec::new();
    for ((digest, file), size) in upload.blobs.iter().zip(sizes) {
        match (file, size) {
            (Some(file), size) if size != Some(file.length()) => {
                total += file.length();
                sends.push(send_blob(remote, &blobs, digest, file.clone(), progress));
            }
            (None, None) => return Err(MissingBlob(digest.clone()).into()),
            _ => {}
        }
    }
    progress.start(total);
    let sends = stream::iter(sends).buffer_unordered(PARALLEL_BLOBS);
    sends.try_collect::<()>().await?;
    Ok(total)
}

/// Sends the manifests of an image whose blobs the cluster has, and the names last. Returns the nodes that
/// hold the image.
pub async fn send_manifests(remote: &Remote, upload: &Upload) -> Result<String> {
    let mut nodes = String::new();
    for name in &upload.names {
        for (digest, bytes) in &upload.manifests {
            let name = if digest == upload.digest() {
                name
            } else {
                &format!("{}@{digest}", repository(name))
            };
            let response = remote
                .send(Method::PUT, &manifest_path(name), bytes.clone().into())
                .await?;
            nodes = response
                .headers()
                .get(NODES_HEADER)
                .context("the server named no node")?
                .to_str()?
                .replace(',', ", ");
        }
    }
    Ok(nodes)
}

/// Returns the size of a blob that the cluster has. A blob whose check fails counts as missing, because a
/// refused HEAD has no message. Its upload then reports the reason, if the archive has it.
async fn stored_size(remote: &Remote, blobs: &str, digest: &str) -> Option<u64> {
    let path = format!("{blobs}/{digest}");
    let response = remote.send(Method::HEAD, &path, Body::empty()).await.ok()?;
    let length = response.headers().get(header::CONTENT_LENGTH)?;
    length.to_str().ok()?.parse().ok()
}

/// Sends a blob in one request, so that its bytes never wait for a round trip.
async fn send_blob(
    remote: &Remote,
    blobs: &str,
    digest: &str,
    file: Section,
    progress: &Progress,
) -> Result<()> {
    let started = remote
        .send(Method::POST, &format!("{blobs}/uploads/"), Body::empty())
        .await?;
    let location = started
        .headers()
        .get(header::LOCATION)
        .context("the upload has no location")?
        .to_str()?;
    let body = streamed(file, progress.clone()).await?;
    remote
        .send(Method::PUT, &format!("{location}?digest={digest}"), body)
        .await
        .map(drop)
}

/// Returns a request body that reads the file while it is sent. kube makes a streaming [`Body`] only from a
/// response, so the stream passes through a client whose one answer it is.
async fn streamed(file: Section, progress: Progress) -> Result<Body> {
    let answer = tower::service_fn(move |_| {
        let progress = progress.clone();
        let frames = file.clone().chunks().map_ok(move |chunk| {
            progress.advance(chunk.len() as u64);
            Frame::data(chunk)
        });
        ready(anyhow::Ok(Response::new(StreamBody::new(frames))))
    });
    let response = Client::new(answer, "").send(Request::new(Body::empty())).await?;
    Ok(response.into_body())
}
