//! Writes a volume as an archive that names its lineage.

use std::{io::Write, path::PathBuf};

use skiff_protocol::volume::Lineage;

use super::{
    Info, Role, Store, StoreError, Volume,
    archive::{ArchiveSummary, BLOCK, pax, writer},
};

/// The last bytes of an archive. An import refuses one that lacks them.
pub const END_MARKER: [u8; 2 * BLOCK as usize] = [0; _];

/// Files that are to be written as the archive of a volume.
#[derive(Clone, Debug)]
pub struct Export {
    /// The name of the PersistentVolume.
    pub name: String,
    /// The volume's files, or a copy of them.
    pub dir: PathBuf,
    /// The lineage of those files. Without one, the archive continues no other copy.
    pub lineage: Option<Lineage>,
}

impl Export {
    /// Writes the archive without its [`END_MARKER`].
    ///
    /// # Errors
    /// Fails if a file cannot be read, or if `out` fails.
    pub fn write_entries(&self, out: impl Write) -> Result<ArchiveSummary, StoreError> {
        let lineage = self.lineage.as_ref();
        let comment = lineage.map(|lineage| format!("{} {} {lineage}", pax::LINEAGE, self.name));
        writer::write(&self.dir, comment.as_ref().map(String::as_bytes), out)
            .map_err(StoreError::io("export", &self.dir))
    }
}

impl Store {
    /// Returns the description of a volume, if this node has its files.
    ///
    /// # Errors
    /// Fails if the volume cannot be read, or may be on a disk that is not mounted.
    pub fn describe_files(&self, name: &str) -> Result<Option<Info>, StoreError> {
        match self.find(name)? {
            Some(found) if found.lineage()?.is_some() => found.info().map(Some),
            Some(_) => Ok(None),
            None => self.unavailable()?.pop().map_or(Ok(None), Err),
        }
    }

    /// Writes the whole archive of a volume that no pod uses. Only the agent can pause pods.
    ///
    /// # Errors
    /// Also fails if a pod uses the volume at any time meanwhile. The archive then lacks its end marker.
    pub fn export(&self, volume: &Volume, mut out: impl Write) -> Result<ArchiveSummary, StoreError> {
        let unpaused = || StoreError::Unpaused(volume.name.clone());
        if self.is_in_use(&volume.name) {
            return Err(unpaused());
        }
        let export = self.export_in_place(volume);
        let written = export.write_entries(&mut out)?;
        if self.was_used_since(volume, &export) {
            return Err(unpaused());
        }
        let ended = out.write_all(&END_MARKER).and_then(|()| out.flush());
        ended.map_err(StoreError::io("export", &export.dir))?;
        Ok(written)
    }

    /// Prepares the export of a volume from the directory that its pods use.
    pub fn export_in_place(&self, volume: &Volume) -> Export {
        Export {
            name: volume.volume_name().into(),
            dir: volume.path(),
            // A damaged or read-only volume must still be exported.
            lineage: self.lineage_for_export(volume).ok().flatten(),
        }
    }

    /// Whether a pod may have used a volume since [`Self::export_in_place`]. Each pod begins a new
    /// generation.
    pub fn was_used_since(&self, volume: &Volume, export: &Export) -> bool {
        // Pods mount no copy.
        volume.copy_of().is_none()
            && (self.is_in_use(&volume.name) || self.export_in_place(volume).lineage != export.lineage)
    }

    fn lineage_for_export(&self, volume: &Volume) -> Result<Option<Lineage>, StoreError> {
        let _lock = self.lock()?;
        let is_in_use = self.is_in_use(&volume.name);
        let role = if is_in_use { Role::Owner } else { Role::Other };
        let content = volume.held(role, u64::MAX)?.content;
        // A volume in use begins a new generation, because the pod's later writes are not in the archive.
        if is_in_use {
            self.check_own(volume)?;
            volume.advance()?;
        }
        Ok(content.map(|content| content.lineage))
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;
    use crate::{
        holds::VolumeUse,
        local::tests::{NAME, filled},
    };

    /// Lets a pod come and go at the first write.
    struct Interrupted<'a>(&'a Volume, Vec<u8>);

    impl Write for Interrupted<'_> {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            if self.1.is_empty() {
                self.0.advance().unwrap();
            }
            self.1.write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn files_that_a_pod_may_have_written_meanwhile_give_no_archive() {
        let (_dir, store, volume) = filled();
        let mut out = Interrupted(&volume, Vec::new());
        assert!(matches!(
            store.export(&volume, &mut out),
            Err(StoreError::Unpaused(_))
        ));
        assert!(matches!(
            store.import("pvc-2", &out.1[..], true),
            Err(StoreError::Archive(_))
        ));
        VolumeUse::new(&store.run_dir.join("pods/p"), NAME)
            .take()
            .unwrap();
        assert!(matches!(
            store.export(&volume, io::sink()),
            Err(StoreError::Unpaused(_))
        ));
    }
}
