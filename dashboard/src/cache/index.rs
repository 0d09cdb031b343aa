//! The index of the search across kinds. It keeps only names, labels and images.

use std::sync::Arc;

use serde_json::Value;
use skiff_diagnosis::cache::{Kind, Survey, SurveyPlan};

use crate::{
    api::PODS,
    object::{Object as _, plain},
};

const MAX_TERM_CHARS: usize = 4096;

#[derive(Clone)]
pub struct Entry {
    pub kind: Arc<Kind>,
    pub namespace: String,
    pub name: String,
    /// The `key=value` labels and then the images, separated by spaces.
    pub terms: String,
}

impl Entry {
    pub fn label(&self, key: &str) -> Option<&str> {
        self.terms
            .split(' ')
            .find_map(|term| term.strip_prefix(key)?.strip_prefix('='))
    }
}

pub type Index = Survey<Entry>;

pub static PLAN: SurveyPlan<Entry> = SurveyPlan {
    covers: |_| true,
    needs_content: has_images,
    keep: |kind, object| Some(entry(kind, object)),
    max_objects: 5000,
    max_entries: 50_000,
};

fn has_images(Kind { resource, .. }: &Kind) -> bool {
    *resource == PODS || !(resource.group.is_empty() || resource.group.ends_with(".k8s.io"))
}

fn entry(kind: &Arc<Kind>, object: &Value) -> Entry {
    let labels = object.entries("metadata.labels");
    let mut terms = Vec::from_iter(labels.map(|(key, value)| format!("{key}={}", plain(value))));
    images(&object["spec"], &mut terms);
    terms.dedup();
    Entry {
        kind: kind.clone(),
        namespace: object.namespace().into(),
        name: object.name().into(),
        terms: format!("{:.MAX_TERM_CHARS$}", terms.join(" ")),
    }
}

/// Collects the fields named `image` at any depth, which also finds those of custom kinds.
fn images(value: &Value, found: &mut Vec<String>) {
    found.extend(value["image"].as_str().map(str::to_owned));
    match value {
        Value::Object(fields) => fields.values().for_each(|field| images(field, found)),
        Value::Array(items) => items.iter().for_each(|item| images(item, found)),
        _ => {}
    }
}
