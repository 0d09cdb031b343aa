//! Parses one CDI file.

use std::{
    collections::BTreeSet,
    fs::File,
    hash::{DefaultHasher, Hasher as _},
    io::{self, Read as _},
    path::Path,
    sync::Arc,
};

use serde::Deserialize;
use serde_json::Value;

use crate::edits::{Edits, InvalidField, require};

const MAX_BYTES: u64 = 4 << 20;

#[derive(Debug, thiserror::Error)]
pub(super) enum FileError {
    #[error(transparent)]
    Read(#[from] io::Error),
    #[error("it is not a regular file of at most 4 MiB")]
    Size,
    #[error("it is not valid UTF-8")]
    Encoding,
    #[error(transparent)]
    Syntax(#[from] skiff_formats::yaml::Error),
    #[error("{0}")]
    RepeatedKey(String),
    #[error("it has {0} documents instead of one")]
    Documents(usize),
    #[error(transparent)]
    Shape(#[from] serde_json::Error),
    #[error(transparent)]
    Field(#[from] InvalidField),
}

/// The content of a CDI file. Unknown fields are errors, because a device may not work without them.
#[derive(Debug, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct Spec {
    cdi_version: String,
    pub kind: String,
    pub devices: Vec<Device>,
    #[serde(default)]
    pub container_edits: Edits,
}

#[derive(Debug, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct Device {
    pub name: String,
    pub container_edits: Edits,
}

/// Returns the hash and the content of a file, which is parsed only if it differs from `known`.
pub(super) fn read(path: &Path, known: Option<&(u64, Arc<Spec>)>) -> Result<(u64, Arc<Spec>), FileError> {
    let found = path.metadata()?;
    if !found.is_file() || found.len() > MAX_BYTES {
        return Err(FileError::Size);
    }
    let mut bytes = Vec::new();
    File::open(path)?.take(MAX_BYTES).read_to_end(&mut bytes)?;
    let mut hasher = DefaultHasher::new();
    hasher.write(&bytes);
    match known {
        Some(known) if known.0 == hasher.finish() => Ok(known.clone()),
        _ => Ok((hasher.finish(), Arc::new(parse(&bytes)?))),
    }
}

pub(super) fn parse(bytes: &[u8]) -> Result<Spec, FileError> {
    let (text, _, false) = encoding_rs::UTF_8.decode(bytes) else {
        return Err(FileError::Encoding);
    };
    let mut value = serde_json::from_str(&text).or_else(|_| yaml(&text))?;
    normalize(&mut value);
    let spec: Spec = serde_json::from_value(value)?;
    let version = spec.cdi_version.trim_start_matches('v');
    require(
        version.starts_with("0.") || version.starts_with("1."),
        "cdiVersion",
        &version,
        "use 0.x or 1.x",
    )?;
    let is_kind = spec
        .kind
        .split_once('/')
        .is_some_and(|(vendor, class)| is_word(vendor, "-_.") && is_word(class, "-_."));
    require(
        is_kind,
        "kind",
        &spec.kind,
        "use VENDOR/CLASS, such as example.com/gpu",
    )?;
    spec.container_edits.validate()?;
    let mut names = BTreeSet::new();
    for Device {
        name,
        container_edits,
    } in &spec.devices
    {
        require(
            is_word(name, "-_.:"),
            "name",
            name,
            "use letters and digits, with - _ . : between them",
        )?;
        require(names.insert(name), "name", name, "two devices have it")?;
        require(
            *container_edits != Edits::default(),
            "device",
            name,
            "its containerEdits are empty",
        )?;
        container_edits.validate()?;
    }
    Ok(spec)
}

fn yaml(text: &str) -> Result<Value, FileError> {
    let (documents, problems) = skiff_formats::yaml::parse_all(text.as_bytes())?;
    if let Some(problem) = problems.into_iter().next() {
        return Err(FileError::RepeatedKey(problem));
    }
    let [document] = <[Value; 1]>::try_from(documents).map_err(|all| FileError::Documents(all.len()))?;
    Ok(document)
}

/// Rewrites the forms that Go's decoder accepts: null for an absent field, and an unquoted number as a name
/// or argument. Drops annotations, which do not affect containers.
fn normalize(value: &mut Value) {
    let quote = |value: &mut Value| {
        if value.is_number() || value.is_boolean() {
            *value = value.to_string().into();
        }
    };
    match value {
        Value::Array(items) => items.iter_mut().for_each(normalize),
        Value::Object(fields) => fields.retain(|key, value| {
            match (key.as_str(), &mut *value) {
                ("name", name) => quote(name),
                ("args", Value::Array(args)) => args.iter_mut().for_each(quote),
                (_, other) => normalize(other),
            }
            !value.is_null() && key != "annotations"
        }),
        _ => {}
    }
}

fn is_word(text: &str, between: &str) -> bool {
    let is_plain = |letter: char| letter.is_ascii_alphanumeric();
    text.starts_with(is_plain)
        && text.ends_with(is_plain)
        && text
            .chars()
            .all(|letter| is_plain(letter) || between.contains(letter))
}

/// Returns whether `name` is valid for an extended resource.
pub fn is_resource_name(name: &str) -> bool {
    name.split_once('/').is_some_and(|(domain, rest)| {
        // A quota prefixes the name with `requests.`, and the domain must then still fit in 253 characters.
        domain.len() <= 244
            && domain
                .split('.')
                .all(|label| is_word(label, "-") && label == label.to_lowercase())
            && !domain.ends_with("kubernetes.io")
            && !domain.starts_with("requests.")
            && rest.len() <= 63
            && is_word(rest, "-_.")
    })
}
