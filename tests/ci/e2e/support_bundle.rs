//! `skiff support-bundle`.

use std::{fs, process::Command};

use anyhow::{Result, ensure};
use serde_json::json;
use skiff_tests::{Cluster, Lan, User, eventually, run, shell_pod};

use crate::has;

skiff_tests::cases! {
    ordinary:
        a_bundle_has_no_secret_and_needs_no_server,
        a_workers_bundle_has_its_node;
}

/// Returns the content of all files of a new bundle.
fn bundle(cluster: &Cluster) -> Result<String> {
    let file = cluster.home().join("support.tar.gz");
    cluster
        .skiff(format!("support-bundle {}", file.display()))
        .succeeds()?;
    run(Command::new("tar").arg("-xzOf").arg(file))?.succeeds()
}

fn a_bundle_has_no_secret_and_needs_no_server(user: User) -> Result<()> {
    let cluster = Cluster::start(user)?;
    cluster
        .kubectl("create secret generic db --from-literal=password=hunter2")
        .succeeds()?;
    let leak = json!({"exec": {"command": ["sh", "-c", "echo hunter2; echo hunter2; exit 1"]}});
    let image = cluster.image("v1")?;
    let [mut probed, mut hooked] =
        ["probed", "hooked"].map(|name| shell_pod(name, &image, "echo hunter2; sleep 1000"));
    probed["spec"]["containers"][0]["readinessProbe"] = leak.clone();
    hooked["spec"]["containers"][0]["lifecycle"] = json!({"postStart": leak});
    let ns = cluster.namespace()?;
    ns.apply(&[probed, hooked])?;
    eventually("the secret in an event and in the log", || {
        has(&cluster.kubectl("get events -A").succeeds()?, &["hunter2"])?;
        has(
            &fs::read_to_string(cluster.data_dir().join("logs/agent.log"))?,
            &["hunter2"],
        )
    })?;
    let text = bundle(&cluster)?;
    has(
        &text,
        &[
            "gitVersion",
            "kubeletVersion",
            "restartCount",
            "Unhealthy",
            "postStart hook failed",
        ],
    )?;
    let token = cluster.skiff("token").succeeds()?;
    for secret in ["hunter2", "aHVudGVyMg", "PRIVATE KEY", "LS0tLS1", token.trim()] {
        ensure!(!text.contains(secret), "{secret} is in\n{text}");
    }
    drop(ns);
    cluster.down().succeeds()?;
    has(&bundle(&cluster)?, &["\"kernel\"", "serving", "API objects: "])
}

fn a_workers_bundle_has_its_node(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let server = lan.host(user)?;
    let worker = lan.host(user)?;
    server.serve("")?;
    worker.join(&server, "")?;
    server.wait_nodes_ready(&[&worker])?;
    let text = bundle(&worker)?;
    ensure!(!text.contains(".jsonl: "), "a list is missing in\n{text}");
    has(&text, &["kubeletVersion", "\"Ready\""])
}
