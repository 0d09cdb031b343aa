//! Memory limits, which the agent enforces by sampling where it has no cgroup.

use anyhow::{Context, Result};
use rustix::process::Signal;
use serde_json::{Value, json};
use skiff_tests::{Cluster, Namespace, Role, User, container_status, eventually, pod};

use super::resize::{condition, given, guaranteed, resize};
use crate::{has, same};

skiff_tests::cases! {
    shared: a_pod_level_limit_bounds_the_containers_together;
    own: a_limit_spares_shared_pages_and_follows_a_resize_and_an_agent_restart;
}

/// Returns a command that holds a buffer, and prints `held` once that is full.
fn hold(mebibytes: u32) -> String {
    let reader = "{ head -c 1 >/dev/null; echo held; sleep 1000; }";
    format!("busybox dd if=/dev/zero bs={mebibytes}M count=1 | {reader}")
}

fn wait_for_log(ns: &Namespace<'_>, text: &str) -> Result<()> {
    eventually(text, || has(&ns.kubectl("logs p").succeeds()?, &[text]))
}

/// Waits for a container to end, and checks that it was killed for its memory.
fn wait_killed(ns: &Namespace<'_>, name: &str) -> Result<()> {
    let end = |pod: &_| json!(container_status(pod, name))["state"]["terminated"].clone();
    let ended = end(&ns.wait_pod("p", "to be killed", |pod| !end(pod).is_null())?);
    same(
        json!([ended["exitCode"], ended["reason"]]),
        json!([137, "OOMKilled"]),
    )
}

fn a_pod_level_limit_bounds_the_containers_together(cluster: &Cluster) -> Result<()> {
    let ns = cluster.namespace()?;
    let image = cluster.image("v1")?;
    let container = |name: &str, mebibytes: u32| -> Value {
        let size = format!("bs={mebibytes}M");
        json!({"name": name, "image": image, "command": ["busybox", "dd", "if=/dev/zero", "of=/dev/null", size]})
    };
    let spec = json!({
        "restartPolicy": "Never", "terminationGracePeriodSeconds": 0, "resources": {"limits": {"memory": "64Mi"}},
        "containers": [container("small", 20), container("large", 52)],
    });
    ns.apply(&[pod("p", spec)])?;
    wait_killed(&ns, "large")?;
    ns.exec("p", Some("small"), &["true"]).map(drop)
}

fn a_limit_spares_shared_pages_and_follows_a_resize_and_an_agent_restart(user: User) -> Result<()> {
    let cluster = Cluster::start(user)?;
    let ns = cluster.namespace()?;
    // Nine processes share the variable, and their resident sizes add up to more than the limit.
    let script = format!(
        "shared=$(head -c 10000000 /dev/zero | tr '\\0' x)
        for _ in 1 2 3 4 5 6 7 8; do {{ sleep 1000; true; }} & done
        echo forked
        until test -f /tmp/more; do sleep 0.1; done
        {} &
        until test -f /tmp/most; do sleep 0.1; done
        exec busybox dd if=/dev/zero of=/dev/null bs=160M",
        hold(64)
    );
    let mut container = guaranteed("main", "500m", "72Mi");
    container["image"] = json!(cluster.image("v1")?);
    container["command"] = json!(["sh", "-c", script]);
    let spec =
        json!({"restartPolicy": "Never", "terminationGracePeriodSeconds": 0, "containers": [container]});
    ns.apply(&[pod("p", spec)])?;
    wait_for_log(&ns, "forked")?;

    // A lower limit is granted only after a measurement.
    resize(&ns, "500m", "6Mi")?;
    let stuck = ns.wait_pod("p", "to keep its memory", |pod| {
        condition(pod, "PodResizeInProgress").as_deref() == Some("Error")
    })?;
    has(&json!(stuck.status).to_string(), &["unable to set memory limit"])?;
    resize(&ns, "500m", "48Mi")?;
    given(&ns, "500m", "48Mi")?;

    resize(&ns, "500m", "128Mi")?;
    given(&ns, "500m", "128Mi")?;
    ns.exec("p", None, &["touch", "/tmp/more"])?;
    wait_for_log(&ns, "held")?;

    let agent = cluster.processes_with(Role::Agent).pop().context("an agent")?;
    agent.signal(Signal::KILL);
    // Only the next agent can apply this.
    resize(&ns, "400m", "128Mi")?;
    given(&ns, "400m", "128Mi")?;
    // The container may die before the command has returned, so only its end counts.
    eventually("the end", || {
        let _ = ns.exec("p", None, &["touch", "/tmp/most"]);
        has(&ns.kubectl("get pod p").succeeds()?, &["OOMKilled"])
    })?;
    wait_killed(&ns, "main")
}
