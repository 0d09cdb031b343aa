//! Hides a Secret's values from the browser, and puts them back into an edited one.

use std::sync::LazyLock;

use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde_json::{Value, json};

use crate::{api::Failure, object::Object as _, secret_filter::SecretFilter};

const PLACEHOLDER: &str = "(hidden";
const PARTS: [&str; 2] = ["data", "metadata.annotations"];

fn is_secret(object: &Value) -> bool {
    object["apiVersion"] == "v1" && object["kind"] == "Secret"
}

fn entries<'a>(object: &'a mut Value, part: &str) -> impl Iterator<Item = (&'a String, &'a mut Value)> {
    skiff_formats::json::get_mut(object, part)
        .and_then(Value::as_object_mut)
        .into_iter()
        .flatten()
}

/// Replaces a Secret's values, and the annotations in which `kubectl apply` and similar tools keep a copy of
/// them.
fn hide(secret: &mut Value, stored: &Value, placeholder: impl Fn(&str, &Value) -> String) {
    let filter = SecretFilter::new([secret, stored]);
    let names = json!({"metadata": {"name": secret.name(), "namespace": secret.namespace()}});
    let is_copy = |text: &str| text.contains(['{', '\n']) || filter.apply(text, &names) != text;
    for part in PARTS {
        for (key, value) in entries(secret, part) {
            if part == "data" || value.as_str().is_some_and(is_copy) {
                *value = placeholder(key, value).into();
            }
        }
    }
}

/// Hides a Secret's values for a page.
pub fn redact(secret: &mut Value) {
    hide(secret, &Value::Null, |_, _| format!("{PLACEHOLDER})"));
}

/// Returns a placeholder that changes with the value, so that diffs and conflicts work. The salt prevents
/// guessing the value from it.
fn placeholder(key: &str, value: &Value) -> String {
    static SALT: LazyLock<u128> = LazyLock::new(rand::random);
    format!(
        "{PLACEHOLDER} {})",
        super::digest(&format!("{} {key} {value}", *SALT))
    )
}

/// Hides a Secret's values for the editor, and the copies of those of its `stored` version. Leaves other
/// objects unchanged.
pub(super) fn mask(object: &mut Value, stored: &Value) {
    if is_secret(object) {
        hide(object, stored, placeholder);
    }
}

/// Replaces each placeholder by its value in `live`, and refuses a placeholder that matches no value there.
pub(super) fn unmask(object: &mut Value, live: &Value) -> Result<(), Failure> {
    if !is_secret(object) {
        return Ok(());
    }
    for part in PARTS.into_iter().chain(["stringData"]) {
        for (key, value) in entries(object, part)
            .filter(|(key, value)| is_placeholder(value) && live.at(part)[key] != **value)
        {
            let Some((_, hidden)) = live
                .entries(part)
                .find(|(key, hidden)| *value == placeholder(key, hidden))
            else {
                return Err(Failure::Refused(format!(
                    "{part}.{key} is a placeholder; enter the real value, or remove the key"
                )));
            };
            *value = hidden.clone();
        }
    }
    Ok(())
}

fn is_placeholder(value: &Value) -> bool {
    value
        .as_str()
        .is_some_and(|text| text.trim_start().starts_with(PLACEHOLDER))
}

/// Copies `stringData` into `data` as the server would, so that it conflicts with another change of the same
/// key.
pub(super) fn encode_string_data(object: &mut Value) {
    if !is_secret(object) || !(object["data"].is_object() || object["data"].is_null()) {
        return;
    }
    for (key, value) in object.clone().entries("stringData") {
        if let Some(text) = value.as_str()
            && !is_placeholder(value)
        {
            object["data"][key] = BASE64_STANDARD.encode(text).into();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_and_their_copies_are_hidden_and_placeholders_are_never_written() {
        let annotations = json!({"applied": r#"{"stringData":{"k":"hunter2"}}"#, "owner": "ops", "url": "db://me:hunter2@db"});
        let live = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"annotations": annotations}, "data": {"k": "aHVudGVyMg=="}});
        let mut page = live.clone();
        let mut edited = live.clone();
        redact(&mut page);
        mask(&mut edited, &live);
        let mut changed = live.clone();
        changed["data"]["k"] = "bmV3".into();
        mask(&mut changed, &live);
        for text in [page.to_string(), edited.to_string(), changed.to_string()] {
            assert!(
                text.contains("ops") && !text.contains("hunter2") && !text.contains("aHVu"),
                "{text}"
            );
        }
        let mut moved = edited.clone();
        moved["stringData"] = moved["data"].take();
        encode_string_data(&mut moved);
        assert!(unmask(&mut moved, &live).is_err() && unmask(&mut page, &live).is_err());
        unmask(&mut edited, &live).unwrap();
        assert_eq!(edited, live);
    }
}
