//! Leaves out the failures that a later success has replaced.

use std::collections::{HashMap, HashSet};

use serde_json::Value;
use skiff_objects::{Conditions as _, PodFacts as _};

use super::Case;
use crate::{
    api::{CRON_JOBS, DEPLOYMENTS, JOBS, PODS},
    cache::Lookup,
    object::Object as _,
};

fn owner(object: &Value) -> &str {
    object.controller().map_or("", |owner| owner.text("uid"))
}

/// Removes the failed Jobs and pods that a success has replaced. The object that the user asked about always
/// stays.
pub fn forget(case: &mut Case) {
    let last_success = |job: &Value| {
        let owner = job.controller().filter(|owner| owner["kind"] == "CronJob")?;
        let all = case.evidence.list(&CRON_JOBS, job.namespace())?;
        all.get(job.namespace(), owner.text("name"))?
            .time("status.lastSuccessfulTime")
    };
    let mut past = HashSet::new();
    let mut settled = HashSet::new();
    for job in case.subjects_of(&JOBS).map(|job| &*job.object) {
        let is_replaced = job.has_condition("Failed", "True")
            && !case.is_root(job)
            && last_success(job) > job.time("metadata.creationTimestamp");
        if is_replaced {
            past.insert(job.uid().to_owned());
        }
        if is_replaced || job.has_condition("Complete", "True") {
            settled.insert(job.uid());
        }
    }
    let mut failed_replicas = HashMap::<_, HashSet<_>>::new();
    let pods = case.subjects_of(&PODS).map(|pod| &*pod.object);
    for pod in pods.filter(|pod| pod.phase() == "Failed" && !case.is_root(pod)) {
        if settled.contains(owner(pod)) {
            past.insert(pod.uid().to_owned());
        } else if pod
            .controller()
            .is_some_and(|owner| owner["kind"] == "ReplicaSet")
        {
            failed_replicas
                .entry(pod.namespace())
                .or_default()
                .insert(pod.uid());
        }
    }
    for deployment in case
        .subjects_of(&DEPLOYMENTS)
        .map(|deployment| &*deployment.object)
    {
        let namespace = deployment.namespace();
        if let Some(failed) = failed_replicas.get(namespace)
            && deployment.int("status.availableReplicas") >= deployment.int("spec.replicas")
            && let Some(pods) = case.evidence.list(&PODS, namespace)
        {
            let own = pods.find(namespace, Lookup::SelectedBy(deployment.at("spec.selector")));
            let replaced = own.map(|pod| pod.uid()).filter(|uid| failed.contains(uid));
            past.extend(replaced.map(str::to_owned));
        }
    }
    case.subjects
        .retain(|subject| subject.object.is_deleting() || !past.contains(subject.object.uid()));
}
