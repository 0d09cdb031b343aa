//! DaemonSets, and draining a node that has a DaemonSet and a StatefulSet.

use anyhow::Result;
use serde_json::json;
use skiff_tests::{Cluster, User, eventually};

use super::statefulset::{rolled_out, undo_and_restart, workload};
use crate::{has, has_columns, same};

skiff_tests::cases! {
    shared: a_template_rolls_out_with_surge_and_can_be_undone;
    own: a_drain_evicts_stateful_pods_and_leaves_daemon_pods;
}

fn a_template_rolls_out_with_surge_and_can_be_undone(cluster: &Cluster) -> Result<()> {
    let ns = cluster.namespace()?;
    let mut set = workload("DaemonSet", &cluster.image("v1")?);
    set["spec"]["updateStrategy"] = json!({"rollingUpdate": {"maxSurge": 1, "maxUnavailable": 0}});
    ns.apply(&[set])?;
    let images = || rolled_out(&ns, "ds/web", ".spec.containers[0].image");
    same(images()?, cluster.image("v1")?)?;
    has_columns(
        &ns.kubectl("get ds").succeeds()?,
        "NAME,DESIRED,CURRENT,READY,UP-TO-DATE,AVAILABLE,NODE SELECTOR,AGE",
    )?;
    ns.kubectl(format!("set image ds/web web={}", cluster.image("v2")?))
        .succeeds()?;
    same(images()?, cluster.image("v2")?)?;
    undo_and_restart(&ns, "ds/web")
}

fn a_drain_evicts_stateful_pods_and_leaves_daemon_pods(user: User) -> Result<()> {
    let cluster = Cluster::start(user)?;
    let daemons = cluster.namespace()?;
    let stateful = cluster.namespace()?;
    let image = cluster.image("v1")?;
    daemons.apply(&[workload("DaemonSet", &image)])?;
    stateful.apply(&[workload("StatefulSet", &image)])?;
    let daemon = rolled_out(&daemons, "ds/web", ".metadata.name")?;
    let node = rolled_out(&stateful, "sts/web", ".spec.nodeName")?;

    has(
        &cluster.kubectl(["drain", &node]).fails(1)?,
        &["cannot delete DaemonSet-managed Pods"],
    )?;
    let drained = cluster
        .kubectl(["drain", &node, "--ignore-daemonsets", "--timeout=60s"])
        .succeeds()?;
    has(&drained, &["pod/web-0 evicted", "drained"])?;
    same(rolled_out(&daemons, "ds/web", ".metadata.name")?, daemon.clone())?;
    // Only the daemon pod is replaced on the cordoned node.
    daemons.kubectl(["delete", "pod", &daemon]).succeeds()?;
    eventually("a new daemon pod", || {
        same(
            rolled_out(&daemons, "ds/web", ".status.phase")?.as_str(),
            "Running",
        )
    })?;
    same(
        stateful
            .kubectl("get pod web-0 -o jsonpath={.spec.nodeName}")
            .succeeds()?
            .as_str(),
        "",
    )?;
    cluster.kubectl(["uncordon", &node]).succeeds()?;
    stateful.wait_ready("web-0").map(drop)
}
