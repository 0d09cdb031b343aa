//! Conversion between `autoscaling/v1` and `v2`. Version 1 has a field for CPU utilization only; everything
//! else travels in annotations, in the formats of Kubernetes, so that a client of v1 loses nothing.

use serde_json::{Value, json};

use super::{cpu_target, go_json, source_field};
use crate::value::{get, get_mut, has, int, list, make_object, remove, set, set_default};

const METRICS: &str = "autoscaling.alpha.kubernetes.io/metrics";
const CURRENT_METRICS: &str = "autoscaling.alpha.kubernetes.io/current-metrics";
const CONDITIONS: &str = "autoscaling.alpha.kubernetes.io/conditions";
const BEHAVIOR: &str = "autoscaling.alpha.kubernetes.io/behavior";
const TARGET_CPU: &str = "spec.targetCPUUtilizationPercentage";
const CURRENT_CPU: &str = "status.currentCPUUtilizationPercentage";

pub(super) fn from_v2(object: &mut Value) {
    let mut metrics = take_list(object, "spec.metrics");
    if let Some(at) = metrics
        .iter()
        .position(|metric| cpu_percent(metric, "target").is_some())
    {
        set(object, TARGET_CPU, cpu_percent(&metrics.remove(at), "target"));
    }
    let mut current = take_list(object, "status.currentMetrics");
    if let Some(percent) = current
        .iter()
        .rev()
        .find_map(|metric| cpu_percent(metric, "current"))
    {
        set(object, CURRENT_CPU, percent);
    }
    metrics.iter_mut().for_each(|metric| flatten(metric, "target"));
    current.iter_mut().for_each(|metric| flatten(metric, "current"));
    let conditions = take_list(object, "status.conditions");
    for (key, items) in [
        (METRICS, metrics),
        (CURRENT_METRICS, current),
        (CONDITIONS, conditions),
    ] {
        if !items.is_empty() {
            annotate(object, key, &Value::Array(items));
        }
    }
    if let Some(behavior) = remove(object, "spec.behavior") {
        let mut behavior = with_initials(behavior, str::make_ascii_uppercase);
        for direction in ["ScaleUp", "ScaleDown"] {
            if let Some(rules) = get_mut(&mut behavior, direction) {
                set_default(rules, "StabilizationWindowSeconds", Value::Null);
                set_default(rules, "Tolerance", Value::Null);
            }
        }
        annotate(object, BEHAVIOR, &behavior);
    }
    set(object, "apiVersion", "autoscaling/v1");
    if let Some(ty) = skiff_schema::lookup("autoscaling/v1", "HorizontalPodAutoscaler") {
        skiff_schema::canonicalize(object, ty);
    }
}

pub(super) fn to_v2(object: &mut Value) {
    set(object, "apiVersion", "autoscaling/v2");
    for (key, path, role) in [
        (METRICS, "spec.metrics", "target"),
        (CURRENT_METRICS, "status.currentMetrics", "current"),
    ] {
        if let Some(Value::Array(mut metrics)) = take_annotation(object, key) {
            metrics.iter_mut().for_each(|metric| nest(metric, role));
            set_checked(object, path, metrics.into());
        }
    }
    if let Some(percent) = remove(object, TARGET_CPU).and_then(|percent| percent.as_i64()) {
        let mut metrics = take_list(object, "spec.metrics");
        metrics.push(cpu_target(percent));
        set(object, "spec.metrics", metrics);
    }
    if let Some(percent) = remove(object, CURRENT_CPU)
        && list(object, "status.currentMetrics").is_empty()
    {
        let cpu = json!({"type": "Resource", "resource": {"name": "cpu", "current": {"averageUtilization": percent}}});
        set(object, "status.currentMetrics", vec![cpu]);
    }
    if let Some(conditions) = take_annotation(object, CONDITIONS) {
        set_checked(object, "status.conditions", conditions);
    }
    if let Some(behavior) = take_annotation(object, BEHAVIOR) {
        set_checked(
            object,
            "spec.behavior",
            with_initials(behavior, str::make_ascii_lowercase),
        );
    }
}

/// `role` is `target` in a spec and `current` in a status.
fn cpu_percent(metric: &Value, role: &str) -> Option<i64> {
    let source = &metric["resource"];
    if source["name"] != "cpu" {
        return None;
    }
    int(&source[role], "averageUtilization")
}

