//! Tolerations, affinity, spreading, gates.

use std::collections::{BTreeSet, HashMap};

use serde_json::Value;

use crate::{
    kinds::pod::{PREFERRED, REQUIRED, label_keys},
    validate::{Errors, Path, fields, labels, names},
    value::{get, has, int, list, text},
};

/// Validates the scheduling constraints of a pod.
pub(super) fn all(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    let at = path.field("tolerations");
    for (i, found) in list(spec, "tolerations").iter().enumerate() {
        toleration(errors, &at.index(i), found);
    }
    affinity(errors, &path.field("affinity"), spec);
    spread(errors, &path.field("topologySpreadConstraints"), spec);
    let at = path.field("readinessGates");
    for (i, gate) in list(spec, "readinessGates").iter().enumerate() {
        fields::formatted(errors, &at.index(i), gate, "conditionType", names::qualified_name);
    }
    let at = path.field("schedulingGates");
    let mut seen = BTreeSet::new();
    let gates = list(spec, "schedulingGates");
    for (i, gate) in gates.iter().enumerate() {
        let name = text(gate, "name");
        errors.invalid_each(&at.index(i), name, names::qualified_name(name));
        if !seen.insert(name) {
            errors.duplicate(&at.index(i), name);
        }
    }
}

/// Checks one toleration.
pub(crate) fn toleration(errors: &mut Errors, path: &Path<'_>, toleration: &Value) {
    let key = text(toleration, "key");
    let operator = text(toleration, "operator");
    let value = text(toleration, "value");
    let effect = text(toleration, "effect");
    if key.is_empty() {
        if operator != "Exists" {
            errors.invalid(
                &path.field("operator"),
                operator,
                "operator must be Exists when `key` is empty, which means \"match all values and all keys\"",
            );
        }
    } else {
        errors.invalid_each(&path.field("key"), key, names::qualified_name(key));
    }
    if has(toleration, "tolerationSeconds") && effect != "NoExecute" {
        errors.invalid(
            &path.field("effect"),
            effect,
            "effect must be 'NoExecute' when `tolerationSeconds` is set",
        );
    }
    match operator {
        "" | "Equal" => errors.invalid_each(&path.field("operator"), value, names::label_value(value)),
        "Exists" if !value.is_empty() => errors.invalid(
            &path.field("operator"),
            value,
            "value must be empty when `operator` is 'Exists'",
        ),
        "Exists" => {}
        _ => errors.not_supported(&path.field("operator"), operator, &["Equal", "Exists"]),
    }
    errors.empty_or_one_of(
        &path.field("effect"),
        effect,
        &["NoSchedule", "PreferNoSchedule", "NoExecute"],
    );
}

/// Validates a NodeSelector.
pub(crate) fn node_selector(errors: &mut Errors, path: &Path<'_>, selector: &Value) {
    let terms = path.field("nodeSelectorTerms");
    if list(selector, "nodeSelectorTerms").is_empty() {
        errors.required(&terms, "must have at least one node selector term");
    }
    for (i, term) in list(selector, "nodeSelectorTerms").iter().enumerate() {
        node_term(errors, &terms.index(i), term);
        // Invalid values are errors only in a required term. A preferred term gets a warning.
        fields::each(
            errors,
            &terms.index(i),
            term,
            "matchExpressions",
            |errors, path, expression| {
                fields::each_name(errors, path, expression, "values", names::label_value);
            },
        );
    }
}

fn affinity(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    if let Some(node) = get(spec, "affinity.nodeAffinity") {
        let at = path.field("nodeAffinity");
        if let Some(selector) = get(node, REQUIRED) {
            node_selector(errors, &at.field(REQUIRED), selector);
        }
        let preferred = at.field(PREFERRED);
        for (i, term) in list(node, PREFERRED).iter().enumerate() {
            let at = preferred.index(i);
            weight(errors, &at, term);
            node_term(errors, &at.field("preference"), &term["preference"]);
        }
    }
    for kind in ["podAffinity", "podAntiAffinity"] {
        let Some(pods) = get(spec, "affinity").and_then(|a| get(a, kind)) else {
            continue;
        };
        let at = path.field(kind);
        let required = at.field(REQUIRED);
        for (i, term) in list(pods, REQUIRED).iter().enumerate() {
            pod_term(errors, &required.index(i), term);
        }
        fields::each(errors, &at, pods, PREFERRED, |errors, at, term| {
            weight(errors, at, term);
            pod_term(errors, &at.field("podAffinityTerm"), &term["podAffinityTerm"]);
        });
    }
}

