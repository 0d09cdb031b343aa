//! One object in a cache, and those that are decoded.

use std::{collections::VecDeque, sync::Arc};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::machinery::{Object, pods::Summary, selector::Labels};

/// Bytes of JSON whose objects stay decoded, in which they take five times as much: some 1 500 pods.
const RECENT_BYTES: usize = 4 << 20;

/// Where an object is while it is decoded. (A weak reference would keep the room of the object, of which a pod takes 1.4 KB.)
type Slot<T> = Arc<Mutex<Option<Arc<T>>>>;

/// An object.
pub struct Held<T> {
    pub json: Bytes,
    pub revision: u64,
    /// The last listing that it was in.
    pub listing: u32,
    /// At hand, so that those with other labels need not be decoded.
    pub labels: Arc<Labels>,
    pub uid: Box<str>,
    pub is_terminating: bool,
    pub summary: Summary,
    decoded: Slot<T>,
}

impl<T: Object> Held<T> {
    /// `object` is what `json` says.
    pub fn new(
        json: Bytes,
        object: &Arc<T>,
        labels: Arc<Labels>,
        summary: Summary,
        listing: u32,
        recent: &Recent<T>,
    ) -> Self {
        let held = Self {
            json,
            revision: object.revision(),
            listing,
            labels,
            uid: object.uid().into(),
            is_terminating: object.is_terminating(),
            summary,
            decoded: Arc::new(Mutex::new(Some(object.clone()))),
        };
        recent.push(held.json.len(), held.decoded.clone());
        held
    }

    /// The object; none if it can't be decoded, which it could be when it came.
    pub fn decoded(&self, recent: &Recent<T>) -> Option<Arc<T>> {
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

/// Nobody can ask for it any more, and now it is still in the processor's caches.
impl<T> Drop for Held<T> {
    fn drop(&mut self) {
        *self.decoded.lock() = None;
    }
}

/// The objects decoded last.
pub struct Recent<T>(Mutex<Inner<T>>);

struct Inner<T> {
    /// With their length as JSON, oldest first.
    objects: VecDeque<(usize, Slot<T>)>,
    bytes: usize,
    keeps_all: bool,
}

impl<T> Default for Recent<T> {
    fn default() -> Self {
        Self(Mutex::new(Inner {
            objects: VecDeque::new(),
            bytes: 0,
            keeps_all: false,
        }))
    }
}

impl<T> Recent<T> {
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
