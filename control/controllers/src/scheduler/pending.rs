//! Pods that wait for a node.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use k8s_openapi::api::core::v1::Pod;
use tokio::time::Instant;

use super::{prerequisites, snapshot::priority};
use crate::{
    machinery::{Key, Object},
    storage::volume::matching::claim_keys,
};

const BACKOFF_START: Duration = Duration::from_secs(1);
const BACKOFF_CAP: Duration = Duration::from_secs(10);
/// A pod that does not fit is tried again after this time even if nothing seems to have changed.
const RETRY: Duration = Duration::from_secs(60);

struct WaitingPod {
    pod: Arc<Pod>,
    attempts: u32,
    /// The end of the pod's backoff.
    back_off: Instant,
    /// If set, the pod is retried only after a change, or at this time.
    parked_until: Option<Instant>,
    arrival: u64,
    /// The time at which a pass first skipped the pod since its last attempt.
    deferred: Option<Instant>,
    /// Whether a new or changed volume or StorageClass may let it fit.
    awaits_storage: bool,
}

/// All pending pods, by UID.
#[derive(Default)]
pub struct PendingPods {
    pods: HashMap<String, WaitingPod>,
    arrivals: u64,
    /// The parked pods that may fit once others are placed, by [`prerequisites::key`]. The pods of one
    /// controller share a key, so a placement checks few of them.
    by_prerequisite: HashMap<String, HashSet<String>>,
}

impl PendingPods {
    /// Adds or updates a pod. One whose spec or labels changed may be tried at once.
    pub fn offer(&mut self, pod: Arc<Pod>, now: Instant) {
        if let Some(known) = self.pods.get_mut(pod.uid()) {
            let same = known.pod.spec == pod.spec && known.pod.labels() == pod.labels();
            known.pod = pod;
            if !same {
                known.parked_until = None;
                known.back_off = now;
                known.attempts = 0;
            }
            return;
        }
        self.arrivals += 1;
        let waiting = WaitingPod {
            attempts: 0,
            back_off: now,
            parked_until: None,
            arrival: self.arrivals,
            deferred: None,
            awaits_storage: false,
            pod: pod.clone(),
        };
        self.pods.insert(pod.uid().to_owned(), waiting);
    }

    /// Takes back a pod whose binding failed after `attempts` earlier failures. It is tried again after the
    /// back-off.
    pub fn requeue(&mut self, pod: &Arc<Pod>, attempts: u32, now: Instant) {
        self.offer(pod.clone(), now);
        if let Some(waiting) = self.pods.get_mut(pod.uid()) {
            waiting.attempts = attempts;
        }
        self.delay(pod.uid(), now);
    }

    /// Counts a pod's failed attempts. `None`: it is not pending.
    pub fn attempts(&self, uid: &str) -> Option<u32> {
        self.pods.get(uid).map(|waiting| waiting.attempts)
    }

    /// Makes a pod due now, whatever its back-off.
    pub fn activate(&mut self, uid: &str, now: Instant) {
        if let Some(waiting) = self.pods.get_mut(uid) {
            waiting.activate(now);
        }
    }

    /// Makes the users of these claims due now; with `storage_changed`, also the pods that lack a volume or
    /// class.
    pub fn activate_for_storage(&mut self, claims: &HashSet<Key>, storage_changed: bool, now: Instant) {
        for waiting in self.pods.values_mut() {
            let uses_one =
                !claims.is_empty() && claim_keys(&waiting.pod).iter().any(|key| claims.contains(key));
            if uses_one || (storage_changed && waiting.awaits_storage) {
                waiting.activate(now);
            }
        }
    }

    /// Removes a pod that is no longer pending.
    pub fn remove(&mut self, uid: &str) {
        let prerequisite = self.pods.remove(uid).and_then(|w| prerequisites::key(&w.pod));
        if let Some(prerequisite) = prerequisite
            && let Some(uids) = self.by_prerequisite.get_mut(&prerequisite)
        {
            uids.remove(uid);
            if uids.is_empty() {
                self.by_prerequisite.remove(&prerequisite);
            }
        }
    }

    /// Unparks the pods after a change that may let them fit.
    pub fn wake(&mut self) {
        self.pods.values_mut().for_each(|w| w.parked_until = None);
    }

    /// Unparks the pods that may have waited for `placed`.
    pub fn wake_for_prerequisite(&mut self, placed: &Pod) {
        let pods = &mut self.pods;
        self.by_prerequisite.retain(|_, uids| {
            let one = uids.iter().next().and_then(|uid| pods.get(uid));
            if one.is_some_and(|one| !prerequisites::includes(&one.pod, placed)) {
                return true;
            }
            for uid in uids.iter() {
                if let Some(waiting) = pods.get_mut(uid) {
                    waiting.parked_until = None;
                }
            }
            false
        });
    }

    /// Records that a pass has skipped a pod that is due. The next pass takes it before the pods of its
    /// priority that were tried.
    pub fn defer(&mut self, uid: &str, now: Instant) {
        if let Some(waiting) = self.pods.get_mut(uid) {
            waiting.deferred.get_or_insert(now);
        }
    }

    /// The pods to try now: by priority, then those that were deferred, then in order of arrival.
    pub fn due(&self, now: Instant) -> Vec<Arc<Pod>> {
        let mut due = BTreeMap::new();
        for waiting in self.pods.values().filter(|w| w.when() <= now) {
            let since = waiting.deferred.unwrap_or(now);
            due.insert(
                (std::cmp::Reverse(priority(&waiting.pod)), since, waiting.arrival),
                waiting.pod.clone(),
            );
        }
        due.into_values().collect()
    }

    /// When the next pod is due.
    pub fn next(&self) -> Option<Instant> {
        self.pods.values().map(WaitingPod::when).min()
    }

    /// Parks an unschedulable pod until a change, and doubles its backoff.
    pub fn park(&mut self, uid: &str, awaits_storage: bool, now: Instant) {
        self.delay(uid, now);
        if let Some(waiting) = self.pods.get_mut(uid) {
            waiting.parked_until = Some(now + RETRY);
            waiting.awaits_storage = awaits_storage;
            if let Some(prerequisite) = prerequisites::key(&waiting.pod) {
                self.by_prerequisite
                    .entry(prerequisite)
                    .or_default()
                    .insert(uid.to_owned());
            }
        }
    }

    /// Starts the pod's next back-off.
    fn delay(&mut self, uid: &str, now: Instant) {
        if let Some(waiting) = self.pods.get_mut(uid) {
            let delay = skiff_support::backoff::delay(BACKOFF_START, BACKOFF_CAP, waiting.attempts);
            waiting.attempts += 1;
            waiting.deferred = None;
            waiting.back_off = now + delay;
        }
    }
}

impl WaitingPod {
    fn activate(&mut self, now: Instant) {
        self.parked_until = None;
        self.back_off = now;
    }

    fn when(&self) -> Instant {
        self.parked_until
            .map_or(self.back_off, |until| until.max(self.back_off))
    }
}
