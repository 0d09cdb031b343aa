//! The [`Strategy`] of one version of a custom resource.

use std::sync::{Arc, OnceLock};

use serde_json::Value;
use skiff_schema::structural::Structural;

use super::{columns::Columns, validate::Validator};
use crate::{
    Column, Part, ScalePaths, Strategy, meta,
    print::NAME,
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

    fn check(&self, errors: &mut Errors, part: Part, object: &Value, old: Option<&Value>) {
        metadata::extension_object(errors, object, self.scope, names::dns1123_subdomain);
        let validator = self.validator.get_or_init(|| Validator::new(&self.schema.root));
        let root = Path::root("");
        match part {
            Part::Status => validator.validate_status(errors, object, old),
            _ => validator.validate(errors, &root, object, old),
        }
        validator.validate_extensions(errors, part, &root, object, old);
        let skipped = usize::from(part == Part::Status);
        for pointer in self.scale.iter().flat_map(|pointers| &pointers[skipped..2]) {
            check_replicas(errors, object, pointer);
        }
        validator.validate_rules(errors, object, old);
    }
}

/// Checks a replica count that the scale subresource reads, whatever the schema allows there.
fn check_replicas(errors: &mut Errors, object: &Value, pointer: &str) {
    let mut parents = pointer
        .match_indices('/')
        .filter_map(|(end, _)| object.pointer(&pointer[..end]));
    let obstacle = parents.find(|parent| !parent.is_object() && !parent.is_null());
    let (value, why) = match (object.pointer(pointer), obstacle) {
        (None, None) => return,
        (None, Some(parent)) => (parent, "must be inside an object"),
        (Some(value), _) => match value.as_u64().map(i32::try_from) {
            Some(Ok(_)) => return,
            Some(Err(_)) => (value, "should be less than or equal to 2147483647"),
            None => (value, "should be a non-negative integer"),
        },
    };
    errors.invalid(&Path::root(&pointer.replace('/', ".")), value.clone(), why);
}

impl Strategy for CustomStrategy {
    fn default_within_limit(&self, object: &mut Value) -> Result<(), crate::DefaultsTooLarge> {
        self.schema.root.apply_defaults(object)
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

    fn check_create(&self, errors: &mut Errors, object: &Value) {
        self.check(errors, Part::Main, object, None);
    }

    fn check_update(&self, errors: &mut Errors, part: Part, new: &Value, old: &Value) {
        metadata::update(errors, new, old);
        self.check(errors, part, new, Some(old));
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

    fn warnings(&self, object: &Value) -> Vec<String> {
        let finalizers = list(object, "metadata.finalizers")
            .iter()
            .map(|name| text(name, ""));
        finalizers.filter(|name| !name.contains('/') && !["kubernetes", "orphan", "foregroundDeletion"].contains(name))
.map(|name| format!("metadata.finalizers: {name:?}: prefer a domain-qualified finalizer name to avoid accidental conflicts \
                     with other finalizer writers")).collect()
    }

    fn additional_columns(&self) -> &[Column<String>] {
        &self.columns.definitions
    }

    fn own_cells(&self, object: &Value, now: i64) -> Vec<Value> {
        self.columns.cells(object, now).collect()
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

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn strategy() -> CustomStrategy {
        let status = json!({"type": "object", "properties": {"phase": {"type": "string"}}});
        let schema = json!({"type": "object", "required": ["kind"], "properties": {"status": status}});
        let scale = json!({"specReplicasPath": ".spec.replicas", "statusReplicasPath": ".status.replicas"});
        CustomStrategy::new(
            &json!({"subresources": {"scale": scale}}),
            Arc::new(Structural::new(&schema, true)),
            false,
        )
    }

    fn messages(errors: Vec<crate::FieldError>) -> Vec<String> {
        errors
            .iter()
            .map(|error| format!("{}: {}", error.field, error.message))
            .collect()
    }

    #[test]
    fn a_finalizer_needs_no_path() {
        let faults = |name| {
            strategy()
                .validate(&json!({"kind": "K", "metadata": {"name": "a", "finalizers": [name]}}))
                .len()
        };
        assert_eq!(
            ["finalizers.example.com", "example.com/a", "a b"].map(faults),
            [0, 0, 1]
        );
    }

    #[test]
    fn a_status_update_is_checked_only_against_the_schema_of_the_status() {
        let object =
            |phase| json!({"metadata": {"name": "a"}, "spec": {"replicas": -1}, "status": {"phase": phase}});
        let update =
            |phase| messages(strategy().validate_update(Part::Status, &object(phase), &object(json!("a"))));
        assert_eq!(update(json!("b")), [""; 0]);
        assert_eq!(
            update(json!(1)),
            [r#"status.phase: Invalid value: "integer": phase in body must be of type string: "integer""#]
        );
    }

    #[test]
    fn replicas_must_be_readable_as_a_scale() {
        for (spec, why) in [
            (json!({"replicas": -1}), "non-negative"),
            (json!({"replicas": 1_u64 << 31}), "2147483647"),
            (json!(["a"]), "inside an object"),
        ] {
            let found =
                messages(strategy().validate(&json!({"kind": "K", "metadata": {"name": "a"}, "spec": spec})));
            assert!(
                matches!(found.as_slice(), [only] if only.contains(why)),
                "{found:?}"
            );
        }
    }
}
