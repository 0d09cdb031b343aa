//! In-place resizing of running containers.

use anyhow::{Context, Result};
use k8s_openapi::api::core::v1::{Node, Pod};
use kube::{
    Api,
    api::{ListParams, Patch, PatchParams},
};
use rustix::process::Signal;
use serde_json::{Value, json};
use skiff_tests::{Cluster, Namespace, Role, User, container_status, eventually, pod};

use crate::{has, same};

skiff_tests::cases! {
    shared: a_running_container_gets_what_it_asks_for_now, containers_follow_a_resize_of_their_pod;
    own: a_resize_waits_for_room_and_for_memory_across_an_agent_restart;
}

/// Requests new resources for the only container.
pub(super) fn resize(ns: &Namespace<'_>, cpu: &str, memory: &str) -> Result<()> {
    patch(ns, json!({"containers": [guaranteed("main", cpu, memory)]}))
}

/// Returns a container's name and resources.
pub(super) fn guaranteed(name: &str, cpu: &str, memory: &str) -> Value {
    let amounts = json!({"cpu": cpu, "memory": memory});
    json!({"name": name, "resources": {"limits": amounts, "requests": amounts}})
}

fn patch(ns: &Namespace<'_>, spec: Value) -> Result<()> {
    let patch = json!({"spec": spec});
    let pods: Api<Pod> = ns.api();
    let how = PatchParams::default();
    let patch = Patch::Strategic(patch);
    ns.cluster()
        .block_on(pods.patch_subresource("resize", "p", &how, &patch))?;
    Ok(())
}

/// Returns the reason of a condition that is present during a resize.
pub(super) fn condition(pod: &Pod, kind: &str) -> Option<String> {
    let conditions = pod.status.as_ref()?.conditions.as_ref()?;
    let found = conditions.iter().find(|condition| condition.type_ == kind)?;
    Some(found.reason.clone().unwrap_or_default())
}

/// Waits until the container has these limits, and returns its restart count.
pub(super) fn given(ns: &Namespace<'_>, cpu: &str, memory: &str) -> Result<i32> {
    let wanted = json!({"cpu": cpu, "memory": memory});
    let has_it = |pod: &Pod| {
        let is_over = ["PodResizePending", "PodResizeInProgress"]
            .iter()
            .all(|kind| condition(pod, kind).is_none());
        let status = container_status(pod, "main");
        let resources = status.and_then(|status| status.resources.as_ref());
        let limits = resources.map(|resources| serde_json::to_value(&resources.limits).unwrap_or_default());
        is_over && limits.as_ref() == Some(&wanted)
    };
    let pod = ns.wait_pod("p", &format!("to have {wanted}"), has_it)?;
    let status = container_status(&pod, "main").context("its status")?;
    same(serde_json::to_value(&status.allocated_resources)?, wanted)?;
    Ok(status.restart_count)
}

/// Checks the kernel's limits, where they are enforced: the CPU quota in microseconds per 100 ms, and memory
/// in bytes.
fn enforced(ns: &Namespace<'_>, quota: u32, bytes: u32) -> Result<()> {
    if ns.cluster().user() != User::Root {
        return Ok(());
    }
    let script = "cd /sys/fs/cgroup; cat cpu.max memory.max 2>/dev/null || cat cpu/cpu.cfs_quota_us memory/memory.limit_in_bytes";
    let words = ns.exec("p", None, &["sh", "-c", script])?;
    let numbers: Vec<&str> = words
        .split_whitespace()
        .filter(|word| *word != "100000")
        .collect();
    same(numbers, vec![&*quota.to_string(), &*bytes.to_string()])
}

fn a_running_container_gets_what_it_asks_for_now(cluster: &Cluster) -> Result<()> {
    let ns = cluster.namespace()?;
    let amounts = json!({"cpu": "200m", "memory": "64Mi"});
    let object: Value = pod(
        "p",
        json!({"terminationGracePeriodSeconds": 0, "containers": [{
            "name": "main", "image": cluster.image("v1")?,
            "resources": {"limits": amounts, "requests": amounts},
            "resizePolicy": [{"resourceName": "cpu", "restartPolicy": "NotRequired"},
                {"resourceName": "memory", "restartPolicy": "RestartContainer"}],
        }]}),
    );
    ns.apply(&[object])?;
    ns.wait_ready("p")?;
    same(given(&ns, "200m", "64Mi")?, 0)?;
    enforced(&ns, 20_000, 64 << 20)?;

    resize(&ns, "150m", "64Mi")?;
    same(given(&ns, "150m", "64Mi")?, 0)?;
    enforced(&ns, 15_000, 64 << 20)?;
    resize(&ns, "300m", "64Mi")?;
    same(given(&ns, "300m", "64Mi")?, 0)?;
    enforced(&ns, 30_000, 64 << 20)?;

    // As its policy says.
    resize(&ns, "300m", "96Mi")?;
    same(given(&ns, "300m", "96Mi")?, 1)?;
    eventually("its new limit", || enforced(&ns, 30_000, 96 << 20))?;
    // The pod's own cgroup has grown too.
    ns.kubectl("exec p -- busybox dd if=/dev/zero of=/dev/null bs=72M count=1")
        .succeeds()?;

    // More than the node has.
    is_beyond_the_node(resize(&ns, "5000", "96Mi"))?;
    enforced(&ns, 30_000, 96 << 20)?;
    resize(&ns, "250m", "96Mi")?;
    same(given(&ns, "250m", "96Mi")?, 1)?;
    enforced(&ns, 25_000, 96 << 20)
}

