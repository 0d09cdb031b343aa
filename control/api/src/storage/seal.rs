//! Encryption of Secrets at rest: AES-256-GCM, with the entry's store key as associated data. To seal is to
//! encrypt in this way, and to open is to decrypt.
//!
//! ```text
//! byte 1, with the key of the file:   1 | where the revision goes (4 bytes, big endian) | nonce (12) | cipher text
//! byte 2, with a key of the cluster:  2 | number of the key (4) | where the revision goes (4) | nonce (12) | cipher text
//! ```
//! Cluster keys are stored at `/skiff/secrets-keys/<n>`, sealed with the file key, which all members have.
//! The store's ordering delivers a key to every member before any value that is sealed with it. The newest
//! key seals; older ones stay for snapshots and the history.
//!
//! A new file key is distributed through the store too, at `/skiff/next-secrets-file`, sealed with the
//! previous one. It reaches every member before any value that it seals. Each member writes it to its file,
//! and once all have, it is deleted from the store.

use std::collections::HashMap;

use aes_gcm::Aes256Gcm;
use bytes::{BufMut as _, Bytes, BytesMut};
use parking_lot::Mutex;
use skiff_store::{Compare, Entry, Op, Store, Txn};

use super::{
    Storage,
    file_key::{FileKeys, Key, cipher, close, open},
    prefix,
};
use crate::{
    keyspace::{self, plain},
    status::Status,
};

const BY_FILE: u8 = 1;
const BY_NUMBER: u8 = 2;
/// The prefix in the store of the cluster keys, which encrypt Secrets.
pub const DATA_KEYS_PREFIX: &str = "/skiff/secrets-keys/";
const NEWEST: &[u8] = b"/skiff/newest-secrets-key";
const NEXT_FILE: &[u8] = b"/skiff/next-secrets-file";
/// The most passes over all Secrets. Secrets that are written during a pass may have the old key, and need
/// another pass.
const PASSES: usize = 10;

/// Seals and opens.
pub(crate) struct Seal {
    file: FileKeys,
    store: Store,
    opened: Mutex<HashMap<u32, Aes256Gcm>>,
}

/// An opened value: the plaintext, and the offset of the revision.
pub(crate) type Plaintext = (usize, Vec<u8>);

impl Seal {
    pub(crate) fn new(file: FileKeys, store: Store) -> Self {
        Self {
            file,
            store,
            opened: Mutex::default(),
        }
    }

    /// Whether a stored value is sealed.
    pub(crate) fn is_sealed(value: &[u8]) -> bool {
        matches!(value.first(), Some(&(BY_FILE | BY_NUMBER)))
    }

    /// Returns the number of the current key; 0: the file key.
    fn newest(&self) -> u32 {
        // If the number is damaged, the file key seals. Every member has that key, and a rotation overwrites
        // no existing key.
        let entry = self.store.get(NEWEST);
        let number = entry.and_then(|entry| std::str::from_utf8(&entry.value).ok()?.parse().ok());
        number.unwrap_or(0)
    }

    /// Seals with the key `number`; 0: the file key.
    fn close(&self, number: u32, key: &[u8], plain: &[u8]) -> Option<Vec<u8>> {
        match number {
            0 => self.file.close(key, plain),
            _ => close(&self.numbered(number)?, key, plain),
        }
    }

    fn numbered(&self, number: u32) -> Option<Aes256Gcm> {
        if let Some(cipher) = self.opened.lock().get(&number) {
            return Some(cipher.clone());
        }
        let entry = self.store.get(key_of(number).as_ref())?;
        let key: Key = self.open_by_file(&entry.key, &entry.value)?.try_into().ok()?;
        let cipher = cipher(&key);
        self.opened.lock().insert(number, cipher.clone());
        Some(cipher)
    }

    /// Opens a value with one of this member's file keys, or with the pending one.
    fn open_by_file(&self, name: &[u8], sealed: &[u8]) -> Option<Vec<u8>> {
        let by_next = || open(&cipher(&self.next_file_key()?), name, sealed);
        self.file.open_any(name, sealed).or_else(by_next)
    }

    fn next_file_key(&self) -> Option<Key> {
        let entry = self.store.get(NEXT_FILE)?;
        self.file.open_any(NEXT_FILE, &entry.value)?.try_into().ok()
    }

    /// Whether the newest key is a cluster key that is sealed with the current file key.
    fn is_sealed_by_present_file(&self) -> bool {
        let entry = self.store.get(key_of(self.newest()).as_ref());
        entry.is_some_and(|entry| self.file.is_present(&entry.key, &entry.value))
    }

