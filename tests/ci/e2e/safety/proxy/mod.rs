//! The API server's proxies reach a pod at its address, not on loopback, and no answer exhausts the server's
//! memory.

mod answers;

use std::{
    io::{Read as _, Write as _},
    net::TcpStream,
};

use anyhow::{Context as _, Result, ensure};
use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, json};
use skiff_tests::{Cluster, Lan, Namespace, Output, User, deadline, eventually, is_ready, shell_pod};

use crate::has;

skiff_tests::cases! {
    shared: a_pod_is_dialed_at_its_address_and_only_port_forward_reaches_its_loopback;
    own: a_host_network_pod_does_not_lead_to_the_hosts_loopback;
    ordinary: a_node_with_a_loopback_address_refuses_proxies_to_its_host_network, an_ipv6_service_is_dialed_at_the_pods_ipv6_address;
}

/// A pod that serves its client's address: at `address`, which may use `$POD_IPS`, on port 8080, and on
/// loopback on port 9090.
fn server(cluster: &Cluster, address: &str) -> Result<Value> {
    let script = format!(
        r#"set -e; mkdir -p /tmp/cgi-bin
        printf '#!/bin/sh\necho\necho client=$REMOTE_ADDR' >/tmp/cgi-bin/client; chmod +x /tmp/cgi-bin/client
        httpd -h /tmp -p 127.0.0.1:9090; httpd -h /tmp -p "{address}:8080"; touch /tmp/ready; sleep 1000"#
    );
    let mut pod = shell_pod("web", &cluster.image("v1")?, &script);
    let container = &mut pod["spec"]["containers"][0];
    container["env"] =
        json!([{"name": "POD_IPS", "valueFrom": {"fieldRef": {"fieldPath": "status.podIPs"}}}]);
    container["readinessProbe"] =
        json!({"exec": {"command": ["test", "-e", "/tmp/ready"]}, "periodSeconds": 1});
    Ok(pod)
}

fn service() -> Value {
    let ports = json!([{"name": "public", "port": 8080}, {"name": "private", "port": 9090}]);
    json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "web"}, "spec": {"selector": {"app": "web"}, "ports": ports}})
}

fn get(ns: &Namespace<'_>, target: &str) -> Output {
    ns.kubectl(format!(
        "get --raw /api/v1/namespaces/{}/{target}/proxy/cgi-bin/client",
        ns.name()
    ))
}

/// Checks both proxies of [`server`]. Returns the pod and what it saw as the client's address.
fn only_the_public_port_is_served(ns: &Namespace<'_>) -> Result<(Pod, String)> {
    let pod = ns.wait_pod("web", "is ready", is_ready)?;
    let client = get(ns, "pods/web:8080").succeeds()?;
    has(
        &eventually("the endpoints", || get(ns, "services/web:8080").succeeds())?,
        &[&client],
    )?;
    for target in ["pods/web:9090", "services/web:9090"] {
        has(&get(ns, target).fails(1)?, &["connection refused"])?;
    }
    Ok((pod, client))
}

fn a_pod_is_dialed_at_its_address_and_only_port_forward_reaches_its_loopback(
    cluster: &Cluster,
) -> Result<()> {
    let ns = cluster.namespace()?;
    let deny_all = json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "deny"},
        "spec": {"podSelector": {}, "policyTypes": ["Ingress", "Egress"]}});
    ns.apply(&[deny_all, server(cluster, "$POD_IPS")?, service()])?;
    let (pod, client) = only_the_public_port_is_served(&ns)?;
    let ip = pod
        .status
        .and_then(|status| status.pod_ip)
        .context("the pod's address")?;
    let (range, _) = ip.rsplit_once('.').context("an IPv4 address")?;
    ensure!(client.trim() == format!("client={range}.1"), "{ip} saw {client}");

    let mut forward = ns.kubectl_in_background("port-forward pod/web :9090")?;
    let line = forward.line(|line| line.starts_with("Forwarding from 127.0.0.1:"))?;
    let port: u16 = line.split([':', ' ']).nth(3).context("a port")?.parse()?;
    let mut stream = TcpStream::connect(("127.0.0.1", port))?;
    stream.set_read_timeout(Some(deadline()))?;
    stream.write_all(b"GET /cgi-bin/client HTTP/1.0\r\n\r\n")?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    has(&answer, &["client=127.0.0.1"])
}

fn a_host_network_pod_does_not_lead_to_the_hosts_loopback(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    host.up(host.node_options()).succeeds()?;
    let ns = host.namespace()?;
    let mut pod = server(&host, "$POD_IPS")?;
    pod["spec"]["hostNetwork"] = json!(true);
    ns.apply(&[pod, service()])?;
    let (_, client) = only_the_public_port_is_served(&ns)?;
    has(&client, &[&format!("client={}", host.address())])
}

fn a_node_with_a_loopback_address_refuses_proxies_to_its_host_network(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    host.up([host.node_options(), vec!["--node-ip=127.0.0.1".into()]].concat())
        .succeeds()?;
    let ns = host.namespace()?;
    let mut pod = server(&host, "$POD_IPS")?;
    pod["spec"]["hostNetwork"] = json!(true);
    ns.apply(&[pod])?;
    ns.wait_ready("web")?;
    has(
        &get(&ns, "pods/web:9090").fails(1)?,
        &["address not allowed", "--node-ip"],
    )
}

fn an_ipv6_service_is_dialed_at_the_pods_ipv6_address(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    let ranges = [
        "--cluster-cidr=10.42.0.0/16,fd00:42::/56",
        "--service-cidr=10.43.0.0/16,fd00:43::/112",
    ];
    host.up([host.node_options(), ranges.map(str::to_owned).into()].concat())
        .succeeds()?;
    let ns = host.namespace()?;
    let mut service = service();
    service["spec"]["ipFamilies"] = json!(["IPv6"]);
    ns.apply(&[server(&host, "[${POD_IPS#*,}]")?, service])?;
    ns.wait_ready("web")?;
    has(
        &eventually("the endpoints", || get(&ns, "services/web:8080").succeeds())?,
        &["client=[fd00:42:"],
    )?;
    has(
        &get(&ns, "pods/web:8080").fails(1)?,
        &["dial tcp 10.42.", "connection refused"],
    )
}
