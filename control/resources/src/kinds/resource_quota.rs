//! ResourceQuota.

use std::collections::BTreeSet;

use serde_json::Value;

use super::pod::resources;

use crate::{
    Column, Part, Strategy, meta,
    print::{AGE, NAME, column},
    validate::{
        Errors, Path,
        meta::{self as metadata, Scope},
        names, quantity,
    },
    value::{entries, get, get_mut, list, remove, same, text},
};

pub(crate) struct ResourceQuota;

impl Strategy for ResourceQuota {
    fn default(&self, object: &mut Value) {
        resources::canonicalize(object, &["spec.hard", "status.hard", "status.used"]);
    }

    fn prepare_create(&self, object: &mut Value) {
        meta::clear_status(object);
    }

    fn prepare_update(&self, part: Part, new: &mut Value, old: &Value) {
        meta::separate_status(part, new, old);
        meta::keep_generation(new, old);
        if part == Part::Main {
            drop_stale_usage(new, old);
        }
    }

    fn check_create(&self, errors: &mut Errors, object: &Value) {
        metadata::object(errors, object, Scope::Namespaced, names::dns1123_subdomain);
        spec(errors, object);
    }

    fn check_update(&self, errors: &mut Errors, part: Part, new: &Value, old: &Value) {
        metadata::update(errors, new, old);
        metadata::object(errors, new, Scope::Namespaced, names::dns1123_subdomain);
        if part == Part::Status {
            for field in ["status.hard", "status.used"] {
                // The controller copies `spec.hard` to the status, and an earlier release may have stored
                // invalid entries there. Of such an entry, only the quantity is checked.
                for (name, value) in entries(new, field) {
                    let mut stored = Errors::new();
                    if let Some(limit) = old["spec"]["hard"].get(name) {
                        amount(&mut stored, field, name, limit);
                    }
                    if stored.into_vec().is_empty() {
                        amount(errors, field, name, value);
                    } else {
                        quantity::amount(errors, &Path::root(field).key(name), value);
                    }
                }
            }
        } else if !same(get(new, "spec"), get(old, "spec")) {
            // An unchanged spec stays valid: skiff 0.1.0 accepted more.
            spec(errors, new);
            let scopes = |quota| BTreeSet::from_iter(list(quota, "spec.scopes").iter().map(Value::as_str));
            if scopes(new) != scopes(old) {
                errors.immutable_field("spec.scopes", new, old);
            }
        }
    }

    fn columns(&self) -> &'static [Column] {
        const COLUMNS: &[Column] = &[
            NAME,
            column("Request", "string", "Used and allowed amounts, limits apart."),
            column("Limit", "string", "Used and allowed sums of limits."),
            AGE,
        ];
        COLUMNS
    }

    fn own_cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        let used = get(object, "status.used");
        let mut hard: Vec<(&str, &Value)> = entries(object, "status.hard").collect();
        hard.sort_unstable_by_key(|(name, _)| *name);
        let mut requests = Vec::new();
        let mut limits = Vec::new();
        for (name, amount) in hard {
            let used = used
                .and_then(|u| u.get(name))
                .and_then(Value::as_str)
                .unwrap_or("0");
            let cell = format!("{name}: {used}/{}", amount.as_str().unwrap_or_default());
            if name.starts_with("limits.") {
                limits.push(cell);
            } else {
                requests.push(cell);
            }
        }
        vec![requests.join(", ").into(), limits.join(", ").into()]
    }
}

/// Drops the usage that a new spec makes unreliable, so that admission counts it again: all of it for another
/// scope selector, and that of names which admission no longer keeps up to date.
fn drop_stale_usage(new: &mut Value, old: &Value) {
    let is_same_scope = same(get(new, "spec.scopeSelector"), get(old, "spec.scopeSelector"));
    let hard = new["spec"]["hard"].clone();
    if let Some(used) = get_mut(new, "status.used").and_then(Value::as_object_mut) {
        used.retain(|name, _| {
            is_same_scope && hard.get(name).is_some() && old["spec"]["hard"].get(name).is_some()
        });
        if used.is_empty() {
            remove(new, "status.used");
        }
    }
}

