//! The garbage collector: deletes an object when its last owner is gone.
//!
//! [`graph`] tracks the metadata of every kind, and [`plan`] decides about one object. This module applies
//! the decision, after a live read confirms that an owner which the graph lacks is gone.

mod graph;
mod plan;
#[cfg(test)]
mod tests;
mod waits;

use std::{collections::HashSet, sync::Arc};

use serde_json::{Value, json};
use skiff_protocol::events::Severity;
use skiff_sleep_plan::WorkloadRef;

pub use graph::Graph;

use crate::{
    DeleteOptions, ResourceKind,
    machinery::{self, Client, Error, Object as _, Outcome, Queue, Worker, client::api_error},
};
use graph::{Entry, Subgraph, Uid};
use plan::{Decision, OwnerState, decide};

pub struct Controller {
    client: Client,
    graph: Arc<Graph>,
    queue: Arc<Queue<graph::DueObject>>,
}

impl machinery::Controller for Controller {
    async fn run(&self, worker: &Worker) {
        // An owner whose kind has not been listed yet looks as if it were gone.
        self.graph.synced().await;
        let all = || self.graph.all();
        worker
            .process(&self.queue, 32, all, |due| self.reconcile(due))
            .await;
    }
}

impl Controller {
    /// Creates a collector for the objects that `graph` queues.
    pub fn new(client: Client, graph: Arc<Graph>) -> Self {
        let queue = graph.queue();
        Self { client, graph, queue }
    }

    async fn reconcile(&self, due: graph::DueObject) -> Outcome {
        let Some(subgraph) = self.graph.subgraph_of(&due.uid) else {
            return Ok(None);
        };
        self.queue.pace(&due, subgraph.dependents.len());
        let outcome = self.collect(&subgraph).await;
        let wait = waits::wait_of(&self.graph, &subgraph, &outcome);
        self.client.note_wait(&self.queue, &due, &*subgraph.entry, wait);
        outcome
    }

    async fn collect(&self, subgraph: &Subgraph) -> Outcome {
        let mut owners = Vec::new();
        if !subgraph.entry.deleting {
            for owner in &*subgraph.entry.owners {
                owners.push(self.owner_state(&subgraph.entry, owner).await?);
            }
        }
        self.report_foreign_owner(&subgraph.entry, &owners);
        match decide(subgraph, &owners) {
            Decision::Nothing => Ok(None),
            Decision::Enqueue(others) => {
                self.graph.enqueue(&others);
                Ok(None)
            }
            Decision::Delete(propagation) => self.delete(&subgraph.entry, propagation).await,
            Decision::DropOwners(gone) => self.drop_owners(&subgraph.entry, &gone).await,
            Decision::Orphan(dependents) => {
                for dependent in dependents {
                    if let Some(dependent) = self.graph.entry(&dependent) {
                        self.drop_owners(&dependent, std::slice::from_ref(&subgraph.entry.uid))
                            .await?;
                    }
                }
                self.drop_finalizer(&subgraph.entry, "orphan").await
            }
            Decision::Finish => self.drop_finalizer(&subgraph.entry, "foregroundDeletion").await,
        }
    }

    async fn owner_state(&self, entry: &Entry, owner: &graph::Owner) -> Result<OwnerState, Error> {
        let kind = self.graph.kind(&owner.group, &owner.kind);
        let Some(kind) = kind.filter(|kind| can_resolve(owner, kind, entry)) else {
            return Ok(if self.graph.was_deleted(&owner.uid, entry) {
                OwnerState::Gone
            } else {
                OwnerState::Unknown
            });
        };
        if let Some(owner) = self.graph.entry(&owner.uid) {
            if !owner.namespace.is_empty() && owner.namespace != entry.namespace {
                // An owner in another namespace is no owner (Kubernetes, "Owners and dependents").
                return Ok(OwnerState::Gone);
            }
            let waiting = owner.deleting && owner.foreground;
            return Ok(if waiting {
                OwnerState::WaitsForDependents
            } else {
                OwnerState::Exists
            });
        }
        if self.graph.was_deleted(&owner.uid, entry) {
            return Ok(OwnerState::Gone);
        }
        let namespace = if kind.namespaced {
            entry.namespace.as_str()
        } else {
            ""
        };
        // An unreadable owner is an error too: the dependent stays, and is retried with backoff.
        match self.client.find(kind.name(), namespace, &owner.name).await? {
            Some(found) if found["metadata"]["uid"] == owner.uid.as_str() => Ok(OwnerState::Exists),
            _ => Ok(OwnerState::Gone),
        }
    }

