//! `metrics.k8s.io`: the CPU and memory usage of nodes and pods, from the nodes' `stats/summary`.

use std::{
    collections::{BTreeSet, HashMap},
    time::Duration,
};

use serde::Deserialize;
use serde_json::{Value, json};
use skiff_objects::PodFacts as _;
use skiff_resources::value::{list, text};

use super::{Usage, is_unreachable, not_found, scrape::Report};
use crate::{
    admission::system_pod::part_of,
    request::{RequestInfo, query::Query},
    status::Status,
    storage::meta,
};

pub(super) const GROUP: &str = "metrics.k8s.io";
/// The versions differ only in their names.
pub(super) const VERSIONS: [&str; 2] = ["v1", "v1beta1"];
/// For a summary that does not say over what time `usageNanoCores` is averaged: the longest that nodes use.
const DEFAULT_WINDOW_SECONDS: u32 = 70;

pub(super) fn discovery() -> Vec<Value> {
    let resource = |name: &str, kind: &str, namespaced: bool| json!({"name": name, "singularName": "", "namespaced": namespaced, "kind": kind, "verbs": ["get", "list"]});
    vec![
        resource("nodes", "NodeMetrics", false),
        resource("pods", "PodMetrics", true),
    ]
}

/// The part of a node's summary that is needed here.
pub(super) struct Summary {
    node: Stats,
    /// The containers of each pod, by its uid.
    pods: HashMap<String, Vec<Stats>>,
}

/// The statistics of a node or a container.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Stats {
    name: String,
    cpu: Option<Cpu>,
    memory: Option<Memory>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Cpu {
    time: String,
    usage_nano_cores: Option<u64>,
    window_seconds: Option<u32>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Memory {
    working_set_bytes: Option<u64>,
}

impl Report for Summary {
    const PATH: &'static str = "/stats/summary?only_cpu_and_memory=true";
    const MAX_AGE: Duration = Duration::from_secs(4);
    const IS_CUMULATIVE: bool = false;

    fn parse(json: &[u8]) -> serde_json::Result<Self> {
        #[derive(Deserialize)]
        struct Document {
            node: Stats,
            pods: Option<Vec<Pod>>,
        }
        #[derive(Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct Pod {
            pod_ref: Reference,
            containers: Option<Vec<Stats>>,
        }
        #[derive(Deserialize)]
        struct Reference {
            uid: String,
        }
        let Document { node, pods } = serde_json::from_slice(json)?;
        let pods = pods.into_iter().flatten();
        let pods = pods.map(|pod| (pod.pod_ref.uid, pod.containers.unwrap_or_default()));
        Ok(Self {
            node,
            pods: pods.collect(),
        })
    }
}

/// The time over which CPU usage is averaged, in seconds.
#[derive(Clone, Copy)]
struct Period {
    end: i64,
    length: u32,
}

impl Stats {
    /// The period of the sample and its `usage`. Values are checked, because one malformed item makes clients
    /// reject a whole list.
    fn usage(&self) -> Option<(Period, Value)> {
        let cpu = self.cpu.as_ref()?;
        let time = cpu.time.parse::<jiff::Timestamp>().ok()?.as_second();
        let nanocores = cpu.usage_nano_cores?;
        let kibibytes = self.memory.as_ref()?.working_set_bytes? / 1024;
        let quantity = |amount: u64, suffix: &str| match amount {
            0 => "0".to_owned(),
            _ => format!("{amount}{suffix}"),
        };
        let usage = json!({"cpu": quantity(nanocores, "n"), "memory": quantity(kibibytes, "Ki")});
        let length = cpu.window_seconds.unwrap_or(DEFAULT_WINDOW_SECONDS);
        (time >= 0).then_some((Period { end: time, length }, usage))
    }
}

