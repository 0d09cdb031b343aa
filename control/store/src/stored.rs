//! An entry as the map holds it. The values of Events are compressed there.
//!
//! A pod leaves five Events, which together are as large as the pod and are rarely read. Three quarters of
//! each are the same field names, so each is compressed alone against a dictionary. The compressed form
//! exists only in memory: the log and checkpoints have the plain values, so the dictionary may change with
//! any release.

use std::{num::NonZeroU16, sync::LazyLock};

use bytes::Bytes;
use parking_lot::Mutex;
use zstd::bulk::{Compressor, Decompressor};

use crate::{Entry, Revision};

/// The prefix of the keys of Events, in both API groups.
const EVENTS: &[u8] = b"/registry/core/events/";
/// The largest value that is compressed. It bounds the work under the lock on the state.
const MAX_COMPRESSED_BYTES: usize = 4 << 10;
/// A negative level skips entropy coding, whose tables cost much time for so short an input.
const LEVEL: i32 = -1;
/// Typical Events, without the parts that differ between them.
const DICTIONARY: &[u8] = include_bytes!("event_dictionary.txt");

static COMPRESSOR: LazyLock<Mutex<Compressor<'static>>> = LazyLock::new(|| {
    Mutex::new(Compressor::with_dictionary(LEVEL, DICTIONARY).expect("any text is a dictionary"))
});
static DECOMPRESSOR: LazyLock<Mutex<Decompressor<'static>>> = LazyLock::new(|| {
    Mutex::new(Decompressor::with_dictionary(DICTIONARY).expect("any text is a dictionary"))
});

/// An [`Entry`] whose value may be compressed. It is cheap to clone, and shares its memory with the store.
#[derive(Clone, Debug)]
pub struct StoredEntry {
    /// The key, which is never compressed.
    pub key: Bytes,
    pub(crate) create_revision: Revision,
    pub(crate) mod_revision: Revision,
    value: Bytes,
    /// The length of the plain value, if `value` is compressed.
    plain_len: Option<NonZeroU16>,
}

/// Whether the map tries to compress the value of an entry.
pub(crate) fn is_compressible(entry: &Entry) -> bool {
    entry.key.starts_with(EVENTS) && entry.value.len() <= MAX_COMPRESSED_BYTES
}

impl From<Entry> for StoredEntry {
    /// Keeps the value as it is.
    fn from(entry: Entry) -> Self {
        Self {
            key: entry.key,
            create_revision: entry.create_revision,
            mod_revision: entry.mod_revision,
            value: entry.value,
            plain_len: None,
        }
    }
}

impl StoredEntry {
    /// Compresses the value if it is an Event and shrinks.
    pub(crate) fn compact(entry: Entry) -> Self {
        // A value that cannot be compressed is kept as it is.
        if is_compressible(&entry)
            && let Ok(plain_len) = u16::try_from(entry.value.len())
            && let Ok(compressed) = COMPRESSOR.lock().compress(&entry.value)
            && compressed.len() < entry.value.len()
        {
            return Self {
                // The copy has no spare capacity.
                value: Bytes::copy_from_slice(&compressed),
                plain_len: NonZeroU16::new(plain_len),
                ..entry.into()
            };
        }
        entry.into()
    }

    /// Returns the entry with its plain value.
    pub fn into_entry(self) -> Entry {
        let value = match self.plain_len {
            Some(len) => {
                let plain = DECOMPRESSOR.lock().decompress(&self.value, len.get().into());
                plain.expect("this process compressed the value").into()
            }
            None => self.value,
        };
        Entry {
            key: self.key,
            value,
            create_revision: self.create_revision,
            mod_revision: self.mod_revision,
        }
    }

    /// Returns the bytes that [`into_entry`](Self::into_entry) allocates.
    pub fn expansion(&self) -> usize {
        self.plain_len.map_or(0, |len| len.get().into())
    }

    /// Returns the length of the plain value.
    pub(crate) fn value_len(&self) -> usize {
        self.plain_len.map_or(self.value.len(), |len| len.get().into())
    }

    pub(crate) fn to_entry(&self) -> Entry {
        self.clone().into_entry()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EVENT: &str = r#"{"apiVersion":"v1","kind":"Event","metadata":{"resourceVersion":"225","creationTimestamp":"2027-01-02T15:15:08Z","managedFields":[{"apiVersion":"v1","fieldsType":"FieldsV1","fieldsV1":{"f:count":{},"f:firstTimestamp":{},"f:involvedObject":{},"f:lastTimestamp":{},"f:message":{},"f:reason":{},"f:reportingComponent":{},"f:reportingInstance":{},"f:source":{"f:component":{},"f:host":{}},"f:type":{}},"manager":"unknown","operation":"Update","time":"2027-01-02T15:15:08Z"}],"name":"web-hvccxk9vp4-bzf7d.18f6fcaa01b1aabc","namespace":"default","uid":"bf107a7f-d9f7-43ef-b318-9f98939a36ee"},"count":1,"eventTime":null,"firstTimestamp":"2027-01-02T15:15:08Z","involvedObject":{"apiVersion":"v1","fieldPath":"spec.containers{web}","kind":"Pod","name":"web-hvccxk9vp4-bzf7d","namespace":"default","resourceVersion":"214","uid":"c26e54e5-2e9d-4146-ae3c-989456612312"},"lastTimestamp":"2027-01-02T15:15:08Z","message":"Container started","reason":"Started","reportingComponent":"kubelet","reportingInstance":"node-1","source":{"component":"kubelet","host":"node-1"},"type":"Normal"}"#;

    /// Returns the bytes that a value takes in the map, after checking that it is read back.
    fn stored_len(plural: &str, value: &str) -> usize {
        let entry = Entry {
            key: crate::key::object("", plural, "default", "a"),
            value: value.to_owned().into(),
            create_revision: 2,
            mod_revision: 3,
        };
        let stored = StoredEntry::compact(entry.clone());
        assert_eq!((stored.to_entry(), stored.value_len()), (entry, value.len()));
        stored.value.len()
    }

    #[test]
    fn an_event_shrinks_to_a_third() {
        let len = stored_len("events", EVENT);
        assert!(len <= EVENT.len() / 3, "{len} of {} bytes", EVENT.len());
    }

    #[test]
    fn other_kinds_and_tiny_or_large_events_stay_as_they_are() {
        let large = "a".repeat(MAX_COMPRESSED_BYTES + 1);
        for (plural, value) in [
            ("pods", EVENT),
            ("events", ""),
            ("events", "{}"),
            ("events", &large),
        ] {
            assert_eq!(stored_len(plural, value), value.len());
        }
    }
}
