//! The developer's machine as a part of the cluster: its loopback, its ports and its name.

use std::{
    fs,
    net::{IpAddr, TcpListener, TcpStream},
    process::Command,
};

use anyhow::{Context as _, Result, ensure};
use serde_json::json;
use skiff_tests::{
    API_PORT, Background, Host, Lan, Role, User, eventually, need, shell_pod, web_deployment, web_service,
};

use super::registry_flag;
use crate::has;

skiff_tests::cases! {
    own: one_node_stays_off_the_network_and_reaches_chosen_loopback_ports,
        a_host_network_pod_is_reached_from_outside_only_with_lan;
    ordinary: several_nodes_stay_off_the_network_and_reach_chosen_loopback_ports,
        a_load_balancer_answers_on_localhost_and_leaves_a_programs_port_alone;
}

fn a_load_balancer_answers_on_localhost_and_leaves_a_programs_port_alone(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    let program = host.inside(|| TcpListener::bind("127.0.0.1:8002"))?;
    host.up(host.node_options()).succeeds()?;
    let ns = host.namespace()?;
    ns.apply(&[web_deployment("web", &host.image("v1")?, 1)])?;
    let answers_on = |ports: &[u16]| {
        let mut service = web_service("web");
        service["spec"]["type"] = "LoadBalancer".into();
        let port = |number: &u16| json!({"name": format!("p{number}"), "port": number, "targetPort": "http"});
        service["spec"]["ports"] = ports.iter().map(port).collect();
        ns.apply(&[service])?;
        eventually("an answer", || {
            host.run("curl", format!("-sSf -m 1 http://localhost:{}", ports[0]))?
                .succeeds()
        })
    };
    answers_on(&[8001, 8002])?;
    // The Service changes while the program restarts.
    drop(program);
    answers_on(&[8003, 8002])?;
    Ok(host.inside(|| TcpListener::bind("127.0.0.1:8002")).map(drop)?)
}

fn one_node_stays_off_the_network_and_reaches_chosen_loopback_ports(user: User) -> Result<()> {
    stays_off_the_network(user, "")
}

fn several_nodes_stay_off_the_network_and_reach_chosen_loopback_ports(user: User) -> Result<()> {
    stays_off_the_network(user, "--nodes 2")
}

/// Starts a web server of the developer's.
fn serve(host: &Host, address: &str) -> Result<Background> {
    let mut server = Command::new(need("busybox")?);
    server.args(["httpd", "-f", "-p", address, "-h"]).arg(host.home());
    Background::start(&mut host.link().netns().wrap(&server))
}

fn stays_off_the_network(user: User, nodes: &str) -> Result<()> {
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    fs::write(host.home().join("index.html"), "the machine")?;
    let [chosen, private, public] = ["5432", "5433", "5434"];
    let _servers = [
        serve(&host, &format!("127.0.0.1:{chosen}"))?,
        serve(&host, &format!("127.0.0.1:{private}"))?,
        serve(&host, &format!("{}:{public}", host.address()))?,
    ];
    let flags = format!("{} --ingress-http-port 8080", registry_flag(&host)?);
    host.skiff(format!("up --host-loopback-port {chosen} {flags} {nodes}").trim())
        .succeeds()?;

    let ns = host.namespace()?;
    let mut web = web_deployment("web", &host.image("v1")?, 1);
    let mut service = web_service("web");
    web["spec"]["template"]["spec"]["containers"][0]["ports"][0]["hostPort"] = 8090.into();
    service["spec"]["type"] = "LoadBalancer".into();
    service["spec"]["externalIPs"] = json!([host.address()]);
    service["spec"]["ports"] = json!([{"port": 8001, "targetPort": "http", "nodePort": 30080}]);
    let mut checked = web_service("web");
    checked["metadata"]["name"] = "checked".into();
    checked["spec"]["type"] = "LoadBalancer".into();
    checked["spec"]["externalTrafficPolicy"] = "Local".into();
    checked["spec"]["healthCheckNodePort"] = 31000.into();
    checked["spec"]["ports"] = json!([{"port": 8002, "targetPort": "http"}]);
    ns.apply(&[web, service, checked])?;
    ns.kubectl("create ingress web --rule /*=web:8001").succeeds()?;
    ns.kubectl("create service nodeport empty --tcp 80 --node-port 30081")
        .succeeds()?;

    let fetch = |url: String| ns.kubectl(format!("exec deploy/web -- wget -qO- http://{url}"));
    let from_pod = |port: &str| fetch(format!("host.skiff.internal:{port}"));
    let is_served_locally = || {
        // Several nodes have their health-check ports in their own network.
        let health = nodes.is_empty().then_some(31000);
        for port in [8001, 8080, 30080].into_iter().chain(health) {
            eventually("an answer on localhost", || {
                host.run("curl", format!("-sSf -m 1 http://localhost:{port}"))?
                    .succeeds()
            })?;
        }
        eventually("a refusal", || {
            host.run("curl", "-sS -m 1 http://localhost:30081")?.fails(7)
        })?;
        eventually("the machine", || from_pod(public).succeeds())?;
        has(&from_pod(private).fails(1)?, &["refused"])?;
        let node = ns
            .kubectl("get pods -o jsonpath={.items[0].status.hostIP}")
            .succeeds()?;
        eventually("the host port", || fetch(format!("{node}:8090")).succeeds())?;
        listens_only_on_loopback(&host, public)
    };
    is_served_locally()?;
    // No Service gets the connections that pods make to the machine's servers, and no further Node opens the
    // tunnel.
    ns.apply(&[json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "stale"}})])?;
    let mut thief = web_service("web");
    thief["metadata"]["name"] = "thief".into();
    thief["spec"]["type"] = "LoadBalancer".into();
    thief["spec"]["ports"] = json!([{"port": public.parse::<u16>()?, "targetPort": "http"}]);
    ns.apply(&[thief])?;
    eventually("the Service", || {
        host.run("curl", format!("-sSf -m 1 http://127.0.0.1:{public}"))?
            .succeeds()
    })?;
    has(&from_pod(public).succeeds()?, &["the machine"])?;
    ns.kubectl("delete service/thief").succeeds()?;
    has(&from_pod(chosen).succeeds()?, &["the machine"])?;

    host.down().succeeds()?;
    has(&host.up("--listen 0.0.0.0").fails(1)?, &["--listen", "--lan"])?;
    let restarted = host.up("");
    has(&restarted.stderr, &["keeping", "--host-loopback-port"])?;
    restarted.succeeds()?;
    is_served_locally()?;
    has(&from_pod(chosen).succeeds()?, &["the machine"])
}

