//! The scheduler's state, and how changes and decisions move pods through it.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use futures::FutureExt as _;
use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use skiff_objects::PodFacts as _;
use tokio::{task::JoinSet, time::Instant};
use tracing::Instrument as _;

use super::{
    Changes, NAME,
    bind::{BindOutcome, ReservationOutcome},
    choose::Refusal,
    nominations::{Nominations, recorded_node},
    pending::PendingPods,
    report::{Report, ReportOutcome, Reporter},
    reservations::Reservations,
    snapshot::{Snapshot, priority},
};
use crate::machinery::{Client, Key, Object, Severity};

/// The result of a background write.
pub enum WriteOutcome {
    Bound(BindOutcome),
    Reserved(ReservationOutcome),
    Reported(ReportOutcome),
}

/// A pod that is counted on a node before the cache shows its binding.
pub struct AssumedPod {
    pub node: String,
    /// Failed attempts before this one.
    pub attempts: u32,
}

/// All state of the scheduler's task.
pub struct Work {
    pub client: Client,
    pub snapshot: Snapshot,
    pub pending: PendingPods,
    /// By uid.
    pub assumed: HashMap<String, AssumedPod>,
    pub nominations: Nominations,
    pub reservations: Reservations,
    /// UIDs of preemption victims that are still on their nodes.
    pub evicted: HashSet<String>,
    /// The pods and their nodes for the next calls of `bind`. Each namespace has its own batch, because a
    /// call waits for the webhooks of all its pods.
    pub batches: HashMap<String, Vec<(Arc<Pod>, String)>>,
    pub tasks: JoinSet<WriteOutcome>,
    /// The last node that the previous search looked at.
    pub cursor: Mutex<String>,
    reporter: Reporter,
}

impl Work {
    /// Creates the state of an empty cluster.
    pub fn new(client: Client) -> Self {
        Self {
            reporter: Reporter::new(client.clone()),
            client,
            snapshot: Snapshot::default(),
            pending: PendingPods::default(),
            assumed: HashMap::new(),
            nominations: Nominations::default(),
            reservations: Reservations::default(),
            evicted: HashSet::new(),
            batches: HashMap::new(),
            tasks: JoinSet::new(),
            cursor: Mutex::default(),
        }
    }

    /// Brings the state in line with the caches, and wakes the pending pods that may fit now.
    pub fn apply_changes(&mut self, changes: Changes) {
        let now = Instant::now();
        let mut may_fit = false;
        for name in &changes.nodes {
            match self.client.caches.nodes.get("", name) {
                Some(node) => may_fit |= self.snapshot.set_node(node),
                None => {
                    self.snapshot.remove_node(name);
                    self.activate_nominated(name, now);
                }
            }
        }
        for (uid, key) in &changes.pods {
            may_fit |= self.apply_pod_change(uid, key, now);
        }
        if may_fit {
            self.pending.wake();
        }
        let storage_changed = changes.storage || !changes.claims.is_empty();
        if storage_changed {
            self.pending
                .activate_for_storage(&changes.claims, changes.storage, now);
        }
        self.check_reservations(storage_changed || !changes.nodes.is_empty(), now);
    }

    /// Returns whether room became free.
    fn apply_pod_change(&mut self, uid: &str, key: &Key, now: Instant) -> bool {
        let pod = self.current(uid, key).filter(|pod| !pod.has_ended());
        match pod {
            Some(pod) if !pod.node_name().is_empty() => {
                let node = pod.node_name();
                // If another client has bound the pod to a different node, the room that was assumed becomes
                // free.
                let moved = self.assumed.remove(uid).is_some_and(|ours| ours.node != node);
                self.reservations.remove(uid);
                self.place(&pod, node, now) || moved
            }
            Some(pod) if is_ours(&pod) => {
                if !self.assumed.contains_key(uid) {
                    let node = match self.pending.attempts(uid) {
                        Some(_) => self.nominations.node_of(uid),
                        None => recorded_node(&pod),
                    };
                    if let Some(node) = node.map(str::to_owned) {
                        self.nominations.set(&pod, &node);
                    }
                    self.pending.offer(pod, now);
                }
                false
            }
            _ => self.forget(uid, now),
        }
    }

    /// Returns the cached pod with this UID.
    pub fn current(&self, uid: &str, key: &Key) -> Option<Arc<Pod>> {
        self.client
            .caches
            .pods
            .get_key(key)
            .filter(|pod| pod.uid() == uid)
    }

    /// Drops all that a pod holds. Returns whether that was any room.
    pub fn forget(&mut self, uid: &str, now: Instant) -> bool {
        self.pending.remove(uid);
        self.assumed.remove(uid);
        self.reservations.remove(uid);
        self.evicted.remove(uid);
        let placed = self.snapshot.remove(uid);
        let nominated = self.nominations.remove(uid);
        let Some(node) = placed.or(nominated) else {
            return false;
        };
        self.activate_nominated(&node, now);
        true
    }