pub(super) async fn read(usage: &Usage, info: &RequestInfo, query: &Query) -> Result<Value, Status> {
    let namespace = info.namespace.as_str();
    let name = info.name.as_str();
    let (kind, is_pod) = match info.resource.as_str() {
        _ if !info.subresource.is_empty() => return Err(Status::no_such_path()),
        "nodes" if namespace.is_empty() => ("NodeMetrics", false),
        "pods" if !namespace.is_empty() || name.is_empty() => ("PodMetrics", true),
        _ => return Err(Status::no_such_path()),
    };
    let node_field = if is_pod { "spec.nodeName" } else { "metadata.name" };
    let mut objects = usage.select(("", &info.resource), namespace, name, query).await?;
    objects.retain(|object| !object.has_ended());
    let nodes: BTreeSet<&str> = objects.iter().map(|object| text(object, node_field)).collect();
    let is_reachable = |name: &&str| {
        let node = usage.storage.peek("", "nodes", "", name);
        node.is_some_and(|node| !is_unreachable(&node))
    };
    let nodes = nodes
        .into_iter()
        .filter(is_reachable)
        .map(str::to_owned)
        .collect();
    let summaries = usage.summaries.collect(nodes).await;
    let api_version = format!("{GROUP}/{}", info.version);
    let is_kind = usage.storage.profile().kind_domain.is_some();
    // Each object is looked up only in the summary of its own node, so no node can report for another's pods.
    let mut items = objects.iter().filter_map(|object| {
        let summary = &summaries.get(text(object, node_field))?.latest;
        let mut metrics = if is_pod && is_kind && part_of(meta::namespace(object), &object["spec"]).is_some()
        {
            system_pod_metrics(object, summary)?
        } else if is_pod {
            pod_metrics(object, summary)?
        } else {
            node_metrics(object, summary)?
        };
        metrics["apiVersion"] = api_version.as_str().into();
        Some(metrics)
    });
    if name.is_empty() {
        let items: Vec<Value> = items.collect();
        return Ok(
            json!({"kind": format!("{kind}List"), "apiVersion": api_version, "metadata": {}, "items": items}),
        );
    }
    items.next().ok_or_else(|| {
        let why = if is_pod {
            "the pod is not running, or its node does not report"
        } else {
            "the node does not report"
        };
        not_found(format!(
            "{}.{GROUP} \"{name}\" not found: {why}",
            kind.to_lowercase()
        ))
    })
}

fn item(kind: &str, object: &Value, period: Period) -> Value {
    let mut metadata = json!({"creationTimestamp": meta::rfc3339(meta::now())});
    for field in ["name", "namespace", "labels"] {
        if let Some(value) = object["metadata"].get(field) {
            metadata[field] = value.clone();
        }
    }
    json!({"kind": kind, "metadata": metadata, "timestamp": meta::rfc3339(period.end), "window": format!("{}s", period.length)})
}

fn node_metrics(node: &Value, summary: &Summary) -> Option<Value> {
    let (period, usage) = summary.node.usage()?;
    let mut metrics = item("NodeMetrics", node, period);
    metrics["usage"] = usage;
    Some(metrics)
}

/// A system pod has no process, so it uses nothing. `kubectl top` fails if no pod of a namespace has metrics.
fn system_pod_metrics(pod: &Value, summary: &Summary) -> Option<Value> {
    let (period, _) = summary.node.usage()?;
    let idle = |container: &Value| json!({"name": container["name"], "usage": {"cpu": "0", "memory": "0"}});
    let mut metrics = item("PodMetrics", pod, period);
    metrics["containers"] = list(pod, "spec.containers").iter().map(idle).collect();
    Some(metrics)
}

/// `None` unless a container of the pod has been measured.
fn pod_metrics(pod: &Value, summary: &Summary) -> Option<Value> {
    let reported = summary.pods.get(meta::uid(pod))?;
    let measured = skiff_resources::CONTAINER_PATHS
        .iter()
        .flat_map(|path| list(pod, path))
        .filter_map(|container| {
            let name = text(container, "name");
            let (period, usage) = reported.iter().find(|stats| stats.name == name)?.usage()?;
            Some((period, json!({"name": name, "usage": usage})))
        });
    let (periods, containers): (Vec<Period>, Vec<Value>) = measured.unzip();
    // It begins no later than that of any container, so the autoscaler can tell whether it includes the
    // start-up.
    let period = Period {
        end: periods.iter().map(|period| period.end).min()?,
        length: periods.iter().map(|period| period.length).max()?,
    };
    let mut metrics = item("PodMetrics", pod, period);
    metrics["containers"] = containers.into();
    Some(metrics)
}
