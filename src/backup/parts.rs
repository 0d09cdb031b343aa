//! Stores the export of a volume in a backup as a run of entries, `volumes/NAME/NUMBER-CRC`. A tar header
//! needs the size of its entry, and that of a whole export is known only at its end. An empty part ends the
//! run.

use std::io::{self, Read, Write};

use anyhow::{Context as _, Result, ensure};

use super::Builder;

pub(super) const PART_BYTES: u64 = 1 << 20;
const PREFIX: &str = "volumes/";

/// Returns the path of a part, which has the checksum of its data.
fn path(volume: &str, number: u64, data: &[u8]) -> String {
    let mut crc = flate2::Crc::new();
    crc.update(data);
    format!("{PREFIX}{volume}/{number:08}-{:08x}", crc.sum())
}

/// Appends the export of a volume, with one part in memory at a time.
pub struct Writer<'a, 'b> {
    archive: &'a mut Builder<'b>,
    volume: &'a str,
    /// The number of the next part.
    number: u64,
    data: Vec<u8>,
}

impl<'a, 'b> Writer<'a, 'b> {
    pub fn new(archive: &'a mut Builder<'b>, volume: &'a str) -> Self {
        Self {
            archive,
            volume,
            number: 0,
            data: Vec::new(),
        }
    }

    /// Ends the run. One without data stands for a volume that was deleted during the backup.
    pub fn finish(mut self) -> io::Result<()> {
        self.flush()?;
        self.append_part()
    }

    fn append_part(&mut self) -> io::Result<()> {
        let mut header = tar::Header::new_gnu();
        header.set_size(self.data.len() as u64);
        header.set_mode(0o600);
        let path = path(self.volume, self.number, &self.data);
        self.archive.append_data(&mut header, path, &self.data[..])?;
        self.number += 1;
        self.data.clear();
        Ok(())
    }
}

impl Write for Writer<'_, '_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.data.len() == PART_BYTES as usize {
            self.append_part()?;
        }
        let room = PART_BYTES as usize - self.data.len();
        self.data.write(&bytes[..bytes.len().min(room)])
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.data.is_empty() {
            return Ok(());
        }
        self.append_part()
    }
}

/// A verified piece of an export.
pub(super) struct Part<'a> {
    pub volume: &'a str,
    /// The data, which is empty in the last part of a volume.
    pub data: &'a [u8],
}

/// Verifies the order and the checksums of the parts in an archive.
#[derive(Default)]
pub(super) struct Reader {
    complete: Vec<String>,
    /// The volume of the latest part.
    volume: String,
    /// The number of the next part.
    number: u64,
    data: Vec<u8>,
}

impl Reader {
    /// Reads an entry of the archive. Returns `None` for one that is no part.
    pub fn read(&mut self, entry_path: &str, entry: &mut dyn Read) -> Result<Option<Part<'_>>> {
        let Some(rest) = entry_path.strip_prefix(PREFIX) else {
            return Ok(None);
        };
        if self.number == 0 {
            let (volume, _) = rest.split_once('/').context("a part of a volume has no number")?;
            self.volume = volume.to_owned();
        }
        self.data.clear();
        entry.take(PART_BYTES).read_to_end(&mut self.data)?;
        ensure!(
            entry_path == path(&self.volume, self.number, &self.data),
            "part {} of the volume {:?} is damaged or missing",
            self.number,
            self.volume
        );
        self.number += 1;
        if self.data.is_empty() {
            self.complete.push(self.volume.clone());
            self.number = 0;
        }
        Ok(Some(Part {
            volume: &self.volume,
            data: &self.data,
        }))
    }

    /// Returns the volumes whose last part has been read.
    pub fn complete(&self) -> &[String] {
        &self.complete
    }
}
