//! Services with thousands of ports work, and take nothing from other namespaces.

use anyhow::Result;
use k8s_openapi::api::core::v1::Service;
use kube::api::PostParams;
use serde_json::{Value, json};
use skiff_tests::{Lan, User, eventually, shell_pod, web_deployment};

use super::ports::{events, get};
use crate::has;

skiff_tests::cases! {
    ordinary:
        a_wide_service_is_served_within_its_namespaces_budget_of_claims;
}

/// Returns a Service of the deployment `web` with these further fields.
fn service(name: &str, ports: std::ops::Range<u16>, mut spec: Value) -> Value {
    let port = |port| json!({"name": format!("p{port}"), "port": port, "targetPort": 8080});
    spec["ports"] = ports.map(port).collect();
    spec["selector"] = json!({"app": "web"});
    json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": spec})
}

fn a_wide_service_is_served_within_its_namespaces_budget_of_claims(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    host.up(host.node_options()).succeeds()?;
    let red = host.namespace()?;
    let blue = host.namespace()?;
    let image = host.image("v1")?;
    let answers = |port: u16| {
        let to = (host.address(), port).into();
        eventually("the answer", || {
            has(&get(host.link().netns(), to)?, &["Hello from web-"])
        })
    };

    // The kernel gets these ports in several slices and transactions.
    red.apply(&[
        web_deployment("web", &image, 1),
        service("wide", 1..400, json!({})),
    ])?;
    let script = "for port in 1 200 399; do until wget -qO- wide:$port; do sleep 1; done; done";
    red.apply(&[shell_pod("client", &image, script)])?;
    has(&red.wait_succeeded("client")?, &["Hello from web-"])?;

    let external = || json!({"externalIPs": [host.address()]});
    let balancer = json!({"type": "LoadBalancer", "allocateLoadBalancerNodePorts": false});
    let mut greedy = service("greedy", 11_000..20_000, balancer);
    greedy["spec"]["selector"] = json!({"app": "none"});
    // `kubectl apply` would copy the Service into an annotation, for which it is too large.
    let greedy: Service = serde_json::from_value(greedy)?;
    host.block_on(red.api::<Service>().create(&PostParams::default(), &greedy))?;
    eventually("the event", || {
        has(
            &events(&red, "greedy")?,
            &["FailedToListen", "may claim at most 8192"],
        )
    })?;
    blue.apply(&[
        web_deployment("web", &image, 1),
        service("web", 11_000..11_001, external()),
    ])?;
    answers(11_000)?;
    red.apply(&[service("narrow", 11_001..11_002, external())])?;
    answers(11_001)
}
