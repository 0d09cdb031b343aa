//! The [`Strategy`] of one version of a custom resource.

use std::sync::{Arc, OnceLock};

use serde_json::Value;
use skiff_schema::structural::Structural;

use super::{columns::Columns, validate::Validator};
use crate::{
    Column, FieldError, Part, ScalePaths, Strategy, meta,
    print::{self, NAME},
    validate::{
        Errors, Path,
        meta::{self as metadata, Scope},
        names,
    },
    value::{carry, get, int, list, remove, set, text},
};

pub(super) struct CustomStrategy {
    schema: Arc<Structural>,
    /// Compiled at the first write: most versions of most definitions never get one.
    validator: OnceLock<Validator>,
    columns: Columns,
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
            validator: OnceLock::new(),
            columns: Columns::new(version),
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

    fn check(&self, errors: &mut Errors, object: &Value, old: Option<&Value>) {
        metadata::object(errors, object, self.scope, names::dns1123_subdomain);
        let validator = self.validator.get_or_init(|| Validator::new(&self.schema.root));
        validator.validate(errors, &Path::root(""), object, old);
        validator.validate_rules(errors, object, old);
        for pointer in self.scale.iter().flat_map(|pointers| &pointers[..2]) {
            let is_count = |value: &Value| value.as_u64().is_some_and(|count| i32::try_from(count).is_ok());
            if let Some(value) = object.pointer(pointer).filter(|value| !is_count(value)) {
                errors.invalid(
                    &Path::root(&pointer.replace('/', ".")),
                    value.clone(),
                    "should be a non-negative integer",
                );
            }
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
        self.check(&mut errors, object, None);
        errors.into_vec()
    }

    fn validate_update(&self, _part: Part, new: &Value, old: &Value) -> Vec<FieldError> {
        let mut errors = Errors::new();
        metadata::update(&mut errors, new, old);
        self.check(&mut errors, new, Some(old));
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
        &[NAME]
    }

    fn additional_columns(&self) -> &[Column<String>] {
        &self.columns.definitions
    }

    fn cells(&self, object: &Value, now: i64) -> Vec<Value> {
        std::iter::once(print::name(object))
            .chain(self.columns.cells(object, now))
            .collect()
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
