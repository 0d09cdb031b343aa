//! The leader's memory of each Service, and the listeners that queue work. Losing the memory only postpones
//! sleep.

use std::{collections::HashMap, fmt, sync::Arc, time::Duration};

use k8s_openapi::api::{
    apps::v1::{Deployment, ReplicaSet, StatefulSet},
    core::v1::{PersistentVolume, Pod, ReplicationController, Service},
};
use parking_lot::Mutex;
use skiff_objects::Conditions as _;
use skiff_protocol::sleep::{Reason, SAVED_REPLICAS};
use skiff_sleep_plan::RECORD;
use tokio::time::Instant;

use super::{claims, service};
use crate::machinery::{Cached, Caches, Key, Object, Queue, Scalable, selector::Labels};

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Work {
    Service(Key),
    /// Restore the workloads that have lost their Service, in this namespace or (empty) in all.
    Abandoned(String),
}

impl crate::machinery::queue::QueueKey for Work {
    fn tenant(&self) -> &str {
        match self {
            Self::Service(key) => &key.namespace,
            Self::Abandoned(namespace) => namespace,
        }
    }
}

impl fmt::Display for Work {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Service(key) => key.fmt(f),
            Self::Abandoned(namespace) => write!(f, "{namespace}/*"),
        }
    }
}

#[derive(Clone)]
pub struct SleepState {
    pub reason: Option<Reason>,
    /// The time of the last change of `reason`.
    pub entered: Instant,
    /// The time of the last change of the Service's pods or settings. The idle time counts from then at the
    /// earliest.
    pub changed: Instant,
    /// The time of the next attempt, after one that failed.
    pub retry: Option<Instant>,
    pub blocker: Option<String>,
    /// Whether an attempt is in progress, perhaps under another Service's key.
    pub is_claimed: bool,
    /// The labels of the pods in the Service's record.
    labels: Vec<Vec<(String, String)>>,
}

impl SleepState {
    fn new() -> Self {
        let now = Instant::now();
        Self {
            reason: None,
            entered: now,
            changed: now,
            retry: None,
            blocker: None,
            is_claimed: false,
            labels: Vec::new(),
        }
    }

    fn restart_idle_time(&mut self) {
        self.changed = Instant::now();
        self.retry = None;
        self.blocker = None;
    }
}

#[derive(Default)]
pub struct Tracker {
    pub queue: Queue<Work>,
    services: Mutex<HashMap<Key, SleepState>>,
}

/// Keeps other reconciles away from the Services of an attempt, and queues them when it is dropped.
pub struct Claim<'a>(&'a Tracker, Vec<(Key, Duration)>);

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        for (key, _) in &self.1 {
            self.0.update(key, |memory| memory.is_claimed = false);
        }
    }
}

impl Tracker {
    pub fn listening(caches: &Arc<Caches>) -> Arc<Self> {
        let tracker = Arc::new(Self::default());
        tracker.listen(caches, Self::service_changed);
        tracker.listen(caches, Self::pod_changed);
        tracker.listen(caches, Self::volume_changed);
        tracker.listen::<Deployment>(caches, Self::workload_changed);
        tracker.listen::<StatefulSet>(caches, Self::workload_changed);
        tracker.listen::<ReplicaSet>(caches, Self::workload_changed);
        tracker.listen::<ReplicationController>(caches, Self::workload_changed);
        tracker
    }

    pub fn keys(&self) -> Vec<Key> {
        self.services.lock().keys().cloned().collect()
    }

    fn is_empty(&self) -> bool {
        self.services.lock().is_empty()
    }

    pub fn get(&self, key: &Key) -> Option<SleepState> {
        self.services.lock().get(key).cloned()
    }

    /// Changes the memory of a tracked Service, and queues it.
    pub fn update(&self, key: &Key, change: impl FnOnce(&mut SleepState)) {
        match self.services.lock().get_mut(key) {
            Some(memory) => change(memory),
            None => return,
        }
        self.queue.add(Work::Service(key.clone()));
    }

