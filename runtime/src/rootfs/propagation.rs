//! Keeps the mounts of a container out of the host's mount namespace.
//!
//! A new mount namespace starts with every shared mount as a peer of the host's. `rootfsPropagation` names the type of the container's
//! root, which [`Root::enter`](super::Root::enter) sets last. Applying it to the old `/` is not enough: the non-recursive values would
//! leave the mount under the root file system shared. Source: mount_namespaces(7), "Shared subtrees".

use std::{
    io,
    os::fd::{AsFd, OwnedFd},
    path::Path,
};

use rustix::{
    io::Errno,
    mount::{MountPropagationFlags as Flags, mount_change},
};
use skiff_sys::mount::{MountAttr, mount_setattr};

use super::options::Propagation;
use crate::error::{Context, invalid};

/// Prepares the current mount namespace for a root file system at `rootfs`. Call it before mounting anything.
///
/// Returns false for `shared` and `rshared`, where other mounts stay peers of the host's so that volumes can propagate both ways.
pub(super) fn isolate(rootfs: &Path, word: Option<&str>) -> io::Result<bool> {
    let word = word.filter(|word| !word.is_empty()).unwrap_or("rslave");
    let asked = Propagation::parse(word)
        .ok_or_else(|| invalid(format!("rootfsPropagation {word:?} is not known")))?;
    let change_root = |flags| mount_change("/", flags).context(|| "set the propagation of /".into());
    if asked.kind == libc::MS_SHARED {
        change_root(asked.flags())?;
        // pivot_root also refuses a root whose parent mount is shared.
        let rootfs = rootfs.canonicalize().context(|| format!("resolve {rootfs:?}"))?;
        change_containing_mount(&rootfs, Flags::PRIVATE)?;
        return Ok(false);
    }
    change_root(Flags::DOWNSTREAM | Flags::REC)?;
    if asked.kind != libc::MS_SLAVE {
        // Not unbindable yet: the root file system and the volumes have to be bound first.
        let kind = libc::MS_PRIVATE;
        change_root(Propagation { kind, ..asked }.flags())?;
    }
    Ok(true)
}

/// Stops a copy of the root file system from propagating to its source, which may contain shared mounts.
pub(super) fn isolate_tree(tree: &OwnedFd) -> io::Result<()> {
    let slave = MountAttr {
        propagation: libc::MS_SLAVE,
        recursive: true,
        ..Default::default()
    };
    mount_setattr(tree.as_fd(), &slave).context(|| "make the root file system a slave mount".into())
}

/// Changes the propagation type of the mount that contains `path`, which must be canonical.
pub(super) fn change_containing_mount(path: &Path, flags: Flags) -> io::Result<()> {
    for dir in path.ancestors() {
        match mount_change(dir, flags) {
            // Not a mount point, or hidden by a mount above it.
            Err(Errno::INVAL | Errno::NOENT) => (),
            done => return done.context(|| format!("set the propagation of {dir:?}")),
        }
    }
    Ok(())
}
