//! CustomResourceDefinition. [`crate::custom`] makes resources of it.

mod resource_schema;
mod schema;
mod validate;

use serde_json::{Value, json};

use crate::{
    Part, Strategy, meta,
    validate::Errors,
    value::{flag, get_mut, list, make_object, set, set_default, set_default_text, text},
};

/// Keeps a deleted definition until its objects are gone.
pub const CLEANUP_FINALIZER: &str = "customresourcecleanup.apiextensions.k8s.io";

pub(crate) struct CustomResourceDefinition;

impl Strategy for CustomResourceDefinition {
    fn default(&self, object: &mut Value) {
        if let Some(names) = get_mut(object, "spec.names") {
            let kind = text(names, "kind").to_owned();
            if !kind.is_empty() {
                set_default_text(names, "singular", &kind.to_lowercase());
                set_default_text(names, "listKind", &format!("{kind}List"));
            }
        }
        make_object(object, "spec");
        set_default(&mut object["spec"], "conversion", json!({"strategy": "None"}));
        if let Some(service) = get_mut(object, "spec.conversion.webhook.clientConfig.service") {
            set_default(service, "port", 443);
        }
    }

    fn prepare_create(&self, object: &mut Value) {
        set(
            object,
            "status",
            json!({"acceptedNames": {"kind": "", "plural": ""}}),
        );
        note_storage_version(object);
        meta::first_generation(object);
    }

    fn prepare_update(&self, part: Part, new: &mut Value, old: &Value) {
        meta::separate_status(part, new, old);
        meta::keep_generation(new, old);
        // Exactly: in a schema, `default: false` differs from no default.
        if new["spec"] != old["spec"] {
            set(
                new,
                "metadata.generation",
                old["metadata"]["generation"].as_i64().unwrap_or_default() + 1,
            );
        }
        if part == Part::Main {
            note_storage_version(new);
        }
    }

    fn check_create(&self, errors: &mut Errors, object: &Value) {
        validate::create(errors, object);
    }

    fn check_update(&self, errors: &mut Errors, part: Part, new: &Value, old: &Value) {
        validate::update(errors, part, new, old);
    }

    fn begin_deletion(&self, object: &mut Value) {
        crate::value::remove(object, "metadata.deletionGracePeriodSeconds");
        let mut finalizers = list(object, "metadata.finalizers").to_vec();
        if !finalizers.iter().any(|finalizer| finalizer == CLEANUP_FINALIZER) {
            finalizers.push(CLEANUP_FINALIZER.into());
            set(object, "metadata.finalizers", finalizers);
        }
    }
}

/// Adds the storage version to `status.storedVersions`.
fn note_storage_version(object: &mut Value) {
    let storage = list(object, "spec.versions")
        .iter()
        .find(|version| flag(version, "storage"));
    let mut stored = list(object, "status.storedVersions").to_vec();
    if let Some(name) = storage
        .map(|version| &version["name"])
        .filter(|name| !stored.contains(name))
    {
        stored.push(name.clone());
        set(object, "status.storedVersions", stored);
    }
}
