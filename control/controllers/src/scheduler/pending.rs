//! Pods that wait for a node.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use k8s_openapi::api::core::v1::Pod;
use tokio::time::Instant;

use super::{company, snapshot::priority};
use crate::{
    machinery::{Key, Object},
    storage::volume::matching::claim_keys,
};

const BACKOFF_START: Duration = Duration::from_secs(1);
const BACKOFF_CAP: Duration = Duration::from_secs(10);
/// A pod that does not fit is tried again after this time even if nothing seems to have changed.
const RETRY: Duration = Duration::from_secs(60);

/// A waiting pod.
struct Waiting {
    pod: Arc<Pod>,
    attempts: u32,
    /// Not before.
    back_off: Instant,
    /// Only after a change, or at this time.
    parked_until: Option<Instant>,
    arrival: u64,
    /// Whether a new or changed volume or StorageClass may let it fit.
    awaits_storage: bool,
}

/// All of them, by uid.
#[derive(Default)]
pub struct Pending {
    pods: HashMap<String, Waiting>,
    arrivals: u64,
    /// Parked pods that may fit once others are there, by what these must be: the same for the pods of one controller, so that
    /// a placement looks at few of them.
    lonely: HashMap<String, HashSet<String>>,
}

impl Pending {
    /// Takes in a pod; one whose spec or labels changed may be tried at once.
    pub fn offer(&mut self, pod: Arc<Pod>, now: Instant) {
        if let Some(known) = self.pods.get_mut(pod.uid()) {
            let same = known.pod.spec == pod.spec && known.pod.labels() == pod.labels();
            known.pod = pod;
            if !same {
                (known.parked_until, known.back_off, known.attempts) = (None, now, 0);
            }
            return;
        }
        self.arrivals += 1;
        let waiting = Waiting {
            attempts: 0,
            back_off: now,
            parked_until: None,
            arrival: self.arrivals,
            awaits_storage: false,
            pod: pod.clone(),
        };
        self.pods.insert(pod.uid().to_owned(), waiting);
    }

    /// Takes back a pod whose binding failed after `attempts` earlier failures. It is tried again after the back-off.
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

    /// Makes the users of these claims due now; with `storage_changed`, also the pods that lack a volume or class.
    pub fn activate_for_storage(&mut self, claims: &HashSet<Key>, storage_changed: bool, now: Instant) {
        for waiting in self.pods.values_mut() {
            let uses_one =
                !claims.is_empty() && claim_keys(&waiting.pod).iter().any(|key| claims.contains(key));
            if uses_one || (storage_changed && waiting.awaits_storage) {
                waiting.activate(now);
            }
        }
    }

    /// No longer waits.
    pub fn remove(&mut self, uid: &str) {
        let company = self.pods.remove(uid).and_then(|w| company::name(&w.pod));
        if let Some(company) = company
            && let Some(lonely) = self.lonely.get_mut(&company)
        {
            lonely.remove(uid);
            if lonely.is_empty() {
                self.lonely.remove(&company);
            }
        }
    }

    /// Something changed that may let a parked pod fit.
    pub fn wake(&mut self) {
        self.pods.values_mut().for_each(|w| w.parked_until = None);
    }

    /// A pod was placed, which parked ones may have waited for.
    pub fn wake_company(&mut self, placed: &Pod) {
        let pods = &mut self.pods;
        self.lonely.retain(|_, lonely| {
            let one = lonely.iter().next().and_then(|uid| pods.get(uid));
            if one.is_some_and(|one| !company::includes(&one.pod, placed)) {
                return true;
            }
            for uid in lonely.iter() {
                if let Some(waiting) = pods.get_mut(uid) {
                    waiting.parked_until = None;
                }
            }
            false
        });
    }

    /// The pods to try now: by priority, then in order of arrival.
    pub fn due(&self, now: Instant) -> Vec<Arc<Pod>> {
        let mut due = BTreeMap::new();
        for waiting in self.pods.values().filter(|w| w.when() <= now) {
            due.insert(
                (std::cmp::Reverse(priority(&waiting.pod)), waiting.arrival),
                waiting.pod.clone(),
            );
        }
        due.into_values().collect()
    }

    /// When the next pod is due.
    pub fn next(&self) -> Option<Instant> {
        self.pods.values().map(Waiting::when).min()
    }

    /// The pod does not fit anywhere: it waits for a change, and its back-off doubles.
    pub fn park(&mut self, uid: &str, awaits_storage: bool, now: Instant) {
        self.delay(uid, now);
        if let Some(waiting) = self.pods.get_mut(uid) {
            waiting.parked_until = Some(now + RETRY);
            waiting.awaits_storage = awaits_storage;
            if let Some(company) = company::name(&waiting.pod) {
                self.lonely.entry(company).or_default().insert(uid.to_owned());
            }
        }
    }

    /// Starts the pod's next back-off.
    fn delay(&mut self, uid: &str, now: Instant) {
        if let Some(waiting) = self.pods.get_mut(uid) {
            let delay = skiff_backoff::delay(BACKOFF_START, BACKOFF_CAP, waiting.attempts);
            waiting.attempts += 1;
            waiting.back_off = now + delay;
        }
    }
}

impl Waiting {
    fn activate(&mut self, now: Instant) {
        (self.parked_until, self.back_off) = (None, now);
    }

    fn when(&self) -> Instant {
        self.parked_until
            .map_or(self.back_off, |until| until.max(self.back_off))
    }
}