    /// Claims Services that have been unchanged for their idle times, or returns the time to wait.
    pub fn claim(&self, members: Vec<(Key, Duration)>) -> Result<Claim<'_>, Duration> {
        let mut services = self.services.lock();
        for (key, sleep_after) in &members {
            let memory = services
                .get(key)
                .filter(|memory| !memory.is_claimed)
                .ok_or(Duration::ZERO)?;
            let left = sleep_after.saturating_sub(memory.changed.elapsed());
            if !left.is_zero() {
                return Err(left);
            }
        }
        for (key, _) in &members {
            services
                .entry(key.clone())
                .and_modify(|memory| memory.is_claimed = true);
        }
        Ok(Claim(self, members))
    }

    fn listen<T: Cached>(
        self: &Arc<Self>,
        caches: &Arc<Caches>,
        changed: fn(&Self, &Caches, Option<&T>, Option<&T>),
    ) {
        let tracker = self.clone();
        caches.listen::<T>(move |caches, old, new| {
            changed(&tracker, caches, old.map(Arc::as_ref), new.map(Arc::as_ref));
        });
    }

    fn service_changed(&self, caches: &Caches, old: Option<&Service>, new: Option<&Service>) {
        let Some(key) = new.or(old).map(Object::key) else {
            return;
        };
        let has_record = |service: Option<&Service>| {
            service.is_some_and(|service| service.annotations().contains_key(RECORD))
        };
        let [before, after] = [old, new].map(|service| service.and_then(service::reason));
        if has_record(old) && !has_record(new) && after != Some(Reason::Awake) {
            self.queue.add(Work::Abandoned(key.namespace.clone()));
        }
        let mut services = self.services.lock();
        let [old_selector, selector] = [old, new].map(|service| service.and_then(service::selector));
        if selector != old_selector
            && !has_record(new)
            && let Some(selector) = selector
        {
            let is_selected = |labels: &Vec<(String, String)>| {
                selector
                    .iter()
                    .all(|wanted| labels.iter().any(|(key, value)| (key, value) == wanted))
            };
            let shared = services.iter().filter(|(other, memory)| {
                other.namespace == key.namespace && memory.labels.iter().any(is_selected)
            });
            shared.for_each(|(other, _)| self.queue.add(Work::Service(other.clone())));
        }
        // The cached Service decides, because the listeners of a write and of the watch can run in either
        // order.
        let Some(current) = caches
            .services
            .get_key(&key)
            .filter(|current| service::is_involved(current))
        else {
            services.remove(&key);
            return;
        };
        let memory = services.entry(key.clone()).or_insert_with(SleepState::new);
        let recorded = service::record(&current).unwrap_or_default().pods;
        memory.labels = recorded
            .into_iter()
            .map(|pod| pod.labels.into_iter().collect())
            .collect();
        if memory.reason != service::reason(&current) {
            memory.reason = service::reason(&current);
            memory.entered = Instant::now();
        }
        if before == Some(Reason::Waking)
            || selector != old_selector
            || old.map(service::settings) != new.map(service::settings)
        {
            memory.restart_idle_time();
        }
        self.queue.add(Work::Service(key));
    }

    fn pod_changed(&self, caches: &Caches, old: Option<&Pod>, new: Option<&Pod>) {
        let [before, after] =
            [old, new].map(|pod| pod.filter(|pod| service::is_live(pod)).map(Pod::is_ready));
        let relabelled = old.filter(|old| new.is_none_or(|new| new.labels() != old.labels()));
        for pod in relabelled.into_iter().chain(new) {
            self.update_selecting(caches, pod.namespace(), pod.labels(), |memory| {
                if before != after {
                    memory.restart_idle_time();
                }
            });
        }
    }

    fn workload_changed<T: Scalable>(&self, caches: &Caches, old: Option<&T>, new: Option<&T>) {
        let Some(workload) = new.or(old) else { return };
        // A workload can have saved replicas without a sleeping Service, for example from a manifest that was
        // exported during sleep.
        let is_saved = |workload: &T| workload.annotations().contains_key(SAVED_REPLICAS);
        let is_recorded = |labels| service::has_record_for(caches, workload.namespace(), labels);
        if is_saved(workload)
            && old.is_none_or(|old| !is_saved(old) && !workload.pod_labels().is_some_and(is_recorded))
        {
            self.queue.add(Work::Abandoned(workload.namespace().into()));
        }
        if let Some(labels) = workload.pod_labels() {
            self.update_selecting(caches, workload.namespace(), labels, |_| {});
        }
    }

    fn update_selecting(
        &self,
        caches: &Caches,
        namespace: &str,
        labels: &Labels,
        change: impl Fn(&mut SleepState),
    ) {
        if self.is_empty() {
            return;
        }
        for service in service::selecting(caches, namespace, labels) {
            self.update(&service.key(), &change);
        }
    }

    fn volume_changed(&self, _: &Caches, old: Option<&PersistentVolume>, new: Option<&PersistentVolume>) {
        if !self.is_empty() && new.is_some_and(claims::is_mobile) && !old.is_some_and(claims::is_mobile) {
            let namespace =
                new.and_then(|volume| volume.spec.as_ref()?.claim_ref.as_ref()?.namespace.as_ref());
            for key in self
                .keys()
                .into_iter()
                .filter(|key| Some(&key.namespace) == namespace)
            {
                self.queue.add(Work::Service(key));
            }
        }
    }
}
