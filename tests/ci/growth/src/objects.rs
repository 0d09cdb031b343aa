//! The objects that a driver gets, and their admission.

use serde::de::DeserializeOwned;
use serde_json::Value;
use skiff_resources::{FieldError, find_kind};

/// The size of the largest object that the store takes.
const MAX_OBJECT_BYTES: usize = 3 << 20;

/// Returns a small valid object of each kind that has one in `samples.json`.
pub fn samples() -> Vec<Value> {
    let mut samples: Vec<Value> = serde_json::from_str(include_str!("samples.json")).expect("valid JSON");
    for sample in &mut samples {
        let uid = format!("uid-of-{}", sample["kind"].as_str().unwrap_or_default());
        let metadata = &mut sample["metadata"];
        metadata["name"] = "shared".into();
        metadata["namespace"] = "tenant".into();
        metadata["uid"] = uid.into();
        metadata["creationTimestamp"] = "2026-01-01T00:00:00Z".into();
    }
    samples
}

/// Returns a small valid object named `shared` in the namespace `tenant`. The samples and the generated items
/// refer to each other by that name, by the key `shared` and by the label `app=shared`.
///
/// # Panics
/// If `samples.json` lacks the kind.
pub fn sample(kind: &str) -> Value {
    let found = samples().into_iter().find(|sample| sample["kind"] == kind);
    found.unwrap_or_else(|| panic!("samples.json has no {kind}"))
}

/// The objects of a scenario at one size.
#[derive(Debug, Default)]
pub struct Objects {
    pub(crate) sent: Vec<Value>,
    pub(crate) stored: Vec<Value>,
}

impl Objects {
    /// Returns the objects as the server stores them, with their defaults, in the scenario's order.
    pub fn stored(&self) -> &[Value] {
        &self.stored
    }

    /// Returns the objects as a client sends them, without the copies.
    pub fn sent(&self) -> &[Value] {
        &self.sent
    }

    /// Decodes the stored objects of a kind. The copies come before their original.
    ///
    /// # Panics
    /// If one does not fit the type.
    pub fn all<T: DeserializeOwned>(&self, kind: &str) -> Vec<T> {
        let objects = self.stored.iter().filter(|object| object["kind"] == kind);
        objects.map(decode).collect()
    }

    /// Decodes the last stored object of a kind.
    ///
    /// # Panics
    /// If there is none, or it does not fit the type.
    pub fn one<T: DeserializeOwned>(&self, kind: &str) -> T {
        let object = self.stored.iter().rfind(|object| object["kind"] == kind);
        decode(object.unwrap_or_else(|| panic!("the scenario has no {kind}")))
    }
}

fn decode<T: DeserializeOwned>(object: &Value) -> T {
    T::deserialize(object).unwrap_or_else(|error| panic!("decode a {}: {error}", object["kind"]))
}

/// The reason why admission refuses an object.
#[derive(Clone, Debug)]
pub(crate) enum Refusal {
    /// The object exceeds a stated limit.
    Limit(String),
    /// The object has another fault, so growing it tests nothing.
    Invalid(String),
}

/// Sets the defaults of a new object, and validates it. It keeps its status, as if a controller had written
/// that later.
pub(crate) fn admit(sent: &Value) -> Result<Value, Refusal> {
    let mut object = sent.clone();
    let text = |field: &str| sent[field].as_str().unwrap_or_default();
    if let Some(resource) = find_kind(text("apiVersion"), text("kind")) {
        let strategy = &resource.strategy;
        strategy.to_storage(&mut object);
        strategy.default(&mut object);
        strategy.prepare_create(&mut object);
        strategy.default(&mut object);
        if let Some(limit) = resource.exceeded_limit(&object, None) {
            return Err(Refusal::Limit(limit));
        }
        let errors = strategy.validate(&object);
        let show = |error: &FieldError| {
            let message: String = error.message.chars().rev().take(160).collect();
            format!("{}: {}", error.field, message.chars().rev().collect::<String>())
        };
        // Other errors may follow from an exceeded limit. A real one shows again at a smaller size.
        if let Some(error) = errors.iter().find(|error| is_limit(error)) {
            return Err(Refusal::Limit(show(error)));
        }
        if let Some(error) = errors.first() {
            return Err(Refusal::Invalid(show(error)));
        }
        strategy.from_storage(&mut object);
        if let Some(status) = sent.get("status") {
            object["status"] = status.clone();
        }
    }
    if object.to_string().len() > MAX_OBJECT_BYTES {
        return Err(Refusal::Limit("the object is too large to store".into()));
    }
    Ok(object)
}

fn is_limit(error: &FieldError) -> bool {
    matches!(error.reason, "FieldValueTooMany" | "FieldValueTooLong") || states_limit(&error.message)
}

/// Whether the message of a refusal states a limit. Some limits are reported as invalid or forbidden values.
pub(crate) fn states_limit(message: &str) -> bool {
    ["must not have more than", "have at most"]
        .iter()
        .any(|words| message.contains(words))
}
