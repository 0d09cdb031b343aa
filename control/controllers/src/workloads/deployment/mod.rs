//! Deployment: moves replicas from old ReplicaSets to the one with the wanted template.

mod plan;
mod revision;
mod rollout;
mod status;
#[cfg(test)]
mod tests;

use std::{collections::HashSet, sync::Arc};

use k8s_openapi::api::{
    apps::v1::{Deployment, ReplicaSet},
    core::v1::Pod,
};

use crate::{
    DeleteOptions,
    machinery::{
        self, Client, Context, Error, Key, Object, ObjectController, Outcome, Severity, Wait, listen,
        selector,
    },
};
use plan::{Action, ObservedState, Plan, plan};

/// Returns what an unfinished rollout waits for.
fn wait_of(observed: &ObservedState, plan: &Plan) -> Option<Wait> {
    let spec = &observed.deployment.spec;
    let updated = plan.status.updated_replicas.unwrap_or(0);
    let wanted = spec.replicas.unwrap_or(1);
    let is_rolled_out = updated >= wanted.max(plan.status.replicas.unwrap_or(0));
    if is_rolled_out || spec.paused == Some(true) {
        return None;
    }
    let newest = revision::newest_template(&observed.deployment, &observed.sets);
    let old = observed
        .sets
        .iter()
        .filter(|set| Some(set.uid()) != newest.map(|newest| newest.uid()));
    let draining = old.filter(|set| observed.with_pods.contains(set.uid()));
    let (set, goal) = match draining.map(|set| set.name()).min() {
        Some(name) => (name, "terminate".to_owned()),
        // With the count in its message, a wait begins anew whenever the rollout advances.
        None => (
            newest?.name(),
            format!("become available ({updated} of {wanted} are updated)"),
        ),
    };
    Some(Wait::for_pods(&format!("the pods of ReplicaSet {set}"), &goal))
}

pub fn controller(client: Client) -> ObjectController<Deployment> {
    let queue = listen::queue::<Deployment>(&client.caches);
    listen::keys_of_parents::<Deployment, ReplicaSet>(&client.caches, &queue, |d| &d.spec.selector);
    // `Recreate` waits for the last old pod to be gone, which no ReplicaSet shows.
    let q = queue.clone();
    client.caches.listen::<Pod>(move |caches, old, new| {
        let (Some(pod), None) = (old, new) else { return };
        let Some(owner) = pod.controller() else { return };
        let set = caches.replica_sets.get(pod.namespace(), &owner.name);
        if let Some(owner) = set.as_ref().and_then(|s| s.controller()) {
            q.add(Key::new(pod.namespace(), &owner.name));
        }
    });
    ObjectController::new(client, queue, 8, reconcile)
}

async fn reconcile(context: Arc<Context>, deployment: Arc<Deployment>) -> Outcome {
    let Context { client, queue } = &*context;
    let caches = &client.caches;
    if selector::is_empty(&deployment.spec.selector) {
        let text = "This deployment is selecting all pods. A non-empty selector is required.";
        client.event(&*deployment, Severity::Warning, "SelectingAll", text.to_owned());
        return Ok(None);
    }
    let sets = client
        .claim_selected(&*deployment, &deployment.spec.selector, |_: &ReplicaSet| true)
        .await?;
    let has_pods = |uid| {
        caches
            .pods
            .members(deployment.namespace(), uid)
            .iter()
            .any(|pod| !pod.summary.has_ended)
    };
    let with_pods: HashSet<String> = sets
        .iter()
        .filter(|s| rollout::is_recreate(&deployment) && has_pods(s.uid()))
        .map(|s| s.uid().to_owned())
        .collect();
    let observed = ObservedState {
        deployment: deployment.clone(),
        sets,
        with_pods,
    };
    let plan = plan(&observed, client.now());
    let wait = wait_of(&observed, &plan);
    client.note_wait(queue, &deployment.key(), &*deployment, wait);
    act(client, deployment, plan).await
}

async fn act(client: &Client, mut deployment: Arc<Deployment>, plan: Plan) -> Outcome {
    for action in plan.actions {
        match action {
            Action::Annotate(new) => {
                // The annotations are written through the status, so that they do not count as a change
                // of the spec.
                if let Some(written) = client.patch(&*deployment, &new, "status").await? {
                    deployment = written;
                }
            }
            Action::Create(set) => {
                if let Err(error) = create(client, &deployment, &set).await {
                    return creation_failed(client, &deployment, &set, error).await;
                }
            }
            Action::Update { old, new, event } => {
                client.patch(&*old, &*new, "").await?;
                if let Some(text) = event {
                    client.event(&*deployment, Severity::Normal, "ScalingReplicaSet", text);
                }
            }
            Action::Delete(set) => {
                let unchanged = DeleteOptions {
                    resource_version: set.metadata.resource_version.clone(),
                    ..DeleteOptions::default()
                };
                client.delete(&*set, unchanged).await?;
            }
        }
    }
    let mut new = (*deployment).clone();
    new.status = Some(plan.status);
    client.patch(&*deployment, &new, "status").await?;
    Ok(plan.again)
}

async fn create(client: &Client, deployment: &Deployment, set: &ReplicaSet) -> Result<(), Error> {
    let replicas = set.spec.replicas.unwrap_or(0);
    client.create(set).await?;
    if replicas > 0 {
        let text = format!("Scaled up replica set {} from 0 to {replicas}", set.name());
        client.event(deployment, Severity::Normal, "ScalingReplicaSet", text);
    }
    Ok(())
}

/// Handles a failed create. The name may be taken by our own set, which the cache did not show yet, or by
/// another with the same hash.
async fn creation_failed(
    client: &Client,
    deployment: &Arc<Deployment>,
    set: &ReplicaSet,
    error: Error,
) -> Outcome {
    let mut new = (**deployment).clone();
    let status = new.status.get_or_insert_default();
    if error.is_already_exists() {
        let existing = client.live::<ReplicaSet>(set.namespace(), set.name()).await?;
        if let Some(existing) = existing
            && existing.controller().is_some_and(|c| c.uid == deployment.uid())
            && revision::same_template(existing.spec.template.as_ref(), &deployment.spec.template)
        {
            return Err(Error::Wait("the replica set exists already"));
        }
        status.collision_count = Some(status.collision_count.unwrap_or(0) + 1);
    } else if error.is_namespace_terminating() {
        return Ok(None);
    } else {
        let cause = machinery::podcontrol::api_message(&error);
        let message = format!("Failed to create new replica set {:?}: {cause}", set.name());
        let reason = "ReplicaSetCreateError";
        if status::has_deadline(deployment) {
            status::set(status, "Progressing", "False", reason, &message, client.now());
        }
        client.event(&**deployment, Severity::Warning, reason, message);
    }
    client.patch(&**deployment, &new, "status").await?;
    Err(error)
}
