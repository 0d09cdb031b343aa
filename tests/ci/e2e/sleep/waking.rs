//! Tests which connections wake a Service, and what happens while they wait.

use std::{
    net::TcpStream,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use rustix::{
    net::{RecvFlags, recv},
    process::{Resource, Rlimit, getrlimit, setrlimit},
};
use serde_json::{Value, json};
use skiff_tests::{Role, eventually};

use super::{app::App, site::Site, together};
use crate::{has, ingress::gateway, same};

/// The most connections that a node holds for one client.
const MAX_HELD: usize = 1024;

pub fn every_path_wakes(site: &Site) -> Result<()> {
    let probed = App::new(site)?.start()?;
    let gated = App::new(site)?.start()?;
    gated.ns.apply(&gateway::crds())?;
    eventually("the class", || {
        gated.ns.kubectl("get gatewayclass skiff").succeeds()
    })?;
    gated.ns.apply(&[
        gateway::gateway(&[("HTTP", 9000), ("TCP", 9001)]),
        gateway::route("v1", "HTTPRoute", "web"),
        gateway::route("v1", "TCPRoute", "web"),
    ])?;
    let gateways = (0..2).flat_map(|node| {
        [
            gated.by_port("an HTTPRoute", node, 9000),
            gated.by_port("a TCPRoute", node, 9001),
        ]
    });

    // This app is ready before it listens.
    let mut late = App::new(site)?;
    late.pod()["containers"][0]["readinessProbe"] = Value::Null;
    late.pod()["containers"][0]["command"][2] = json!("trap exit TERM; sleep 0.2; serve & wait");
    late.service["spec"]["type"] = json!("LoadBalancer");
    late.service["spec"]["ports"][0]["port"] = json!(9002);
    let late = late.start()?;
    let mut routes = late.routes()?;
    routes.push(late.by_port("a LoadBalancer", 0, 9002));

    together(
        [
            (&probed, probed.routes()?),
            (&gated, gateways.collect()),
            (&late, routes),
        ],
        |(app, routes)| {
            routes.iter().try_for_each(|route| route.wait())?;
            routes
                .iter()
                .try_for_each(|route| app.wait_asleep().and_then(|()| route.get().map(drop)))
        },
    )
}

pub fn a_woken_pod_returns_to_its_node_and_is_probed_rapidly(site: &Site) -> Result<()> {
    let app = App::new(site)?.start()?;
    let route = app.by_cluster_ip(0)?;
    route.get()?;
    app.wait_asleep()?;
    let footprint = app
        .ns
        .kubectl(r"get service web -o jsonpath={.metadata.annotations.skiff\.dev/sleep-footprint}");
    has(&footprint.succeeds()?, &[&site.nodes[1].image("v1")?])?;
    // Any other pod would go to node 0, which is emptier, and would not be probed again for ten minutes.
    let probe = json!({"httpGet": {"port": "http"}, "periodSeconds": 600, "failureThreshold": 1});
    let slow = json!({"name": "web", "command": ["sh", "-c", "trap exit TERM; sleep 2; serve & wait"],
        "startupProbe": probe, "readinessProbe": probe});
    app.patch_template(json!({"spec": {"nodeSelector": null, "containers": [slow]}}))?;
    let stream = route.connect()?;
    same(
        app.ns
            .kubectl("get pods -o jsonpath={..nodeName}")
            .succeeds()?
            .as_str(),
        site.nodes[1].name(),
    )?;
    route.get_on(stream).map(drop)
}

pub fn denied_clients_wake_nothing(site: &Site) -> Result<()> {
    let app = App::new(site)?.start()?;
    let friend = json!({"namespaceSelector": {}, "podSelector": {"matchLabels": {"app": "client-0"}}});
    app.ns.apply(&[
        json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "friend"},
        "spec": {"podSelector": {"matchLabels": {"app": "web"}}, "ingress": [{"from": [friend]}]}}),
    ])?;
    app.ns
        .kubectl("annotate ingress web nginx.ingress.kubernetes.io/whitelist-source-range=192.0.2.0/24")
        .succeeds()?;
    let ingress = app.by_ingress(0);
    let is_forbidden = || has(&ingress.exchange(ingress.connect()?, "/", "test")?, &[" 403 "]);
    eventually("the access rule", is_forbidden)?;
    app.wait_asleep()?;
    app.is_unmoved_by(|| {
        is_forbidden()?;
        ensure!(app.by_node_port(0)?.get().is_err(), "a stranger was served");
        let pod = app.by_cluster_ip(1)?;
        let denied = pod
            .from
            .run(|| Ok(TcpStream::connect_timeout(&pod.to, Duration::from_secs(2))?));
        ensure!(denied.is_err(), "a denied pod connected");
        Ok(())
    })?;
    app.by_cluster_ip(0)?.get()?;

    // Without its access rule, the Ingress wakes the Service only once the policy admits it.
    app.wait_asleep()?;
    app.is_unmoved_by(|| {
        app.ns
            .kubectl("annotate ingress web nginx.ingress.kubernetes.io/whitelist-source-range-")
            .succeeds()?;
        eventually("the policy", || {
            has(&ingress.exchange(ingress.connect()?, "/", "test")?, &[" 503 "])
        })
    })?;
    app.ns.apply(&[
        json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "controller"},
        "spec": {"podSelector": {}, "ingress": [{"from": [crate::ingress::controller()]}]}}),
    ])?;
    ingress.get().map(drop)
}

