//! Explains why a container of a rootless node cannot use a folder, file or device of the host.
//!
//! In pods the node's user is UID 0, and every other UID is a subordinate one. So a container that runs with
//! the user's own number, as is usual elsewhere, is a stranger to the user's files. The files of all other
//! users of the host are *foreign*: no UID of a pod owns them, and no capability applies to them.

mod remedy;
#[cfg(test)]
mod tests;

use std::{
    fs::{self, Metadata},
    os::unix::fs::MetadataExt as _,
    path::{Component, Path, PathBuf},
};

use k8s_openapi::api::core::v1::Container;
use rustix::{
    fs::{Access, Mode, OFlags, access, getxattr, open},
    io::Errno,
};
use skiff_host_paths::{is_above_kubelet_paths, is_kernel_path};
use skiff_volume::{HostFile, HostIds, closed_folder};

use self::remedy::{Place, Places};
use super::{
    host_groups::{is_device, unmapped_id},
    user::User,
};

/// The bits of one class of a file's mode.
const READ: u32 = 0o4;
const WRITE: u32 = 0o2;
const SEARCH: u32 = 0o1;

/// A container, as far as its access to the host's files depends on it.
pub(super) struct Accessor<'a> {
    pub container: &'a Container,
    pub user: &'a User,
    /// Whether only one ID is mapped, so that every container runs as the node's user.
    pub single_id: bool,
}

/// The operation that a container is denied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Denial {
    /// It cannot write to a file of the node's user.
    WriteOwn,
    /// It cannot write to a foreign file.
    Write,
    /// Its sub-path is missing in a foreign folder, where the node cannot create it.
    Create,
    /// It cannot read a foreign file.
    Read,
    /// It can write to the file, but its `chown` will fail.
    ChangeOwner,
    /// It cannot open a foreign device.
    OpenDevice,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Folder,
    File,
    Device,
}

/// The permissions of a file, as the node's user namespace shows them.
#[derive(Clone, Copy, Debug)]
struct Permissions {
    kind: Kind,
    /// The owner, unless the file is foreign.
    owner: Option<u32>,
    /// The group, unless it is one of the host that pods lack.
    group: Option<u32>,
    mode: u32,
    /// The bits that an access control list gives to the container's user.
    listed: u32,
    /// Whether the kernel denies the wanted access to the node's user, with all of that user's groups.
    is_closed_to_node: bool,
}

/// Returns the reason and the message of a Warning for each of `files` that the container cannot use as it
/// asks to. `data_dir` is the agent's. Blocks.
pub(super) fn warnings(
    accessor: &Accessor<'_>,
    files: &[HostFile],
    data_dir: &Path,
) -> Vec<(&'static str, String)> {
    let warning = |file: &HostFile| {
        let location = Location::resolve(file)?;
        if let Some(closed) = closed_folder(&location.whole()) {
            let message = format!(
                "Container {} lacks its subPath of volume {:?}, because the node cannot {closed}",
                accessor.container.name, file.volume
            );
            return Some(("HostPathNotReadable", message));
        }
        let (path, denial) = inspect(accessor, file, location)?;
        let places = Places::read(data_dir);
        let place = match denial {
            Denial::Create => places.classify_as(&path, true),
            _ => places.classify(&path),
        };
        // Charts mount the system's folders for reading without saying so. A user other than root has no
        // more access to them on any other node.
        let is_usual = place == Place::System && accessor.user.uid != 0;
        if is_usual && matches!(denial, Denial::Read | Denial::Write) {
            return None;
        }
        let reason = match denial {
            Denial::OpenDevice => "DeviceAccess",
            Denial::Read => "HostPathNotReadable",
            _ => "HostPathNotWritable",
        };
        let ids = HostIds::read(accessor.user.uid, accessor.user.gid);
        let message = format!(
            "Container {} runs as UID {} and {}",
            accessor.container.name,
            accessor.user.uid,
            remedy::explain(denial, &file.volume, &path, place, ids)
        );
        Some((reason, message))
    };
    files.iter().filter_map(warning).collect()
}

/// The place of a container's file on the host.
struct Location {
    /// The resolved path of the file, or of the deepest folder above it that the node can find.
    found: PathBuf,
    /// The part of the sub-path that is missing or hidden below `found`.
    rest: Option<PathBuf>,
}

impl Location {
    /// Resolves a file. A path that cannot be resolved has no result, because mounting it reports the error.
    fn resolve(file: &HostFile) -> Option<Self> {
        let top = file.top.canonicalize().ok()?;
        let named: PathBuf = top.join(&file.sub_path).components().collect();
        let (above, found) = named
            .ancestors()
            .find_map(|path| Some((path, path.canonicalize().ok()?)))?;
        let rest = named.strip_prefix(above).ok()?;
        // A container can create symlinks in its volume. It must not learn of files outside it, and no
        // command may lead there.
        let next = rest.iter().next();
        let is_link = next.is_some_and(|name| found.join(name).is_symlink());
        let climbs = rest.components().any(|part| part == Component::ParentDir);
        if !found.starts_with(&top) || is_link || climbs {
            return None;
        }
        let rest = next.map(|_| rest.to_owned());
        Some(Self { found, rest })
    }

    fn whole(&self) -> PathBuf {
        match &self.rest {
            Some(rest) => self.found.join(rest),
            None => self.found.clone(),
        }
    }
}

