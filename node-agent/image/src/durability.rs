//! Keeps a crash of the machine from leaving a layer with its name but without its content.
//!
//! A store syncs each layer before it names it. The store of a temporary cluster does not wait for the disk.
//! It notes the boot in `unsynced` instead, and loses its layers if it is opened after another boot.

use std::{
    fs::{self, File},
    io,
    path::Path,
};

use skiff_support::AtomicFile;

use crate::{Error, ImageStore, index, scratch::Scratch};

const MARKER: &str = "unsynced";
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

/// Drops the layers that an earlier boot has left unsynced, and marks a temporary store.
pub(crate) fn prepare(dir: &Path, is_temporary: bool) -> Result<(), Error> {
    let _lock = index::lock(dir)?;
    let marker = dir.join(MARKER);
    let prepare = || -> io::Result<()> {
        match fs::read(&marker) {
            Ok(boot) if boot == fs::read(BOOT_ID)? => return Ok(()),
            Ok(_) => {
                for layer in fs::read_dir(dir.join("layers"))? {
                    skiff_sys::tree::remove(layer?.path())?;
                }
                rustix::fs::syncfs(File::open(dir)?)?;
                fs::remove_file(&marker)?;
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
        if is_temporary {
            AtomicFile::new(&marker).write(fs::read(BOOT_ID)?)?;
        }
        Ok(())
    };
    prepare().map_err(|error| Error::store("update", &marker, error))
}

impl ImageStore {
    /// Renames a complete layer to its final name.
    pub(crate) fn publish(&self, layer: Scratch, target: &Path) -> Result<(), Error> {
        // The layer was delivered again only as proof. A rename would replace an empty one under its mounts.
        if target.is_dir() {
            return Ok(());
        }
        if !self.inner.config.is_temporary {
            let synced = File::open(layer.path()).and_then(|f| Ok(rustix::fs::syncfs(f)?));
            synced.map_err(|e| Error::store("sync", target, e))?;
        }
        match layer.persist(target) {
            Ok(()) => Ok(()),
            // Another process was quicker; its content is the same by digest.
            Err(_) if target.is_dir() => Ok(()),
            Err(e) => Err(Error::store("rename", target, e)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Config, testing};

    #[test]
    fn unsynced_layers_last_only_as_long_as_the_boot() {
        let (dir, _store) = testing::store(Config {
            is_temporary: true,
            ..Config::default()
        });
        let store = dir.path().join("store");
        let layer = store.join("layers/a");
        fs::create_dir(&layer).unwrap();
        prepare(&store, false).unwrap();
        assert_eq!(fs::read(store.join(MARKER)).unwrap(), fs::read(BOOT_ID).unwrap());
        assert!(layer.exists());
        fs::write(store.join(MARKER), "another boot").unwrap();
        prepare(&store, false).unwrap();
        assert!(!layer.exists() && !store.join(MARKER).exists());
    }
}
