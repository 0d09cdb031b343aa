//! Pushes the images of an archive to the cluster.

use std::io::Read as _;

use anyhow::{Context as _, Result};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use http::{Method, Response, header};
use kube::client::Body;
use skiff_image::{Progress, Section, Upload};
use skiff_protocol::image::{NODES_HEADER, REGISTRY, repository};

use super::remote::{Remote, manifest_path};

/// The most bytes in one request. The API client takes only bodies that are in memory.
const CHUNK_BYTES: u64 = 4 << 20;
const PARALLEL_BLOBS: usize = 4;

#[derive(Default)]
pub struct PushOutcome {
    /// The bytes of the blobs that the cluster lacked.
    pub sent: u64,
    /// The nodes that hold the image.
    pub nodes: String,
}

#[derive(Debug, thiserror::Error)]
#[error("neither the archive nor the cluster has {0}")]
pub struct MissingBlob(String);

fn content_length(response: Response<Body>) -> Option<u64> {
    let length = response.headers().get(header::CONTENT_LENGTH)?;
    length.to_str().ok()?.parse().ok()
}

/// Sends the missing blobs, then the manifests, and the names last.
pub async fn push(remote: &Remote, upload: &Upload, progress: &Progress) -> Result<PushOutcome> {
    let first = upload.names.first().context("the image has no name")?;
    let blobs = format!("{REGISTRY}/{}/blobs", repository(first));
    let mut missing = Vec::new();
    for (digest, file) in &upload.blobs {
        // A refused HEAD has no message, so the upload reports the reason. A blob whose check fails counts as
        // missing. Its upload then reports the error, if the archive has it.
        let found = remote
            .send(Method::HEAD, &format!("{blobs}/{digest}"), Body::empty())
            .await;
        match (file, found.ok().and_then(content_length)) {
            (Some(file), size) if size != Some(file.length()) => missing.push((digest, file.clone())),
            (None, None) => return Err(MissingBlob(digest.clone()).into()),
            _ => {}
        }
    }
    let mut pushed = PushOutcome {
        sent: missing.iter().map(|(_, file)| file.length()).sum(),
        ..PushOutcome::default()
    };
    progress.start(pushed.sent);
    let sends = stream::iter(missing).map(|(digest, file)| send_blob(remote, &blobs, digest, file, progress));
    sends.buffer_unordered(PARALLEL_BLOBS).try_collect::<()>().await?;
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
            pushed.nodes = response
                .headers()
                .get(NODES_HEADER)
                .context("the server named no node")?
                .to_str()?
                .replace(',', ", ");
        }
    }
    Ok(pushed)
}

async fn send_blob(
    remote: &Remote,
    blobs: &str,
    digest: &str,
    mut file: Section,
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
    while file.length() > 0 {
        let mut chunk = vec![0; CHUNK_BYTES.min(file.length()) as usize];
        file.read_exact(&mut chunk)?;
        progress.advance(chunk.len() as u64);
        remote.send(Method::PATCH, location, chunk.into()).await?;
    }
    remote
        .send(Method::PUT, &format!("{location}?digest={digest}"), Body::empty())
        .await
        .map(drop)
}
