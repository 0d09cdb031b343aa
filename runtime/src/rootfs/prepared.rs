//! Mounts that the creator prepares because a first process in its own user namespace cannot: id-mapped
//! mounts, which need privilege over the file system, and binds of paths that the namespace's root may be
//! unable to reach.

use std::{
    collections::HashMap,
    io,
    os::fd::{AsFd, OwnedFd},
    path::{Path, PathBuf},
};

use nix::sched::CloneFlags;
use oci_spec::runtime::{LinuxIdMapping, LinuxNamespaceType, Mount, Spec};
use rustix::{
    fs::{Gid, Mode, OFlags, Uid},
    mount::MountPropagationFlags,
    thread::{LinkNameSpaceType, move_into_link_name_space},
};
use skiff_sys::{
    mount::{MOUNT_ATTR_IDMAP, MountAttr, mount_setattr},
    process::{Forked, fork},
};

use super::{Depth, attach, mount_overlay_with, mounts::bind_source, open_path, open_tree, options::Options};
use crate::{
    container::{
        create::{kill_and_reap, ranges},
        fork::user_namespace,
        listed_namespace, open_namespace,
    },
    error::{Context, Failure, invalid},
    supervisor::RootFs,
    wire,
};

/// Returns detached bind mounts by index in the mount list: the id-mapped ones and, for root, all binds of a
/// container with a user namespace. A source inside the container's `rootfs` gives `None`: it may depend on
/// earlier mounts, so [`late`] creates it after them.
///
/// # Errors
/// The specification's cases (no mapping available; only one of the two mappings), and the kernel's: `EINVAL`
/// if the file system cannot be id-mapped, `EPERM` without CAP_SYS_ADMIN over it.
pub(crate) fn mounts(
    spec: &Spec,
    bundle: &Path,
    rootfs: &RootFs,
) -> io::Result<HashMap<usize, Option<OwnedFd>>> {
    let mut prepared = HashMap::new();
    for (at, mount) in spec.mounts().iter().flatten().enumerate() {
        let source = mount.source().as_ref().map(|source| bundle.join(source));
        let within = |source: &PathBuf| matches!(rootfs, RootFs::Dir(dir) if source.starts_with(dir));
        let options = Options::parse(mount.options().as_deref().unwrap_or_default());
        if !is_prepared(spec, mount, &options) {
            continue;
        }
        if source.as_ref().is_some_and(within) {
            prepared.insert(at, None);
        } else {
            prepared.insert(at, Some(tree(mount, &options, spec, bundle)?));
        }
    }
    Ok(prepared)
}

/// Creates a deferred mount, resolving its source as process `pid` sees it.
pub(crate) fn late(spec: &Spec, bundle: &Path, at: usize, pid: u32) -> io::Result<OwnedFd> {
    let mount = spec.mounts().iter().flatten().nth(at);
    let mount = mount.ok_or_else(|| invalid("no such mount"))?;
    let namespace = open_namespace(pid, "mnt")?;
    mount_in_helper(|| {
        let options = Options::parse(mount.options().as_deref().unwrap_or_default());
        move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Mount))
            .context(|| "enter the container's mount namespace".into())?;
        tree(mount, &options, spec, bundle)
    })
}

/// Mounts the root file system of a container whose ids are mapped to the host's from `owner` up. The layers
/// are id-mapped, so that files have the same owners in the namespace `users` as on disk. `at` is an existing
/// directory.
///
/// # Errors
/// `EINVAL` when the file system of a layer can't be mapped.
pub(crate) fn root(
    rootfs: &RootFs,
    at: &Path,
    users: &OwnedFd,
    owner: u32,
    spec: &Spec,
) -> io::Result<OwnedFd> {
    let (lower, upper, work, userxattr) = match rootfs {
        RootFs::Dir(dir) => return mapped(dir, &Options::default(), users),
        RootFs::Overlay {
            lower,
            upper,
            work,
            userxattr,
        } => (lower, upper, work, *userxattr),
    };
    // Files written to the upper layer belong to the pod's users only, and are removed before the ids are
    // released.
    rustix::fs::chown(upper, Some(Uid::from_raw(owner)), Some(Gid::from_raw(owner)))
        .context(|| format!("change the owner of {upper:?}"))?;
    mount_in_helper(|| {
        nix::sched::unshare(CloneFlags::CLONE_NEWNS).context(|| "create a mount namespace".into())?;
        let slave = MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC;
        rustix::mount::mount_change("/", slave).context(|| "set the propagation of /".into())?;
        // Mount over the layers' own paths, by which others detect that they are in use.
        for layer in lower {
            attach(mapped(layer, &Options::default(), users)?, open_path(layer)?)
                .context(|| format!("mount {layer:?}"))?;
        }
        mount_overlay_with(at, lower, upper, work, userxattr, Some(spec))?;
        open_tree(at, Depth::Single).context(|| format!("open {at:?}"))
    })
}

