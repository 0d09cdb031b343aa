//! The mounts of an OCI configuration.

use std::{
    ffi::CStr,
    fs::File,
    io::{self, Write},
    ops::Range,
    os::fd::{AsFd, OwnedFd},
    path::{Component, Path},
};

use oci_spec::runtime::Mount;
use rustix::{
    fs::{AtFlags, FileType, Gid, Mode, OFlags, StatVfsMountFlags as Flags, Uid, XattrFlags},
    mount::{FsMountFlags, FsOpenFlags, MountAttrFlags},
};
use skiff_sys::{
    mount::{MOUNT_ATTR_RDONLY, MountAttr, mount_setattr},
    path::{Kind, make_in_root, open_in_root},
};

use super::{
    Depth, Root, attach, fd_path, open_tree,
    options::{Options, SUPERBLOCK},
    procfs::is_procfs,
    set_read_only, set_tree_propagation,
};
use crate::{
    error::{Context, Stage, invalid},
    lsm,
};

/// Types of mounts that are the same in every network namespace.
const LOCAL: &[&str] = &["bind", "none", "proc", "tmpfs", "devpts", "mqueue", "overlay"];

/// Returns the index from which all mounts lie below `/sys`, and so affect neither devices nor the masks in
/// `/proc`. Their content depends on the network namespace and the cgroup, which the creator is still setting
/// up.
pub(crate) fn below_sys(mounts: &[Mount]) -> usize {
    let below = |mount: &Mount| {
        let destination = mount.destination();
        destination.starts_with("/sys") && !destination.components().any(|c| c == Component::ParentDir)
    };
    mounts.len() - mounts.iter().rev().take_while(|mount| below(mount)).count()
}

/// Whether `/dev` is bound from elsewhere, usually the host. As in runc, nothing is then created in it,
/// because that, and replacing `ptmx`, would affect all its users.
pub(crate) fn bind_dev(mounts: &[Mount]) -> bool {
    mounts.iter().any(|mount| {
        let options = Options::parse(mount.options().as_deref().unwrap_or_default());
        let is_bind = options.bind || mount.typ().as_deref() == Some("bind");
        is_bind && !options.remount && is_dev(mount)
    })
}

/// Whether a mount in the container's `/dev` would propagate to the directory that it is bound from.
pub(crate) fn shares_dev(mounts: &[Mount]) -> bool {
    let dev = mounts.iter().filter(|mount| is_dev(mount));
    let mut options = dev.flat_map(|mount| mount.options().iter().flatten());
    bind_dev(mounts) && options.any(|option| matches!(option.as_str(), "shared" | "rshared"))
}

fn is_dev(mount: &Mount) -> bool {
    let destination = mount.destination().components();
    destination.eq(Path::new("/dev").components())
}

