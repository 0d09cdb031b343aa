//! A pod keeps its `emptyDir` and its logs across `skiff down` and a reboot, until it is deleted.

use std::fs;

use anyhow::{Result, ensure};
use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, json};
use skiff_tests::{Cluster, Lan, Namespace, User, eventually, shell_pod};

use crate::same;

skiff_tests::cases! {
    own: files_and_logs_outlast_down_and_a_reboot_but_not_their_pod;
    ordinary: down_signals_the_pods_of_every_node;
}

/// A pod that notes each start and each SIGTERM in an emptyDir. It also has the volumes that a start must
/// mount again.
fn diarist(name: &str, image: &str) -> Value {
    let script = "trap 'echo term >>/disk/diary; exit' TERM; echo start | tee -a /disk/diary /memory/diary; sleep 1000 & wait";
    let mut pod = shell_pod(name, image, script);
    pod["spec"]["restartPolicy"] = "Always".into();
    pod["spec"]["terminationGracePeriodSeconds"] = 10.into();
    pod["spec"]["volumes"] = json!([
        {"name": "disk", "emptyDir": {}},
        {"name": "memory", "emptyDir": {"medium": "Memory"}},
        {"name": "image", "image": {"reference": image}},
    ]);
    pod["spec"]["containers"][0]["volumeMounts"] = json!([
        {"name": "disk", "mountPath": "/disk", "subPath": "part"},
        {"name": "memory", "mountPath": "/memory"},
        {"name": "image", "mountPath": "/image"},
    ]);
    pod
}

fn wait_for_diary(ns: &Namespace<'_>, pod: &str, expected: &str) -> Result<()> {
    eventually("the diary", || {
        same(ns.exec(pod, None, &["cat", "/disk/diary"])?.as_str(), expected)?;
        same(ns.exec(pod, None, &["cat", "/memory/diary"])?.as_str(), "start\n")
    })
}

fn files_and_logs_outlast_down_and_a_reboot_but_not_their_pod(user: User) -> Result<()> {
    let cluster = Cluster::start(user)?;
    let ns = cluster.namespace()?;
    let image = cluster.image("v1")?;
    let mut slow = diarist("slow", &image);
    slow["spec"]["terminationGracePeriodSeconds"] = 1.into();
    slow["spec"]["containers"][0]["lifecycle"] = json!({"preStop": {"exec": {"command": ["sleep", "1000"]}}});
    ns.apply(&[
        diarist("diarist", &image),
        slow,
        shell_pod("job", &image, "echo report"),
    ])?;
    ns.wait_succeeded("job")?;
    let check = |diary: &str| {
        wait_for_diary(&ns, "diarist", diary)?;
        eventually("the logs", || {
            same(ns.kubectl("logs job").succeeds()?.as_str(), "report\n")?;
            same(
                ns.kubectl("logs diarist --previous").succeeds()?.as_str(),
                "start\n",
            )
        })?;
        ns.wait_ready("diarist").map(drop)
    };
    for pod in ["diarist", "slow"] {
        wait_for_diary(&ns, pod, "start\n")?;
        ns.wait_ready(pod)?;
    }

    cluster.down().succeeds()?;
    cluster.up("").succeeds()?;
    check("start\nterm\nstart\n")?;
    // A hook that outlasts the grace period does not cost its container the signal.
    wait_for_diary(&ns, "slow", "start\nterm\nstart\n")?;
    ns.kubectl("delete pod slow").succeeds()?;

    // A reboot ends all processes, and with them a rootless node's mounts. Those of root stay in this test.
    if user != User::Root {
        eventually("the end of all processes", || {
            let left = cluster.processes();
            left.iter().for_each(|process| process.kill());
            same(left, Vec::new())
        })?;
        skiff_sys::tree::remove(cluster.run_dir())?;
        cluster.up("").succeeds()?;
        check("start\nterm\nstart\nstart\n")?;
    }

    ns.kubectl("delete pod --all --wait=false").succeeds()?;
    ns.wait_gone::<Pod>("diarist")?;
    eventually("the files to go", || {
        for dir in ["agent/pods", "agent/logs", "agent/log-links"] {
            let left = fs::read_dir(cluster.data_dir().join(dir))?.count();
            ensure!(left == 0, "{dir} has {left} entries");
        }
        Ok(())
    })
}

fn down_signals_the_pods_of_every_node(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    host.up(format!(
        "--nodes 2 --insecure-registry={}",
        host.registry()?.address()
    ))
    .succeeds()?;
    let ns = host.namespace()?;
    let nodes = ["node-1", "node-2"];
    for node in nodes {
        let mut pod = diarist(node, &host.image("v1")?);
        pod["spec"]["nodeName"] = node.into();
        ns.apply(&[pod])?;
    }
    for node in nodes {
        wait_for_diary(&ns, node, "start\n")?;
        ns.wait_ready(node)?;
    }
    host.down().succeeds()?;
    host.up("").succeeds()?;
    for node in nodes {
        wait_for_diary(&ns, node, "start\nterm\nstart\n")?;
    }
    host.skiff("node kill 2").succeeds()?;
    host.skiff("node start 2").succeeds()?;
    wait_for_diary(&ns, "node-2", "start\nterm\nstart\nstart\n")
}
