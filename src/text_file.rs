//! Reads a small text file that a person wrote.

use std::{fs::File, io::Read as _, path::Path};

use anyhow::{Result, ensure};

/// Reads UTF-8, or UTF-16 with a byte order mark, of at most `limit` bytes. Errors never quote the content.
pub fn read(path: &Path, limit: u64) -> Result<String> {
    let mut bytes = Vec::new();
    File::open(path)?.take(limit + 1).read_to_end(&mut bytes)?;
    ensure!(
        bytes.len() as u64 <= limit,
        "the file is larger than {} KiB",
        limit >> 10
    );
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(&bytes);
    ensure!(
        !is_malformed && !text.contains('\0'),
        "the file is not valid UTF-8; save it as UTF-8"
    );
    Ok(text.into_owned())
}
