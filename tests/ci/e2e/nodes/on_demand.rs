//! Nodes of a large cluster receive only the endpoints that they use.

use std::{collections::BTreeSet, fs, net::SocketAddr};

use anyhow::{Context as _, Result};
use rustix::process::Signal;
use serde_json::{Value, json};
use skiff_tests::{Host, Lan, Namespace, User, eventually};

use super::restart::{
    Site,
    load::{Kind, PORT, Path, Place},
    path,
};
use crate::{has, same};

skiff_tests::cases! {
    ordinary: first_clients_wait_for_endpoints_which_then_outlast_a_restart_and_the_server;
}

fn service(name: &str, app: &str, mut spec: Value) -> Value {
    spec["selector"] = json!({"app": app});
    spec["ports"] = json!([{"name": "tcp", "port": PORT}, {"name": "udp", "port": PORT, "protocol": "UDP"}]);
    json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": spec})
}

/// Returns the names of the Services in a node's proxy that have backends, or of those that have none.
fn proxied(ns: &Namespace<'_>, node: &Host, has_backends: bool) -> Result<String> {
    let report = ns
        .cluster()
        .get_raw(&format!("/api/v1/nodes/{}/proxy/services", node.name()))?;
    let report = serde_json::from_str::<Value>(&report)?;
    let prefix = format!("{}/", ns.name());
    let ports = report["ports"]
        .as_array()
        .context("ports")?
        .iter()
        .filter(|port| port["backends"][0].is_object() == has_backends);
    let names: BTreeSet<_> = ports
        .filter_map(|port| port["service"].as_str()?.strip_prefix(&prefix))
        .collect();
    Ok(Vec::from_iter(names).join(" "))
}

fn first_clients_wait_for_endpoints_which_then_outlast_a_restart_and_the_server(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let server = lan.host(user)?;
    let near = lan.host(user)?;
    let far = lan.host(user)?;
    server.serve("")?;
    near.join_monitored(&server, "--on-demand-endpoints 2")?;
    let ns = server.namespace()?;
    let outside = Place::in_netns(lan.switch())?;
    let here = Site::start(&ns, "here", &near, near.name(), 30_001)?;
    eventually("a small cluster's node to follow all", || {
        same(&*proxied(&ns, &near, true)?, "here")
    })?;
    far.join(&server, "--on-demand-endpoints 2")?;
    eventually("the cluster to be large", || {
        has(
            &fs::read_to_string(near.data_dir().join("logs/agent.log"))?,
            &["endpoints on demand"],
        )
    })?;

    let headless = json!({"clusterIP": "None"});
    let mut services = vec![
        service("names", "there", headless.clone()),
        service("reverse", "here", headless),
        service("empty", "none", json!({})),
    ];
    services.extend(["routed", "tcp", "udp", "unused"].map(|name| service(name, "there", json!({}))));
    ns.apply(&services)?;
    ns.kubectl("create ingress web --rule web.test/*=routed:tcp")
        .succeeds()?;
    let there = Site::start(&ns, "there", &far, far.name(), 30_002)?;
    path("the other node", Kind::Http, &here.place, there.pod).wait()?;
    eventually("the slices, the Services and the Ingress", || {
        let ready = ns
            .kubectl("get endpointslices -o jsonpath={..conditions.ready}")
            .succeeds()?;
        same(ready.matches("true").count(), 8)?;
        same(&*proxied(&ns, &near, false)?, "empty routed tcp there udp unused")?;
        has(
            &ns.kubectl("get ingress web -o jsonpath={..ip}").succeeds()?,
            &[&near.address().to_string()],
        )
    })?;

    let from_pod = |name, kind| anyhow::Ok(path(name, kind, &here.place, ns.cluster_address(name)?));
    let on_near = |name, port| {
        path(
            name,
            Kind::Http,
            &outside,
            SocketAddr::from((near.address(), port)),
        )
    };
    let paths = [
        from_pod("tcp", Kind::Http)?,
        from_pod("udp", Kind::Udp)?,
        on_near("a node port", 30_002),
        on_near("the Ingress", 8080),
    ];
    paths.iter().try_for_each(Path::once)?;
    let refusal = from_pod("empty", Kind::Http)?
        .once()
        .err()
        .context("a connection without endpoints")?;
    has(&format!("{refusal:#}"), &["Connection refused"])?;
    let look_up = |what: String| ns.kubectl(format!("exec here -- nslookup {what}")).succeeds();
    let srv = format!("-type=srv _tcp._tcp.names.{}.svc.cluster.local", ns.name());
    has(
        &look_up(srv)?,
        &[&format!(
            "{PORT} {}.names.",
            there.pod.ip().to_string().replace('.', "-")
        )],
    )?;
    has(&look_up(here.pod.ip().to_string())?, &[".reverse."])?;
    same(&*proxied(&ns, &near, false)?, "empty unused")?;
    same(&*proxied(&ns, &far, true)?, "")?;

    // The policy admits only the Ingress, whose identity the other node learns from the relay.
    let proxy = json!({"namespaceSelector": {}, "podSelector": {"matchLabels": {"app.kubernetes.io/name": "skiff-ingress"}}});
    ns.apply(&[
        json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "deny"},
        "spec": {"podSelector": {}, "ingress": [{"from": [proxy]}]}}),
    ])?;
    eventually("the policy", || same(paths[0].once().is_err(), true))?;
    near.restart_agents()?;
    eventually("the new agent", || {
        same(&*proxied(&ns, &near, false)?, "empty unused")
    })?;
    paths[3].once()?;
    ns.kubectl("delete networkpolicy deny").succeeds()?;
    ns.kubectl("set selector service empty app=there").succeeds()?;
    from_pod("empty", Kind::Http)?.wait()?;

    let stranger = ns.kubectl_with_input("create --raw /skiff/v1/endpoints -f -", "{}");
    has(&stranger.fails(1)?, &["only nodes"])?;
    server.end("server", Signal::KILL)?;
    paths.iter().try_for_each(Path::once)
}
