//! Gives a persistent volume's files to a pod's `fsGroup`. Source: Kubernetes, "Configure volume permission
//! and ownership change policy for Pods".

use std::{
    io,
    path::{Path, PathBuf},
};

use k8s_openapi::api::core::v1::Pod;
use rustix::fs::{AtFlags, FileType, Gid, Mode, chmod, chownat};
use skiff_node_client::NodeContext;

use crate::{
    fs::unblock,
    walk::{Entry, at, walk},
};

/// The `fsGroup` of a pod, with its `fsGroupChangePolicy`.
#[derive(Clone, Copy, Debug)]
pub(super) struct FsGroup {
    pub gid: u32,
    /// Whether to skip a volume whose root already has the group and permissions.
    on_root_mismatch: bool,
}

impl FsGroup {
    pub fn from_pod(pod: &Pod) -> Option<Self> {
        let context = pod.spec.as_ref()?.security_context.as_ref()?;
        Some(Self {
            gid: u32::try_from(context.fs_group?).ok()?,
            on_root_mismatch: context.fs_group_change_policy.as_deref() == Some("OnRootMismatch"),
        })
    }

    /// Like [`Self::apply`]. A failure is an event and does not stop the pod, as with a kubelet.
    pub async fn apply_or_report(self, node: &NodeContext, pod: &Pod, volume: &str, path: PathBuf) {
        if let Err(error) = unblock(move || self.apply(&path)).await {
            let gid = self.gid;
            let message = format!("Cannot set the group of volume {volume} to fsGroup {gid}: {error}");
            node.events.warn_pod(pod, "VolumePermissionChangeFailed", message);
        }
    }

    /// Changes the group and the permissions of all files at `path`. Follows no symlink. Blocks.
    ///
    /// # Errors
    /// The first one, after trying all files.
    pub fn apply(self, path: &Path) -> io::Result<()> {
        let root = Entry::root(path)?;
        if self.on_root_mismatch && self.is_applied(&root) {
            return Ok(());
        }
        let mut result = Ok(());
        for entry in walk(&root)? {
            result = result.and(entry.and_then(|entry| self.change(&entry)));
        }
        // The root comes last, so that `OnRootMismatch` repeats an interrupted run.
        result.and(self.change(&root))
    }

    fn is_applied(self, entry: &Entry) -> bool {
        entry.stat.st_gid == self.gid && Mode::from_raw_mode(entry.stat.st_mode) == mode(entry)
    }

    fn change(self, entry: &Entry) -> io::Result<()> {
        if self.is_applied(entry) {
            return Ok(());
        }
        let group = Some(Gid::from_raw(self.gid));
        let mut result = chownat(&entry.fd, "", None, group, AtFlags::EMPTY_PATH);
        if entry.kind() != FileType::Symlink {
            result = result.and_then(|()| chmod(entry.pinned(), mode(entry)));
        }
        result.map_err(|errno| at(&entry.path, &errno.into()))
    }
}

/// Returns an entry's mode with the permissions that the group needs.
fn mode(entry: &Entry) -> Mode {
    let added = match entry.kind() {
        FileType::Directory => 0o2770,
        _ => 0o660,
    };
    Mode::from_raw_mode(entry.stat.st_mode | added)
}

#[cfg(test)]
mod tests {
    use std::{
        fs,
        os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink},
    };

    use super::*;

    #[test]
    fn files_are_opened_to_the_group_and_symlinks_are_not_followed() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        let set = |name, mode| fs::set_permissions(path(name), fs::Permissions::from_mode(mode)).unwrap();
        let mode = |name| fs::metadata(path(name)).unwrap().mode() & 0o7777;
        fs::create_dir_all(path("volume/sub")).unwrap();
        for name in ["volume/sub/file", "outside"] {
            fs::write(path(name), "").unwrap();
            set(name, 0o400);
        }
        set("volume/sub", 0o700);
        symlink(path("outside"), path("volume/link")).unwrap();
        symlink(dir.path(), path("volume/up")).unwrap();
        let apply = |on_root_mismatch| {
            let gid = nix::unistd::getegid().as_raw();
            FsGroup {
                gid,
                on_root_mismatch,
            }
            .apply(&path("volume"))
            .unwrap();
        };
        apply(true);
        assert_eq!(
            ["volume/sub", "volume/sub/file", "outside"].map(mode),
            [0o2770, 0o660, 0o400]
        );
        set("volume/sub/file", 0o400);
        apply(true);
        assert_eq!(mode("volume/sub/file"), 0o400);
        apply(false);
        assert_eq!(mode("volume/sub/file"), 0o660);
    }
}
