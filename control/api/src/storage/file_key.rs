//! The key files of a member: `secrets.key`, which has the key that encrypts, and the file of former keys
//! beside it.
//!
//! Data sealed with a former key stays readable, because the history and snapshots contain it. The former
//! keys are written first, so that a crash between the two files loses none.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use aes_gcm::{
    Aes256Gcm, KeyInit as _,
    aead::{Aead as _, Payload},
};
use parking_lot::RwLock;
use skiff_support::AtomicFile;

/// The file of former keys, beside that of the current key: 32 bytes each, newest first.
pub const FORMER_SECRETS_KEYS: &str = "former-secrets.keys";

pub(crate) type Key = [u8; LENGTH];
const LENGTH: usize = 32;
const NONCE: usize = 12;

/// The key file of secrets at rest can't be used.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    /// The file cannot be read or created.
    #[error("key file {path:?}")]
    Io {
        /// The file.
        path: PathBuf,
        /// Cause.
        source: io::Error,
    },
    /// The file has the wrong length.
    #[error("key file {path:?} has {length} bytes, not 32 for each key")]
    Length {
        /// The file.
        path: PathBuf,
        /// The length of the file.
        length: usize,
    },
}

/// The current key, followed by the former ones.
pub(crate) struct FileKeys {
    /// The file of the current key; `None` if the keys end with the process.
    path: Option<PathBuf>,
    keys: RwLock<Vec<FileKey>>,
}

struct FileKey {
    key: Key,
    cipher: Aes256Gcm,
}

impl FileKey {
    fn new(key: Key) -> Self {
        Self {
            cipher: cipher(&key),
            key,
        }
    }
}

impl FileKeys {
    /// Reads the files, or generates a first key (mode 0600) if there is none.
    pub(crate) fn open(path: &Path) -> Result<Self, KeyError> {
        let mut keys = read(path)?;
        if keys.is_empty() {
            let key: Key = rand::random();
            write(path, &key)?;
            keys.push(key);
        }
        if keys.len() > 1 {
            return Err(KeyError::Length {
                path: path.to_owned(),
                length: keys.len() * LENGTH,
            });
        }
        for former in read(&path.with_file_name(FORMER_SECRETS_KEYS))? {
            if !keys.contains(&former) {
                keys.push(former);
            }
        }
        Ok(Self {
            path: Some(path.to_owned()),
            keys: RwLock::new(keys.into_iter().map(FileKey::new).collect()),
        })
    }

    /// Generates a key that is never written.
    pub(crate) fn in_memory() -> Self {
        Self {
            path: None,
            keys: RwLock::new(vec![FileKey::new(rand::random())]),
        }
    }

    /// Makes `key` the current key. Returns whether it was new to this member.
    pub(crate) fn adopt(&self, key: Key) -> Result<bool, KeyError> {
        let mut keys = self.keys.write();
        if keys.iter().any(|known| known.key == key) {
            return Ok(false);
        }
        if let Some(path) = &self.path {
            let former: Vec<Key> = keys.iter().map(|known| known.key).collect();
            write(&path.with_file_name(FORMER_SECRETS_KEYS), &former.concat())?;
            write(path, &key)?;
        }
        keys.insert(0, FileKey::new(key));
        Ok(true)
    }

    /// Encrypts with the current key.
    pub(crate) fn close(&self, aad: &[u8], plain: &[u8]) -> Option<Vec<u8>> {
        close(&self.keys.read().first()?.cipher, aad, plain)
    }

    /// Opens with whichever key it was sealed with.
    pub(crate) fn open_any(&self, aad: &[u8], sealed: &[u8]) -> Option<Vec<u8>> {
        let keys = self.keys.read();
        keys.iter().find_map(|known| open(&known.cipher, aad, sealed))
    }

    /// Whether a value was sealed with the current key.
    pub(crate) fn is_present(&self, aad: &[u8], sealed: &[u8]) -> bool {
        let keys = self.keys.read();
        keys.first()
            .is_some_and(|known| open(&known.cipher, aad, sealed).is_some())
    }
}

pub(crate) fn cipher(key: &Key) -> Aes256Gcm {
    Aes256Gcm::new(key.into())
}

/// Encrypts, and returns the nonce followed by the ciphertext.
pub(crate) fn close(cipher: &Aes256Gcm, aad: &[u8], plain: &[u8]) -> Option<Vec<u8>> {
    let nonce: [u8; NONCE] = rand::random();
    let sealed = cipher.encrypt(&nonce.into(), Payload { msg: plain, aad }).ok()?;
    Some([&nonce[..], &sealed].concat())
}

pub(crate) fn open(cipher: &Aes256Gcm, aad: &[u8], sealed: &[u8]) -> Option<Vec<u8>> {
    let (nonce, sealed) = sealed.split_first_chunk::<NONCE>()?;
    cipher
        .decrypt(&(*nonce).into(), Payload { msg: sealed, aad })
        .ok()
}

/// Reads the keys in a file; none if it does not exist.
fn read(path: &Path) -> Result<Vec<Key>, KeyError> {
    let bytes = match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        read => read.map_err(|source| failed(path, source))?,
    };
    let (keys, rest) = bytes.as_chunks();
    if keys.is_empty() || !rest.is_empty() {
        return Err(KeyError::Length {
            path: path.to_owned(),
            length: bytes.len(),
        });
    }
    Ok(keys.to_vec())
}

/// Replaces a file atomically and durably, with mode 0600.
fn write(path: &Path, bytes: &[u8]) -> Result<(), KeyError> {
    let written = AtomicFile::new(path).private().write(bytes);
    written.map_err(|source| failed(path, source))
}

fn failed(path: &Path, source: io::Error) -> KeyError {
    KeyError::Io {
        path: path.to_owned(),
        source,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_an_earlier_key_sealed_stays_readable_also_after_a_crash_between_the_files() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("secrets.key");
        let keys = FileKeys::open(&path).unwrap();
        let first = fs::read(&path).unwrap();
        let old = keys.close(b"a", b"old").unwrap();
        assert!(keys.adopt([7; 32]).unwrap() && !keys.adopt([7; 32]).unwrap());
        let new = keys.close(b"a", b"new").unwrap();
        assert!(keys.is_present(b"a", &new) && !keys.is_present(b"a", &old));
        // This imitates a crash between the two files: the old key is both the current and a former one.
        let half = tempfile::tempdir().unwrap();
        fs::copy(
            dir.path().join(FORMER_SECRETS_KEYS),
            half.path().join(FORMER_SECRETS_KEYS),
        )
        .unwrap();
        let half = half.path().join("secrets.key");
        fs::write(&half, &first).unwrap();
        let unfinished = FileKeys::open(&half).unwrap();
        assert!(unfinished.adopt([7; 32]).unwrap());
        for keys in [
            keys,
            unfinished,
            FileKeys::open(&path).unwrap(),
            FileKeys::open(&half).unwrap(),
        ] {
            assert_eq!(keys.open_any(b"a", &old).as_deref(), Some(&b"old"[..]));
            assert_eq!(keys.open_any(b"a", &new).as_deref(), Some(&b"new"[..]));
            assert_eq!(keys.open_any(b"b", &new), None);
            assert!(
                !keys.adopt(first.clone().try_into().unwrap()).unwrap(),
                "a former key came back"
            );
        }
    }

    #[test]
    fn a_file_of_another_length_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("secrets.key");
        for length in [0, 31, 64] {
            fs::write(&path, vec![1; length]).unwrap();
            assert!(
                matches!(FileKeys::open(&path), Err(KeyError::Length { .. })),
                "{length}"
            );
        }
    }
}
