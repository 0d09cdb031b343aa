//! Converts between objects and stored bytes.
//!
//! The layout of stored bytes is fixed:
//! `{"apiVersion":…,"kind":…,"metadata":{"resourceVersion":"<spliced>",…},…}`, so that the place of the
//! revision is known without searching. Secrets are sealed: see `seal.rs`.
//!
//! Every object passes here on its way to and from the store, and [`verify`] is applied in both directions.

use std::{path::Path, sync::Arc};

use bytes::Bytes;
use serde_json::Value;
use skiff_resources::Resource;
use skiff_schema::Type;
use skiff_store::{Entry, Revision, Store};

use super::{
    api_version_of,
    file_key::{FileKeys, KeyError},
    meta,
    outline::{Outline, Selection},
    parsed::{Origin, ParsedCache},
    seal::Seal,
    unreadable::{self, Findings, Location},
    verified::VerificationCache,
};
use crate::status::{Status, invalid_value};

/// Why stored bytes are not a readable object.
#[derive(Debug, thiserror::Error)]
enum DecodeError {
    #[error(
        "the keys of this server can't decrypt it; restore the key that it was encrypted with to keep it"
    )]
    Undecryptable,
    #[error("its key names no resource")]
    UnknownResource,
    #[error(
        "it is not a {0} in a known format; if a newer version of skiff wrote it, upgrade this server to keep it"
    )]
    UnknownFormat(String),
    #[error("it is not an object of the group {0}")]
    OtherGroup(String),
    #[error(transparent)]
    Schema(serde_json::Error),
}

/// Encodes, seals, opens and parses.
pub(crate) struct Codec {
    pub(crate) seal: Seal,
    pub(super) parsed: ParsedCache,
    pub(crate) findings: Findings,
    verified: VerificationCache,
    store: Store,
}

impl Codec {
    pub(crate) fn open(key_file: Option<&Path>, store: Store) -> Result<Self, KeyError> {
        let keys = match key_file {
            Some(path) => FileKeys::open(path)?,
            None => FileKeys::in_memory(),
        };
        Ok(Self {
            seal: Seal::new(keys, store.clone()),
            parsed: ParsedCache::default(),
            findings: Findings::default(),
            verified: VerificationCache::default(),
            store,
        })
    }

    /// The value to store for an object (in the stored shape).
    ///
    /// # Errors
    /// 422 for an object that could not be read back.
    pub(crate) fn encode(
        &self,
        resource: &Resource,
        key: &[u8],
        object: &Value,
    ) -> Result<skiff_store::Value, Status> {
        let (bytes, at) = verified_layout(resource, key, object)?;
        self.proposal(resource, key, bytes, at)
    }

    /// Encodes a change of a stored object, as [`encode`](Self::encode) does. `change` may be shown only the
    /// selected fields.
    pub(crate) fn amend(
        &self,
        resource: &Resource,
        entry: &Entry,
        selection: Selection,
        change: impl FnOnce(Value) -> Result<Value, Status>,
    ) -> Result<skiff_store::Value, Status> {
        let json = self.plain(entry, entry.mod_revision)?;
        let Some((excerpt, rest)) = Outline::split(&json, selection) else {
            return self.encode(resource, &entry.key, &change(parse_stored(&json)?)?);
        };
        let excerpt = change(excerpt)?;
        // Verifying the excerpt is enough: each field is sound or not by itself, and the other fields were
        // verified when they were read.
        let (changed, _) = verified_layout(resource, &entry.key, &excerpt)?;
        let mut out = Vec::with_capacity(json.len() + changed.len());
        let at = rest.join_into(&mut out, &excerpt);
        self.proposal(resource, &entry.key, out.into(), at)
    }

    fn proposal(
        &self,
        resource: &Resource,
        key: &[u8],
        bytes: Bytes,
        at: u32,
    ) -> Result<skiff_store::Value, Status> {
        if !is_secret(resource) {
            let value = skiff_store::Value {
                bytes,
                revision_at: Some(at),
            };
            self.verified.propose(key, &value);
            return Ok(value);
        }
        Ok(skiff_store::Value {
            bytes: self.seal.seal(key, &bytes, at)?,
            revision_at: None,
        })
    }

