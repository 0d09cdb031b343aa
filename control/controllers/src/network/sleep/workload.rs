//! Finds the workloads of pods, and reports the progress of their controllers.

use std::sync::Arc;

use k8s_openapi::api::{
    apps::v1::{Deployment, ReplicaSet, StatefulSet},
    core::v1::{Pod, ReplicationController, Service},
};
use serde_json::json;
use skiff_protocol::sleep::SAVED_REPLICAS;
use skiff_resources::value::{int, list, text};
use skiff_sleep_plan::{Workload, WorkloadRef};

use super::service;
use crate::machinery::{Caches, Client, Object, Scalable};

/// The most owners to follow upwards, because owner references can form a cycle.
const MAX_DEPTH: usize = 6;
const MAX_DEPENDENTS: usize = 1024;

/// Returns whether a user has scaled all built-in workloads of a Service to zero, or `None` if it has none.
pub fn are_stopped(caches: &Caches, service: &Service) -> Option<bool> {
    fn are_stopped_in<T: Scalable>(caches: &Caches, service: &Service) -> Option<bool> {
        let all = T::cache(caches).in_namespace(service.namespace());
        let selected = all.iter().filter(|one| {
            one.pod_labels()
                .is_some_and(|labels| service::selects(service, labels))
        });
        selected
            .map(|one| one.replicas() == Some(0) && !one.annotations().contains_key(SAVED_REPLICAS))
            .min()
    }
    let kinds = [
        are_stopped_in::<Deployment>,
        are_stopped_in::<StatefulSet>,
        are_stopped_in::<ReplicaSet>,
        are_stopped_in::<ReplicationController>,
    ];
    kinds.iter().filter_map(|check| check(caches, service)).min()
}

/// Returns a pod's topmost owner with a `scale` subresource. That owner would undo a change to any lower one.
pub fn topmost(client: &Client, pod: &Pod) -> Option<(WorkloadRef, Workload)> {
    let read = |owners: &_| {
        let reference = WorkloadRef::controller(owners)?;
        client
            .api
            .workload(pod.namespace(), &reference)
            .map(|workload| (reference, workload))
    };
    let first = read(&json!(pod.metadata.owner_references));
    let owners = std::iter::successors(first, |(_, below)| {
        read(&below.object["metadata"]["ownerReferences"])
    });
    owners
        .take(MAX_DEPTH)
        .filter(|(_, owner)| owner.replicas.is_some())
        .last()
}

/// A workload and the built-in workloads below it.
pub struct Tree(Vec<Workload>);

impl Tree {
    pub fn read(client: &Client, top: Workload) -> Self {
        fn below<T: Scalable>(client: &Client, owner: &Workload) -> Vec<Workload> {
            let read = |one: &Arc<T>| {
                let reference = WorkloadRef {
                    group: T::GROUP.into(),
                    kind: T::KIND.into(),
                    name: one.name().into(),
                    uid: one.uid().into(),
                };
                client
                    .api
                    .workload(text(&owner.object, "metadata.namespace"), &reference)
            };
            T::cache(&client.caches)
                .owned_by(
                    text(&owner.object, "metadata.namespace"),
                    text(&owner.object, "metadata.uid"),
                )
                .iter()
                .filter_map(read)
                .collect()
        }
        let mut tree = vec![top];
        let mut next = 0;
        while next < tree.len() && tree.len() < MAX_DEPENDENTS {
            for below in [
                below::<Deployment>,
                below::<StatefulSet>,
                below::<ReplicaSet>,
                below::<ReplicationController>,
            ] {
                tree.extend(below(client, &tree[next]));
            }
            next += 1;
        }
        Self(tree)
    }

    pub fn live_pods(&self, client: &Client) -> Vec<Arc<Pod>> {
        let namespace = text(&self.0[0].object, "metadata.namespace");
        let pods = self.0.iter().flat_map(|one| {
            client
                .caches
                .pods
                .owned_by(namespace, text(&one.object, "metadata.uid"))
        });
        pods.filter(|pod| service::is_live(pod)).collect()
    }

    /// Whether every controller that reports an `observedGeneration` has acted on the current spec.
    pub fn is_observed(&self) -> bool {
        self.0.iter().all(|Workload { object, .. }| {
            int(object, "status.observedGeneration")
                .is_none_or(|observed| Some(observed) >= int(object, "metadata.generation"))
        })
    }

    /// Whether no start, rollout or scaling is in progress.
    pub fn is_settled(&self) -> bool {
        let is_complete = |Workload { object, replicas, .. }: &Workload| {
            let counts: &[_] = match (text(object, "apiVersion"), text(object, "kind")) {
                ("apps/v1", "Deployment" | "StatefulSet") => {
                    &["replicas", "availableReplicas", "updatedReplicas"]
                }
                ("apps/v1" | "v1", _) => &["replicas", "availableReplicas"],
                _ => &[],
            };
            counts
                .iter()
                .all(|count| int(&object["status"], count).or(Some(0)) == *replicas)
        };
        self.0[0].replicas > Some(0) && self.is_observed() && self.0.iter().all(is_complete)
    }

    pub fn deletes_claims(&self) -> bool {
        self.0.iter().any(|one| {
            text(
                &one.object,
                "spec.persistentVolumeClaimRetentionPolicy.whenScaled",
            ) == "Delete"
        })
    }

    /// Returns why pods cannot be created.
    pub fn creation_failure(&self) -> Option<String> {
        let mut conditions = self
            .0
            .iter()
            .flat_map(|one| list(&one.object, "status.conditions"));
        conditions
            .find(|condition| condition["type"] == "ReplicaFailure")
            .map(|condition| text(condition, "message").into())
    }
}
