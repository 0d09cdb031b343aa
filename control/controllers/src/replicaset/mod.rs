//! ReplicaSet: as many pods as it wants, made from its template.

mod plan;
pub mod rank;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use k8s_openapi::api::{
    apps::v1::{ReplicaSet, ReplicaSetCondition, ReplicaSetStatus},
    core::v1::Pod,
};

use crate::machinery::{
    self, Client, Key, Object, Outcome, Queue, Worker, listen, ownership, podcontrol, pods, runner::chain,
    selector,
};
use plan::{Observed, Plan, plan};

/// The controller.
pub struct Controller {
    client: Client,
    queue: Arc<Queue<Key>>,
}

impl machinery::Controller for Controller {
    async fn run(&self, worker: &Worker) {
        let all = || self.client.caches.replica_sets.keys();
        worker
            .process(&self.queue, 16, all, |key| self.reconcile(key))
            .await;
    }
}

impl Controller {
    /// Registers its listeners.
    pub fn new(client: Client) -> Self {
        let queue = Arc::new(Queue::default());
        listen::own_keys::<ReplicaSet>(&client.caches, &queue);
        listen::keys_of_parents::<ReplicaSet, Pod>(&client.caches, &queue, |s| &s.spec.selector);
        Self { client, queue }
    }

    async fn reconcile(&self, key: Key) -> Outcome {
        let caches = &self.client.caches;
        let Some(set) = caches.replica_sets.get_key(&key) else {
            return Ok(None);
        };
        let mut candidates = caches.pods.owned_by(set.uid());
        candidates.extend(
            caches
                .pods
                .orphans(set.namespace(), |labels| {
                    selector::matches(&set.spec.selector, labels)
                })
                .into_iter()
                .filter(|p| !pods::is_terminal(p)),
        );
        let claims = ownership::claims(&*set, &set.spec.selector, candidates);
        let owned = self.client.claim(&*set, claims).await?;
        let refused = owned.iter().filter(|p| pods::was_refused(p));
        let refused = refused.filter_map(|p| Some(p.metadata.creation_timestamp.as_ref()?.0));
        let refused = refused.max();
        let (active, terminating): (Vec<_>, Vec<_>) = owned
            .into_iter()
            .filter(|p| !pods::is_terminal(p))
            .partition(|p| !caches.pods.is_deleting(p));
        let related = self.related(&set);
        let namespace = caches.namespaces.get("", set.namespace());
        let plan = plan(
            &Observed {
                set: &set,
                may_create: namespace.is_none_or(|n| !n.is_terminating()),
                active,
                terminating: terminating.len(),
                refused,
                related,
            },
            self.client.now(),
        );
        self.act(&set, plan).await
    }

    /// Active pods of all ReplicaSets of the same owner: a scale-down prefers nodes where several of them are.
    fn related(&self, set: &ReplicaSet) -> Vec<Arc<Pod>> {
        let caches = &self.client.caches;
        let sets = match set.controller() {
            Some(owner) => caches.replica_sets.owned_by(&owner.uid),
            None => Vec::new(),
        };
        let uids = sets.iter().map(|s| s.uid()).chain([set.uid()]);
        let mut uids: Vec<&str> = uids.collect();
        uids.sort_unstable();
        uids.dedup();
        uids.into_iter()
            .flat_map(|uid| caches.pods.owned_by(uid))
            .filter(|p| !caches.pods.is_deleting(p))
            .collect()
    }

    async fn act(&self, set: &Arc<ReplicaSet>, plan: Plan) -> Outcome {
        let pod = set
            .spec
            .template
            .as_ref()
            .map(|template| podcontrol::from_template(&**set, template));
        let pods = pod.iter().cycle().take(plan.create);
        let failed = match self
            .client
            .create_pods(&**set, pods.collect())
            .await
            .into_result()
        {
            Ok(()) => self
                .client
                .delete_pods(&**set, &plan.delete)
                .await
                .err()
                .map(|e| ("FailedDelete", e)),
            Err(error) => Some(("FailedCreate", error)),
        };
        let mut status = plan.status;
        self.failure_condition(set, &mut status, failed.as_ref().map(|(r, e)| (*r, chain(e))));
        let mut new = (**set).clone();
        new.status = Some(status);
        // A set that was changed meanwhile comes again through its listener: whatever the result of this write.
        match self.client.patch(&**set, &new, "status").await {
            Err(error) if !error.is_not_found() && failed.is_none() => return Err(error),
            _ => {}
        }
        match failed {
            Some((_, error)) if !error.is_namespace_terminating() => Err(error),
            _ => Ok(plan.again),
        }
    }

    fn failure_condition(
        &self,
        set: &ReplicaSet,
        status: &mut ReplicaSetStatus,
        failed: Option<(&'static str, String)>,
    ) {
        let had = |c: &&ReplicaSetCondition| c.type_.as_deref() == Some("ReplicaFailure");
        let before = set
            .status
            .iter()
            .flat_map(|s| s.conditions.iter().flatten())
            .find(had)
            .cloned();
        let conditions = status.conditions.get_or_insert_default();
        conditions.retain(|c| c.type_.as_deref() != Some("ReplicaFailure"));
        if let Some((reason, message)) = failed {
            let same = before.filter(|c| c.reason.as_deref() == Some(reason));
            conditions.push(same.unwrap_or_else(|| ReplicaSetCondition {
                type_: Some("ReplicaFailure".into()),
                status: Some("True".into()),
                reason: Some(reason.into()),
                message: Some(message),
                last_transition_time: Some(self.client.time()),
            }));
        }
        if conditions.is_empty() {
            status.conditions = None;
        }
    }
}
