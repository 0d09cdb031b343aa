//! The staging and publish paths below the kubelet's directory. Drivers and backup tools depend on this
//! layout.
//!
//! Nothing here deletes recursively or enters a mount, which may hang. All file operations block.

use std::{
    fs::{self, DirBuilder},
    io::{self, ErrorKind},
    os::unix::fs::{DirBuilderExt as _, symlink},
    path::{Path, PathBuf},
};

use serde_json::Value;
use sha2::{Digest as _, Sha256};
use skiff_host_paths::KUBELET;
use skiff_support::AtomicFile;
use skiff_sys::mount_point::is_mount_point;

use crate::error::Error;

const PLUGIN: &str = "plugins/kubernetes.io/csi";
const POD_VOLUMES: &str = "volumes/kubernetes.io~csi";
const POD_DEVICES: &str = "volumeDevices/kubernetes.io~csi";
const VOL_DATA: &str = "vol_data.json";

/// Returns the SHA-256 of the concatenated parts, in hexadecimal.
pub(crate) fn digest(parts: &[&str]) -> String {
    hex::encode(Sha256::digest(parts.concat()))
}

/// A staging or publish path, with the files that accompany it.
#[derive(Clone, Debug)]
pub(crate) struct Place {
    kubelet: PathBuf,
    /// The staging or publish path. This path and those below are relative to `kubelet`.
    path: String,
    /// The node creates a staging path, and the driver a publish path.
    is_staging: bool,
    companion: Companion,
    /// The directories to remove afterwards if they are empty, innermost first.
    dirs: Vec<String>,
}

#[derive(Clone, Debug)]
enum Companion {
    VolData(String),
    /// A symlink to the staging or publish path.
    Link(String),
}

impl Place {
    /// Returns the staging path of a filesystem.
    pub fn staging(kubelet: &Path, driver: &str, handle: &str) -> Self {
        let dir = format!("{PLUGIN}/{driver}/{}", digest(&[handle]));
        Self {
            kubelet: kubelet.to_owned(),
            path: format!("{dir}/globalmount"),
            is_staging: true,
            companion: Companion::VolData(format!("{dir}/{VOL_DATA}")),
            dirs: vec![dir],
        }
    }

    /// Returns the staging path of a raw block volume.
    pub fn block_staging(kubelet: &Path, name: &str) -> Self {
        let dir = format!("{PLUGIN}/volumeDevices/{name}");
        Self {
            kubelet: kubelet.to_owned(),
            path: format!("{PLUGIN}/volumeDevices/staging/{name}"),
            is_staging: true,
            companion: Companion::VolData(format!("{dir}/data/{VOL_DATA}")),
            dirs: vec![format!("{dir}/data"), dir],
        }
    }

    /// Returns the publish path for a pod.
    pub fn target(kubelet: &Path, pod: &str, name: &str, is_block: bool) -> Self {
        let (path, companion, dir) = if is_block {
            let dir = format!("{PLUGIN}/volumeDevices/publish/{name}");
            let link = format!("pods/{pod}/{POD_DEVICES}/{name}");
            (format!("{dir}/{pod}"), Companion::Link(link), dir)
        } else {
            let dir = format!("pods/{pod}/{POD_VOLUMES}/{name}");
            let data = format!("{dir}/{VOL_DATA}");
            (format!("{dir}/mount"), Companion::VolData(data), dir)
        };
        Self {
            kubelet: kubelet.to_owned(),
            path,
            is_staging: false,
            companion,
            dirs: vec![dir],
        }
    }

    pub fn for_driver(&self) -> String {
        format!("{KUBELET}/{}", self.path)
    }

    pub fn for_agent(&self) -> PathBuf {
        self.kubelet.join(&self.path)
    }

    fn companion_path(&self) -> PathBuf {
        let (Companion::VolData(path) | Companion::Link(path)) = &self.companion;
        self.kubelet.join(path)
    }

    /// Creates what the driver expects before its call.
    pub fn create(&self, vol_data: &Value) -> Result<(), Error> {
        let path = self.for_agent();
        let companion = self.companion_path();
        let create = || {
            for dir in [path.parent(), companion.parent()].into_iter().flatten() {
                DirBuilder::new().mode(0o750).recursive(true).create(dir)?;
            }
            if self.is_staging {
                ignore(
                    ErrorKind::AlreadyExists,
                    DirBuilder::new().mode(0o750).create(&path),
                )?;
            }
            match self.companion {
                Companion::VolData(_) => AtomicFile::new(&companion).unsynced().write(vol_data.to_string()),
                Companion::Link(_) => {
                    ignore(ErrorKind::AlreadyExists, symlink(self.for_driver(), &companion))
                }
            }
        };
        create().map_err(Error::io("prepare", &path))
    }

