//! The data that a sleeping Service stores, and the transactions that change it.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
};

use serde::{Deserialize, Serialize};
use serde_json::Value;
use skiff_objects::PodFacts as _;
use skiff_protocol::sleep::Reason;

/// The annotation with the [`Record`] of a Service that drains, sleeps or wakes, as JSON. Clients cannot
/// change it.
pub const RECORD: &str = "skiff.dev/sleep-record";

/// The facts that cannot be observed without pods.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// The id of the withdrawal, set while pods that are not terminating must be kept out of the
    /// EndpointSlices.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub withdrawal: Option<String>,
    /// The selector that found the workloads.
    pub selector: BTreeMap<String, String>,
    /// The workloads to wake.
    pub workloads: Vec<WorkloadRef>,
    /// One former pod of each workload.
    pub pods: Vec<PodSample>,
    /// The claims of all former pods.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub claims: BTreeSet<String>,
}

/// An object in the Service's namespace.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct WorkloadRef {
    /// API group, empty for core.
    pub group: String,
    /// Kind.
    pub kind: String,
    /// Name.
    pub name: String,
    /// UID.
    pub uid: String,
}

impl WorkloadRef {
    /// Refers to an object of this API version and kind. `metadata` has its `name` and `uid`.
    pub fn new(api_version: &str, kind: &str, metadata: &Value) -> Option<Self> {
        Some(Self {
            group: api_version.split_once('/').map_or("", |(group, _)| group).into(),
            kind: kind.into(),
            name: metadata["name"].as_str()?.into(),
            uid: metadata["uid"].as_str()?.into(),
        })
    }

    /// Returns the controlling owner among `ownerReferences`.
    pub fn controller(owners: &Value) -> Option<Self> {
        let owner = owners
            .as_array()?
            .iter()
            .find(|owner| owner["controller"] == true)?;
        Self::new(owner["apiVersion"].as_str()?, owner["kind"].as_str()?, owner)
    }
}

/// An owner of pods, as stored.
#[derive(Clone, Debug)]
pub struct Workload {
    /// The whole object.
    pub object: Arc<Value>,
    /// The desired replicas, or `None` without a `scale` subresource.
    pub replicas: Option<i64>,
    /// The replicas to restore.
    pub saved: Option<i32>,
}

/// The fields of a pod that NetworkPolicies and Services select by.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PodSample {
    /// Labels.
    pub labels: BTreeMap<String, String>,
    /// The named TCP ports of the main containers and the sidecars. The first port of a name counts.
    pub ports: BTreeMap<String, i64>,
    /// One address per IP family.
    pub addresses: Vec<IpAddr>,
}

impl PodSample {
    /// Samples a Pod.
    pub fn from_pod(pod: &Value) -> Self {
        let mut ports = BTreeMap::new();
        for port in pod.pod_ports().filter(|port| port["protocol"] == "TCP") {
            if let (Some(name), Some(number)) = (port["name"].as_str(), port["containerPort"].as_i64()) {
                ports.entry(name.into()).or_insert(number);
            }
        }
        Self {
            // The API server stores labels only as strings, so this fails only if there are none.
            labels: BTreeMap::deserialize(&pod["metadata"]["labels"]).unwrap_or_default(),
            ports,
            addresses: pod.ips(),
        }
    }
}

/// Changes in one namespace that are committed together or not at all.
#[derive(Clone, Debug, Default)]
pub struct Transition {
    /// The new states.
    pub services: Vec<ServiceChange>,
    /// Workloads that save their replicas and scale to zero, each with its expected resourceVersion.
    pub suspend: Vec<(WorkloadRef, String)>,
    /// Workloads that get their saved replicas back, if they have any.
    pub restore: Vec<WorkloadRef>,
}

/// The new state of a Service.
#[derive(Clone, Debug)]
pub struct ServiceChange {
    /// Name.
    pub name: String,
    /// The expected resourceVersion.
    pub revision: u64,
    /// The condition's reason. `None` removes the condition.
    pub reason: Option<Reason>,
    /// The condition's message, or `None` for the reason's default.
    pub detail: Option<String>,
    /// The record. `None` removes it.
    pub record: Option<Record>,
    /// A new footprint. `None` keeps the stored one as long as the condition exists.
    pub footprint: Option<String>,
}

impl ServiceChange {
    /// Returns the condition's message.
    pub fn message(&self) -> &str {
        self.detail.as_deref().unwrap_or(match self.reason {
            Some(Reason::Draining) => "idle; its endpoints are withdrawn",
            Some(Reason::Asleep) => "scaled to zero; the next connection wakes it",
            Some(Reason::Waking) => "waiting for a ready pod",
            Some(Reason::Stopped) => {
                "its workloads were scaled to zero or deleted, so connections do not wake it"
            }
            _ => "sleeps when idle",
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::PodSample;

    #[test]
    fn a_sample_has_the_named_ports_of_main_containers_and_sidecars_only() {
        let port =
            |name: &str, number: u16| json!({"name": name, "containerPort": number, "protocol": "TCP"});
        let pod = json!({"spec": {
            "containers": [{"ports": [port("http", 80)]}],
            "initContainers": [
                {"ports": [port("setup", 1), port("http", 2)]},
                {"restartPolicy": "Always", "ports": [port("metrics", 90), port("http", 3)]},
            ],
        }});
        assert_eq!(
            json!(PodSample::from_pod(&pod).ports),
            json!({"http": 80, "metrics": 90})
        );
    }
}
