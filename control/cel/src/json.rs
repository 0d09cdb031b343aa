//! Presents JSON to the interpreter without copying it, typed by a schema if there is one.

use std::borrow::Cow;
use std::fmt;
use std::sync::OnceLock;

use cel::ExecutionError;
use cel::common::traits::{self, Adder, Container, Indexer, Iterable, Sizer, Zeroer};
use cel::common::types::{
    CelBool, CelBytes, CelDouble, CelInt, CelList, CelNull, CelString, CelTimestamp, CelUInt, LIST_TYPE,
    MAP_TYPE, Type,
};
use cel::common::value::{CowVal, Val};
use serde_json::Value;

use crate::value::{self, Outcome};
use crate::{cost, library};

/// The CEL type of a JSON string or number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Scalar {
    /// The type that the JSON value has.
    #[default]
    Json,
    /// `type: number`: a `double`, even if it is whole.
    Double,
    /// `format: byte`: `bytes`, decoded from base64.
    Bytes,
    /// `format: date`: a timestamp.
    Date,
    /// `format: date-time`: a timestamp.
    DateTime,
    /// `format: duration`: a duration.
    Duration,
}

/// `x-kubernetes-list-type`, which decides how lists are compared and concatenated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ListType<'a> {
    /// Order matters.
    #[default]
    Atomic,
    /// `==` ignores order, and `+` is a union.
    Set,
    /// `==` ignores order, and `+` replaces the items that agree in these properties.
    Map(&'a [String]),
}

/// A node of a schema. A value that does not fit its schema keeps its JSON type.
///
/// An object without [`values`](Self::values) has fields: their names are [escaped](unescape), and null ones
/// are absent.
pub trait Schema: Send + Sync {
    /// The type of a string or number.
    fn scalar(&self) -> Scalar;
    /// The list type of an array.
    fn list_type(&self) -> ListType<'_>;
    /// The schema of an array's items.
    fn items(&self) -> Option<&dyn Schema>;
    /// The schema of a declared property, by its JSON name.
    fn property(&self, name: &str) -> Option<&dyn Schema>;
    /// The schema of `additionalProperties`.
    fn values(&self) -> Option<&dyn Schema>;
    /// Whether the keys of a map are [escaped](unescape), as the names of fields are.
    fn has_escaped_keys(&self) -> bool {
        false
    }
}

/// Whether CEL reserves a word, so that it cannot be an identifier.
pub fn is_reserved(word: &str) -> bool {
    const RESERVED: &str = "true false null in as break const continue else for function if import let loop package \
                            namespace return var void while";
    RESERVED.split(' ').any(|reserved| reserved == word)
}

/// The property that a CEL field name stands for: `a__dash__b` is `a-b`, and `__namespace__` is `namespace`.
pub fn unescape(field: &str) -> Cow<'_, str> {
    const ESCAPES: [(&str, &str); 4] = [
        ("__underscores__", "__"),
        ("__dot__", "."),
        ("__dash__", "-"),
        ("__slash__", "/"),
    ];
    if !field.contains("__") {
        return Cow::Borrowed(field);
    }
    let word = field.strip_prefix("__").and_then(|rest| rest.strip_suffix("__"));
    if let Some(word) = word.filter(|word| is_reserved(word)) {
        return Cow::Borrowed(word);
    }
    let mut name = String::new();
    let mut rest = field;
    while let Some(next) = rest.chars().next() {
        let literal = &rest[..next.len_utf8()];
        let (from, to) = ESCAPES
            .into_iter()
            .find(|(from, _)| rest.starts_with(from))
            .unwrap_or((literal, literal));
        name.push_str(to);
        rest = &rest[from.len()..];
    }
    Cow::Owned(name)
}

/// The CEL value of `json`.
pub(crate) fn view<'v>(json: &'v Value, schema: Option<&'v dyn Schema>) -> Box<dyn Val + 'v> {
    let scalar = schema.map_or(Scalar::Json, |schema| schema.scalar());
    match json {
        Value::Null => Box::new(CelNull),
        Value::Bool(flag) => Box::new(CelBool::from(*flag)),
        Value::Number(number) => match number.as_i64() {
            Some(int) if scalar != Scalar::Double => Box::new(CelInt::from(int)),
            _ => Box::new(CelDouble::from(number.as_f64().unwrap_or_default())),
        },
        Value::String(text) => match formatted(text, scalar) {
            Some(value) => value,
            None => Box::new(CelString::from(text.as_str())),
        },
        Value::Array(_) | Value::Object(_) => Box::new(Collection {
            json,
            schema,
            elements: OnceLock::new(),
        }),
    }
}