    /// Undoes [`Self::create`], and removes the empty mount point that the driver may have left.
    pub fn remove(&self) -> Result<(), Error> {
        let path = self.for_agent();
        let companion = self.companion_path();
        let removed = match fs::remove_dir(&path) {
            Err(error) if error.kind() == ErrorKind::NotADirectory => fs::remove_file(&path),
            removed => removed,
        };
        ignore(ErrorKind::NotFound, removed).map_err(|error| match error.kind() {
            ErrorKind::ResourceBusy | ErrorKind::DirectoryNotEmpty => Error::Remains(path),
            _ => Error::io("remove", path)(error),
        })?;
        ignore(ErrorKind::NotFound, fs::remove_file(&companion)).map_err(Error::io("remove", companion))?;
        for dir in &self.dirs {
            // The removal fails while another pod uses the directory, and an empty one does no harm.
            let _ = fs::remove_dir(self.kubelet.join(dir));
        }
        Ok(())
    }
}

/// Removes the empty directories of a pod that has no volume left.
pub(crate) fn prune_pod(kubelet: &Path, pod: &str) {
    for dir in [POD_VOLUMES, POD_DEVICES]
        .map(Path::new)
        .into_iter()
        .flat_map(Path::ancestors)
    {
        // The removal fails while the directory holds volumes of other kinds, whose teardown removes it.
        let _ = fs::remove_dir(kubelet.join("pods").join(pod).join(dir));
    }
}

/// Returns whether `path` is a mount point.
pub(crate) fn is_mounted(path: &Path) -> Result<bool, Error> {
    is_mount_point(path).map_err(Error::io("inspect", path))
}

/// Returns whether a driver has mounted at `path` in the host's own kubelet directory.
pub(crate) fn is_mounted_on_host(path: &Path) -> Result<bool, Error> {
    match is_mount_point(path) {
        // A rootless node cannot search the directory of a real kubelet, and neither can its drivers.
        Err(error)
            if matches!(
                error.kind(),
                ErrorKind::PermissionDenied | ErrorKind::NotADirectory
            ) =>
        {
            Ok(false)
        }
        outcome => outcome.map_err(Error::io("inspect", path)),
    }
}

/// Treats one kind of error as success.
pub(crate) fn ignore(kind: ErrorKind, result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| if error.kind() == kind { Ok(()) } else { Err(error) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_at_a_path_are_never_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let kubelet = dir.path();
        for place in [
            Place::staging(kubelet, "d", "../h"),
            Place::block_staging(kubelet, "pv"),
            Place::target(kubelet, "uid", "pv", false),
            Place::target(kubelet, "uid", "pv", true),
        ] {
            let file = place.for_agent().join("file");
            place.create(&Value::Null).unwrap();
            assert_eq!(place.for_agent().exists(), place.is_staging);
            fs::create_dir_all(place.for_agent()).unwrap();
            fs::write(&file, "data").unwrap();
            place.create(&Value::Null).unwrap();
            assert!(matches!(place.remove(), Err(Error::Remains(_))));
            prune_pod(kubelet, "uid");
            fs::remove_file(file).unwrap();
            place.remove().unwrap();
            place.remove().unwrap();
            prune_pod(kubelet, "uid");
            assert!(!place.for_agent().exists() && !kubelet.join("pods/uid").exists());
        }
    }

    #[test]
    fn only_mount_points_count_as_mounted() {
        let paths = ["/proc", "/proc/self", "/nonexistent"];
        assert_eq!(
            paths.map(|path| is_mounted(path.as_ref()).unwrap()),
            [true, false, false]
        );
    }

    #[test]
    fn a_path_that_cannot_be_inspected_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        symlink("loop", dir.path().join("loop")).unwrap();
        let path = dir.path().join("loop/mount");
        assert!(matches!(is_mounted(&path), Err(Error::Io { .. })));
        assert!(matches!(is_mounted_on_host(&path), Err(Error::Io { .. })));
    }
}
