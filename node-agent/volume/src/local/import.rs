//! Fills a volume from a tar archive. The archive is unpacked into a private directory beside the volume,
//! which takes the place of the volume's data in one rename, after the archive's end marker has been read and
//! the files are on disk.

use std::{
    fs,
    io::{ErrorKind, Read},
    path::Path,
};

use jiff::Timestamp;
use rustix::fs::{CWD, RenameFlags};
use skiff_protocol::volume::{Content, Id, Lineage};
use skiff_sys::tree;

use super::{
    Info, Staging, Store, StoreError, Volume,
    archive::{Reader, unpack::unpack},
    files::sync_dir,
    lineage,
};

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
            .and_then(|first| unpack(first, archive, &data, None))
            .and_then(|origin| Ok(rustix::fs::syncfs(&staging.lock).map(|()| origin)?))
            .map_err(StoreError::Archive)
            .and_then(|origin| {
                let exported = origin
                    .filter(|(volume, _)| volume == name)
                    .map(|(_, lineage)| lineage);
                self.install(name, &data, exported, replace)
            });
        let removed = tree::remove(&staging.dir).map_err(StoreError::Remove);
        result.and_then(|volume| removed.map(|()| volume))
    }

    /// Returns the volume if it exists, after checking that its content may be replaced.
    ///
    /// An import checks before it unpacks, and again under the lock at the rename, because a pod may have
    /// started meanwhile.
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
        let lineage = exported.map_or(Lineage::new(id), |lineage| {
            lineage.next(None, id).with_incarnation(id)
        });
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
