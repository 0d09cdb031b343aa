//! The file system a container sees, made inside its own mount namespace.
//!
//! [`Root::mount`] (the root itself) → [`Root::mounts`] → [`Root::devices`] → [`Root::hide`] →
//! [`Root::enter`] (`pivot_root`). Every path of the container is resolved with `openat2(RESOLVE_IN_ROOT)`
//! relative to a descriptor of its root, and mounts are attached by descriptor, so that links in an image
//! lead nowhere outside.

mod cgroupfs;
mod devices;
mod hide;
mod layer_use;
pub(crate) mod mounts;
pub(crate) mod options;
pub(crate) mod prepared;
pub(crate) mod procfs;
mod propagation;

pub(crate) use self::hide::{check_null, is_null};
pub use self::layer_use::find_layer_user;

use std::{
    io,
    os::fd::{AsFd, AsRawFd, OwnedFd},
    path::{Path, PathBuf},
};

use oci_spec::runtime::Spec;
use rustix::{
    fs::{FileType, Mode, OFlags},
    mount::{MountFlags, MountPropagationFlags, MoveMountFlags, OpenTreeFlags, UnmountFlags},
};
use skiff_sys::mount::{MountAttr, mount_setattr};

use self::options::Propagation;
use crate::{cgroup::hierarchy::Hierarchy, error::Context, supervisor::RootFs};

/// Longest option string that mount(2) takes, with room for the rest.
const MAX_OPTIONS_BYTES: usize = 4000;

/// A container's root while it is being assembled.
pub(crate) struct Root<'a> {
    /// The root's directory, on top of everything mounted there so far.
    fd: OwnedFd,
    /// The relation of the mount namespace to the creator's.
    namespace: MountNamespace,
    /// Waits for the move into the cgroup. That takes milliseconds, during which other mounts are set up.
    pending_cgroups: Option<Box<dyn FnOnce() -> io::Result<Cgroups> + 'a>>,
    cgroups: Cgroups,
    /// Enters the network namespace when a mount first needs it.
    network: Option<Box<dyn FnOnce() -> io::Result<()> + 'a>>,
    /// Whether to make `/dev` read-only once the devices exist.
    readonly_dev: bool,
    /// The sources of binds that were copied in advance, by their index in the mount list.
    sources: std::collections::HashMap<usize, OwnedFd>,
    /// Whether device nodes that this process creates are usable (false in a user namespace).
    own_devices: bool,
    covers: hide::MaskSources,
    /// Notes on deviations from the configuration.
    pub notes: Vec<String>,
}

#[derive(Clone, Copy, PartialEq)]
enum MountNamespace {
    /// The creator's own namespace, which other processes use too.
    Shared,
    /// A new namespace in which other mounts stay peers of the host's, so that changes to them propagate.
    Peer,
    /// A new namespace in which changes to other mounts stay private.
    Isolated,
}

/// Whether an operation covers one mount, or all mounts below it too.
#[derive(Clone, Copy, PartialEq)]
enum Depth {
    Single,
    Recursive,
}

/// The settings of [`Root::enter`].
#[derive(Default)]
pub(crate) struct EnterOptions<'a> {
    pub readonly: bool,
    /// The configuration's `rootfsPropagation`.
    pub propagation: Option<&'a str>,
    /// Whether to move the root instead of pivoting.
    pub no_pivot: bool,
}

/// The cgroups this process is in.
#[derive(Clone, Debug, Default)]
pub(crate) struct Cgroups {
    /// The hierarchies, with the cgroups' paths on the host.
    pub hierarchies: Vec<Hierarchy>,
    /// This process is the root of a cgroup namespace.
    pub own_namespace: bool,
    /// No process of the container can remount a read-only mount writable. (The exception, one that `exec`
    /// gives CAP_SYS_ADMIN, can mount the host's hierarchies anyway.)
    pub stays_readonly: bool,
}

