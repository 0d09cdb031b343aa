//! Checks that JSON can be read back: as a `Value`, as its `k8s-openapi` type, and inside every envelope of
//! the API.

use std::fmt;

use base64::Engine as _;
use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Unexpected, Visitor};
use serde_json::Value;

use crate::{Type, facts::Shape, literal::check_key};

/// The most levels of objects and lists in a stored object, itself included.
///
/// `serde_json` reads 127 levels. The deepest envelope, a row of a Table in a watch event, takes four.
pub const MAX_DEPTH: usize = 123;

const ANY: Shape = Shape::Any("");

/// Checks an object's JSON in one pass, without building it. Unknown fields are allowed.
///
/// # Errors
/// For malformed JSON, nesting beyond [`MAX_DEPTH`], reserved keys, and values that their field's type cannot
/// hold.
pub fn verify(json: &[u8], ty: Option<Type>) -> Result<(), serde_json::Error> {
    verify_to_depth(json, ty, MAX_DEPTH)
}

/// As [`verify`], for an object that is served without an envelope and may use all levels that `serde_json`
/// reads.
///
/// # Errors
/// As [`verify`].
pub fn verify_alone(json: &[u8], ty: Option<Type>) -> Result<(), serde_json::Error> {
    verify_to_depth(json, ty, 127)
}

/// Whether the JSON of an object would pass [`verify`], judged without serializing the object. May return
/// false for an object that would pass.
pub fn is_surely_sound(object: &Value, ty: Option<Type>) -> bool {
    let root = ExpectedType {
        allows_floats: false,
        ..ExpectedType::root(ty, MAX_DEPTH)
    };
    root.deserialize(object).is_ok()
}

fn verify_to_depth(json: &[u8], ty: Option<Type>, max_depth: usize) -> Result<(), serde_json::Error> {
    // One check of the encoding is cheaper than one for each string.
    let json = std::str::from_utf8(json).map_err(serde_json::Error::custom)?;
    let mut source = serde_json::Deserializer::from_str(json);
    ExpectedType::root(ty, max_depth).deserialize(&mut source)?;
    source.end()
}

/// The expected type of one value.
#[derive(Clone, Copy)]
struct ExpectedType {
    shape: Shape,
    /// The innermost known field, for messages.
    field: &'static str,
    /// Fields may be null; items of lists and maps may not.
    nullable: bool,
    /// Objects and lists around the value.
    depth: usize,
    max_depth: usize,
    /// Whether floats are accepted. They are only if the source is text, because `serde_json` does not read
    /// every float back as it printed it.
    allows_floats: bool,
}

impl ExpectedType {
    fn root(ty: Option<Type>, max_depth: usize) -> Self {
        Self {
            shape: ty.map_or(ANY, |ty| Shape::Object(ty.0)),
            field: "the object",
            nullable: false,
            depth: 0,
            max_depth,
            allows_floats: true,
        }
    }

    fn require<E: Error>(self, fits: bool, found: &str) -> Result<(), E> {
        if fits || matches!(self.shape, Shape::Any(_)) {
            return Ok(());
        }
        Err(E::invalid_value(Unexpected::Other(found), &self))
    }

    /// The expectation of the values inside this one.
    fn inner<E: Error>(self, shape: Shape) -> Result<Self, E> {
        if self.depth >= self.max_depth {
            return Err(E::custom(format_args!(
                "{} nests the object more than {} levels deep",
                self.field, self.max_depth
            )));
        }
        Ok(Self {
            shape,
            nullable: false,
            depth: self.depth + 1,
            ..self
        })
    }
}