/// This scenario uses up the share of the outside client, so it runs alone.
pub fn held_connections_are_bounded_in_number(site: &Site) -> Result<()> {
    const EXCESS: usize = 10;
    let limit = getrlimit(Resource::Nofile);
    setrlimit(
        Resource::Nofile,
        Rlimit {
            current: limit.maximum,
            ..limit
        },
    )?;
    let app = App::new(site)?.start()?;
    app.patch_container(json!({"command": ["sh", "-c", "trap exit TERM; /bin/sleep 4321; serve & wait"]}))?;
    let route = app.by_node_port(0)?;
    // The reset of a refused connection may come before `connect` has returned.
    let mut streams: Vec<_> = (0..MAX_HELD + EXCESS)
        .filter_map(|_| route.connect().ok())
        .collect();
    eventually("the excess to be refused", || {
        streams
            .retain(|stream| recv(stream, &mut [0; 1], RecvFlags::DONTWAIT) == Err(rustix::io::Errno::AGAIN));
        same(streams.len(), MAX_HELD)
    })?;
    let delay = eventually("the pod", || {
        site.nodes[1]
            .processes_with(Role::Container)
            .into_iter()
            .find(|one| one.command == "/bin/sleep 4321")
            .context("no process")
    })?;
    delay.kill();
    together(streams, |stream| route.get_on(stream).map(drop))
}

pub fn a_failed_wake_ends_in_time_and_names_its_cause(site: &Site) -> Result<()> {
    let missing = json!({"image": site.nodes[1].image("absent")?});
    let never_ready = json!({"command": ["sh", "-c", "trap exit TERM; sleep 999 & wait"]});
    together(
        [(missing, "absent"), (never_ready, "ready")],
        |(broken, cause)| {
            let mut app = App::new(site)?.with("skiff.dev/wake-timeout", "2s").start()?;
            let ingress = app.by_ingress(0);
            ingress.wait()?;
            app.wait_asleep()?;
            app.patch_container(broken)?;
            let begun = Instant::now();
            together(app.routes()?, |route| {
                let error = route.get().err().context("a response")?;
                let kind = error.downcast_ref::<std::io::Error>().map(std::io::Error::kind);
                ensure!(
                    !matches!(
                        kind,
                        Some(std::io::ErrorKind::WouldBlock | std::io::ErrorKind::TimedOut)
                    ),
                    "the client gave up before the node did: {error:#}"
                );
                has(
                    &format!("{error:#}"),
                    if route.to == ingress.to {
                        &["HTTP/1.0 50", "start"]
                    } else {
                        &[]
                    },
                )
            })?;
            skiff_test_skip::record_time("failed-wake-ends", begun.elapsed(), Duration::from_secs(10));
            eventually("the event", || {
                has(
                    &app.ns
                        .kubectl("events --for service/web --types Warning")
                        .succeeds()?,
                    &["WakeFailed", cause],
                )
            })?;
            let repaired = app.pod()["containers"][0].clone();
            app.patch_container(repaired)?;
            ingress.wait()
        },
    )
}
