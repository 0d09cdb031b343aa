//! Clients and tenants cannot use up the agent's file descriptors, and a probe that cannot run fails nothing.

use std::net::{SocketAddr, TcpStream};

use anyhow::{Context as _, Result, ensure};
use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, json};
use skiff_tests::{
    Cluster, Lan, Role, User, container_status, deadline, eventually, is_ready, need, pod, run, shell_pod,
    web_deployment,
};

use super::ports::{events, get};
use crate::{has, same};

skiff_tests::cases! {
    ordinary:
        floods_leave_descriptors_for_other_clients_and_for_the_agent,
        port_forwarding_is_limited_by_namespace,
        a_probe_without_a_descriptor_is_discarded;
}

/// Sets the agent's soft limit of open files.
fn limit_agent(cluster: &Cluster, files: usize) -> Result<()> {
    let agent = cluster.processes_with(Role::Agent).pop().context("the agent")?;
    let mut prlimit = cluster.user().command(&need("prlimit")?)?;
    prlimit.args([format!("--pid={}", agent.pid), format!("--nofile={files}:")]);
    run(&mut prlimit)?.succeeds().map(drop)
}

fn floods_leave_descriptors_for_other_clients_and_for_the_agent(user: User) -> Result<()> {
    const LIMIT: usize = 1024;
    const NODE_PORT: u16 = 30080;
    skiff_sys::process::raise_fd_limit()?;
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    host.up(host.node_options()).succeeds()?;
    let ns = host.namespace()?;
    let tenant = host.namespace()?;
    let image = host.image("v1")?;
    let service = |name: &str, kind: &str, ports: Vec<Value>| {
        json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name},
            "spec": {"type": kind, "selector": {"app": "web"}, "ports": ports}})
    };
    let port = json!({"port": 80, "targetPort": 8080, "nodePort": NODE_PORT});
    ns.apply(&[
        web_deployment("web", &image, 1),
        service("web", "NodePort", vec![port]),
    ])?;
    tenant.apply(&[web_deployment("web", &image, 1)])?;
    ns.kubectl("create ingress web --rule /*=web:80").succeeds()?;
    let [ingress, node_port] = [8080, NODE_PORT].map(|port| SocketAddr::from((host.address(), port)));
    let are_served = || {
        let mut answers = [ingress, node_port]
            .into_iter()
            .map(|to| get(host.link().netns(), to));
        answers.try_for_each(|answer| has(&answer?, &["Hello from web-"]))
    };
    eventually("the Ingress and the node port", are_served)?;

    limit_agent(&host, LIMIT)?;
    let metrics = || host.get_raw(&format!("/api/v1/nodes/{}/proxy/metrics", host.name()));
    has(&metrics()?, &["skiff_descriptors_budget 768\n"])?;
    let ports = (1..=LIMIT).map(|port| json!({"name": format!("p{port}"), "port": port, "targetPort": 8080}));
    tenant.apply(&[service("wide", "ClusterIP", ports.collect())])?;
    eventually("the event", || {
        has(
            &events(&tenant, "wide")?,
            &["FailedToListen", "open files is used up"],
        )
    })?;
    // Each flood would use up the limit. A reset may arrive before connect(2) returns.
    let flood = |to, count| {
        Vec::from_iter((0..count).filter_map(|_| TcpStream::connect_timeout(&to, deadline()).ok()))
    };
    let _held = lan
        .switch()
        .inside(|| [flood(ingress, LIMIT), flood(node_port, LIMIT / 2)]);

    are_served()?;
    same(
        ns.kubectl("exec deploy/web -- echo fine").succeeds()?.trim(),
        "fine",
    )?;
    ns.apply(&[shell_pod("new", &image, "wget -qO- web")])?;
    has(&ns.wait_succeeded("new")?, &["Hello from web-"])?;
    let metrics = metrics()?;
    let value = |name: &str| -> Result<usize> {
        let line = metrics
            .lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        Ok(line.with_context(|| format!("{name} in {metrics}"))?.parse()?)
    };
    ensure!(value("skiff_ingress_connections_shed_total")? > 0);
    ensure!(value("skiff_service_connections_shed_total")? > 0);
    ensure!(value("skiff_descriptors_open")? < LIMIT * 3 / 4, "{metrics}");
    Ok(())
}

fn port_forwarding_is_limited_by_namespace(user: User) -> Result<()> {
    let cluster = Cluster::start(user)?;
    let ns = cluster.namespace()?;
    let tenant = cluster.namespace()?;
    let image = cluster.image("v1")?;
    for namespace in [&ns, &tenant] {
        namespace.apply(&[pod(
            "p",
            json!({"terminationGracePeriodSeconds": 0, "containers": [{"name": "web", "image": image}]}),
        )])?;
        namespace.wait_ready("p")?;
        eventually("the web server", || {
            namespace.kubectl("exec p -- wget -qO- 127.0.0.1:8080").succeeds()
        })?;
    }
    // The budget is 256, of which a namespace's streams get 96.
    limit_agent(&cluster, 512)?;
    let pods = tenant.api::<Pod>();
    let open = || cluster.block_on(pods.portforward("p", &[8080]));
    let _sessions = (0..100).map(|_| open()).collect::<Result<Vec<_>, _>>()?;
    eventually("the refusal", || {
        has(&tenant.kubectl("logs p").fails(1)?, &["too many streams"])
    })?;
    same(ns.kubectl("exec p -- echo fine").succeeds()?.trim(), "fine")
}

fn a_probe_without_a_descriptor_is_discarded(user: User) -> Result<()> {
    let cluster = Cluster::start(user)?;
    let ns = cluster.namespace()?;
    let image = cluster.image("v1")?;
    let probe = |kind: &str, action: Value| json!({kind: action, "periodSeconds": 1, "timeoutSeconds": 30, "failureThreshold": 1});
    let containers = json!([
        {
            "name": "web", "image": image,
            "startupProbe": {"tcpSocket": {"port": 8080}, "periodSeconds": 1, "failureThreshold": 60},
            "livenessProbe": probe("httpGet", json!({"port": 8080})),
            "readinessProbe": probe("tcpSocket", json!({"port": 8080})),
        },
        {
            "name": "shell", "image": image, "command": ["sleep", "600"],
            "livenessProbe": probe("exec", json!({"command": ["echo"]})),
        },
    ]);
    ns.apply(&[pod(
        "p",
        json!({"terminationGracePeriodSeconds": 0, "containers": containers}),
    )])?;
    ns.wait_ready("p")?;

    // The agent's open connections to the server still carry its events.
    limit_agent(&cluster, 8)?;
    let discarded = eventually("the events", || {
        let expected = [
            "Liveness probe errored and resulted in unknown state: Get",
            "Readiness probe errored and resulted in unknown state: dial tcp",
        ];
        has(&events(&ns, "p")?, &expected)
    });
    limit_agent(&cluster, 1024)?;
    discarded?;
    same(
        ns.kubectl("exec p -c shell -- echo fine").succeeds()?.trim(),
        "fine",
    )?;
    let pod = ns.get::<Pod>("p")?;
    let events = events(&ns, "p")?;
    let restarts =
        ["web", "shell"].map(|name| container_status(&pod, name).map(|status| status.restart_count));
    same(restarts, [Some(0); 2])?;
    ensure!(
        is_ready(&pod) && !events.contains("Liveness probe failed"),
        "{events}"
    );
    Ok(())
}
