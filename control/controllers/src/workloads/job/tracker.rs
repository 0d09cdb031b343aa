//! An index of the pods that a reconcile has to read.
//!
//! Finished pods stay until their Job is deleted. Reading them all on every change would make a large Job
//! quadratic, so a pod leaves the index once it is finished and counted. After a leader change the listeners
//! rebuild it from the initial list.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
    time::Duration,
};

use k8s_openapi::{
    Resource as _,
    api::{
        batch::v1::{Job, JobSpec},
        core::v1::Pod,
    },
};
use parking_lot::Mutex;
use skiff_objects::PodFacts as _;
use tokio::time::Instant;

use super::{backoff::Streak, pod};
use crate::machinery::{Key, Object, cache::Cache};

/// The time for which successes gather after a count. Kubernetes' controller gathers all changes of pods for
/// a second.
const COUNT_INTERVAL: Duration = Duration::from_millis(500);

/// The index, by the name of the Job. An entry outlives its Job until the pods have lost their finalizers.
#[derive(Default)]
pub struct Tracker(Mutex<HashMap<Key, Entry>>);

#[derive(Default)]
struct Entry {
    pods: BTreeSet<String>,
    /// The Job that `streak` and `counted_at` belong to.
    uid: String,
    streak: Streak,
    /// When pods were last counted.
    counted_at: Option<Instant>,
}

impl Tracker {
    /// Adds a pod that has changed, if a Job controls it.
    ///
    /// The controller also adds the pods it creates or adopts: a listener on another thread can run later
    /// than the next reconcile.
    pub fn add(&self, pod: &Pod) {
        if let Some(job) = job_of(pod) {
            self.0
                .lock()
                .entry(job)
                .or_default()
                .pods
                .insert(pod.name().into());
        }
    }

    /// The Jobs that have an entry.
    pub fn jobs(&self) -> Vec<Key> {
        self.0.lock().keys().cloned().collect()
    }

    /// The pods of a Job that are unfinished, have the finalizer, or have changed since the last call.
    pub fn pods(&self, job: &Key, cache: &Cache<Pod>) -> Vec<Arc<Pod>> {
        let mut found = Vec::new();
        if let Some(entry) = self.0.lock().get_mut(job) {
            entry.pods.retain(|name| {
                let pod = cache.get(&job.namespace, name);
                let pod = pod.filter(|pod| job_of(pod).as_ref() == Some(job));
                found.extend(pod.clone());
                pod.is_some_and(|pod| pod::is_tracked(&pod) || !pod.has_ended())
            });
        }
        found
    }

    /// Records the finished ones among `pods`, and returns the Job's failures since its last success.
    pub fn streak(&self, job: &Job, spec: &JobSpec, pods: &[Arc<Pod>]) -> Streak {
        let mut entries = self.0.lock();
        let entry = entries.entry(job.key()).or_default();
        if entry.uid != job.uid() {
            entry.uid = job.uid().into();
            entry.streak = Streak::default();
            entry.counted_at = None;
        }
        pods.iter().for_each(|pod| entry.streak.record(spec, pod));
        entry.streak.clone()
    }

    /// Records that finished pods of a Job have just been counted.
    pub fn note_count(&self, job: &Job) {
        if let Some(entry) = self.0.lock().get_mut(&job.key()) {
            entry.counted_at = Some(Instant::now());
        }
    }

    /// Returns the time until a Job's successes are counted again, or `None` if that is due.
    pub fn until_next_count(&self, job: &Job) -> Option<Duration> {
        let elapsed = self.0.lock().get(&job.key())?.counted_at?.elapsed();
        COUNT_INTERVAL.checked_sub(elapsed).filter(|left| !left.is_zero())
    }

    /// Drops the entry of a finished or deleted Job, unless it still has pods.
    pub fn forget_if_idle(&self, job: &Key) {
        let mut entries = self.0.lock();
        if entries.get(job).is_some_and(|entry| entry.pods.is_empty()) {
            entries.remove(job);
        }
    }
}

fn job_of(pod: &Pod) -> Option<Key> {
    let owner = pod.controller()?;
    (owner.kind == Job::KIND && owner.api_version == Job::API_VERSION)
        .then(|| Key::new(pod.namespace(), &owner.name))
}