const COMPUTE: [&str; 6] = [
    "cpu",
    "memory",
    "requests.cpu",
    "requests.memory",
    "limits.cpu",
    "limits.memory",
];
const STORAGE: [&str; 4] = [
    "ephemeral-storage",
    "requests.ephemeral-storage",
    "limits.ephemeral-storage",
    "requests.storage",
];
const COUNTS: [&str; 9] = [
    "pods",
    "services",
    "services.nodeports",
    "services.loadbalancers",
    "secrets",
    "configmaps",
    "replicationcontrollers",
    "resourcequotas",
    "persistentvolumeclaims",
];
const OPPOSITES: [[&str; 2]; 2] = [["Terminating", "NotTerminating"], ["BestEffort", "NotBestEffort"]];

/// Whether a quota may limit a resource of this name without a domain.
pub(crate) fn is_standard(name: &str) -> bool {
    [&COMPUTE[..], &STORAGE, &COUNTS]
        .iter()
        .any(|names| names.contains(&name))
        || name.trim_start_matches("requests.").starts_with("hugepages-")
}

/// Validates one entry of the resource list in `field`.
fn amount(errors: &mut Errors, field: &str, name: &str, value: &Value) {
    let path = Path::root(field);
    let at = path.key(name);
    let malformed = names::qualified_name(name);
    let is_qualified = name.contains('/');
    if !is_qualified && !is_standard(name) {
        if malformed.is_empty() && name != "storage" {
            errors.invalid(&at, name, "must be a standard resource type or fully qualified");
        }
        errors.invalid(&at, name, "must be a standard resource for quota");
    }
    errors.invalid_each(&at, name, malformed);
    let is_extended = is_qualified && !name.starts_with("requests.") && !name.contains("kubernetes.io/");
    if let Some(amount) = quantity::amount(errors, &at, value)
        && !amount.is_whole()
        && (is_extended || COUNTS.contains(&name))
    {
        errors.invalid(&at, amount.to_string(), "must be an integer");
    }
}

fn spec(errors: &mut Errors, object: &Value) {
    for (name, value) in entries(object, "spec.hard") {
        amount(errors, "spec.hard", name, value);
    }
    let given = list(object, "spec.scopes").iter().filter_map(Value::as_str);
    let given: BTreeSet<&str> = given.collect();
    let path = Path::root("spec.scopes");
    let shown = &object["spec"]["scopes"];
    if !given.iter().all(|scope| is_scope(scope)) {
        errors.invalid(&path, shown.clone(), "unsupported scope");
    }
    scope_set(errors, &path, shown, &given, object);
    scope_selector(errors, object);
}

fn is_scope(scope: &str) -> bool {
    takes_only_exists(scope) || matches!(scope, "PriorityClass" | "VolumeAttributesClass")
}

fn takes_only_exists(scope: &str) -> bool {
    OPPOSITES.as_flattened().contains(&scope) || scope == "CrossNamespacePodAffinity"
}

/// Requires that the scopes apply to the limited resources, and that none comes with its opposite.
fn scope_set(errors: &mut Errors, path: &Path<'_>, shown: &Value, scopes: &BTreeSet<&str>, object: &Value) {
    let applies = |scope: &str, name: &str| match scope {
        "BestEffort" => name == "pods",
        "VolumeAttributesClass" => matches!(name, "persistentvolumeclaims" | "requests.storage"),
        _ => name == "pods" || COMPUTE.contains(&name),
    };
    let misapplied = |scope: &&str| {
        is_scope(scope)
            && entries(object, "spec.hard").any(|(name, _)| is_standard(name) && !applies(scope, name))
    };
    if scopes.iter().any(misapplied) {
        errors.invalid(path, shown.clone(), "unsupported scope applied to resource");
    }
    if OPPOSITES
        .iter()
        .any(|pair| pair.iter().all(|scope| scopes.contains(scope)))
    {
        errors.invalid(path, shown.clone(), "conflicting scopes");
    }
}

