//! `/sys/fs/cgroup` of a container: its own cgroups, read-only unless asked otherwise.

use std::{
    ffi::OsStr,
    io,
    os::fd::{AsFd, OwnedFd},
    path::Path,
};

use rustix::fs::{AtFlags, Mode};
use skiff_sys::{
    mount::{MOUNT_ATTR_RDONLY, MountAttr, mount_setattr},
    path::{Kind, make_in_root},
};

use super::{Depth, Root, fd_path, mounts, options::Options};
use crate::{
    cgroup::hierarchy::{Hierarchy, TOP},
    error::Context,
};

impl Root<'_> {
    /// Mounts what a mount of type `cgroup` stands for on this host.
    pub(super) fn cgroup(&mut self, destination: &Path, options: &Options) -> io::Result<()> {
        self.join_cgroup()?;
        let known = self.cgroups.clone();
        let own = known.hierarchies;
        let bind = Options {
            set: options.set,
            clear: options.clear,
            ..Default::default()
        };
        if let Some(v2) = own.iter().find(|h| h.is_v2() && h.mount == Path::new(TOP)) {
            // A new cgroup2 mount shows the root of our cgroup namespace, so without one of our own it shows
            // the host's.
            let new = if known.own_namespace {
                mounts::new_file_system("cgroup2", Some(Path::new("cgroup")), options)
            } else {
                Err(io::ErrorKind::Unsupported.into())
            };
            return match new {
                Ok(tree) => {
                    let target = make_in_root(self.fd.as_fd(), destination, Kind::Directory)?;
                    mounts::attributes(&tree, options.set, 0, Depth::Single)?;
                    super::attach(&tree, &target)
                }
                Err(_) => self.bind(&v2.directory(), destination, &bind),
            };
        }
        let is_named_there = |h: &Hierarchy| h.mount.parent() == Some(Path::new(TOP));
        let readonly = options.set & MOUNT_ATTR_RDONLY != 0;
        let tree = if readonly && known.stays_readonly && self.own_devices && own.iter().all(is_named_there) {
            self.host_names(destination).context(|| format!("bind {TOP:?}"))?
        } else {
            let tmpfs = Options {
                data: vec!["mode=755".into()],
                // The tmpfs is made read-only once it is populated.
                set: options.initial_attributes(),
                ..Default::default()
            };
            self.tmpfs(destination, &tmpfs)
                .context(|| "mount a tmpfs".into())?
        };
        // Paths relative to this directory avoid sysfs lookups (see `cgroup::files`). The cached file
        // descriptor belongs to the creator's mount namespace, from which nothing can be bound.
        rustix::process::chdir(TOP)?;
        // As in runc, the v2 hierarchy of a hybrid host is left out. The container has no cgroup of its own
        // there, and a nested crun refuses to run if it finds a controller in it.
        for h in own.into_iter().filter(|h| !h.is_v2()) {
            let Some(name) = h.mount.file_name() else { continue };
            if let Err(e) = show(&h, &tree, name) {
                // An empty directory that stays does no harm.
                let _ = rustix::fs::unlinkat(&tree, name, AtFlags::REMOVEDIR);
                // The hierarchy is mounted, but hidden by another mount.
                if e.kind() == io::ErrorKind::NotFound {
                    continue;
                }
                self.notes.push(format!(
                    "cgroup hierarchy {name:?} is not shown in the container: {e}"
                ));
                continue;
            }
            // Controllers that share a hierarchy are found by each name, as on the host (`cpu` leads to
            // `cpu,cpuacct`).
            let others = h
                .controllers
                .iter()
                .filter(|c| h.controllers.len() > 1 && name != c.as_str());
            for controller in others {
                // The link is only a second name for the hierarchy.
                let _ = rustix::fs::symlinkat(name, &tree, controller.as_str());
            }
        }
        // Set the attributes of all hierarchies at once.
        mounts::attributes(&tree, options.set, options.clear, Depth::Recursive)
            .context(|| "set mount attributes".into())?;
        Ok(())
    }

    /// Binds the host's `/sys/fs/cgroup` non-recursively and read-only, which provides the hierarchies' mount
    /// points and alias symlinks. Recreating those would take a file system and a dozen calls.
    fn host_names(&mut self, destination: &Path) -> io::Result<OwnedFd> {
        let target = make_in_root(self.fd.as_fd(), destination, Kind::Directory)?;
        let tree = super::open_tree(Path::new(TOP), Depth::Single)?;
        let alone = MountAttr {
            set: MOUNT_ATTR_RDONLY,
            propagation: libc::MS_PRIVATE,
            ..Default::default()
        };
        mount_setattr(tree.as_fd(), &alone)?;
        super::attach(&tree, &target)?;
        Ok(tree)
    }
}

/// Binds our cgroup of a hierarchy, relative to the current directory, to a directory in `tree`. No container
/// has written to `tree`, so its paths can be trusted.
fn show(hierarchy: &Hierarchy, tree: &OwnedFd, name: &OsStr) -> io::Result<()> {
    match rustix::fs::mkdirat(tree, name, Mode::from_raw_mode(0o755)) {
        Err(rustix::io::Errno::EXIST) => (),
        done => done?,
    }
    let source = hierarchy.directory();
    let source = source.strip_prefix(TOP).unwrap_or(&source);
    let target = fd_path(tree).join(name);
    match rustix::mount::mount_bind(source, &target) {
        // In a user namespace, submounts are locked to their parent, so it can only be bound recursively.
        Err(rustix::io::Errno::INVAL) => Ok(rustix::mount::mount_bind_recursive(source, &target)?),
        done => Ok(done?),
    }
}
