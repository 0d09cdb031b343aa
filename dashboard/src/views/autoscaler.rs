//! HorizontalPodAutoscalers: their own page, and the summary beside their targets.

use maud::{Html, html};
use serde_json::Value;

use super::{
    Context,
    table::{Table, by_amount},
    widgets::{self, card, fact},
};
use crate::{
    api::AUTOSCALERS,
    cache::{Collection, Lookup},
    format,
    object::{Object as _, Tone},
};

/// An entry of `spec.metrics` with its current value.
pub struct Metric<'a> {
    name: &'a str,
    kind: &'a str,
    source: &'a Value,
    /// The field of the target that is set.
    field: &'static str,
    current: Option<f64>,
    target: f64,
}

impl Metric<'_> {
    fn format(&self, value: f64) -> String {
        match (self.field, self.kind.ends_with("Resource"), self.name) {
            ("averageUtilization", ..) => format!("{value}%"),
            (_, true, "cpu") => format::cores(value),
            (_, true, "memory") => format::bytes(value),
            _ => format::number(value),
        }
    }

    fn current(&self) -> String {
        self.current.map_or("unknown".into(), |value| self.format(value))
    }

    /// Returns "name current / target".
    pub fn progress(&self) -> String {
        format!("{} {} / {}", self.name, self.current(), self.format(self.target))
    }
}

pub fn metrics(autoscaler: &Value) -> impl Iterator<Item = Metric<'_>> {
    let specs = autoscaler.items("spec.metrics").iter().enumerate();
    specs.filter_map(|(index, spec)| {
        let (key, source) = spec.as_object()?.iter().find(|(_, value)| value.is_object())?;
        let mut fields = ["averageUtilization", "averageValue", "value"].into_iter();
        let field = fields.find(|field| !source["target"][*field].is_null())?;
        // The statuses are in the order of the spec.
        let current = &autoscaler.at("status.currentMetrics")[index][key]["current"];
        Some(Metric {
            name: source["name"].as_str().unwrap_or(source.text("metric.name")),
            kind: spec.text("type"),
            source,
            field,
            current: current.get(field).map(|_| current.quantity(field)),
            target: source["target"].quantity(field),
        })
    })
}

pub fn replica_range(autoscaler: &Value) -> String {
    let min = autoscaler.at("spec.minReplicas").as_i64().unwrap_or(1);
    format!("{min}–{}", autoscaler.int("spec.maxReplicas"))
}

fn replicas(autoscaler: &Value) -> String {
    let desired = autoscaler.int("status.desiredReplicas");
    format!("{desired} desired, range {}", replica_range(autoscaler))
}

/// Finds the autoscaler whose target has this kind and name.
pub fn find<'a>(autoscalers: &'a Collection, namespace: &str, kind: &str, name: &str) -> Option<&'a Value> {
    let named = autoscalers.find(namespace, Lookup::Scaling(name));
    named
        .map(|autoscaler| &**autoscaler)
        .find(|autoscaler| autoscaler.at("spec.scaleTargetRef.kind") == kind)
}

/// Finds the autoscaler of a pod's controller, or of the Deployment above that.
pub fn for_pod<'a>(autoscalers: &'a Collection, pod: &Value) -> Option<&'a Value> {
    let owner = pod.controller()?;
    let kind = owner.text("kind");
    let name = owner.text("name");
    let hash = pod.at("metadata.labels")["pod-template-hash"].as_str();
    match hash.and_then(|hash| name.strip_suffix(hash)?.strip_suffix('-')) {
        Some(deployment) => find(autoscalers, pod.namespace(), "Deployment", deployment),
        None => find(autoscalers, pod.namespace(), kind, name),
    }
}

/// One line with its name, replicas and metrics.
pub fn summary(cx: &Context, autoscaler: &Value) -> Html {
    html! {
        (cx.link_to(&AUTOSCALERS, autoscaler)) ": " (replicas(autoscaler)) " "
        @for metric in metrics(autoscaler) { span.chip { (metric.progress()) @if metric.field == "averageValue" { " per replica" } } }
    }
}

/// Returns the facts and sections of its page.
pub fn detail(cx: &Context, autoscaler: &Value) -> (Html, Html) {
    let namespace = autoscaler.namespace();
    let scaled = autoscaler.time("status.lastScaleTime");
    let facts = html! {
        (fact("Target", cx.link_reference(namespace, autoscaler.at("spec.scaleTargetRef"))))
        (fact("Replicas", replicas(autoscaler)))
        @if scaled.is_some() { (fact("Last scaled", format::age(scaled) + " ago")) }
    };
    let source = |metric: &Metric| {
        html! { @match metric.kind {
            "Object" => (cx.link_reference(namespace, &metric.source["describedObject"])),
            "ContainerResource" => { "Container " (metric.source.text("container")) }
            "Resource" => "Pods",
            other => (other),
        } }
    };
    let current = |metric: &Metric| {
        html! { span.gauge {
            @let current = metric.current.unwrap_or_default();
            (widgets::bar(if current > 1.1 * metric.target { Tone::Warn } else { Tone::Idle }, current, metric.target))
            (metric.current())
        } }
    };
    let target = |metric: &Metric| {
        html! { (metric.format(metric.target)) span.muted { @match metric.field {
            "averageUtilization" => " of the request",
            "averageValue" => " per replica",
            _ => "",
        } } }
    };
    let metrics = Vec::from_iter(metrics(autoscaler));
    let table = Table::<&Metric>::section(cx, "metrics")
        .text("Name", |metric| metric.name.into())
        .by_text("Source", |metric| metric.kind.into(), source)
        .column("Current", |metric| by_amount(metric.current), current)
        .column("Target", |metric| by_amount(Some(metric.target)), target);
    (
        facts,
        card("Metrics", table.render(metrics.iter().collect(), "metrics")),
    )
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn metrics_pair_the_current_value_with_the_target() {
        let autoscaler = json!({
            "spec": {"metrics": [
                {"type": "Pods", "pods": {"metric": {"name": "rps"}, "target": {"averageValue": "10"}}},
                {"type": "Object", "object": {"metric": {"name": "rps"}, "target": {"value": "2k"}}},
                {"type": "Resource", "resource": {"name": "cpu", "target": {"averageUtilization": 50}}},
                {"type": "Resource", "resource": {"name": "memory", "target": {"averageValue": "1Gi"}}},
            ]},
            "status": {"currentMetrics": [
                {"type": ""},
                {"object": {"current": {"value": "9876m"}}},
                {"resource": {"current": {"averageUtilization": 80, "averageValue": "8m"}}},
                {"resource": {"current": {"averageValue": "2097152"}}},
            ]},
        });
        assert_eq!(
            Vec::from_iter(metrics(&autoscaler).map(|metric| metric.progress())),
            [
                "rps unknown / 10",
                "rps 9.9 / 2000",
                "cpu 80% / 50%",
                "memory 2 MiB / 1 GiB"
            ]
        );
    }
}
