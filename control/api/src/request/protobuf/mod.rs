//! Kubernetes' protobuf encoding (`application/vnd.kubernetes.protobuf`): `k8s\0`, then a `runtime.Unknown`
//! with the type and the object. A request body becomes the same JSON value a JSON client would have sent;
//! [`encode`] writes answers from JSON values by the same table.
//!
//! Field numbers and JSON names are facts from the published `.proto` files and OpenAPI definitions, in
//! `generated.rs`. Go clients put every field that is no pointer on the wire, zero or not: canonical form
//! drops those where zero means "not given".

mod encode;
#[rustfmt::skip]
mod generated;
#[cfg(test)]
mod tests;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde_json::{Map, Value, json};
use skiff_schema::MAX_DEPTH;

#[cfg(test)]
pub(crate) use encode::encode;
pub(crate) use encode::{can_encode, encode_with_items, frame};
use generated::MESSAGES;

/// The media type.
pub(crate) const MEDIA_TYPE: &str = "application/vnd.kubernetes.protobuf";
const MAGIC: &[u8] = b"k8s\0";
/// The package of the types of the meta group.
const META: &str = "apimachinery.pkg.apis.meta.v1";

/// A type of the table.
struct Message {
    /// Published name without `io.k8s.`, e.g. `api.apps.v1.Deployment`. Sorted.
    name: &'static str,
    /// Sorted by number.
    fields: &'static [Field],
}

/// Number, JSON name (empty: the fields of this message belong to the object around it), kind and shape.
struct Field(u32, &'static str, Kind, Shape);

#[derive(Clone, Copy)]
enum Shape {
    One,
    List,
    Map,
}

#[derive(Clone, Copy)]
enum Kind {
    String,
    Bool,
    Int,
    Double,
    Bytes,
    Time,
    MicroTime,
    Quantity,
    IntOrString,
    /// JSON in bytes (`FieldsV1`, `RawExtension`, `JSON`).
    Raw,
    /// A message that stands for a list of strings (`ExtraValue`).
    Items,
    /// An index of [`MESSAGES`].
    Message(u16),
    /// An index of [`MESSAGES`], for a message whose JSON is the value of its last present field
    /// (`JSONSchemaPropsOrBool` and the like).
    Union(u16),
}

/// Why a body cannot be decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Error {
    /// The body does not begin with `k8s\0`.
    #[error("provided data does not appear to be a protobuf message, expected prefix [107 56 115 0]")]
    Magic,
    /// The body is truncated, or is not valid protobuf for its type.
    #[error("proto: malformed message")]
    Malformed,
    /// A recursive type is nested beyond what can be stored.
    #[error("proto: the object is nested more than {MAX_DEPTH} levels deep")]
    Depth,
    /// A string is not UTF-8.
    #[error("proto: a string is not UTF-8")]
    Utf8,
    /// The type is not in the table.
    #[error("no kind \"{0}\" is registered for protobuf")]
    Kind(String),
}

/// Decodes an object. `api_version` and `kind` come from the request, and apply when the body has none.
pub(crate) fn decode(bytes: &[u8], api_version: &str, kind: &str) -> Result<Value, Error> {
    let mut unknown = Reader(bytes.strip_prefix(MAGIC).ok_or(Error::Magic)?);
    let mut given_version = String::new();
    let mut given_kind = String::new();
    let mut raw = &[][..];
    while let Some((number, wire)) = unknown.field()? {
        match (number, wire) {
            (1, Wire::Bytes(bytes)) => {
                let mut meta = Reader(bytes);
                while let Some((number, wire)) = meta.field()? {
                    match (number, wire) {
                        (1, Wire::Bytes(text)) => given_version = utf8(text)?,
                        (2, Wire::Bytes(text)) => given_kind = utf8(text)?,
                        _ => {}
                    }
                }
            }
            (2, Wire::Bytes(bytes)) => raw = bytes,
            _ => {}
        }
    }
    let or = |given: String, asked: &str| if given.is_empty() { asked.to_owned() } else { given };
    let api_version = or(given_version, api_version);
    let kind = or(given_kind, kind);
    // Kubernetes still accepts this version, which has the same fields.
    let api_version = match (&*api_version, &*kind) {
        ("policy/v1beta1", "Eviction") => "policy/v1".to_owned(),
        _ => api_version,
    };
    let message = find(&api_version, &kind).ok_or_else(|| Error::Kind(kind.clone()))?;
    let mut object = Map::new();
    object.insert("apiVersion".into(), json!(api_version));
    object.insert("kind".into(), json!(kind));
    read(message, raw, &mut object, 0)?;
    let mut object = Value::Object(object);
    // Options have one type, whatever version they are sent under.
    if let Some(ty) = skiff_schema::lookup(&api_version, &kind).or_else(|| skiff_schema::lookup("v1", &kind))
    {
        skiff_schema::canonicalize(&mut object, ty);
    }
    Ok(object)
}

