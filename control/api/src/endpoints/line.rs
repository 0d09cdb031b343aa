//! The line that adds one revision of a slice. It is encoded and compressed when the first node needs it, and
//! once for all nodes.

use std::sync::{LazyLock, OnceLock};

use bytes::Bytes;
use parking_lot::Mutex;
use serde_json::Value;
use skiff_protocol::endpoints::SliceId;

use crate::response::gzip::{Compressor, Part};

static COMPRESSOR: LazyLock<Mutex<Compressor>> = LazyLock::new(Mutex::default);

/// The `add` message of a slice.
pub(super) struct Line {
    id: SliceId,
    /// The slice's JSON, which shares its memory with the store.
    json: Bytes,
    compressed: OnceLock<Part>,
}

impl Line {
    pub fn new(id: SliceId, json: Bytes) -> Self {
        Self {
            id,
            json,
            compressed: OnceLock::new(),
        }
    }

    /// Returns the size of the stored slice.
    pub fn slice_bytes(&self) -> usize {
        self.json.len()
    }

    /// Returns the line with the fields that an agent reads, as a part of a gzip stream.
    pub fn compressed(&self) -> &Part {
        self.compressed.get_or_init(|| {
            // If the slice cannot be reduced, the agent gets all of it.
            let reduced = without_bookkeeping(&self.json);
            let slice = reduced.as_deref().unwrap_or(&self.json);
            let line = [format!(r#"{{"add":[{},"#, self.id).as_bytes(), slice, b"]}\n"].concat();
            COMPRESSOR.lock().compress(&line)
        })
    }
}

/// Removes the bookkeeping of a slice and the UIDs of its pods. Those are random, so they would be most of
/// the compressed line.
fn without_bookkeeping(json: &[u8]) -> serde_json::Result<Vec<u8>> {
    let mut slice: Value = serde_json::from_slice(json)?;
    keep(
        slice.get_mut("metadata"),
        &["name", "namespace", "labels", "annotations"],
    );
    if let Some(Value::Array(endpoints)) = slice.get_mut("endpoints") {
        for endpoint in endpoints {
            keep(endpoint.get_mut("targetRef"), &["name"]);
        }
    }
    serde_json::to_vec(&slice)
}

fn keep(object: Option<&mut Value>, fields: &[&str]) {
    if let Some(Value::Object(object)) = object {
        object.retain(|name, _| fields.contains(&name.as_str()));
    }
}
