//! Fills a volume from a tar archive. The archive is unpacked into a private directory beside the volume,
//! which takes the place of the volume's data in one rename, after the archive's end marker has been read and
//! the files are on disk.

use std::{
    fs::{self, File},
    io::{self, ErrorKind, Read},
    os::unix::fs::{PermissionsExt as _, lchown, symlink},
    path::{Component, Path, PathBuf},
};

use jiff::Timestamp;
use rustix::fs::{AtFlags, CWD, FileType, Mode, RenameFlags, Timestamps};
use skiff_mirror::xattr;
use skiff_protocol::volume::{Content, Id, Lineage};
use skiff_sys::tree;
use tar::EntryType;

use super::{
    Info, Staging, Store, StoreError, Volume,
    archive::{Member, Reader, invalid},
    files::{make_dir, sync_dir},
    lineage,
};
use crate::walk::at;

impl Store {
    /// Makes the archive's files the content of a volume, which is created if this node lacks it.
    ///
    /// # Errors
    /// Fails if the archive is damaged or unsafe, if the volume is in use or not provably this node's, or if
    /// it has files and `replace` is false. The volume is then unchanged.
    pub fn import(&self, name: &str, archive: impl Read, replace: bool) -> Result<Volume, StoreError> {
        self.import_from(name, Reader::new(archive), replace)
    }

    /// As [`Self::import`], but ignores extended attributes and ACLs.
    pub fn import_without_xattrs(
        &self,
        name: &str,
        archive: impl Read,
        replace: bool,
    ) -> Result<Volume, StoreError> {
        self.import_from(name, Reader::new(archive).without_xattrs(), replace)
    }

    fn import_from(
        &self,
        name: &str,
        mut archive: Reader<impl Read>,
        replace: bool,
    ) -> Result<Volume, StoreError> {
        let parent = match self.import_target(name, replace)? {
            Some(volume) => volume.dir.with_file_name(""),
            None => self.current_dir()?,
        };
        let staging = Staging::open(&parent, name)?;
        let data = staging.data();
        staging.clear()?;
        let result = archive
            .next()
            .and_then(|first| unpack(first, archive, &data))
            .and_then(|origin| Ok(rustix::fs::syncfs(&staging.lock).map(|()| origin)?))
            .map_err(StoreError::Archive)
            .and_then(|origin| {
                let exported = origin.filter(|(of, _)| of == name).map(|(_, lineage)| lineage);
                self.install(name, &data, exported, replace)
            });
        let removed = tree::remove(&staging.dir).map_err(StoreError::Remove);
        result.and_then(|volume| removed.map(|()| volume))
    }

    /// Returns the volume if it exists, after checking that its content may be replaced.
    fn import_target(&self, name: &str, replace: bool) -> Result<Option<Volume>, StoreError> {
        let found = self.find(name)?;
        let Some(volume) = &found else {
            return self.unavailable()?.pop().map_or(Ok(None), Err);
        };
        self.check_own(volume)?;
        self.check_unused(name)?;
        volume.check_replaceable()?;
        let is_empty = match fs::read_dir(volume.path()) {
            Ok(mut entries) => entries.next().is_none(),
            Err(error) => error.kind() == ErrorKind::NotFound,
        };
        if !is_empty && !replace {
            // This may be the retry of an import that was killed before its last step.
            Staging::remove_if_idle(&volume.dir.with_file_name(""), name);
            return Err(StoreError::NotEmpty(name.to_owned()));
        }
        Ok(found)
    }

    /// Moves `data` into the volume, and the volume's previous files to `data`.
    ///
    /// Files that replace others on purpose continue the volume's lineage. Otherwise they continue only their
    /// export, so that they overwrite no standby copy and expire no backup that was taken after that.
    fn install(
        &self,
        name: &str,
        data: &Path,
        exported: Option<Lineage>,
        replace: bool,
    ) -> Result<Volume, StoreError> {
        let _lock = self.lock()?;
        let id = Id(rand::random());
        let time = Timestamp::now();
        let lineage = exported.map_or(Lineage::new(id), |lineage| lineage.next(None, id).with_tenure(id));
        let content = Content { lineage, time };
        let Some(volume) = self.import_target(name, replace)? else {
            return self.create_locked(name, &Info::default(), |path| {
                lineage::write(&path.with_file_name(""), Some(&content))?;
                fs::rename(data, path)
            });
        };
        let path = volume.path();
        let has_files = path.try_exists().map_err(StoreError::io("inspect", &path))?;
        let is_continued = has_files && replace;
        // The lineage is written first, and claims nothing that the previous files lack, in case the process
        // is killed before the rename.
        if is_continued {
            volume.advance()?;
        } else {
            volume.set_content(Some(&Content {
                lineage: Lineage::new(id),
                time,
            }))?;
        }
        let flags = if has_files {
            RenameFlags::EXCHANGE
        } else {
            RenameFlags::empty()
        };
        rustix::fs::renameat_with(CWD, data, CWD, &path, flags)
            .map_err(|errno| StoreError::io("replace", &path)(errno.into()))?;
        sync_dir(&volume.dir)?;
        if !is_continued {
            volume.set_content(Some(&content))?;
        }
        Ok(volume)
    }
}