/// The message of a kind: `apps/v1` is in `api.apps.v1`, `rbac.authorization.k8s.io/v1` in `api.rbac.v1`;
/// options such as `DeleteOptions` are in the meta group whatever version they are sent under.
fn find(api_version: &str, kind: &str) -> Option<&'static Message> {
    let (group, version) = api_version.split_once('/').unwrap_or(("core", api_version));
    let own = !group.contains('.') || group.ends_with(".k8s.io");
    let short = group.split('.').next().unwrap_or_default();
    let package = match group {
        "apiextensions.k8s.io" => "apiextensions-apiserver.pkg.apis",
        "apiregistration.k8s.io" => "kube-aggregator.pkg.apis",
        _ => "api",
    };
    let meta = || by_name(&format!("{META}.{kind}"));
    match kind {
        "DeleteOptions" => meta(),
        _ if !own => None,
        _ => by_name(&format!("{package}.{short}.{version}.{kind}")).or_else(meta),
    }
}

fn by_name(name: &str) -> Option<&'static Message> {
    let at = MESSAGES.binary_search_by(|m| m.name.cmp(name)).ok()?;
    MESSAGES.get(at)
}

/// One value on the wire.
enum Wire<'a> {
    Varint(u64),
    Fixed32(u32),
    Fixed64(u64),
    Bytes(&'a [u8]),
}

struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn varint(&mut self) -> Result<u64, Error> {
        prost::encoding::decode_varint(&mut self.0).map_err(|_| Error::Malformed)
    }

    fn take(&mut self, length: usize) -> Result<&'a [u8], Error> {
        let (head, rest) = self.0.split_at_checked(length).ok_or(Error::Malformed)?;
        self.0 = rest;
        Ok(head)
    }

    /// The next field, `None` at the end.
    fn field(&mut self) -> Result<Option<(u32, Wire<'a>)>, Error> {
        if self.0.is_empty() {
            return Ok(None);
        }
        let key = self.varint()?;
        let number = u32::try_from(key >> 3).map_err(|_| Error::Malformed)?;
        let fixed = |bytes: &[u8]| bytes.iter().rev().fold(0u64, |all, b| all << 8 | u64::from(*b));
        let wire = match key & 7 {
            0 => Wire::Varint(self.varint()?),
            1 => Wire::Fixed64(fixed(self.take(8)?)),
            2 => {
                let length = usize::try_from(self.varint()?).map_err(|_| Error::Malformed)?;
                Wire::Bytes(self.take(length)?)
            }
            5 => Wire::Fixed32(fixed(self.take(4)?) as u32),
            _ => return Err(Error::Malformed),
        };
        Ok(Some((number, wire)))
    }
}

fn utf8(bytes: &[u8]) -> Result<String, Error> {
    String::from_utf8(bytes.to_vec()).map_err(|_| Error::Utf8)
}

/// Reads a message into an object. `depth` counts the objects around it, because `JSONSchemaProps` contains
/// itself.
fn read(message: &Message, bytes: &[u8], object: &mut Map<String, Value>, depth: usize) -> Result<(), Error> {
    if depth > MAX_DEPTH {
        return Err(Error::Depth);
    }
    let mut reader = Reader(bytes);
    while let Some((number, wire)) = reader.field()? {
        // Fields newer than the table are dropped, as an older server would drop them.
        let Ok(at) = message.fields.binary_search_by_key(&number, |f| f.0) else {
            continue;
        };
        let Field(_, name, kind, shape) = &message.fields[at];
        match (shape, wire) {
            (Shape::One, Wire::Bytes(inner)) if name.is_empty() => {
                if let Kind::Message(index) = kind {
                    read(&MESSAGES[usize::from(*index)], inner, object, depth)?;
                }
            }
            (Shape::One, wire) => {
                let value = value(*kind, wire, depth)?;
                if !value.is_null() {
                    object.insert((*name).to_owned(), value);
                }
            }
            // Packed numbers: several in one field.
            (Shape::List, Wire::Bytes(packed)) if matches!(kind, Kind::Int | Kind::Bool) => {
                let mut packed = Reader(packed);
                while !packed.0.is_empty() {
                    let number = Wire::Varint(packed.varint()?);
                    push(object, name, value(*kind, number, depth)?);
                }
            }
            (Shape::List, wire) => push(object, name, value(*kind, wire, depth)?),
            (Shape::Map, Wire::Bytes(entry)) => {
                let mut key = String::new();
                let mut item = None;
                let mut entry = Reader(entry);
                while let Some((number, wire)) = entry.field()? {
                    match (number, wire) {
                        (1, Wire::Bytes(text)) => key = utf8(text)?,
                        (2, wire) => item = Some(value(*kind, wire, depth)?),
                        _ => {}
                    }
                }
                let item = match item {
                    Some(item) => item,
                    None => value(*kind, empty(*kind), depth)?,
                };
                let map = object.entry(*name).or_insert_with(|| json!({}));
                if let Some(map) = map.as_object_mut() {
                    map.insert(key, item);
                }
            }
            (Shape::Map, _) => return Err(Error::Malformed),
        }
    }
    Ok(())
}

