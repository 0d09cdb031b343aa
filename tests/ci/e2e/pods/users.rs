//! Pods with `hostUsers: false`.

use std::{collections::BTreeSet, fs, os::unix::fs::MetadataExt as _};

use anyhow::{Context, Result, ensure};
use serde_json::json;
use skiff_tests::{Cluster, Namespace, Role, User, container_status, eventually, pod, shell_pod};

use crate::{has, same};

skiff_tests::cases! {
    root: users_of_a_pod_are_nobody_on_the_host;
}

fn users_of_a_pod_are_nobody_on_the_host(user: User) -> Result<()> {
    let cluster = Cluster::start(user)?;
    let ns = cluster.namespace()?;
    let image = cluster.image("v1")?;
    let host = cluster.home().join("of-the-host");
    fs::create_dir(&host)?;
    let script = "id -u; stat -c '%u %g %a' /v /memory /host; stat -L -c '%u %g %a' /map/key /secret/key
        touch /v/file /memory/file /host/file /sub/file /dev/shm/file /etc/file && echo written
        stat -c '%u %g' /v/file /host/file /v/part/file
        busybox ip link set lo mtu 1400 && echo administers >/dev/stdout
        echo bye >/dev/termination-log
        until test -f /tmp/end; do busybox usleep 50000; done";
    let mounts = json!([
        {"name": "v", "mountPath": "/v"}, {"name": "memory", "mountPath": "/memory"}, {"name": "host", "mountPath": "/host"},
        {"name": "map", "mountPath": "/map"}, {"name": "secret", "mountPath": "/secret"},
        {"name": "v", "mountPath": "/sub", "subPath": "part"},
    ]);
    let spec = json!({
        "hostUsers": false, "terminationGracePeriodSeconds": 1, "shareProcessNamespace": true,
        "securityContext": {"fsGroup": 2000, "sysctls": [
            {"name": "kernel.shm_rmid_forced", "value": "1"}, {"name": "net.ipv4.ping_group_range", "value": "0 2147483647"},
        ]},
        "volumes": [
            {"name": "v", "emptyDir": {}}, {"name": "memory", "emptyDir": {"medium": "Memory"}},
            {"name": "host", "hostPath": {"path": host}}, {"name": "map", "configMap": {"name": "m"}},
            {"name": "secret", "secret": {"secretName": "s", "defaultMode": 0o400}},
        ],
        "containers": [
            {"name": "main", "image": image, "command": ["sh", "-c", script], "volumeMounts": mounts,
                "securityContext": {"capabilities": {"add": ["NET_ADMIN"]}},
                "readinessProbe": {"exec": {"command": ["test", "-f", "/host/file"]}, "periodSeconds": 1}},
            {"name": "user", "image": image, "securityContext": {"runAsUser": 1000}, "volumeMounts": mounts,
                "command": ["sh", "-c", "cat /secret/key; touch /v/user; stat -c '%u %g' /v/user; while sleep 0.1; do echo tick; done"]},
            {"name": "web", "image": image, "readinessProbe": {"httpGet": {"path": "/", "port": 8080}, "periodSeconds": 1}},
        ],
    });
    ns.apply(&[
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "m"}, "data": {"key": "value"}}),
        json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "s"}, "stringData": {"key": "open\n"}}),
        pod("p", spec),
    ])?;
    ns.wait_ready("p")?;
    let said = "0\n0 2000 2777\n0 2000 3777\n0 0 755\n0 2000 644\n0 2000 440\nwritten\n0 2000\n0 0\n0 2000\nadministers\n";
    eventually("its words", || {
        same(ns.kubectl("logs p -c main").succeeds()?.as_str(), said)
    })?;
    eventually("the first tick", || {
        has(
            &ns.kubectl("logs p -c user").succeeds()?,
            &["open\n1000 2000\ntick\n"],
        )
    })?;
    ns.kubectl_in_background("attach p -c user")?
        .line(|line| line == "tick")?;

    // On the host, the pod's files belong to root, and its processes to no real user.
    same(fs::metadata(host.join("file"))?.uid(), 0)?;
    let owners = host_uids(&cluster)?;
    ensure!(owners.len() >= 3, "a container has no process: {owners:?}");
    ensure!(owners.iter().all(|(uid, _)| *uid >= 1 << 16), "{owners:?}");
    let mut ids = BTreeSet::from([first_id(&ns, "p")?]);
    let start = |name: &str| -> Result<u32> {
        let mut other = shell_pod(name, &image, "sleep 1000");
        other["spec"]["hostUsers"] = json!(false);
        // The container is privileged only inside its user namespace.
        other["spec"]["containers"][0]["securityContext"] = json!({"privileged": true});
        ns.apply(&[other])?;
        ns.wait_ready(name)?;
        first_id(&ns, name)
    };
    ensure!(ids.insert(start("other")?), "two pods have the same users");

    ns.end_container("exec p -c main -- touch /tmp/end")?;
    let again = ns.wait_pod("p", "to be restarted", |pod| {
        container_status(pod, "main").is_some_and(|status| status.restart_count == 1 && status.ready)
    })?;
    let last =
        container_status(&again, "main").and_then(|status| status.last_state.as_ref()?.terminated.as_ref());
    same(last.context("its end")?.message.as_deref(), Some("bye\n"))?;

    let agent = cluster.processes_with(Role::Agent).pop().context("an agent")?;
    agent.kill();
    eventually("another agent", || {
        let agents = cluster.processes_with(Role::Agent);
        ensure!(
            agents.iter().any(|found| *found != agent && found.is_alive()),
            "none yet"
        );
        ensure!(ids.contains(&first_id(&ns, "p")?), "it has others now");
        Ok(())
    })?;
    ensure!(ids.insert(start("later")?), "two pods have the same users");
    Ok(())
}

/// Returns the host's uid and the command of each process in a pod. The containers' loops and probes start
/// and end some all the time.
fn host_uids(cluster: &Cluster) -> Result<Vec<(u32, String)>> {
    let mut found = Vec::new();
    for process in cluster.processes_with(Role::Container) {
        let status = match fs::read_to_string(format!("/proc/{}/status", process.pid)) {
            Err(_) if !process.is_alive() => continue,
            status => status?,
        };
        let values = |name: &str| {
            let line = status.lines().find_map(|line| line.strip_prefix(name));
            line.map(str::split_whitespace).context(name.to_owned())
        };
        // The runtime's process for an exec probe is root until it has joined the container.
        let is_runtime = process.command.is_empty() || process.command.contains("skiff");
        if !is_runtime || values("NSpid:")?.last() == Some("1") {
            let real = values("Uid:")?.next().context("the real uid")?;
            found.push((real.parse()?, process.command));
        }
    }
    Ok(found)
}

/// Returns the host UID of the pod's root.
fn first_id(ns: &Namespace<'_>, pod: &str) -> Result<u32> {
    let map = ns
        .kubectl(format!("exec {pod} -- cat /proc/self/uid_map"))
        .succeeds()?;
    let numbers: Vec<u32> = map.split_whitespace().map(str::parse).collect::<Result<_, _>>()?;
    same((numbers[0], numbers[2]), (0, 1 << 16))?;
    ensure!(numbers[1] >= 1 << 16, "{map}");
    Ok(numbers[1])
}
