//! The ConfigMap `coredns-custom` and node names, seen from a pod.

use std::net::IpAddr;

use anyhow::Result;
use rustix::process::Signal;
use serde_json::{Value, json};
use skiff_tests::{Cluster, Role, User, eventually, shell_pod};

use crate::{has, same};

skiff_tests::cases! {
    own: custom_names_outlast_a_broken_edit_and_an_agent_restart;
}

fn custom_names_outlast_a_broken_edit_and_an_agent_restart(user: User) -> Result<()> {
    const API: &str = "kubernetes.default.svc.cluster.local";
    let cluster = Cluster::start(user)?;
    let ns = cluster.namespace()?;
    ns.apply(&[shell_pod("client", &cluster.image("v1")?, "sleep 1000")])?;
    let client = json!(ns.wait_ready("client")?);
    let resolves = |name: &str, to: &str| {
        let script = format!("nslookup -type=a {name}. 2>&1; echo");
        eventually(name, || {
            has(&ns.exec("client", None, &["sh", "-c", &script])?, &[to])
        })
    };
    let write = |data: Value, reason: &str| {
        let metadata = json!({"name": "coredns-custom", "namespace": "kube-system"});
        let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data});
        cluster
            .kubectl_with_input("apply -f -", map.to_string())
            .succeeds()?;
        eventually(reason, || {
            same(
                cluster
                    .kubectl("get events -n kube-system")
                    .succeeds()?
                    .matches(reason)
                    .count(),
                1,
            )
        })
    };

    let host = client["status"]["hostIP"].as_str().unwrap_or_default();
    if !host.parse::<IpAddr>()?.is_loopback() {
        resolves(client["spec"]["nodeName"].as_str().unwrap_or_default(), host)?;
        resolves("host.skiff.internal", host)?;
    }

    let data = json!({
        "home.server": "home.test:53 {\r\n hosts {\r\n 192.0.2.7 nas.home.test\r\n }\r\n}",
        "api.override": format!("log\nrewrite name api.cluster.local {API}"),
    });
    write(data, "IgnoredDNSConfig")?;
    resolves("nas.home.test", "192.0.2.7")?;
    resolves("api.cluster.local", "10.96.0.1\n")?;

    write(json!({"home.server": "home.test {"}), "InvalidDNSConfig")?;
    cluster
        .processes_with(Role::Agent)
        .iter()
        .for_each(|agent| agent.signal(Signal::KILL));
    resolves(API, "10.96.0.1\n")?;
    resolves("nas.home.test", "192.0.2.7")?;

    cluster
        .kubectl("delete configmap coredns-custom -n kube-system")
        .succeeds()?;
    resolves("api.cluster.local", "NXDOMAIN")
}
