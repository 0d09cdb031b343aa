//! Volumes that are moved and copied between nodes.

mod moves;
mod recovery;
mod snapshots;
mod standby;

use std::{fs, path::PathBuf};

use anyhow::{Context, Result, ensure};
use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, json};
use skiff_tests::{Background, Host, Lan, Namespace, Output, User, eventually, is_ready, shell_pod};

use crate::same;

/// Appends numbered rows to the file `log` of each volume, between a first and a last line that name its
/// node.
const WRITER: &str = r#"say() { for volume in /v/*; do echo "$*" >>$volume/log; done; }
    trap 'stop=1' TERM; say start $NODE; row=0
    until [ "$stop" ]; do row=$((row + 1)); say $row; sleep 0.05; done; say stop $NODE $row"#;

/// The nodes `host-1`, `host-2` and so on, and a server. Each rootless node has its own range of IDs.
struct Site {
    nodes: Vec<Host>,
    server: Host,
    lan: Lan,
}

impl Site {
    fn start(users: &[User]) -> Result<Self> {
        let lan = Lan::new()?;
        let nodes: Vec<_> = users.iter().map(|user| lan.host(*user)).collect::<Result<_>>()?;
        let server = lan.host(User::Ordinary)?;
        server.serve("")?;
        for (node, millions) in nodes.iter().zip(2..) {
            if node.user() == User::Ordinary {
                node.replace_id_ranges(&format!("{}:{millions}000000:65536\n", node.user().name()?))?;
            }
            node.join(&server, "")?;
        }
        server.wait_nodes_ready(&nodes.iter().collect::<Vec<_>>())?;
        Ok(Self { nodes, server, lan })
    }

    /// Runs a test in a new namespace. A failure comes with the events, the claims and the logs.
    fn run(&self, test: impl FnOnce(&Namespace<'_>) -> Result<()>) -> Result<()> {
        let ns = self.server.namespace()?;
        test(&ns).inspect_err(|_| {
            eprintln!(
                "{}\n{}",
                ns.kubectl("get events,pods -o wide"),
                volume(&ns, "status")
            );
            for host in self.nodes.iter().chain([&self.server]) {
                eprintln!("{} {}", host.name(), host.last_words());
            }
        })
    }
}

fn volume(ns: &Namespace<'_>, words: &str) -> Output {
    ns.cluster().skiff(format!("volume {words} -n {}", ns.name()))
}

fn volume_in_background(ns: &Namespace<'_>, words: &str) -> Result<Background> {
    Background::start(
        &mut ns
            .cluster()
            .skiff_command(format!("volume {words} -n {}", ns.name()))?,
    )
}

fn wait_status(
    ns: &Namespace<'_>,
    claim: &str,
    what: &str,
    condition: impl Fn(&Value) -> bool,
) -> Result<Value> {
    eventually(what, || {
        let status = serde_json::from_str(&volume(ns, &format!("status {claim} -o json")).succeeds()?)?;
        ensure!(condition(&status), "{status}");
        Ok(status)
    })
}

fn claim(name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}})
}

/// A claim whose volume starts on `host-1`.
fn first_claim(name: &str) -> Value {
    let mut claim = claim(name);
    claim["metadata"]["annotations"] = json!({"volume.kubernetes.io/selected-node": "host-1"});
    claim
}

/// A pod that runs a script with each claim at `/v/CLAIM`.
fn user_of(ns: &Namespace<'_>, claims: &[&str], name: &str, script: &str) -> Result<Value> {
    let mut pod = shell_pod(name, &ns.cluster().image("v1")?, script);
    pod["spec"]["volumes"] = claims
        .iter()
        .map(|name| json!({"name": name, "persistentVolumeClaim": {"claimName": name}}))
        .collect();
    let container = &mut pod["spec"]["containers"][0];
    container["volumeMounts"] = claims
        .iter()
        .map(|name| json!({"name": name, "mountPath": format!("/v/{name}")}))
        .collect();
    container["env"] = json!([{"name": "NODE", "valueFrom": {"fieldRef": {"fieldPath": "spec.nodeName"}}}]);
    Ok(pod)
}

/// Runs a script in a claim's volume, and returns its output.
fn run_in(ns: &Namespace<'_>, claim: &str, script: &str) -> Result<String> {
    let name = format!("script-{}", rand::random::<u32>());
    ns.apply(&[user_of(
        ns,
        &[claim],
        &name,
        &format!("set -e; cd /v/{claim}; {script}"),
    )?])?;
    ns.wait_succeeded(&name)
}

/// Creates the claims, and the StatefulSet `db` that runs [`WRITER`] on them.
fn start_writer(ns: &Namespace<'_>, claims: &[&str]) -> Result<Pod> {
    let mut spec = user_of(ns, claims, "db", WRITER)?["spec"].take();
    spec["restartPolicy"] = json!("Always");
    spec["terminationGracePeriodSeconds"] = json!(30);
    let mut objects: Vec<_> = claims.iter().copied().map(first_claim).collect();
    objects.push(json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": "db"}, "spec": {
        "selector": {"matchLabels": {"app": "db"}}, "template": {"metadata": {"labels": {"app": "db"}}, "spec": spec}}}));
    ns.apply(&objects)?;
    wait_writer(ns, "host-1")
}

/// Waits until the writer has written to all its volumes on this node.
fn wait_writer(ns: &Namespace<'_>, node: &str) -> Result<Pod> {
    let is_there = |pod: &Pod| json!(pod.spec)["nodeName"] == node && is_ready(pod);
    let pod = ns.wait_pod("db-0", &format!("to run on {node}"), is_there)?;
    in_writer(
        ns,
        r#"for v in /v/*; do until [ "$(grep ^st $v/log | tail -n 1)" = "start $NODE" ]; do sleep 0.05; done; done"#,
    )?;
    Ok(pod)
}

fn in_writer(ns: &Namespace<'_>, script: &str) -> Result<String> {
    ns.exec("db-0", None, &["sh", "-ec", script])
}

/// Checks that a log of [`WRITER`] lacks no row, and returns its starts and stops.
fn history(log: &str) -> Result<String> {
    let mut events = Vec::new();
    let mut rows = 0;
    for line in log.lines() {
        match line.split(' ').collect::<Vec<_>>()[..] {
            ["start", _] => {
                rows = 0;
                events.push(line);
            }
            ["stop", _, last] => {
                same(last.parse()?, rows)?;
                events.push("stop");
            }
            _ => {
                rows += 1;
                same(line.parse()?, rows)?;
            }
        }
    }
    Ok(events.join(", "))
}

/// Returns the directories of all volumes and copies on a node.
fn copies(node: &Host) -> Result<Vec<PathBuf>> {
    let dir = node.data_dir().join("agent/volumes");
    if !dir.exists() {
        return Ok(Vec::new());
    }
    let paths: Vec<_> = fs::read_dir(dir)?
        .map(|entry| Ok(entry?.path()))
        .collect::<Result<_>>()?;
    Ok(paths
        .into_iter()
        .filter(|path| path.to_string_lossy().contains("pvc-"))
        .collect())
}

fn wait_empty(node: &Host) -> Result<()> {
    eventually(&format!("{} to have no copy", node.name()), || {
        same(copies(node)?, Vec::new())
    })
}

/// Returns the files of a node's copy whose name contains `kind`.
fn files(node: &Host, kind: &str) -> Result<PathBuf> {
    let found = copies(node)?
        .into_iter()
        .find(|path| path.to_string_lossy().contains(kind));
    Ok(found
        .with_context(|| format!("{} has no {kind} copy", node.name()))?
        .join("data"))
}