fn a_host_network_pod_is_reached_from_outside_only_with_lan(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    host.skiff(format!("up {}", registry_flag(&host)?)).succeeds()?;
    has(&host.skiff("token").fails(1)?, &["--lan"])?;
    has(&host.skiff("up --lan").fails(1)?, &["already running", "--lan"])?;
    let ns = host.namespace()?;
    let mut web = web_deployment("web", &host.image("v1")?, 1);
    let spec = &mut web["spec"]["template"]["spec"];
    spec["hostNetwork"] = true.into();
    spec["containers"][0]["readinessProbe"] =
        json!({"httpGet": {"host": "127.0.0.1", "port": 8080}, "periodSeconds": 1});
    ns.apply(&[web])?;
    ns.wait_rolled_out("web")?;
    let is_served_locally = || {
        eventually("an answer on localhost", || {
            host.run("curl", "-sSf -m 1 http://localhost:8080")?.succeeds()
        })
    };
    let connect = |port: u16| lan.switch().inside(|| TcpStream::connect((host.address(), port)));
    is_served_locally()?;
    listens_only_on_loopback(&host, "")?;
    ensure!(connect(8080).is_err(), "another machine reaches the pod");
    has(
        &ns.kubectl("get events").succeeds()?,
        &["HostNetworkLimited", "--lan"],
    )?;
    // Pods still reach the kubelet endpoint, which a monitoring chart scrapes at the node's address.
    let scrape = format!("exec deploy/web -- nc -w 5 {} 10250 -e true", host.address());
    ns.kubectl(scrape).succeeds()?;

    for (flags, is_open) in [("--lan", true), ("", true), ("--local-only", false)] {
        host.down().succeeds()?;
        host.skiff(format!("up {flags}").trim()).succeeds()?;
        is_served_locally()?;
        for port in [8080, API_PORT, 10250] {
            ensure!(connect(port).is_ok() == is_open, "port {port} after `up {flags}`");
        }
    }

    // The cluster closes while its pods run, as in an upgrade.
    host.down().succeeds()?;
    host.skiff("up --lan").succeeds()?;
    is_served_locally()?;
    let mut once = shell_pod("once", &host.image("v1")?, "sleep 999");
    once["spec"]["hostNetwork"] = true.into();
    once["spec"]["restartPolicy"] = "Never".into();
    ns.apply(&[once])?;
    ns.kubectl("wait --for condition=Ready pod/once").succeeds()?;
    let daemons = [Role::Monitor, Role::Agent, Role::Server].map(|role| host.processes_with(role));
    daemons.iter().flatten().for_each(|daemon| daemon.kill());
    eventually("the end of the daemons", || {
        ensure!(!daemons.iter().flatten().any(|daemon| daemon.is_alive()));
        Ok(())
    })?;
    host.skiff("up --local-only").succeeds()?;
    eventually("the pod to leave the network", || {
        ensure!(connect(8080).is_err());
        Ok(())
    })?;
    is_served_locally()?;
    listens_only_on_loopback(&host, "")?;
    ns.kubectl("wait --for jsonpath={.status.phase}=Failed pod/once")
        .succeeds()?;
    Ok(())
}

/// Fails if a TCP or UDP socket of the host listens beyond loopback, except on the port `other`.
pub fn listens_only_on_loopback(host: &Host, other: &str) -> Result<()> {
    for line in host.run("ss", "-Hlntup")?.succeeds()?.lines() {
        let local = line.split_whitespace().nth(4).context("an address")?;
        let (address, port) = local.rsplit_once(':').context("a port")?;
        let address = address.trim_matches(['[', ']']).parse::<IpAddr>();
        ensure!(
            port == other || address.is_ok_and(|ip| ip.to_canonical().is_loopback()),
            "{line}"
        );
    }
    Ok(())
}
