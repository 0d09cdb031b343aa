//! Keeps a woken pod from running beside its terminating predecessor, where both would write one volume.
//!
//! A ReplicaSet replaces a terminating pod at once. The mark that prevents this is on the old pod, so it
//! holds however the workload wakes, even through the deletion of its Service.

use std::{sync::Arc, time::Duration};

use k8s_openapi::api::{apps::v1::ReplicaSet, core::v1::Pod};
use skiff_objects::PodFacts as _;

use super::service;
use crate::machinery::{Caches, Client, Error, Object};

/// The annotation of a pod that sleep deletes. Its workload creates no pod until the marked one has ended.
const EXCLUSIVE: &str = "skiff.dev/sleep-exclusive";
/// The polling interval of a ReplicaSet that [`must_wait`], because the end of another set's pod does not
/// queue it.
pub const RECHECK: Duration = Duration::from_millis(250);

/// Marks the pods that a set is about to delete for sleep, if they write a shared volume or their strategy is
/// `Recreate`.
pub async fn mark(client: &Client, set: &ReplicaSet, victims: &[Arc<Pod>]) -> Result<(), Error> {
    let is_recreate = || {
        let deployment = client
            .caches
            .deployments
            .get(set.namespace(), &set.controller()?.name)?;
        Some(deployment.spec.strategy.as_ref()?.type_.as_deref()? == "Recreate")
    };
    if set.spec.replicas != Some(0) {
        return Ok(());
    }
    for pod in victims {
        if (is_writer(pod) || is_recreate() == Some(true)) && service::is_sleeping(&client.caches, pod) {
            let mut marked = Pod::clone(pod);
            marked.annotations_mut().insert(EXCLUSIVE.into(), "true".into());
            client.patch(&**pod, &marked, "").await?;
        }
    }
    Ok(())
}

/// Whether a marked pod of this set, or of another revision of its Deployment, still runs.
pub fn must_wait(caches: &Caches, set: &ReplicaSet) -> bool {
    let revisions = set
        .controller()
        .map(|owner| caches.replica_sets.owned_by(set.namespace(), &owner.uid))
        .unwrap_or_default();
    let others = revisions
        .iter()
        .map(|other| other.uid())
        .filter(|uid| *uid != set.uid());
    let members = others
        .chain([set.uid()])
        .flat_map(|uid| caches.pods.members(set.namespace(), uid));
    members
        .filter(|member| member.is_deleting && !member.summary.has_ended)
        .filter_map(|member| caches.pods.get_key(&member.key))
        .any(|pod| pod.annotations().contains_key(EXCLUSIVE))
}

fn is_writer(pod: &Pod) -> bool {
    let Some(spec) = &pod.spec else { return false };
    spec.volumes.iter().flatten().any(|volume| {
        let mounts = pod
            .init_and_main_containers()
            .flat_map(|container| container.volume_mounts.iter().flatten());
        let is_read_only = mounts
            .filter(|mount| mount.name == volume.name)
            .map(|mount| mount.read_only == Some(true))
            .min();
        let outlives_pod =
            volume.persistent_volume_claim.is_some() || volume.host_path.is_some() || volume.nfs.is_some();
        // A block device has no mount, and counts as written.
        outlives_pod && is_read_only != Some(true)
    })
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::{apps::v1::Deployment, core::v1::Service};
    use serde_json::json;

    use super::*;
    use crate::testing::{Cluster, cluster::deployment};

    #[tokio::test(start_paused = true)]
    async fn a_writer_is_replaced_only_after_it_has_ended() {
        const LIMIT: Duration = Duration::from_secs(5);
        for (is_read_only, image, overlapping) in [(false, "v1", 1), (false, "v2", 1), (true, "v1", 2)] {
            let mut cluster = Cluster::new();
            cluster.node("n1", "8");
            cluster.start();
            let api = &cluster.api;
            let workload = |replicas, image| {
                let mut workload = deployment("db", replicas, image);
                let pod = &mut workload["spec"]["template"]["spec"];
                pod["volumes"] = json!([{"name": "data", "hostPath": {"path": "/data"}}]);
                pod["containers"][0]["volumeMounts"] =
                    json!([{"name": "data", "mountPath": "/data", "readOnly": is_read_only}]);
                workload
            };
            api.put::<Deployment>(workload(1, "v1"));
            api.put::<Service>(json!({"spec": {"selector": {"app": "db"}},
                "metadata": {"namespace": "default", "name": "db", "annotations": {skiff_sleep_plan::RECORD: ""}}}));
            cluster.settle(LIMIT).await;
            for next in [workload(0, "v1"), workload(1, image)] {
                api.change::<Deployment>("default", "db", |stored| stored["spec"] = next["spec"].clone());
                // The clock is paused, and no agent ends the old pod.
                tokio::time::sleep(LIMIT).await;
            }
            assert_eq!(api.all::<Pod>().len(), overlapping, "{is_read_only} {image}");
            cluster
                .until("a successor", LIMIT, |api| {
                    api.all::<Pod>().iter().any(service::is_live)
                })
                .await;
        }
    }
}