fn formatted(text: &str, scalar: Scalar) -> Option<Box<dyn Val>> {
    let timestamp = |text: &str| {
        chrono::DateTime::parse_from_rfc3339(text)
            .ok()
            .map(CelTimestamp::from)
    };
    Some(match scalar {
        Scalar::Json | Scalar::Double => return None,
        Scalar::Bytes => Box::new(CelBytes::from(library::formats::decode_base64(text)?)),
        Scalar::Date => Box::new(timestamp(&format!("{text}T00:00:00Z"))?),
        Scalar::DateTime => Box::new(timestamp(&text.replace(',', "."))?),
        Scalar::Duration => Box::new(cel::common::types::CelDuration::from(duration(text)?)),
    })
}

/// Parses OpenAPI's `duration`: Go's syntax, or amounts with units up to weeks such as `3 days`.
fn duration(text: &str) -> Option<chrono::Duration> {
    const UNITS: [(&[&str], &str, f64); 8] = [
        (&["ns"], "nano", 1.0),
        (&["us", "µs"], "micro", 1e3),
        (&["ms"], "milli", 1e6),
        (&["s"], "sec", 1e9),
        (&["m"], "min", 60e9),
        (&["h", "hr"], "hour", 3_600e9),
        (&["d"], "day", 86_400e9),
        (&["w", "wk"], "week", 604_800e9),
    ];
    let nanos = skiff_support::duration::parse_with_units(text, |unit| {
        let unit = unit.trim().to_lowercase();
        let (.., nanos) = UNITS
            .iter()
            .find(|(short, long, _)| short.contains(&unit.as_str()) || unit.starts_with(long))?;
        Some(*nanos)
    })?;
    Some(chrono::Duration::nanoseconds(nanos as i64))
}

/// A JSON array or object.
struct Collection<'v> {
    json: &'v Value,
    schema: Option<&'v dyn Schema>,
    /// The items or keys, made on the first iteration: the interpreter's iterators lend their elements.
    elements: OnceLock<CelList<'v>>,
}

impl<'v> Collection<'v> {
    fn has_fields(&self) -> bool {
        self.schema.is_some_and(|schema| schema.values().is_none())
    }

    fn list_type(&self) -> ListType<'v> {
        self.schema.map_or(ListType::Atomic, |schema| schema.list_type())
    }

    fn keys(&self) -> impl Iterator<Item = &'v str> + use<'v> {
        let has_fields = self.has_fields();
        let entries = self.json.as_object().into_iter().flatten();
        entries
            .filter(move |(_, value)| !(has_fields && value.is_null()))
            .map(|(key, _)| key.as_str())
    }

    fn len(&self) -> usize {
        match self.json {
            Value::Array(items) => items.len(),
            Value::Object(entries) if !self.has_fields() => entries.len(),
            _ => self.keys().count(),
        }
    }

    fn member(&self, key: &str) -> Option<(&'v Value, Option<&'v dyn Schema>)> {
        let has_fields = self.has_fields();
        let is_escaped = has_fields || self.schema.is_some_and(|schema| schema.has_escaped_keys());
        let name = if is_escaped && self.json.get(key).is_none() {
            unescape(key)
        } else {
            Cow::Borrowed(key)
        };
        let member = self.json.get(&*name)?;
        match self.schema {
            Some(schema) if has_fields => (!member.is_null()).then(|| (member, schema.property(&name))),
            schema => Some((member, schema.and_then(|schema| schema.values()))),
        }
    }

    fn child(&self, key: &dyn Val) -> Result<Box<dyn Val + 'v>, ExecutionError> {
        let (json, schema) = if let Value::Array(items) = self.json {
            let unsigned = key
                .downcast_ref::<CelUInt>()
                .and_then(|index| i64::try_from(*index.inner()).ok());
            let index = unsigned.map_or_else(|| value::as_int(key), Ok)?;
            let item = usize::try_from(index).ok().and_then(|index| items.get(index));
            let item = item.ok_or(ExecutionError::IndexOutOfBounds(index.into()))?;
            (item, self.schema.and_then(|schema| schema.items()))
        } else {
            let key = value::as_str(key)?;
            self.member(key).ok_or_else(|| ExecutionError::no_such_key(key))?
        };
        charge_read(json.as_str().map_or(0, str::len))?;
        Ok(view(json, schema))
    }
}

/// Charges for lending strings. They are not copied here, but `format` copies all that it reaches.
fn charge_read(length: usize) -> Result<(), ExecutionError> {
    cost::charge_bytes(length / 4)
}

impl fmt::Debug for Collection<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.get_type().name())
    }
}

impl<'v> Val for Collection<'v> {
    fn get_type(&self) -> &Type {
        if self.json.is_array() {
            &LIST_TYPE
        } else {
            &MAP_TYPE
        }
    }

