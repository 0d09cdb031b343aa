//! The file tree of a node that is a machine of its own, as those of `kind create` are.
//!
//! The tree is the directory `host` in the data directory. [`files`] gives it the files of a small Linux
//! system, and [`mounts`] adds the host's programs, the kubelet's paths and the node's [`Mount`]s, in the
//! agent's mount namespace. Every path that a pod names is resolved within the tree.
//!
//! The agent keeps the host's root. An agent inside the tree would need the data directory and the host's
//! `/proc` there, which every `hostPath` would then show.

mod files;
mod mounts;
#[cfg(test)]
mod tests;

use std::{
    fs::File,
    io,
    os::fd::AsFd as _,
    path::{Component, Path, PathBuf},
};

use rustix::fs::{StatVfsMountFlags, statvfs};
use skiff_sys::path::{Kind, make_in_root};

pub use self::{files::KIND_VERSION, mounts::PROGRAM};
pub(crate) use self::{files::is_seeded, mounts::Binding};
use crate::{Create, Error, HostPaths, KUBELET_PATHS, Placement, REDIRECTED, join};

/// The number of symlinks that the kernel follows in one path. Source: path_resolution(7).
const MAX_SYMLINKS: usize = 40;

/// The place in the node of the paths below `/usr` that the host lacks. The host's part is read-only.
const OWN_USR: &str = "/var/lib/usr";

/// A path of the host that a node has at another path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mount {
    /// The path on the host.
    pub source: PathBuf,
    /// The path in the node.
    pub at: PathBuf,
    /// Whether the node cannot write to it.
    pub is_read_only: bool,
}

/// The settings of a node that is a machine of its own.
#[derive(Clone, Debug, Default)]
pub struct Machine {
    /// The node's host name.
    pub name: String,
    /// The only files of the user that the node has.
    pub mounts: Vec<Mount>,
    /// The names under which the node has skiff's binary in `/usr/local/bin`.
    pub tools: &'static [&'static str],
}

impl HostPaths {
    /// Returns whether the node has a file tree of its own.
    pub fn is_machine(&self) -> bool {
        self.machine.is_some()
    }

    /// Returns the directory of the node's tree, which only a [machine](Self::is_machine) has.
    pub fn root(&self) -> PathBuf {
        self.data.join(REDIRECTED)
    }

    /// Returns whether a place is on a read-only mount of a machine.
    ///
    /// # Errors
    /// Fails if the place cannot be inspected.
    pub fn is_read_only(&self, place: &Path) -> Result<bool, Error> {
        if !self.is_machine() {
            return Ok(false);
        }
        let found = statvfs(place).map_err(|errno| Error::io("inspect", place)(errno.into()))?;
        Ok(found.f_flag.contains(StatVfsMountFlags::RDONLY))
    }

    /// Returns the path in a machine of a place in its tree. No I/O.
    pub fn path_in_tree(&self, place: &Path) -> Option<PathBuf> {
        self.machine.as_ref()?;
        let mut tops = KUBELET_PATHS.into_iter().chain([("/", REDIRECTED)]);
        tops.find_map(|(named, own)| {
            Some(join(
                named.as_ref(),
                place.strip_prefix(self.data.join(own)).ok()?,
            ))
        })
    }

    /// Returns the path that the host's user knows a place by; `None` for a machine's own files. No I/O.
    pub fn path_on_host(&self, place: &Path) -> Option<PathBuf> {
        let (Some(machine), Some(path)) = (&self.machine, self.path_in_tree(place)) else {
            return Some(place.to_owned());
        };
        let outer = machine.mounts.iter().filter(|mount| path.starts_with(&mount.at));
        match outer.max_by_key(|mount| mount.at.components().count()) {
            Some(mount) => Some(join(&mount.source, path.strip_prefix(&mount.at).ok()?)),
            None if path.starts_with("/dev") && !path.starts_with("/dev/shm") => Some(path),
            None => None,
        }
    }

    /// Returns the place of a path of a machine. A path that cannot be resolved gets a place that cannot be
    /// opened.
    pub(crate) fn locate_in_tree(&self, path: &Path) -> PathBuf {
        match self.resolve(path, Create::Nothing) {
            Ok(resolved) => self.place_of(&resolved),
            Err(_) => join("/dev/null/".as_ref(), path.strip_prefix("/").unwrap_or(path)).join("_"),
        }
    }

    /// Like [`Self::place`], for a machine.
    pub(crate) fn place_in_tree(&self, path: &Path, create: Create) -> Result<Placement, Error> {
        let resolved = self.resolve(path, create).map_err(Error::io("resolve", path))?;
        self.create_kubelet_paths(&resolved)?;
        let place = self.place_of(&resolved);
        let notice = self.earlier_files(&resolved)?;
        let created = match create {
            Create::Nothing => Ok(()),
            Create::Directory => self.make(&resolved, Kind::Directory),
            Create::File if resolved.starts_with(OWN_USR) => self.make(&resolved, Kind::File),
            // As with a kubelet, the parent must exist.
            Create::File => {
                (place.with_file_name("").metadata()).and_then(|_| self.make(&resolved, Kind::File))
            }
        };
        created.map_err(Error::io("create", path))?;
        Ok(Placement { path: place, notice })
    }

    /// Creates a missing path of the node with its parents.
    fn make(&self, path: &Path, kind: Kind) -> io::Result<()> {
        make_in_root(File::open(self.root())?.as_fd(), path, kind).map(drop)
    }

    /// Returns the place of a resolved path. The kubelet's paths have the same places as on any other node.
    fn place_of(&self, resolved: &Path) -> PathBuf {
        match self.split_kubelet_path(resolved) {
            Some((dir, rest)) => join(&dir, rest),
            None => join(&self.root(), resolved),
        }
    }

    /// Returns the path without symlinks at which the node has `path`, or would create it.
    pub(crate) fn resolve(&self, path: &Path, create: Create) -> io::Result<PathBuf> {
        let root = self.root();
        let resolved = follow(&root, path)?;
        if let Ok(rest) = resolved.strip_prefix("/usr")
            && !join(&root, &resolved).try_exists()?
            && mounts::is_program_path(&resolved)
        {
            let own = follow(&root, &Path::new(OWN_USR).join(rest))?;
            if create != Create::Nothing || join(&root, &own).try_exists()? {
                return Ok(own);
            }
        }
        Ok(resolved)
    }
}

/// Follows the symlinks of `path` as if `root` were `/`. Unlike with openat2(2), the path need not exist.
fn follow(root: &Path, path: &Path) -> io::Result<PathBuf> {
    let mut done = PathBuf::from("/");
    let mut left = path.to_owned();
    let mut links = 0;
    loop {
        let mut components = left.components();
        let Some(next) = components.next() else {
            return Ok(done);
        };
        let mut rest = components.as_path().to_owned();
        match next {
            Component::RootDir => done = "/".into(),
            Component::ParentDir => {
                done.pop();
            }
            Component::Normal(name) => match join(root, &done).join(name).read_link() {
                Ok(_) if links == MAX_SYMLINKS => return Err(rustix::io::Errno::LOOP.into()),
                Ok(target) => {
                    links += 1;
                    rest = target.join(rest);
                }
                Err(error)
                    if matches!(
                        error.kind(),
                        io::ErrorKind::InvalidInput | io::ErrorKind::NotFound
                    ) =>
                {
                    done.push(name);
                }
                Err(error) => return Err(error),
            },
            Component::CurDir | Component::Prefix(_) => {}
        }
        left = rest;
    }
}
