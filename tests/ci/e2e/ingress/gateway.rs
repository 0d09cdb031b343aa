//! The Gateway API, with CRDs that have no schema. `tests/by-hand/gateway/run` covers the matches and
//! filters.

use std::{net::UdpSocket, time::Duration};

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use skiff_tests::{Host, Lan, Namespace, Role, User, eventually};

use super::{HTTP, admitting, controller, curl, listens, web};
use crate::{has, same};

skiff_tests::cases! {
    ordinary:
        gateways_share_the_nodes_ports_while_their_crds_exist,
        a_gateway_keeps_its_pool_address_beside_the_ingress;
}

const GROUP: &str = "gateway.networking.k8s.io";

/// Returns the CRDs of some Gateway API kinds, one of them in an old version.
pub fn crds() -> Vec<Value> {
    let crd = |(kind, plural, scope, version)| {
        let schema =
            json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
        json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
            "metadata": {"name": format!("{plural}.{GROUP}"), "annotations": {"api-approved.kubernetes.io": "unapproved, a test"}},
            "spec": {"group": GROUP, "scope": scope, "names": {"kind": kind, "plural": plural},
                "versions": [{"name": version, "served": true, "storage": true, "subresources": {"status": {}}, "schema": schema}]}})
    };
    let kinds = [
        ("GatewayClass", "gatewayclasses", "Cluster", "v1"),
        ("Gateway", "gateways", "Namespaced", "v1"),
        ("HTTPRoute", "httproutes", "Namespaced", "v1"),
        ("TCPRoute", "tcproutes", "Namespaced", "v1"),
        ("UDPRoute", "udproutes", "Namespaced", "v1alpha2"),
    ];
    kinds.map(crd).into()
}

pub fn gateway(listeners: &[(&str, u16)]) -> Value {
    let listener = |(protocol, port): &(&str, u16)| json!({"name": format!("port-{port}"), "protocol": protocol, "port": port});
    json!({"apiVersion": format!("{GROUP}/v1"), "kind": "Gateway", "metadata": {"name": "edge"},
        "spec": {"gatewayClassName": "skiff", "listeners": listeners.iter().map(listener).collect::<Vec<_>>()}})
}

pub fn route(version: &str, kind: &str, service: &str) -> Value {
    json!({"apiVersion": format!("{GROUP}/{version}"), "kind": kind, "metadata": {"name": "route"},
        "spec": {"parentRefs": [{"name": "edge"}], "rules": [{"backendRefs": [{"name": service, "port": 80}]}]}})
}

/// Installs the CRDs, an HTTPRoute to the Service `web`, and an Ingress that answers 503 for `old.test`.
pub fn prepare(ns: &Namespace<'_>, server: &Host, node: &Host) -> Result<()> {
    ns.apply(&[&crds()[..], &web(server, "web", node)?].concat())?;
    ns.kubectl("create ingress old --rule old.test/*=absent:80")
        .succeeds()?;
    wait_status(ns, "gatewayclass/skiff", &["Accepted"])?;
    ns.apply(&[route("v1", "HTTPRoute", "web")]).map(drop)
}

fn wait_status(ns: &Namespace<'_>, object: &str, texts: &[&str]) -> Result<()> {
    eventually(object, || {
        has(
            &ns.kubectl(["get", object, "-o", "jsonpath={.status}"])
                .succeeds()?,
            texts,
        )
    })
}

pub fn reaches_web(from: &Host, address: &str) -> Result<()> {
    let words = ["-sS", "--noproxy", "*", "--max-time", "10", address];
    has(&from.run("curl", words)?.succeeds()?, &["Hello from web-"])
}

fn reaches_ingress(node: &Host) -> Result<()> {
    has(&curl(node, node, "http://old.test/", &[])?, &["HTTP/1.1 503"])
}

/// Kills the node's agent. Clients that connect afterwards wait for the next agent.
fn kill_agent(node: &Host) -> Result<()> {
    let agents = node.processes_with(Role::Agent);
    agents.iter().for_each(|agent| agent.kill());
    eventually("the agent to end", || {
        same(agents.iter().any(|agent| agent.is_alive()), false)
    })
}

