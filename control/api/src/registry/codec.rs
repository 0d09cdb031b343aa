//! Between objects and stored bytes.
//!
//! The layout of stored bytes is fixed: `{"apiVersion":…,"kind":…,"metadata":{"resourceVersion":"<spliced>",…},…}`,
//! so that the place of the revision is known without searching. Secrets are sealed: see `seal.rs`.

use std::{path::Path, sync::Arc};

use bytes::Bytes;
use serde_json::Value;
use skiff_resources::Resource;
use skiff_store::{Entry, Revision, Store};

use super::{
    file_key::{FileKeys, KeyError},
    meta,
    parsed::Parsed,
    seal::Seal,
};
use crate::status::Status;

/// Encodes, seals, opens and parses.
pub(crate) struct Codec {
    pub(super) seal: Seal,
    parsed: Parsed,
}

impl Codec {
    pub(crate) fn open(key_file: &Path, store: Store) -> Result<Self, KeyError> {
        Ok(Self {
            seal: Seal::new(FileKeys::open(key_file)?, store),
            parsed: Parsed::default(),
        })
    }

    /// The value to store for an object (in the stored shape).
    pub(crate) fn encode(
        &self,
        resource: &Resource,
        key: &[u8],
        object: &Value,
    ) -> Result<skiff_store::Value, Status> {
        let (bytes, at) = layout(object);
        if !is_secret(resource) {
            return Ok(skiff_store::Value {
                bytes,
                revision_at: Some(at),
            });
        }
        Ok(skiff_store::Value {
            bytes: self.seal.seal(key, &bytes, at)?,
            revision_at: None,
        })
    }

    /// The JSON of an entry as stored, with secrets in clear. `revision` is the one it is to show.
    pub(super) fn plain(&self, entry: &Entry, revision: Revision) -> Result<Bytes, Status> {
        if !Seal::is_sealed(&entry.value) {
            return Ok(entry.value.clone());
        }
        let broken = || {
            Status::internal(
                "the keys of this server can't decrypt this secret: put the key back that it was sealed with, or delete it",
            )
        };
        let (at, plain) = self.seal.open(entry).ok_or_else(broken)?;
        let (before, after) = plain.split_at_checked(at).ok_or_else(broken)?;
        let revision = revision.to_string();
        Ok([before, revision.as_bytes(), after].concat().into())
    }

    /// The bytes of an entry as they go on the wire for this resource.
    pub(crate) fn bytes(
        &self,
        resource: &Resource,
        entry: &Entry,
        revision: Revision,
    ) -> Result<Bytes, Status> {
        let plain = self.plain(entry, revision)?;
        if resource.strategy.is_storage_form() {
            return Ok(plain);
        }
        Ok(wire(resource, parse_stored(&plain)?))
    }

    /// The object of an entry in the stored shape, parsed; shared by all who hold the same revision.
    pub(crate) fn value(&self, entry: &Entry, revision: Revision) -> Result<Arc<Value>, Status> {
        if let Some(value) = self.parsed.get(&entry.key, revision) {
            return Ok(value);
        }
        let plain = self.plain(entry, revision)?;
        let value = Arc::new(parse_stored(&plain)?);
        self.parsed.put(entry.key.clone(), revision, &value, plain.len());
        Ok(value)
    }

    /// The same of an entry that has just been written: `object`, with its new revision. What is kept need not be parsed by who asks for
    /// it next; but a thousand objects that nobody asks for are several megabytes, which don't stay in the processor's caches.
    pub(super) fn stored(&self, entry: &Entry, mut object: Value, is_kept: bool) -> Arc<Value> {
        let revision = entry.mod_revision;
        meta::metadata(&mut object).insert("resourceVersion".into(), revision.to_string().into());
        let value = Arc::new(object);
        if is_kept {
            self.parsed
                .put(entry.key.clone(), revision, &value, entry.value.len());
        }
        value
    }
}

/// The wire form of an object in the stored shape.
pub(crate) fn wire(resource: &Resource, mut object: Value) -> Bytes {
    if !resource.strategy.is_storage_form() {
        resource.strategy.from_storage(&mut object);
    }
    Bytes::from(object.to_string())
}

fn parse_stored(bytes: &[u8]) -> Result<Value, Status> {
    serde_json::from_slice(bytes)
        .map_err(|e| Status::internal(format!("a stored object does not parse: {e}")))
}

/// Whether its objects are sealed where they are stored.
pub(crate) fn is_secret(resource: &Resource) -> bool {
    resource.group.is_empty() && resource.plural == "secrets"
}

/// Serialises an object in the fixed layout; returns the bytes and where the revision goes.
fn layout(object: &Value) -> (Bytes, u32) {
    let mut out = Vec::with_capacity(1024);
    let empty = serde_json::Map::new();
    let top = object.as_object().unwrap_or(&empty);
    out.push(b'{');
    for key in ["apiVersion", "kind"] {
        json_into(&mut out, key);
        out.push(b':');
        json_into(&mut out, top.get(key).unwrap_or(&Value::Null));
        out.push(b',');
    }
    out.extend_from_slice(b"\"metadata\":{\"resourceVersion\":\"");
    let at = out.len() as u32;
    out.push(b'"');
    let metadata = top.get("metadata").and_then(Value::as_object).unwrap_or(&empty);
    for (key, value) in metadata.iter().filter(|(key, _)| *key != "resourceVersion") {
        field_into(&mut out, key, value);
    }
    out.push(b'}');
    let front = ["apiVersion", "kind", "metadata"];
    for (key, value) in top.iter().filter(|(key, _)| !front.contains(&key.as_str())) {
        field_into(&mut out, key, value);
    }
    out.push(b'}');
    (out.into(), at)
}

fn field_into(out: &mut Vec<u8>, key: &str, value: &Value) {
    out.push(b',');
    json_into(out, key);
    out.push(b':');
    json_into(out, value);
}

fn json_into<T: serde::Serialize + ?Sized>(out: &mut Vec<u8>, value: &T) {
    // Writing JSON values into memory does not fail.
    let _ = serde_json::to_writer(out, value);
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_revision_goes_where_the_layout_says() {
        let object = json!({"kind": "X", "apiVersion": "v1", "data": {"a": "b"},
            "metadata": {"name": "n", "resourceVersion": "3"}});
        let (bytes, at) = layout(&object);
        let spliced = [&bytes[..at as usize], b"77", &bytes[at as usize..]].concat();
        let back: Value = serde_json::from_slice(&spliced).unwrap();
        assert_eq!(back["metadata"], json!({"name": "n", "resourceVersion": "77"}));
        assert_eq!(back["data"], object["data"]);
    }
}
