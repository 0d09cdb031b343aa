//! DaemonSet: one pod on every node that its template fits.
//!
//! The controller chooses the nodes ([`placement`]) and ties each pod to one by node affinity; the scheduler
//! binds it.

mod backoff;
mod placement;
mod plan;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use k8s_openapi::{
    api::{
        apps::v1::{ControllerRevision, DaemonSet},
        core::v1::{Node, Pod, PodTemplateSpec},
    },
    apimachinery::pkg::apis::meta::v1::LabelSelector,
};
use parking_lot::Mutex;
use skiff_objects::PodFacts as _;

use crate::machinery::{
    self, Client, Key, Object, Outcome, Queue, Severity, Wait, Worker,
    history::{REVISION_LABEL, Revisioned},
    listen,
    replica::Replica,
};
use backoff::Backoff;
use placement::Placement;
use plan::{ObservedState, Slot};

/// A backoff, after the uid and generation of the set that it applies to.
type ScopedBackoff = (String, Option<i64>, Backoff);

pub struct Controller {
    client: Client,
    queue: Arc<Queue<Key>>,
    /// The backoff of each set.
    backoffs: Mutex<HashMap<Key, ScopedBackoff>>,
}

impl machinery::Controller for Controller {
    async fn run(&self, worker: &Worker) {
        let all = || self.client.caches.daemon_sets.keys();
        worker
            .process(&self.queue, 4, all, |key| self.reconcile(key))
            .await;
    }
}

impl Revisioned for DaemonSet {
    const HASH_LABEL: &'static str = REVISION_LABEL;

    fn selector(&self) -> &LabelSelector {
        &self.spec.selector
    }
    fn template(&self) -> &PodTemplateSpec {
        &self.spec.template
    }
    fn history_limit(&self) -> Option<i32> {
        self.spec.revision_history_limit
    }
    fn collision_count(&self) -> Option<i32> {
        self.status.as_ref()?.collision_count
    }
}

impl Controller {
    pub fn new(client: Client) -> Self {
        let queue = listen::revisioned::<DaemonSet>(&client.caches);
        listen::related::<Node>(&client.caches, &queue, |caches, old, new| {
            if old.zip(new).is_none_or(|(old, new)| affects_placement(old, new)) {
                caches.daemon_sets.keys()
            } else {
                Vec::new()
            }
        });
        Self {
            client,
            queue,
            backoffs: Mutex::default(),
        }
    }

    async fn reconcile(&self, key: Key) -> Outcome {
        let client = &self.client;
        let Some(set) = client.caches.daemon_sets.get_key(&key) else {
            self.backoffs.lock().remove(&key);
            return Ok(None);
        };
        let set = &*set;
        let pods = client.claim_selected(set, set.selector(), |_: &Pod| true).await?;
        self.queue.pace(&key, pods.len());
        let Some(history) = client.sync_history(&self.queue, set).await? else {
            return Ok(None);
        };
        let hash = hash_of(&history.latest);
        let prototype = placement::prototype(set, hash);
        let slots = self.slots(set, &prototype, pods);
        let mut observed = ObservedState { set, hash, slots };
        let stepped = if set.is_terminating() {
            Ok(None)
        } else {
            self.step(&observed, &prototype).await
        };

        observed.slots = self.slots(
            set,
            &prototype,
            client.caches.pods.owned_by(set.namespace(), set.uid()),
        );
        let mut new = set.clone();
        new.status = Some(plan::status(&observed, history.collision_count));
        let replicas: Vec<&Replica> = observed.slots.iter().flat_map(|slot| &slot.replicas).collect();
        let is_rolled_out = replicas.iter().all(|replica| replica.revision() == hash);
        let wait = if is_rolled_out {
            None
        } else {
            Wait::for_replicas(&replicas)
        };
        client.note_wait(&self.queue, &key, set, wait);
        let in_use =
            |revision: &ControllerRevision| replicas.iter().any(|r| r.revision() == hash_of(revision));
        client
            .finish_reconcile((set, &new), &history, in_use, &replicas, stepped)
            .await
    }

    /// Groups the pods by node. Pods that are bound to a deleted node are left to the pod garbage collector.
    fn slots(&self, set: &DaemonSet, prototype: &Pod, mut pods: Vec<Arc<Pod>>) -> Vec<Slot> {
        let caches = &self.client.caches;
        let now = self.client.now();
        pods.sort_by_cached_key(|pod| (pod.node_name().is_empty(), pod.created_at(), pod.key()));
        let mut by_node: BTreeMap<String, Vec<Replica>> = BTreeMap::new();
        for pod in pods {
            let node = placement::target_node(&pod).unwrap_or_default().to_owned();
            let replica = Replica::new(caches, pod, set.spec.min_ready_seconds, now);
            by_node.entry(node).or_default().push(replica);
        }
        let mut slots = Vec::new();
        for node in caches.nodes.all() {
            slots.push(Slot {
                node: node.name().to_owned(),
                placement: prototype
                    .spec
                    .as_ref()
                    .map_or(Placement::Remove, |spec| placement::placement(spec, &node)),
                replicas: by_node.remove(node.name()).unwrap_or_default(),
            });
        }
        for (node, mut replicas) in by_node {
            replicas.retain(|r| r.pod.node_name().is_empty());
            slots.push(Slot {
                node,
                placement: Placement::Remove,
                replicas,
            });
        }
        slots
    }

    /// Plans one step and carries it out.
    async fn step(&self, observed: &ObservedState<'_>, prototype: &Pod) -> Outcome {
        let client = &self.client;
        let set = observed.set;
        let now = self.client.now();
        let plan = self.with_backoff(set, |backoff| plan::plan(observed, backoff, now));
        for pod in plan.delete.iter().filter(|pod| pod.has_ended()) {
            let node = pod.node_name();
            self.with_backoff(set, |backoff| backoff.record(node, now));
            let (severity, reason, state, verb) = match pod.phase() {
                "Failed" => (Severity::Warning, "FailedDaemonPod", "failed", "kill"),
                _ => (Severity::Normal, "SucceededDaemonPod", "succeeded", "delete"),
            };
            let key = pod.key();
            let text = format!("Found {state} daemon pod {key} on node {node}, will try to {verb} it");
            client.event(set, severity, reason, text);
        }
        let deleted = client.delete_pods(set, &plan.delete).await;
        let pods: Vec<Pod> = plan
            .create
            .iter()
            .map(|node| placement::for_node(prototype, node))
            .collect();
        let created = client.create_pods(set, pods.iter().collect()).await;
        created.into_result().and(deleted).map(|()| plan.again)
    }

    /// Calls `f` with the set's backoff. A change of the spec resets it, since it may fix the failures.
    fn with_backoff<T>(&self, set: &DaemonSet, f: impl FnOnce(&mut Backoff) -> T) -> T {
        let mut backoffs = self.backoffs.lock();
        let entry = backoffs.entry(set.key()).or_default();
        if (entry.0.as_str(), entry.1) != (set.uid(), set.metadata.generation) {
            *entry = (set.uid().to_owned(), set.metadata.generation, Backoff::default());
        }
        f(&mut entry.2)
    }
}

/// The value of the revision label on the pods of a revision.
fn hash_of(revision: &ControllerRevision) -> &str {
    revision.labels().get(REVISION_LABEL).map_or("", String::as_str)
}

fn affects_placement(old: &Node, new: &Node) -> bool {
    let taints = |node: &Node| node.spec.as_ref().and_then(|spec| spec.taints.clone());
    old.labels() != new.labels() || taints(old) != taints(new)
}
