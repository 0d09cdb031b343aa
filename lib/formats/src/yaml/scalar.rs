//! The value of one scalar. Source: `resolve.go` of go-yaml v2, and `convertToJSONableObject` of
//! sigs.k8s.io/yaml.

use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde_json::{Number, Value};
use serde_saphyr::granit_parser::{ScalarStyle, Tag};

use super::compose::Problem;

pub(super) const STANDARD_TAGS: &str = "tag:yaml.org,2002:";

/// Returns whether a key is `<<`, which merges other mappings into its own. yq writes it with the tag
/// `!!merge`.
pub(super) fn is_merge_key(text: &str, style: ScalarStyle, tag: Option<&Tag>) -> bool {
    match tag {
        None => text == "<<" && style == ScalarStyle::Plain,
        Some(tag) => text == "<<" && tag.suffix_in_namespace(STANDARD_TAGS).as_deref() == Some("merge"),
    }
}

/// Returns the value of a scalar. Quotes and tags other than those of numbers, booleans and null make it a
/// string.
pub(super) fn resolve(text: &str, style: ScalarStyle, tag: Option<&Tag>) -> Result<Value, Problem> {
    let kind = tag.and_then(|tag| tag.suffix_in_namespace(STANDARD_TAGS));
    let has_kind: fn(&Value) -> bool = match kind.as_deref() {
        None if tag.is_none() && style == ScalarStyle::Plain => return plain(text),
        Some("binary") => {
            let bytes = BASE64_STANDARD
                .decode(text.replace('\n', ""))
                .map_err(|_| Problem::Tag)?;
            return Ok(String::from_utf8_lossy(&bytes).into());
        }
        Some("null") => Value::is_null,
        Some("bool") => Value::is_boolean,
        Some("int") => |value| value.is_i64() || value.is_u64(),
        Some("float") => Value::is_number,
        _ => return Ok(text.into()),
    };
    Some(plain(text)?).filter(has_kind).ok_or(Problem::Tag)
}

/// Returns the boolean that `text` is when it stands without quotes, such as `True`, `yes` or `off`.
pub fn boolean(text: &str) -> Option<bool> {
    plain(text).ok()?.as_bool()
}

fn plain(text: &str) -> Result<Value, Problem> {
    Ok(match text {
        "" | "~" | "null" | "Null" | "NULL" => Value::Null,
        "y" | "Y" | "yes" | "Yes" | "YES" | "on" | "On" | "ON" | "true" | "True" | "TRUE" => true.into(),
        "n" | "N" | "no" | "No" | "NO" | "off" | "Off" | "OFF" | "false" | "False" | "FALSE" => false.into(),
        _ if matches!(text, ".nan" | ".NaN" | ".NAN")
            || matches!(unsigned(text), ".inf" | ".Inf" | ".INF") =>
        {
            return Err(Problem::NotFinite(text.into()));
        }
        _ => number(text).map_or_else(|| text.into(), Value::Number),
    })
}

fn unsigned(text: &str) -> &str {
    text.strip_prefix(['+', '-']).unwrap_or(text)
}

/// Reads a number, in which underscores are ignored. One that is too large for a float, such as the commit
/// hash `12e4567`, is none.
fn number(text: &str) -> Option<Number> {
    let starts_as_number = match text.as_bytes() {
        [b'.', second, ..] => second.is_ascii_digit(),
        [first, ..] => first.is_ascii_digit() || b"+-".contains(first),
        [] => false,
    };
    if !starts_as_number {
        return None;
    }
    let text = text.replace('_', "");
    integer(&text).or_else(|| Number::from_f64(text.parse().ok()?))
}

fn integer(text: &str) -> Option<Number> {
    let (radix, digits) = match unsigned(text).as_bytes() {
        [b'0', b'x' | b'X', ..] => (16, &unsigned(text)[2..]),
        [b'0', b'o' | b'O', ..] => (8, &unsigned(text)[2..]),
        [b'0', b'b' | b'B', ..] => (2, &unsigned(text)[2..]),
        [b'0', ..] => (8, unsigned(text)),
        _ => (10, unsigned(text)),
    };
    if digits.starts_with('+') {
        return None;
    }
    let magnitude = i128::from(u64::from_str_radix(digits, radix).ok()?);
    if text.starts_with('+') && magnitude > i64::MAX.into() {
        return None;
    }
    Number::from_i128(if text.starts_with('-') {
        -magnitude
    } else {
        magnitude
    })
}

/// Returns a scalar as it is after the conversion to JSON, where Go writes `1.0` and `1e3` as integers.
pub(super) fn as_value(scalar: Value) -> Value {
    match scalar.as_f64() {
        Some(float) if scalar.is_f64() && float.fract() == 0.0 && float.abs() < i64::MAX as f64 => {
            (float as i64).into()
        }
        _ => scalar,
    }
}

/// Returns a node as a JSON key. Go prints a number or a boolean again, and a float in the format `%g` of 32
/// bits.
pub(super) fn as_key(node: Value) -> Result<String, Problem> {
    let float = match node {
        Value::String(text) => return Ok(text),
        _ if node.is_f64() => node.as_f64().unwrap_or_default() as f32,
        _ if node.is_i64() || node.is_boolean() => return Ok(node.to_string()),
        _ => return Err(Problem::Key),
    };
    let scientific = format!("{float:e}");
    let (mantissa, exponent) = scientific.split_once('e').ok_or(Problem::Key)?;
    match exponent.parse().unwrap_or_default() {
        -4..6 => Ok(float.to_string()),
        exponent => Ok(format!("{mantissa}e{exponent:+03}")),
    }
}
