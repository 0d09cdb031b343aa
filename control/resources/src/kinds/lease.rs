//! Lease.

use serde_json::Value;

use crate::{
    Column, Part, Strategy, meta,
    print::{AGE, NAME, column},
    validate::{
        Errors, Path, counter, fields,
        meta::{self as metadata, Scope},
        names,
    },
    value::{has, remove, text},
};

pub(crate) struct Lease;

impl Strategy for Lease {
    fn prepare_create(&self, object: &mut Value) {
        drop_coordination(object, &Value::Null);
    }

    fn prepare_update(&self, _part: Part, new: &mut Value, old: &Value) {
        drop_coordination(new, old);
        meta::keep_generation(new, old);
    }

    fn check_create(&self, errors: &mut Errors, object: &Value) {
        metadata::extension_object(errors, object, Scope::Namespaced, names::dns1123_subdomain);
        let path = Path::root("spec");
        let spec = &object["spec"];
        fields::positive(errors, &path, spec, "leaseDurationSeconds");
        counter(errors, &path, spec, "leaseTransitions");
    }

    fn columns(&self) -> &'static [Column] {
        const COLUMNS: &[Column] = &[NAME, column("Holder", "string", "Who holds the lease."), AGE];
        COLUMNS
    }

    fn own_cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        vec![text(object, "spec.holderIdentity").into()]
    }
}

/// Drops the fields of coordinated leader election, as Kubernetes does by default, unless they are stored
/// already.
fn drop_coordination(new: &mut Value, old: &Value) {
    for field in ["spec.strategy", "spec.preferredHolder"] {
        if !has(old, field) {
            remove(new, field);
        }
    }
}
