//! Reads JSON as Go's `encoding/json` does, because configurations are written for runc.
//!
//! Field names match case-insensitively; keys of maps do not. Unknown fields are skipped. When a field occurs
//! twice, objects merge and any other value replaces the earlier one.
//!
//! A `null` clears an earlier object or list, but not a scalar or `user`. For a required field such as `uid`
//! it is an error, where runc reads zero. A byte order mark is skipped in UTF-8, and UTF-16 is an error.

use std::{borrow::Cow, fmt, io};

use serde::{
    Deserialize,
    de::{DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor},
};
use serde_json::{Map, Value};

use crate::error::invalid;

/// Every field name of the configuration for Linux. No two differ only in case, so one list serves all
/// levels. `cli::fields` compares it with the types.
pub(super) const FIELDS: &[&str] = &[
    "access",
    "action",
    "additionalGids",
    "allow",
    "ambient",
    "annotations",
    "apparmorProfile",
    "architectures",
    "args",
    "blockIO",
    "bounding",
    "burst",
    "capabilities",
    "cgroupsPath",
    "checkBeforeUpdate",
    "class",
    "classID",
    "closID",
    "commandLine",
    "consoleSize",
    "containerID",
    "cpu",
    "cpus",
    "createContainer",
    "createRuntime",
    "cwd",
    "deadline",
    "defaultAction",
    "defaultErrnoRet",
    "destination",
    "devices",
    "disableOOMKiller",
    "domain",
    "domainname",
    "effective",
    "enableCmt",
    "enableMbm",
    "enableMonitoring",
    "env",
    "errnoRet",
    "execCPUAffinity",
    "fileMode",
    "final",
    "flags",
    "gid",
    "gidMappings",
    "hard",
    "hcaHandles",
    "hcaObjects",
    "height",
    "hooks",
    "hostID",
    "hostname",
    "hugepageLimits",
    "idle",
    "index",
    "inheritable",
    "initial",
    "intelRdt",
    "ioPriority",
    "kernel",
    "kernelTCP",
    "l3CacheSchema",
    "leafWeight",
    "limit",
    "linux",
    "listenerMetadata",
    "listenerPath",
    "major",
    "maskedPaths",
    "memBwSchema",
    "memory",
    "memoryPolicy",
    "mems",
    "minor",
    "mode",
    "mountLabel",
    "mounts",
    "name",
    "names",
    "namespaces",
    "nanosecs",
    "netDevices",
    "network",
    "nice",
    "noNewPrivileges",
    "nodes",
    "ociVersion",
    "oomScoreAdj",
    "op",
    "options",
    "pageSize",
    "path",
    "period",
    "permitted",
    "personality",
    "pids",
    "policy",
    "poststart",
    "poststop",
    "prestart",
    "priorities",
    "priority",
    "process",
    "quota",
    "rate",
    "rdma",
    "readonly",
    "readonlyPaths",
    "realtimePeriod",
    "realtimeRuntime",
    "reservation",
    "resources",
    "rlimits",
    "root",
    "rootfsPropagation",
    "runtime",
    "scheduler",
    "schemata",
    "seccomp",
    "secs",
    "selinuxLabel",
    "shares",
    "size",
    "soft",
    "solaris",
    "source",
    "startContainer",
    "swap",
    "swappiness",
    "syscalls",
    "sysctl",
    "terminal",
    "throttleReadBpsDevice",
    "throttleReadIOPSDevice",
    "throttleWriteBpsDevice",
    "throttleWriteIOPSDevice",
    "timeOffsets",
    "timeout",
    "type",
    "uid",
    "uidMappings",
    "umask",
    "unified",
    "useHierarchy",
    "user",
    "username",
    "value",
    "valueTwo",
    "vm",
    "weight",
    "weightDevice",
    "width",
    "windows",
    "zos",
];

/// Parses a configuration or a part of one. The result spells every field as the specification does.
///
/// As in Go, bytes that are not UTF-8 become U+FFFD, and only the first value is read. Both are added to
/// `warnings`.
pub(super) fn parse(bytes: &[u8], warnings: &mut Vec<String>) -> io::Result<Value> {
    if bytes.iter().take(4).any(|byte| *byte == 0) {
        return Err(invalid("the file is binary, UTF-16 or UTF-32; save it as UTF-8"));
    }
    let text = String::from_utf8_lossy(bytes);
    if matches!(text, Cow::Owned(_)) {
        warnings.push("the JSON file is not UTF-8; invalid bytes are replaced by U+FFFD".into());
    }
    let text = text.trim_start_matches('\u{feff}');
    if text.trim().is_empty() {
        return Err(invalid("the file is empty"));
    }
    let mut value = Value::Null;
    let mut deserializer = serde_json::Deserializer::from_str(text);
    Target(&mut value, Shape::Struct)
        .deserialize(&mut deserializer)
        .map_err(|error| invalid(format!("invalid JSON: {}", plain_words(&error))))?;
    if let Err(error) = deserializer.end() {
        warnings.push(format!(
            "ignoring text after the JSON value, from line {}",
            error.line()
        ));
    }
    Ok(value)
}

