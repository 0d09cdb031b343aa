//! hostPath volumes.

use std::{
    fs,
    io::ErrorKind,
    os::unix::fs::FileTypeExt as _,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, SystemTime},
};

use k8s_openapi::api::core::v1::HostPathVolumeSource;
use skiff_host_paths::{Create, HostPaths, is_above_kubelet_paths};
use skiff_support::{chain, remedy::shell_word};
use skiff_tasks::offload::on_path;
use tracing::debug;

use crate::{
    error::Error,
    ids::HostIds,
    plugin::{Origin, ReadyVolume, Request},
};

/// The time within which pods see a new entry of a mirrored directory.
const MIRROR_PERIOD: Duration = Duration::from_secs(2);

pub(super) async fn set_up(request: &Request<'_>) -> Result<ReadyVolume, Error> {
    let source = request.volume.host_path.clone().unwrap_or_default();
    let path = prepare(request, &source).await?;
    if request.is_bidirectional() {
        warn_unless_shared(request, &path).await?;
    }
    let read_only = is_read_only(request, &path).await?;
    Ok(ReadyVolume {
        origin: Origin::HostPath,
        ..ReadyVolume::new(path, read_only)
    })
}

/// Returns whether a place is on a read-only mount of the node.
pub(super) async fn is_read_only(request: &Request<'_>, place: &Path) -> Result<bool, Error> {
    let paths = request.context.config.paths.clone();
    let inspect = move |place: &Path| Ok(paths.is_read_only(place)?);
    request.on_host_path(place, inspect).await
}

/// Returns the path of a pod's or a PersistentVolume's source, after checking its type.
pub(super) async fn prepare(request: &Request<'_>, source: &HostPathVolumeSource) -> Result<PathBuf, Error> {
    let kind = source.type_.clone().unwrap_or_default();
    let create = match kind.as_str() {
        // Container engines create a missing bind source.
        "" | "DirectoryOrCreate" => Create::Directory,
        "FileOrCreate" => Create::File,
        _ => Create::Nothing,
    };
    let named = skiff_pod_spec::path::absolute(&source.path);
    let path = place(request, &named, create).await?;
    request
        .on_host_path(&path, move |place| check_type(place, &named, &kind))
        .await?;
    Ok(path)
}

/// Returns the place of a host path on this node. Records an event if the pod's author may not expect that
/// place.
pub(super) async fn place(request: &Request<'_>, named: &str, create: Create) -> Result<PathBuf, Error> {
    let context = request.context;
    let paths = context.config.paths.clone();
    let rootless = context.config.rootless;
    let created = request.pod.metadata.creation_timestamp.as_ref();
    let created = created.map_or_else(SystemTime::now, |time| time.0.into());
    let place = move |path: &Path| {
        paths.keep_for_earlier_pod(path, created)?;
        paths
            .place(path, create, rootless)
            .map_err(|error| match closed_folder(path) {
                Some(closed) if rootless && !paths.is_machine() => closed,
                _ => error.into(),
            })
    };
    let placed = request.on_host_path(named.as_ref(), place).await?;
    if let Some(notice) = placed.notice {
        let message = format!(
            "The host path {named} of volume {:?} {notice}",
            request.volume.name
        );
        context
            .node
            .events
            .warn_pod(request.pod, notice.reason(), message);
    }
    if is_above_kubelet_paths(&placed.path) {
        context.mirrors.call_once(|| {
            tokio::spawn(update_mirrors(context.config.paths.clone()));
        });
    }
    Ok(placed.path)
}

/// Returns an error with a remedy if a folder above `path` is closed to the node's user. Blocks.
pub fn closed_folder(path: &Path) -> Option<Error> {
    let is_hidden =
        |path: &Path| fs::metadata(path).is_err_and(|error| error.kind() == ErrorKind::PermissionDenied);
    let highest = path.ancestors().take_while(|path| is_hidden(path)).last()?;
    // A symlink that leads into a closed folder does not tell which one that is.
    if highest.is_symlink() {
        return None;
    }
    let folder = highest.parent()?.canonicalize().ok()?;
    let user = HostIds::read(0, 0)?.user;
    let command = format!("sudo setfacl -m u:{user}:x {}", path_word(&folder)?);
    Some(Error::ClosedFolder { folder, command })
}

/// Quotes a path for an advised command. Returns `None` if an event could not show it unchanged.
pub fn path_word(path: &Path) -> Option<String> {
    let text = path.to_str()?;
    let is_plain = !text.contains(|c: char| c.is_control() || c == '`');
    is_plain.then(|| shell_word(text))
}

async fn update_mirrors(paths: HostPaths) {
    loop {
        tokio::time::sleep(MIRROR_PERIOD).await;
        let paths = paths.clone();
        if let Err(error) = on_path("mirrors".as_ref(), move || paths.update_mirrors()).await {
            debug!(error = chain(&error), "failed to mirror a directory of the host");
        }
    }
}

/// Reports a `Bidirectional` volume whose mounts do not reach the host, except one in the data directory,
/// whose mounts are not meant to.
async fn warn_unless_shared(request: &Request<'_>, path: &Path) -> Result<(), Error> {
    let config = &request.context.config;
    let cause = match config.host_mounts.as_ref().map(Arc::clone) {
        _ if config.paths.is_own(path) => return Ok(()),
        None => "this node is rootless",
        Some(host) => {
            let peer = move |path: &Path| host.peer(path).map_err(Error::io("share", path));
            if request.on_host_path(path, peer).await?.is_some() {
                return Ok(());
            }
            "the host's mount is not shared (`mount --make-rshared /`)"
        }
    };
    let message = format!(
        "Mounts in volume {:?} reach other pods but not the host, because {cause}",
        request.volume.name
    );
    request
        .context
        .node
        .events
        .warn_pod(request.pod, "MountPropagationLimited", message);
    Ok(())
}

/// Checks the type of the hostPath `path`, which is at `place`. Source: Kubernetes, "Volumes", hostPath
/// types.
fn check_type(place: &Path, path: &str, kind: &str) -> Result<(), Error> {
    // A path that cannot be inspected has no type, and so is refused.
    let found = fs::metadata(place).map(|meta| meta.file_type());
    let (is_expected, expected) = match kind {
        "" => return Ok(()),
        "Directory" | "DirectoryOrCreate" => (found.is_ok_and(|kind| kind.is_dir()), "directory"),
        "File" | "FileOrCreate" => (found.is_ok_and(|kind| kind.is_file()), "file"),
        "Socket" => (found.is_ok_and(|kind| kind.is_socket()), "socket file"),
        "CharDevice" => (found.is_ok_and(|kind| kind.is_char_device()), "character device"),
        "BlockDevice" => (found.is_ok_and(|kind| kind.is_block_device()), "block device"),
        other => return Err(Error::UnknownHostPathType(other.to_owned())),
    };
    if is_expected {
        return Ok(());
    }
    let path = path.to_owned();
    Err(Error::HostPathType { path, expected })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_paths_are_what_their_type_says() {
        let dir = tempfile::tempdir().expect("temporary directory");
        fs::write(dir.path().join("f"), "").unwrap();
        let is = |name: &str, kind| check_type(&dir.path().join(name), name, kind).is_ok();
        assert!(is(".", "Directory") && is("f", "File") && is("f", "FileOrCreate") && is("f", ""));
        assert!(
            !is("none", "Directory")
                && !is(".", "File")
                && !is("f", "DirectoryOrCreate")
                && !is("f", "Socket")
        );
    }
}
