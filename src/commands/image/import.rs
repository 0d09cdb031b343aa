//! `skiff image import`: into the cluster, into this machine's store, or both.

use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use skiff_image::{Archive, ImageStore, Progress, Upload};
use skiff_protocol::image::Listed;
use skiff_support::remedy;
use tokio::task::spawn_blocking;

use super::{
    push::{self, MissingBlob, OwnNode},
    remote::{self, Remote},
    source::Source,
    target::Target,
};
use crate::{
    output::{amount, error_chain, say},
    paths::named,
    progress,
};

/// Imports an archive. Its blobs are sent while it is unpacked. Names are set last, so that a bad archive or
/// a refused push changes no tag.
pub async fn run(target: &Target, own: Option<OwnNode>, source: Source, name: Option<&str>) -> Result<()> {
    let name = name.map(str::to_owned).or(source.name.clone());
    let count_replaced = || target.store.as_ref().map_or(Ok(0), ImageStore::count_dangling);
    let replaced_before = count_replaced()?;
    let progress = Progress::default();
    let read = {
        // The default is /var/tmp, because /tmp is often in memory.
        let tmp = std::env::var_os("TMPDIR").unwrap_or("/var/tmp".into());
        let spool = target
            .store
            .as_ref()
            .map_or(tmp.into(), |store| store.spool().to_owned());
        let name = name.clone();
        let progress = progress.clone();
        spawn_blocking(move || source.read(name.as_deref(), &spool, &progress))
    };
    let archive = Arc::new(progress::show("importing", &progress, read).await??);
    let push_progress = Progress::default();
    // If the unpacking fails, this task ends with the command's runtime.
    let start_sending = |remote: &Remote| {
        tokio::spawn(send_first_blobs(
            remote.clone(),
            own.clone(),
            archive.clone(),
            push_progress.clone(),
        ))
    };
    // On a disk that is nearly full, the layers come first: a node refuses a blob that would take its
    // reserve, and the image can then stay on this machine.
    let sending = match (&target.remote, &target.store) {
        (Ok(remote), Some(store)) if store.has_room_for(&archive) => Some(start_sending(remote)),
        _ => None,
    };
    let unpack = {
        let store = target.store.clone();
        let archive = archive.clone();
        let progress = progress.clone();
        spawn_blocking(move || store.map(|store| store.unpack(&archive, &progress)).transpose())
    };
    let import = progress::show("importing", &progress, unpack).await??;
    let mut pushed = Vec::new();
    match &target.remote {
        Ok(remote) => {
            let sending = sending.unwrap_or_else(|| start_sending(remote));
            let (uploads, mut first) = progress::show("pushing", &push_progress, sending).await??;
            for upload in uploads {
                let sent = match first.take() {
                    Some(sent) => sent,
                    None => {
                        let progress = Progress::default();
                        let sending = push::send_blobs(remote, own.as_ref(), &upload, &progress);
                        progress::show("pushing", &progress, sending).await
                    }
                };
                match async { finish_push(target, remote, &upload, sent?).await }.await {
                    Ok(()) => pushed.push(upload),
                    Err(error) if may_stay_local(target, remote, &upload, &error).await => {
                        warn_of_local_image(&error)
                    }
                    Err(error) => {
                        return Err(error)
                            .context("push the image to the cluster (--local keeps it on this machine)");
                    }
                }
            }
        }
        Err(reason) => warn_of_local_image(reason),
    }
    let names: Vec<String> = match import {
        Some(import) => {
            let first_name = |image: skiff_image::Image| {
                let mut names = image.tags.into_iter().chain(image.digests);
                names.next().unwrap_or(image.id)
            };
            import.commit(&pushed)?.into_iter().map(first_name).collect()
        }
        None => pushed
            .iter()
            .filter_map(|upload| upload.names.first().cloned())
            .collect(),
    };
    for given in &names {
        say!("imported {}", name.as_ref().unwrap_or(given));
    }
    let count = count_replaced()?;
    if count > replaced_before {
        eprintln!(
            "skiff: replaced images: {count}; {} removes them",
            remedy!("image prune")
        );
    }
    Ok(())
}

/// Refuses an image name that may have been meant as the name of a cluster, as `--name` is in every other
/// command. `base` is the data directory of the unnamed cluster.
pub fn check_name(base: &std::path::Path, name: &str) -> Result<()> {
    let clusters = named::names(base);
    ensure!(
        !clusters.iter().any(|cluster| cluster == name),
        "here --name names the image, but {name} is a cluster: pass `--cluster {name}` to import into it, or `--name {name}:latest` to \
         name the image"
    );
    if !clusters.is_empty() && !name.contains([':', '/']) {
        eprintln!("skiff: here --name names the image; --cluster chooses a cluster");
    }
    Ok(())
}

/// Returns the images of an archive, and the bytes that were sent of the first one's blobs. The others wait
/// for its manifests, because blobs that no manifest names expire.
async fn send_first_blobs(
    remote: Remote,
    own: Option<OwnNode>,
    archive: Arc<Archive>,
    progress: Progress,
) -> Result<(Vec<Upload>, Option<Result<u64>>)> {
    let uploads = spawn_blocking(move || archive.uploads()).await??;
    let sent = match uploads.first() {
        Some(first) => Some(push::send_blobs(&remote, own.as_ref(), first, &progress).await),
        None => None,
    };
    Ok((uploads, sent))
}