impl Root<'_> {
    /// Performs a range of the mount list. Relative bind sources start at `bundle`. `prepared` returns, by
    /// index, mounts that only need to be attached. New file systems get the SELinux `label`.
    pub fn mounts(
        &mut self,
        mounts: &[Mount],
        part: Range<usize>,
        bundle: &Path,
        label: Option<&str>,
        prepared: &mut dyn FnMut(usize) -> io::Result<Option<OwnedFd>>,
    ) -> io::Result<()> {
        let label = label.filter(|label| !label.is_empty() && lsm::active("selinux"));
        for (at, mount) in mounts.iter().enumerate().take(part.end).skip(part.start) {
            if !LOCAL.contains(&mount.typ().as_deref().unwrap_or("bind")) {
                self.enter_network()?;
            }
            let done = prepared(at).and_then(|tree| match (tree, self.sources.remove(&at)) {
                (Some(tree), _) => self.prepared(&tree, mount),
                (None, Some(tree)) => {
                    let options = Options::parse(mount.options().as_deref().unwrap_or_default());
                    self.place(&tree, mount.destination(), &options)
                }
                (None, None) => self.one(mount, bundle, label),
            });
            done.context(|| {
                let source = mount.source().as_deref().unwrap_or(Path::new(""));
                format!("error mounting {source:?} to rootfs at {:?}", mount.destination())
            })
            .map_err(|error| Stage::Mount.mark(error))?;
        }
        Ok(())
    }

    fn one(&mut self, mount: &Mount, bundle: &Path, label: Option<&str>) -> io::Result<()> {
        let mut options = Options::parse(mount.options().as_deref().unwrap_or_default());
        let destination = mount.destination();
        let fs_type = mount.typ().as_deref().unwrap_or("");
        if options.remount {
            let target = open_in_root(self.fd.as_fd(), destination, OFlags::PATH, Mode::empty())?;
            return change(&target, &options);
        }
        if options.bind || fs_type == "bind" {
            let source = bundle.join(
                mount
                    .source()
                    .as_ref()
                    .ok_or_else(|| invalid("a bind mount needs a source"))?,
            );
            return self.bind(&source, destination, &options);
        }
        match fs_type {
            "cgroup" | "cgroup2" => self.cgroup(destination, &options),
            "sysfs" => match self.file_system(fs_type, mount, &options) {
                // The network namespace belongs to another user namespace (hostNetwork without root): the
                // host's sysfs shows the same, and only all of it may be bound, because its submounts are
                // locked together.
                Err(e) if e.kind() == io::ErrorKind::PermissionDenied => {
                    let mut words = vec!["rbind".to_owned(), "rslave".to_owned()];
                    words.extend(mount.options().iter().flatten().map(|w| match w.as_str() {
                        "ro" => "rro".to_owned(),
                        other => other.to_owned(),
                    }));
                    self.notes.push(
                        "sysfs is bound from the host: it may not be mounted for this network namespace"
                            .into(),
                    );
                    self.bind(Path::new("/sys"), destination, &Options::parse(&words))
                }
                done => done,
            },
            "mqueue" => match self.file_system(fs_type, mount, &options) {
                Ok(()) => label.map_or(Ok(()), |label| self.label(destination, label)),
                // The IPC namespace is the host's.
                Err(e)
                    if e.kind() == io::ErrorKind::PermissionDenied && Path::new("/dev/mqueue").exists() =>
                {
                    self.bind(Path::new("/dev/mqueue"), destination, &options)
                }
                done => done,
            },
            "proc" => match self.file_system(fs_type, mount, &options) {
                // The PID namespace is the host's.
                Err(e) if e.kind() == io::ErrorKind::PermissionDenied && same_pid_namespace() => {
                    options.bind_recursive = true;
                    self.bind(Path::new("/proc"), destination, &options)
                }
                done => done,
            },
            "" => Err(invalid("a mount needs a type")),
            _ => {
                if let Some(label) = label {
                    options.data.push(format!("context={label}"));
                }
                self.file_system(fs_type, mount, &options)
            }
        }
    }

    /// Gives a mounted file system its SELinux label where it is not an option of the mount.
    fn label(&mut self, destination: &Path, label: &str) -> io::Result<()> {
        let mounted = open_in_root(self.fd.as_fd(), destination, OFlags::PATH, Mode::empty())?;
        let name = "security.selinux";
        let value = label.as_bytes();
        match rustix::fs::setxattr(fd_path(&mounted), name, value, XattrFlags::empty()) {
            // The file system was created with the namespace, and belongs to the namespace's creator.
            Err(e @ (rustix::io::Errno::PERM | rustix::io::Errno::ACCESS)) => {
                self.notes.push(format!("{destination:?} keeps its label: {e}"));
                Ok(())
            }
            done => done.context(|| format!("set the label {label:?}")),
        }
    }

    /// Attaches a mount that the creator has prepared. Such a mount is a peer of its source, so it is made a
    /// slave like the binds that are created here.
    fn prepared(&mut self, tree: &OwnedFd, mount: &Mount) -> io::Result<()> {
        let mut options = Options::parse(mount.options().as_deref().unwrap_or_default());
        set_tree_propagation(tree, libc::MS_SLAVE).context(|| "set mount propagation".into())?;
        if !self.own_devices {
            // Keep the source's restrictions: the kernel would let us clear them, because the mount was
            // created in the parent user namespace.
            options = options.adding_to(present_attributes(tree)?)?;
        }
        self.place(tree, mount.destination(), &options)
    }

    /// Binds `source` (host) to `destination` (container), whether or not `options` has `bind`.
    pub(super) fn bind(&mut self, source: &Path, destination: &Path, options: &Options) -> io::Result<()> {
        self.place(&bind_source(source, options)?, destination, options)
    }

    /// Attaches a mount of a directory or file, with the attributes asked for.
    fn place(&mut self, tree: &OwnedFd, destination: &Path, options: &Options) -> io::Result<()> {
        if !options.data.is_empty() {
            // File system options are no error here, because engines leave their own in the list (`z`,
            // `nocopy`, `volume-opt=…`).
            self.notes.push(format!(
                "ignored for {destination:?}, whose file system is mounted elsewhere: {}",
                options.data.join(", ")
            ));
        }
        let directory = super::is_directory(tree)?;
        if self.own_devices {
            change(tree, &options.replacing())?;
        } else {
            change(tree, options)?;
        }
        if destination == Path::new("/sys") && options.set & MOUNT_ATTR_RDONLY != 0 {
            // This is the host's /sys, whose submounts (the cgroups) must be read-only too.
            set_read_only(tree, Depth::Recursive).context(|| "make all of /sys read-only".into())?;
        }
        let kind = if directory { Kind::Directory } else { Kind::File };
        let target = self
            .target(destination, kind)
            .context(|| format!("create {destination:?} in the root file system"))?;
        self.check_target(&target, || is_procfs(tree))?;
        attach(tree, &target.fd)
    }

    /// Mounts a new instance of a file system.
    fn file_system(&mut self, fs_type: &str, mount: &Mount, options: &Options) -> io::Result<()> {
        let mut options = options.clone();
        if fs_type == "tmpfs" && !options.data.iter().any(|word| word.starts_with("mode=")) {
            // As in runc, inherit the mode of the existing directory (/tmp stays sticky). Without one, keep
            // the kernel's world-writable default.
            let before = open_in_root(self.fd.as_fd(), mount.destination(), OFlags::PATH, Mode::empty());
            if let Ok(before) = before {
                let mode = rustix::fs::fstat(&before)?.st_mode & 0o7777;
                options.data.push(format!("mode={mode:o}"));
            }
        }
        let target = if matches!(fs_type, "proc" | "sysfs") {
            self.plain_directory(mount.destination())?
        } else {
            self.target(mount.destination(), Kind::Directory)?
        };
        let options = &options;
        let allowed = self.check_target(&target, || Ok(fs_type == "proc"));
        // On failure, the slow path reports the precise error.
        if allowed.is_ok() && mount_in_one(fs_type, mount.source().as_deref(), options, &target.fd).is_ok() {
            return Ok(());
        }
        let tree = match new_file_system(fs_type, mount.source().as_deref(), options) {
            // `gid=5` of devpts needs a group 5, which a user namespace with one id lacks.
            Err(e) if fs_type == "devpts" && e.raw_os_error() == Some(libc::EINVAL) => {
                let mut without = options.clone();
                without.data.retain(|word| !word.starts_with("gid="));
                self.notes
                    .push("terminals belong to the user's group: group 5 is not mapped".into());
                new_file_system(fs_type, mount.source().as_deref(), &without)
            }
            done => done,
        }?;
        allowed?;
        if options.copy_up {
            copy_up(&target.fd, &tree)?;
        }
        let mut options = options.clone();
        if is_dev(mount) && options.set & MOUNT_ATTR_RDONLY != 0 {
            // `/dev` becomes read-only later, because the devices have to be created first.
            options.set &= !MOUNT_ATTR_RDONLY;
            self.readonly_dev = true;
        }
        change(&tree, &options.remaining_changes())?;
        attach(&tree, &target.fd)
    }

    /// A new tmpfs at a path of the container.
    pub(super) fn tmpfs(&mut self, destination: &Path, options: &Options) -> io::Result<OwnedFd> {
        let target = make_in_root(self.fd.as_fd(), destination, Kind::Directory)?;
        mount_in_one("tmpfs", Some(Path::new("tmpfs")), options, &target)?;
        open_in_root(self.fd.as_fd(), destination, OFlags::PATH, Mode::empty())
    }
}