impl<'a> Root<'a> {
    /// Binds the root file system onto itself in the caller's shared mount namespace. Mounts below it are
    /// removed with it and propagate nowhere else.
    pub fn mount_shared(dir: &Path) -> io::Result<Self> {
        let tree = open_rootfs(dir)?;
        set_tree_propagation(&tree, libc::MS_PRIVATE)
            .context(|| "make the root file system private".into())?;
        attach(&tree, &open_path(dir)?).context(|| format!("mount the root file system {dir:?}"))?;
        Ok(Self::at(tree, MountNamespace::Shared))
    }

    fn at(fd: OwnedFd, namespace: MountNamespace) -> Self {
        Root {
            fd,
            namespace,
            pending_cgroups: None,
            cgroups: Cgroups::default(),
            network: None,
            readonly_dev: false,
            sources: Default::default(),
            covers: hide::MaskSources::default(),
            own_devices: skiff_sys::idmap::in_first_namespace(),
            notes: Vec::new(),
        }
    }

    /// Mounts the root file system. `at` is an existing directory, used as the mount point of an overlay.
    pub fn mount(rootfs: &RootFs, at: &Path, spec: Option<&Spec>) -> io::Result<Self> {
        let propagation = spec.and_then(|spec| spec.linux().as_ref()?.rootfs_propagation().as_deref());
        let mounts = spec.and_then(|spec| spec.mounts().as_deref()).unwrap_or_default();
        let path = match rootfs {
            RootFs::Dir(dir) => dir.clone(),
            RootFs::Overlay { .. } => at.to_owned(),
        };
        let sources = propagation::propagating_sources(mounts, &path, propagation);
        let namespace = propagation::isolate(&path, propagation)?;
        match rootfs {
            RootFs::Dir(dir) => {
                let tree = open_rootfs(dir)?;
                if namespace == MountNamespace::Peer {
                    propagation::isolate_tree(&tree)?;
                }
                attach(&tree, &open_path(dir)?).context(|| format!("mount the root file system {dir:?}"))?;
            }
            RootFs::Overlay {
                lower,
                upper,
                work,
                userxattr,
            } => {
                mount_overlay_with(at, lower, upper, work, *userxattr, spec)?;
            }
        }
        Ok(Self {
            sources,
            ..Self::at(open_path(&path)?, namespace)
        })
    }

    /// Mounts a root file system that the creator has prepared ([`prepared::root`]) at an existing directory.
    pub fn mount_prepared(tree: &OwnedFd, at: &Path) -> io::Result<Self> {
        attach(tree, open_path(at)?).context(|| format!("mount the root file system at {at:?}"))?;
        let slave = MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC;
        rustix::mount::mount_change("/", slave).context(|| "set the propagation of /".into())?;
        Ok(Self::at(open_path(at)?, MountNamespace::Isolated))
    }

    /// Sets the callback that joins the cgroups, which a mount of type `cgroup` shows.
    pub fn join_cgroup_with(&mut self, join: impl FnOnce() -> io::Result<Cgroups> + 'a) {
        self.pending_cgroups = Some(Box::new(join));
    }

    /// Sets the callback that enters the network namespace, which is still being created and determines what
    /// some mounts show.
    pub fn enter_network_with(&mut self, enter: impl FnOnce() -> io::Result<()> + 'a) {
        self.network = Some(Box::new(enter));
    }

    /// Enters the network namespace, unless a mount has done so.
    pub fn enter_network(&mut self) -> io::Result<()> {
        self.network.take().map_or(Ok(()), |enter| enter())
    }

    /// Waits until this process is in its cgroup, unless a mount has done so.
    pub fn join_cgroup(&mut self) -> io::Result<()> {
        if let Some(join) = self.pending_cgroups.take() {
            self.cgroups = join()?;
        }
        Ok(())
    }