fn weight(errors: &mut Errors, path: &Path<'_>, term: &Value) {
    let weight = int(term, "weight").unwrap_or_default();
    if !(1..=100).contains(&weight) {
        errors.invalid(&path.field("weight"), weight, "must be in the range 1-100");
    }
}

fn node_term(errors: &mut Errors, path: &Path<'_>, term: &Value) {
    fields::each(errors, path, term, "matchFields", node_field);
    fields::each(
        errors,
        path,
        term,
        "matchExpressions",
        |errors, at, requirement| {
            match text(requirement, "operator") {
                "In" | "NotIn" | "Exists" | "DoesNotExist" => {
                    labels::requirement_values(errors, at, requirement)
                }
                "Gt" | "Lt" if list(requirement, "values").len() != 1 => errors.required(
                    &at.field("values"),
                    "must be specified single value when `operator` is 'Lt' or 'Gt'",
                ),
                "Gt" | "Lt" => {}
                other => errors.invalid(&at.field("operator"), other, "not a valid selector operator"),
            }
            fields::formatted(errors, at, requirement, "key", names::qualified_name);
        },
    );
}

fn node_field(errors: &mut Errors, path: &Path<'_>, requirement: &Value) {
    match text(requirement, "operator") {
        "In" | "NotIn" if list(requirement, "values").len() == 1 => {}
        "In" | "NotIn" => errors.required(
            &path.field("values"),
            "must be only one value when `operator` is 'In' or 'NotIn' for node field selector",
        ),
        other => errors.invalid(&path.field("operator"), other, "not a valid selector operator"),
    }
    match text(requirement, "key") {
        "metadata.name" => fields::each_name(errors, path, requirement, "values", names::dns1123_subdomain),
        key => errors.invalid(&path.field("key"), key, "not a valid field selector key"),
    }
}

fn pod_term(errors: &mut Errors, path: &Path<'_>, term: &Value) {
    labels::selector(errors, &path.field("labelSelector"), get(term, "labelSelector"));
    labels::selector(
        errors,
        &path.field("namespaceSelector"),
        get(term, "namespaceSelector"),
    );
    label_keys::validate(errors, path, term);
    let at = path.field("namespace");
    for name in list(term, "namespaces").iter().filter_map(Value::as_str) {
        errors.invalid_each(&at, name, names::dns1123_label(name));
    }
    if text(term, "topologyKey").is_empty() {
        errors.required(&path.field("topologyKey"), "can not be empty");
    }
    fields::formatted(errors, path, term, "topologyKey", names::qualified_name);
}

fn spread(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    let constraints = list(spec, "topologySpreadConstraints");
    let last: HashMap<(&str, &str), usize> = constraints
        .iter()
        .enumerate()
        .map(|(i, c)| ((text(c, "topologyKey"), text(c, "whenUnsatisfiable")), i))
        .collect();
    for (i, constraint) in constraints.iter().enumerate() {
        let at = path.index(i);
        let skew = int(constraint, "maxSkew").unwrap_or_default();
        if skew <= 0 {
            errors.invalid(&at.field("maxSkew"), skew, "must be greater than zero");
        }
        let key = text(constraint, "topologyKey");
        if key.is_empty() {
            errors.required(&at.field("topologyKey"), "can not be empty");
        }
        label_keys::validate(errors, &at, constraint);
        let actions = ["DoNotSchedule", "ScheduleAnyway"];
        fields::supported(errors, &at, constraint, "whenUnsatisfiable", &actions);
        let action = text(constraint, "whenUnsatisfiable");
        // Every duplicate but the last is reported.
        if last[&(key, action)] != i {
            errors.duplicate(
                &at.field("{topologyKey, whenUnsatisfiable}"),
                format!("{{{key}, {action}}}"),
            );
        }
        if let Some(domains) = int(constraint, "minDomains") {
            if domains <= 0 {
                errors.invalid(&at.field("minDomains"), domains, "must be greater than zero");
            }
            if action != "DoNotSchedule" {
                errors.invalid(
                    &at.field("minDomains"),
                    domains,
                    &format!("can only use minDomains if whenUnsatisfiable=DoNotSchedule, not {action}"),
                );
            }
        }
        for field in ["nodeAffinityPolicy", "nodeTaintsPolicy"] {
            errors.enumerated(&at.field(field), get(constraint, field), &["Honor", "Ignore"]);
        }
        labels::selector(
            errors,
            &at.field("labelSelector"),
            get(constraint, "labelSelector"),
        );
    }
}