fn a_resize_waits_for_room_and_for_memory_across_an_agent_restart(user: User) -> Result<()> {
    let cluster = Cluster::start(user)?;
    let ns = cluster.namespace()?;
    let image = cluster.image("v1")?;
    let nodes = cluster.block_on(Api::<Node>::all(cluster.client()).list(&ListParams::default()))?;
    let cores = json!(nodes.items[0].status)["capacity"]["cpu"].clone();
    let millicores = 1000 * cores.as_str().context("the node's CPUs")?.parse::<u32>()?;
    let container = |name, cpu: &str| {
        let mut container = guaranteed(name, cpu, "64Mi");
        container["image"] = json!(image);
        container["command"] = json!(["sh", "-c", "trap exit TERM; sleep 1000 & wait"]);
        container
    };
    let mut sidecar = container("sidecar", "100m");
    sidecar["restartPolicy"] = json!("Always");
    let rest = format!("{}m", millicores - 500);
    ns.apply(&[
        pod(
            "p",
            json!({"initContainers": [sidecar], "containers": [container("main", "400m")]}),
        ),
        pod("rest", json!({"containers": [container("main", &rest)]})),
    ])?;
    ns.wait_ready("p")?;
    ns.wait_ready("rest")?;
    let wait_for = |kind: &str, reason: &str| {
        ns.wait_pod("p", reason, |pod| condition(pod, kind).as_deref() == Some(reason))
    };
    let sidecar_cpu =
        |pod: &Pod| json!(container_status(pod, "sidecar"))["resources"]["limits"]["cpu"].clone();

    patch(
        &ns,
        json!({"initContainers": [guaranteed("sidecar", "200m", "64Mi")]}),
    )?;
    same(
        sidecar_cpu(&wait_for("PodResizePending", "Deferred")?),
        json!("100m"),
    )?;
    cluster
        .processes_with(Role::Agent)
        .iter()
        .for_each(|agent| agent.signal(Signal::KILL));
    // The new agent reports this generation only if it still counts both pods.
    patch(
        &ns,
        json!({"initContainers": [guaranteed("sidecar", "300m", "64Mi")]}),
    )?;
    ns.wait_pod("p", "to stay deferred", |pod| {
        let lacking = format!("cpu, requested: 700, used: {}", millicores - 500);
        json!(pod.status).to_string().contains(&lacking)
    })?;
    ns.kubectl("delete pod rest --wait=false").succeeds()?;
    ns.wait_pod("p", "to be resized", |pod| sidecar_cpu(pod) == "300m")?;

    if user != User::Root {
        return Ok(());
    }
    let fill = "head -c 40000000 /dev/zero >/dev/shm/held";
    ns.kubectl(["exec", "p", "-c", "main", "--", "sh", "-c", fill])
        .succeeds()?;
    resize(&ns, "400m", "24Mi")?;
    let stuck = wait_for("PodResizeInProgress", "Error")?;
    has(&json!(stuck.status).to_string(), &["unable to set memory limit"])?;
    resize(&ns, "400m", "56Mi")?;
    same(given(&ns, "400m", "56Mi")?, 0)
}

fn is_beyond_the_node<T>(resized: Result<T>) -> Result<()> {
    let refusal = resized.err().context("the resize was accepted")?;
    has(
        &format!("{refusal:#}"),
        &["node didn't have enough allocatable resources"],
    )
}

fn containers_follow_a_resize_of_their_pod(cluster: &Cluster) -> Result<()> {
    let ns = cluster.namespace()?;
    let image = cluster.image("v1")?;
    let whole = |cpu: &str, memory: &str| guaranteed("", cpu, memory)["resources"].clone();
    let ask = |cpu: &str, memory: &str| patch(&ns, json!({"resources": whole(cpu, memory)}));
    let wait_for = |cpu: &str, memory: &str| {
        let wanted = whole(cpu, memory);
        ns.wait_pod("p", &format!("to have {wanted}"), |pod| {
            let status = json!(pod.status);
            status["resources"] == wanted
                && status["allocatedResources"] == wanted["requests"]
                && condition(pod, "PodResizePending").is_none()
                && condition(pod, "PodResizeInProgress").is_none()
        })
    };
    let spec = json!({
        "terminationGracePeriodSeconds": 0, "resources": whole("200m", "64Mi"),
        "initContainers": [{"name": "init", "image": image, "command": ["sh", "-c", "exit"]}],
        "containers": [{"name": "main", "image": image}, {"name": "other", "image": image, "command": ["sleep", "1000"]}],
    });
    ns.apply(&[pod("p", spec)])?;
    ns.wait_ready("p")?;
    enforced(&ns, 20_000, 64 << 20)?;

    ask("150m", "96Mi")?;
    wait_for("150m", "96Mi")?;
    enforced(&ns, 15_000, 96 << 20)?;
    // The pod's own cgroup has grown too.
    ns.kubectl("exec p -- busybox dd if=/dev/zero of=/dev/null bs=72M count=1")
        .succeeds()?;

    is_beyond_the_node(ask("5000", "96Mi"))?;
    enforced(&ns, 15_000, 96 << 20)?;

    // Each container fits into the new limit, but both together do not.
    for name in ["main", "other"] {
        let fill = format!("head -c 25000000 /dev/zero >/dev/shm/{name}");
        ns.kubectl(["exec", "p", "-c", name, "--", "sh", "-c", fill.as_str()])
            .succeeds()?;
    }
    ask("150m", "40Mi")?;
    ns.wait_pod("p", "to keep its memory", |pod| {
        condition(pod, "PodResizeInProgress").as_deref() == Some("Error")
    })?;
    ask("300m", "80Mi")?;
    let resized = wait_for("300m", "80Mi")?;
    for name in ["main", "other"] {
        same(
            container_status(&resized, name)
                .context("its status")?
                .restart_count,
            0,
        )?;
    }
    enforced(&ns, 30_000, 80 << 20)
}
