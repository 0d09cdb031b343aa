//! `skiff image import`: into the cluster, into this machine's store, or both.

use anyhow::{Context as _, Result, ensure};
use skiff_image::{Archive, ImageStore, Import, Progress, Upload};
use skiff_protocol::image::Listed;
use skiff_support::remedy;

use super::{
    push::{MissingBlob, push},
    remote::{self, Remote},
    source::Source,
    target::Target,
};
use crate::{
    output::{amount, error_chain, say},
    paths::named,
    progress,
};

/// Imports an archive. Unpacks first and sets names last, so that a bad archive or a refused push changes no
/// tag.
pub async fn run(target: &Target, source: Source, name: Option<&str>) -> Result<()> {
    let name = name.map(str::to_owned).or(source.name.clone());
    let count_replaced = || target.store.as_ref().map_or(Ok(0), ImageStore::count_dangling);
    let replaced_before = count_replaced()?;
    let progress = Progress::default();
    let read = {
        let store = target.store.clone();
        let name = name.clone();
        let progress = progress.clone();
        move || -> Result<(Archive, Option<Import>)> {
            // The default is /var/tmp, because /tmp is often in memory.
            let tmp = std::env::var_os("TMPDIR").unwrap_or("/var/tmp".into());
            let spool = store.as_ref().map_or(tmp.as_ref(), |store| store.spool());
            let archive = source.read(name.as_deref(), spool, &progress)?;
            let import = store.map(|store| store.unpack(&archive, &progress)).transpose()?;
            Ok((archive, import))
        }
    };
    let (archive, import) =
        progress::show("importing", &progress, tokio::task::spawn_blocking(read)).await??;
    let mut pushed = Vec::new();
    match &target.remote {
        Ok(remote) => {
            for upload in archive.uploads()? {
                match send(target, remote, &upload).await {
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

async fn send(target: &Target, remote: &Remote, upload: &Upload) -> Result<()> {
    ensure!(
        upload.is_verifiable(),
        "the cluster takes only SHA-256 digests that match the content"
    );
    let progress = Progress::default();
    let pushed = progress::show("pushing", &progress, push(remote, upload, &progress)).await?;
    let cluster = if target.is_server {
        "the cluster".into()
    } else {
        remote.config.cluster_url.to_string()
    };
    eprintln!(
        "skiff: sent {} to {cluster}; its nodes get the image from {}",
        amount(pushed.sent),
        pushed.nodes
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
