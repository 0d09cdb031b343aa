//! PodDisruptionBudgets: computes how many pods may be evicted. The API server performs an eviction: it
//! decrements `status.disruptionsAllowed`, updates the condition and records the pod in
//! `status.disruptedPods`.

mod owners;
mod plan;
pub mod stale;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use k8s_openapi::api::{
    apps::v1::{Deployment, ReplicaSet, StatefulSet},
    core::v1::{Pod, ReplicationController},
    policy::v1::PodDisruptionBudget,
};

use crate::machinery::{
    Client, Context, Key, Object, ObjectController, Outcome, Queue, Scalable,
    client::conversion,
    listen,
    selector::{self, Labels},
};
use plan::{ObservedState, plan};

pub fn controller(client: Client) -> ObjectController<PodDisruptionBudget> {
    let queue = listen::queue::<PodDisruptionBudget>(&client.caches);
    let q = queue.clone();
    client.caches.listen::<Pod>(move |caches, old, new| {
        for pod in [old, new].into_iter().flatten() {
            let budgets = caches.disruption_budgets.in_namespace(pod.namespace());
            budgets
                .iter()
                .filter(|b| selects(b, pod.labels()))
                .for_each(|b| q.add(b.key()));
        }
    });
    // A percentage refers to the desired replicas of the pods' owners.
    queue_all_when::<ReplicaSet>(&client, &queue);
    queue_all_when::<Deployment>(&client, &queue);
    queue_all_when::<StatefulSet>(&client, &queue);
    queue_all_when::<ReplicationController>(&client, &queue);
    ObjectController::new(client, queue, 4, reconcile)
}

async fn reconcile(context: Arc<Context>, budget: Arc<PodDisruptionBudget>) -> Outcome {
    let Context { client, queue } = &*context;
    let caches = &client.caches;
    let key = budget.key();
    let selected = caches
        .pods
        .labelled(&key.namespace, |labels| selects(&budget, labels));
    queue.pace(&key, selected.len());
    let wanted = owners::desired_replicas(client, &selected).await;
    let plan = plan(
        &ObservedState {
            budget: &budget,
            pods: selected,
            wanted,
        },
        client.now(),
    )
    .map_err(conversion::<PodDisruptionBudget>)?;
    let mut new = (*budget).clone();
    new.status = Some(plan.status);
    match client.patch(&*budget, &new, "status").await {
        Err(error) if !error.is_not_found() => Err(error),
        Ok(Some(_)) => {
            for (kind, reason, message) in plan.events {
                client.event(&*budget, kind, reason, message);
            }
            Ok(plan.again)
        }
        _ => Ok(plan.again),
    }
}

/// Whether a budget selects pods with these labels. A missing selector matches no pod, and an empty one
/// matches all.
fn selects(budget: &PodDisruptionBudget, labels: &Labels) -> bool {
    let selector = budget.spec.as_ref().and_then(|s| s.selector.as_ref());
    selector.is_some_and(|s| selector::matches(s, labels))
}

/// Queues all budgets of a namespace when the desired replicas of an object in it change.
fn queue_all_when<T: Scalable>(client: &Client, queue: &Arc<Queue<Key>>) {
    let queue = queue.clone();
    client.caches.listen::<T>(move |caches, old, new| {
        let Some(object) = new.or(old) else { return };
        if old.map(|o| o.replicas()) != new.map(|o| o.replicas()) {
            let budgets = caches.disruption_budgets.in_namespace(object.namespace());
            budgets.iter().for_each(|b| queue.add(b.key()));
        }
    });
}