    /// The verified JSON of an entry, with secrets in clear. `revision` is the one it is to show.
    ///
    /// # Errors
    /// 500 with the remedy for an unreadable object, which is reported once.
    pub(crate) fn plain(&self, entry: &Entry, revision: Revision) -> Result<Bytes, Status> {
        let read = self
            .unseal(entry, revision)
            .and_then(|json| self.verify_or_repair(&entry.key, revision, json));
        read.map_err(|why| {
            let why = why.to_string();
            let error = unreadable::error(&entry.key, &why);
            if self.verified.should_log(&entry.key, revision) {
                tracing::error!(%error, "unreadable object in the store");
                self.findings.push(entry, why);
            }
            error
        })
    }

    /// Notes that an entry came from [`Codec::encode`], which has verified it.
    pub(crate) fn trust(&self, entry: &Entry) {
        self.verified.insert(&entry.key, entry.mod_revision, &self.store);
        self.verified.withdraw(&entry.key);
    }

    /// An object whose only fault is in its managed fields is served without them: they are bookkeeping,
    /// which clients may reset.
    fn verify_or_repair(&self, key: &[u8], revision: Revision, json: Bytes) -> Result<Bytes, DecodeError> {
        if self.verified.contains(key, revision) || self.verified.was_proposed(key, &json) {
            return Ok(json);
        }
        let Err(why) = verify(key, &json) else {
            self.verified.insert(key, revision, &self.store);
            return Ok(json);
        };
        let Some(object) = unreadable::without_managed_fields(&json) else {
            return Err(why);
        };
        let (repaired, at) = layout(&object);
        verify(key, &repaired)?;
        if self.verified.should_log(key, revision) {
            let key = String::from_utf8_lossy(key);
            tracing::warn!(%key, why = why.to_string(), "serving a stored object without its unreadable managedFields");
        }
        splice(&repaired, at as usize, revision).ok_or(why)
    }

    fn unseal(&self, entry: &Entry, revision: Revision) -> Result<Bytes, DecodeError> {
        if !Seal::is_sealed(&entry.value) {
            return Ok(entry.value.clone());
        }
        let opened = self.seal.open(entry);
        opened
            .and_then(|(at, plain)| splice(&plain, at, revision))
            .ok_or(DecodeError::Undecryptable)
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
        let mut object = parse_stored(&plain)?;
        resource.strategy.from_storage(&mut object);
        Ok(serialize(&object))
    }

    /// Returns the parsed object of an entry in the stored shape. All readers of a revision share it.
    pub(crate) fn value(&self, entry: &Entry, revision: Revision) -> Result<Arc<Value>, Status> {
        if let Some(value) = self.parsed.get(&entry.key, revision) {
            return Ok(value);
        }
        let plain = self.plain(entry, revision)?;
        let value = Arc::new(parse_stored(&plain)?);
        // The entry of a custom object differs with the version in which it is read.
        if Location::parse(&entry.key).is_some_and(|at| at.built_in().is_some()) {
            self.parsed
                .put(entry.key.clone(), revision, &value, plain.len(), Origin::Read);
        }
        Ok(value)
    }

    /// Returns the [`value`](Self::value) of an entry whose [`bytes`](Self::bytes) have been read. Those were
    /// verified, so parsing them does not fail.
    pub(crate) fn verified_value(&self, entry: &Entry, revision: Revision) -> Arc<Value> {
        self.value(entry, revision).unwrap_or_default()
    }