impl<'de> DeserializeSeed<'de> for ExpectedType {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, source: D) -> Result<(), D::Error> {
        source.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for ExpectedType {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} in {}", self.shape.go_type(), self.field)
    }

    fn visit_unit<E: Error>(self) -> Result<(), E> {
        self.require(self.nullable || matches!(self.shape, Shape::Bytes), "null")
    }

    fn visit_bool<E: Error>(self, _: bool) -> Result<(), E> {
        self.require(matches!(self.shape, Shape::Bool), "boolean")
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<(), E> {
        let fits = match self.shape {
            Shape::Int64 | Shape::Number | Shape::Quantity => true,
            Shape::Int32 | Shape::IntOrString => i32::try_from(value).is_ok(),
            _ => false,
        };
        self.require(fits, "number")
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<(), E> {
        match i64::try_from(value) {
            Ok(value) => self.visit_i64(value),
            Err(_) => self.visit_f64(value as f64),
        }
    }

    fn visit_f64<E: Error>(self, _: f64) -> Result<(), E> {
        if !self.allows_floats {
            return Err(E::custom("a float"));
        }
        self.require(matches!(self.shape, Shape::Number | Shape::Quantity), "number")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<(), E> {
        let fits = match self.shape {
            Shape::String | Shape::IntOrString | Shape::Quantity => true,
            // RFC 3339 has no negative years.
            Shape::Time | Shape::MicroTime => {
                !text.starts_with('-') && text.parse::<jiff::Timestamp>().is_ok()
            }
            Shape::Bytes => base64::engine::general_purpose::STANDARD.decode(text).is_ok(),
            _ => false,
        };
        self.require(fits, "string")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut source: A) -> Result<(), A::Error> {
        self.require(matches!(self.shape, Shape::List(_)), "list")?;
        let item = self.inner(match self.shape {
            Shape::List(list) => list.items,
            _ => ANY,
        })?;
        while source.next_element_seed(item)?.is_some() {}
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut source: A) -> Result<(), A::Error> {
        let fits = matches!(self.shape, Shape::Object(_) | Shape::Granular(_) | Shape::Map(_));
        self.require(fits, "object")?;
        let key = Key(self.inner(self.shape)?);
        while let Some(member) = source.next_key_seed(key)? {
            source.next_value_seed(member)?;
        }
        Ok(())
    }
}

/// Reads a key and yields the expectation of its value. It holds the shape of the parent and the depth of the
/// member.
#[derive(Clone, Copy)]
struct Key(ExpectedType);

impl<'de> DeserializeSeed<'de> for Key {
    type Value = ExpectedType;

    fn deserialize<D: Deserializer<'de>>(self, source: D) -> Result<ExpectedType, D::Error> {
        source.deserialize_str(self)
    }
}

impl Visitor<'_> for Key {
    type Value = ExpectedType;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a key")
    }

    fn visit_str<E: Error>(self, key: &str) -> Result<ExpectedType, E> {
        check_key(key)?;
        let mut member = ExpectedType { shape: ANY, ..self.0 };
        match self.0.shape {
            Shape::Object(of) | Shape::Granular(of) => {
                if let Some(field) = of.field(key) {
                    member.shape = field.shape;
                    member.field = field.name;
                    member.nullable = true;
                }
            }
            Shape::Map(map) => member.shape = map.values,
            _ => {}
        }
        Ok(member)
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::{
        apps::v1::ControllerRevision,
        core::v1::{Pod, Secret},
        policy::v1::PodDisruptionBudget,
    };
    use serde::de::DeserializeOwned;
    use serde_json::{Value, json};

    use super::*;

    /// The verdict, after checking that the typed client agrees.
    fn is_readable<T: k8s_openapi::Resource + DeserializeOwned>(object: &Value) -> bool {
        let text = object.to_string();
        let verdict = verify(text.as_bytes(), crate::lookup(T::API_VERSION, T::KIND)).is_ok();
        assert_eq!(verdict, serde_json::from_str::<T>(&text).is_ok(), "{text}");
        let has_float = text.contains("0.5") || text.contains(&u64::MAX.to_string());
        assert_eq!(
            is_surely_sound(object, crate::lookup(T::API_VERSION, T::KIND)),
            verdict && !has_float,
            "{text}"
        );
        verdict
    }

    #[test]
    fn the_verdict_is_that_of_a_typed_client() {
        let values = json!([null, true, 1, -1, 1_u64 << 40, u64::MAX, 0.5, "x", "AAEC", "2026-01-01T00:00:00Z",
            "-001-01-01T00:00:00Z", [], [null], ["x"], [1], {}, {"a": null}, {"a": "AAEC"}, {"a": 1}]);
        let mut verdicts = Vec::new();
        for v in values.as_array().unwrap() {
            for spec in [
                json!({"hostname": v}),
                json!({"hostPID": v}),
                json!({"priority": v}),
                json!({"activeDeadlineSeconds": v}),
                json!({"nodeSelector": v}),
                json!({"unknown": v}),
                json!({"containers": [{"args": v}]}),
                json!({"containers": [{"livenessProbe": {"tcpSocket": {"port": v}}}]}),
            ] {
                verdicts.push(is_readable::<Pod>(&json!({"spec": spec})));
            }
            verdicts.push(is_readable::<Pod>(&json!({"status": {"startTime": v}})));
            verdicts.push(is_readable::<Secret>(&json!({"data": {"a": v}})));
            verdicts.push(is_readable::<PodDisruptionBudget>(
                &json!({"status": {"disruptedPods": {"a": v}}}),
            ));
        }
        assert!(verdicts.contains(&true) && verdicts.contains(&false));
    }

    #[test]
    fn the_deepest_object_fits_the_deepest_envelope() {
        let ty = crate::lookup("apps/v1", "ControllerRevision");
        let nested = |depth| format!("{{\"data\":{}{}}}", "[".repeat(depth - 1), "]".repeat(depth - 1));
        let parse_in_event = |object: &str| {
            serde_json::from_str::<Value>(&format!("{{\"object\":{{\"rows\":[{{\"object\":{object}}}]}}}}"))
        };
        let deepest = nested(MAX_DEPTH);
        let deeper = nested(MAX_DEPTH + 1);
        verify(deepest.as_bytes(), ty).unwrap();
        parse_in_event(&deepest).unwrap();
        serde_json::from_str::<ControllerRevision>(&deepest).unwrap();
        let error = verify(deeper.as_bytes(), ty).unwrap_err().to_string();
        assert!(
            error.starts_with("data nests the object more than 123 levels deep"),
            "{error}"
        );
        assert!(parse_in_event(&deeper).is_err());
    }
}
