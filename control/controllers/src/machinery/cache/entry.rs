//! A cache entry, and the set of recently decoded objects.

use std::{collections::VecDeque, sync::Arc};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::machinery::{Object, pods::Summary, selector::Labels};

/// The bytes of JSON whose objects stay decoded: about 1 500 pods. Decoded, they take five times as much.
const RECENT_BYTES: usize = 4 << 20;

/// Holds an object while it is decoded. A weak reference would keep its allocation, which is 1.4 KB for a pod.
type Slot<T> = Arc<Mutex<Option<Arc<T>>>>;

/// One cached object.
pub struct Entry<T> {
    pub json: Bytes,
    pub revision: u64,
    /// The number of the last list that included it.
    pub listing: u32,
    /// Kept decoded, so that a label query need not decode the objects that it rejects.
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
        recent.push(entry.json.len(), entry.decoded.clone());
        entry
    }

    /// Returns the decoded object, or `None` if decoding fails, although it succeeded on insertion.
    pub fn decoded(&self, recent: &DecodedObjects<T>) -> Option<Arc<T>> {
        let object = {
            let mut decoded = self.decoded.lock();
            if let Some(object) = &*decoded {
                return Some(object.clone());
            }
            decoded.insert(decode(&self.json).ok()?).clone()
        };
        recent.push(self.json.len(), self.decoded.clone());
        Some(object)
    }
}

/// Frees the decoded object at once: it is unreachable, and still in the CPU's caches.
impl<T> Drop for Entry<T> {
    fn drop(&mut self) {
        *self.decoded.lock() = None;
    }
}

/// The most recently decoded objects.
pub struct DecodedObjects<T>(Mutex<Inner<T>>);

struct Inner<T> {
    /// With their length as JSON, oldest first.
    objects: VecDeque<(usize, Slot<T>)>,
    bytes: usize,
    keeps_all: bool,
}

impl<T> Default for DecodedObjects<T> {
    fn default() -> Self {
        Self(Mutex::new(Inner {
            objects: VecDeque::new(),
            bytes: 0,
            keeps_all: false,
        }))
    }
}

impl<T> DecodedObjects<T> {
    /// Lets every object stay decoded from now on.
    pub fn keep_all(&mut self) {
        self.0.get_mut().keeps_all = true;
    }

    fn push(&self, length: usize, slot: Slot<T>) {
        let mut inner = self.0.lock();
        if inner.keeps_all {
            return;
        }
        inner.objects.push_back((length, slot));
        inner.bytes += length;
        while inner.bytes > RECENT_BYTES
            && let Some((length, slot)) = inner.objects.pop_front()
        {
            inner.bytes -= length;
            *slot.lock() = None;
        }
    }
}

pub fn decode<T: Object>(json: &[u8]) -> Result<Arc<T>, serde_json::Error> {
    let mut object: T = serde_json::from_slice(json)?;
    // Half of an object's size, and no controller reads it.
    object.metadata_mut().managed_fields = None;
    Ok(Arc::new(object))
}
