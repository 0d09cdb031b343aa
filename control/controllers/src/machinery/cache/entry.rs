//! A cache entry, and the set of recently decoded objects.

use std::{collections::VecDeque, sync::Arc};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::machinery::{Meta, Object, pods::Summary, selector::Labels};

/// How many bytes of JSON stay decoded after a change. Most objects are read only by the reconcile that
/// follows.
const CHANGED_BYTES: usize = 512 << 10;
/// How many bytes of JSON stay decoded after a reader had to decode them again: about 1 500 pods. Decoded,
/// they take three times as much.
const READ_BYTES: usize = 4 << 20;

/// Holds an object while it is decoded. A weak reference would keep its allocation, which is 1.4 KB for a
/// pod.
type Slot<T> = Arc<Mutex<Option<Arc<T>>>>;

/// One cached object.
pub struct Entry<T> {
    pub json: Bytes,
    pub revision: u64,
    /// The number of the last list that included the object.
    pub listing: u32,
    /// The labels, which stay decoded so that a label query need not decode the objects that it rejects.
    pub labels: Arc<Labels>,
    pub uid: Box<str>,
    pub is_terminating: bool,
    pub summary: Summary,
    decoded: Slot<T>,
}

impl<T: Object> Entry<T> {
    /// Creates an entry. `object` is the decoded form of `json`.
    pub fn new(
        json: Bytes,
        object: &Arc<T>,
        labels: Arc<Labels>,
        summary: Summary,
        listing: u32,
        recent: &DecodedObjects<T>,
    ) -> Self {
        let entry = Self {
            json,
            revision: object.revision(),
            listing,
            labels,
            uid: object.uid().into(),
            is_terminating: object.is_terminating(),
            summary,
            decoded: Arc::new(Mutex::new(Some(object.clone()))),
        };
        recent.push(&recent.changed, &entry);
        entry
    }

    /// Returns the decoded object, or `None` if decoding fails, although it succeeded on insertion.
    pub fn decoded(&self, recent: &DecodedObjects<T>) -> Option<Arc<T>> {
        let object = {
            let mut decoded = self.decoded.lock();
            if let Some(object) = &*decoded {
                return Some(object.clone());
            }
            decoded.insert(self.decode()?).clone()
        };
        recent.push(&recent.read, self);
        Some(object)
    }

    /// Like [`Self::decoded`], for an entry that is about to be dropped.
    pub fn take_decoded(&self) -> Option<Arc<T>> {
        let decoded = self.decoded.lock().take();
        decoded.or_else(|| self.decode())
    }

    fn decode(&self) -> Option<Arc<T>> {
        // The same bytes were decoded when the entry was inserted.
        decode(&self.json, &Meta::parse(&self.json).ok()?).ok()
    }
}

/// Frees the decoded object at once: it is unreachable, and still in the CPU's caches.
impl<T> Drop for Entry<T> {
    fn drop(&mut self) {
        *self.decoded.lock() = None;
    }
}

/// The most recently decoded objects.
pub struct DecodedObjects<T> {
    changed: Mutex<Window<T>>,
    read: Mutex<Window<T>>,
    keeps_all: bool,
}

struct Window<T> {
    /// With their length as JSON, oldest first.
    objects: VecDeque<(usize, Slot<T>)>,
    bytes: usize,
    limit: usize,
}

impl<T> Default for DecodedObjects<T> {
    fn default() -> Self {
        let window = |limit| {
            Mutex::new(Window {
                objects: VecDeque::new(),
                bytes: 0,
                limit,
            })
        };
        Self {
            changed: window(CHANGED_BYTES),
            read: window(READ_BYTES),
            keeps_all: false,
        }
    }
}

impl<T> DecodedObjects<T> {
    /// Lets every object stay decoded from now on.
    pub fn keep_all(&mut self) {
        self.keeps_all = true;
    }

    fn push(&self, window: &Mutex<Window<T>>, entry: &Entry<T>) {
        if self.keeps_all {
            return;
        }
        let mut window = window.lock();
        window
            .objects
            .push_back((entry.json.len(), entry.decoded.clone()));
        window.bytes += entry.json.len();
        while window.bytes > window.limit
            && let Some((length, slot)) = window.objects.pop_front()
        {
            window.bytes -= length;
            *slot.lock() = None;
        }
    }
}

/// Decodes the object that `meta` was parsed from, without `managedFields`: they would take most of the time,
/// and no controller reads them.
pub fn decode<T: Object>(json: &[u8], meta: &Meta<'_>) -> Result<Arc<T>, serde_json::Error> {
    let cut = meta
        .managed_fields_in(json)
        .map(|at| [&json[..at.start], b"null", &json[at.end..]].concat());
    // UTF-8 is validated once for the whole text, not string by string.
    let text = str::from_utf8(cut.as_deref().unwrap_or(json)).map_err(serde::de::Error::custom)?;
    skiff_formats::decode::from_str(text).map(Arc::new)
}
