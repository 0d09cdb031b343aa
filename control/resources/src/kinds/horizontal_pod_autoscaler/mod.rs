//! HorizontalPodAutoscaler, stored as `autoscaling/v2`.

mod go_json;
mod v1;
mod validate;

use serde_json::{Value, json};

use super::declared::{Conversion, DeclaredStrategy};
use crate::{
    print::{AGE, NAME, column},
    value::{get_mut, int, list, make_object, set, set_default, text},
};

/// Each type of metric, and the field that holds its source.
const SOURCES: [(&str, &str); 5] = [
    ("ContainerResource", "containerResource"),
    ("External", "external"),
    ("Object", "object"),
    ("Pods", "pods"),
    ("Resource", "resource"),
];
const DEFAULT_CPU_PERCENT: i64 = 80;

pub(crate) const V2: DeclaredStrategy = DeclaredStrategy {
    has_generation: true,
    status: Some(validate::status),
    defaults,
    validate: |errors, object, _| validate::spec(errors, &object["spec"]),
    columns: &[
        NAME,
        column("Reference", "string", "The object that is scaled."),
        column("Targets", "string", "Current and target values of the metrics."),
        column("MinPods", "string", "The lower limit of replicas."),
        column("MaxPods", "string", "The upper limit of replicas."),
        column("Replicas", "string", "The current number of replicas."),
        AGE,
    ],
    cells,
    ..DeclaredStrategy::NAMESPACED
};

pub(crate) const V1: DeclaredStrategy = DeclaredStrategy {
    conversion: Some(Conversion {
        to_storage: v1::to_v2,
        from_storage: v1::from_v2,
    }),
    ..V2
};

fn cpu_target(percent: i64) -> Value {
    json!({"type": "Resource", "resource": {"name": "cpu", "target": {"type": "Utilization", "averageUtilization": percent}}})
}

/// Returns the field that holds the source of a metric's type.
fn source_field(metric: &Value) -> Option<&'static str> {
    let found = SOURCES.iter().find(|(kind, _)| *kind == text(metric, "type"));
    found.map(|(_, field)| *field)
}

fn defaults(object: &mut Value) {
    let Some(spec) = get_mut(object, "spec") else {
        return;
    };
    set_default(spec, "minReplicas", 1);
    if list(spec, "metrics").is_empty() {
        set(spec, "metrics", vec![cpu_target(DEFAULT_CPU_PERCENT)]);
    }
    let Some(behavior) = get_mut(spec, "behavior") else {
        return;
    };
    let policy = |kind: &str, value: i64| json!({"type": kind, "value": value, "periodSeconds": 15});
    for (direction, policies) in [
        ("scaleUp", vec![policy("Pods", 4), policy("Percent", 100)]),
        ("scaleDown", vec![policy("Percent", 100)]),
    ] {
        make_object(behavior, direction);
        if let Some(rules) = get_mut(behavior, direction) {
            set_default(rules, "selectPolicy", "Max");
            set_default(rules, "policies", policies);
            // The window for scaling down is a setting of the controller.
            if direction == "scaleUp" {
                set_default(rules, "stabilizationWindowSeconds", 0);
            }
        }
    }
}

fn cells(object: &Value) -> Vec<Value> {
    const SHOWN: usize = 2;
    let metrics = list(object, "spec.metrics");
    let shown = metrics.iter().take(SHOWN).enumerate();
    let shown = shown.map(|(i, metric)| progress(metric, &object["status"]["currentMetrics"][i]));
    let mut targets = shown.collect::<Vec<_>>().join(", ");
    if metrics.len() > SHOWN {
        targets += &format!(" + {} more...", metrics.len() - SHOWN);
    }
    let target = &object["spec"]["scaleTargetRef"];
    let count = |path: &str| int(object, path).unwrap_or_default();
    vec![
        format!("{}/{}", text(target, "kind"), text(target, "name")).into(),
        targets.into(),
        count("spec.minReplicas").to_string().into(),
        count("spec.maxReplicas").into(),
        count("status.currentReplicas").into(),
    ]
}

/// Formats a metric as `cpu: 12%/80%`.
fn progress(metric: &Value, status: &Value) -> String {
    let Some(field) = source_field(metric) else {
        return "<unknown type>".to_owned();
    };
    let target = &metric[field]["target"];
    let current = &status[field]["current"];
    let amounts = ["averageValue", "averageUtilization"];
    let amount = amounts
        .into_iter()
        .find(|amount| !target[*amount].is_null())
        .unwrap_or("value");
    let show = |value: &Value| match value {
        Value::String(quantity) => quantity.clone(),
        Value::Number(percent) => format!("{percent}%"),
        _ => "<unknown>".to_owned(),
    };
    let values = format!("{}/{}", show(&current[amount]), show(&target[amount]));
    match field {
        "resource" | "containerResource" => format!("{}: {values}", text(&metric[field], "name")),
        "external" | "object" if amount == "averageValue" => format!("{values} (avg)"),
        _ => values,
    }
}