    fn cel_type() -> &'static Type {
        &MAP_TYPE
    }

    fn as_adder<'b, 'w>(&'b self) -> Option<&'b (dyn Adder + 'w)>
    where
        Self: 'w,
    {
        Some(self)
    }

    fn as_container(&self) -> Option<&dyn Container> {
        Some(self)
    }

    fn as_indexer<'b, 'w>(&'b self) -> Option<&'b (dyn Indexer + 'w)>
    where
        Self: 'w,
    {
        Some(self)
    }

    fn as_iterable<'b, 'w>(&'b self) -> Option<&'b (dyn Iterable + 'w)>
    where
        Self: 'w,
    {
        Some(self)
    }

    fn as_sizer(&self) -> Option<&dyn Sizer> {
        Some(self)
    }

    fn as_zeroer(&self) -> Option<&dyn Zeroer> {
        Some(self)
    }

    fn equals(&self, other: &dyn Val) -> bool {
        value::same_contents(self, other, self.list_type() != ListType::Atomic).unwrap_or(false)
    }

    fn clone_as_boxed<'w>(&self) -> Box<dyn Val + 'w>
    where
        Self: 'w,
    {
        view(self.json, self.schema)
    }
}

impl<'v> Indexer for Collection<'v> {
    fn get<'b, 'w>(&'b self, key: &dyn Val) -> Outcome<'b, 'w>
    where
        Self: 'w,
    {
        let child: Box<dyn Val + 'v> = self.child(key)?;
        Ok(CowVal::Owned(child))
    }

    fn steal<'w>(self: Box<Self>, key: &dyn Val) -> Result<Box<dyn Val + 'w>, ExecutionError>
    where
        Self: 'w,
    {
        let child: Box<dyn Val + 'v> = self.child(key)?;
        Ok(child)
    }
}

impl<'v> Iterable for Collection<'v> {
    fn iter<'b, 'w>(&'b self) -> Box<dyn traits::Iterator<'b, 'w> + 'b>
    where
        Self: 'w,
    {
        static EMPTY: OnceLock<CelList<'static>> = OnceLock::new();
        let items = self.json.as_array().map_or(&[][..], Vec::as_slice);
        let bytes = || {
            items
                .iter()
                .filter_map(Value::as_str)
                .chain(self.keys())
                .map(str::len)
                .sum()
        };
        // An iterator cannot fail. An exhausted meter discards the result, so it may as well be empty.
        if cost::charge(self.len() as u64)
            .and_then(|()| charge_read(bytes()))
            .is_err()
        {
            return Iterable::iter(EMPTY.get_or_init(CelList::default));
        }
        Iterable::iter(self.elements.get_or_init(|| {
            let schema = self.schema.and_then(|schema| schema.items());
            let keys = self
                .keys()
                .map(|key| Box::new(CelString::from(key)) as Box<dyn Val + 'v>);
            items
                .iter()
                .map(|item| view(item, schema))
                .chain(keys)
                .collect::<Vec<_>>()
                .into()
        }))
    }
}

impl Container for Collection<'_> {
    fn contains(&self, wanted: &dyn Val) -> Result<bool, ExecutionError> {
        if self.json.is_array() {
            return Ok(value::position(&value::elements(self)?, wanted)?.is_some());
        }
        Ok(value::as_str(wanted).is_ok_and(|key| self.member(key).is_some()))
    }
}

impl Sizer for Collection<'_> {
    fn size(&self) -> CelInt {
        (self.len() as i64).into()
    }
}

impl Zeroer for Collection<'_> {
    fn is_zero_value(&self) -> bool {
        self.len() == 0
    }
}

impl<'v> Adder for Collection<'v> {
    fn add<'b, 'w>(&'b self, other: &(dyn Val + 'w)) -> Outcome<'b, 'w>
    where
        Self: 'w,
    {
        let mut sum = value::as_list(self as &(dyn Val + 'w))?;
        let own = sum.len();
        for item in value::as_list(other)? {
            let existing = match self.list_type() {
                ListType::Atomic => None,
                ListType::Set => value::position(&sum, item)?,
                ListType::Map(keys) => {
                    cost::charge((own * keys.len()) as u64)?;
                    sum[..own]
                        .iter()
                        .position(|old| keys.iter().all(|key| same_field(*old, item, key)))
                }
            };
            match existing {
                Some(index) => sum[index] = item,
                None => sum.push(item),
            }
        }
        value::list(sum.into_iter().map(|item| item.clone_as_boxed()).collect())
    }
}

fn same_field(a: &dyn Val, b: &dyn Val, name: &str) -> bool {
    let name = CelString::from(name);
    match (value::get(a, &name), value::get(b, &name)) {
        (Ok(a), Ok(b)) => value::equal(a.as_ref(), b.as_ref()),
        (a, b) => a.is_err() && b.is_err(),
    }
}
