//! The cluster's member records, in the replicated store: `/skiff/members/<id>` (a [`Record`]),
//! `/skiff/next-member` (the next id to assign), and `/skiff/removed/<hash of key>` for revoked keys.

use std::net::SocketAddr;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use skiff_api::keyspace;
use skiff_store::{Compare, Entry, Error, Op, Revision, Store, Txn, Value, format};

use super::version::{TooOld, Version};

/// The prefix of all member data.
pub const PREFIX: &[u8] = b"/skiff/";
const RECORDS: &str = "/skiff/members/";
pub(super) const NEXT: &str = "/skiff/next-member";
/// The entry that each restore or recovery writes. Only its revision matters.
pub(super) const LAST_RESTORE: &str = "/skiff/last-restore";

/// A member, or a server that is becoming one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// The member's id, which no other member ever gets.
    pub id: u64,
    /// The member's host name, for display.
    pub name: String,
    /// The member's advertised address.
    pub address: SocketAddr,
    /// Hex SHA-256 of the member's public key, which identifies the member.
    pub key: String,
    /// Whether the member is to be removed from the group.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub removing: bool,
    /// The release that it last ran.
    #[serde(default)]
    pub version: Version,
}

/// A server that asks to become a member.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Applicant {
    /// The server's host name.
    pub name: String,
    /// The address that the server will advertise.
    pub address: SocketAddr,
    /// Hex SHA-256 of its member key.
    pub key: String,
    /// The server's release.
    #[serde(default)]
    pub version: Version,
}

