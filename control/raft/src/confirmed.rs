//! Counts the log's fsynced records, in a small file beside the log.
//!
//! Opening the log truncates an incomplete record at its end: a crash may have torn it, and then it was never
//! acknowledged. But a record that was fsynced, acknowledged and later corrupted looks the same, and would
//! silently be dropped with the rest of its file. This file distinguishes the two: each record has a number,
//! which is written here after the record's fsync.
//!
//! This file is not fsynced, which would double the cost of a write. It need not be: it never claims more
//! than the log has, so no crash makes an intact log look corrupt. After a kill it is exact; after a power
//! loss it may be some seconds old, and corruption of later records goes unnoticed.

use std::{
    fs::File,
    io,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
};

use skiff_support::open_private;

/// A number and its checksum.
const LENGTH: usize = 12;

pub(crate) struct ConfirmedCount {
    file: File,
    records: u64,
}

impl ConfirmedCount {
    pub fn open(dir: &Path) -> io::Result<Self> {
        let path = path(dir);
        let file = open_private(&path)?;
        let mut bytes = [0; LENGTH];
        let records = match file.read_exact_at(&mut bytes, 0) {
            Ok(()) => decode(bytes).unwrap_or_else(|| {
                tracing::warn!(
                    ?path,
                    "cannot read the count of synced log records; skipping the truncation check"
                );
                0
            }),
            // The log is from a version without the count file, or the first start was interrupted.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => 0,
            Err(error) => return Err(error),
        };
        Ok(Self { file, records })
    }

    /// Returns the count at the time the file was opened.
    pub fn records(&self) -> u64 {
        self.records
    }

    /// Stores the number of fsynced records, but never lowers it below the count found at open. A failure
    /// only weakens the detection.
    pub fn note(&self, records: u64) {
        if records > self.records
            && let Err(error) = self.file.write_all_at(&encode(records), 0)
        {
            tracing::debug!(%error, "the number of records on disk can't be noted");
        }
    }
}

/// Resets the record count of the log in `dir`, so that its remaining records are accepted as complete.
///
/// # Errors
/// Those of the file system.
pub fn accept_loss(dir: &Path) -> io::Result<()> {
    match std::fs::remove_file(path(dir)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => File::open(dir)?.sync_all(),
    }
}

fn path(dir: &Path) -> PathBuf {
    dir.join("confirmed")
}

fn encode(records: u64) -> [u8; LENGTH] {
    let mut bytes = [0; LENGTH];
    bytes[..8].copy_from_slice(&records.to_le_bytes());
    bytes[8..].copy_from_slice(&crc32fast::hash(&records.to_le_bytes()).to_le_bytes());
    bytes
}

fn decode(bytes: [u8; LENGTH]) -> Option<u64> {
    let records = u64::from_le_bytes(*bytes.first_chunk()?);
    (bytes == encode(records)).then_some(records)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_noted_is_there_and_an_unreadable_note_says_nothing() {
        let dir = tempfile::tempdir().unwrap();
        for records in [1, 2, u64::MAX] {
            ConfirmedCount::open(dir.path()).unwrap().note(records);
            assert_eq!(ConfirmedCount::open(dir.path()).unwrap().records(), records);
        }
        for bytes in [&b"0123456789ab"[..], &b"0123"[..], &[]] {
            std::fs::write(path(dir.path()), bytes).unwrap();
            assert_eq!(ConfirmedCount::open(dir.path()).unwrap().records(), 0);
        }
        for _ in 0..2 {
            accept_loss(dir.path()).unwrap();
            assert!(!path(dir.path()).exists());
        }
    }
}
