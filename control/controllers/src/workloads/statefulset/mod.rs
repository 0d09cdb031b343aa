//! StatefulSet: one pod per ordinal, with a stable name and its own claims.
//!
//! A reconcile syncs the revision history, applies the retention policy to the claims, carries out one step
//! of the [`plan`], and writes the status of the pods as they are afterwards.

mod act;
mod claims;
mod identity;
mod plan;
#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, sync::Arc};

use futures::future::join_all;
use k8s_openapi::{
    api::{
        apps::v1::{ControllerRevision, StatefulSet},
        core::v1::{PersistentVolumeClaim, Pod, PodTemplateSpec},
    },
    apimachinery::pkg::apis::meta::v1::LabelSelector,
};

use crate::machinery::{
    Client, Context, Key, Object, ObjectController, Outcome, Wait,
    history::{self, History, Revisioned},
    listen,
    podcontrol::BATCH,
    replica::Replica,
};
use act::Writer;
use plan::{ObservedState, Revision};

impl Revisioned for StatefulSet {
    const HASH_LABEL: &'static str = "controller.kubernetes.io/hash";

    fn selector(&self) -> &LabelSelector {
        &self.spec.selector
    }
    fn template(&self) -> &PodTemplateSpec {
        &self.spec.template
    }
    fn history_limit(&self) -> Option<i32> {
        self.spec.revision_history_limit
    }
    fn collision_count(&self) -> Option<i32> {
        self.status.as_ref()?.collision_count
    }
}

pub fn controller(client: Client) -> ObjectController<StatefulSet> {
    let queue = listen::revisioned::<StatefulSet>(&client.caches);
    // A pod of another owner, such as an earlier set of the same name, may have held a name that the set
    // needs.
    listen::related::<Pod>(&client.caches, &queue, |_, old, new| {
        let (Some(pod), None) = (old, new) else {
            return Vec::new();
        };
        Vec::from_iter(identity::split(pod.name()).map(|(name, _)| Key::new(pod.namespace(), name)))
    });
    listen::related::<PersistentVolumeClaim>(&client.caches, &queue, |caches, old, new| {
        let Some(claim) = new.or(old) else {
            return Vec::new();
        };
        let Some((prefix, _)) = identity::split(claim.name()) else {
            return Vec::new();
        };
        let sets = caches.stateful_sets.in_namespace(claim.namespace());
        sets.iter()
            .filter(|set| prefix.ends_with(set.name()))
            .map(|set| set.key())
            .collect()
    });
    ObjectController::new(client, queue, 8, reconcile)
}

async fn reconcile(context: Arc<Context>, set: Arc<StatefulSet>) -> Outcome {
    let Context { client, queue } = &*context;
    let set = &*set;
    let is_member = |pod: &Pod| identity::ordinal(set, pod).is_some();
    let pods = client.claim_selected(set, set.selector(), is_member).await?;
    let Some(history) = client.sync_history(queue, set).await? else {
        return Ok(None);
    };
    let (current, current_template) = current_revision(set, &history);
    let mut observed = ObservedState {
        set,
        replicas: by_ordinal(client, set, pods),
        current,
        update: history.latest.name(),
    };
    let stepped = if set.is_terminating() {
        Ok(None)
    } else {
        step(client, &observed, &current_template).await
    };

    observed.replicas = by_ordinal(
        client,
        set,
        client.caches.pods.owned_by(set.namespace(), set.uid()),
    );
    let mut new = set.clone();
    let status = plan::status(&observed, history.collision_count);
    let replicas: Vec<&Replica> = observed.replicas.values().collect();
    let counts = [status.replicas, status.updated_replicas.unwrap_or(0)];
    let is_rolled_out = counts == [set.spec.replicas.unwrap_or(1); 2];
    let wait = if is_rolled_out {
        None
    } else {
        Wait::for_replicas(&replicas)
    };
    client.note_wait(queue, &set.key(), set, wait);
    new.status = Some(status);
    let in_use = |revision: &ControllerRevision| {
        revision.name() == current || replicas.iter().any(|r| r.revision() == revision.name())
    };
    client
        .finish_reconcile((set, &new), &history, in_use, &replicas, stepped)
        .await
}

fn by_ordinal(client: &Client, set: &StatefulSet, pods: Vec<Arc<Pod>>) -> BTreeMap<i64, Replica> {
    let caches = &client.caches;
    let now = client.now();
    let entry = |pod: Arc<Pod>| {
        let ordinal = identity::ordinal(set, &pod)?;
        Some((
            ordinal,
            Replica::new(caches, pod, set.spec.min_ready_seconds, now),
        ))
    };
    pods.into_iter().filter_map(entry).collect()
}

/// Plans one step and carries it out.
async fn step(client: &Client, observed: &ObservedState<'_>, current_template: &PodTemplateSpec) -> Outcome {
    let set = observed.set;
    let writer = Writer { client, set };
    let plan = plan::plan(observed, client.now());
    writer
        .apply_retention_policy(&observed.replicas, plan.may_scale_down)
        .await?;
    let mut results = Vec::new();
    for batch in plan.delete.chunks(BATCH) {
        results.extend(join_all(batch.iter().map(|pod| writer.delete_pod(pod))).await);
    }
    let new_pod = |&(ordinal, revision): &(i64, Revision)| match revision {
        Revision::Current => identity::new_pod(set, ordinal, observed.current, current_template),
        Revision::Update => identity::new_pod(set, ordinal, observed.update, set.template()),
    };
    for batch in plan.create.chunks(BATCH) {
        let pods: Vec<Pod> = batch.iter().map(new_pod).collect();
        results.extend(join_all(pods.iter().map(|pod| writer.create_pod(pod))).await);
        // Quota or admission would refuse the next batch too.
        if results.iter().any(Result::is_err) {
            break;
        }
    }
    results.push(writer.repair(&observed.replicas).await);
    results
        .into_iter()
        .collect::<Result<(), _>>()
        .map(|()| plan.again)
}

/// The name and template of `status.currentRevision`, or of the latest revision if that one is gone.
fn current_revision<'a>(set: &StatefulSet, history: &'a History) -> (&'a str, PodTemplateSpec) {
    let name = set.status.as_ref().and_then(|s| s.current_revision.as_deref());
    let revision = history.older.iter().find(|r| Some(r.name()) == name);
    revision
        .and_then(|r| Some((r.name(), history::template_of(r)?)))
        .unwrap_or_else(|| (history.latest.name(), set.spec.template.clone()))
}