    /// Returns the value of an entry that has just been written: `object`, with its new revision.
    pub(crate) fn stored(&self, entry: &Entry, mut object: Value, is_kept: bool) -> Arc<Value> {
        let revision = entry.mod_revision;
        meta::metadata(&mut object).insert("resourceVersion".into(), revision.to_string().into());
        let value = Arc::new(object);
        if is_kept {
            self.parsed.put(
                entry.key.clone(),
                revision,
                &value,
                entry.value.len(),
                Origin::Written,
            );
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

fn splice(json: &[u8], at: usize, revision: Revision) -> Option<Bytes> {
    let (before, after) = json.split_at_checked(at)?;
    Some([before, revision.to_string().as_bytes(), after].concat().into())
}

/// Returns the [`layout`] of an object that passes [`verify`].
fn verified_layout(resource: &Resource, key: &[u8], object: &Value) -> Result<(Bytes, u32), Status> {
    let (bytes, at) = layout(object);
    if !stored_type(key, &bytes).is_ok_and(|ty| skiff_schema::is_surely_sound(object, ty))
        && let Err(why) = verify(key, &bytes)
    {
        let error = invalid_value("<root>", format!("clients could not read it back: {why}"));
        return Err(Status::invalid(resource, meta::name(object), &[error]));
    }
    Ok((bytes, at))
}

/// Checks that JSON is an object of the kind that is stored under `key`, and that every client can read it.
/// Returns why not.
fn verify(key: &[u8], json: &[u8]) -> Result<(), DecodeError> {
    skiff_schema::verify(json, stored_type(key, json)?).map_err(DecodeError::Schema)
}

/// Returns the type that is stored under `key`, if the JSON starts like it.
fn stored_type(key: &[u8], json: &[u8]) -> Result<Option<Type>, DecodeError> {
    let at = Location::parse(key).ok_or(DecodeError::UnknownResource)?;
    let Some(resource) = at.built_in() else {
        return custom_type(at.group, json).map(Some);
    };
    let api_version = api_version_of(resource);
    let kind = &resource.kind;
    let head = [
        "{\"apiVersion\":\"",
        &*api_version,
        "\",\"kind\":\"",
        &**kind,
        "\",\"metadata\":{",
    ];
    let mut head = head.into_iter();
    if head
        .try_fold(json, |rest, part| rest.strip_prefix(part.as_bytes()))
        .is_none()
    {
        return Err(DecodeError::UnknownFormat(kind.to_string()));
    }
    Ok(resource.schema.ty())
}

/// A custom object may be in any version of its group, and only its metadata has fixed types.
fn custom_type(group: &str, json: &[u8]) -> Result<Type, DecodeError> {
    let rest = json
        .strip_prefix(b"{\"apiVersion\":\"")
        .and_then(|rest| rest.strip_prefix(group.as_bytes()));
    if !rest.is_some_and(|rest| rest.starts_with(b"/")) {
        return Err(DecodeError::OtherGroup(group.to_owned()));
    }
    Ok(Type::metadata_only())
}

/// The JSON of an object in the layout of the store, with its resourceVersion.
pub(super) fn serialize(object: &Value) -> Bytes {
    let (bytes, at) = layout(object);
    let (before, after) = bytes.split_at(at as usize);
    [
        before,
        meta::text(object, "metadata.resourceVersion").as_bytes(),
        after,
    ]
    .concat()
    .into()
}

fn parse_stored(bytes: &[u8]) -> Result<Value, Status> {
    // One UTF-8 check of the whole object is cheaper than one for each string.
    std::str::from_utf8(bytes)
        .map_err(serde::de::Error::custom)
        .and_then(serde_json::from_str)
        .map_err(|e| Status::internal(format!("a stored object does not parse: {e}")))
}

/// Whether a resource's objects are sealed in the store.
pub(crate) fn is_secret(resource: &Resource) -> bool {
    resource.is("", "secrets")
}

/// Serialises an object in the fixed layout; returns the bytes and where the revision goes.
pub(super) fn layout(object: &Value) -> (Bytes, u32) {
    let mut out = Vec::with_capacity(4096);
    let empty = serde_json::Map::new();
    let top = object.as_object().unwrap_or(&empty);
    let at = head_into(&mut out, object);
    let metadata = top.get("metadata").and_then(Value::as_object).unwrap_or(&empty);
    for (key, value) in metadata.iter().filter(|(key, _)| *key != "resourceVersion") {
        field_into(&mut out, key, value);
    }
    out.push(b'}');
    let leading = ["apiVersion", "kind", "metadata"];
    for (key, value) in top.iter().filter(|(key, _)| !leading.contains(&key.as_str())) {
        field_into(&mut out, key, value);
    }
    out.push(b'}');
    (out.into(), at)
}

/// Writes an object up to the end of its empty resourceVersion. Returns where the revision goes.
pub(super) fn head_into(out: &mut Vec<u8>, object: &Value) -> u32 {
    out.push(b'{');
    for key in ["apiVersion", "kind"] {
        field_into(out, key, &object[key]);
    }
    out.extend_from_slice(br#","metadata":{"resourceVersion":"""#);
    out.len() as u32 - 1
}

pub(super) fn field_into(out: &mut Vec<u8>, key: &str, value: &impl serde::Serialize) {
    if out.last() != Some(&b'{') {
        out.push(b',');
    }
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
