//! hostPath volumes.

use std::{
    fs,
    os::unix::fs::{FileTypeExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
};

use async_trait::async_trait;
use k8s_openapi::api::core::v1::{HostPathVolumeSource, Volume};

use crate::{
    error::Error,
    plugin::{Plugin, Ready, Request, Teardown},
};

pub(super) struct HostPath;

#[async_trait]
impl Plugin for HostPath {
    fn name(&self) -> &'static str {
        "hostPath"
    }

    fn serves(&self, volume: &Volume) -> bool {
        volume.host_path.is_some()
    }

    async fn set_up(&self, request: &Request<'_>) -> Result<Ready, Error> {
        let source = request.volume.host_path.clone().unwrap_or_default();
        let path = prepare(request, &source).await?;
        let read_only = false;
        Ok(Ready { path, read_only })
    }

    /// Containers bind the host's path directly, so there is nothing to undo.
    async fn tear_down(&self, _volume: &Teardown<'_>) -> Result<(), Error> {
        Ok(())
    }
}

/// Returns the path of a pod's or a PersistentVolume's source, after checking its type.
pub(super) async fn prepare(request: &Request<'_>, source: &HostPathVolumeSource) -> Result<PathBuf, Error> {
    let path = skiff_pod_spec::path::absolute(&source.path);
    let kind = source.type_.clone().unwrap_or_default();
    let check = move |path: &Path| host_path(&path.to_string_lossy(), &kind);
    request.on_host_path(path.as_ref(), check).await?;
    Ok(path.into())
}

/// Checks or creates the path of a hostPath volume. Source: Kubernetes, "Volumes", hostPath types.
fn host_path(path: &str, kind: &str) -> Result<(), Error> {
    let wrong = |expected| {
        Err(Error::HostPathType {
            path: path.to_owned(),
            expected,
        })
    };
    let meta = fs::metadata(path).ok();
    match kind {
        "" if meta.is_some() => Ok(()),
        // Container engines create a missing bind source.
        "" | "DirectoryOrCreate" if meta.is_none() => fs::create_dir_all(path)
            .and_then(|()| fs::set_permissions(path, fs::Permissions::from_mode(0o755)))
            .map_err(Error::io("create", path)),
        "FileOrCreate" if meta.is_none() => fs::OpenOptions::new()
            .create(true)
            .append(true)
            .open(path)
            .map(|_| ())
            .map_err(Error::io("create", path)),
        "Directory" | "DirectoryOrCreate" if meta.as_ref().is_some_and(|meta| meta.is_dir()) => Ok(()),
        "Directory" | "DirectoryOrCreate" => wrong("directory"),
        "File" | "FileOrCreate" if meta.as_ref().is_some_and(|meta| meta.is_file()) => Ok(()),
        "File" | "FileOrCreate" => wrong("file"),
        "Socket" if meta.as_ref().is_some_and(|meta| meta.file_type().is_socket()) => Ok(()),
        "Socket" => wrong("socket file"),
        "CharDevice"
            if meta
                .as_ref()
                .is_some_and(|meta| meta.file_type().is_char_device()) =>
        {
            Ok(())
        }
        "CharDevice" => wrong("character device"),
        "BlockDevice"
            if meta
                .as_ref()
                .is_some_and(|meta| meta.file_type().is_block_device()) =>
        {
            Ok(())
        }
        "BlockDevice" => wrong("block device"),
        other => Err(Error::UnknownHostPathType(other.to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_paths_are_what_their_type_says() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let path = |name: &str| dir.path().join(name).to_str().expect("utf-8").to_owned();
        assert!(host_path(&path("a"), "Directory").is_err());
        assert!(host_path(&path("a"), "DirectoryOrCreate").is_ok());
        assert!(host_path(&path("a"), "Directory").is_ok());
        assert!(host_path(&path("a"), "File").is_err());
        assert!(host_path(&path("f"), "FileOrCreate").is_ok());
        assert!(host_path(&path("f"), "File").is_ok());
        assert!(host_path(&path("none"), "").is_ok());
    }
}
