//! Brings a volume back from its export in a backup of the cluster. Unlike an import, this replaces no file,
//! and keeps the export's lineage, so that every later copy of the volume covers the result.

use std::{fs, io::Read, path::Path};

use jiff::Timestamp;
use skiff_protocol::volume::{Content, Id, Lineage};

use super::{
    CopyKind, Info, Role, Staging, Store, StoreError, Volume,
    archive::{Reader, Warnings, unpack::unpack},
    copies::copy_name,
    files::sync_dir,
    lineage,
};

/// The outcome of [`Store::restore`].
#[derive(Debug)]
pub enum Restored {
    /// The node lacked the volume's files, and now has those of the export.
    Installed,
    /// The node has every write of the export already. Nothing was changed.
    Kept,
    /// The volume has other files, so those of the export are in this copy beside it.
    SetAside(Volume),
}

impl Store {
    /// Restores the volume `name` from an export that was made at `time`, of a volume with the description
    /// `info`. Safe to repeat. After [`Restored::Kept`], most of the archive is unread.
    ///
    /// The export may be from a node that can store owners, attributes or sizes which this one cannot. Each
    /// such loss goes to `warn`, because one file must not keep a cluster from being restored.
    ///
    /// # Errors
    /// Fails if the archive is damaged or unsafe, or if the volume may be on a disk that is not mounted. No
    /// volume is changed then.
    pub fn restore(
        &self,
        name: &str,
        info: &Info,
        time: Timestamp,
        archive: impl Read,
        warn: impl FnMut(String),
    ) -> Result<Restored, StoreError> {
        let mut archive = Reader::new(archive);
        let mut first = archive.next().map_err(StoreError::Archive)?;
        let origin = first.as_mut().and_then(|member| member.origin.take());
        let exported = origin
            .filter(|(volume, _)| volume == name)
            .map(|(_, lineage)| lineage);
        fs::create_dir_all(&self.data_dir).map_err(StoreError::io("create", &self.data_dir))?;
        let staging = match self.find(name)? {
            Some(volume) if volume.lineage()?.is_none() => {
                Staging::open(&volume.dir.with_file_name(""), name)?
            }
            Some(volume) if self.has_writes(name, exported.as_ref())? => {
                // This may be the retry of a restore that was killed before its last step.
                Staging::remove_if_idle(&volume.dir.with_file_name(""), name);
                return Ok(Restored::Kept);
            }
            Some(_) => self.stage(name)?,
            None => match self.unavailable()?.pop() {
                Some(error) => return Err(error),
                None => self.stage(name)?,
            },
        };
        staging.clear()?;
        let id = Id(rand::random());
        let lineage = exported.map_or(Lineage::new(id), |lineage| lineage.with_incarnation(id));
        let data = staging.data();
        let mut losses = Warnings::default();
        let result = unpack(first, archive, &data, Some(&mut losses))
            .and_then(|_| Ok(rustix::fs::syncfs(&staging.lock)?))
            .map_err(StoreError::Archive)
            .and_then(|()| {
                // Incomplete files continue no other copy.
                let lineage = if losses.is_empty() {
                    lineage
                } else {
                    Lineage::new(id)
                };
                self.place(name, info, &Content { lineage, time }, &data)
            });
        losses.into_lines().into_iter().for_each(warn);
        let removed = staging.remove();
        result.and_then(|restored| removed.map(|()| restored))
    }

