//! ResourceQuota status: recounts a namespace when usage may have dropped. Admission raises `status.used`
//! itself, in the transaction of the write that it admits.
//!
//! A recount never lowers `status.used` below the truth. It takes the quota first, then lists the objects
//! from the API and not from a cache, and writes on condition of the quota's resourceVersion: an object
//! admitted before that version is in the list, and one admitted later makes the write fail.

#[cfg(test)]
mod tests;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures::StreamExt as _;
use k8s_openapi::{
    api::{
        core::v1::{PersistentVolumeClaim, Pod, ResourceQuota, ResourceQuotaStatus, Service},
        storage::v1::StorageClass,
    },
    apimachinery::pkg::api::resource::Quantity,
};
use serde_json::{Value, json};
use skiff_objects::PodFacts as _;
use skiff_resources::{
    class_alias,
    quota::{self, Amounts, Evaluator},
};
use tokio::time::Instant;

use crate::{
    lifecycle::garbage::Graph,
    machinery::{
        self, COALESCE_DELAY, Cached, Client, Error, Outcome, Queue, Worker, client::api_error, pods,
    },
    storage::{record, volume::matching},
};

/// After a recount its namespace pauses for this many times as long as the recount took, to bound the CPU
/// that churn costs.
const PAUSE_FACTOR: u32 = 5;
const MAX_PAUSE: Duration = Duration::from_secs(1);

/// The controller. Its keys are namespaces, so that the quotas of one share their lists.
pub struct Controller {
    client: Client,
    queue: Arc<Queue<String>>,
    graph: Arc<Graph>,
}

/// The result of counting a namespace.
struct Count {
    /// One per quota.
    used: Vec<Amounts>,
    /// The names of the amounts that could not be counted, because an object cannot be read.
    unknown: BTreeSet<String>,
    /// When the next pod that is stuck in deletion stops counting.
    again: Option<Duration>,
}

impl machinery::Controller for Controller {
    async fn run(&self, worker: &Worker) {
        // Deletions are reported only for the kinds that the graph has listed.
        self.graph.synced().await;
        let all = || -> Vec<String> {
            let keys = self.client.caches.resource_quotas.keys();
            keys.into_iter().map(|key| key.namespace).collect()
        };
        let mut kind_changes = self.client.api.kind_changes();
        let follow_kinds = async {
            while kind_changes.next().await.is_some() {
                all().into_iter().for_each(|namespace| self.queue.add(namespace));
            }
        };
        let recounts = worker.process(&self.queue, 32, all, |namespace| self.reconcile(namespace));
        tokio::join!(follow_kinds, recounts);
    }
}

impl Controller {
    pub fn new(client: Client, graph: &Arc<Graph>) -> Self {
        let controller = Self {
            client,
            queue: Arc::default(),
            graph: graph.clone(),
        };
        graph.on_removed(controller.trigger());
        controller.recount_when::<ResourceQuota>(|_, _| true);
        controller.recount_when::<PersistentVolumeClaim>(|_, _| true);
        controller.recount_when::<Service>(|old, new| old.spec != new.spec);
        controller.recount_when::<Pod>(may_change_usage);
        // A change of the classes can begin or end an alias.
        let queue = controller.queue.clone();
        controller
            .client
            .caches
            .listen::<StorageClass>(move |caches, _, _| {
                for key in caches.resource_quotas.keys() {
                    queue.add(key.namespace);
                }
            });
        controller
    }