/// Why a server was not added.
#[derive(Debug, thiserror::Error)]
pub enum AddError {
    /// The server's key is refused.
    #[error(
        "a member with this key was removed; run `skiff server reset` on this server to join as a new one"
    )]
    Removed,
    /// The server could not read the log.
    #[error(transparent)]
    TooOld(#[from] TooOld),
    /// The counter of ids is damaged. Any guess could be the id of a removed member.
    #[error("read the next member ID from the store")]
    Counter(#[source] serde_json::Error),
    /// The store failed.
    #[error(transparent)]
    Store(#[from] Error),
}

/// A record and the revision it was written at.
#[derive(Clone, Debug)]
pub struct StoredRecord {
    /// The record.
    pub record: Record,
    /// The record's revision, for conditional writes.
    pub revision: Revision,
}

pub(super) fn key_of(id: u64) -> Bytes {
    format!("{RECORDS}{id}").into()
}

fn removed_key(key: &str) -> Bytes {
    format!("/skiff/removed/{key}").into()
}

pub(super) fn value(record: &impl Serialize) -> Value {
    // Plain structures do not fail to serialise.
    keyspace::plain(serde_json::to_vec(record).unwrap_or_default())
}

/// Records that the store has just been restored or recovered.
pub(crate) async fn note_restore(store: &Store) -> Result<(), Error> {
    keyspace::commit(store, None, Op::Put(LAST_RESTORE.into(), value(&true))).await
}

/// Returns the condition that `key` is still as this member has it now.
pub(super) fn unchanged(store: &Store, key: &'static str) -> Compare {
    let key = Bytes::from_static(key.as_bytes());
    let entry = store.get(&key);
    keyspace::unchanged_or_absent(key, entry.as_ref())
}

/// Returns the condition that `key` is still at the revision at which it was read, or still absent (`None`).
pub(super) fn unchanged_since(key: Bytes, read_at: Option<Revision>) -> Compare {
    match read_at {
        Some(revision) => Compare::At(key, revision),
        None => Compare::Absent(key),
    }
}

/// Treats a conflict as success, because the other writer has newer facts.
pub(super) fn ignore_conflict(written: Result<(), Error>) -> Result<(), Error> {
    match written {
        Err(Error::Conflict { .. }) => Ok(()),
        other => other,
    }
}

fn stored(entry: &Entry) -> Option<StoredRecord> {
    let record = serde_json::from_slice(&entry.value)
        .inspect_err(|error| tracing::error!(key = ?entry.key, %error, "cannot parse a member record"))
        .ok()?;
    Some(StoredRecord {
        record,
        revision: entry.mod_revision,
    })
}

fn entries(store: &Store) -> Vec<Entry> {
    // Only a read at a given revision can fail.
    keyspace::entries(store, RECORDS).unwrap_or_default()
}

/// All records that can be parsed, as applied here, by id.
pub fn all(store: &Store) -> Vec<StoredRecord> {
    let mut all: Vec<StoredRecord> = entries(store).iter().filter_map(stored).collect();
    all.sort_by_key(|stored| stored.record.id);
    all
}

/// Returns the records like [`all`], or `None` if one cannot be parsed. A decision that rests on the absence
/// of a member needs this.
pub fn all_if_readable(store: &Store) -> Option<Vec<StoredRecord>> {
    let mut all: Vec<StoredRecord> = entries(store).iter().map(stored).collect::<Option<_>>()?;
    all.sort_by_key(|stored| stored.record.id);
    Some(all)
}

/// One record, as applied here.
pub fn get(store: &Store, id: u64) -> Option<StoredRecord> {
    stored(&store.get(&key_of(id))?)
}

/// Whether certificates with this key are refused, as applied here.
pub fn is_removed(store: &Store, key: &str) -> bool {
    store.get(&removed_key(key)).is_some()
}

/// Writes a record that is new (`None`) or was read at a revision.
pub async fn put(store: &Store, record: &Record, read_at: Option<Revision>) -> Result<(), Error> {
    let key = key_of(record.id);
    keyspace::commit(
        store,
        Some(unchanged_since(key.clone(), read_at)),
        Op::Put(key, value(record)),
    )
    .await
}

/// Sets or clears a member's `removing` flag. A concurrent writer wins.
pub async fn set_removing(store: &Store, id: u64, removing: bool) -> Result<(), Error> {
    let Some(stored) = get(store, id).filter(|stored| stored.record.removing != removing) else {
        return Ok(());
    };
    let record = Record {
        removing,
        ..stored.record
    };
    ignore_conflict(put(store, &record, Some(stored.revision)).await)
}

/// Adds a record under an id that was never used, or updates the one with the same key.
///
/// # Errors
/// See [`AddError`].
pub async fn add(store: &Store, applicant: &Applicant) -> Result<Record, AddError> {
    let record_with = |id, removing| Record {
        id,
        name: applicant.name.clone(),
        address: applicant.address,
        key: applicant.key.clone(),
        removing,
        version: applicant.version.clone(),
    };
    loop {
        store.read_barrier().await?;
        // Take the conditions before the reads that they guard.
        let mut compare = vec![unchanged(store, NEXT), unchanged(store, format::KEY)];
        if is_removed(store, &applicant.key) {
            return Err(AddError::Removed);
        }
        applicant.version.check(store)?;
        let known = all(store);
        let mut ops = Vec::new();
        let record = match known.iter().find(|stored| stored.record.key == applicant.key) {
            Some(stored) => {
                let record = record_with(stored.record.id, stored.record.removing);
                if record == stored.record {
                    return Ok(record);
                }
                compare.push(Compare::At(key_of(record.id), stored.revision));
                record
            }
            None => {
                let from_counter: u64 = match store.get(NEXT.as_bytes()) {
                    Some(entry) => serde_json::from_slice(&entry.value).map_err(AddError::Counter)?,
                    None => 2,
                };
                let highest = known.iter().map(|stored| stored.record.id).max().unwrap_or(1);
                let id = from_counter.max(highest + 1);
                compare.push(Compare::Absent(key_of(id)));
                ops.push(Op::Put(Bytes::from_static(NEXT.as_bytes()), value(&(id + 1))));
                record_with(id, false)
            }
        };
        ops.push(Op::Put(key_of(record.id), value(&record)));
        match store.commit(Txn { compare, ops }).await {
            Ok(_) => return Ok(record),
            // Another server joins at the same moment, or the log format was raised.
            Err(Error::Conflict { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
}

/// Deletes a member's record and revokes its key.
pub async fn forget(store: &Store, record: &Record) -> Result<(), Error> {
    let txn = Txn {
        compare: vec![Compare::Present(key_of(record.id))],
        ops: vec![
            Op::Delete(key_of(record.id), None),
            Op::Delete(super::keys::has_key(record.id), None),
            Op::Delete(super::deleted_nodes::link_key(record.id), None),
            Op::Put(removed_key(&record.key), value(&record.id)),
        ],
    };
    ignore_conflict(store.commit(txn).await.map(drop))
}

/// Deletes and revokes all members but one. The dropped members must not return with writes that only they
/// have, so they are refused and have to join as new members.
pub async fn forget_others(store: &Store, id: u64) -> Result<(), Error> {
    for stored in all(store).iter().filter(|stored| stored.record.id != id) {
        tracing::warn!(
            member = stored.record.id,
            name = stored.record.name,
            "deleting the record of a member dropped by recovery"
        );
        forget(store, &stored.record).await?;
    }
    Ok(())
}

/// Revokes a key. `whose` is stored for display only.
pub async fn refuse(store: &Store, key: &str, whose: &serde_json::Value) -> Result<(), Error> {
    keyspace::commit(store, None, Op::Put(removed_key(key), value(whose))).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn ids_are_never_given_twice_and_removed_keys_never_taken_again() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(skiff_store::Config::new(dir.path())).await.unwrap();
        let join = async |key: &str, port: u16| {
            let applicant = Applicant {
                name: "host".into(),
                address: ([127, 0, 0, 1], port).into(),
                key: key.into(),
                version: Version::current(),
            };
            add(&store, &applicant).await
        };
        let two = join("key-b", 1).await.unwrap();
        assert_eq!(two.id, 2);
        // The same server joins again, after a crash between joining and saving its identity.
        let again = join("key-b", 2).await.unwrap();
        assert_eq!((again.id, again.address.port()), (2, 2));
        forget(&store, &two).await.unwrap();
        assert!(get(&store, 2).is_none());
        assert!(matches!(join("key-b", 1).await, Err(AddError::Removed)));
        let three = join("key-c", 1).await.unwrap();
        assert_eq!(three.id, 3);
        forget_others(&store, 7).await.unwrap();
        assert!(all(&store).is_empty() && is_removed(&store, "key-c"));
    }

    #[tokio::test]
    async fn no_id_is_guessed_from_a_damaged_counter() {
        let store = Store::in_memory().await.unwrap();
        let txn = Txn {
            compare: Vec::new(),
            ops: vec![Op::Put(NEXT.into(), value(&"damaged"))],
        };
        store.commit(txn).await.unwrap();
        let applicant = Applicant {
            name: "host".into(),
            address: ([127, 0, 0, 1], 1).into(),
            key: "key".into(),
            version: Version::current(),
        };
        assert!(matches!(add(&store, &applicant).await, Err(AddError::Counter(_))));
    }
}