/// Creates `root` with the archive's files, and returns the origin that an export has named. No other process
/// writes there, so a path that was checked stays safe. `first` is the member that the caller has read.
pub(super) fn unpack(
    first: Option<Member>,
    mut archive: Reader<impl Read>,
    root: &Path,
) -> io::Result<Option<(String, Lineage)>> {
    make_dir(root, 0o777)?;
    let mut dirs = Vec::new();
    let mut origin = None;
    let mut next = first;
    while let Some(mut member) = next {
        origin = origin.or(member.origin.take());
        let name = member.path.clone();
        let unpacked = resolve(root, &name).and_then(|path| {
            create(root, &path, &member, &mut archive)?;
            match member.kind {
                // Directories get their attributes last, because creating their contents would change their
                // times, and pass on their default ACLs.
                EntryType::Directory => dirs.push((path, member)),
                EntryType::Link => {}
                _ => set_attributes(&path, &member)?,
            }
            Ok(())
        });
        unpacked.map_err(|error| at(&name, &error))?;
        next = archive.next()?;
    }
    dirs.iter().try_for_each(|(path, member)| {
        set_attributes(path, member).map_err(|error| at(&member.path, &error))
    })?;
    Ok(origin)
}

/// Returns the place of an archive's path below `root`, and creates missing parents. No parent may be a
/// symlink.
fn resolve(root: &Path, name: &Path) -> io::Result<PathBuf> {
    let mut path = root.to_owned();
    for component in name.components() {
        match component {
            Component::CurDir => continue,
            Component::Normal(_) => {}
            _ => return Err(invalid("the path is absolute or contains `..`")),
        }
        match fs::symlink_metadata(&path) {
            Ok(parent) if parent.is_dir() => {}
            Ok(_) => return Err(invalid("the path leads through a symlink or a file")),
            Err(error) if error.kind() == ErrorKind::NotFound => make_dir(&path, 0o755)?,
            Err(error) => return Err(error),
        }
        path.push(component);
    }
    Ok(path)
}

/// Creates one entry. A later entry replaces an earlier one of the same name, but never a directory.
fn create(root: &Path, path: &Path, member: &Member, archive: &mut Reader<impl Read>) -> io::Result<()> {
    let kind = member.kind;
    let target = &member.target;
    match fs::symlink_metadata(path) {
        Ok(earlier) if earlier.is_dir() && kind == EntryType::Directory => return Ok(()),
        Ok(_) => fs::remove_file(path)?,
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        Err(error) => return Err(error),
    }
    match kind {
        EntryType::Directory => fs::create_dir(path),
        EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => {
            archive.extract(File::create_new(path)?)
        }
        EntryType::Symlink => symlink(target, path),
        EntryType::Link => fs::hard_link(resolve(root, target)?, path),
        EntryType::Fifo => Ok(rustix::fs::mknodat(CWD, path, FileType::Fifo, Mode::empty(), 0)?),
        _ if member.is_whiteout => Ok(rustix::fs::mknodat(
            CWD,
            path,
            FileType::CharacterDevice,
            Mode::empty(),
            0,
        )?),
        _ => Err(invalid("devices and unknown kinds of entry are not imported")),
    }
}

fn set_attributes(path: &Path, member: &Member) -> io::Result<()> {
    let (uid, gid) = member.owner;
    let unmapped = || {
        invalid(&format!(
            "the owner {uid}:{gid} is outside this user's ranges in /etc/subuid and /etc/subgid"
        ))
    };
    // chown reads the largest id as "unchanged".
    let id = |id: u64| {
        u32::try_from(id)
            .ok()
            .filter(|id| *id != u32::MAX)
            .ok_or_else(unmapped)
    };
    match lchown(path, Some(id(uid)?), Some(id(gid)?)) {
        Err(error) if error.kind() == ErrorKind::InvalidInput => return Err(unmapped()),
        changed => changed?,
    }
    // Attributes and the mode are set after the owner, whose change clears capabilities and the setuid and
    // setgid bits.
    xattr::replace(path, &member.xattrs).map_err(|error| {
        invalid(&format!(
            "{error}; pass --no-xattrs to import without extended attributes"
        ))
    })?;
    if member.kind != EntryType::Symlink {
        fs::set_permissions(path, fs::Permissions::from_mode(member.mode))?;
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
