//! Text that a rule builds from a request, such as a rewritten path or a `Location`.

use std::ops::Deref;

use bytes::Bytes;
use http::{HeaderValue, Uri, uri::PathAndQuery};
use percent_encoding::{AsciiSet, percent_encode};

use crate::{config::MAX_HEADER_BYTES, downstream::OpenRequest, refusal::Refusal};

/// The first allocation, which most URLs fit into.
const MIN_CAPACITY: usize = 128;

/// A URL or a header value of at most [`MAX_HEADER_BYTES`]. It charges its request before it grows, until the
/// response begins.
pub(super) struct Text<'a> {
    request: &'a OpenRequest,
    bytes: Vec<u8>,
}

impl<'a> Text<'a> {
    pub fn new(request: &'a OpenRequest) -> Self {
        Self {
            request,
            bytes: Vec::new(),
        }
    }

    /// Returns the concatenation of `parts`.
    pub fn concat(request: &'a OpenRequest, parts: &[&str]) -> Result<Self, Refusal> {
        let mut text = Self::new(request);
        parts.iter().try_for_each(|part| text.push(part))?;
        Ok(text)
    }

    /// Appends `part`. Fails with `PathTooLong` at the limit, and with `OverMemory` if the client's share has
    /// no room.
    pub fn push(&mut self, part: impl AsRef<[u8]>) -> Result<(), Refusal> {
        let part = part.as_ref();
        let length = self.bytes.len() + part.len();
        if length > MAX_HEADER_BYTES {
            return Err(Refusal::PathTooLong);
        }
        if length > self.bytes.capacity() {
            let capacity = length.next_power_of_two().max(MIN_CAPACITY);
            self.request.reserve_memory(capacity - self.bytes.capacity())?;
            self.bytes.reserve_exact(capacity - self.bytes.len());
        }
        self.bytes.extend_from_slice(part);
        Ok(())
    }

    /// Appends `part`, with the characters of `set` percent-encoded.
    pub fn push_encoded(&mut self, part: &[u8], set: &'static AsciiSet) -> Result<(), Refusal> {
        percent_encode(part, set).try_for_each(|encoded| self.push(encoded))
    }

    pub fn prepend(&mut self, part: &str) -> Result<(), Refusal> {
        self.push(part)?;
        self.bytes.rotate_right(part.len());
        Ok(())
    }

    pub fn pop(&mut self) {
        self.bytes.pop();
    }

    /// Returns the text as a header value, unless it has a control character.
    pub fn into_value(self) -> Option<HeaderValue> {
        HeaderValue::from_maybe_shared(Bytes::from(self.bytes)).ok()
    }

    /// Returns the text as a request target in origin form.
    pub fn into_target(self) -> Result<Uri, Refusal> {
        let target = PathAndQuery::from_maybe_shared(Bytes::from(self.bytes));
        Ok(target.map_err(|_| Refusal::InvalidPath)?.into())
    }
}

impl Deref for Text<'_> {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes
    }
}
