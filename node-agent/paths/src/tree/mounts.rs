//! Mounts the parts of a node's tree in the agent's mount namespace.
//!
//! The kernel resolves each path of a pod again for each container, so that no symlink leads out of the tree.

use std::{
    fs, io,
    os::fd::AsFd as _,
    path::{Path, PathBuf},
};

use rustix::{
    fs::CWD,
    mount::{
        MountFlags, MountPropagationFlags as Propagation, MoveMountFlags, OpenTreeFlags, UnmountFlags, mount,
        mount_bind, mount_change, move_mount, open_tree, unmount,
    },
};
use skiff_support::absence::if_present;
use skiff_sys::{
    mount::{MOUNT_ATTR_RDONLY, MountAttr, mount_setattr},
    mount_point::is_mount_point,
    path::Kind,
};

use super::{Mount, OWN_USR, files::MERGED_DIRS};
use crate::{Create, Error, HostPaths, KUBELET_PATHS, join};

/// The path of skiff's binary in a node.
pub const PROGRAM: &str = "/kind/bin/skiff";

/// The host's directories that give a node a shell and the usual tools.
const PROGRAM_DIRS: [&str; 10] = [
    "/etc/alternatives",
    "/nix/store",
    "/usr/bin",
    "/usr/lib",
    "/usr/lib32",
    "/usr/lib64",
    "/usr/libexec",
    "/usr/libx32",
    "/usr/sbin",
    "/usr/share",
];

/// Returns whether a path of a node leads into the host's programs.
pub(super) fn is_program_path(path: &Path) -> bool {
    PROGRAM_DIRS.iter().any(|dir| path.starts_with(dir))
}

/// The relation of a bind mount to its source.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Binding {
    /// Mounts propagate in both directions.
    Peer,
    /// The source's mounts propagate to the node.
    Writable,
    /// As `Writable`, and the node cannot write.
    ReadOnly,
    /// No mounts propagate.
    Private,
}

impl HostPaths {
    /// Returns whether the tree is mounted in the caller's mount namespace, maybe only in part.
    ///
    /// # Errors
    /// Fails if the data directory cannot be searched.
    pub fn is_tree_mounted(&self) -> Result<bool, Error> {
        is_mount_point(&self.root()).map_err(Error::io("inspect", &self.root()))
    }

    /// Creates and mounts the tree of a machine, in place of an earlier mount. `/proc` and `/dev/mqueue` are
    /// left to the node's first process. The caller must be in the node's network namespace.
    ///
    /// # Errors
    /// Returns the first failure. Calling this again starts over.
    pub fn mount_tree(&self, program: &Path) -> Result<(), Error> {
        let Some(machine) = &self.machine else {
            return Ok(());
        };
        let root = self.root();
        fs::create_dir_all(&root).map_err(Error::io("create", &root))?;
        while self.is_tree_mounted()? {
            // Unmounting the peers of the kubelet's paths would unmount the volumes in those.
            mount_change(&root, Propagation::PRIVATE | Propagation::REC)
                .and_then(|()| unmount(&root, UnmountFlags::DETACH))
                .map_err(|errno| Error::io("unmount", &root)(errno.into()))?;
        }
        self.note_earlier_release()?;
        self.seed(machine)?;
        mount_bind(&root, &root)
            .and_then(|()| mount_change(&root, Propagation::PRIVATE))
            .and_then(|()| mount_change(&root, Propagation::SHARED))
            .map_err(|errno| Error::io("mount", &root)(errno.into()))?;
        self.mount_system(program)?;
        self.create_kubelet_dirs("/".as_ref())?;
        let kubelet_binds =
            KUBELET_PATHS.map(|(named, own)| (self.data.join(own), named.into(), Binding::Peer));
        let mut binds: Vec<(PathBuf, PathBuf, Binding)> = kubelet_binds.into();
        for Mount {
            source,
            at,
            is_read_only,
        } in &machine.mounts
        {
            // Docker creates the missing source of a mount too.
            if if_present(source.metadata())
                .map_err(Error::io("inspect", source))?
                .is_none()
            {
                fs::create_dir_all(source).map_err(Error::io("create", source))?;
            }
            let binding = if *is_read_only {
                Binding::ReadOnly
            } else {
                Binding::Writable
            };
            binds.push((source.clone(), at.clone(), binding));
        }
        binds.extend(
            self.kept_paths()?
                .into_iter()
                .map(|path| (path.clone(), path, Binding::Writable)),
        );
        binds.sort_by_key(|(_, at, _)| at.components().count());
        binds
            .iter()
            .try_for_each(|(source, at, binding)| self.bind(source, at, *binding))
    }