/// Returns the attributes of a mount, not counting a read-only superblock.
fn present_attributes(tree: &OwnedFd) -> io::Result<u64> {
    use skiff_sys::mount as attr;
    let flags = || Ok::<_, io::Error>(rustix::fs::fstatvfs(tree)?.f_flag);
    let mut found = flags()?;
    if found.contains(Flags::RDONLY) {
        // statvfs reports RDONLY for both, so clear the mount's flag briefly to tell them apart. No other
        // process has this mount.
        let own = |set, clear| {
            let change = MountAttr {
                set,
                clear,
                ..Default::default()
            };
            mount_setattr(tree.as_fd(), &change)
        };
        match own(0, MOUNT_ATTR_RDONLY) {
            Err(e) if e.raw_os_error() == Some(libc::EPERM) => (),
            done => {
                done?;
                if flags()?.contains(Flags::RDONLY) {
                    found.remove(Flags::RDONLY);
                } else {
                    own(MOUNT_ATTR_RDONLY, 0)?;
                }
            }
        }
    }
    let names = [
        (Flags::RDONLY, MOUNT_ATTR_RDONLY),
        (Flags::NOSUID, attr::MOUNT_ATTR_NOSUID),
        (Flags::NODEV, attr::MOUNT_ATTR_NODEV),
        (Flags::NOEXEC, attr::MOUNT_ATTR_NOEXEC),
        (Flags::NOATIME, attr::MOUNT_ATTR_NOATIME),
        (Flags::NODIRATIME, attr::MOUNT_ATTR_NODIRATIME),
        // Source: Linux, include/linux/statfs.h, ST_NOSYMFOLLOW.
        (Flags::from_bits_retain(0x2000), attr::MOUNT_ATTR_NOSYMFOLLOW),
    ];
    let mut set = 0;
    for (_, attribute) in names.iter().filter(|(flag, _)| found.contains(*flag)) {
        set |= attribute;
    }
    if !found.intersects(Flags::NOATIME | Flags::RELATIME) {
        set |= attr::MOUNT_ATTR_STRICTATIME;
    }
    Ok(set)
}

