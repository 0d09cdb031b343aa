//! Reads, builds, compares and exports the interpreter's values.

use base64::Engine;
use cel::ExecutionError;
use cel::common::types::{
    CelBool, CelBytes, CelDouble, CelDuration, CelInt, CelList, CelOptional, CelString, CelTimestamp,
    CelUInt, Kind,
};
use cel::common::value::{BuiltinRef, CowVal, Val};
use serde_json::Value;

use crate::cost;

/// The result of a function.
pub(crate) type Outcome<'b, 'v> = Result<CowVal<'b, 'v>, ExecutionError>;

pub(crate) fn failure(message: impl ToString) -> ExecutionError {
    ExecutionError::function_error("", message)
}

pub(crate) fn no_overload() -> ExecutionError {
    failure("no such overload")
}

pub(crate) fn as_str<'b, 'v>(value: &'b (dyn Val + 'v)) -> Result<&'b str, ExecutionError> {
    value
        .downcast_ref::<CelString>()
        .map(|text| text.inner())
        .ok_or_else(no_overload)
}

pub(crate) fn as_int(value: &dyn Val) -> Result<i64, ExecutionError> {
    value
        .downcast_ref::<CelInt>()
        .map(|int| *int.inner())
        .ok_or_else(no_overload)
}

pub(crate) fn kind(value: &dyn Val) -> Kind {
    value.get_type().kind()
}

/// The elements of a list, or the keys of a map.
pub(crate) fn elements<'b, 'v>(value: &'b (dyn Val + 'v)) -> Result<Vec<&'b (dyn Val + 'v)>, ExecutionError> {
    let mut iterator = value.as_iterable().ok_or_else(no_overload)?.iter();
    let elements: Vec<_> = std::iter::from_fn(|| iterator.next()).collect();
    cost::charge(elements.len() as u64 / 8)?;
    Ok(elements)
}

pub(crate) fn as_list<'b, 'v>(value: &'b (dyn Val + 'v)) -> Result<Vec<&'b (dyn Val + 'v)>, ExecutionError> {
    if kind(value) == Kind::List {
        elements(value)
    } else {
        Err(no_overload())
    }
}

pub(crate) fn get<'b, 'v>(container: &'b (dyn Val + 'v), key: &dyn Val) -> Outcome<'b, 'v> {
    container.as_indexer().ok_or_else(no_overload)?.get(key)
}

pub(crate) fn boolean<'b, 'v>(value: bool) -> Outcome<'b, 'v> {
    Ok(CowVal::owned(CelBool::from(value)))
}

pub(crate) fn int<'b, 'v>(value: impl TryInto<i64>) -> Outcome<'b, 'v> {
    let value: i64 = value.try_into().map_err(|_| failure("integer overflow"))?;
    Ok(CowVal::owned(CelInt::from(value)))
}

pub(crate) fn string<'b, 'v>(value: impl Into<String>) -> Outcome<'b, 'v> {
    Ok(CowVal::owned(CelString::from(value.into())))
}

pub(crate) fn list<'b, 'v>(items: Vec<Box<dyn Val + 'v>>) -> Outcome<'b, 'v> {
    Ok(CowVal::owned(CelList::from(items)))
}

pub(crate) fn optional<'b, 'v>(value: Option<Box<dyn Val + 'v>>) -> Outcome<'b, 'v> {
    Ok(CowVal::owned(CelOptional::from(value)))
}

/// A list of strings, charged for while it is built.
pub(crate) fn strings<'b, 'v>(items: impl IntoIterator<Item = impl Into<String>>) -> Outcome<'b, 'v> {
    let mut boxed: Vec<Box<dyn Val + 'v>> = Vec::new();
    for item in items {
        cost::charge(1)?;
        boxed.push(Box::new(CelString::from(item.into())));
    }
    list(boxed)
}