    /// Records an event if a missing owner is in another namespace. That takes a lookup in each namespace, so
    /// only the first owner is sought whose deletion was not seen.
    fn report_foreign_owner(&self, entry: &Entry, states: &[OwnerState]) {
        let missing = entry.owners.iter().zip(states).find(|(owner, state)| {
            matches!(state, OwnerState::Gone | OwnerState::Unknown) && !self.graph.saw_deletion(&owner.uid)
        });
        let Some((owner, _)) = missing else { return };
        let kind = self.graph.kind(&owner.group, &owner.kind);
        if !kind.is_some_and(|kind| kind.namespaced) {
            return;
        }
        let reference = WorkloadRef {
            group: owner.group.clone(),
            kind: owner.kind.clone(),
            name: owner.name.clone(),
            uid: owner.uid.to_string(),
        };
        let has_owner =
            |name: &str| name != entry.namespace && self.client.api.workload(name, &reference).is_some();
        if self
            .client
            .caches
            .namespaces
            .all()
            .iter()
            .any(|namespace| has_owner(namespace.name()))
        {
            let message = format!(
                "ownerRef [{}/{}, namespace: {}, name: {}, uid: {}] does not exist in namespace {:?}",
                owner.api_version, owner.kind, entry.namespace, owner.name, owner.uid, entry.namespace
            );
            self.client
                .event(entry, Severity::Warning, "OwnerRefInvalidNamespace", message);
        }
    }

    async fn delete(&self, entry: &Entry, propagation: &'static str) -> Outcome {
        // The precondition protects an object that got another owner meanwhile.
        let options = DeleteOptions {
            uid: Some(entry.uid.to_string()),
            // Zero if an extension API server has resourceVersions that are not numbers.
            resource_version: (entry.revision > 0).then(|| entry.revision.to_string()),
            propagation: Some(propagation),
            grace_seconds: None,
        };
        let r = entry.kind.name();
        let namespace = &entry.namespace;
        let name = &entry.name;
        match self.client.api.delete(r, namespace, name, &options).await {
            Err(error) if error.code != 404 => Err(api_error("delete", r, namespace, name)(error)),
            _ => Ok(None),
        }
    }

    async fn drop_owners(&self, entry: &Entry, gone: &[Uid]) -> Outcome {
        self.edit(entry, |metadata| {
            let owners = metadata["ownerReferences"].as_array().into_iter().flatten();
            let gone: HashSet<&str> = gone.iter().map(Uid::as_str).collect();
            let kept = owners.filter(|o| !gone.contains(o["uid"].as_str().unwrap_or_default()));
            json!({"ownerReferences": kept.collect::<Vec<_>>()})
        })
        .await
    }

    async fn drop_finalizer(&self, entry: &Entry, finalizer: &str) -> Outcome {
        self.edit(entry, |metadata| {
            let finalizers = metadata["finalizers"].as_array().into_iter().flatten();
            json!({"finalizers": finalizers.filter(|f| *f != finalizer).collect::<Vec<_>>()})
        })
        .await
    }

    /// Patches the metadata of the live object.
    async fn edit(&self, entry: &Entry, change: impl FnOnce(&Value) -> Value) -> Outcome {
        let r = entry.kind.name();
        let namespace = entry.namespace.as_str();
        let name = entry.name.as_str();
        let live = match self.client.find(r, namespace, name).await? {
            Some(live) if live["metadata"]["uid"] == entry.uid.as_str() => live,
            _ => return Ok(None),
        };
        let mut changed = change(&live["metadata"]);
        changed["resourceVersion"] = live["metadata"]["resourceVersion"].clone();
        changed["uid"] = live["metadata"]["uid"].clone();
        let patch = json!({"metadata": changed});
        self.client.merge(r, namespace, name, &patch).await?;
        Ok(None)
    }
}

/// Whether Kubernetes can look the owner up: a built-in kind must be named in a served version, and a
/// namespaced owner needs the dependent's namespace.
fn can_resolve(owner: &graph::Owner, kind: &ResourceKind, dependent: &Entry) -> bool {
    let is_served = kind.is_custom
        || kind.is_aggregated
        || skiff_resources::find_kind(&owner.api_version, &owner.kind).is_some();
    is_served && (dependent.kind.namespaced || !kind.namespaced)
}