    /// The root's directory.
    pub fn as_fd(&self) -> std::os::fd::BorrowedFd<'_> {
        self.fd.as_fd()
    }

    /// Creates a directory, best effort; it may be missing on purpose (a read-only root).
    pub fn make_directory(&self, path: &Path) {
        let _ = skiff_sys::path::make_in_root(self.fd.as_fd(), path, skiff_sys::path::Kind::Directory);
    }

    /// Binds the terminal at `source` to `/dev/console`, which must not be a link: it could lead into
    /// `/proc`.
    pub fn console(&mut self, source: &Path) -> io::Result<()> {
        let destination = Path::new("/dev/console");
        let flags = OFlags::PATH | OFlags::NOFOLLOW;
        // The file is usually missing. Any other error recurs when the mount point is opened.
        if let Ok(found) = skiff_sys::path::open_in_root(self.fd.as_fd(), destination, flags, Mode::empty())
            && FileType::from_raw_mode(rustix::fs::fstat(&found)?.st_mode).is_symlink()
        {
            return Err(crate::error::invalid("/dev/console is a symlink"));
        }
        self.bind(source, destination, &Default::default())
    }

    /// Unmounts the host's procfs and sysfs from this mount namespace, where they would remain behind a moved
    /// root. While a fully visible one exists, the kernel lets a nested user namespace mount another without
    /// the masks.
    fn unmount_host_proc_and_sys(&self) -> io::Result<()> {
        let root = std::fs::read_link(fd_path(&self.fd))?;
        let mounts = skiff_sys::mount_table::own().context(|| "read the mount table".into())?;
        // The reverse order puts submounts first.
        for mount in mounts.into_iter().rev() {
            let at = mount.point;
            if !matches!(mount.fs_type.to_str(), Some("proc" | "sysfs")) || at.starts_with(&root) {
                continue;
            }
            // The host keeps it. An unmount propagates through the parent mount.
            if self.namespace != MountNamespace::Isolated
                && let Some(parent) = at.parent()
            {
                propagation::change_containing_mount(parent, MountPropagationFlags::DOWNSTREAM)?;
            }
            let slave = MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC;
            let taken = rustix::mount::mount_change(&at, slave)
                .and_then(|()| rustix::mount::unmount(&at, UnmountFlags::DETACH));
            match taken {
                // NOENT means that the mount was unmounted with its parent, or is hidden by another mount.
                Ok(()) | Err(rustix::io::Errno::NOENT) => (),
                // A user namespace cannot unmount its parent's mounts, so cover this one.
                Err(rustix::io::Errno::INVAL | rustix::io::Errno::PERM) => {
                    let none = None::<&std::ffi::CStr>;
                    rustix::mount::mount("tmpfs", &at, "tmpfs", MountFlags::empty(), none)
                        .context(|| format!("mask {at:?} with a tmpfs"))?;
                }
                Err(e) => return Err(e).context(|| format!("unmount {at:?}")),
            }
        }
        Ok(())
    }

    /// Makes the root the calling process's `/` and detaches everything else.
    pub fn enter(self, options: EnterOptions<'_>) -> io::Result<Vec<String>> {
        self.protect_dev()?;
        if options.no_pivot && self.namespace != MountNamespace::Shared {
            self.unmount_host_proc_and_sys()?;
        }
        let old = open_path(Path::new("/"))?;
        rustix::process::fchdir(&self.fd).context(|| "enter the root file system".into())?;
        if self.namespace == MountNamespace::Shared {
            // The other mounts are not ours to unmount.
            rustix::process::chroot(".").context(|| "chroot".into())?;
        } else if options.no_pivot {
            // On an initramfs there is no old root that pivot_root could move away.
            if self.namespace == MountNamespace::Peer {
                // Moved onto a shared mount, it would cover the host's root too.
                propagation::change_containing_mount(Path::new("/"), MountPropagationFlags::DOWNSTREAM)?;
            }
            rustix::mount::mount_move(".", "/").context(|| "move the root file system to /".into())?;
            rustix::process::chroot(".").context(|| "chroot".into())?;
        } else {
            // With "." twice the old root lands on top of the new one. It must be the one that is made a
            // slave, so that unmounting it is seen nowhere else, and that is unmounted.
            rustix::process::pivot_root(".", ".").context(|| "pivot_root".into())?;
            rustix::process::fchdir(&old).context(|| "enter the old root".into())?;
            if self.namespace == MountNamespace::Peer {
                let slave = MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC;
                rustix::mount::mount_change(".", slave).context(|| "make the old root a slave".into())?;
            }
            rustix::mount::unmount(".", UnmountFlags::DETACH).context(|| "unmount the old root".into())?;
        }
        rustix::process::chdir("/").context(|| "chdir to /".into())?;
        let root = open_path(Path::new("/"))?;
        if options.readonly {
            set_read_only(&root, Depth::Single).context(|| "make the root file system read-only".into())?;
        }
        if let Some(word) = options.propagation.and_then(Propagation::parse) {
            rustix::mount::mount_change("/", word.flags()).context(|| "set the propagation of /".into())?;
        }
        Ok(self.notes)
    }
}