/// CEL's `==`. The interpreter's lists and maps do not compare equal to those that are read in place.
/// Returns `false` once the meter is exhausted.
pub(crate) fn equal(a: &dyn Val, b: &dyn Val) -> bool {
    match (a.as_builtin(), kind(a), b.as_builtin()) {
        (BuiltinRef::Optional(a), _, BuiltinRef::Optional(b)) => match (a.option(), b.option()) {
            (Some(a), Some(b)) => equal(a, b),
            (a, b) => a.is_none() && b.is_none(),
        },
        (BuiltinRef::List(_) | BuiltinRef::Map(_), ..) => same_contents(a, b, false).unwrap_or(false),
        (_, Kind::List | Kind::Map, _) => a.equals(b),
        (BuiltinRef::String(a), _, BuiltinRef::String(b)) => {
            a.inner().len() == b.inner().len() && cost::charge_bytes(a.inner().len()).is_ok() && a == b
        }
        _ => cost::charge_copy(a).is_ok() && a.equals(b),
    }
}

/// Compares two lists or two maps.
pub(crate) fn same_contents(a: &dyn Val, b: &dyn Val, in_any_order: bool) -> Result<bool, ExecutionError> {
    let size = |value: &dyn Val| value.as_sizer().map(|sizer| *sizer.size().inner());
    if kind(a) != kind(b) || size(a) != size(b) {
        return Ok(false);
    }
    if kind(a) == Kind::Map {
        for key in elements(a)? {
            cost::charge(1)?;
            if !equal(get(a, key)?.as_ref(), get(b, key)?.as_ref()) {
                return Ok(false);
            }
        }
        return Ok(true);
    }
    let a = elements(a)?;
    let mut b = elements(b)?;
    for (index, item) in a.into_iter().enumerate() {
        let end = if in_any_order {
            b.len()
        } else {
            b.len().min(index + 1)
        };
        match position(b.get(index..end).unwrap_or_default(), item)? {
            Some(offset) => b.swap(index, index + offset),
            None => return Ok(false),
        }
    }
    Ok(true)
}

/// The index of the first element that equals `wanted`.
pub(crate) fn position<'v>(
    items: &[&(dyn Val + 'v)],
    wanted: &dyn Val,
) -> Result<Option<usize>, ExecutionError> {
    for (index, item) in items.iter().enumerate() {
        cost::charge(1)?;
        if equal(wanted, *item) {
            return Ok(Some(index));
        }
    }
    Ok(None)
}

/// Converts a result to JSON.
pub(crate) fn to_json(value: &dyn Val) -> Result<Value, ExecutionError> {
    let unsupported = || {
        failure(format!(
            "a value of type {} cannot be converted to JSON",
            value.get_type().name()
        ))
    };
    if !matches!(kind(value), Kind::List | Kind::Map) {
        cost::charge_copy(value)?;
    }
    let converted = match kind(value) {
        Kind::NullType => Some(Value::Null),
        Kind::Boolean => value.downcast_ref::<CelBool>().map(|v| Value::from(*v.inner())),
        Kind::Int => value.downcast_ref::<CelInt>().map(|v| Value::from(*v.inner())),
        Kind::UInt => value.downcast_ref::<CelUInt>().map(|v| Value::from(*v.inner())),
        Kind::Double => value.downcast_ref::<CelDouble>().map(|v| Value::from(*v.inner())),
        Kind::String => Some(Value::from(as_str(value)?)),
        Kind::Bytes => {
            let bytes = value.downcast_ref::<CelBytes>();
            bytes.map(|v| base64::engine::general_purpose::STANDARD.encode(v.inner()).into())
        }
        Kind::Timestamp => {
            let time = value.downcast_ref::<CelTimestamp>();
            time.map(|v| {
                v.inner()
                    .to_utc()
                    .to_rfc3339_opts(chrono::SecondsFormat::AutoSi, true)
                    .into()
            })
        }
        Kind::Duration => value
            .downcast_ref::<CelDuration>()
            .map(|v| format!("{}s", v.inner().as_seconds_f64()).into()),
        Kind::List => Some(
            elements(value)?
                .into_iter()
                .map(to_json)
                .collect::<Result<Value, _>>()?,
        ),
        Kind::Map => {
            let mut object = serde_json::Map::new();
            for key in elements(value)? {
                let name = as_str(key).map_err(|_| failure("map keys must be strings"))?;
                object.insert(name.to_owned(), to_json(get(value, key)?.as_ref())?);
            }
            Some(Value::Object(object))
        }
        _ => None,
    };
    converted.ok_or_else(unsupported)
}
