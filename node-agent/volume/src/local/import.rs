//! Fills a volume from a tar archive. The archive is unpacked into a private directory beside the volume, which takes the place of
//! the volume's data in one rename, after the archive's end marker has been read and the files are on disk.

use std::{
    fs::{self, File},
    io::{self, ErrorKind, Read},
    os::unix::fs::{DirBuilderExt as _, PermissionsExt as _, lchown, symlink},
    path::{Component, Path, PathBuf},
};

use rustix::fs::{AtFlags, CWD, FileType, Mode, RenameFlags, Timespec, Timestamps};
use skiff_sys::tree;
use tar::{Archive, EntryType, Header};

use super::{
    Info, Store, StoreError, Volume,
    files::{make_dir, sync_dir},
    store::{DATA, IMPORTED},
};
use crate::walk::at;

impl Store {
    /// Makes the archive's files the content of a volume, which is created if this node lacks it.
    ///
    /// # Errors
    /// If the archive is damaged or unsafe, the volume is in use or not provably this node's, or it has files and `replace` is
    /// false. The volume is then unchanged.
    pub fn import(&self, name: &str, archive: impl Read, replace: bool) -> Result<Volume, StoreError> {
        let parent = match self.import_target(name, replace)? {
            Some(volume) => volume.dir.with_file_name(""),
            None => self.current_dir()?,
        };
        let staging = parent.join(format!("{IMPORTED}{name}"));
        let created = fs::DirBuilder::new().recursive(true).mode(0o700).create(&staging);
        let dir = created
            .and_then(|()| File::open(&staging))
            .map_err(StoreError::io("create", &staging))?;
        dir.try_lock()
            .map_err(|_| StoreError::Importing(name.to_owned()))?;
        let data = staging.join(DATA);
        tree::remove(&data).map_err(StoreError::Remove)?;
        let result = unpack(archive, &data)
            .and_then(|()| Ok(rustix::fs::syncfs(&dir)?))
            .map_err(StoreError::Archive)
            .and_then(|()| self.install(name, &data, replace));
        let removed = tree::remove(&staging).map_err(StoreError::Remove);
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
            return Err(StoreError::NotEmpty(name.to_owned()));
        }
        Ok(found)
    }

    /// Moves `data` into the volume, and the volume's previous files to `data`.
    fn install(&self, name: &str, data: &Path, replace: bool) -> Result<Volume, StoreError> {
        let _lock = self.lock()?;
        let Some(volume) = self.import_target(name, replace)? else {
            return self.create_locked(name, &Info::default(), |path| fs::rename(data, path));
        };
        let path = volume.path();
        let flags = if path.exists() {
            RenameFlags::EXCHANGE
        } else {
            RenameFlags::empty()
        };
        rustix::fs::renameat_with(CWD, data, CWD, &path, flags)
            .map_err(|errno| StoreError::io("replace", &path)(errno.into()))?;
        sync_dir(&volume.dir)?;
        Ok(volume)
    }
}

/// Creates `root` with the archive's files. No other process writes there, so a path that was checked stays safe.
fn unpack(input: impl Read, root: &Path) -> io::Result<()> {
    make_dir(root, 0o777)?;
    let mut archive = Archive::new(input);
    let mut dirs = Vec::new();
    for entry in archive.entries()? {
        let mut entry = entry?;
        let (name, header) = (entry.path()?.into_owned(), entry.header().clone());
        if header.entry_type() == EntryType::XGlobalHeader {
            continue;
        }
        let unpacked = resolve(root, &name).and_then(|path| {
            create(root, &path, &mut entry)?;
            match header.entry_type() {
                // Creating their contents would change their times.
                EntryType::Directory => dirs.push((path, header)),
                EntryType::Link => {}
                _ => set_attributes(&path, &header)?,
            }
            Ok(())
        });
        unpacked.map_err(|error| at(&name, &error))?;
    }
    // The parser also stops without an error where the input ends between two entries. A whole archive has a second zero block.
    let (mut input, mut block) = (archive.into_inner(), [1; 512]);
    match input.read_exact(&mut block) {
        Err(error) if error.kind() != ErrorKind::UnexpectedEof => return Err(error),
        Ok(()) if block == [0; 512] => {}
        _ => {
            return Err(invalid(
                "the end marker is missing, so the archive is truncated or damaged",
            ));
        }
    }
    // The writer of a pipe must not fail on its padding.
    io::copy(&mut input, &mut io::sink())?;
    dirs.iter().try_for_each(|(path, header)| {
        set_attributes(path, header).map_err(|error| at(path.strip_prefix(root).unwrap_or(path), &error))
    })
}

/// Returns the place of an archive's path below `root`, and creates missing parents. No parent may be a symlink.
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
            Err(_) => make_dir(&path, 0o755)?,
        }
        path.push(component);
    }
    Ok(path)
}

/// Creates one entry. A later entry replaces an earlier one of the same name, but never a directory.
fn create(root: &Path, path: &Path, entry: &mut tar::Entry<'_, impl Read>) -> io::Result<()> {
    let kind = entry.header().entry_type();
    // The parser would return such a file's map of holes as content, under a made-up name.
    let mut records = entry.pax_extensions()?.into_iter().flatten().flatten();
    if records.any(|record| record.key_bytes().starts_with(b"GNU.sparse.")) {
        return Err(invalid(
            "sparse files in pax format are not imported; create the archive with `tar --format=gnu`",
        ));
    }
    match fs::symlink_metadata(path) {
        Ok(earlier) if earlier.is_dir() && kind == EntryType::Directory => return Ok(()),
        Ok(_) => fs::remove_file(path)?,
        Err(_) => {}
    }
    let target = entry.link_name()?.unwrap_or_default().into_owned();
    match kind {
        EntryType::Directory => fs::create_dir(path),
        EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => {
            io::copy(entry, &mut File::create_new(path)?).map(drop)
        }
        EntryType::Symlink => symlink(target, path),
        EntryType::Link => fs::hard_link(resolve(root, &target)?, path),
        EntryType::Fifo => Ok(rustix::fs::mknodat(CWD, path, FileType::Fifo, Mode::empty(), 0)?),
        _ => Err(invalid("devices and unknown kinds of entry are not imported")),
    }
}

fn set_attributes(path: &Path, header: &Header) -> io::Result<()> {
    let (uid, gid) = (header.uid()?, header.gid()?);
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
    // After the owner, whose change clears the setuid and setgid bits.
    if header.entry_type() != EntryType::Symlink {
        fs::set_permissions(path, fs::Permissions::from_mode(header.mode()? & 0o7777))?;
    }
    let time = Timespec {
        tv_sec: header.mtime()?.try_into().unwrap_or(0),
        tv_nsec: 0,
    };
    let times = Timestamps {
        last_access: time,
        last_modification: time,
    };
    Ok(rustix::fs::utimensat(
        CWD,
        path,
        &times,
        AtFlags::SYMLINK_NOFOLLOW,
    )?)
}

fn invalid(message: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, message)
}