    /// Seals the value of an entry.
    pub(crate) fn seal(&self, key: &[u8], plain: &[u8], revision_at: u32) -> Result<Bytes, Status> {
        let number = self.newest();
        let sealed = self.close(number, key, plain);
        let sealed = sealed.ok_or_else(|| {
            Status::internal(
                "cannot decrypt the Secret encryption key with this server's pki/secrets.key: restore the \
                 cluster's file or, if it is lost, create a new key with `skiff server rotate-secrets-key`",
            )
        })?;
        let mut out = BytesMut::with_capacity(sealed.len() + 16);
        if number == 0 {
            out.put_u8(BY_FILE);
        } else {
            out.put_u8(BY_NUMBER);
            out.put_u32(number);
        }
        out.put_u32(revision_at);
        out.put_slice(&sealed);
        Ok(out.freeze())
    }

    /// Opens the value of an entry.
    pub(crate) fn open(&self, entry: &Entry) -> Option<Plaintext> {
        let (number, rest) = parse(&entry.value)?;
        let (at, sealed) = rest.split_first_chunk::<4>()?;
        let plain = match number {
            0 => self.open_by_file(&entry.key, sealed)?,
            _ => open(&self.numbered(number)?, &entry.key, sealed)?,
        };
        Some((u32::from_be_bytes(*at) as usize, plain))
    }
}

/// The number of the key, and what follows it.
fn parse(value: &[u8]) -> Option<(u32, &[u8])> {
    match value.split_first()? {
        (&BY_FILE, rest) => Some((0, rest)),
        (&BY_NUMBER, rest) => {
            let (number, rest) = rest.split_first_chunk::<4>()?;
            Some((u32::from_be_bytes(*number), rest))
        }
        _ => None,
    }
}

fn key_of(number: u32) -> Bytes {
    format!("{DATA_KEYS_PREFIX}{number}").into()
}

impl Storage {
    /// Seals a value for all members, with the file key. Opening it takes the same `name`.
    ///
    /// # Errors
    /// When encryption fails.
    pub fn seal_for_members(&self, name: &[u8], plain: &[u8]) -> Result<Vec<u8>, Status> {
        let sealed = self.seal().file.close(name, plain);
        sealed.ok_or_else(|| Status::internal("failed to encrypt data for the other members"))
    }

    /// Opens a value that was sealed under this name; `None` if it was sealed with another key.
    pub fn open_for_members(&self, name: &[u8], sealed: &[u8]) -> Option<Vec<u8>> {
        self.seal().open_by_file(name, sealed)
    }

    fn seal(&self) -> &Seal {
        &self.codec().seal
    }

    /// Returns the write that distributes a new file key to all members: see [`Storage::take_file_key`].
    ///
    /// # Errors
    /// When encryption fails.
    pub fn new_file_key(&self) -> Result<Op, Status> {
        let key: Key = rand::random();
        let sealed = self.seal_for_members(NEXT_FILE, &key)?;
        Ok(Op::Put(Bytes::from_static(NEXT_FILE), plain(sealed)))
    }

    /// Adopts the pending file key from the store, if there is one. The key is on disk when this returns, and
    /// seals from then on. Values sealed with former keys stay readable.
    ///
    /// # Errors
    /// Fails when the key cannot be opened or written.
    pub fn take_file_key(&self) -> Result<(), Status> {
        if self.store().get(NEXT_FILE).is_none() {
            return Ok(());
        }
        let key = self.seal().next_file_key().ok_or_else(|| {
            Status::internal("cannot decrypt the next pki/secrets.key with this member's current one")
        })?;
        if self.seal().file.adopt(key).map_err(Status::internal)? {
            tracing::info!("replaced pki/secrets.key");
        }
        Ok(())
    }

    /// Returns the write that deletes the pending file key from the store, once all members have adopted it.
    pub fn drop_file_key(&self) -> Op {
        Op::Delete(Bytes::from_static(NEXT_FILE), None)
    }

    /// Ensures that no Secret is sealed with a key that the holder of a former key file could know.
    ///
    /// # Errors
    /// As [`Storage::rotate_secrets_key`].
    pub async fn seal_by_present_file(&self) -> Result<(), Status> {
        self.fresh(None).await?;
        if !self.seal().is_sealed_by_present_file() {
            return self.rotate_secrets_key().await.map(drop);
        }
        self.seal_secrets(self.seal().newest()).await.map(drop)
    }

