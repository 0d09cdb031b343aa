//! Mount points for volumes that are mounted inside a read-only volume, where the runtime cannot create them.

use std::{
    fs::{self, File},
    io,
    os::{
        fd::{AsFd as _, AsRawFd as _},
        unix::fs::PermissionsExt as _,
    },
    path::Path,
};

use rustix::fs::{Mode, OFlags};
use skiff_pod_spec::{PodDirs, dirs::SCRATCH};
use skiff_sys::path::{Kind, make_in_root, open_in_root};

use crate::{
    bind::{Access, Bind},
    propagation::{SCRATCH_DIR, holders},
};

/// A mount point could not be created.
#[derive(Debug, thiserror::Error)]
#[error("create the mount point {inner:?} in the read-only volume at {outer:?}")]
pub struct MountPointError {
    inner: String,
    outer: String,
    source: io::Error,
}

/// Creates the missing mount points in the pod's own read-only volumes. A read-only hostPath or persistent
/// volume is never written to.
pub fn make_mount_points(dirs: &PodDirs, binds: &[Bind]) -> Result<(), MountPointError> {
    let own = dirs.data.join(SCRATCH);
    // In this order a mount comes after those that enclose it.
    let mut sorted: Vec<&Bind> = binds.iter().collect();
    sorted.sort_by_key(|bind| Path::new(&bind.target));
    let mut enclosing: Vec<&Bind> = Vec::new();
    for inner in sorted {
        let target = Path::new(&inner.target);
        while let Some(last) = enclosing.last()
            && (last.target == inner.target || !target.starts_with(&last.target))
        {
            enclosing.pop();
        }
        let outer = enclosing.last().copied();
        enclosing.push(inner);
        if let Some(outer) = outer
            && let Ok(below) = target.strip_prefix(&outer.target)
            && outer.access != Access::Write
            && (outer.source.starts_with(&own)
                || outer.source.starts_with(holders(&dirs.data)) && outer.source.ends_with(SCRATCH_DIR))
        {
            // The runtime reports a source that cannot be inspected, when it mounts it.
            make(&outer.source, below, inner.source.is_dir()).map_err(|source| MountPointError {
                inner: inner.target.clone(),
                outer: outer.target.clone(),
                source,
            })?;
        }
    }
    Ok(())
}

fn make(volume: &Path, below: &Path, is_dir: bool) -> io::Result<()> {
    let root = File::open(volume)?;
    // An NFS export is left unchanged: it is mounted among the pod's own volumes, but is persistent.
    if rustix::fs::fstatfs(&root)?.f_type == rustix::fs::NFS_SUPER_MAGIC {
        return Ok(());
    }
    if is_dir {
        make_in_root(root.as_fd(), below, Kind::Directory)?;
        return Ok(());
    }
    match open_in_root(root.as_fd(), below, OFlags::PATH, Mode::empty()) {
        Ok(_) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let file = make_in_root(root.as_fd(), below, Kind::File)?;
            let pinned = format!("/proc/self/fd/{}", file.as_raw_fd());
            fs::set_permissions(pinned, fs::Permissions::from_mode(0o0))
        }
        Err(error) => Err(error),
    }
}

/// Returns whether a file is a mount point made here: empty and without permissions.
pub(super) fn is_placeholder(file: &fs::Metadata) -> bool {
    file.len() == 0 && file.permissions().mode() & 0o777 == 0
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::atomic::{self, Files};

    #[test]
    fn mount_points_are_made_in_the_nearest_own_volume_and_outlast_its_updates() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        let dirs = PodDirs {
            data: at(""),
            run: at("run"),
            logs: at("logs"),
        };
        let files = |text: &str| Files::from([("d/a".to_owned(), atomic::File::new(text.into(), 0o644))]);
        for name in ["volumes/outer", "volumes/inner", "host"] {
            fs::create_dir_all(at(name)).unwrap();
        }
        fs::write(at("file"), "").unwrap();
        atomic::write(&at("volumes/outer"), &files("1"), None).unwrap();
        let binds = [
            ("volumes/outer", "/app"),
            ("volumes/inner", "/app/x/tls"),
            ("file", "/app/x/tls/key"),
            ("file", "/app/d/b"),
            ("file", "/app/c"),
            ("host", "/application"),
            ("file", "/application/key"),
        ];
        let binds = binds.map(|(source, target)| Bind {
            source: at(source),
            target: target.into(),
            access: Access::Read,
            recursive: true,
            propagation: crate::Propagation::None,
            restrictions: Vec::new(),
        });
        make_mount_points(&dirs, &binds).unwrap();
        assert!(at("volumes/inner/key").is_file());
        assert!(!at("volumes/outer/x/tls/key").exists() && !at("host/key").exists());
        atomic::write(&at("volumes/outer"), &files("1"), None).unwrap();
        assert!(at("volumes/outer/d/b").is_file());
        atomic::write(&at("volumes/outer"), &files("2"), None).unwrap();
        assert!(at("volumes/outer/x/tls").is_dir() && at("volumes/outer/c").is_file());
    }
}
