//! The Services and workloads that can only sleep together, because they share pods.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use k8s_openapi::api::core::v1::{Pod, Service};
use skiff_objects::{Conditions as _, PodFacts as _};
use skiff_protocol::names::endpoint_slice::SERVICE_NAME;
use skiff_protocol::sleep::{Footprint, Reason, SLEEP_AFTER};
use skiff_resources::value::text;
use skiff_sleep_plan::{PodSample, Record, WorkloadRef};

use super::{
    claims, service,
    workload::{self, Tree},
};
use crate::machinery::{Client, Object};
use crate::network::endpointslice::slices::{MANAGED_BY, MANAGER};

/// The most Services and workloads in one transaction.
const MAX_OBJECTS: usize = 32;
/// The annotation with which a custom workload states (`true`) that its operator keeps the data when it
/// scales to zero.
const KEEPS_DATA: &str = "skiff.dev/keeps-data-at-zero";

/// A reason other than traffic to stay awake. Its text is the condition's message.
#[derive(Debug, thiserror::Error)]
pub enum Blocker {
    #[error("Service {0} selects no pod")]
    NoPods(String),
    #[error("pod {0} has no owner that can be scaled")]
    Unscalable(String),
    #[error("pod {0} is not ready")]
    NotReady(String),
    #[error("pod {0} has a hostPort or hostNetwork, whose connections cannot wake it")]
    OnHost(String),
    #[error("{} {} is starting, scaling or rolling out", .0.kind, .0.name)]
    Unsettled(WorkloadRef),
    #[error("{} {} would lose its claims; set persistentVolumeClaimRetentionPolicy.whenScaled to Retain", .0.kind, .0.name)]
    DeletesClaims(WorkloadRef),
    #[error("the operator of {} {} may delete claims when it scales down; if it does not, annotate that object with {KEEPS_DATA}=true", .0.kind, .0.name)]
    Operated(WorkloadRef),
    #[error("claim {0} is owned by its pod, and would be deleted with it")]
    OwnedClaim(String),
    #[error("claim {0} is moving or has skiff.dev/follow-pod, and a drain moves only the volumes of pods")]
    Moving(String),
    #[error("EndpointSlice {0} has another manager, so its endpoints cannot be withdrawn")]
    ForeignSlice(String),
    #[error("Service {0} uses the same workload, and has no {SLEEP_AFTER} in effect")]
    Shared(String),
    #[error("more than {MAX_OBJECTS} Services and workloads share pods")]
    TooLarge,
    #[error("node {0} does not confirm that it is idle; start or upgrade its agent, or delete the Node")]
    SilentNode(String),
    #[error("cannot scale to zero: {0}")]
    Refused(String),
}

pub struct Member {
    pub service: Arc<Service>,
    pub sleep_after: Duration,
    /// The record to store in the Service; its `withdrawal` is not set yet.
    pub record: Record,
    pub footprint: String,
}

#[derive(Default)]
pub struct Group {
    /// The Services, by name.
    pub members: BTreeMap<String, Member>,
    /// The workloads, with their resourceVersions.
    pub workloads: BTreeMap<WorkloadRef, String>,
}

impl Group {
    /// Collects the group of a Service.
    pub fn collect(client: &Client, first: Arc<Service>) -> Result<Self, Blocker> {
        let mut group = Self::default();
        let mut pending = vec![first];
        while let Some(service) = pending.pop() {
            if !group.members.contains_key(service.name()) {
                pending.extend(group.add(client, service)?);
            }
            if group.members.len() + group.workloads.len() > MAX_OBJECTS {
                return Err(Blocker::TooLarge);
            }
        }
        Ok(group)
    }

    /// Whether no member drains, sleeps or wakes.
    pub fn is_awake(&self) -> bool {
        self.members.values().all(|member| {
            matches!(
                service::reason(&member.service),
                Some(Reason::Awake | Reason::Blocked)
            )
        })
    }