fn gateways_share_the_nodes_ports_while_their_crds_exist(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let near = lan.host(user)?;
    let far = lan.host(user)?;
    near.up(near.node_options()).succeeds()?;
    far.join(&near, "")?;
    near.wait_nodes_ready(&[&near, &far])?;
    let ns = near.namespace()?;
    prepare(&ns, &near, &far)?;
    ns.apply(&[
        gateway(&[
            ("HTTP", HTTP),
            ("TCP", 9000),
            ("UDP", 9001),
            ("HTTP", 80),
            ("TCP", 6443),
            ("TCP", 8443),
        ]),
        route("v1", "TCPRoute", "web"),
        admitting(&[controller()]),
    ])?;
    let addresses = [&near, &far].map(|node| node.address().to_string());
    wait_status(
        &ns,
        "gateway/edge",
        &[
            &addresses[0],
            &addresses[1],
            "ip_unprivileged_port_start=80",
            "the API server",
            "the built-in Ingress",
        ],
    )?;
    for address in &addresses {
        for port in [HTTP, 9000] {
            eventually("the route", || reaches_web(&near, &format!("{address}:{port}")))?;
        }
    }
    ns.apply(&[admitting(&[])])?;
    for address in &addresses {
        for port in [HTTP, 9000] {
            eventually("the policy", || {
                ensure!(reaches_web(&near, &format!("{address}:{port}")).is_err());
                Ok(())
            })?;
        }
    }
    ns.apply(&[admitting(&[controller()])])?;
    eventually("the route", || {
        reaches_web(&near, &format!("{}:{HTTP}", near.address()))
    })?;
    datagrams_arrive(&ns, &near, &far)?;
    let stream = near.kubectl("get --raw /apis/internal.skiff.dev/v1/gatewayconfigs?watch=true");
    has(&stream.to_string(), &["only nodes may read"])?;

    let shared = format!("{}:{HTTP}", near.address());
    kill_agent(&near)?;
    reaches_web(&near, &shared)?;
    reaches_ingress(&near)?;

    eventually("the Warning about the port", || {
        has(
            &ns.kubectl("events --for gateway/edge --types Warning")
                .succeeds()?,
            &["PortUnavailable", "ip_unprivileged_port_start=80"],
        )
    })?;
    ns.kubectl("delete ingress old").succeeds()?;
    eventually("the Ingress's port", || {
        reaches_web(&near, &format!("{}:8443", near.address()))
    })?;
    reaches_web(&near, &shared)?;

    ns.kubectl("delete crd --all").succeeds()?;
    eventually("everything to be gone", || {
        ensure!(
            [HTTP, 9000]
                .iter()
                .all(|port| !listens(&near, *port) && !listens(&far, *port))
        );
        ensure!(
            !near
                .kubectl("get services,nodes -A -o yaml")
                .succeeds()?
                .contains("skiff.dev/gateway")
        );
        Ok(())
    })
}

fn datagrams_arrive(ns: &Namespace<'_>, near: &Host, far: &Host) -> Result<()> {
    let bind = || far.link().netns().inside(|| UdpSocket::bind((far.address(), 0)));
    let client = bind()?;
    let backend = bind()?;
    backend.set_read_timeout(Some(Duration::from_millis(100)))?;
    ns.apply(&[
        route("v1alpha2", "UDPRoute", "sink"),
        json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "sink"}, "spec": {"ports": [{"port": 80, "protocol": "UDP"}]}}),
        json!({"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4",
            "metadata": {"name": "sink", "labels": {"kubernetes.io/service-name": "sink"}},
            "ports": [{"port": backend.local_addr()?.port(), "protocol": "UDP"}], "endpoints": [{"addresses": [far.address()]}]}),
    ])?;
    eventually("a datagram", || {
        client.send_to(b"ping", (near.address(), 9001))?;
        same(backend.recv(&mut [0; 8])?, 4)
    })
}

fn a_gateway_keeps_its_pool_address_beside_the_ingress(user: User) -> Result<()> {
    const ADDRESS: &str = "192.168.50.200";
    let lan = Lan::new()?;
    let node = lan.host(user)?;
    node.up([
        node.node_options(),
        vec![format!("--load-balancer-pool={ADDRESS}")],
    ]
    .concat())
        .succeeds()?;
    node.link()
        .netns()
        .ip(&format!("address add {ADDRESS}/32 dev lo"))?;
    let ns = node.namespace()?;
    prepare(&ns, &node, &node)?;
    let mut edge = gateway(&[("HTTP", HTTP), ("HTTP", 80)]);
    let own = format!("{ADDRESS}:{HTTP}");
    ns.apply(&[edge.clone()])?;
    eventually("both", || {
        reaches_web(&node, &own).and_then(|()| reaches_ingress(&node))
    })?;
    has(&curl(&node, &node, "http://other.test/", &[])?, &["HTTP/1.1 404"])?;

    edge["spec"]["addresses"] = json!([{"value": "192.168.50.201"}]);
    ns.apply(&[edge])?;
    wait_status(
        &ns,
        "gateway/edge",
        &[
            "AddressNotUsable",
            "is not in the pool",
            r#""reason":"Programmed""#,
        ],
    )?;
    kill_agent(&node)?;
    reaches_web(&node, &own)?;

    ns.kubectl("delete gateway edge").succeeds()?;
    eventually("the address to be free", || {
        ensure!(
            !ns.kubectl("get services").succeeds()?.contains(ADDRESS) && reaches_web(&node, &own).is_err()
        );
        Ok(())
    })?;
    reaches_ingress(&node)
}
