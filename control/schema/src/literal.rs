//! Parsing of untrusted input into a [`Value`].
//!
//! `Value`'s own `Deserialize` gives a private meaning to keys that start with `$serde_json::private::`: it
//! parses the string under such a key as another document, with a new recursion limit. Nested, that overflows
//! the stack; stored, it is read back as something other than what was validated. [`Literal`] refuses these
//! keys.

use std::fmt;

use serde::de::{Deserialize, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};

/// A [`Value`] that contains exactly what its input says.
#[derive(Debug)]
pub struct Literal(pub Value);

/// Parses untrusted JSON.
///
/// # Errors
/// For malformed JSON, more than 127 levels of nesting, and reserved keys.
pub fn parse_json(json: &[u8]) -> Result<Value, serde_json::Error> {
    serde_json::from_slice(json).map(|Literal(value)| value)
}

/// Refuses a key that `serde_json` reserves.
pub(crate) fn check_key<E: Error>(key: &str) -> Result<(), E> {
    const RESERVED: &str = "$serde_json::private::";
    if key.starts_with(RESERVED) {
        return Err(E::custom(format_args!(
            "keys that start with {RESERVED:?} are reserved"
        )));
    }
    Ok(())
}

impl<'de> Deserialize<'de> for Literal {
    fn deserialize<D: Deserializer<'de>>(source: D) -> Result<Self, D::Error> {
        source.deserialize_any(LiteralVisitor).map(Self)
    }
}

struct LiteralVisitor;

impl<'de> Visitor<'de> for LiteralVisitor {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any valid JSON value")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_none<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_some<D: Deserializer<'de>>(self, source: D) -> Result<Value, D::Error> {
        source.deserialize_any(self)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_f64<E>(self, value: f64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_str<E>(self, value: &str) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_string<E>(self, value: String) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut source: A) -> Result<Value, A::Error> {
        let mut items = Vec::new();
        while let Some(Literal(item)) = source.next_element()? {
            items.push(item);
        }
        Ok(Value::Array(items))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut source: A) -> Result<Value, A::Error> {
        let mut members = Map::new();
        while let Some(key) = source.next_key::<String>()? {
            check_key(&key)?;
            let Literal(value) = source.next_value()?;
            members.insert(key, value);
        }
        Ok(Value::Object(members))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_reserved_key_is_refused_wherever_input_is_parsed() {
        let reserved = json!({"$serde_json::private::RawValue": "[1]"});
        let ty = crate::lookup("apps/v1", "ControllerRevision");
        for mut object in [
            json!({"data": reserved}),
            json!({"metadata": {"labels": reserved}}),
        ] {
            let text = object.to_string();
            assert!(parse_json(text.as_bytes()).is_err());
            assert!(crate::decode(text.as_bytes(), ty).is_err());
            assert!(crate::decode(text.as_bytes(), None).is_err());
            assert!(crate::prune(&mut object, ty.unwrap()).is_err());
        }
    }

    #[test]
    fn other_input_is_parsed_as_usual() {
        let value = json!({"a": [null, true, -1, u64::MAX, 0.5, "x", {"$patch": "delete"}]});
        assert_eq!(parse_json(value.to_string().as_bytes()).unwrap(), value);
    }
}
