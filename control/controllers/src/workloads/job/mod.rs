//! Job: runs pods until enough have succeeded, and counts each finished pod exactly once.
//!
//! Every pod is created with the tracking finalizer, so it cannot disappear before it is counted. Counting
//! takes three writes, and a new leader can continue after any of them:
//!
//! 1. The uid of the finished pod is added to `status.uncountedTerminatedPods`.
//! 2. The finalizer is removed.
//! 3. Once the cache shows the pod without the finalizer, the uid is removed and the counter goes up, in one
//!    write.
//!
//! While pods succeed in quick succession, they are replaced at once but counted in batches.

mod backoff;
pub mod conditions;
mod plan;
mod pod;
mod policy;
mod tally;
#[cfg(test)]
mod tests;
mod tracker;

use std::{collections::HashSet, fmt, sync::Arc};

pub use pod::FINALIZER as TRACKING_FINALIZER;

use futures::future::join_all;
use k8s_openapi::{
    api::{
        batch::v1::{Job, JobSpec},
        core::v1::Pod,
    },
    apimachinery::pkg::apis::meta::v1::LabelSelector,
};
use skiff_objects::PodFacts as _;

use crate::machinery::{
    self, Client, Error, Key, Object, Outcome, Queue, Severity, Wait, Worker, listen, ownership, selector,
};
use plan::{ObservedState, Plan, plan};
use tracker::Tracker;

/// The `managedBy` value that names this controller.
const BUILT_IN: &str = "kubernetes.io/job-controller";
/// Finalizers removed at the same time.
const BATCH: usize = 64;

static NO_SELECTOR: LabelSelector = LabelSelector {
    match_expressions: None,
    match_labels: None,
};

/// The key of a pod that has the tracking finalizer and no controller.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Orphan(Key);

impl machinery::queue::QueueKey for Orphan {
    fn tenant(&self) -> &str {
        &self.0.namespace
    }
}

impl fmt::Display for Orphan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "pod {}", self.0)
    }
}

pub struct Controller {
    client: Client,
    queue: Arc<Queue<Key>>,
    orphans: Arc<Queue<Orphan>>,
    tracker: Arc<Tracker>,
}

impl machinery::Controller for Controller {
    async fn run(&self, worker: &Worker) {
        let all = || [self.client.caches.jobs.keys(), self.tracker.jobs()].concat();
        tokio::join!(
            worker.process(&self.queue, 16, all, |key| self.reconcile(key)),
            worker.process(&self.orphans, 16, Vec::new, |key| self.release_orphan(key)),
        );
    }
}

impl Controller {
    pub fn new(client: Client) -> Self {
        let queue = Arc::new(Queue::default());
        let orphans = Arc::new(Queue::default());
        let tracker = Arc::new(Tracker::default());
        // Registered first: the tracker must know a pod before its Job is queued.
        client.caches.pods.listen({
            let tracker = tracker.clone();
            let orphans = orphans.clone();
            move |_, new| match new {
                Some(pod) if pod::is_tracked_orphan(pod) => orphans.add(Orphan(pod.key())),
                Some(pod) => tracker.add(pod),
                None => {}
            }
        });
        listen::own_keys::<Job>(&client.caches, &queue);
        listen::keys_of_parents::<Job, Pod>(&client.caches, &queue, |job| {
            job.spec
                .as_ref()
                .and_then(|spec| spec.selector.as_ref())
                .unwrap_or(&NO_SELECTOR)
        });
        Self {
            client,
            queue,
            orphans,
            tracker,
        }
    }

    async fn release_orphan(&self, Orphan(key): Orphan) -> Outcome {
        let pod = self.client.caches.pods.get_key(&key);
        self.untrack(pod.filter(|pod| pod::is_tracked_orphan(pod)).as_slice())
            .await?;
        Ok(None)
    }

    async fn reconcile(&self, key: Key) -> Outcome {
        let caches = &self.client.caches;
        let job = caches.jobs.get_key(&key);
        let pods = self.tracker.pods(&key, &caches.pods);
        self.queue.pace(&key, pods.len());
        let (mut pods, strays): (Vec<_>, Vec<_>) =
            pods.into_iter().partition(|pod| is_owner(job.as_deref(), pod));
        self.release_strays(&key, strays).await?;
        if let Some(job) = &job {
            self.client
                .note_wait(&self.queue, &key, &**job, wait_of(job, &pods));
        }
        let managed = job.as_ref().and_then(|job| Some((job, job.spec.as_ref()?)));
        let managed =
            managed.filter(|(_, spec)| spec.managed_by.as_deref().is_none_or(|name| name == BUILT_IN));
        let Some((job, spec)) = managed else {
            self.tracker.forget_if_idle(&key);
            return Ok(None);
        };
        let (Some(wanted), None) = (&spec.selector, conditions::terminal(job)) else {
            self.untrack(&pods).await?;
            self.tracker.forget_if_idle(&key);
            return Ok(None);
        };
        pods.extend(
            caches
                .pods
                .orphans(job.namespace(), |labels| selector::matches(wanted, labels)),
        );
        // A pod that was released since the tracker was read is in both lists.
        let mut seen = HashSet::new();
        pods.retain(|pod| seen.insert(pod.uid().to_owned()));
        let mut claims = ownership::claims(&**job, wanted, pods);
        claims.finalizer = Some(pod::FINALIZER);
        let adopts = !claims.adopt.is_empty();
        let pods = self.client.claim(&**job, claims).await?;
        if adopts {
            pods.iter().for_each(|pod| self.tracker.add(pod));
        }
        let namespace = caches.namespaces.get("", job.namespace());
        let observed = ObservedState {
            job,
            spec,
            streak: self.tracker.streak(job, spec, &pods),
            deleting: pods
                .iter()
                .filter(|pod| caches.pods.is_deleting(pod))
                .map(|pod| pod.uid())
                .collect(),
            pods: &pods,
            may_create: namespace.is_none_or(|namespace| !namespace.is_terminating()),
        };
        self.act(job, spec, plan(&observed, self.client.now())).await
    }