fn open_path(path: &Path) -> io::Result<OwnedFd> {
    rustix::fs::open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty()).context(|| format!("open {path:?}"))
}

/// Returns the path of an open file in the host's `/proc`.
pub(crate) fn fd_path(fd: &OwnedFd) -> PathBuf {
    format!("/proc/self/fd/{}", fd.as_raw_fd()).into()
}

/// A detached copy of the mount at `source`.
fn open_tree(source: &Path, depth: Depth) -> io::Result<OwnedFd> {
    let mut flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
    flags.set(OpenTreeFlags::AT_RECURSIVE, depth == Depth::Recursive);
    Ok(rustix::mount::open_tree(rustix::fs::CWD, source, flags)?)
}

fn open_rootfs(dir: &Path) -> io::Result<OwnedFd> {
    open_tree(dir, Depth::Recursive).context(|| format!("open the root file system {dir:?}"))
}

/// A detached read-only mount of `path`: through it, neither the contents nor the mode can be changed.
pub(crate) fn read_only_mount(path: &Path) -> io::Result<OwnedFd> {
    let mount = open_tree(path, Depth::Single)?;
    set_read_only(&mount, Depth::Single)?;
    Ok(mount)
}

fn set_read_only(mount: &OwnedFd, depth: Depth) -> io::Result<()> {
    mounts::attributes(mount, skiff_sys::mount::MOUNT_ATTR_RDONLY, 0, depth)
}

/// Sets the propagation type (`MS_PRIVATE`, `MS_SLAVE`) of a mount and of all mounts below it.
fn set_tree_propagation(tree: &OwnedFd, propagation: u64) -> io::Result<()> {
    let change = MountAttr {
        propagation,
        recursive: true,
        ..Default::default()
    };
    mount_setattr(tree.as_fd(), &change)
}

/// Returns a detached bind mount of an open file.
fn copy_of(file: &OwnedFd, depth: Depth) -> io::Result<OwnedFd> {
    let mut flags =
        OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC | OpenTreeFlags::AT_EMPTY_PATH;
    flags.set(OpenTreeFlags::AT_RECURSIVE, depth == Depth::Recursive);
    Ok(rustix::mount::open_tree(file, "", flags)?)
}

/// Attaches a detached mount on what `target` refers to.
fn attach(mount: impl AsFd, target: impl AsFd) -> io::Result<()> {
    let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH | MoveMountFlags::MOVE_MOUNT_T_EMPTY_PATH;
    match rustix::mount::move_mount(&mount, "", &target, "", flags) {
        // Return mount(2)'s error, by which users and engines recognize a mismatch of directory and file.
        Err(rustix::io::Errno::INVAL) if is_directory(&mount)? != is_directory(&target)? => {
            Err(rustix::io::Errno::NOTDIR.into())
        }
        done => Ok(done?),
    }
}

