//! RuntimeClass.

use std::collections::HashSet;

use serde_json::{Value, json};

use super::pod::validate::toleration;
use crate::{
    Column, Part, Strategy,
    print::{AGE, NAME, column},
    quantity::canonicalize_list,
    validate::{
        Errors, Path, labels,
        meta::{self as metadata, Scope},
        names, quantity,
    },
    value::{entries, get, get_mut, list, set_default, text},
    warn,
};

pub(crate) struct RuntimeClass;

impl Strategy for RuntimeClass {
    fn default(&self, object: &mut Value) {
        set_default(object, "handler", "");
        if let Some(overhead) = get_mut(object, "overhead.podFixed") {
            canonicalize_list(overhead);
        }
    }

    fn check_create(&self, errors: &mut Errors, object: &Value) {
        metadata::extension_object(errors, object, Scope::Cluster, names::dns1123_subdomain);
        let handler = text(object, "handler");
        errors.invalid_each(&Path::root("handler"), handler, names::dns1123_label(handler));
        overhead(errors, object);
        scheduling(errors, object);
    }

    fn check_update(&self, errors: &mut Errors, _part: Part, new: &Value, old: &Value) {
        metadata::update(errors, new, old);
        errors.immutable_field("handler", new, old);
        errors.append(self.validate(new));
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        let warning = |(key, _)| Some(format!("scheduling.nodeSelector: {}", warn::node_label(key)?));
        entries(object, "scheduling.nodeSelector")
            .filter_map(warning)
            .collect()
    }

    fn columns(&self) -> &'static [Column] {
        const COLUMNS: &[Column] = &[
            NAME,
            column("Handler", "string", "The runtime that runs pods of this class."),
            AGE,
        ];
        COLUMNS
    }

    fn own_cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        vec![text(object, "handler").into()]
    }
}

/// Checks the overhead like a container's limits, which is also how Kubernetes names its fields in errors.
fn overhead(errors: &mut Errors, object: &Value) {
    let Some(amounts) = get(object, "overhead.podFixed") else {
        return;
    };
    let path = Path::root("overhead");
    quantity::requirements(errors, &path, &json!({"limits": amounts}));
}

fn scheduling(errors: &mut Errors, object: &Value) {
    let selector = get(object, "scheduling.nodeSelector");
    labels::labels(errors, &Path::root("scheduling.nodeSelector"), selector);
    let path = Path::root("scheduling.tolerations");
    let mut seen = HashSet::new();
    for (i, found) in list(object, "scheduling.tolerations").iter().enumerate() {
        // Kubernetes repeats the field's name in these errors.
        toleration(errors, &path.field("tolerations").index(i), found);
        if !seen.insert(["key", "operator", "value", "effect"].map(|field| text(found, field))) {
            errors.duplicate(&path.index(i), found.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn class(mut fields: Value) -> Value {
        fields["metadata"] = json!({"name": "a", "resourceVersion": "1"});
        RuntimeClass.default(&mut fields);
        fields
    }

    fn fields(errors: Vec<crate::FieldError>) -> Vec<String> {
        errors.into_iter().map(|error| error.field).collect()
    }

    #[test]
    fn each_fault_is_reported_at_kubernetes_path() {
        let exists = json!({"key": "a", "operator": "Exists"});
        let faulty = class(json!({
            "overhead": {"podFixed": {"hugepages-2Mi": "-2Mi"}},
            "scheduling": {"nodeSelector": {"a b": "c"}, "tolerations": [exists, exists, {"operator": "Equal"}]},
        }));
        let expected = [
            "handler",
            "overhead.limits[hugepages-2Mi]",
            "overhead",
            "scheduling.nodeSelector",
            "scheduling.tolerations[1]",
            "scheduling.tolerations.tolerations[2].operator",
        ];
        assert_eq!(fields(RuntimeClass.validate(&faulty)), expected);
    }

    #[test]
    fn the_overhead_may_change_and_the_handler_may_not() {
        let old = class(json!({"handler": "runc"}));
        let larger = class(json!({"handler": "runc", "overhead": {"podFixed": {"memory": "1024Mi"}}}));
        assert_eq!(larger["overhead"]["podFixed"]["memory"], "1Gi");
        assert!(RuntimeClass.validate_update(Part::Main, &larger, &old).is_empty());
        let other = class(json!({"handler": "runsc"}));
        assert_eq!(
            fields(RuntimeClass.validate_update(Part::Main, &other, &old)),
            ["handler"]
        );
    }
}