/// Rewrites serde's message in the terms of JSON.
fn plain_words(error: &serde_json::Error) -> String {
    const TERMS: [(&str, &str); 12] = [
        ("EOF while parsing", "the file ends inside"),
        ("invalid type: map", "found an object"),
        ("invalid type: sequence", "found a list"),
        ("invalid type:", "found"),
        ("invalid value:", "found"),
        ("unknown variant", "unknown value"),
        ("expected a sequence", "expected a list"),
        ("expected a map", "expected an object"),
        ("expected path string", "expected a string"),
        ("expected usize", "expected a non-negative integer"),
        ("expected ident", "expected a value"),
        ("expected struct", "expected an object of type"),
    ];
    let mut text = error.to_string();
    for (term, plain) in TERMS {
        text = text.replace(term, plain);
    }
    for bits in [8, 16, 32, 64] {
        for (sign, plain) in [('u', "a non-negative integer"), ('i', "an integer")] {
            text = text.replace(
                &format!("expected {sign}{bits}"),
                &format!("expected {plain} of {bits} bits"),
            );
        }
    }
    text
}

/// The meaning of an object's keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shape {
    /// Field names.
    Struct,
    /// Data; the values are structs.
    MapOfStructs,
    /// Data at every depth.
    Verbatim,
}

impl Shape {
    pub fn for_field(field: &str) -> Self {
        match field {
            "netDevices" | "rdma" | "timeOffsets" => Shape::MapOfStructs,
            "annotations" | "sysctl" | "unified" => Shape::Verbatim,
            // Other platforms are refused, whatever their fields.
            "solaris" | "vm" | "windows" | "zos" => Shape::Verbatim,
            _ => Shape::Struct,
        }
    }
}

fn find_field(key: &str) -> Option<&'static str> {
    if !key.is_ascii() {
        // Go uses Unicode simple case folding, which maps the Kelvin sign and the long s to ASCII.
        let folded = key.replace('\u{212a}', "k").replace('\u{17f}', "s");
        return folded.is_ascii().then(|| find_field(&folded))?;
    }
    FIELDS
        .iter()
        .copied()
        .find(|field| field.eq_ignore_ascii_case(key))
}

/// A value to decode into, which may hold an earlier occurrence of the same field.
struct Target<'a>(&'a mut Value, Shape);

impl Target<'_> {
    fn set<E>(self, value: impl Into<Value>) -> Result<(), E> {
        *self.0 = value.into();
        Ok(())
    }
}

