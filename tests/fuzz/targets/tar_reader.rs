//! Tar streams in both dialects: the input as an archive, and as the parts of a file in a well-formed one.
#![cfg_attr(feature = "libfuzzer", no_main)]

use std::io::{self, BufRead, BufReader, Read as _, Seek as _};

use skiff_image::tar_reader::{BLOCK, Dialect, Reader};
use tar::{Builder, EntryType, Header};

const DIALECTS: [Dialect; 2] = [Dialect::Layer, Dialect::Volume];

libfuzzer_sys::fuzz_target!(|data: &[u8]| check(data));

fn check(data: &[u8]) {
    let archive = with_checksums(data);
    for dialect in DIALECTS {
        let whole = list(&archive[..], dialect).map_err(|error| error.to_string());
        let in_pieces = list(BufReader::with_capacity(7, &archive[..]), dialect);
        assert_eq!(in_pieces.map_err(|error| error.to_string()), whole);
    }
    check_round_trip(data);
}

/// Corrects the checksum of each block that looks like a header. Without this, hardly any mutation would get
/// past the checksum.
fn with_checksums(data: &[u8]) -> Vec<u8> {
    let mut archive = data.to_vec();
    for block in archive.as_chunks_mut::<{ BLOCK as usize }>().0 {
        let mut header = Header::from_byte_slice(block).clone();
        if header.as_ustar().is_some() || header.as_gnu().is_some() {
            header.set_cksum();
            *block = *header.as_bytes();
        }
    }
    archive
}

/// Describes each entry of an archive, and skips its content.
fn list(archive: impl BufRead, dialect: Dialect) -> io::Result<Vec<String>> {
    let mut reader = Reader::new(archive, dialect);
    let mut entries = Vec::new();
    while let Some(entry) = reader.next_entry()? {
        assert!(entry.mode <= 0o7777);
        assert!((0..1_000_000_000).contains(&entry.mtime.tv_nsec));
        let records: Vec<_> = entry.records.below("").collect();
        let numbers = (entry.mode, entry.uid, entry.gid, entry.mtime, entry.device);
        entries.push(format!(
            "{:?}",
            (entry.kind, &entry.path, &entry.link, numbers, records)
        ));
    }
    Ok(entries)
}

/// Writes a sparse file and a plain one with the crate `tar`, and reads them back. The first byte of `data`
/// is the size of the holes, and the second chooses where to cut the archive off. The rest is the sparse
/// file's path, an extended attribute, and the data of both files.
fn check_round_trip(data: &[u8]) {
    let [hole, cut, rest @ ..] = data else { return };
    let hole = vec![0; usize::from(*hole)];
    let (first, second) = rest.split_at(rest.len() / 2);
    let sparse = [&hole[..], first, &hole, second, &hole].concat();
    let path = [b"a", rest].concat();
    let size = sparse.len().to_string();
    let map = format!(
        "{},{},{},{}",
        hole.len(),
        first.len(),
        2 * hole.len() + first.len(),
        second.len()
    );

    let mut builder = Builder::new(Vec::new());
    let records = [
        ("SCHILY.xattr.user.a", rest),
        ("path", &path),
        ("GNU.sparse.size", size.as_bytes()),
        ("GNU.sparse.map", map.as_bytes()),
    ];
    builder.append_pax_extensions(records).unwrap();
    for name in ["replaced", "plain"] {
        let mut header = Header::new_gnu();
        header.set_entry_type(EntryType::Regular);
        header.set_size(rest.len() as u64);
        builder.append_data(&mut header, name, rest).unwrap();
    }
    let archive = builder.into_inner().unwrap();

    for dialect in DIALECTS {
        let mut reader = Reader::new(&archive[..], dialect);
        let entry = reader.next_entry().unwrap().unwrap();
        assert_eq!(entry.path, path);
        let attributes: Vec<_> = entry.records.below("SCHILY.xattr.").collect();
        assert_eq!(attributes, [(&b"user.a"[..], rest)]);
        assert_eq!(content(&mut reader), sparse);
        assert_eq!(reader.next_entry().unwrap().unwrap().path, b"plain");
        assert_eq!(content(&mut reader), rest);
        assert!(reader.next_entry().unwrap().is_none());
    }

    // A volume's archive that lacks any of its bytes must not pass for a complete one.
    let length = archive.len() * usize::from(*cut) / 256;
    for length in [length, length - length % BLOCK as usize, archive.len() - 1] {
        assert!(
            list(&archive[..length], Dialect::Volume).is_err(),
            "{length} bytes"
        );
    }
}

/// Returns the content of the current entry, with its holes.
fn content(reader: &mut Reader<&[u8]>) -> Vec<u8> {
    let mut file = tempfile::tempfile().unwrap();
    reader.copy_content(&mut file).unwrap();
    file.rewind().unwrap();
    let mut content = Vec::new();
    file.read_to_end(&mut content).unwrap();
    content
}

#[cfg(not(feature = "libfuzzer"))]
fn main() {
    skiff_fuzz::replay(check);
}