fn is_directory(file: impl AsFd) -> io::Result<bool> {
    Ok(FileType::from_raw_mode(rustix::fs::fstat(file)?.st_mode).is_dir())
}

/// Mounts an overlay of the `lower` directories, lowest first, at `at`. `userxattr` is for a user namespace.
///
/// # Errors
/// Those of mount(2).
pub fn mount_overlay(
    at: &Path,
    lower: &[PathBuf],
    upper: &Path,
    work: &Path,
    userxattr: bool,
) -> io::Result<()> {
    mount_overlay_with(at, lower, upper, work, userxattr, None)
}

/// The annotation that, if `true`, mounts a container's overlay `volatile`, for a writable layer that ends
/// with the container. Nothing on a volatile overlay is ever synced, and its work directory cannot be used
/// again. Otherwise the unmount syncs the layer's whole file system.
pub const VOLATILE_ROOT: &str = "dev.skiff.volatile-root";

fn is_volatile(spec: &Spec) -> bool {
    let value = spec.annotations().as_ref().and_then(|all| all.get(VOLATILE_ROOT));
    value.is_some_and(|value| value == "true")
}

fn mount_overlay_with(
    at: &Path,
    lower: &[PathBuf],
    upper: &Path,
    work: &Path,
    userxattr: bool,
    spec: Option<&Spec>,
) -> io::Result<()> {
    let is_volatile = spec.is_some_and(is_volatile);
    let volatile = if is_volatile { ",volatile" } else { "" };
    let by_path = overlay_options(
        lower.iter().map(|p| escape(p)),
        &escape(upper),
        &escape(work),
        userxattr,
    ) + volatile;
    // Many layers with long names do not fit into one page of options: name them by descriptor instead. (From
    // Linux 6.5 layers can be given one by one, but older kernels are in use.)
    let mut open = Vec::new();
    let mut source = layer_use::source(lower)?;
    let options = if by_path.len() <= MAX_OPTIONS_BYTES {
        by_path
    } else {
        layer_use::add_names(&mut source, lower);
        let mut name = |path: &Path| -> io::Result<String> {
            let fd = open_path(path)?;
            let name = format!("/proc/self/fd/{}", fd.as_raw_fd());
            open.push(fd);
            Ok(name)
        };
        let lower = lower.iter().map(|p| name(p)).collect::<io::Result<Vec<_>>>()?;
        overlay_options(lower.into_iter(), &name(upper)?, &name(work)?, userxattr) + volatile
    };
    let options =
        std::ffi::CString::new(options).map_err(|_| crate::error::invalid("NUL in a layer's path"))?;
    rustix::mount::mount(source, at, "overlay", MountFlags::empty(), options.as_c_str())
        .context(|| format!("mount the overlay with upper directory {upper:?}"))
}

/// The option string; `lower` comes lowest first, the kernel wants the top one first.
fn overlay_options(
    lower: impl DoubleEndedIterator<Item = String>,
    upper: &str,
    work: &str,
    userxattr: bool,
) -> String {
    let lower: Vec<_> = lower.rev().collect();
    let mut options = format!("lowerdir={},upperdir={upper},workdir={work}", lower.join(":"));
    if userxattr {
        options.push_str(",userxattr");
    }
    options
}

/// Escapes a path for overlayfs, where `:` separates layers and `,` options.
fn escape(path: &Path) -> String {
    let mut escaped = String::new();
    for c in path.to_string_lossy().chars() {
        if matches!(c, ':' | ',' | '\\') {
            escaped.push('\\');
        }
        escaped.push(c);
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlay_layers_are_given_top_first_and_escaped() {
        let lower = ["/l/base", "/l/a:b"].map(|p| escape(Path::new(p)));
        assert_eq!(
            overlay_options(lower.into_iter(), "/u", "/w", true),
            "lowerdir=/l/a\\:b:/l/base,upperdir=/u,workdir=/w,userxattr"
        );
    }
}