    /// Returns a function that queues a namespace if it has a quota.
    fn trigger(&self) -> impl Fn(&str) + Send + Sync + 'static {
        let queue = self.queue.clone();
        let caches = Arc::downgrade(&self.client.caches);
        move |namespace| {
            let Some(caches) = caches.upgrade() else { return };
            if !caches.resource_quotas.in_namespace(namespace).is_empty() {
                queue.add(namespace.to_owned());
            }
        }
    }

    /// Recounts when an object is created or deleted, and after an update for which `matters` holds.
    fn recount_when<T: Cached>(&self, matters: fn(&T, &T) -> bool) {
        let trigger = self.trigger();
        T::cache(&self.client.caches).listen(move |old, new| {
            if old.zip(new).is_none_or(|(old, new)| matters(old, new))
                && let Some(object) = new.or(old)
            {
                trigger(object.namespace());
            }
        });
    }

    async fn reconcile(&self, namespace: String) -> Outcome {
        let started = Instant::now();
        let quotas = self.client.caches.resource_quotas.in_namespace(&namespace);
        let count = self.count(&namespace, &quotas).await?;
        let pause = (started.elapsed() * PAUSE_FACTOR).clamp(COALESCE_DELAY, MAX_PAUSE);
        let mut outcome = Ok(count.again);
        for (quota, used) in quotas.iter().zip(count.used) {
            let mut new = (**quota).clone();
            new.status = Some(status(quota, used, &count.unknown));
            match self.client.patch(&**quota, &new, "status").await {
                // The listener requeues a quota that changed meanwhile.
                Err(error) if !error.is_conflict() && !error.is_not_found() => outcome = Err(error),
                _ => {}
            }
        }
        tokio::time::sleep(pause).await;
        outcome
    }

    /// Lists the kinds that the quotas limit, and sums their usage.
    async fn count(&self, namespace: &str, quotas: &[Arc<ResourceQuota>]) -> Result<Count, Error> {
        let quotas: Vec<Value> = quotas.iter().map(|quota| json!({"spec": quota.spec})).collect();
        let now = self.client.now().as_second();
        let mut used = vec![Amounts::new(); quotas.len()];
        let mut unknown = BTreeSet::new();
        let mut releases = Vec::new();
        let caches = &self.client.caches;
        let classes = matching::classes(caches);
        let is_local = |name: &str| {
            caches
                .volumes
                .get("", name)
                .map(|volume| record::is_ours(&volume))
        };
        let provider = |claim: &Value| class_alias::provider(claim, &classes, is_local);
        let kinds = self.client.api.kinds().into_iter();
        for kind in kinds.filter(|kind| kind.namespaced && !kind.is_aggregated) {
            let evaluator = Evaluator::new(&kind.group, &kind.plural);
            let is_limited = |evaluator: &Evaluator<'_>| {
                quotas
                    .iter()
                    .any(|quota| evaluator.limited(quota).next().is_some())
            };
            let Some(evaluator) = evaluator.filter(is_limited) else {
                continue;
            };
            let objects = self.client.api.list(kind.name(), namespace).await;
            let objects = objects.map_err(api_error("list", kind.name(), namespace, ""))?;
            if !objects.iter().all(|object| evaluator.can_count(object)) {
                unknown.extend(
                    quotas
                        .iter()
                        .flat_map(|quota| evaluator.limited(quota))
                        .map(String::from),
                );
                continue;
            }
            for (quota, used) in quotas.iter().zip(&mut used) {
                used.extend(evaluator.with_aliases(&provider).total(quota, &objects, now));
            }
            releases.extend(objects.iter().filter_map(|object| quota::released_at(object)));
        }
        let next = releases.into_iter().filter(|at| *at > now).min();
        let again = next.map(|at| Duration::from_secs(at.abs_diff(now)));
        Ok(Count { used, unknown, again })
    }
}

/// Returns a quota's status. An `unknown` amount stays as it is, so that an unreadable object frees nothing.
fn status(quota: &ResourceQuota, used: Amounts, unknown: &BTreeSet<String>) -> ResourceQuotaStatus {
    let hard = quota.spec.as_ref().and_then(|spec| spec.hard.clone());
    let earlier = quota.status.as_ref().and_then(|status| status.used.clone());
    let mut all = earlier.unwrap_or_default();
    all.retain(|name, _| unknown.contains(name) && hard.as_ref().is_some_and(|hard| hard.contains_key(name)));
    all.extend(
        used.into_iter()
            .map(|(name, amount)| (name, Quantity(amount.to_string()))),
    );
    ResourceQuotaStatus {
        hard: hard.filter(|hard| !hard.is_empty()),
        used: Some(all).filter(|all| !all.is_empty()),
    }
}

/// Whether a pod has ended, is being deleted, or has a new spec or newly applied resources.
fn may_change_usage(old: &Pod, new: &Pod) -> bool {
    fn applied(pod: &Pod) -> impl Iterator<Item = impl PartialEq> {
        let containers = pods::container_statuses(pod).map(|container| &container.resources);
        containers.chain(pod.status.iter().map(|status| &status.resources))
    }
    let observed = |pod: &Pod| pod.status.as_ref()?.observed_generation.filter(|seen| *seen > 1);
    old.has_ended() != new.has_ended()
        || observed(old) != observed(new)
        || old.metadata.generation != new.metadata.generation
        || old.metadata.deletion_timestamp != new.metadata.deletion_timestamp
        || !applied(old).eq(applied(new))
}