    /// Generates a new cluster key and seals all Secrets with it. Returns their number. After an interruption
    /// the rest stay readable with the old key, and the next call generates another key.
    ///
    /// # Errors
    /// 503 without quorum, or when secrets are written faster than they can be sealed.
    pub async fn rotate_secrets_key(&self) -> Result<usize, Status> {
        self.fresh(None).await?;
        let number = self.seal().newest() + 1;
        let key: Key = rand::random();
        let record = key_of(number);
        let sealed = self.seal_for_members(&record, &key)?;
        let txn = Txn {
            compare: vec![Compare::Absent(record.clone())],
            ops: vec![
                Op::Put(record, plain(sealed)),
                Op::Put(Bytes::from_static(NEWEST), plain(number.to_string())),
            ],
        };
        self.store().commit(txn).await?;
        self.seal_secrets(number).await
    }

    /// Seals all secrets with the newest key, which has this number. Those whose key is lost stay as they
    /// are.
    async fn seal_secrets(&self, number: u32) -> Result<usize, Status> {
        let secrets = self.built_in("", "secrets")?;
        let mut count = 0;
        for _ in 0..PASSES {
            self.fresh(None).await?;
            let mut entries = self.scan(prefix(secrets, ""))?.entries;
            entries.retain(|entry| parse(&entry.value).is_none_or(|(key, _)| key < number));
            let left = entries.len();
            let read = |entry: Entry| self.parse(&entry).ok().map(|object| (entry, object));
            let old: Vec<_> = entries.into_iter().filter_map(read).collect();
            if old.is_empty() {
                tracing::info!(
                    number,
                    count,
                    unreadable = left,
                    "re-encrypted Secrets with a new key"
                );
                return Ok(count);
            }
            for (entry, object) in old {
                let value = self.codec().encode(secrets, &entry.key, &object)?;
                match keyspace::commit(
                    self.store(),
                    Some(keyspace::unchanged(&entry)),
                    Op::Put(entry.key.clone(), value),
                )
                .await
                {
                    Ok(()) => count += 1,
                    // The Secret was written concurrently, and the next pass retries it.
                    Err(skiff_store::Error::Conflict { .. }) => {}
                    Err(error) => return Err(error.into()),
                }
            }
        }
        Err(Status::unavailable(
            "Secrets are written faster than they can be re-encrypted: try again",
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn write(store: &Store, op: Op) {
        let txn = Txn {
            compare: Vec::new(),
            ops: vec![op],
        };
        store.commit(txn).await.unwrap();
    }

    #[tokio::test]
    async fn members_take_over_a_key_for_their_files_and_who_left_before_does_not_have_it() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(skiff_store::Config::new(dir.path().join("store")))
            .await
            .unwrap();
        let member = |name: &str| {
            let path = dir.path().join(name).join("secrets.key");
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(&path, [1; 32]).unwrap();
            Seal::new(FileKeys::open(&path).unwrap(), store.clone())
        };
        let first = member("first");
        let second = member("second");
        let gone = member("gone");
        let old = first.seal(b"s", b"old", 0).unwrap();
        assert!(!first.is_sealed_by_present_file());

        let next = first.file.close(NEXT_FILE, &[2; 32]).unwrap();
        write(&store, Op::Put(Bytes::from_static(NEXT_FILE), plain(next))).await;
        first.file.adopt(first.next_file_key().unwrap()).unwrap();
        let record = key_of(1);
        let sealed = first.file.close(&record, &[3; 32]).unwrap();
        write(&store, Op::Put(record, plain(sealed))).await;
        write(&store, Op::Put(Bytes::from_static(NEWEST), plain("1"))).await;
        assert!(first.is_sealed_by_present_file());
        let new = first.seal(b"s", b"new", 0).unwrap();
        let entry = |value: &Bytes| Entry {
            key: Bytes::from_static(b"s"),
            value: value.clone(),
            ..store.get(NEWEST).unwrap()
        };
        let read = |seal: &Seal, value: &Bytes| seal.open(&entry(value)).map(|(_, plain)| plain);
        // A member that has not adopted the key yet reads it from the store.
        assert_eq!(read(&second, &new).unwrap(), b"new");
        second.file.adopt(second.next_file_key().unwrap()).unwrap();

        write(&store, Op::Delete(Bytes::from_static(NEXT_FILE), None)).await;
        for seal in [&first, &second] {
            seal.opened.lock().clear();
            assert_eq!(read(seal, &new).unwrap(), b"new");
            assert_eq!(read(seal, &old).unwrap(), b"old");
        }
        assert_eq!(read(&gone, &new), None);
        assert_eq!(read(&gone, &old).unwrap(), b"old");
    }
}
