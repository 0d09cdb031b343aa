//! Reads a small text file that a person wrote. The text is UTF-8, or UTF-16 with a byte order mark.

use std::{
    borrow::Cow,
    fs::File,
    io::{self, Read as _},
    path::Path,
};

/// Why a file cannot be read. The message quotes neither the path nor the content.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The file cannot be opened or read.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The file exceeds the caller's limit.
    #[error("the file is larger than {} KiB", limit >> 10)]
    TooLarge {
        /// The limit in bytes.
        limit: u64,
    },
    /// The bytes are not text.
    #[error(transparent)]
    Encoding(#[from] NotText),
}

/// The place at which bytes stop being text.
#[derive(Debug, thiserror::Error)]
#[error("line {line}: the file is not valid {encoding}; save it as UTF-8")]
pub struct NotText {
    /// The first line with an invalid byte or a NUL, from 1.
    pub line: usize,
    /// The encoding that the byte order mark announces, or UTF-8.
    pub encoding: &'static str,
}

/// Reads a file of at most `limit` bytes. Blocks.
///
/// # Errors
/// See [`Error`].
pub fn read(path: &Path, limit: u64) -> Result<String, Error> {
    let mut bytes = Vec::new();
    File::open(path)?.take(limit + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > limit {
        return Err(Error::TooLarge { limit });
    }
    Ok(decode(&bytes)?.into_owned())
}

/// Returns the first line, from 1, that has a no-break space. Text that was copied from a web page often has
/// them, and they cause errors that the author cannot see.
pub fn line_with_no_break_space(text: &str) -> Option<usize> {
    let index = text.lines().position(|line| line.contains('\u{a0}'))?;
    Some(index + 1)
}

pub(crate) fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, NotText> {
    let (encoding, mark) = encoding_rs::Encoding::for_bom(bytes).unwrap_or((encoding_rs::UTF_8, 0));
    let (text, is_malformed) = encoding.decode_without_bom_handling(&bytes[mark..]);
    match text.find(|c| c == '\0' || (is_malformed && c == char::REPLACEMENT_CHARACTER)) {
        None => Ok(text),
        Some(at) => Err(NotText {
            line: text[..at].matches('\n').count() + 1,
            encoding: encoding.name(),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_refused_if_it_is_too_large_or_not_text() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, b"a\nb").unwrap();
        assert_eq!(read(file.path(), 3).unwrap(), "a\nb");
        assert!(matches!(read(file.path(), 2), Err(Error::TooLarge { limit: 2 })));
        std::fs::write(&file, b"a\n\xe9").unwrap();
        assert_eq!(
            read(file.path(), 3).unwrap_err().to_string(),
            "line 2: the file is not valid UTF-8; save it as UTF-8"
        );
    }
}
