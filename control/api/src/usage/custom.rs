//! `custom.metrics.k8s.io`: the traffic of Services, Ingresses and pods, summed over all nodes.
//!
//! The path is `namespaces/{namespace}/{resource}/{name}/{metric}`, and the name `*` stands for all that a
//! label selector matches.

use std::{collections::HashMap, sync::Arc, time::Duration};

use serde_json::{Value, json};
use skiff_objects::{Conditions as _, PodFacts as _};
use skiff_resources::{quantity::Quantity, selector::LabelSelector};

use super::{
    Usage, is_unreachable, not_found,
    scrape::{Report, Scraper, Span},
    traffic::Subject,
};
use crate::{
    request::{RequestInfo, query::Query},
    status::Status,
    storage::meta,
};

pub(super) const GROUP: &str = "custom.metrics.k8s.io";
pub(super) const VERSIONS: [&str; 2] = ["v1beta2", "v1beta1"];

const SERVICES: &str = "services";
const PODS: &str = "pods";
const INGRESSES: &str = "ingresses.networking.k8s.io";

/// For this long after it has become Ready, a node need not answer: it may not have its tunnel yet.
const NEW_NODE_SECONDS: i64 = 60;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Metric {
    ConnectionRate,
    ActiveConnections,
    RequestRate,
}

/// The resource and name of every metric.
const METRICS: [(&str, &str, Metric); 6] = [
    (SERVICES, "active_connections", Metric::ActiveConnections),
    (SERVICES, "connections_per_second", Metric::ConnectionRate),
    (SERVICES, "requests_per_second", Metric::RequestRate),
    (INGRESSES, "requests_per_second", Metric::RequestRate),
    (PODS, "active_connections", Metric::ActiveConnections),
    (PODS, "connections_per_second", Metric::ConnectionRate),
];

pub(super) fn discovery() -> Vec<Value> {
    let resource = |(resource, name, _): (&str, &str, Metric)| json!({"name": format!("{resource}/{name}"), "singularName": "", "namespaced": true, "kind": "MetricValueList", "verbs": ["get"]});
    METRICS.map(resource).into()
}

pub(super) async fn read(usage: &Usage, info: &RequestInfo, query: &Query) -> Result<Value, Status> {
    let metric = find(info)?;
    let name = if info.name == "*" { "" } else { &info.name };
    let (plural, group) = info.resource.split_once('.').unwrap_or((&info.resource, ""));
    let objects = usage
        .select((group, plural), &info.namespace, name, query)
        .await?;
    // These metrics have no labels, and a selector that is ignored would return more traffic than was asked
    // for.
    let selector = LabelSelector::parse(query.get("metricLabelSelector").unwrap_or_default())?;
    if !selector.matches_labels(None) {
        return Err(not_found(format!(
            "metric {:?} has no labels; remove its selector",
            info.subresource
        )));
    }
    let mut nodes = usage.select(("", "nodes"), "", "", &Query::parse("")).await?;
    nodes.retain(|node| !is_unreachable(node));
    let items = match metric {
        Metric::RequestRate => {
            let spans = collect(&usage.requests, &nodes).await?;
            values(info, &objects, &spans, Span::rate, None)?
        }
        Metric::ConnectionRate => {
            let spans = collect(&usage.connections, &nodes).await?;
            values(info, &objects, &spans, Span::rate, Some(0.0))?
        }
        Metric::ActiveConnections => {
            let spans = collect(&usage.connections, &nodes).await?;
            values(info, &objects, &spans, Span::in_flight, Some(0.0))?
        }
    };
    if items.is_empty() && !name.is_empty() {
        let why = match metric {
            Metric::RequestRate => "no route of the built-in Ingress belongs to it",
            _ => "it is not running",
        };
        return Err(not_found(format!(
            "{plural} {name:?} has no metric {:?}: {why}",
            info.subresource
        )));
    }
    Ok(
        json!({"kind": "MetricValueList", "apiVersion": format!("{GROUP}/{}", info.version), "metadata": {}, "items": items}),
    )
}

