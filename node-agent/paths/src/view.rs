//! Shows the kubelet's paths inside a mount of `/`, `/var`, `/var/lib` or `/var/log`, by further mounts in
//! the container.
//!
//! A rootless user cannot create their mount points. The container then gets a *mirror* of the parent
//! directory, which has the host's directory at `.host`, a mount of each subdirectory, and a symlink into
//! `.host` for each file and each later entry. An overlay or mounts of single files would go stale when the
//! host rotates a log. Files that pods create in a mirror are redirected paths.

use std::{
    fs, io,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    sync::{Mutex, PoisonError},
};

use crate::{Error, HostPaths, KUBELET_PATHS, REDIRECTED, entries, join};

/// The parents of the kubelet's paths.
pub(crate) const PARENTS: [&str; 2] = ["/var/lib", "/var/log"];

/// The name under which a mirror shows the host's directory.
pub(crate) const HOST: &str = ".host";

/// Serializes changes to mirrors.
static UPDATE: Mutex<()> = Mutex::new(());

/// One of the mounts that make up a volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Part {
    /// The path for the agent.
    pub source: PathBuf,
    /// The host path at which pods see `source`.
    pub at: PathBuf,
}

/// Returns whether `path` contains one of the kubelet's paths. No I/O.
pub fn is_above_kubelet_paths(path: &Path) -> bool {
    PARENTS.iter().any(|parent| Path::new(parent).starts_with(path))
}

/// Whether a running container may have a mirror mounted.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Use {
    Unused,
    Mounted,
}

impl HostPaths {
    /// Returns the mounts that show `top`, outer ones first.
    ///
    /// A mount that has others inside must not propagate, or those would cover the host's paths. With
    /// `split`, each directory that does not lead to the kubelet's paths is therefore a part of its own.
    pub fn view(&self, top: &Path, split: bool) -> Result<Vec<Part>, Error> {
        let same = |path: &Path| Part {
            source: path.to_owned(),
            at: path.to_owned(),
        };
        let mut parts = vec![same(top)];
        if !is_above_kubelet_paths(top) {
            return Ok(parts);
        }
        let children = KUBELET_PATHS.iter().map(|(named, own)| Part {
            source: self.data.join(own),
            at: named.into(),
        });
        let own: Vec<_> = children.filter(|part| part.at.parent() == Some(top)).collect();
        // A symlink does not count as a mount point, because in the container it would lead elsewhere.
        let has_mount_point = |part: &Part| fs::create_dir(&part.at).is_ok() || is_plain_dir(&part.at);
        let mut dirs: Vec<_> = entries(top).filter(is_dir).map(|entry| entry.path()).collect();
        dirs.retain(|dir| self.split_kubelet_path(dir).is_none());
        if own.iter().all(has_mount_point) {
            dirs.retain(|dir| split || is_above_kubelet_paths(dir));
        } else {
            let mirror = self.mirror(top);
            let last_use = self
                .data
                .join("mirrored")
                .with_extension(top.file_name().unwrap_or_default());
            create_mirror(top, &mirror, &own, &last_use).map_err(Error::io("update", &mirror))?;
            dirs.retain(|dir| is_plain_dir(&self.mirror(dir)));
            parts[0].source = mirror;
            parts.push(Part {
                source: top.to_owned(),
                at: top.join(HOST),
            });
        }
        for dir in dirs {
            let inner = self.view(&dir, split)?;
            let is_shown = is_above_kubelet_paths(&dir) && inner[0].source == dir;
            parts.extend(inner.into_iter().skip(is_shown.into()));
        }
        parts.extend(own);
        Ok(parts)
    }

    /// Adds the host's new entries to the mirrors, and removes the links to those that are gone.
    pub fn update_mirrors(&self) -> Result<(), Error> {
        let _lock = UPDATE.lock().unwrap_or_else(PoisonError::into_inner);
        for host in PARENTS.map(Path::new) {
            let mirror = self.mirror(host);
            // A mirror that cannot be inspected is left as it is until the next update.
            if mirror.join(HOST).exists() {
                update(host, &mirror, Use::Mounted).map_err(Error::io("update", &mirror))?;
            }
        }
        Ok(())
    }

    fn mirror(&self, host: &Path) -> PathBuf {
        join(&self.data.join(REDIRECTED), host)
    }
}

/// Creates or updates the mirror of `host`. The file `last_use` has the ID of the boot in which a container
/// last got the mirror.
pub(crate) fn create_mirror(host: &Path, mirror: &Path, own: &[Part], last_use: &Path) -> io::Result<()> {
    let _lock = UPDATE.lock().unwrap_or_else(PoisonError::into_inner);
    for name in own
        .iter()
        .filter_map(|part| part.at.file_name())
        .chain([HOST.as_ref()])
    {
        fs::create_dir_all(mirror.join(name))?;
    }
    let boot = fs::read("/proc/sys/kernel/random/boot_id")?;
    let is_unused = match fs::read(last_use) {
        Ok(last) => last != boot,
        Err(error) if error.kind() == io::ErrorKind::NotFound => true,
        Err(error) => return Err(error),
    };
    update(host, mirror, if is_unused { Use::Unused } else { Use::Mounted })?;
    if is_unused {
        fs::write(last_use, boot)?;
    }
    Ok(())
}

/// Updates the entries of a mirror. Mount points are made only while the mirror is unused, because a running
/// container would see an empty directory.
pub(crate) fn update(host: &Path, mirror: &Path, usage: Use) -> io::Result<()> {
    let is_unused = usage == Use::Unused;
    let present: Vec<_> = fs::read_dir(host)?.collect::<Result<_, _>>()?;
    let target = |entry: &fs::DirEntry| Path::new(HOST).join(entry.file_name());
    let names: std::collections::HashSet<_> = present.iter().map(fs::DirEntry::file_name).collect();
    for entry in entries(mirror) {
        let is_stale = is_unused || !names.contains(&entry.file_name());
        if is_stale
            && entry
                .path()
                .read_link()
                .is_ok_and(|found| found == target(&entry))
        {
            fs::remove_file(entry.path())?;
        }
    }
    for entry in &present {
        let path = mirror.join(entry.file_name());
        let made = if is_unused && is_dir(entry) {
            fs::create_dir(path)
        } else {
            symlink(target(entry), path)
        };
        match made {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

fn is_dir(entry: &fs::DirEntry) -> bool {
    entry.file_type().is_ok_and(|kind| kind.is_dir())
}

fn is_plain_dir(path: &Path) -> bool {
    path.symlink_metadata().is_ok_and(|meta| meta.is_dir())
}