    /// Adds a Service and its workloads, and returns the Services of their pods.
    fn add(&mut self, client: &Client, service: Arc<Service>) -> Result<Vec<Arc<Service>>, Blocker> {
        let name = service.name().to_owned();
        let sleep_after = service::sleep_after(&service).ok_or_else(|| Blocker::Shared(name.clone()))?;
        let selected = service::live_pods(&client.caches, &service);
        if selected.is_empty() {
            return Err(Blocker::NoPods(name));
        }
        let foreign = client
            .caches
            .endpoint_slices
            .labelled(service.namespace(), |labels| {
                labels.get(SERVICE_NAME) == Some(&name)
                    && labels.get(MANAGED_BY).is_none_or(|manager| manager != MANAGER)
            });
        if let Some(slice) = foreign.first() {
            return Err(Blocker::ForeignSlice(slice.name().into()));
        }
        let mut record = Record {
            selector: service::selector(&service).cloned().unwrap_or_default(),
            ..Record::default()
        };
        let mut all = selected.clone();
        let mut owners = BTreeSet::new();
        for pod in &selected {
            if !owners.insert(pod.controller().map(|owner| owner.uid.clone())) {
                continue;
            }
            let (reference, top) =
                workload::topmost(client, pod).ok_or_else(|| Blocker::Unscalable(pod.name().into()))?;
            if record.workloads.contains(&reference) {
                continue;
            }
            self.workloads.insert(
                reference.clone(),
                text(&top.object, "metadata.resourceVersion").into(),
            );
            let keeps_data = matches!(&*reference.group, "" | "apps")
                || top.object["metadata"]["annotations"][KEEPS_DATA] == "true";
            let tree = Tree::read(client, top);
            if tree.deletes_claims() {
                return Err(Blocker::DeletesClaims(reference));
            }
            if !tree.is_settled() {
                return Err(Blocker::Unsettled(reference));
            }
            let own = tree.live_pods(client);
            if !keeps_data
                && own
                    .iter()
                    .chain([pod])
                    .any(|pod| claims::names(pod).next().is_some())
            {
                return Err(Blocker::Operated(reference));
            }
            all.extend(own);
            record.workloads.push(reference);
            record.pods.push(PodSample::from_pod(&serde_json::json!(pod)));
        }
        all.iter().try_for_each(|pod| check(client, pod))?;
        record.claims = all.iter().flat_map(|pod| claims::names(pod)).cloned().collect();
        let labels: BTreeSet<_> = all.iter().map(|pod| pod.labels()).collect();
        let related = labels
            .into_iter()
            .flat_map(|labels| service::selecting(&client.caches, service.namespace(), labels))
            .collect();
        self.members.insert(
            name,
            Member {
                service,
                sleep_after,
                record,
                footprint: footprint(&all),
            },
        );
        Ok(related)
    }
}

fn check(client: &Client, pod: &Pod) -> Result<(), Blocker> {
    for claim in claims::names(pod) {
        if claims::is_owned_by(&client.caches, claim, pod) {
            return Err(Blocker::OwnedClaim(claim.clone()));
        }
        if claims::needs_pod(&client.caches, pod.namespace(), claim) {
            return Err(Blocker::Moving(claim.clone()));
        }
    }
    if listens_on_host(pod) {
        return Err(Blocker::OnHost(pod.name().into()));
    }
    if !pod.is_ready() {
        return Err(Blocker::NotReady(pod.name().into()));
    }
    Ok(())
}

fn listens_on_host(pod: &Pod) -> bool {
    pod.uses_host_network() || pod.pod_ports().any(|port| port.host_port > Some(0))
}

fn footprint(all: &[Arc<Pod>]) -> String {
    let volumes = all
        .iter()
        .flat_map(|pod| &pod.spec)
        .flat_map(|spec| spec.volumes.iter().flatten());
    let mounted = volumes.filter_map(|volume| volume.image.as_ref()?.reference.clone());
    let images = all
        .iter()
        .flat_map(|pod| pod.init_and_main_containers())
        .filter_map(|container| container.image.clone());
    Footprint::new(
        all.iter().map(|pod| pod.node_name().into()),
        images.chain(mounted),
    )
    .to_string()
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::listens_on_host;

    #[test]
    fn the_host_port_of_a_sidecar_blocks_sleep_and_that_of_an_ordinary_init_container_does_not() {
        for (policy, expected) in [(Some("Always"), true), (None, false)] {
            let ports = json!([{"containerPort": 80, "hostPort": 8080}]);
            let init = json!({"name": "init", "restartPolicy": policy, "ports": ports});
            let pod = json!({"spec": {"containers": [], "initContainers": [init]}});
            assert_eq!(listens_on_host(&from_value(pod).unwrap()), expected);
        }
    }
}
