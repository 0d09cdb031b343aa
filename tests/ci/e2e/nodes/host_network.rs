//! Rootless `hostNetwork` pods as clients of the cluster.

use std::{io::Read as _, net::TcpStream, time::Duration};

use anyhow::{Context as _, Result, ensure};
use rustix::process::Signal;
use serde_json::{Value, json};
use skiff_tests::{Host, Namespace, Role, User, container_status, eventually, is_ready, need, shell_pod};

use super::{Pair, address_of, inside};
use crate::{has, pods::host, same};

skiff_tests::cases! {
    ordinary:
        host_network_pods_reach_the_cluster_as_their_node;
}

const SCRIPT: &str = "/usr/bin/python3 /script/run.py";

/// The addresses of the second node's host among its pods.
const SOURCES: &str = "10.200.1.0 fd00:200:0:1::";

fn python_pod(pair: &Pair, name: &str, node: &Host, command: &str) -> Result<Value> {
    let (mut volumes, mut mounts) = host::libraries();
    volumes.push(json!({"name": "script", "configMap": {"name": "script"}}));
    mounts.push(json!({"name": "script", "mountPath": "/script"}));
    let mut pod = shell_pod(name, &pair.server.image("v1")?, command);
    let spec = &mut pod["spec"];
    spec["nodeName"] = json!(node.name());
    spec["restartPolicy"] = json!("Always");
    spec["volumes"] = json!(volumes);
    let container = &mut spec["containers"][0];
    container["name"] = json!("main");
    container["volumeMounts"] = json!(mounts);
    container["env"] =
        json!([{"name": "HOST_IP", "valueFrom": {"fieldRef": {"fieldPath": "status.hostIP"}}}]);
    container["readinessProbe"] = json!({"tcpSocket": {"port": 7000}, "periodSeconds": 1});
    Ok(pod)
}

fn reach(ns: &Namespace<'_>, pod: &str, hosts: &str) -> Result<String> {
    Ok(inside(ns, pod, &format!("{SCRIPT} reach {hosts}"))?
        .trim()
        .to_owned())
}

fn host_network_pods_reach_the_cluster_as_their_node(user: User) -> Result<()> {
    need("python3")?;
    let ranges = "--cluster-cidr 10.200.0.0/16,fd00:200::/56 --service-cidr 10.201.0.0/16,fd00:201::/112";
    let pair = Pair::start_with(user, user, ranges)?;
    let node = &pair.far;
    let ns = pair.server.namespace()?;
    let mut objects = vec![
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "script"},
        "data": {"run.py": include_str!("host_network.py")}}),
    ];
    for (name, node) in [("local", node), ("remote", &pair.server)] {
        objects.push(python_pod(&pair, name, node, &format!("exec {SCRIPT} serve"))?);
        objects.push(
            json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name},
            "spec": {"selector": {"app": name}, "ipFamilyPolicy": "RequireDualStack",
                "ports": [{"name": "tcp", "port": 7000}, {"name": "udp", "port": 7000, "protocol": "UDP"}]}}),
        );
    }
    ns.apply(&objects)?;
    let local = address_of(&ns, "local")?;
    let remote = address_of(&ns, "remote")?;

    // An address of the host within the pod range stays the host's.
    node.link().netns().ip("address add 10.200.9.1/24 dev eth0")?;
    let relay = format!("exec nc -ll -p 7002 -e {SCRIPT} reach 127.0.0.1 10.200.9.1 {local}");
    let unprivileged =
        json!({"runAsUser": 1000, "allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}});
    for (name, command, security) in [
        ("plain", relay, unprivileged),
        (
            "privileged",
            format!("exec {SCRIPT} serve"),
            json!({"privileged": true}),
        ),
    ] {
        let mut pod = python_pod(&pair, name, node, &command)?;
        pod["spec"]["hostNetwork"] = json!(true);
        pod["spec"]["dnsPolicy"] = json!("ClusterFirstWithHostNet");
        pod["spec"]["containers"][0]["securityContext"] = security;
        pod["spec"]["containers"][0]["readinessProbe"]["tcpSocket"]["host"] = json!(local);
        ns.apply(&[pod])?;
    }
    ns.wait_ready("plain")?;
    ns.wait_ready("privileged")?;
    eventually("the Services", || reach(&ns, "plain", "local remote"))?;
    let pods = format!("{local} {remote} ::ffff:{remote} fd00:200::2 fd00:200:0:1::2");
    for pod in ["plain", "privileged"] {
        same(reach(&ns, pod, &pods)?.as_str(), SOURCES)?;
        inside(&ns, pod, &format!("{SCRIPT} habits {local}"))?;
    }
    same(
        ns.kubectl("get events -o name --field-selector reason=HostNetworkLimited")
            .succeeds()?
            .as_str(),
        "",
    )?;

    ns.apply(&[
        json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "closed"},
        "spec": {"podSelector": {}}}),
    ])?;
    for (pod, to) in [("plain", &remote), ("remote", &local)] {
        eventually("the policy", || {
            has(
                &inside(&ns, pod, &format!("nc -w 1 {to} 7000 -e true || echo denied"))?,
                &["denied"],
            )
        })?;
    }
    reach(&ns, "plain", &format!("local {local}"))?;
    failures_heal(&pair, &ns)
}

fn failures_heal(pair: &Pair, ns: &Namespace<'_>) -> Result<()> {
    let node = &pair.far;
    node.end("agent", Signal::KILL)?;
    let mut relay = node.inside(|| TcpStream::connect("127.0.0.1:7002"))?;
    relay.set_read_timeout(Some(Duration::from_secs(30)))?;
    let mut seen = String::new();
    relay.read_to_string(&mut seen)?;
    same(seen.trim(), "10.200.1.0 10.200.9.1 127.0.0.1")?;
    node.join(&pair.server, "")?;
    eventually("the next agent", || reach(ns, "plain", "local"))?;

    ns.kubectl("delete pod privileged --now").succeeds()?;
    let redirector = eventually("one redirector to exit", || {
        let mut all = node.processes_with(Role::Redirector);
        ensure!(all.len() == 1, "{all:?}");
        all.pop().context("a redirector")
    })?;
    // An exec ends with the pod.
    std::thread::scope(|scope| {
        let exec = scope.spawn(|| ns.kubectl("exec plain -- sleep 1000"));
        eventually("the exec", || inside(ns, "plain", "busybox pidof sleep"))?;
        redirector.kill();
        exec.join().expect("no panic").fails(1)
    })?;
    ns.wait_pod("plain", "to run again", |pod| {
        is_ready(pod) && container_status(pod, "main").is_some_and(|status| status.restart_count == 1)
    })?;
    reach(ns, "plain", "local").map(drop)
}
