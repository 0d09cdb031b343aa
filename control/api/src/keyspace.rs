//! The commonest reads and writes of the store, for records that are not Kubernetes objects too.

use bytes::Bytes;
use skiff_store::{Compare, Entry, Error, Op, Range, Store, Txn, Value};

/// Returns the entries below a prefix, as this member has applied them.
pub fn entries(store: &Store, prefix: impl Into<Bytes>) -> Result<Vec<Entry>, Error> {
    let range = Range {
        prefix: prefix.into(),
        ..Range::default()
    };
    Ok(store.range(&range)?.entries)
}

/// Returns the rest of each key below a prefix.
pub fn names(store: &Store, prefix: Bytes) -> Result<Vec<String>, Error> {
    let name = |entry: &Entry| String::from_utf8_lossy(&entry.key[prefix.len()..]).into_owned();
    Ok(entries(store, prefix.clone())?.iter().map(name).collect())
}

/// Returns the condition that an entry has not been written since it was read.
pub fn unchanged(entry: &Entry) -> Compare {
    Compare::At(entry.key.clone(), entry.mod_revision)
}

/// Returns the condition that a key still has the entry that was read, or still has none.
pub fn unchanged_or_absent(key: Bytes, read: Option<&Entry>) -> Compare {
    read.map_or(Compare::Absent(key), unchanged)
}

/// Returns an empty transaction that commits only if an entry is [`unchanged`].
pub(crate) fn if_unchanged(entry: &Entry) -> Txn {
    Txn {
        compare: vec![unchanged(entry)],
        ops: Vec::new(),
    }
}

/// Commits one operation, provided that `condition` holds.
pub async fn commit(store: &Store, condition: Option<Compare>, op: Op) -> Result<(), Error> {
    let txn = Txn {
        compare: Vec::from_iter(condition),
        ops: vec![op],
    };
    store.commit(txn).await.map(drop)
}

/// Returns a value that has no field for its revision.
pub fn plain(bytes: impl Into<Bytes>) -> Value {
    Value {
        bytes: bytes.into(),
        revision_at: None,
    }
}
