//! The maps of sparse files, in GNU tar's four formats. An extent is a stretch of data between holes.

use std::io::{self, BufRead};

use tar::{EntryType, GnuExtSparseHeader, GnuSparseHeader, Header};

use super::{BLOCK, Dialect, Reader, Records, copy_exact, invalid, pax::decimal};

/// The most extents of a file in a volume's archive.
pub const MAX_EXTENTS: usize = 4 << 20;

impl<R: BufRead> Reader<R> {
    /// Returns the most extents of one file. For a layer, those are as many as fit into Go's limit of 1 MiB.
    fn max_extents(&self) -> usize {
        match self.dialect {
            Dialect::Layer => 1 << 18,
            Dialect::Volume => MAX_EXTENTS,
        }
    }

    /// Finds the size and the extents of the current entry. A file that is not sparse has one extent.
    pub(super) fn read_extents(&mut self, header: &Header, records: &Records) -> io::Result<()> {
        self.extents.clear();
        let version = ["GNU.sparse.major", "GNU.sparse.minor"].map(|key| records.get(key));
        let size = records
            .get("GNU.sparse.size")
            .or_else(|| records.get("GNU.sparse.realsize"));
        if header.entry_type() == EntryType::GNUSparse {
            let gnu = header.as_gnu().ok_or_else(bad_map)?;
            self.size = gnu.real_size()?;
            self.add_extents(&gnu.sparse)?;
            let mut more = GnuExtSparseHeader::new();
            let mut is_extended = gnu.is_extended();
            while is_extended {
                copy_exact(self.stream.get_mut(), &mut &mut more.as_mut_bytes()[..], BLOCK)?;
                self.add_extents(&more.sparse)?;
                is_extended = more.is_extended();
            }
        } else if let ([Some(b"1"), Some(b"0")], Some(size)) = (version, size) {
            self.size = decimal(size)?;
            self.read_leading_map()?;
        } else if let ([None | Some(b"0"), _], Some(size)) = (version, size) {
            self.size = decimal(size)?;
            let lists = records
                .below("GNU.sparse.")
                .filter(|(key, list)| matches!(*key, b"map" | b"offset" | b"numbytes") && !list.is_empty());
            self.extents = lists
                .flat_map(|(_, list)| list.split(|byte| *byte == b','))
                .map(decimal)
                .collect::<Result<_, _>>()?;
        } else if records.below("GNU.sparse.").next().is_some() {
            return Err(bad_map());
        } else {
            self.size = self.stream.limit();
            self.extents.extend([0, self.size]);
        }
        self.check_extents()
    }

    /// Checks that the extents are in order, lie within the file, and add up to the stored content.
    fn check_extents(&self) -> io::Result<()> {
        let mut end = 0;
        let mut total = 0;
        let (extents, odd) = self.extents.as_chunks();
        for &[offset, length] in extents {
            if offset < end {
                return Err(bad_map());
            }
            end = offset.checked_add(length).ok_or_else(bad_map)?;
            total += length;
        }
        if !odd.is_empty() || end > self.size || total != self.stream.limit() {
            return Err(bad_map());
        }
        Ok(())
    }

    fn add_extents(&mut self, extents: &[GnuSparseHeader]) -> io::Result<()> {
        for extent in extents.iter().filter(|extent| !extent.is_empty()) {
            self.extents.extend([extent.offset()?, extent.length()?]);
        }
        if self.extents.len() > 2 * self.max_extents() {
            return Err(bad_map());
        }
        Ok(())
    }

    /// Reads whole blocks of decimal lines: the number of extents, and then the map.
    fn read_leading_map(&mut self) -> io::Result<()> {
        let mut block = [0; BLOCK as usize];
        let mut line = Vec::new();
        let mut count = None;
        while self.extents.len() <= 2 * self.max_extents() && line.len() < block.len() {
            copy_exact(&mut self.stream, &mut &mut block[..], BLOCK)?;
            for byte in block {
                match (byte, count) {
                    (b'\n', None) => count = Some(decimal(line.drain(..).as_slice())?),
                    (b'\n', _) => self.extents.push(decimal(line.drain(..).as_slice())?),
                    _ => line.push(byte),
                }
                if count == Some(self.extents.len() as u64 / 2) {
                    return Ok(());
                }
            }
        }
        Err(bad_map())
    }
}

fn bad_map() -> io::Error {
    invalid("the map of the sparse file is damaged, too large or of an unknown format")
}
