//! The [`Strategy`] of one version of a custom resource.

use std::sync::Arc;

use serde_json::Value;
use skiff_schema::structural::Structural;

use crate::{
    Column, FieldError, Part, ScalePaths, Strategy, meta,
    print::{self, AGE, NAME},
    validate::{
        Errors,
        meta::{self as metadata, Scope},
        names,
    },
    value::{carry, get, int, list, remove, set, text},
};

pub(super) struct CustomStrategy {
    schema: Arc<Structural>,
    scope: Scope,
    /// JSON pointers of the desired replicas, the observed replicas and the selector.
    scale: Option<[String; 3]>,
    /// Dotted paths.
    selectable: Vec<String>,
}

impl CustomStrategy {
    /// The strategy of an item of `spec.versions`.
    pub(super) fn new(version: &Value, schema: Arc<Structural>, namespaced: bool) -> Self {
        let pointers = |scale| {
            ["specReplicasPath", "statusReplicasPath", "labelSelectorPath"].map(|field| {
                text(scale, field)
                    .replace('~', "~0")
                    .replace('/', "~1")
                    .replace('.', "/")
            })
        };
        let selectable = list(version, "selectableFields").iter();
        Self {
            schema,
            scope: if namespaced {
                Scope::Namespaced
            } else {
                Scope::Cluster
            },
            scale: get(version, "subresources.scale").map(pointers),
            selectable: selectable
                .map(|field| text(field, "jsonPath").trim_start_matches('.').to_owned())
                .collect(),
        }
    }
}

impl Strategy for CustomStrategy {
    fn default(&self, object: &mut Value) {
        self.schema.root.apply_defaults(object);
    }

    fn prepare_create(&self, object: &mut Value) {
        if self.schema.has_status {
            remove(object, "status");
        }
        meta::first_generation(object);
    }

    fn prepare_update(&self, part: Part, new: &mut Value, old: &Value) {
        if part == Part::Status {
            let written = std::mem::replace(new, old.clone());
            carry("status", &written, new);
            carry("metadata.managedFields", &written, new);
            return;
        }
        if self.schema.has_status {
            carry("status", old, new);
        }
        meta::keep_generation(new, old);
        if !content(new).eq(content(old)) {
            set(
                new,
                "metadata.generation",
                int(old, "metadata.generation").unwrap_or_default() + 1,
            );
        }
    }

    fn validate(&self, object: &Value) -> Vec<FieldError> {
        let mut errors = Errors::new();
        metadata::object(&mut errors, object, self.scope, names::dns1123_subdomain);
        errors.into_vec()
    }

    fn field(&self, object: &Value, path: &str) -> Option<String> {
        self.selectable
            .iter()
            .any(|known| known == path)
            .then(|| match get(object, path) {
                None | Some(Value::Null) => String::new(),
                Some(Value::String(text)) => text.clone(),
                Some(other) => other.to_string(),
            })
    }

    fn columns(&self) -> &'static [Column] {
        &[NAME, AGE]
    }

    fn cells(&self, object: &Value, now: i64) -> Vec<Value> {
        vec![print::name(object), print::age(object, now)]
    }

    fn scale(&self) -> Option<ScalePaths<'_>> {
        let [spec_replicas, status_replicas, selector] = self.scale.as_ref()?;
        Some(ScalePaths {
            spec_replicas,
            status_replicas,
            selector,
        })
    }
}

/// The members whose change counts as a new generation.
fn content(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    let members = object.as_object().into_iter().flatten();
    members.filter(|(name, _)| *name != "metadata")
}
