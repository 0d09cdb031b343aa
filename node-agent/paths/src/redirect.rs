//! Finds or creates the host path of a volume. A path that a rootless user cannot create is redirected to the
//! data directory.

use std::{
    fmt, fs,
    io::{self, ErrorKind},
    path::{Path, PathBuf},
};

use skiff_sys::mount_table;

use crate::{Error, HostPaths, REDIRECTED, join, tree::is_seeded, view::HOST};

/// Docker's logs, which log collectors mount. Where Docker is installed, only root can search the parent. No
/// pod's log is there.
const DOCKER_LOGS: &str = "/var/lib/docker/containers";

/// The kind of file to create at a missing path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Create {
    /// None.
    Nothing,
    /// A directory, with its parents.
    Directory,
    /// An empty file, whose parent must exist.
    File,
}

impl Create {
    fn at(self, path: &Path) -> io::Result<()> {
        match self {
            Self::Nothing => Ok(()),
            _ if path.exists() => Ok(()),
            Self::Directory => fs::create_dir_all(path),
            Self::File => fs::File::options().create(true).append(true).open(path).map(drop),
        }
    }
}

/// A reason why a pod may not see the files that its author expects. The text follows the volume's path in an
/// event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// The volume is at this place in the data directory.
    Redirected(PathBuf),
    /// The host has gained the path, and this place, to which the path was redirected, still has files.
    Superseded(PathBuf),
    /// The path is on this mount point, where nothing is mounted.
    Unmounted(PathBuf),
    /// The host has files at this path of the kubelet.
    Covered(&'static str),
    /// The host has files at this path, which the node's pods had before the node got a tree of its own.
    LeftOnHost,
}

impl Notice {
    /// Returns the reason of the event.
    pub fn reason(&self) -> &'static str {
        match self {
            Self::Redirected(_) => "HostPathRedirected",
            Self::Superseded(_) => "HostPathNoLongerRedirected",
            Self::Unmounted(_) => "HostPathNotMounted",
            Self::Covered(_) => "HostPathOfAnotherKubelet",
            Self::LeftOnHost => "HostPathLeftOnHost",
        }
    }
}

impl fmt::Display for Notice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Redirected(place) => write!(
                f,
                "is not on the host, and this rootless node could not create it, so its files are kept in {}. If it belongs on a disk \
                 that is not mounted, mount the disk, create the directory there and recreate the pod",
                place.display()
            ),
            Self::Superseded(place) => write!(
                f,
                "exists on the host now. The files from before are in {}",
                place.display()
            ),
            Self::Unmounted(disk) => write!(
                f,
                "is on {}, which is in /etc/fstab but is not mounted",
                disk.display()
            ),
            Self::LeftOnHost => f.write_str(
                "is in the node's own file tree, and is empty. Pods of an earlier release had the files that the host has at this path: \
                 if this pod needs them, copy them into the node with `docker cp`",
            ),
            Self::Covered(path) => write!(
                f,
                "shows this node's {path}, not the files that the host has there"
            ),
        }
    }
}

/// The place of a volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Placement {
    /// The path for the agent.
    pub path: PathBuf,
    /// The notice to report in an event on the pod.
    pub notice: Option<Notice>,
}

impl HostPaths {
    /// Returns the directory of all redirected paths, unless it holds only directories, sockets and the files
    /// that every machine has.
    pub fn redirected_files(&self) -> Option<PathBuf> {
        let root = self.root();
        // A tree that cannot be inspected counts as data.
        let has_tree = matches!(self.has_tree(), Ok(true));
        let is_given = |place: &Path| {
            let path = join("/".as_ref(), place.strip_prefix(&root).unwrap_or(place));
            // The mount point of a single file is empty.
            has_tree && (is_seeded(&path) || place.symlink_metadata().is_ok_and(|file| file.len() == 0))
        };
        has_files(&root, is_given).then_some(root)
    }

    /// Returns the place of a volume's path, which is created if it is missing. A path that the host has is
    /// never redirected.
    ///
    /// # Errors
    /// Fails with `Unmounted` instead of redirecting a path on a disk that is not mounted. Every error can
    /// clear, so the caller retries.
    pub fn place(&self, path: &Path, create: Create, rootless: bool) -> Result<Placement, Error> {
        let placed = |path: &Path, notice| {
            Ok(Placement {
                path: path.to_owned(),
                notice,
            })
        };
        if self.is_machine() {
            return self.place_in_tree(path, create);
        }
        let covered = self.create_kubelet_paths(path)?.map(Notice::Covered);
        if let Some((dir, rest)) = self.split_kubelet_path(path) {
            let own = join(&dir, rest);
            create.at(&own).map_err(Error::io("create", &own))?;
            return placed(&own, covered);
        }
        let disk = unmounted_disk(&resolve(path))?;
        let earlier = self.redirected(path);
        match path.symlink_metadata() {
            Ok(_) => {
                // This call fails for a dangling symlink, which often leads to a disk that is not mounted.
                create.at(path).map_err(Error::io("create", path))?;
                let superseded =
                    earlier.filter(|place| self.was_redirected(place) && has_files(place, |_| false));
                let notice = disk.map(Notice::Unmounted).or(superseded.map(Notice::Superseded));
                return placed(path, notice.or(covered));
            }
            Err(error) if error.kind() == ErrorKind::NotFound || path == Path::new(DOCKER_LOGS) => {}
            Err(error) => return Err(Error::io("inspect", path)(error)),
        }
        // The nearest ancestor that exists decides, so that a redirected directory stays whole.
        let mut missing = path.ancestors().take_while(|dir| dir.symlink_metadata().is_err());
        if !missing.any(|dir| self.redirected(dir).is_some()) {
            match create.at(path) {
                Ok(()) => return placed(path, disk.map(Notice::Unmounted)),
                Err(error) if rootless && is_denied(&error) && !is_kernel_path(path) => {}
                Err(error) => return Err(Error::io("create", path)(error)),
            }
        }
        if let Some(disk) = disk {
            return Err(Error::Unmounted {
                path: path.to_owned(),
                disk,
            });
        }
        if create == Create::Nothing && earlier.is_none() {
            return placed(path, None);
        }
        let own = self.redirect(path);
        fs::create_dir_all(own.parent().unwrap_or(&own))
            .and_then(|()| self.record_redirection(path))
            .and_then(|()| create.at(&own))
            .map_err(Error::io("create", &own))?;
        placed(&own, Some(Notice::Redirected(own.clone())))
    }

