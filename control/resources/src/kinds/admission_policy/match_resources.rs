//! `MatchResources`: a policy's `matchConstraints` and a binding's `matchResources`.

use std::collections::HashSet;

use serde_json::{Value, json};

use crate::{
    validate::{Errors, Path, labels, names, webhook},
    value::{get, get_mut, list, list_mut, set_default},
};

const RULES: [&str; 2] = ["resourceRules", "excludeResourceRules"];

pub(super) fn default(spec: &mut Value, field: &str) {
    let Some(resources) = get_mut(spec, field) else {
        return;
    };
    set_default(resources, "matchPolicy", "Equivalent");
    set_default(resources, "namespaceSelector", json!({}));
    set_default(resources, "objectSelector", json!({}));
    for rules in RULES {
        list_mut(resources, rules)
            .iter_mut()
            .for_each(|rule| set_default(rule, "scope", "*"));
    }
}

pub(super) fn validate(errors: &mut Errors, path: &Path<'_>, resources: &Value, mutating: bool) {
    errors.enumerated(
        &path.field("matchPolicy"),
        get(resources, "matchPolicy"),
        &["Equivalent", "Exact"],
    );
    for field in ["namespaceSelector", "objectSelector"] {
        labels::selector(errors, &path.field(field), get(resources, field));
    }
    for field in RULES {
        let path = path.field(field);
        for (index, rule) in list(resources, field).iter().enumerate() {
            let path = path.index(index);
            validate_names(errors, &path.field("resourceNames"), list(rule, "resourceNames"));
            webhook::rule(errors, &path, rule);
            // A delete has no object to mutate.
            if mutating
                && field == "resourceRules"
                && let Some(index) = list(rule, "operations").iter().position(|it| it == "DELETE")
            {
                let supported = ["*", "CONNECT", "CREATE", "UPDATE"];
                errors.not_supported(&path.field("operations").index(index), "DELETE", &supported);
            }
        }
    }
}

fn validate_names(errors: &mut Errors, path: &Path<'_>, resource_names: &[Value]) {
    let mut seen = HashSet::new();
    for (index, name) in resource_names.iter().filter_map(Value::as_str).enumerate() {
        errors.invalid_each(&path.index(index), name, names::path_segment(name));
        if !seen.insert(name) {
            errors.duplicate(&path.index(index), name);
        }
    }
}
