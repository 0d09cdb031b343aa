//! Pins: `blobs/pins/<id>` lists the blobs of a cluster image that this node holds. Garbage collection
//! removes a pin only after a server has deleted its image.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use serde::{Deserialize, Serialize};
use skiff_protocol::image::{Blob, is_id};
use skiff_support::AtomicFile;

use super::{BlobKey, PUSHED};
use crate::{ImageStore, index};

pub(super) const PINS: &str = "blobs/pins";
/// How long a blob without a pin, or a pin without a record, is taken for part of a push under way.
const PUSH_GRACE: Duration = Duration::from_secs(3600);

#[derive(Default, Serialize, Deserialize)]
struct PinFile {
    blobs: BTreeSet<Blob>,
}

fn read(path: &Path) -> io::Result<PinFile> {
    let corrupt = |error| io::Error::other(format!("the pin {path:?} is corrupt: {error}"));
    serde_json::from_slice(&std::fs::read(path)?).map_err(corrupt)
}

/// Reads a pin in order to add blobs to it. A corrupt pin counts as empty, because pinning the image again is
/// how the cluster repairs it. A file that cannot be read may be intact, and must not be replaced.
fn read_for_update(path: &Path) -> io::Result<PinFile> {
    let bytes = match std::fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(PinFile::default()),
        read => read?,
    };
    Ok(serde_json::from_slice(&bytes).unwrap_or_else(|error| {
        tracing::warn!(?path, %error, "replacing a corrupt pin");
        PinFile::default()
    }))
}

fn is_old(time: SystemTime) -> bool {
    time.elapsed().is_ok_and(|age| age > PUSH_GRACE)
}

/// The operations on pins. All of them block.
impl ImageStore {
    /// Creates a pin, or adds blobs to it. The blobs and the pin are on disk when it returns.
    ///
    /// # Errors
    /// `NotFound` if a blob is not in the store.
    pub fn pin(&self, id: &str, blobs: &[Blob]) -> io::Result<()> {
        let path = self.pin_path(id)?;
        let _lock = self.lock_pins()?;
        if let Some(Blob { digest, size }) = blobs.iter().find(|blob| !self.has_blob(blob)) {
            return Err(io::Error::new(
                io::ErrorKind::NotFound,
                format!("no blob {digest} of {size} bytes"),
            ));
        }
        File::open(self.inner.config.dir.join(PUSHED))?.sync_all()?;
        let mut pin = read_for_update(&path)?;
        pin.blobs.extend(blobs.iter().cloned());
        AtomicFile::new(&path).private().write_with(|file| {
            io::Write::write_all(file, &serde_json::to_vec(&pin)?)?;
            // The mtime is set explicitly, because the kernel's own timestamps lag behind those that
            // `touch_blob` sets.
            file.set_modified(SystemTime::now())
        })
    }

    /// Removes pins, and those of their blobs that no other pin has and no push has asked for since. Returns
    /// the bytes freed.
    pub fn unpin(&self, ids: &[String]) -> io::Result<u64> {
        let mut last_pinned = BTreeMap::new();
        let _lock = self.lock_pins()?;
        for id in ids {
            let path = self.pin_path(id)?;
            let pinned_at = match path.metadata() {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                metadata => metadata?.modified()?,
            };
            // The blobs of an unreadable pin are not known here, so they stay until their grace ends.
            for blob in read(&path).unwrap_or_default().blobs {
                let last = last_pinned.entry(blob.digest).or_insert(pinned_at);
                *last = pinned_at.max(*last);
            }
            std::fs::remove_file(path)?;
        }
        self.remove_unpinned(|digest, used| is_old(used) || Some(&used) <= last_pinned.get(digest))
    }

    /// Returns the pins whose blobs are all in the store, each with its number of blobs. An unreadable pin is
    /// left out, so that the cluster pins its image again.
    pub fn whole_pins(&self) -> io::Result<BTreeMap<String, usize>> {
        let pins = self.pins()?.filter_map(|(id, pin)| Some((id, pin.ok()?.blobs)));
        let whole = pins.filter(|(_, blobs)| blobs.iter().all(|blob| self.has_blob(blob)));
        Ok(whole.map(|(id, blobs)| (id, blobs.len())).collect())
    }

    /// Removes the leftovers of unfinished pushes: blobs without a pin and, if the cluster's pins are
    /// `known`, all other pins.
    pub fn remove_abandoned(&self, known: Option<&BTreeSet<String>>) -> io::Result<u64> {
        let _lock = self.lock_pins()?;
        if let Some(known) = known {
            self.remove_files(PINS, |id, pinned_at| !known.contains(id) && is_old(pinned_at))?;
        }
        self.remove_unpinned(|_, used| is_old(used))
    }

    /// Removes the pushed blobs that have no pin and that `is_due` selects by digest and mtime. Removes
    /// nothing if a pin is unreadable.
    fn remove_unpinned(&self, is_due: impl Fn(&str, SystemTime) -> bool) -> io::Result<u64> {
        let mut pinned = BTreeSet::new();
        for (_, pin) in self.pins()? {
            pinned.extend(pin?.blobs.into_iter().map(|blob| blob.digest));
        }
        self.remove_files(PUSHED, |hex, used| {
            let digest = format!("sha256:{hex}");
            !pinned.contains(&digest) && is_due(&digest, used)
        })
    }

    fn pins(&self) -> io::Result<impl Iterator<Item = (String, io::Result<PinFile>)>> {
        Ok(self.entries(PINS)?.into_iter().filter_map(|entry| {
            let id = entry.file_name().into_string().ok().filter(|id| is_id(id))?;
            Some((id, read(&entry.path())))
        }))
    }

    /// Returns whether a blob is known to be in the store with its size. A `false` allows no deletion.
    fn has_blob(&self, blob: &Blob) -> bool {
        let metadata = BlobKey::pushed(&blob.digest).and_then(|key| self.blob_path(&key).metadata());
        metadata.is_ok_and(|metadata| metadata.len() == blob.size)
    }

    fn pin_path(&self, id: &str) -> io::Result<PathBuf> {
        if !is_id(id) {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "invalid pin"));
        }
        Ok(self.inner.config.dir.join(PINS).join(id))
    }

    fn lock_pins(&self) -> io::Result<File> {
        index::lock(&self.inner.config.dir).map_err(io::Error::other)
    }
}
