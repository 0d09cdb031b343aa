//! Quota scopes: `spec.scopes` and `spec.scopeSelector`.

use serde_json::Value;

use crate::{
    qos_class,
    value::{has, list, text},
};

/// Whether an object of the core resource `plural` is in all scopes of a quota. Only pods and claims are in
/// any scope.
pub(super) fn select(quota: &Value, plural: &str, object: &Value) -> bool {
    let holds = |scope: &str, operator: &str, values: &[Value]| match (plural, scope) {
        ("pods", "Terminating") => has(object, "spec.activeDeadlineSeconds"),
        ("pods", "NotTerminating") => !has(object, "spec.activeDeadlineSeconds"),
        ("pods", "BestEffort") => qos_class(object) == "BestEffort",
        ("pods", "NotBestEffort") => qos_class(object) != "BestEffort",
        ("pods", "CrossNamespacePodAffinity") => has_cross_namespace_affinity(object),
        ("pods", "PriorityClass") => class_matches(object, &["spec.priorityClassName"], operator, values),
        (super::CLAIMS, "VolumeAttributesClass") => {
            let paths = [
                "spec.volumeAttributesClassName",
                "status.currentVolumeAttributesClassName",
                "status.modifyVolumeStatus.targetVolumeAttributesClassName",
            ];
            class_matches(object, &paths, operator, values)
        }
        _ => false,
    };
    let mut scopes = list(quota, "spec.scopes").iter().filter_map(Value::as_str);
    let mut expressions = list(quota, "spec.scopeSelector.matchExpressions").iter();
    scopes.all(|scope| holds(scope, "Exists", &[]))
        && expressions.all(|e| holds(text(e, "scopeName"), text(e, "operator"), list(e, "values")))
}

/// Applies a selector operator to the class names at `paths`; one match is enough.
fn class_matches(object: &Value, paths: &[&str], operator: &str, values: &[Value]) -> bool {
    let classes = paths.iter().map(|path| text(object, path));
    let classes: Vec<&str> = classes.filter(|class| !class.is_empty()).collect();
    let is_listed = |class: &&str| values.iter().any(|value| value == class);
    match operator {
        "Exists" => !classes.is_empty(),
        "DoesNotExist" => classes.is_empty(),
        "In" => classes.iter().any(is_listed),
        "NotIn" => classes.is_empty() || !classes.iter().all(is_listed),
        _ => false,
    }
}

fn has_cross_namespace_affinity(pod: &Value) -> bool {
    ["podAffinity", "podAntiAffinity"].iter().any(|kind| {
        let affinity = &pod["spec"]["affinity"][kind];
        let required = list(affinity, "requiredDuringSchedulingIgnoredDuringExecution").iter();
        let preferred = list(affinity, "preferredDuringSchedulingIgnoredDuringExecution").iter();
        let mut terms = required.chain(preferred.map(|weighted| &weighted["podAffinityTerm"]));
        terms.any(|term| !list(term, "namespaces").is_empty() || has(term, "namespaceSelector"))
    })
}