/// Returns the operation that is denied at a location, and the path that a remedy must change.
fn inspect(accessor: &Accessor<'_>, file: &HostFile, location: Location) -> Option<(PathBuf, Denial)> {
    let path = &location.found;
    let metadata = fs::metadata(path).ok()?;
    let kind = kind_of(&metadata)?;
    // Monitors and log collectors mount these folders, and use only what everybody may.
    if kind != Kind::Device && (is_kernel_path(path) || is_above_kubelet_paths(path)) {
        return None;
    }
    // The node has failed to create a missing sub-path, for which it must write to the folder above.
    let is_missing = location.rest.is_some();
    let wanted = wanted_bits(kind, file.is_writable || is_missing);
    let permissions = Permissions::read(path, &metadata, kind, accessor.user, wanted);
    match decide(accessor, permissions, wanted, file.is_claim)? {
        // The folder above may hold the sub-paths of other pods, so it stays as it is.
        Denial::Write if is_missing => Some((location.whole(), Denial::Create)),
        denial => Some((location.found, denial)),
    }
}

fn kind_of(file: &Metadata) -> Option<Kind> {
    if file.is_dir() {
        Some(Kind::Folder)
    } else if file.is_file() {
        Some(Kind::File)
    } else {
        is_device(file).then_some(Kind::Device)
    }
}

fn wanted_bits(kind: Kind, writes: bool) -> u32 {
    match (kind, writes) {
        (Kind::Folder, true) => WRITE | SEARCH,
        (Kind::Folder, false) => READ | SEARCH,
        // A read-only mount does not keep a device from being written.
        (Kind::Device, _) | (Kind::File, true) => READ | WRITE,
        (Kind::File, false) => READ,
    }
}

/// Compares the permissions of a file with the bits that a container wants.
fn decide(accessor: &Accessor<'_>, file: Permissions, wanted: u32, is_claim: bool) -> Option<Denial> {
    let user = accessor.user;
    let grants = |bits: u32| bits & wanted == wanted;
    let is_in_group = file
        .group
        .is_some_and(|group| user.gid == group || user.groups.contains(&group));
    let class_bits = if is_in_group { file.mode >> 3 } else { file.mode };
    let is_granted = grants(class_bits) || grants(file.listed);
    let writes = wanted & WRITE != 0;
    // Only a pod's own hostPath gets the groups of the node's user. See `host_groups`.
    let lacks_groups = is_claim && grants(file.mode >> 3);
    let is_denied = file.owner.is_none() && !is_granted && (file.is_closed_to_node || lacks_groups);
    if file.kind == Kind::Device {
        // A device that everybody may read, such as `/dev/kmsg`, is mounted for that.
        return (is_denied && file.mode & READ == 0).then_some(Denial::OpenDevice);
    }
    if is_denied {
        return Some(if writes { Denial::Write } else { Denial::Read });
    }
    if !writes {
        return None;
    }
    if user.uid != 0 {
        let is_shut_out = file.owner == Some(0) && !is_granted && !accessor.single_id;
        return is_shut_out.then_some(Denial::WriteOwn);
    }
    // The kernel lets a capability apply to a file only if both its owner and its group are mapped.
    let is_unmapped = file.owner.is_none() || file.group.is_none();
    (is_unmapped && runs_chown(accessor.container)).then_some(Denial::ChangeOwner)
}

/// Returns whether a container's command names `chown`, as the init containers of many charts do.
fn runs_chown(container: &Container) -> bool {
    let arguments = container.command.iter().chain(&container.args).flatten();
    let mut words = arguments.flat_map(|argument| argument.split(|c: char| !c.is_ascii_alphanumeric()));
    words.any(|word| word == "chown")
}

impl Permissions {
    fn read(path: &Path, file: &Metadata, kind: Kind, user: &User, wanted: u32) -> Self {
        // An unmapped ID shows as that of `nobody`, which pods use too.
        let is_foreign = file.uid() == unmapped_id("uid") && (kind == Kind::Device || !acts_as_owner(path));
        let has_host_group = file.gid() == unmapped_id("gid") && (is_foreign || file.uid() == 0);
        Self {
            kind,
            owner: (!is_foreign).then_some(file.uid()),
            group: (!has_host_group).then_some(file.gid()),
            mode: file.mode(),
            listed: listed_bits(path, user.uid) & file.mode() >> 3,
            is_closed_to_node: access(path, Access::from_bits_truncate(wanted as _)) == Err(Errno::ACCESS),
        }
    }
}

/// Returns whether the agent has the rights of a file's owner, which `O_NOATIME` needs. Source: open(2).
fn acts_as_owner(path: &Path) -> bool {
    let flags = OFlags::NOATIME | OFlags::NONBLOCK | OFlags::NOFOLLOW | OFlags::NOCTTY | OFlags::CLOEXEC;
    !matches!(open(path, flags, Mode::empty()), Err(Errno::PERM | Errno::ACCESS))
}

/// Returns the bits of `uid` in a file's access control list, or none if the list cannot be read. Source:
/// Linux, `include/uapi/linux/posix_acl_xattr.h`.
fn listed_bits(path: &Path, uid: u32) -> u32 {
    const HEADER_BYTES: usize = 4;
    const NAMED_USER: u8 = 2;
    let mut list = [0_u8; 1024];
    let Ok(length) = getxattr(path, "system.posix_acl_access", &mut list) else {
        return 0;
    };
    let (entries, _) = list[HEADER_BYTES.min(length)..length].as_chunks::<8>();
    let own = entries
        .iter()
        .find(|entry| entry[0] == NAMED_USER && entry[4..] == uid.to_le_bytes());
    own.map_or(0, |entry| entry[2].into())
}
