//! Validation of a HorizontalPodAutoscaler in the shape of `autoscaling/v2`.

use serde_json::Value;

use super::{SOURCES, source_field};
use crate::{
    validate::{Errors, Path, counter, fields, names, quantity, required_text},
    value::{has, int, list, text},
};

const MAX_WINDOW_SECONDS: i64 = 3600;
const MAX_PERIOD_SECONDS: i64 = 1800;

pub(super) fn spec(errors: &mut Errors, spec: &Value) {
    let path = Path::root("spec");
    let min = int(spec, "minReplicas");
    let max = int(spec, "maxReplicas");
    // Only a metric that does not come from the pods can scale up from zero.
    let mut metrics = list(spec, "metrics").iter();
    let can_be_zero = metrics.any(|metric| matches!(text(metric, "type"), "External" | "Object"));
    counter(errors, &path, spec, "minReplicas");
    if min == Some(0) && !can_be_zero {
        let why = "must specify at least one Object or External metric to support scaling to zero replicas";
        errors.forbidden(&path.field("metrics"), why);
    }
    fields::positive(errors, &path, spec, "maxReplicas");
    if max < min {
        errors.invalid(
            &path.field("maxReplicas"),
            max,
            "must be greater than or equal to `minReplicas`",
        );
    }
    reference(errors, &path.field("scaleTargetRef"), &spec["scaleTargetRef"]);
    let version = text(spec, "scaleTargetRef.apiVersion");
    // ReplicationController is the only scalable kind of the core group.
    if text(spec, "scaleTargetRef.kind") != "ReplicationController"
        && version.split_once('/').is_none_or(|(group, _)| group.is_empty())
    {
        errors.invalid(
            &path.field("scaleTargetRef.apiVersion"),
            version,
            "apiVersion must specify API group",
        );
    }
    fields::each(errors, &path, spec, "metrics", metric);
    fields::member(errors, &path, spec, "behavior.scaleUp", rules);
    fields::member(errors, &path, spec, "behavior.scaleDown", rules);
}

pub(super) fn status(errors: &mut Errors, object: &Value) {
    for field in ["currentReplicas", "desiredReplicas"] {
        counter(errors, &Path::root("status"), &object["status"], field);
    }
}

fn reference(errors: &mut Errors, path: &Path<'_>, reference: &Value) {
    fields::name(errors, path, reference, "kind", names::path_segment);
    fields::name(errors, path, reference, "name", names::path_segment);
    let version = text(reference, "apiVersion");
    if version.matches('/').count() > 1 {
        errors.invalid(
            &path.field("apiVersion"),
            version,
            &format!("unexpected GroupVersion string: {version}"),
        );
    }
}

fn metric(errors: &mut Errors, path: &Path<'_>, metric: &Value) {
    required_text(errors, path, metric, "type");
    fields::supported(errors, path, metric, "type", &SOURCES.map(|(kind, _)| kind));
    // Kubernetes validates the first source in this order, whatever the type says.
    let mut present = vec!["object", "external", "pods", "resource", "containerResource"];
    present.retain(|field| has(metric, field));
    if let Some(&field) = present.first() {
        metric_source(errors, &path.field(field), &metric[field], field);
    }
    let expected = source_field(metric);
    if let Some(field) = expected.filter(|field| !has(metric, field)) {
        errors.required(
            &path.field(field),
            "must populate information for the given metric source",
        );
    }
    if present.len() > 1 {
        present.retain(|field| Some(*field) != expected);
        fields::forbid(
            errors,
            path,
            metric,
            &present,
            "must populate the given metric source only",
        );
    }
}

fn metric_source(errors: &mut Errors, path: &Path<'_>, source: &Value, field: &str) {
    if field == "containerResource" {
        fields::name(errors, path, source, "name", quantity::container_resource_name);
    } else if field == "resource" {
        required_text(errors, path, source, "name");
    } else {
        fields::name(errors, path, source, "metric.name", names::path_segment);
    }
    match field {
        "containerResource" => fields::name(errors, path, source, "container", names::dns1123_label),
        "object" => reference(errors, &path.field("describedObject"), &source["describedObject"]),
        _ => {}
    }
    target(errors, &path.field("target"), &source["target"], field);
}

fn target(errors: &mut Errors, path: &Path<'_>, target: &Value, source: &str) {
    required_text(errors, path, target, "type");
    let kind = text(target, "type");
    if !matches!(kind, "AverageValue" | "Utilization" | "Value") {
        errors.invalid(
            &path.field("type"),
            kind,
            "must be either Utilization, Value, or AverageValue",
        );
    }
    fields::positive(errors, path, target, "averageUtilization");
    for field in ["value", "averageValue"] {
        fields::member(errors, path, target, field, |errors, path, value| {
            if quantity::amount(errors, path, value).is_some_and(|amount| amount.is_zero()) {
                errors.invalid(path, value.clone(), "must be positive");
            }
        });
    }
    let amounts: &[&str] = match source {
        "pods" => &["averageValue"],
        "external" | "object" => &["averageValue", "value"],
        _ => &["averageUtilization", "averageValue"],
    };
    match amounts.iter().filter(|amount| has(target, amount)).count() {
        0 => errors.required(
            &path.field(amounts[0]),
            &format!("must set {}", amounts.join(" or ")),
        ),
        // An object metric from `autoscaling/v1` always has a value.
        2 if source != "object" => {
            errors.forbidden(
                &path.field(amounts[1]),
                &format!("may not set both {}", amounts.join(" and ")),
            );
        }
        _ => {}
    }
}

fn rules(errors: &mut Errors, path: &Path<'_>, rules: &Value) {
    let window = "stabilizationWindowSeconds";
    errors.within(&path.field(window), int(rules, window), 0, MAX_WINDOW_SECONDS);
    fields::supported(errors, path, rules, "selectPolicy", &["Disabled", "Max", "Min"]);
    if list(rules, "policies").is_empty() {
        errors.required(&path.field("policies"), "must specify at least one Policy");
    }
    fields::each(errors, path, rules, "policies", |errors, path, policy| {
        fields::supported(errors, path, policy, "type", &["Percent", "Pods"]);
        fields::positive(errors, path, policy, "value");
        errors.within(
            &path.field("periodSeconds"),
            int(policy, "periodSeconds"),
            1,
            MAX_PERIOD_SECONDS,
        );
    });
    fields::member(errors, path, rules, "tolerance", |errors, path, value| {
        quantity::amount(errors, path, value);
    });
}