/// Creates a mount in a helper process, because entering a mount namespace resets the root and the working
/// directory.
pub(crate) fn mount_in_helper(make: impl FnOnce() -> io::Result<OwnedFd>) -> io::Result<OwnedFd> {
    let (ours, theirs) = wire::pair()?;
    let Forked::Parent(helper) = fork().context(|| "fork".into())? else {
        drop(ours);
        let sent = match make() {
            Ok(tree) => wire::send(&theirs, &Ok::<_, Failure>(()), &[tree.as_fd()]),
            Err(e) => wire::send(&theirs, &Err::<(), _>(Failure::from(e)), &[]),
        };
        skiff_sys::process::exit(i32::from(sent.is_err()))
    };
    drop(theirs);
    let answer = wire::receive::<Result<(), Failure>>(&ours);
    kill_and_reap(&helper);
    let (made, fds) = answer?;
    made?;
    fds.into_iter()
        .next()
        .ok_or_else(|| io::Error::other("received no mount file descriptor"))
}

/// Whether the creator has to prepare this mount.
fn is_prepared(spec: &Spec, mount: &Mount, options: &Options) -> bool {
    let mapped = |mappings: &Option<Vec<_>>| mappings.as_ref().is_some_and(|m| !m.is_empty());
    if options.idmap || mapped(mount.uid_mappings()) || mapped(mount.gid_mappings()) {
        return true;
    }
    let user = listed_namespace(spec, LinuxNamespaceType::User).is_some();
    let bind = options.bind || mount.typ().as_deref() == Some("bind");
    // The users of the container's user namespace may be unable to reach the source. A rootless container can
    // reach whatever its user can.
    user && bind && !options.remount && mount.source().is_some() && rustix::process::geteuid().is_root()
}

fn tree(mount: &Mount, options: &Options, spec: &Spec, bundle: &Path) -> io::Result<OwnedFd> {
    let mappings = (
        mount.uid_mappings().as_deref().filter(|m| !m.is_empty()),
        mount.gid_mappings().as_deref().filter(|m| !m.is_empty()),
    );
    if options.idmap || !matches!(mappings, (None, None)) {
        return one(mount, options, mappings, spec, bundle)
            .context(|| format!("id-mapped mount at {:?}", mount.destination()));
    }
    let source = mount.source().as_deref().unwrap_or(Path::new(""));
    bind_source(&bundle.join(source), options)
}

type Mappings<'a> = (Option<&'a [LinuxIdMapping]>, Option<&'a [LinuxIdMapping]>);

fn one(
    mount: &Mount,
    options: &Options,
    mappings: Mappings<'_>,
    spec: &Spec,
    bundle: &Path,
) -> io::Result<OwnedFd> {
    if !options.bind && mount.typ().as_deref() != Some("bind") {
        return Err(invalid("id-mapped mounts are only supported for bind mounts"));
    }
    let namespace = match mappings {
        (Some(uids), Some(gids)) => mappings_only(uids, gids)?,
        (None, None) => container_namespace(spec)?,
        _ => {
            return Err(invalid("uidMappings and gidMappings must be specified together"));
        }
    };
    let source = mount
        .source()
        .as_ref()
        .ok_or_else(|| invalid("a bind mount needs a source"))?;
    mapped(&bundle.join(source), options, &namespace)
}

/// Returns a detached copy of the mount at `source`, id-mapped through `namespace`.
fn mapped(source: &Path, options: &Options, namespace: &OwnedFd) -> io::Result<OwnedFd> {
    let tree = open_tree(source, options.bind_depth()).context(|| format!("open {source:?}"))?;
    let change = MountAttr {
        set: MOUNT_ATTR_IDMAP,
        user_namespace: Some(namespace.as_fd()),
        recursive: options.idmap_recursive,
        ..Default::default()
    };
    mount_setattr(tree.as_fd(), &change)
        .context(|| format!("map the ids of {source:?}, which its file system has to support"))?;
    Ok(tree)
}

/// A user namespace with the mappings of the container's own, which does not exist yet, or that one where it
/// is joined.
fn container_namespace(spec: &Spec) -> io::Result<OwnedFd> {
    let none = || {
        invalid(
            "an idmap mount without mappings needs a container with a user namespace, whose mappings it takes",
        )
    };
    let linux = spec.linux().as_ref().ok_or_else(none)?;
    let user = listed_namespace(spec, LinuxNamespaceType::User).ok_or_else(none)?;
    match user.path() {
        Some(path) => rustix::fs::open(path, OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty())
            .context(|| format!("open the user namespace {path:?}")),
        None => {
            let uids = linux.uid_mappings().as_deref().ok_or_else(none)?;
            let gids = linux.gid_mappings().as_deref().ok_or_else(none)?;
            mappings_only(uids, gids)
        }
    }
}

/// A user namespace that exists for its mappings only.
fn mappings_only(uids: &[LinuxIdMapping], gids: &[LinuxIdMapping]) -> io::Result<OwnedFd> {
    let maps = (&*ranges(Some(uids)), &*ranges(Some(gids)));
    user_namespace(maps, 0, || Ok(()), |namespace, _| Ok(namespace))
}