    fn mount_system(&self, program: &Path) -> Result<(), Error> {
        self.bind(&self.root().join("usr"), OWN_USR.as_ref(), Binding::Private)?;
        for dir in PROGRAM_DIRS.iter().chain(&MERGED_DIRS).map(Path::new) {
            let is_linked = dir.is_symlink() && MERGED_DIRS.iter().any(|merged| dir == Path::new(merged));
            if !is_linked && dir.try_exists().map_err(Error::io("inspect", dir))? {
                self.make(dir, Kind::Directory)
                    .map_err(Error::io("create", dir))?;
                self.bind(dir, dir, Binding::ReadOnly)?;
            }
        }
        self.bind(program, PROGRAM.as_ref(), Binding::ReadOnly)?;
        // As a privileged container, a node of kind has the host's devices. They can still be written to.
        self.bind("/dev".as_ref(), "/dev".as_ref(), Binding::ReadOnly)?;
        let plain = MountFlags::NOSUID | MountFlags::NODEV;
        self.mount_new("tmpfs", "/dev/shm", plain, c"mode=1777")?;
        self.mount_new(
            "devpts",
            "/dev/pts",
            MountFlags::NOSUID,
            c"newinstance,ptmxmode=0666",
        )?;
        self.mount_new(
            "sysfs",
            "/sys",
            plain | MountFlags::NOEXEC | MountFlags::RDONLY,
            c"",
        )?;
        let cgroups = Path::new("/sys/fs/cgroup");
        self.bind(cgroups, cgroups, Binding::ReadOnly)
    }

    /// Mounts the file systems that show the caller's PID and IPC namespaces.
    ///
    /// # Errors
    /// Fails if the kernel refuses.
    pub fn mount_namespaces(&self) -> Result<(), Error> {
        let flags = MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
        self.mount_new("proc", "/proc", flags, c"")?;
        // A host without message queues has no mount point for them.
        if Path::new("/dev/mqueue").is_dir() {
            self.mount_new("mqueue", "/dev/mqueue", flags, c"")?;
        }
        Ok(())
    }

    fn mount_new(&self, kind: &str, at: &str, flags: MountFlags, data: &std::ffi::CStr) -> Result<(), Error> {
        let mount = || {
            Ok(mount(
                kind,
                self.mount_point(at.as_ref(), Kind::Directory)?,
                kind,
                flags,
                data,
            )?)
        };
        mount().map_err(Error::io("mount the node's", at.as_ref()))
    }

    /// Shows a path of the agent, with the mounts below it, at a path of the node.
    pub(crate) fn bind(&self, source: &Path, at: &Path, binding: Binding) -> Result<(), Error> {
        let bind = || {
            let kind = if source.metadata()?.is_dir() {
                Kind::Directory
            } else {
                Kind::File
            };
            let flags = OpenTreeFlags::OPEN_TREE_CLONE
                | OpenTreeFlags::OPEN_TREE_CLOEXEC
                | OpenTreeFlags::AT_RECURSIVE;
            let tree = open_tree(CWD, source, flags)?;
            let (set, propagation) = match binding {
                Binding::Peer => (0, Propagation::SHARED),
                Binding::Writable => (0, Propagation::DOWNSTREAM),
                Binding::ReadOnly => (MOUNT_ATTR_RDONLY, Propagation::DOWNSTREAM),
                Binding::Private => (0, Propagation::PRIVATE),
            };
            let change = MountAttr {
                set,
                propagation: propagation.bits().into(),
                recursive: true,
                ..MountAttr::default()
            };
            mount_setattr(tree.as_fd(), &change)?;
            let place = self.mount_point(at, kind)?;
            Ok(move_mount(
                tree,
                "",
                CWD,
                place,
                MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH,
            )?)
        };
        bind().map_err(|cause| Error::Mount {
            path: source.to_owned(),
            at: at.to_owned(),
            source: cause,
        })
    }

    fn mount_point(&self, at: &Path, kind: Kind) -> io::Result<PathBuf> {
        let resolved = self.resolve(at, Create::Directory)?;
        self.make(&resolved, kind)?;
        Ok(join(&self.root(), &resolved))
    }
}