/// Returns a detached copy of a bind source.
pub(super) fn bind_source(source: &Path, options: &Options) -> io::Result<OwnedFd> {
    match open_tree(source, options.bind_depth()) {
        // In a user namespace, submounts are locked to their parent, so it can only be copied recursively.
        Err(e) if e.raw_os_error() == Some(libc::EINVAL) && !options.bind_recursive => {
            open_tree(source, Depth::Recursive)
        }
        done => done,
    }
    .context(|| format!("open {source:?}"))
}

/// Mounts a new file system with one system call, where [`new_file_system`] and what follows it take ten.
///
/// # Errors
/// Any error from the kernel, and `Unsupported` for options that one call cannot express.
pub(super) fn mount_in_one(
    fs_type: &str,
    source: Option<&Path>,
    options: &Options,
    target: &OwnedFd,
) -> io::Result<()> {
    let is_escaped = |word: &String| word.contains('\\');
    if options.data.iter().any(is_escaped) {
        return Err(io::ErrorKind::Unsupported.into());
    }
    let flags = options.as_flags().ok_or(io::ErrorKind::Unsupported)?;
    // The kernel copies a whole page, whatever the length. On the heap, much of that would be untouched
    // memory.
    let mut page = [0; 4096];
    let mut rest = &mut page[..4095];
    for (at, word) in options.data.iter().enumerate() {
        rest.write_all(if at == 0 { b"" } else { b"," })?;
        rest.write_all(word.as_bytes())?;
    }
    let data = CStr::from_bytes_until_nul(&page).map_err(io::Error::other)?;
    let source = source.unwrap_or(Path::new("none"));
    Ok(rustix::mount::mount(
        source,
        fd_path(target),
        fs_type,
        flags,
        data,
    )?)
}

/// A detached mount of a new file system.
pub(super) fn new_file_system(
    fs_type: &str,
    source: Option<&Path>,
    options: &Options,
) -> io::Result<OwnedFd> {
    let fs = rustix::mount::fsopen(fs_type, FsOpenFlags::FSOPEN_CLOEXEC)
        .context(|| format!("open a file system of type {fs_type:?}"))?;
    if let Some(source) = source {
        rustix::mount::fsconfig_set_string(&fs, "source", source)?;
        // A read-only disk is still written to (its journal is replayed) unless the superblock is read-only.
        // Diskless file systems may be shared or populated first, so only their mount is read-only.
        let is_disk =
            |found: rustix::fs::Stat| FileType::from_raw_mode(found.st_mode) == FileType::BlockDevice;
        if options.set & MOUNT_ATTR_RDONLY != 0 && rustix::fs::stat(source).is_ok_and(is_disk) {
            rustix::mount::fsconfig_set_flag(&fs, "ro")?;
        }
    }
    // The new mount API has no option for these two: counting changes for other readers of the disk, and
    // silencing the kernel log.
    let asked = options.superblock & !(libc::MS_I_VERSION | libc::MS_SILENT);
    for (word, ..) in SUPERBLOCK.iter().filter(|(.., flag)| asked & flag != 0) {
        rustix::mount::fsconfig_set_flag(&fs, *word)?;
    }
    for word in &options.data {
        let done = match word.split_once('=') {
            Some((key, value)) => rustix::mount::fsconfig_set_string(&fs, key, value),
            // Every devpts is an instance of its own since Linux 4.7.
            None if word == "newinstance" => Ok(()),
            None => rustix::mount::fsconfig_set_flag(&fs, word.as_str()),
        };
        done.map_err(io::Error::from)
            .map_err(|e| refused(e, fs_type, word))?;
    }
    rustix::mount::fsconfig_create(&fs)?;
    let attributes = MountAttrFlags::from_bits_retain(options.initial_attributes() as u32);
    Ok(rustix::mount::fsmount(
        &fs,
        FsMountFlags::FSMOUNT_CLOEXEC,
        attributes,
    )?)
}

