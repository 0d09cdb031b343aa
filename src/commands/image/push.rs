//! Pushes the images of an archive to the cluster: first their blobs, and then their manifests and names.

use std::io::Read as _;

use anyhow::{Context as _, Result, ensure};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use http::{Method, header};
use kube::client::Body;
use skiff_image::{ImageStore, Progress, Section, Upload};
use skiff_protocol::image::{Blob, NODES_HEADER, REGISTRY, repository};

use super::remote::{Remote, manifest_path};

/// The most bytes in one request. A server that refuses an upload closes the connection, and a client that is
/// still writing a long body then sees a broken pipe instead of the reason.
const CHUNK_BYTES: u64 = 4 << 20;
const PARALLEL_BLOBS: usize = 4;

#[derive(Debug, thiserror::Error)]
#[error("neither the archive nor the cluster has {0}")]
pub struct MissingBlob(String);

/// The node of this machine.
#[derive(Clone)]
pub struct OwnNode {
    pub name: String,
    pub store: ImageStore,
}

/// Sends the blobs that the cluster lacks, and returns their bytes. This changes no image of the cluster.
pub async fn send_blobs(
    remote: &Remote,
    own: Option<&OwnNode>,
    upload: &Upload,
    progress: &Progress,
) -> Result<u64> {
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
                sends.push(send_blob(remote, own, &blobs, digest, file.clone(), progress));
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

/// Sends a blob. If the server has allowed the upload and chosen this machine's node, the blob is saved in
/// that node's store instead, which spares it two encrypted connections.
async fn send_blob(
    remote: &Remote,
    own: Option<&OwnNode>,
    blobs: &str,
    digest: &str,
    mut file: Section,
    progress: &Progress,
) -> Result<()> {
    let mut location = start_upload(remote, blobs).await?;
    // A location ends with a dot and the name of the node that takes the upload.
    if let Some(own) = own
        && location.ends_with(&format!(".{}", own.name))
    {
        // An upload that is not deleted expires.
        let _ = remote.send(Method::DELETE, &location, Body::empty()).await;
        let blob = Blob {
            digest: digest.into(),
            size: file.length(),
        };
        let progress = progress.clone();
        let chunks = file.clone().chunks();
        let chunks = chunks.inspect_ok(move |chunk| progress.advance(chunk.len() as u64));
        let saved = own.store.save_blob(chunks.boxed(), &blob).await;
        // The name may be that of another machine. After a failure, the node's refusal gives the reason.
        if saved.is_ok() && stored_size(remote, blobs, digest).await == Some(blob.size) {
            return Ok(());
        }
        location = start_upload(remote, blobs).await?;
    }
    while file.length() > 0 {
        let mut chunk = vec![0; CHUNK_BYTES.min(file.length()) as usize];
        file.read_exact(&mut chunk)?;
        progress.advance(chunk.len() as u64);
        remote.send(Method::PATCH, &location, chunk.into()).await?;
    }
    remote
        .send(Method::PUT, &format!("{location}?digest={digest}"), Body::empty())
        .await
        .map(drop)
}

/// Starts an upload, and returns its location.
async fn start_upload(remote: &Remote, blobs: &str) -> Result<String> {
    let path = format!("{blobs}/uploads/");
    let started = remote.send(Method::POST, &path, Body::empty()).await?;
    let location = started.headers().get(header::LOCATION);
    Ok(location.context("the upload has no location")?.to_str()?.into())
}