/// Returns the paths in v2 and v1 of the fields of a metric source that differ.
fn renames(field: &str, role: &str) -> Vec<(String, String)> {
    let selector = if field == "external" {
        "metricSelector"
    } else {
        "selector"
    };
    let average = if field == "object" {
        "averageValue".to_owned()
    } else {
        format!("{role}AverageValue")
    };
    vec![
        ("metric.name".into(), "metricName".into()),
        ("metric.selector".into(), selector.into()),
        (format!("{role}.value"), format!("{role}Value")),
        (format!("{role}.averageValue"), average),
        (
            format!("{role}.averageUtilization"),
            format!("{role}AverageUtilization"),
        ),
    ]
}

/// Turns a metric of v2 into its form in an annotation.
fn flatten(metric: &mut Value, role: &str) {
    let Some(field) = source_field(metric) else {
        return;
    };
    let Some(source) = get_mut(metric, field) else {
        return;
    };
    for (nested, flat) in renames(field, role) {
        rename(source, &nested, &flat);
    }
    remove(source, "metric");
    remove(source, role);
    rename(source, "describedObject", "target");
    // These quantities are not optional in v1.
    match (field, role) {
        ("object", _) | ("external", "current") => set_default(source, &format!("{role}Value"), "0"),
        ("pods", _) | (_, "current") => set_default(source, &format!("{role}AverageValue"), "0"),
        _ => {}
    }
}

/// The inverse of [`flatten`].
fn nest(metric: &mut Value, role: &str) {
    let Some(field) = source_field(metric) else {
        return;
    };
    let Some(source) = get_mut(metric, field) else {
        return;
    };
    rename(source, "target", "describedObject");
    for (nested, flat) in renames(field, role) {
        rename(source, &flat, &nested);
    }
    if role == "target" {
        let kind = if has(source, "target.averageUtilization") {
            "Utilization"
        } else if has(source, "target.averageValue") {
            "AverageValue"
        } else {
            "Value"
        };
        set(source, "target.type", kind);
        // Go clients write the zero of an object metric's unused `targetValue`.
        if kind == "AverageValue" && source["target"]["value"] == "0" {
            remove(source, "target.value");
        }
    }
}

fn rename(object: &mut Value, from: &str, to: &str) {
    if let Some(value) = remove(object, from) {
        set(object, to, value);
    }
}

/// Changes the first letter of every key, and drops nulls. The annotation of the behavior has the field names
/// of Go.
fn with_initials(value: Value, change: fn(&mut str)) -> Value {
    match value {
        Value::Array(items) => items
            .into_iter()
            .map(|item| with_initials(item, change))
            .collect(),
        Value::Object(members) => members
            .into_iter()
            .filter(|(_, member)| !member.is_null())
            .map(|(mut key, member)| {
                if let Some(initial) = key.get_mut(..1) {
                    change(initial);
                }
                (key, with_initials(member, change))
            })
            .collect(),
        other => other,
    }
}

fn take_list(object: &mut Value, path: &str) -> Vec<Value> {
    match remove(object, path) {
        Some(Value::Array(items)) => items,
        _ => Vec::new(),
    }
}

fn annotate(object: &mut Value, key: &str, value: &Value) {
    if let Some(annotations) = make_object(object, "metadata.annotations") {
        annotations.insert(key.to_owned(), go_json::encode(value).into());
    }
}

fn take_annotation(object: &mut Value, key: &str) -> Option<Value> {
    let text = get_mut(object, "metadata.annotations")?
        .as_object_mut()?
        .remove(key)?;
    skiff_schema::parse_json(text.as_str()?.as_bytes()).ok()
}

/// Sets a field from an annotation. As in Kubernetes, a value that does not have the field's type is ignored.
fn set_checked(object: &mut Value, path: &str, value: Value) {
    let mut probe = json!({});
    set(&mut probe, path, value);
    if let Some(ty) = skiff_schema::lookup("autoscaling/v2", "HorizontalPodAutoscaler")
        && skiff_schema::prune(&mut probe, ty).is_ok()
        && let Some(value) = get(&probe, path)
    {
        set(object, path, value.clone());
    }
}