    /// Counts a pod on a node. Others may have waited for it. Returns whether room became free.
    fn place(&mut self, pod: &Arc<Pod>, node: &str, now: Instant) -> bool {
        self.pending.remove(pod.uid());
        let nominated = self.nominations.remove(pod.uid());
        let placement = self.snapshot.place(pod, node);
        if placement.is_new {
            self.pending.wake_for_prerequisite(pod);
        }
        if placement.has_shrunk {
            self.activate_nominated(node, now);
        }
        placement.has_shrunk || nominated.is_some_and(|nominated| nominated != node)
    }

    fn activate_nominated(&mut self, node: &str, now: Instant) {
        for (uid, _) in self.nominations.on(node) {
            self.pending.activate(uid, now);
        }
    }

    /// Tries the pods that are due, the highest priority first. Once the pods of a namespace have taken the
    /// time `slice`, its other pods wait for the next pass, so that a flood does not delay the pods that
    /// arrive meanwhile.
    pub fn place_due(&mut self, slice: Duration) {
        let now = Instant::now();
        let mut spent: HashMap<&str, Duration> = HashMap::new();
        let due = self.pending.due(now);
        for pod in &due {
            let namespace = pod.namespace();
            if spent.get(namespace).is_some_and(|spent| *spent >= slice) {
                self.pending.defer(pod.uid(), now);
                continue;
            }
            let began = Instant::now();
            let pod = Arc::clone(pod);
            let _attempt = super::span(&pod).entered();
            match self.choose(&pod) {
                Ok(choice) => {
                    let assumed = AssumedPod {
                        node: choice.node.clone(),
                        attempts: self.pending.attempts(pod.uid()).unwrap_or(0),
                    };
                    self.assumed.insert(pod.uid().to_owned(), assumed);
                    if self.place(&pod, &choice.node, now) {
                        self.pending.wake();
                    }
                    self.start_binding(pod, choice, now);
                }
                Err(refusal) => self.park(pod, refusal, now),
            }
            *spent.entry(namespace).or_default() += began.elapsed();
        }
        self.flush_batches();
    }

    fn park(&mut self, pod: Arc<Pod>, refusal: Refusal, now: Instant) {
        let previous = self.nominations.remove(pod.uid());
        if previous.is_some() && previous != refusal.nominated {
            self.pending.wake();
        }
        if let Some(node) = &refusal.nominated {
            if previous != refusal.nominated || !refusal.victims.is_empty() {
                self.displace_nominated(node, priority(&pod), now);
            }
            self.nominations.set(&pod, node);
        }
        self.explain_missing_devices(&pod, &refusal.lacking_resources);
        self.pending.park(pod.uid(), refusal.awaits_storage, now);
        let mut victims = Vec::new();
        for victim in refusal.victims {
            if self.reservations.remove(victim.uid()).is_some() {
                // It has only been waiting for its volumes, so it goes back to the queue.
                self.unassume(&victim, now);
            } else {
                self.evicted.insert(victim.uid().to_owned());
                victims.push(victim);
            }
        }
        self.fail(Report {
            pod,
            reason: "Unschedulable",
            message: refusal.message,
            nominated: refusal.nominated,
            victims,
        });
    }

    /// Ends a node's nominations below a priority, since their room may now be taken. The pods' next attempt
    /// corrects their status.
    fn displace_nominated(&mut self, node: &str, priority: i32, now: Instant) {
        let lower = self
            .nominations
            .on(node)
            .filter(|(_, pod)| pod.priority < priority);
        for uid in lower.map(|(uid, _)| uid.clone()).collect::<Vec<_>>() {
            self.nominations.remove(&uid);
            self.pending.activate(&uid, now);
        }
    }

    /// Reports in the pod's status and in an event why it is pending.
    pub fn fail(&mut self, report: Report) {
        let message = report.message.clone();
        self.client
            .event(&*report.pod, Severity::Warning, "FailedScheduling", message);
        self.submit(report);
    }

    fn submit(&mut self, report: Report) {
        let pod = report.pod.clone();
        if let Some(task) = self.reporter.submit(report) {
            self.tasks
                .spawn(task.map(WriteOutcome::Reported).instrument(super::span(&pod)));
        }
    }

    /// Applies the result of a background write.
    pub fn finish(&mut self, done: WriteOutcome) {
        match done {
            WriteOutcome::Bound(bound) => self.finish_binding(bound),
            WriteOutcome::Reserved(reserved) => self.finish_reservation(reserved),
            WriteOutcome::Reported(ReportOutcome { uid, spared }) => {
                if !spared.is_empty() {
                    self.evicted.retain(|victim| !spared.contains(victim));
                    self.pending.wake();
                }
                if let Some(next) = self.reporter.finish(&uid) {
                    self.submit(next);
                }
            }
        }
    }

    /// Returns when a pending pod is due or a reservation times out.
    pub fn next_deadline(&self) -> Option<Instant> {
        let deadlines = self.reservations.iter().map(|reservation| reservation.deadline);
        deadlines.chain(self.pending.next()).min()
    }
}

/// Whether this scheduler is to place the pod.
pub fn is_ours(pod: &Pod) -> bool {
    let Some(spec) = &pod.spec else { return false };
    let gated = spec.scheduling_gates.as_ref().is_some_and(|g| !g.is_empty());
    let scheduler = spec
        .scheduler_name
        .as_deref()
        .filter(|n| !n.is_empty())
        .unwrap_or(NAME);
    scheduler == NAME && !gated && !pod.is_terminating()
}
