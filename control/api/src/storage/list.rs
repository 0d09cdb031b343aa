//! The result of a list, and its encoding as JSON.

use bytes::{Bytes, BytesMut};
use serde_json::Value;
use skiff_resources::Resource;
use skiff_store::{Entry, Revision};

use super::unreadable;

/// An object that was read: its entry, and its wire form on demand.
#[derive(Clone)]
pub struct Object {
    /// The stored entry.
    pub entry: Entry,
    /// The wire form.
    pub bytes: Bytes,
}

/// A page of objects.
pub struct List {
    /// The revision it shows.
    pub revision: Revision,
    /// The objects in key order.
    pub items: Vec<Object>,
    /// The token for the next page.
    pub continue_token: Option<String>,
    /// How many more there are, when that is known.
    pub remaining: Option<usize>,
    /// Unreadable objects that the selector might have matched, and that were left out.
    pub unreadable: Vec<Entry>,
}

/// The chunk size of a streamed list.
const CHUNK_BYTES: usize = 128 << 10;

impl List {
    /// The JSON after the last item.
    pub(crate) const TAIL: &[u8] = b"]}";

    /// The warning about unreadable objects, if any were left out.
    pub(crate) fn warning(&self) -> Option<String> {
        unreadable::warning(&self.unreadable)
    }

    /// Leaves `apiVersion` and `kind` out of the items, as Kubernetes does for built-in kinds.
    /// A list of custom objects keeps them, and always has `continue`.
    pub(crate) fn in_wire_form(mut self, resource: &Resource) -> Self {
        if resource.custom.is_some() {
            self.continue_token.get_or_insert_default();
            return self;
        }
        strip_types(resource, &mut self.items);
        self
    }

    /// Returns the JSON of some items of a built-in kind, as they stand in a list.
    pub(crate) fn join_items(resource: &Resource, mut items: Vec<Object>) -> Bytes {
        strip_types(resource, &mut items);
        let mut out = BytesMut::new();
        for (index, item) in items.iter().enumerate() {
            append(&mut out, index, item);
        }
        out.freeze()
    }

    /// Returns the body of a list, concatenating the items' bytes.
    pub fn to_bytes(&self, api_version: &str, kind: &str) -> Bytes {
        let head = self.head(api_version, kind);
        let mut out = BytesMut::with_capacity(self.size(&head));
        out.extend_from_slice(head.as_bytes());
        for (index, item) in self.items.iter().enumerate() {
            append(&mut out, index, item);
        }
        out.extend_from_slice(Self::TAIL);
        out.freeze()
    }

    /// Returns the bytes of [`to_bytes`](Self::to_bytes) as lazily built chunks, and their total length. The
    /// first chunk can be sent at once, and the list is never in memory twice.
    pub(crate) fn into_pieces(
        self,
        api_version: &str,
        kind: &str,
    ) -> (usize, impl Iterator<Item = Bytes> + Send + use<>) {
        let head = self.head(api_version, kind);
        let size = self.size(&head);
        let mut items = self.items.into_iter().enumerate().peekable();
        let mut begun = Some(head);
        let pieces = std::iter::from_fn(move || {
            items.peek()?;
            let mut out = BytesMut::with_capacity(CHUNK_BYTES + (CHUNK_BYTES >> 3));
            if let Some(head) = begun.take() {
                out.extend_from_slice(head.as_bytes());
            }
            while out.len() < CHUNK_BYTES
                && let Some((index, item)) = items.next()
            {
                append(&mut out, index, &item);
            }
            if items.peek().is_none() {
                out.extend_from_slice(Self::TAIL);
            }
            Some(out.freeze())
        });
        (size, pieces)
    }

    /// Bytes of all items.
    pub(crate) fn item_bytes(&self) -> usize {
        self.items.iter().map(|item| item.bytes.len()).sum()
    }

    /// Returns the JSON before the first item.
    pub(crate) fn head(&self, api_version: &str, kind: &str) -> String {
        format!(
            "{{\"kind\":\"{kind}\",\"apiVersion\":\"{api_version}\",\"metadata\":{},\"items\":[",
            self.metadata()
        )
    }

    fn size(&self, head: &str) -> usize {
        head.len() + self.item_bytes() + self.items.len().saturating_sub(1) + Self::TAIL.len()
    }

    /// `metadata` of the list.
    pub fn metadata(&self) -> Value {
        let mut metadata = serde_json::json!({"resourceVersion": self.revision.to_string()});
        if let Some(token) = &self.continue_token {
            metadata["continue"] = token.as_str().into();
        }
        if let Some(remaining) = self.remaining {
            metadata["remainingItemCount"] = remaining.into();
        }
        metadata
    }
}

/// Removes `apiVersion` and `kind` from the items. To avoid a copy, an item then starts with the comma after
/// them, which [`append`] replaces.
fn strip_types(resource: &Resource, items: &mut [Object]) {
    let head = format!(
        r#"{{"apiVersion":"{}","kind":"{}""#,
        super::api_version_of(resource),
        resource.kind
    );
    for item in items
        .iter_mut()
        .filter(|item| item.bytes.starts_with(head.as_bytes()))
    {
        bytes::Buf::advance(&mut item.bytes, head.len());
    }
}

fn append(out: &mut BytesMut, index: usize, item: &Object) {
    if index > 0 {
        out.extend_from_slice(b",");
    }
    match item.bytes.strip_prefix(b",") {
        Some(members) => {
            out.extend_from_slice(b"{");
            out.extend_from_slice(members);
        }
        None => out.extend_from_slice(&item.bytes),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_in_pieces_is_the_list() {
        for count in [1, 2, 300] {
            let item = |number: usize| Object {
                entry: Entry {
                    key: Bytes::new(),
                    value: Bytes::new(),
                    create_revision: 1,
                    mod_revision: 1,
                },
                bytes: Bytes::from("x".repeat(number * 7)),
            };
            let list = List {
                revision: 5,
                items: (0..count).map(item).collect(),
                continue_token: None,
                remaining: None,
                unreadable: Vec::new(),
            };
            let whole = list.to_bytes("v1", "Pod");
            let (size, pieces) = list.into_pieces("v1", "Pod");
            let pieces: Vec<Bytes> = pieces.collect();
            assert_eq!(pieces.concat(), whole);
            assert_eq!(size, whole.len());
            assert_eq!(pieces.len() > 1, count == 300);
        }
    }
}
