//! Keeps the mounts of a container out of the host's mount namespace.
//!
//! A new mount namespace starts with every shared mount as a peer of the host's. `rootfsPropagation` names
//! the type of the container's root, which [`Root::enter`](super::Root::enter) sets last. Applying it to the
//! old `/` is not enough: the non-recursive values would leave the mount under the root file system shared.
//! Source: mount_namespaces(7), "Shared subtrees".

use std::{collections::HashMap, io, os::fd::OwnedFd, path::Path};

use oci_spec::runtime::Mount;
use rustix::{
    io::Errno,
    mount::{MountPropagationFlags as Flags, mount_change},
};

use super::{
    MountNamespace,
    mounts::bind_source,
    options::{Options, Propagation},
    set_tree_propagation,
};
use crate::error::{Context, invalid};

/// Prepares the current mount namespace for a root file system at `rootfs`. Call it before mounting anything.
///
/// Returns `Peer` for `shared` and `rshared`, where other mounts stay peers of the host's so that volumes can
/// propagate both ways.
pub(super) fn isolate(rootfs: &Path, word: Option<&str>) -> io::Result<MountNamespace> {
    let word = word.filter(|word| !word.is_empty()).unwrap_or("rslave");
    let asked = Propagation::parse(word)
        .ok_or_else(|| invalid(format!("rootfsPropagation {word:?} is not known")))?;
    let change_root = |flags| mount_change("/", flags).context(|| "set the propagation of /".into());
    if asked.kind == libc::MS_SHARED {
        change_root(asked.flags())?;
        // pivot_root also refuses a root whose parent mount is shared.
        let rootfs = rootfs.canonicalize().context(|| format!("resolve {rootfs:?}"))?;
        change_containing_mount(&rootfs, Flags::PRIVATE)?;
        return Ok(MountNamespace::Peer);
    }
    change_root(Flags::DOWNSTREAM | Flags::REC)?;
    if asked.kind != libc::MS_SLAVE {
        // Not unbindable yet: the root file system and the volumes have to be bound first.
        let kind = libc::MS_PRIVATE;
        change_root(Propagation { kind, ..asked }.flags())?;
    }
    Ok(MountNamespace::Isolated)
}

/// Copies the sources of the binds that ask for propagation, by their index. Call it before [`isolate`],
/// which for a shared root makes the mount under `rootfs` private, and with it the volumes on that mount. A
/// source that cannot be opened fails later, at its turn.
pub(crate) fn propagating_sources(
    mounts: &[Mount],
    rootfs: &Path,
    word: Option<&str>,
) -> HashMap<usize, OwnedFd> {
    if !matches!(word, Some("shared" | "rshared")) {
        return HashMap::new();
    }
    let open = |(at, mount): (usize, &Mount)| {
        let options = Options::parse(mount.options().as_deref()?);
        let propagates = matches!(options.propagation.last()?.kind, libc::MS_SHARED | libc::MS_SLAVE);
        // A source in the root file system may be an earlier mount of the list.
        let source = mount
            .source()
            .as_deref()
            .filter(|source| source.is_absolute() && !source.starts_with(rootfs))?;
        if !options.bind || options.remount || !propagates {
            return None;
        }
        // A source that cannot be opened now is opened again at its turn, which reports the error.
        Some((at, bind_source(source, &options).ok()?))
    };
    mounts.iter().enumerate().filter_map(open).collect()
}

/// Stops a copy of the root file system from propagating to its source, which may contain shared mounts.
pub(super) fn isolate_tree(tree: &OwnedFd) -> io::Result<()> {
    set_tree_propagation(tree, libc::MS_SLAVE).context(|| "make the root file system a slave mount".into())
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
