//! ReplicaSet.

use serde_json::{Value, json};

use super::{
    deployment::{CONTAINERS, IMAGES, SCALE, SELECTOR, workload, workload_update, workload_warnings},
    pod,
};
use crate::{
    Column, Part, ScalePaths, Strategy, meta,
    print::{self, AGE, NAME, column},
    validate::{
        Errors, Path, counter,
        meta::{self as metadata, Scope},
        names,
    },
    value::{get, get_mut, int, make_object, set, set_default},
};

pub(crate) struct ReplicaSet;

impl Strategy for ReplicaSet {
    fn default(&self, object: &mut Value) {
        make_object(object, "spec.template.spec");
        if let Some(spec) = get_mut(object, "spec") {
            set_default(spec, "replicas", 1);
            pod::defaults::template(spec);
        }
    }

    fn prepare_create(&self, object: &mut Value) {
        set(object, "status", json!({"replicas": 0}));
        meta::first_generation(object);
    }

    fn prepare_update(&self, part: Part, new: &mut Value, old: &Value) {
        meta::separate_status(part, new, old);
        meta::count_changes(new, old, &["spec"]);
    }

    fn check_create(&self, errors: &mut Errors, object: &Value) {
        metadata::object(errors, object, Scope::Namespaced, names::dns1123_subdomain);
        let path = Path::root("spec");
        let spec = &object["spec"];
        counter(errors, &path, spec, "replicas");
        counter(errors, &path, spec, "minReadySeconds");
        workload(errors, object, "ReplicaSet");
    }

    fn check_update(&self, errors: &mut Errors, part: Part, new: &Value, old: &Value) {
        let counts = [
            "replicas",
            "fullyLabeledReplicas",
            "readyReplicas",
            "availableReplicas",
        ];
        workload_update(self, errors, part, new, old, &counts);
    }

    fn field(&self, object: &Value, path: &str) -> Option<String> {
        (path == "status.replicas").then(|| int(object, path).unwrap_or_default().to_string())
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        workload_warnings(object)
    }

    fn columns(&self) -> &'static [Column] {
        const COLUMNS: &[Column] = &[
            NAME,
            column("Desired", "integer", "Pods wanted."),
            column("Current", "integer", "Pods there are."),
            column("Ready", "integer", "Pods that are ready."),
            AGE,
            CONTAINERS,
            IMAGES,
            SELECTOR,
        ];
        COLUMNS
    }

    fn own_cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        cells(object, print::label_selector(get(object, "spec.selector")))
    }

    fn scale(&self) -> Option<ScalePaths<'_>> {
        Some(SCALE)
    }
}

/// The table row of a ReplicaSet or ReplicationController.
pub(super) fn cells(object: &Value, selector: String) -> Vec<Value> {
    let number = |path| int(object, path).unwrap_or_default().into();
    let (names, images) = print::containers(get(object, "spec.template.spec"));
    vec![
        number("spec.replicas"),
        number("status.replicas"),
        number("status.readyReplicas"),
        names.into(),
        images.into(),
        selector.into(),
    ]
}
