//! Reads a JSON document that is written for Go programs, such as an image's config or a Docker login file.
//!
//! Such a document means what Go's `encoding/json` makes of it. A stricter reader would drop the key `user`
//! of an image, and run as root what every other runtime runs as that user.
//!
//! | Rust type | `null` | a key that occurs again |
//! | --- | --- | --- |
//! | string, number, boolean | changes nothing | replaces the value |
//! | struct | changes nothing | merges into it |
//! | map | empties it | merges into it |
//! | list | empties it | replaces it |
//! | `Option`, for a pointer | is `None` | is read as its content is |
//!
//! The fields of a struct match in any letter case, and the keys of a map do not. Invalid UTF-8 becomes
//! U+FFFD. Missing fields are left to serde, so most types want `#[serde(default)]`.

use std::fmt;

use serde::de::{
    DeserializeOwned, Deserializer, Error as _, IntoDeserializer, MapAccess, Visitor,
    value::{MapDeserializer, SeqDeserializer},
};
use serde_json::{Error, value::RawValue};

const NULL: &str = "null";
const DIGITS: &str = "-0123456789";

/// Reads a document as Go's `json.Unmarshal` does.
///
/// # Errors
/// If the text is not JSON, or a value has the wrong type. Such a message names the field and quotes no
/// string, which may be a password.
pub fn from_slice<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Error> {
    let text = String::from_utf8_lossy(bytes);
    let whole: &RawValue = serde_json::from_str(&text)?;
    T::deserialize(Values::one("the document", whole.get()))
}

/// The texts of all values that a document assigns to one place, in their order.
struct Values<'a> {
    /// The field's name, for errors.
    place: &'static str,
    texts: Vec<&'a str>,
}

impl<'a> Values<'a> {
    fn one(place: &'static str, text: &'a str) -> Self {
        let texts = vec![text];
        Self { place, texts }
    }

    /// Checks that each value is `null` or starts with one of these characters.
    fn check(&self, starts: &str, kind: &str) -> Result<(), Error> {
        let fits = |text: &&str| *text == NULL || text.starts_with(|first: char| starts.contains(first));
        if self.texts.iter().all(fits) {
            return Ok(());
        }
        Err(Error::custom(format_args!("expected {kind} in {}", self.place)))
    }

    fn without_nulls(&self) -> impl Iterator<Item = &'a str> {
        self.texts.iter().copied().filter(|text| *text != NULL)
    }

    fn after_last_null(&self) -> &[&'a str] {
        self.texts.rsplit(|text| *text == NULL).next().unwrap_or_default()
    }

    /// Returns a parser of the last value, as it is written.
    fn verbatim(&self) -> serde_json::Deserializer<serde_json::de::StrRead<'a>> {
        serde_json::Deserializer::from_str(self.texts.last().copied().unwrap_or(NULL))
    }
}

/// Defines methods that read the last value other than `null`, or else Go's zero value.
macro_rules! scalars {
    ($kind:literal, $starts:expr, $zero:literal: $($method:ident)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            self.check($starts, $kind)?;
            let text = self.without_nulls().last().unwrap_or($zero);
            serde_json::Deserializer::from_str(text).$method(visitor)
        }
    )*};
}

impl<'de> Deserializer<'de> for Values<'de> {
    type Error = Error;

    scalars!("a string", "\"", "\"\"": deserialize_str deserialize_string);
    scalars!("a boolean", "tf", "false": deserialize_bool);
    scalars!("a number", DIGITS, "0": deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64);
    scalars!("a number", DIGITS, "0": deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64);
    scalars!("a number", DIGITS, "0": deserialize_f32 deserialize_f64);

    fn deserialize_option<V: Visitor<'de>>(mut self, visitor: V) -> Result<V::Value, Error> {
        self.texts = self.after_last_null().to_vec();
        if self.texts.is_empty() {
            return visitor.visit_none();
        }
        visitor.visit_some(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.check("[", "a list")?;
        let items: Vec<&'de RawValue> = match self.after_last_null().last().copied() {
            Some(text) => serde_json::from_str(text)?,
            None => Vec::new(),
        };
        let items = items.into_iter().map(|item| Self::one(self.place, item.get()));
        visitor.visit_seq(SeqDeserializer::<_, Error>::new(items))
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.check("{", "an object")?;
        let mut entries = Vec::new();
        for text in self.after_last_null().iter().copied() {
            for_each_entry(text, |key, value| entries.push((key, value)))?;
        }
        let entries = entries
            .into_iter()
            .map(|(key, value)| (key, Self::one(self.place, value)));
        visitor.visit_map(MapDeserializer::<_, Error>::new(entries))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.check("{", "an object")?;
        let mut found: Vec<Vec<&'de str>> = vec![Vec::new(); fields.len()];
        for text in self.without_nulls() {
            for_each_entry(text, |key, value| {
                if let Some(position) = find_field(fields, &key) {
                    found[position].push(value);
                }
            })?;
        }
        let present = fields.iter().copied().zip(found);
        let present = present.filter(|(_, texts)| !texts.is_empty());
        let present = present.map(|(place, texts)| (place, Self { place, texts }));
        visitor.visit_map(MapDeserializer::<_, Error>::new(present))
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        // No Rust type has such a name. `RawValue` asks for its text in this way.
        if name.starts_with('$') {
            return self.verbatim().deserialize_newtype_struct(name, visitor);
        }
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let text = self.without_nulls().last().unwrap_or(NULL);
        serde_json::Deserializer::from_str(text).deserialize_enum(name, variants, visitor)
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_unit()
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.verbatim().deserialize_any(visitor)
    }

    serde::forward_to_deserialize_any! {
        char bytes byte_buf unit unit_struct tuple tuple_struct identifier
    }
}

