//! Creates the files of an archive in a new directory. No other process writes there, so a path that was
//! checked stays safe.

use std::{
    collections::HashSet,
    ffi::OsStr,
    fs::{self, File},
    io::{self, ErrorKind, Read},
    os::{
        fd::{AsRawFd as _, OwnedFd},
        unix::fs::{PermissionsExt as _, lchown, symlink},
    },
    path::{Component, Path, PathBuf},
};

use rustix::{
    fs::{AtFlags, CWD, FileType, Mode, OFlags, ResolveFlags, Timestamps, mknodat, openat2},
    io::Errno,
};
use skiff_mirror::xattr;
use skiff_protocol::volume::Lineage;
use tar::EntryType;

use super::{Member, Reader, Warnings, invalid};
use crate::{local::files::make_dir, walk::at};

/// The set-user-ID and set-group-ID bits.
const SET_IDS: u32 = 0o6000;

/// Creates `root` with the archive's files, and returns the origin that an export has named. `first` is the
/// member that the caller has read.
///
/// An owner, attribute or size that this node cannot store is an error, and so is an incomplete export,
/// unless there is a list of `losses`.
pub fn unpack(
    first: Option<Member>,
    mut archive: Reader<impl Read>,
    root: &Path,
    losses: Option<&mut Warnings>,
) -> io::Result<Option<(String, Lineage)>> {
    make_dir(root, 0o777)?;
    let mut tree = Tree {
        root: File::open(root)?.into(),
        losses,
    };
    let mut dirs = Vec::new();
    let mut origin = None;
    let mut next = first;
    while let Some(mut member) = next {
        origin = origin.or(member.origin.take());
        if member.marks_incomplete {
            let text =
                "the export has left out data; to import the rest, unpack it with tar and pack it again";
            tree.lose(&member, invalid(text))?;
        }
        let created = tree.create(&member, &mut archive);
        created.map_err(|error| at(&member.path, &error))?;
        if member.kind == EntryType::Directory {
            dirs.push(member);
        }
        next = archive.next()?;
    }
    // Directories get their attributes last, because creating their contents would change their times, and
    // pass on their default ACLs. In reverse order, each is finished before a directory above it moves.
    let mut finished = HashSet::new();
    for member in dirs.iter().rev() {
        if finished.insert(&member.path) {
            tree.finish(member).map_err(|error| at(&member.path, &error))?;
        }
    }
    Ok(origin)
}

struct Tree<'a> {
    root: OwnedFd,
    losses: Option<&'a mut Warnings>,
}

/// A name in an open directory.
struct Place {
    _dir: OwnedFd,
    /// A short path through that directory, so that no call resolves the ancestors again.
    path: PathBuf,
}

impl Place {
    fn new(dir: OwnedFd, name: &OsStr) -> Self {
        let path = Path::new(&format!("/proc/self/fd/{}", dir.as_raw_fd())).join(name);
        Self { _dir: dir, path }
    }
}

/// Returns the names in an archive's path.
fn names(path: &Path) -> io::Result<Vec<&OsStr>> {
    let mut names = Vec::new();
    for component in path.components() {
        match component {
            Component::CurDir => {}
            Component::Normal(name) => names.push(name),
            _ => return Err(invalid("the path is absolute or contains `..`")),
        }
    }
    Ok(names)
}

/// Opens the directory that `names` lead to from `start`, through no symlink.
fn open_dir(start: &OwnedFd, names: &[&OsStr]) -> io::Result<OwnedFd> {
    let path = if names.is_empty() {
        ".".into()
    } else {
        PathBuf::from_iter(names)
    };
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
    match openat2(start, path, flags, Mode::empty(), resolve) {
        Err(Errno::LOOP | Errno::NOTDIR) => Err(invalid("the path leads through a symlink or a file")),
        opened => Ok(opened?),
    }
}