    /// Removes the finalizer from pods whose Job is not in the cache, once the API confirms that the Job is
    /// gone.
    async fn release_strays(&self, key: &Key, mut pods: Vec<Arc<Pod>>) -> Result<(), Error> {
        pods.retain(|pod| pod::is_tracked(pod));
        if !pods.is_empty() {
            let live = self.client.live::<Job>(&key.namespace, &key.name).await?;
            pods.retain(|pod| !is_owner(live.as_deref(), pod));
            self.untrack(&pods).await?;
        }
        Ok(())
    }

    async fn act(&self, job: &Job, spec: &JobSpec, mut plan: Plan) -> Outcome {
        // Pods are created first, so that they do not wait for the bookkeeping.
        let new: Vec<Pod> = plan
            .create
            .iter()
            .map(|attempt| pod::new(job, spec, *attempt))
            .collect();
        let created = self.client.create_pods(job, new.iter().collect()).await;
        created.pods.iter().for_each(|pod| self.tracker.add(pod));
        if !created.pods.is_empty() {
            *plan.status.active.get_or_insert(0) += created.pods.len() as i32;
        }
        if let Some(left) = self.tracker.until_next_count(job)
            && created.error.is_none()
            && plan.is_routine(job)
        {
            plan.wake_after(left);
            return Ok(plan.again);
        }
        if job.status.as_ref() != Some(&plan.status) {
            let updated = Job {
                status: Some(plan.status),
                ..job.clone()
            };
            match self.client.patch(job, &updated, "status").await {
                Err(error) if error.is_not_found() => return Ok(None),
                written => written?,
            };
            self.record_transitions(job, &updated);
        }
        // A pod that is deleted while it has the finalizer would count as failed.
        let still_tracked = self.untrack(&plan.untrack).await?;
        if !plan.untrack.is_empty() {
            self.tracker.note_count(job);
        }
        plan.delete.retain(|pod| !still_tracked.contains(pod.uid()));
        self.client.delete_pods(job, &plan.delete).await?;
        match created.error {
            Some(error) if !error.is_namespace_terminating() => Err(error),
            _ => Ok(plan.again),
        }
    }

    /// Removes the tracking finalizer. Returns the uids of the pods that keep it because they changed
    /// meanwhile; that change queues them again.
    async fn untrack<'a>(&self, pods: &'a [Arc<Pod>]) -> Result<HashSet<&'a str>, Error> {
        let tracked: Vec<&Pod> = pods
            .iter()
            .map(|pod| &**pod)
            .filter(|pod| pod::is_tracked(pod))
            .collect();
        let mut changed = HashSet::new();
        let mut failure = None;
        for batch in tracked.chunks(BATCH) {
            let new: Vec<Pod> = batch.iter().map(|pod| pod::without_finalizer(pod)).collect();
            let patches: Vec<_> = batch
                .iter()
                .zip(&new)
                .map(|(old, new)| self.client.patch(*old, new, ""))
                .collect();
            for (pod, result) in batch.iter().copied().zip(join_all(patches).await) {
                match result {
                    Err(error) if error.is_conflict() => {
                        changed.insert(pod.uid());
                    }
                    Err(error) if !error.is_not_found() => failure = Some(error),
                    _ => {}
                }
            }
        }
        failure.map_or(Ok(changed), Err)
    }

    fn record_transitions(&self, old: &Job, new: &Job) {
        let gained = |type_| match conditions::get(old, type_) {
            Some(_) => None,
            None => conditions::get(new, type_),
        };
        let normal = |reason, message: &str| self.client.event(old, Severity::Normal, reason, message.into());
        if gained(conditions::SUSPENDED).is_some() {
            normal("Suspended", "Job suspended");
        }
        if conditions::get(old, conditions::SUSPENDED).is_some()
            && conditions::get(new, conditions::SUSPENDED).is_none()
        {
            normal("Resumed", "Job resumed");
        }
        if gained(conditions::COMPLETE).is_some() {
            normal("Completed", "Job completed");
        }
        if let Some(failed) = gained(conditions::FAILED) {
            let message = failed.message.clone().unwrap_or_default();
            self.client
                .event(old, Severity::Warning, policy::event_reason(failed), message);
        }
    }
}

/// Returns what an unfinished Job waits for, if none of its pods is at work.
fn wait_of(job: &Job, owned: &[Arc<Pod>]) -> Option<Wait> {
    let spec = job.spec.as_ref()?;
    if conditions::is_finished(job) || spec.suspend == Some(true) {
        return None;
    }
    if let Some(manager) = spec.managed_by.as_deref().filter(|name| *name != BUILT_IN) {
        let is_started = job
            .status
            .as_ref()
            .is_some_and(|status| status.start_time.is_some());
        let message =
            format!("Waiting for the controller {manager}, which managedBy names, to start the Job.");
        return (!is_started).then(|| Wait::new("WaitingForController", message));
    }
    let unfinished = || owned.iter().filter(|pod| !pod.has_ended());
    if unfinished().any(|pod| !pod.is_terminating()) {
        return None;
    }
    let name = unfinished().map(|pod| pod.name()).min()?;
    Some(Wait::for_pods(&format!("pod {name}"), "terminate"))
}

fn is_owner(job: Option<&Job>, pod: &Pod) -> bool {
    job.zip(pod.controller())
        .is_some_and(|(job, owner)| job.uid() == owner.uid)
}
