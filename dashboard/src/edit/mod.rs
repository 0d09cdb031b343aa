//! Editing and creating objects as YAML. The browser holds all state of an edit, so its text outlives any
//! failure here.

pub mod create;
mod merge;
pub mod secret;
pub mod update;

use serde_json::Value;
use sha2::{Digest as _, Sha256};

pub use self::merge::Conflict;
use crate::{
    api::{Failure, url},
    object::Object as _,
};

/// The fields that the server sets. The editor leaves them out.
const SERVER_FIELDS: [&str; 6] = [
    "status",
    "metadata.creationTimestamp",
    "metadata.generation",
    "metadata.managedFields",
    "metadata.resourceVersion",
    "metadata.uid",
];

/// The result of a dry run or a write, for one object.
#[derive(Default)]
pub struct Change {
    pub title: String,
    pub before: String,
    pub after: String,
    pub warnings: Vec<String>,
    pub conflicts: Vec<Conflict>,
    pub failure: Option<Failure>,
    pub is_saved: bool,
    /// A digest of the conflicts that the user saw, or of a document with the UID of the object that it
    /// became. The browser returns it with its next request.
    pub receipt: Option<String>,
}

/// Writes YAML that reads back as the same value, also after a browser has normalised its line ends.
pub fn to_yaml(value: &Value) -> String {
    let plain = serde_saphyr::ser_options! { quote_all: false, folded_wrap_chars: usize::MAX };
    let quoted = serde_saphyr::ser_options! { quote_all: true, folded_wrap_chars: usize::MAX };
    let write = |options| {
        let text = serde_saphyr::to_string_with_options(value, options).ok()?;
        let is_same = skiff_formats::yaml::parse::<Value>(text.as_bytes()).ok()?.0 == *value;
        (is_same && !text.contains('\r')).then_some(text)
    };
    write(plain)
        .or_else(|| write(quoted))
        .unwrap_or_else(|| format!("{value:#}\n"))
}

/// Returns the objects of all documents and lists.
fn parse(text: &str) -> Result<Vec<Value>, Failure> {
    let refuse = |problem: String| match text.lines().position(|line| line.contains('\u{a0}')) {
        Some(index) => Failure::Refused(format!(
            "{problem}; line {} has a no-break space, which is no space in YAML",
            index + 1
        )),
        None => Failure::Refused(problem),
    };
    let (documents, mut problems) =
        skiff_formats::yaml::parse_all(text.as_bytes()).map_err(|error| refuse(error.to_string()))?;
    let unpack = |document: Value| match document["items"].as_array() {
        Some(items) if document.text("kind").ends_with("List") => items.clone(),
        _ => vec![document],
    };
    let objects: Vec<_> = documents.into_iter().flat_map(unpack).collect();
    for (object, number) in objects.iter().zip(1..) {
        for field in ["apiVersion", "kind", "metadata.name", "metadata.namespace"] {
            if !object.at(field).is_string() && !object.at(field).is_null() {
                problems.push(format!("object {number}: {field} is not a string; quote it"));
            } else if object.text(field).is_empty() && !field.starts_with("metadata") {
                problems.push(format!("object {number}: {field} is missing"));
            }
        }
    }
    match problems.into_iter().next() {
        Some(problem) => Err(refuse(problem)),
        None if objects.is_empty() => Err(refuse("the text has no object".into())),
        None => Ok(objects),
    }
}

fn without_server_fields(mut object: Value) -> Value {
    for field in SERVER_FIELDS {
        skiff_formats::json::remove(&mut object, field);
    }
    // The text of an Event may quote a Secret.
    if object["kind"] == "Event" && matches!(object.text("apiVersion"), "v1" | "events.k8s.io/v1") {
        skiff_formats::json::remove(&mut object, "message");
        skiff_formats::json::remove(&mut object, "note");
    }
    object
}

/// Returns a version of the `stored` object as the browser may see it.
fn shown(object: &Value, stored: &Value) -> Value {
    let mut object = without_server_fields(object.clone());
    secret::mask(&mut object, stored);
    object
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    DryRun,
    Save,
}

fn write_url(path: &str, mode: Mode) -> String {
    let dry_run = if mode == Mode::DryRun { "All" } else { "" };
    url(
        path,
        [
            ("fieldManager", "skiff-dashboard"),
            ("fieldValidation", "Strict"),
            ("dryRun", dry_run),
        ],
    )
}

fn digest(text: &str) -> String {
    hex::encode(&Sha256::digest(text)[..8])
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn strings_that_look_like_something_else_survive_the_editor() {
        for text in [
            "no",
            "0644",
            "1__0",
            "yEs",
            "1e3",
            "~",
            "<<",
            "",
            " a\n\tb \n\n",
            "a\r\nb",
            "\n",
            "a\n---\nb",
            "\u{1b}\0\u{85}\u{feff}",
        ] {
            let object = json!({"apiVersion": "v1", "kind": "A", "data": {text: text}, "n": i64::MAX});
            assert_eq!(parse(&to_yaml(&object)), Ok(vec![object]));
        }
    }
}