impl<'de> DeserializeSeed<'de> for Target<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Target<'_> {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<(), E> {
        self.set(Value::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<(), E> {
        self.set(value)
    }

    fn visit_i64<E>(self, value: i64) -> Result<(), E> {
        self.set(value)
    }

    fn visit_u64<E>(self, value: u64) -> Result<(), E> {
        self.set(value)
    }

    fn visit_f64<E>(self, value: f64) -> Result<(), E> {
        self.set(value)
    }

    fn visit_str<E>(self, value: &str) -> Result<(), E> {
        self.set(value)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<(), A::Error> {
        let mut items = Vec::new();
        let mut item = Value::Null;
        while seq.next_element_seed(Target(&mut item, self.1))?.is_some() {
            items.push(item.take());
        }
        self.set(items)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        let mut object = match self.0.take() {
            Value::Object(earlier) => earlier,
            _ => Map::new(),
        };
        while let Some(key) = map.next_key::<String>()? {
            match self.1 {
                Shape::Struct => read_field(&mut map, &key, &mut object)?,
                Shape::MapOfStructs => {
                    let mut value = Value::Null;
                    map.next_value_seed(Target(&mut value, Shape::Struct))?;
                    object.insert(key, value);
                }
                Shape::Verbatim => {
                    object.insert(key, map.next_value()?);
                }
            }
        }
        self.set(object)
    }
}

fn read_field<'de, A: MapAccess<'de>>(
    map: &mut A,
    key: &str,
    object: &mut Map<String, Value>,
) -> Result<(), A::Error> {
    let Some(field) = find_field(key) else {
        return map.next_value::<IgnoredAny>().map(drop);
    };
    let mut value = object.remove(field).unwrap_or_default();
    // In Go, null clears pointers, maps and slices, and leaves scalars and the embedded `user` struct alone.
    let survives_null = field == "user" || !(value.is_object() || value.is_array());
    let earlier = survives_null.then(|| value.clone());
    map.next_value_seed(Target(&mut value, Shape::for_field(field)))?;
    if value.is_null() {
        value = earlier.unwrap_or_default();
    }
    // A null stays, so that the types refuse `"uid": null` where Go would read it as root.
    object.insert(field.to_owned(), value);
    Ok(())
}

/// Converts the result of [`parse`]. An error gets its line and column if reading `text` directly fails in
/// the same way.
pub(super) fn typed<T: for<'de> Deserialize<'de>>(value: Value, text: &[u8]) -> io::Result<T> {
    serde_json::from_value(value).map_err(|error| {
        let located = serde_json::from_slice::<T>(text).err();
        // serde_json's errors have only their text to show that they are the same. The comparison decides
        // only whether the message gets a position.
        let located = located.filter(|located| located.to_string().starts_with(&error.to_string()));
        invalid(plain_words(&located.unwrap_or(error)))
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn read(text: &str) -> Value {
        parse(text.as_bytes(), &mut Vec::new()).unwrap()
    }

    #[test]
    fn other_encodings_and_trailing_text_are_read_or_explained() {
        let cases: [(&[u8], &str, usize); 3] = [
            (b"\xef\xbb\xbf{\"cwd\":\r\n\"/\"}\r\n", "/", 0),
            (b"{\"cwd\": \"/\xfc\"}", "/\u{fffd}", 1),
            (b"{\"cwd\": \"/\"}\n}\x1a", "/", 1),
        ];
        for (text, cwd, count) in cases {
            let mut warnings = Vec::new();
            assert_eq!(parse(text, &mut warnings).unwrap(), json!({"cwd": cwd}));
            assert_eq!(warnings.len(), count, "{warnings:?}");
        }
        let cases: [(&[u8], &str); 3] = [
            (b"\xff\xfe{\0}\0", "save it as UTF-8"),
            (b"\n", "is empty"),
            (b"{\"cwd\": 1", "the file ends inside an object at line 1"),
        ];
        for (text, words) in cases {
            let error = parse(text, &mut Vec::new()).unwrap_err().to_string();
            assert!(error.contains(words), "{error}");
        }
    }

    #[test]
    fn field_names_ignore_case_and_map_keys_do_not() {
        let text = r#"{"Annotations": {"Path": "a", "path": "b"}, "unknown": {"path": 1e999},
            "LINUX": {"Sysctl": {"CPU": "1"}, "netdevices": {"Name": {"NAME": "eth0"}}, "ma\u017f\u212aedPaths": [],
                "resources": {"Unified": {"CPU": "x"}, "hugepagelimits": [{"pagesize": "2MB"}]}}}"#;
        let expected = json!({"annotations": {"Path": "a", "path": "b"},
            "linux": {"sysctl": {"CPU": "1"}, "netDevices": {"Name": {"name": "eth0"}}, "maskedPaths": [],
                "resources": {"unified": {"CPU": "x"}, "hugepageLimits": [{"pageSize": "2MB"}]}}});
        assert_eq!(read(text), expected);
    }

    #[test]
    fn the_last_duplicate_wins_and_objects_merge() {
        for (text, expected) in [
            (
                r#"{"readonly": false, "readOnly": true}"#,
                json!({"readonly": true}),
            ),
            (
                r#"{"readOnly": true, "readonly": false}"#,
                json!({"readonly": false}),
            ),
            (
                r#"{"readonly": false, "readonly": true}"#,
                json!({"readonly": true}),
            ),
            (r#"{"args": ["a", "b"], "Args": ["c"]}"#, json!({"args": ["c"]})),
            (
                r#"{"root": {"path": "a"}, "Root": {"readonly": true}}"#,
                json!({"root": {"path": "a", "readonly": true}}),
            ),
            (
                r#"{"sysctl": {"a": "1"}, "Sysctl": {"b": "2"}}"#,
                json!({"sysctl": {"a": "1", "b": "2"}}),
            ),
            (
                r#"{"rdma": {"a": {"hcaHandles": 1}, "a": {}}}"#,
                json!({"rdma": {"a": {}}}),
            ),
            (
                r#"{"readonly": true, "Readonly": null}"#,
                json!({"readonly": true}),
            ),
            (
                r#"{"user": {"uid": 1}, "User": null}"#,
                json!({"user": {"uid": 1}}),
            ),
            (
                r#"{"hooks": {}, "Hooks": null, "env": [], "Env": null}"#,
                json!({"hooks": null, "env": null}),
            ),
        ] {
            assert_eq!(read(text), expected, "{text}");
        }
    }
}
