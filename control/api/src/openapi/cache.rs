//! The cache of one document: its hash, and its body in each encoding that a client has asked for.
//!
//! Go's clients all accept gzip, so a server usually keeps only the compressed body of a large document.

use bytes::Bytes;
use http::{HeaderMap, header};
use parking_lot::Mutex;

use crate::{
    request::header_text,
    response::{Encoded, takes_gzip},
    status::Status,
};

/// The answer to a request.
pub(super) struct Hit {
    pub(super) hash: String,
    /// `None` if the client has the document with this hash.
    pub(super) body: Option<Encoded>,
}

impl Hit {
    /// Returns `None` if the client needs a body and there is none.
    fn new(entry: &Entry, headers: &HeaderMap) -> Option<Self> {
        let body = if has_etag(headers, &entry.hash) {
            None
        } else {
            Some(entry.bodies[slot(headers)].clone()?)
        };
        let hash = entry.hash.clone();
        Some(Self { hash, body })
    }
}

/// Readers never wait for a build. Writers must exclude each other.
#[derive(Default)]
pub(super) struct Cache(Mutex<Option<Entry>>);

struct Entry {
    hash: String,
    /// Indexed by [`slot`].
    bodies: [Option<Encoded>; 2],
}

impl Entry {
    fn new(hash: String) -> Self {
        let bodies = [None, None];
        Self { hash, bodies }
    }

    /// Returns the hash and the uncompressed body, if that is kept.
    fn plain(&self) -> Option<(String, Bytes)> {
        let body = self.bodies.iter().flatten().find(|body| !body.is_gzip)?;
        Some((self.hash.clone(), body.bytes.clone()))
    }
}

/// The index of the body that a request with these headers gets.
fn slot(headers: &HeaderMap) -> usize {
    usize::from(takes_gzip(headers))
}

fn has_etag(headers: &HeaderMap, hash: &str) -> bool {
    header_text(headers, header::IF_NONE_MATCH).is_some_and(|tags| tags.contains(&format!("\"{hash}\"")))
}

impl Cache {
    /// Returns the answer to a request with these headers, if it needs no work.
    pub(super) fn get(&self, headers: &HeaderMap) -> Option<Hit> {
        Hit::new(self.0.lock().as_ref()?, headers)
    }

    /// Returns the answer to a request with these headers. `build` returns the hash and the bytes.
    pub(super) fn get_or_build(
        &self,
        headers: &HeaderMap,
        build: impl FnOnce() -> Result<(String, Bytes), Status>,
    ) -> Result<Hit, Status> {
        if let Some(hit) = self.get(headers) {
            return Ok(hit);
        }
        let plain = self.0.lock().as_ref().and_then(Entry::plain);
        let (hash, bytes) = plain.map_or_else(build, Ok)?;
        let body = Encoded::new(bytes, headers);
        let mut kept = self.0.lock();
        kept.take_if(|entry| entry.hash != hash);
        let entry = kept.get_or_insert_with(|| Entry::new(hash.clone()));
        entry.bodies[slot(headers)] = Some(body.clone());
        let body = (!has_etag(headers, &hash)).then_some(body);
        Ok(Hit { hash, body })
    }

    pub(super) fn hash(&self) -> Option<String> {
        self.0.lock().as_ref().map(|entry| entry.hash.clone())
    }

    /// Replaces the content with a hash that has no body yet.
    pub(super) fn set_hash(&self, hash: String) {
        *self.0.lock() = Some(Entry::new(hash));
    }

    /// The total length of the bodies.
    pub(super) fn size(&self) -> usize {
        let kept = self.0.lock();
        let bodies = kept.iter().flat_map(|entry| &entry.bodies).flatten();
        bodies.map(|body| body.bytes.len()).sum()
    }

    /// Frees the bodies and keeps the hash.
    pub(super) fn drop_bodies(&self) {
        if let Some(entry) = &mut *self.0.lock() {
            entry.bodies = [None, None];
        }
    }
}
