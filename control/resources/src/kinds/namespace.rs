//! Namespace.

use serde_json::{Value, json};

use crate::{
    Column, Part, Strategy, meta,
    print::{AGE, NAME, column},
    validate::{
        Errors, Path,
        meta::{self as metadata, Scope},
        names,
    },
    value::{carry, has, list, make_object, set, set_default_text, text},
};

pub(crate) struct Namespace;

/// The finalizer that the namespace controller removes once everything inside is gone.
const FINALIZER: &str = "kubernetes";

impl Strategy for Namespace {
    fn default(&self, object: &mut Value) {
        label_with_name(object);
        make_object(object, "spec");
        make_object(object, "status");
        set_default_text(&mut object["status"], "phase", "Active");
    }

    fn prepare_create(&self, object: &mut Value) {
        // The name may have been generated after defaulting.
        label_with_name(object);
        set(object, "status", json!({"phase": "Active"}));
        if !list(object, "spec.finalizers").iter().any(|f| f == FINALIZER) {
            let mut finalizers = list(object, "spec.finalizers").to_vec();
            finalizers.push(FINALIZER.into());
            set(object, "spec.finalizers", finalizers);
        }
    }

    fn prepare_update(&self, part: Part, new: &mut Value, old: &Value) {
        // Finalizers change through `finalize` only, which in turn changes nothing else.
        match part {
            Part::Main => {
                carry("spec.finalizers", old, new);
                carry("status", old, new);
            }
            Part::Status => carry("spec", old, new),
            Part::Other(_) => carry("status", old, new),
        }
        meta::keep_generation(new, old);
    }

    fn begin_deletion(&self, object: &mut Value) {
        if let Some(metadata) = object["metadata"].as_object_mut() {
            metadata.remove("deletionGracePeriodSeconds");
        }
        set(object, "status.phase", "Terminating");
    }

    fn blocks_removal(&self, object: &Value) -> bool {
        !list(object, "spec.finalizers").is_empty()
    }

    fn field(&self, object: &Value, path: &str) -> Option<String> {
        match path {
            "status.phase" => Some(text(object, path).to_owned()),
            "name" => Some(text(object, "metadata.name").to_owned()),
            _ => None,
        }
    }

    fn check_create(&self, errors: &mut Errors, object: &Value) {
        metadata::object(errors, object, Scope::Cluster, names::dns1123_label);
        let path = Path::root("spec.finalizers");
        for finalizer in list(object, "spec.finalizers") {
            metadata::finalizer(errors, &path, finalizer.as_str().unwrap_or_default());
        }
        let (phase, condition) = if has(object, "metadata.deletionTimestamp") {
            ("Terminating", "not empty")
        } else {
            ("Active", "empty")
        };
        if text(object, "status.phase") != phase {
            errors.invalid(
                &Path::root("status.Phase"),
                text(object, "status.phase"),
                &format!("may only be '{phase}' if `deletionTimestamp` is {condition}"),
            );
        }
    }

    fn columns(&self) -> &'static [Column] {
        const COLUMNS: &[Column] = &[
            NAME,
            column("Status", "string", "Active, or Terminating while it is emptied."),
            AGE,
        ];
        COLUMNS
    }

    fn own_cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        vec![text(object, "status.phase").into()]
    }
}

fn label_with_name(object: &mut Value) {
    let name = text(object, "metadata.name").to_owned();
    if !name.is_empty()
        && let Some(labels) = make_object(object, "metadata.labels")
    {
        labels.insert("kubernetes.io/metadata.name".to_owned(), name.into());
    }
}
