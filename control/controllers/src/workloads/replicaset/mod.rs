//! ReplicaSet: keeps the desired number of pods of its template. ReplicationControllers use the same code
//! through [`Replicated`].

mod plan;
pub mod rank;
#[cfg(test)]
mod tests;

use std::{borrow::Cow, sync::Arc};

use k8s_openapi::api::{
    apps::v1::{ReplicaSet, ReplicaSetCondition, ReplicaSetStatus},
    core::v1::Pod,
};
use skiff_objects::PodFacts as _;

use crate::machinery::{
    Cached, Client, Context, Object, ObjectController, Outcome,
    cache::Member,
    listen, ownership, podcontrol,
    selector::{self, Labels},
};
use crate::network::sleep::writers;
use plan::{ObservedState, Plan, plan};

/// A kind that keeps a number of identical pods.
pub trait Replicated: Cached {
    /// Whether its selector matches these labels.
    fn selects(&self, labels: &Labels) -> bool;
    /// Returns the object's metadata, spec and conditions as a ReplicaSet.
    fn as_replica_set(&self) -> Cow<'_, ReplicaSet>;
    fn set_status(&mut self, status: ReplicaSetStatus);
}

impl Replicated for ReplicaSet {
    fn selects(&self, labels: &Labels) -> bool {
        selector::matches(&self.spec.selector, labels)
    }

    fn as_replica_set(&self) -> Cow<'_, ReplicaSet> {
        Cow::Borrowed(self)
    }

    fn set_status(&mut self, status: ReplicaSetStatus) {
        self.status = Some(status);
    }
}

/// Returns the controller of one [`Replicated`] kind.
pub fn controller<T: Replicated>(client: Client) -> ObjectController<T> {
    let queue = listen::queue::<T>(&client.caches);
    listen::keys_of_selecting_parents::<T, Pod>(&client.caches, &queue, T::selects);
    ObjectController::new(client, queue, 16, reconcile)
}

async fn reconcile<T: Replicated>(context: Arc<Context>, owner: Arc<T>) -> Outcome {
    let Context { client, queue } = &*context;
    let caches = &client.caches;
    let set = owner.as_replica_set();
    let mut candidates = caches
        .pods
        .orphans(set.namespace(), |labels| owner.selects(labels));
    candidates.retain(|pod| !pod.has_ended());
    let mut members = caches.pods.members(set.namespace(), set.uid());
    let strays = members.iter().filter(|member| !owner.selects(&member.labels));
    candidates.extend(strays.filter_map(|member| caches.pods.get_key(&member.key)));
    if !candidates.is_empty() {
        let claims = ownership::claims(&*owner, &set.spec.selector, candidates);
        client.claim(&*owner, claims).await?;
        members = caches.pods.members(set.namespace(), set.uid());
        members.retain(|member| owner.selects(&member.labels));
    }
    let refused = members.iter().filter_map(|member| member.summary.refused).max();
    members.retain(|member| !member.summary.has_ended);
    let (terminating, active): (Vec<_>, Vec<_>) = members.into_iter().partition(|member| member.is_deleting);
    let namespace = caches.namespaces.get("", set.namespace());
    let mut plan = plan(
        &ObservedState {
            set: &set,
            may_create: namespace.is_none_or(|n| !n.is_terminating()),
            active: &active,
            terminating: terminating.len(),
            refused,
        },
        client.now(),
    );
    if plan.create > 0 && writers::must_wait(caches, &set) {
        plan.create = 0;
        plan.again = Some(writers::RECHECK);
    }
    if plan.create == 0 && plan.delete == 0 {
        queue.pace(&owner.key(), active.len() + terminating.len());
    }
    let victims = victims::<T>(client, &set, &active, plan.delete);
    writers::mark(client, &set, &victims).await?;
    act(client, &*owner, &set, plan, &victims).await
}

/// Chooses the pods to delete. Only this needs whole pods.
fn victims<T: Replicated>(
    client: &Client,
    set: &ReplicaSet,
    active: &[Member],
    count: usize,
) -> Vec<Arc<Pod>> {
    if count == 0 {
        return Vec::new();
    }
    let pods = &client.caches.pods;
    let mut candidates: Vec<_> = active
        .iter()
        .filter_map(|member| pods.get_key(&member.key))
        .collect();
    candidates.retain(|pod| pod.controller().is_some_and(|owner| owner.uid == set.uid()));
    // Pods that have gone since the plan count as deleted.
    let count = count.saturating_sub(active.len() - candidates.len());
    rank::deletion_victims(candidates, &related::<T>(client, set), count, client.now())
}

/// Active pods of all ReplicaSets of the same owner: a scale-down prefers nodes where several of them
/// are.
fn related<T: Replicated>(client: &Client, set: &ReplicaSet) -> Vec<Arc<Pod>> {
    let caches = &client.caches;
    let sets = match set.controller() {
        Some(owner) => T::cache(caches).owned_by(set.namespace(), &owner.uid),
        None => Vec::new(),
    };
    let uids = sets.iter().map(|s| s.uid()).chain([set.uid()]);
    let mut uids: Vec<&str> = uids.collect();
    uids.sort_unstable();
    uids.dedup();
    uids.into_iter()
        .flat_map(|uid| caches.pods.owned_by(set.namespace(), uid))
        .filter(|p| !caches.pods.is_deleting(p))
        .collect()
}

async fn act<T: Replicated>(
    client: &Client,
    owner: &T,
    set: &ReplicaSet,
    plan: Plan,
    victims: &[Arc<Pod>],
) -> Outcome {
    let pod = set
        .spec
        .template
        .as_ref()
        .map(|template| podcontrol::from_template(owner, template));
    let pods = pod.iter().cycle().take(plan.create);
    let failed = match client.create_pods(owner, pods.collect()).await.into_result() {
        Ok(()) => client
            .delete_pods(owner, victims)
            .await
            .err()
            .map(|e| ("FailedDelete", e)),
        Err(error) => Some(("FailedCreate", error)),
    };
    let mut status = plan.status;
    set_failure_condition(
        client,
        &mut status,
        failed.as_ref().map(|(r, e)| (*r, podcontrol::api_message(e))),
    );
    let mut new = owner.clone();
    new.set_status(status);
    // The listener requeues a set that changed meanwhile, whatever the result of this write.
    match client.patch(owner, &new, "status").await {
        Err(error) if !error.is_not_found() && failed.is_none() => return Err(error),
        _ => {}
    }
    match failed {
        Some((_, error)) if !error.is_namespace_terminating() => Err(error),
        _ => Ok(plan.again),
    }
}

fn set_failure_condition(
    client: &Client,
    status: &mut ReplicaSetStatus,
    failed: Option<(&'static str, String)>,
) {
    let conditions = status.conditions.get_or_insert_default();
    let is_failure = |c: &ReplicaSetCondition| c.type_.as_deref() == Some("ReplicaFailure");
    let before = conditions.iter().find(|c| is_failure(c)).cloned();
    conditions.retain(|c| !is_failure(c));
    if let Some((reason, message)) = failed {
        let same = before.filter(|c| c.reason.as_deref() == Some(reason));
        conditions.push(same.unwrap_or_else(|| ReplicaSetCondition {
            type_: Some("ReplicaFailure".into()),
            status: Some("True".into()),
            reason: Some(reason.into()),
            message: Some(message),
            last_transition_time: Some(client.time()),
        }));
    }
    if conditions.is_empty() {
        status.conditions = None;
    }
}