/// Keeps the error number (callers look at it) unless the file system does not know the option at all.
fn refused(e: io::Error, fs_type: &str, word: &str) -> io::Error {
    if fs_type == "devpts" {
        e
    } else {
        io::Error::new(e.kind(), format!("option {word:?} of {fs_type}: {e}"))
    }
}

/// Applies attributes and propagation to a mount.
pub(super) fn change(mount: &OwnedFd, options: &Options) -> io::Result<()> {
    attributes(mount, options.set, options.clear, Depth::Single).context(|| "set mount attributes".into())?;
    attributes(
        mount,
        options.set_recursive,
        options.clear_recursive,
        Depth::Recursive,
    )
    .context(|| "set mount attributes recursively".into())?;
    for p in &options.propagation {
        let propagate = MountAttr {
            propagation: p.kind,
            recursive: p.recursive,
            ..Default::default()
        };
        mount_setattr(mount.as_fd(), &propagate).context(|| "set mount propagation".into())?;
    }
    Ok(())
}

/// Sets and clears attributes of a mount, and of all below it.
pub(super) fn attributes(mount: &OwnedFd, set: u64, clear: u64, depth: Depth) -> io::Result<()> {
    let recursive = depth == Depth::Recursive;
    if set | clear == 0 {
        return Ok(());
    }
    let both = MountAttr {
        set,
        clear,
        recursive,
        ..Default::default()
    };
    match mount_setattr(mount.as_fd(), &both) {
        // A user namespace cannot clear attributes that its parent has set (a read-only file system stays
        // read-only despite `rw`). Still set the additional ones.
        Err(e) if e.raw_os_error() == Some(libc::EPERM) && clear != 0 => {
            let more = MountAttr {
                set: set & !skiff_sys::mount::MOUNT_ATTR__ATIME,
                recursive,
                ..Default::default()
            };
            mount_setattr(mount.as_fd(), &more)
        }
        done => done,
    }
}

/// Copies a directory's regular files, directories and links into a new tmpfs, with modes and owners. Others
/// may write to the directory meanwhile, so each entry is opened once, without following links, and inspected
/// through its file descriptor.
fn copy_up(from: &OwnedFd, to: &OwnedFd) -> io::Result<()> {
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    for name in skiff_sys::file::names(fd_path(from))? {
        let entry = rustix::fs::openat(from, &name, flags, Mode::empty())?;
        let found = rustix::fs::fstat(&entry)?;
        let mode = Mode::from_raw_mode(found.st_mode);
        let kind = FileType::from_raw_mode(found.st_mode);
        match kind {
            FileType::Directory => {
                rustix::fs::mkdirat(to, &name, Mode::RWXU)?;
                copy_up(&entry, &rustix::fs::openat(to, &name, flags, Mode::empty())?)?;
            }
            FileType::Symlink => {
                let target = rustix::fs::readlinkat(&entry, "", Vec::new())?;
                rustix::fs::symlinkat(target, to, &name)?;
            }
            FileType::RegularFile => {
                let new = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
                let new = rustix::fs::openat(to, &name, new, Mode::RWXU)?;
                io::copy(&mut File::open(fd_path(&entry))?, &mut File::from(new))?;
            }
            _ => continue,
        }
        let owner = (Uid::from_raw(found.st_uid), Gid::from_raw(found.st_gid));
        match rustix::fs::chownat(to, &name, Some(owner.0), Some(owner.1), AtFlags::SYMLINK_NOFOLLOW) {
            // The owner is not mapped in the user namespace.
            Err(rustix::io::Errno::PERM | rustix::io::Errno::INVAL) => (),
            done => done?,
        }
        if kind != FileType::Symlink {
            // The chmod comes after the chown, which clears set-user-ID bits.
            rustix::fs::chmodat(to, &name, mode, AtFlags::empty())?;
        }
    }
    Ok(())
}

fn same_pid_namespace() -> bool {
    let own = std::fs::read_link("/proc/self/ns/pid");
    let first = std::fs::read_link("/proc/1/ns/pid");
    // If we may not inspect PID 1, it is not ours, so we are not in a namespace of our own.
    match (own, first) {
        (Ok(own), Ok(first)) => own == first,
        _ => rustix::process::getpid().as_raw_nonzero().get() != 1,
    }
}