impl<'de> IntoDeserializer<'de, Error> for Values<'de> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

/// Returns the position of the field that a key names. An exact match comes first.
fn find_field(fields: &[&str], key: &str) -> Option<usize> {
    // Unicode folds two more letters to ASCII ones: the long s and the Kelvin sign.
    let fold = |letter: char| match letter {
        '\u{17f}' => 's',
        '\u{212a}' => 'k',
        other => other.to_ascii_lowercase(),
    };
    let is_alike = |field: &&str| field.chars().map(fold).eq(key.chars().map(fold));
    let exact = fields.iter().position(|field| *field == key);
    exact.or_else(|| fields.iter().position(is_alike))
}

/// Calls `visit` with each key of an object and the text of its value, also for a repeated key.
fn for_each_entry<'a>(object: &'a str, visit: impl FnMut(String, &'a str)) -> Result<(), Error> {
    serde_json::Deserializer::from_str(object).deserialize_map(EntryVisitor(visit))
}

struct EntryVisitor<F>(F);

impl<'de, F: FnMut(String, &'de str)> Visitor<'de> for EntryVisitor<F> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<(), A::Error> {
        while let Some((key, value)) = map.next_entry::<String, &'de RawValue>()? {
            (self.0)(key, value.get());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde::Deserialize;

    use super::*;

    #[derive(Debug, Default, PartialEq, Deserialize)]
    #[serde(default, rename_all = "PascalCase")]
    struct Inner {
        user: String,
        size: u64,
        cmd: Vec<String>,
        labels: BTreeMap<String, String>,
    }

    #[derive(Debug, Default, PartialEq, Deserialize)]
    #[serde(default)]
    struct Outer {
        value: Inner,
        pointer: Option<Inner>,
    }

    #[test]
    fn a_document_means_what_it_means_to_go() {
        // Each row has a document, and its plain form.
        for (odd, plain) in [
            (r#"{"VALUE": {"user": "a"}}"#, r#"{"value": {"User": "a"}}"#),
            (r#"{"value": {"u\u017fer": "a"}}"#, r#"{"value": {"User": "a"}}"#),
            (
                r#"{"value": {"User": "a", "user": "b", "USER": null}}"#,
                r#"{"value": {"User": "b"}}"#,
            ),
            (
                r#"{"value": {"User": "a"}, "value": null, "Value": {"size": 1}}"#,
                r#"{"value": {"User": "a", "Size": 1}}"#,
            ),
            (
                r#"{"pointer": {"User": "a"}, "pointer": null, "pointer": {"size": 1}}"#,
                r#"{"pointer": {"Size": 1}}"#,
            ),
            (
                r#"{"value": {"cmd": ["a", "b"], "cmd": ["c", null]}}"#,
                r#"{"value": {"Cmd": ["c", ""]}}"#,
            ),
            (
                r#"{"value": {"labels": {"a": "1", "b": "1"}, "labels": {"A": "2", "b": "2"}}}"#,
                r#"{"value": {"Labels": {"a": "1", "A": "2", "b": "2"}}}"#,
            ),
            (
                r#"{"value": {"cmd": ["a"], "cmd": null, "labels": {"a": ""}, "labels": null}}"#,
                "{}",
            ),
            (r#" {"pointer": null, "other": ["\ud800", {"value": 1}]} "#, "{}"),
            ("null", "{}"),
        ] {
            let expected: Outer = serde_json::from_str(plain).unwrap();
            assert_eq!(from_slice::<Outer>(odd.as_bytes()).unwrap(), expected, "{odd}");
        }
        let inner: Inner = from_slice(b"{\"user\": \"\xff\"}").unwrap();
        assert_eq!(inner.user, "\u{fffd}");
    }

    #[test]
    fn a_wrong_type_is_an_error_that_quotes_no_value() {
        for (text, message) in [
            (r#"{"size": "secret", "size": 1}"#, "expected a number in Size"),
            (r#"{"cmd": "secret"}"#, "expected a list in Cmd"),
            (r#"{"user": 1000}"#, "expected a string in User"),
            (r#"["secret"]"#, "expected an object in the document"),
        ] {
            let error = from_slice::<Inner>(text.as_bytes()).unwrap_err();
            assert_eq!(error.to_string(), message);
        }
        assert!(from_slice::<Inner>(b"{} {}").is_err());
    }

    #[test]
    fn a_raw_value_keeps_its_text() {
        let entries: BTreeMap<String, Box<RawValue>> = from_slice(br#"{"a": {"b": 1, "b": 2}}"#).unwrap();
        assert_eq!(entries["a"].get(), r#"{"b": 1, "b": 2}"#);
    }
}