fn push(object: &mut Map<String, Value>, name: &str, item: Value) {
    let list = object.entry(name).or_insert_with(|| json!([]));
    if let Some(list) = list.as_array_mut() {
        list.push(item);
    }
}

/// Returns the default for a map entry without a value.
fn empty(kind: Kind) -> Wire<'static> {
    match kind {
        Kind::Bool | Kind::Int => Wire::Varint(0),
        _ => Wire::Bytes(&[]),
    }
}

fn value(kind: Kind, wire: Wire<'_>, depth: usize) -> Result<Value, Error> {
    Ok(match (kind, wire) {
        (Kind::String, Wire::Bytes(text)) => Value::String(utf8(text)?),
        (Kind::Bool, Wire::Varint(number)) => Value::Bool(number != 0),
        // Negative numbers are sent as 64-bit two's complement.
        (Kind::Int, Wire::Varint(number)) => json!(number as i64),
        (Kind::Int, Wire::Fixed32(number)) => json!(number as i32),
        (Kind::Double, Wire::Fixed64(bits)) => match skiff_schema::double(f64::from_bits(bits)) {
            Value::Null => return Err(Error::Malformed),
            number => number,
        },
        (Kind::Bytes, Wire::Bytes(bytes)) => Value::String(STANDARD.encode(bytes)),
        (Kind::Time, Wire::Bytes(bytes)) => time(bytes, "%Y-%m-%dT%H:%M:%SZ")?,
        (Kind::MicroTime, Wire::Bytes(bytes)) => time(bytes, "%Y-%m-%dT%H:%M:%S.%6fZ")?,
        (Kind::Quantity, Wire::Bytes(bytes)) => {
            let text = utf8(wrapped(bytes)?.pop().unwrap_or_default())?;
            Value::String(if text.is_empty() { "0".into() } else { text })
        }
        (Kind::IntOrString, Wire::Bytes(bytes)) => {
            let mut is_text = false;
            let mut number = 0;
            let mut text = String::new();
            let mut reader = Reader(bytes);
            while let Some(field) = reader.field()? {
                match field {
                    (1, Wire::Varint(kind)) => is_text = kind == 1,
                    (2, Wire::Varint(value)) => number = value as i32,
                    (3, Wire::Bytes(bytes)) => text = utf8(bytes)?,
                    _ => {}
                }
            }
            if is_text {
                Value::String(text)
            } else {
                json!(number)
            }
        }
        (Kind::Raw, Wire::Bytes(bytes)) => match wrapped(bytes)?.into_iter().rfind(|raw| !raw.is_empty()) {
            Some(raw) => skiff_schema::parse_json(raw).map_err(|_| Error::Malformed)?,
            None => Value::Null,
        },
        (Kind::Items, Wire::Bytes(bytes)) => {
            wrapped(bytes)?.into_iter().map(utf8).collect::<Result<_, _>>()?
        }
        (Kind::Message(index), Wire::Bytes(bytes)) => {
            let mut object = Map::new();
            read(&MESSAGES[usize::from(index)], bytes, &mut object, depth + 1)?;
            Value::Object(object)
        }
        (Kind::Union(index), Wire::Bytes(bytes)) => {
            let union = &MESSAGES[usize::from(index)];
            let mut members = Map::new();
            read(union, bytes, &mut members, depth)?;
            let last = union
                .fields
                .iter()
                .rev()
                .find_map(|field| members.remove(field.1));
            last.unwrap_or_default()
        }
        _ => return Err(Error::Malformed),
    })
}

/// Returns the values of a message that only wraps bytes in its field 1.
fn wrapped(message: &[u8]) -> Result<Vec<&[u8]>, Error> {
    let mut values = Vec::new();
    let mut reader = Reader(message);
    while let Some(field) = reader.field()? {
        if let (1, Wire::Bytes(value)) = field {
            values.push(value);
        }
    }
    Ok(values)
}

/// `Time { seconds = 1, nanos = 2 }`; the zero time is an empty message and becomes null.
fn time(bytes: &[u8], format: &str) -> Result<Value, Error> {
    let mut seconds = None;
    let mut nanos = 0;
    let mut reader = Reader(bytes);
    while let Some((number, wire)) = reader.field()? {
        match (number, wire) {
            (1, Wire::Varint(value)) => seconds = Some(value as i64),
            (2, Wire::Varint(value)) => nanos = value as i32,
            _ => {}
        }
    }
    let Some(seconds) = seconds else {
        return Ok(Value::Null);
    };
    let time = jiff::Timestamp::new(seconds, nanos).map_err(|_| Error::Malformed)?;
    Ok(Value::String(time.strftime(format).to_string()))
}