    /// Returns the place of `path` in the data directory, if something is there. A place that cannot be
    /// inspected could not be mounted either.
    pub(crate) fn redirected(&self, path: &Path) -> Option<PathBuf> {
        Some(self.redirect(path)).filter(|place| place.exists())
    }

    fn redirect(&self, path: &Path) -> PathBuf {
        join(&self.data.join(REDIRECTED), &resolve(path))
    }

    /// Marks the highest ancestor of `path` that the host lacks as redirected. That ancestor's parents are in
    /// the data directory too, but were never redirected.
    fn record_redirection(&self, path: &Path) -> io::Result<()> {
        let top = path.ancestors().take_while(|dir| !dir.exists()).last();
        fs::create_dir_all(self.marker(&self.redirect(top.unwrap_or(path))))
    }

    fn was_redirected(&self, place: &Path) -> bool {
        place.ancestors().any(|dir| self.marker(dir).exists())
    }

    fn marker(&self, place: &Path) -> PathBuf {
        let relative = place.strip_prefix(&self.data).unwrap_or(place);
        join(&self.data.join("redirected"), relative).join(".top")
    }
}

fn is_denied(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem
    )
}

/// Returns whether `path` names a device or an interface of the kernel, for which an empty directory cannot
/// stand in.
pub fn is_kernel_path(path: &Path) -> bool {
    ["/dev", "/proc", "/sys"].iter().any(|dir| path.starts_with(dir))
}

/// Resolves the symlinks in the part of `path` that exists, so that `/var/run/x` and `/run/x` get one place.
fn resolve(path: &Path) -> PathBuf {
    let through = |dir: &Path| Some(join(&dir.canonicalize().ok()?, path.strip_prefix(dir).ok()?));
    path.ancestors()
        .find_map(through)
        .unwrap_or_else(|| path.to_owned())
}

/// Returns whether a tree holds more than directories, sockets, a mirror's links and ignored files, or cannot
/// be read.
pub(crate) fn has_files(root: &Path, is_ignored: impl Fn(&Path) -> bool) -> bool {
    use std::os::unix::fs::FileTypeExt as _;

    let mut pending = vec![root.to_owned()];
    while let Some(path) = pending.pop() {
        match path.symlink_metadata().map(|meta| meta.file_type()) {
            Ok(kind) if kind.is_dir() => match skiff_sys::file::names(&path) {
                Ok(names) => pending.extend(names.iter().map(|name| path.join(name))),
                Err(_) => return true,
            },
            Ok(_) if is_ignored(&path) => {}
            Ok(kind) if kind.is_socket() || path.read_link().is_ok_and(|target| target.starts_with(HOST)) => {
            }
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            _ => return true,
        }
    }
    false
}

/// Returns a mount point of `/etc/fstab` at or above `path` where nothing is mounted.
fn unmounted_disk(path: &Path) -> Result<Option<PathBuf>, Error> {
    let fstab = Path::new("/etc/fstab");
    let mut disks = match fs::read(fstab) {
        Ok(table) => fstab_points(&table),
        // A host may lack the file or hide it from users, and its pods must still get their host paths.
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied) => Vec::new(),
        Err(error) => return Err(Error::io("read", fstab)(error)),
    };
    disks.retain(|disk| disk.parent().is_some() && path.starts_with(disk));
    if disks.is_empty() {
        return Ok(None);
    }
    let mounted = mount_points()?;
    Ok(disks.into_iter().find(|disk| !mounted.contains(disk)))
}

/// Returns the mount points of the caller's mount namespace.
pub(crate) fn mount_points() -> Result<Vec<PathBuf>, Error> {
    let mounts = mount_table::own().map_err(Error::io("read", Path::new(mount_table::OWN)))?;
    Ok(mounts.into_iter().map(|mount| mount.point).collect())
}

/// Returns the mount points of a table in the format of fstab(5).
pub(crate) fn fstab_points(table: &[u8]) -> Vec<PathBuf> {
    table
        .split(|byte| *byte == b'\n')
        .filter(|line| !line.trim_ascii_start().starts_with(b"#"))
        .filter_map(|line| {
            line.split(u8::is_ascii_whitespace)
                .filter(|field| !field.is_empty())
                .nth(1)
        })
        .filter(|field| field.starts_with(b"/"))
        .map(|field| mount_table::unescape(field).into())
        .collect()
}