    /// Returns whether the volume, or a copy that was set aside, has every write of an export.
    fn has_writes(&self, name: &str, exported: Option<&Lineage>) -> Result<bool, StoreError> {
        let Some(exported) = exported else {
            return Ok(false);
        };
        for found in self.list()? {
            if found.volume_name() == name
                && !found.is_updated()
                && let Some(content) = found.held(Role::Owner, u64::MAX)?.content
                && content.lineage.covers(exported)
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Moves the complete files in `data` into the volume if it has none, and otherwise into a copy.
    fn place(&self, name: &str, info: &Info, content: &Content, data: &Path) -> Result<Restored, StoreError> {
        let _lock = self.lock()?;
        let info = Info {
            is_left_over: false,
            ..info.clone()
        };
        let create = |name: &str| {
            self.create_locked(name, &info, |path| {
                lineage::write(&path.with_file_name(""), Some(content))?;
                fs::rename(data, path)
            })
        };
        let Some(volume) = self.find(name)? else {
            return create(name).map(|_| Restored::Installed);
        };
        if volume.lineage()?.is_some() {
            return create(&copy_name(name, CopyKind::Aside, Id(rand::random()))).map(Restored::SetAside);
        }
        self.check_own(&volume)?;
        self.check_unused(name)?;
        // A lineage counts only together with files, so it may be written first.
        volume.set_content(Some(content))?;
        fs::rename(data, volume.path()).map_err(StoreError::io("restore", &volume.path()))?;
        sync_dir(&volume.dir)?;
        Ok(Restored::Installed)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use super::*;
    use crate::local::tests::{NAME, filled};

    fn export(store: &Store, volume: &Volume) -> Vec<u8> {
        let mut archive = Vec::new();
        store.export(volume, &mut archive).unwrap();
        archive
    }

    fn restore(store: &Store, archive: &[u8]) -> Result<Restored, StoreError> {
        let info = Info {
            claim: "default/data".into(),
            ..Info::default()
        };
        store.restore(NAME, &info, Timestamp::now(), archive, |loss| panic!("{loss}"))
    }

    fn read(volume: &Volume) -> String {
        fs::read_to_string(volume.path().join("file")).unwrap()
    }

    fn change(volume: &Volume) {
        volume.advance().unwrap();
        fs::write(volume.path().join("file"), "new").unwrap();
    }

    #[test]
    fn newer_files_stay_and_lost_ones_come_back_with_a_lineage_that_later_copies_cover() {
        let (_dir, store, volume) = filled();
        let archive = export(&store, &volume);
        change(&volume);
        let later = volume.lineage().unwrap().unwrap();
        assert!(matches!(restore(&store, &archive), Ok(Restored::Kept)));
        assert_eq!(read(&volume), "new");
        for lost in [volume.path(), volume.dir.clone(), store.data_dir.clone()] {
            skiff_sys::tree::remove(lost).unwrap();
            assert!(matches!(restore(&store, &archive), Ok(Restored::Installed)));
            assert!(matches!(restore(&store, &archive), Ok(Restored::Kept)));
            assert_eq!(read(&volume), "old");
            let restored = volume.lineage().unwrap().unwrap();
            assert!(later.covers(&restored) && !restored.covers(&later));
        }
        assert_eq!(volume.info().unwrap().claim, "default/data");
    }

    #[test]
    fn an_export_with_writes_that_the_volume_lacks_is_set_aside_once() {
        let (_dir, store, volume) = filled();
        let earlier = export(&store, &volume);
        change(&volume);
        let later = export(&store, &volume);
        skiff_sys::tree::remove(&volume.dir).unwrap();
        restore(&store, &earlier).unwrap();
        let Ok(Restored::SetAside(copy)) = restore(&store, &later) else {
            panic!("the export was not set aside");
        };
        assert_eq!((read(&volume), read(&copy)), ("old".into(), "new".into()));
        assert!(matches!(restore(&store, &later), Ok(Restored::Kept)));
        assert_eq!(store.list().unwrap().len(), 2);
    }

    #[test]
    fn an_owner_or_attribute_that_this_node_cannot_store_does_not_fail_a_restore() {
        let (_dir, store, _) = filled();
        let mut builder = tar::Builder::new(Vec::new());
        let records = [
            ("uid", &b"99999999999"[..]),
            ("SCHILY.xattr.system.unknown", b"1"),
        ];
        builder.append_pax_extensions(records).unwrap();
        let mut header = tar::Header::new_ustar();
        header.set_mode(0o4750);
        header.set_size(3);
        builder.append_data(&mut header, "file", &b"new"[..]).unwrap();
        let archive = builder.into_inner().unwrap();
        store.import("pvc-2", &archive[..], true).unwrap_err();
        let mut losses = Vec::new();
        let warn = |loss| losses.push(loss);
        store
            .restore("pvc-2", &Info::default(), Timestamp::now(), &archive[..], warn)
            .unwrap();
        assert!(
            matches!(&losses[..], [owner, attribute] if owner.contains("99999999999") && attribute.contains("system.unknown"))
        );
        let volume = store.find("pvc-2").unwrap().unwrap();
        let mode = fs::metadata(volume.path().join("file")).unwrap().mode();
        assert_eq!((read(&volume), mode & 0o7777), ("new".into(), 0o750));
    }

    #[test]
    fn an_interrupted_restore_leaves_no_volume_and_can_be_repeated() {
        let (_dir, store, volume) = filled();
        let archive = export(&store, &volume);
        skiff_sys::tree::remove(&volume.dir).unwrap();
        for length in (0..archive.len() - 512).step_by(512) {
            restore(&store, &archive[..length]).unwrap_err();
            assert!(store.list().unwrap().is_empty(), "{length}");
        }
        // A killed process leaves its staged files.
        let staged = store.stage(NAME).unwrap().data();
        fs::create_dir(&staged).unwrap();
        fs::write(staged.join("stale"), "").unwrap();
        restore(&store, &archive).unwrap();
        assert_eq!(fs::read_dir(volume.path()).unwrap().count(), 1);
        assert_eq!(read(&volume), "old");
    }
}