impl Tree<'_> {
    /// Returns the place of an archive's path, and creates missing parents.
    fn resolve(&self, path: &Path) -> io::Result<Place> {
        let mut parents = names(path)?;
        let name = parents.pop().unwrap_or(OsStr::new("."));
        match open_dir(&self.root, &parents) {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            opened => return Ok(Place::new(opened?, name)),
        }
        let mut dir = self.root.try_clone()?;
        for parent in parents {
            match make_dir(&Place::new(dir.try_clone()?, parent).path, 0o755) {
                Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
                made => made?,
            }
            dir = open_dir(&dir, &[parent])?;
        }
        Ok(Place::new(dir, name))
    }

    /// Returns the error of a step that leaves a file incomplete, unless there is a list of losses.
    fn lose(&mut self, member: &Member, error: io::Error) -> io::Result<()> {
        let Some(losses) = &mut self.losses else {
            return Err(error);
        };
        losses.add(format!("{:?} is incomplete: {error}", member.path));
        Ok(())
    }

    /// Creates one entry. A later entry replaces an earlier one of the same name, but never a directory.
    fn create(&mut self, member: &Member, archive: &mut Reader<impl Read>) -> io::Result<()> {
        let place = self.resolve(&member.path)?;
        let path = &place.path;
        let kind = member.kind;
        match fs::symlink_metadata(path) {
            Ok(earlier) if earlier.is_dir() && kind == EntryType::Directory => return Ok(()),
            Ok(_) => fs::remove_file(path)?,
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
        match kind {
            EntryType::Directory => return fs::create_dir(path),
            EntryType::Link => {
                let first = self.resolve(&member.target)?;
                return match fs::hard_link(&first.path, path) {
                    Err(error) if error.kind() == ErrorKind::TooManyLinks => self.lose(member, error),
                    linked => linked,
                };
            }
            EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => {
                match archive.extract(File::create_new(path)?) {
                    // A seek beyond the filesystem's largest file is invalid.
                    Err(error)
                        if matches!(error.kind(), ErrorKind::FileTooLarge | ErrorKind::InvalidInput) =>
                    {
                        self.lose(member, error)?;
                    }
                    extracted => extracted?,
                }
            }
            EntryType::Symlink => symlink(&member.target, path)?,
            EntryType::Fifo => mknodat(CWD, path, FileType::Fifo, Mode::empty(), 0)?,
            _ if member.is_whiteout => mknodat(CWD, path, FileType::CharacterDevice, Mode::empty(), 0)?,
            _ => return Err(invalid("devices and unknown kinds of entry are not imported")),
        }
        self.set_attributes(path, member)
    }

    /// Moves a directory to its place if the archive has it elsewhere, and sets its attributes.
    fn finish(&mut self, member: &Member) -> io::Result<()> {
        let dir = Place::new(open_dir(&self.root, &names(&member.path)?)?, OsStr::new("."));
        if let Some(place) = &member.place {
            let from = self.resolve(&member.path)?;
            let to = self.resolve(place)?;
            // The rename replaces only this new directory. NFS has no `RENAME_NOREPLACE`.
            fs::create_dir(&to.path)?;
            fs::rename(&from.path, &to.path)?;
        }
        self.set_attributes(&dir.path, member)
    }

    fn set_attributes(&mut self, path: &Path, member: &Member) -> io::Result<()> {
        let mut mode = member.mode;
        let (uid, gid) = member.owner;
        // chown reads the largest id as "unchanged".
        let id = |id: u64| u32::try_from(id).ok().filter(|id| *id != u32::MAX);
        let changed = match (id(uid), id(gid)) {
            (Some(uid), Some(gid)) => lchown(path, Some(uid), Some(gid)),
            _ => Err(ErrorKind::InvalidInput.into()),
        };
        match changed {
            Err(error) if error.kind() == ErrorKind::InvalidInput => {
                let text = format!(
                    "the owner {uid}:{gid} is outside this user's ranges in /etc/subuid and /etc/subgid"
                );
                self.lose(member, invalid(&text))?;
                // The file stays root's.
                mode &= !SET_IDS;
            }
            changed => changed?,
        }
        // Attributes and the mode are set after the owner, whose change clears capabilities and the setuid
        // and setgid bits.
        if let Err(error) = xattr::replace(path, &member.xattrs) {
            self.lose(member, error).map_err(|error| {
                invalid(&format!(
                    "{error}; pass --no-xattrs to import without extended attributes"
                ))
            })?;
        }
        if member.kind != EntryType::Symlink {
            fs::set_permissions(path, fs::Permissions::from_mode(mode))?;
        }
        let times = Timestamps {
            last_access: member.mtime,
            last_modification: member.mtime,
        };
        Ok(rustix::fs::utimensat(
            CWD,
            path,
            &times,
            AtFlags::SYMLINK_NOFOLLOW,
        )?)
    }
}