/// Names an image in the cluster, after `sent` bytes of its blobs.
async fn finish_push(target: &Target, remote: &Remote, upload: &Upload, sent: u64) -> Result<()> {
    let manifests = push::send_manifests(remote, upload);
    let nodes = progress::show("pushing", &Progress::default(), manifests).await?;
    let cluster = if target.is_server {
        "the cluster".into()
    } else {
        remote.config.cluster_url.to_string()
    };
    eprintln!(
        "skiff: sent {} to {cluster}; its nodes get the image from {nodes}",
        amount(sent)
    );
    Ok(())
}

/// Whether the import may stay on this machine alone after a failed push. It may not if the user is allowed
/// to push and other nodes would go on running the tag's old image.
async fn may_stay_local(target: &Target, remote: &Remote, upload: &Upload, error: &anyhow::Error) -> bool {
    let is_shared =
        |image: &Listed| image.nodes.len() > 1 && image.names.iter().any(|name| upload.names.contains(name));
    match remote::status(error) {
        _ if target.store.is_none() => false,
        Some(403) => !target.is_server,
        status
            if matches!(status, Some(503 | 507)) || error.is::<MissingBlob>() || !upload.is_verifiable() =>
        {
            // A server that has refused the push may not list its images either. The import then stays on
            // this machine, with a warning.
            let listed = remote::list(&remote.client).await;
            !listed.is_ok_and(|images| images.iter().any(is_shared))
        }
        _ => false,
    }
}

fn warn_of_local_image(reason: &anyhow::Error) {
    eprintln!(
        "skiff: the image stays on this machine only: {}",
        error_chain(reason)
    );
}

#[cfg(test)]
mod tests {
    use std::{fs, sync::Mutex};

    use http::{Request, Response, header};
    use kube::{Client, Config, client::Body};
    use serde_json::json;
    use sha2::{Digest as _, Sha256};
    use skiff_protocol::image::NODES_HEADER;

    use super::*;

    /// The length of the test's layer. Its bytes are zeros, which make an empty tar archive.
    const LAYER_BYTES: usize = 5 << 20;

    /// Imports an image into the store of the node `here`, and into a cluster that accepts everything. The
    /// cluster gives uploads to `holder`, and finds the blobs below the folder `holder_dir`. Returns the
    /// result, and the path and body length of each request.
    async fn import(diff_id: &[u8], holder: &str, holder_dir: &str) -> (Result<()>, Vec<(String, usize)>) {
        let dir = tempfile::tempdir().unwrap();
        let diff_id = format!("sha256:{}", hex::encode(diff_id));
        let config = json!({"rootfs": {"type": "layers", "diff_ids": [diff_id]}});
        let manifest = json!([{"Config": "config", "RepoTags": ["r.test/a:1"], "Layers": ["layer"]}]);
        fs::write(dir.path().join("config"), config.to_string()).unwrap();
        fs::write(dir.path().join("manifest.json"), manifest.to_string()).unwrap();
        fs::write(dir.path().join("layer"), vec![0; LAYER_BYTES]).unwrap();
        let requests = Arc::new(Mutex::new(Vec::new()));
        let log = requests.clone();
        let location = format!("/upload.{holder}");
        let blobs = dir.path().join(holder_dir).join("blobs/pushed");
        let server = tower::service_fn(move |request: Request<Body>| {
            let log = log.clone();
            let path = request.uri().path().to_owned();
            let mut response = Response::builder().header(header::LOCATION, &location);
            if let Some((_, hex)) = path.split_once("sha256:")
                && let Ok(blob) = blobs.join(hex).metadata()
            {
                response = response.header(header::CONTENT_LENGTH, blob.len());
            }
            async move {
                let length = request.into_body().collect_bytes().await?.len();
                log.lock().unwrap().push((path, length));
                anyhow::Ok(response.header(NODES_HEADER, "node").body(Body::empty())?)
            }
        });
        let store = ImageStore::open(skiff_image::Config {
            dir: dir.path().join("store"),
            is_temporary: true,
            ..Default::default()
        });
        let own = OwnNode {
            name: "here".into(),
            store: store.unwrap(),
        };
        let target = Target {
            remote: Ok(Remote {
                client: Client::new(server, ""),
                config: Config::new("https://cluster.test".parse().unwrap()),
            }),
            store: Some(own.store.clone()),
            is_server: true,
        };
        let imported = run(&target, Some(own), Source::open(dir.path(), None).unwrap(), None).await;
        let requests = requests.lock().unwrap().clone();
        (imported, requests)
    }

    #[tokio::test]
    async fn a_blob_is_sent_unless_its_holder_finds_it_in_this_store() {
        let diff_id = Sha256::digest(vec![0; LAYER_BYTES]);
        for (holder, holder_dir, copies) in
            [("here", "store", 0), ("here", "other", 1), ("there", "other", 1)]
        {
            let (imported, requests) = import(&diff_id, holder, holder_dir).await;
            imported.unwrap();
            let sent: usize = requests.iter().map(|(_, length)| length).sum();
            assert_eq!(sent / LAYER_BYTES, copies, "{holder} {holder_dir}");
            assert!(requests.last().unwrap().0.ends_with("/manifests/1"));
        }
    }

    #[tokio::test]
    async fn an_archive_that_fails_to_unpack_gets_no_name_in_the_cluster() {
        let (imported, requests) = import(&[0; 32], "there", "other").await;
        assert!(error_chain(&imported.unwrap_err()).contains("its content has the digest"));
        assert!(!requests.iter().any(|(path, _)| path.contains("/manifests/")));
    }
}