/// Returns the nodes' reports. Fails if a Ready node is missing, because a sum without its traffic would
/// scale down under load.
async fn collect<R: Report>(
    scraper: &Scraper<R>,
    nodes: &[Arc<Value>],
) -> Result<HashMap<String, Span<R>>, Status> {
    let names = nodes.iter().map(|node| meta::name(node).to_owned());
    let spans = scraper.collect(names.collect()).await;
    let is_missing = |node: &&Arc<Value>| !spans.contains_key(meta::name(node)) && must_report(node);
    match nodes.iter().find(is_missing) {
        Some(node) => Err(Status::unavailable(format!(
            "node {:?} is Ready but did not report its traffic",
            meta::name(node)
        ))),
        None => Ok(spans),
    }
}

fn must_report(node: &Value) -> bool {
    let since = node.ready_since();
    node.is_ready() && since.is_none_or(|since| meta::now() - since.as_second() >= NEW_NODE_SECONDS)
}

fn find(info: &RequestInfo) -> Result<Metric, Status> {
    if info.namespace.is_empty() || info.subresource.is_empty() {
        return Err(Status::no_such_path());
    }
    let found = METRICS
        .iter()
        .find(|(resource, name, _)| *resource == info.resource && *name == info.subresource);
    found.map(|(_, _, metric)| *metric).ok_or_else(|| {
        let known = METRICS.map(|(resource, name, _)| format!("{resource}/{name}"));
        not_found(format!(
            "metric {}/{} not found; the built-in metrics are {}",
            info.resource,
            info.subresource,
            known.join(", ")
        ))
    })
}

/// The `MetricValue` of each object that has one. `unlisted` is the value of a subject that no node lists.
fn values<R>(
    info: &RequestInfo,
    objects: &[Arc<Value>],
    spans: &HashMap<String, Span<R>>,
    measure: fn(&Span<R>, &Subject) -> Option<f64>,
    unlisted: Option<f64>,
) -> Result<Vec<Value>, Status> {
    let window = spans.values().map(|span| span.window).max();
    let window = window.ok_or_else(|| Status::unavailable("no node has reported its traffic"))?;
    let value = |object: &Arc<Value>| {
        let subjects = subjects(&info.resource, object);
        if subjects.is_empty() {
            return None;
        }
        let measured = spans
            .values()
            .flat_map(|span| subjects.iter().filter_map(move |subject| measure(span, subject)));
        let sum = measured.reduce(|sum, value| sum + value);
        let sum = sum.or(unlisted)?;
        Some(item(info, object, sum, window))
    };
    Ok(objects.iter().filter_map(value).collect())
}

fn subjects(resource: &str, object: &Value) -> Vec<Subject> {
    let namespace = meta::namespace(object);
    let key = format!("{namespace}/{}", meta::name(object));
    match resource {
        INGRESSES => vec![Subject::Ingress(key)],
        SERVICES => vec![Subject::Service(key)],
        // A finished pod keeps its addresses in its status, although another pod may have them.
        _ if object.phase() != "Running" => Vec::new(),
        _ => object
            .ips()
            .into_iter()
            .map(|ip| Subject::Backend(namespace.to_owned(), ip))
            .collect(),
    }
}

fn item(info: &RequestInfo, object: &Value, value: f64, window: Duration) -> Value {
    let mut item = json!({
        "describedObject": {"kind": object["kind"], "apiVersion": object["apiVersion"],
            "namespace": meta::namespace(object), "name": meta::name(object)},
        "timestamp": meta::rfc3339(meta::now()),
        "value": Quantity::milli((value * 1000.0).round() as i64).to_string(),
    });
    if info.version == "v1beta1" {
        item["metricName"] = json!(info.subresource);
        item["window"] = window.as_secs().into();
    } else {
        item["metric"] = json!({"name": info.subresource, "selector": null});
        item["windowSeconds"] = window.as_secs().into();
    }
    item
}