fn scope_selector(errors: &mut Errors, object: &Value) {
    const PATH: &str = "spec.scopeSelector.matchExpressions";
    let path = Path::root(PATH);
    let expressions = list(object, PATH);
    for expression in expressions {
        let scope = text(expression, "scopeName");
        let operator = text(expression, "operator");
        if !is_scope(scope) {
            errors.invalid(&path.field("scopeName"), scope, "unsupported scope");
        }
        if takes_only_exists(scope) && operator != "Exists" {
            let detail = "must be 'Exists' when scope is any of ResourceQuotaScopeTerminating, \
                          ResourceQuotaScopeNotTerminating, ResourceQuotaScopeBestEffort, \
                          ResourceQuotaScopeNotBestEffort or ResourceQuotaScopeCrossNamespacePodAffinity";
            errors.invalid(&path.field("operator"), operator, detail);
        }
        let values = list(expression, "values");
        match operator {
            "In" | "NotIn" if values.is_empty() => errors.required(
                &path.field("values"),
                "must be at least one value when `operator` is 'In' or 'NotIn' for scope selector",
            ),
            "Exists" | "DoesNotExist" if !values.is_empty() => errors.invalid(
                &path.field("values"),
                values,
                "must be no value when `operator` is 'Exist' or 'DoesNotExist' for scope selector",
            ),
            "In" | "NotIn" | "Exists" | "DoesNotExist" => {}
            _ => errors.invalid(&path.field("operator"), operator, "not a valid selector operator"),
        }
    }
    let scopes = expressions.iter().map(|e| text(e, "scopeName")).collect();
    scope_set(errors, &path, &expressions.into(), &scopes, object);
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn quota(spec: Value) -> Value {
        json!({"metadata": {"name": "q", "namespace": "n"}, "spec": spec})
    }

    #[test]
    fn names_amounts_and_scope_selectors_are_validated() {
        let selector = |scope: &str, operator: &str| json!({"matchExpressions": [{"scopeName": scope, "operator": operator}]});
        for (spec, expected) in [
            (
                json!({"hard": {"storage": "1"}}),
                "must be a standard resource for quota",
            ),
            (
                json!({"hard": {"services.nodeports": "1.5"}}),
                "must be an integer",
            ),
            (
                json!({"hard": {"services": "1"}, "scopes": ["Terminating"]}),
                "unsupported scope applied to resource",
            ),
            (
                json!({"scopeSelector": selector("BestEffort", "DoesNotExist")}),
                "must be 'Exists'",
            ),
            (
                json!({"scopeSelector": selector("PriorityClass", "In")}),
                "must be at least one value",
            ),
        ] {
            let invalid = quota(spec);
            let errors = ResourceQuota.validate(&invalid);
            assert!(
                matches!(&errors[..], [error] if error.message.contains(expected)),
                "{errors:?}"
            );
            for part in [Part::Main, Part::Status] {
                assert_eq!(ResourceQuota.validate_update(part, &invalid, &invalid), []);
            }
        }
        let hard = json!({"count/pods": "1", "pods": "1"});
        assert_eq!(
            ResourceQuota.validate(&quota(json!({"hard": hard, "scopes": ["BestEffort"]}))),
            []
        );
    }

    #[test]
    fn a_new_spec_keeps_only_the_usage_that_is_still_true() {
        let mut old = quota(json!({"hard": {"pods": "2", "cpu": "2"}}));
        old["status"] = json!({"used": {"pods": "1", "cpu": "1"}});
        let used = |spec| {
            let mut new = quota(spec);
            ResourceQuota.prepare_update(Part::Main, &mut new, &old);
            new["status"]["used"].take()
        };
        assert_eq!(used(json!({"hard": {"pods": "5"}})), json!({"pods": "1"}));
        let selector = json!({"matchExpressions": [{"scopeName": "BestEffort", "operator": "Exists"}]});
        assert_eq!(
            used(json!({"hard": {"pods": "2"}, "scopeSelector": selector})),
            Value::Null
        );
    }
}
