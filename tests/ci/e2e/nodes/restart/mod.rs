//! A graceful restart or upgrade of an agent fails no request, and its drain is bounded.

pub mod load;

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, UdpSocket},
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use serde_json::json;
use skiff_tests::{Host, Lan, Namespace, Role, User, eventually, shell_pod};

use self::load::{Kind, PORT, Path, Place, during, echo};
use super::address_of;
use crate::same;

skiff_tests::cases! {
    ordinary:
        upgrades_of_two_hosts_fail_no_request,
        an_upgrade_of_local_nodes_fails_no_request,
        a_drain_ends_with_the_fifth_one_with_down_or_at_its_timeout;
}

const OPTIONS: &str = "--ingress-http-port 8080 --service-cidr 10.43.0.0/16";
const DNS: Ipv4Addr = Ipv4Addr::new(10, 43, 0, 10);

/// A pod with a server, and its NodePort Service.
pub(crate) struct Site {
    pub(crate) place: Place,
    pub(crate) pod: SocketAddr,
    service: SocketAddr,
    node_port: u16,
}

impl Site {
    pub(crate) fn start(
        ns: &Namespace<'_>,
        name: &str,
        host: &Host,
        node: &str,
        node_port: u16,
    ) -> Result<Self> {
        let command = format!("sleep {node_port}");
        let mut pod = shell_pod(name, &host.image("v1")?, &format!("exec {command}"));
        pod["spec"]["nodeName"] = json!(node);
        pod["spec"]["terminationGracePeriodSeconds"] = json!(0);
        let ports = ["TCP", "UDP"].map(|protocol| json!({"name": protocol.to_lowercase(), "protocol": protocol, "port": PORT, "nodePort": node_port}));
        let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name},
            "spec": {"type": "NodePort", "selector": {"app": name}, "ports": ports}});
        ns.apply(&[pod, service])?;
        let ip: IpAddr = address_of(ns, name)?.parse()?;
        let process = eventually("the pod's process", || {
            host.processes()
                .into_iter()
                .find(|process| process.command == command)
                .context("none")
        })?;
        let place = Place::beside_process(process.pid)?;
        place.serve(host.runtime())?;
        Ok(Self {
            place,
            pod: (ip, PORT).into(),
            service: ns.cluster_address(name)?,
            node_port,
        })
    }
}

pub(crate) fn path<'a>(
    name: &'static str,
    kind: Kind,
    from: &'a Place,
    to: impl Into<SocketAddr>,
) -> Path<'a> {
    Path {
        name,
        kind,
        from,
        to: to.into(),
    }
}

/// Adds an Ingress for `there`, and returns the paths that both kinds of cluster have.
fn paths<'a>(
    ns: &Namespace<'_>,
    host: &Host,
    outside: &'a Place,
    here: &'a Site,
    there: &'a Site,
) -> Result<Vec<Path<'a>>> {
    outside.serve(host.runtime())?;
    ns.kubectl("create ingress web --rule web.test/*=there:tcp")
        .succeeds()?;
    Ok(vec![
        path("the Ingress", Kind::Http, outside, (host.address(), 8080)),
        path(
            "a NodePort",
            Kind::Http,
            outside,
            (host.address(), here.node_port),
        ),
        path("a Service across nodes", Kind::Http, &here.place, there.service),
        path("a pod on another node", Kind::Http, &there.place, here.pod),
        path("egress", Kind::Http, &here.place, (Lan::GATEWAY, PORT)),
        path(
            "the other node's egress",
            Kind::Http,
            &there.place,
            (Lan::GATEWAY, PORT),
        ),
        path("DNS", Kind::Dns, &here.place, (DNS, 53)),
    ])
}

fn wait_until_draining(host: &Host, count: usize) -> Result<()> {
    eventually("the drains to end", || {
        same(host.processes_with(Role::Draining).len(), count)
    })
}

fn up(host: &Host) -> Result<String> {
    host.up(format!("{OPTIONS} {}", host.node_options().join(" ")))
        .succeeds()
}

/// Sends from outside to a NodePort of `host` whose pod is on another node.
fn datagrams_keep_their_address_across_nodes(
    ns: &Namespace<'_>,
    host: &Host,
    outside: &Place,
    there: &Site,
) -> Result<()> {
    let port = json!({"protocol": "UDP", "port": 514, "nodePort": 30_514});
    ns.apply(&[
        json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "syslog"},
        "spec": {"type": "NodePort", "selector": {"app": "there"}, "ports": [port]}}),
    ])?;
    let bind = |place: &Place, port| place.run(|| Ok(UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port))?));
    let server = bind(&there.place, 514)?;
    server.set_read_timeout(Some(Duration::from_millis(200)))?;
    // A flow that begins before the other node's relay has been reached keeps the node's address, so each
    // attempt is a new flow.
    eventually("a datagram with the client's address", || {
        bind(outside, 0)?.send_to(b"?", (host.address(), 30_514))?;
        let (_, from) = server.recv_from(&mut [0; 8])?;
        same(from.ip(), IpAddr::from(Lan::GATEWAY))
    })
}

fn upgrades_of_two_hosts_fail_no_request(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let server = lan.host(user)?;
    let far = lan.host(User::Root)?;
    server.install_current()?;
    up(&server)?;
    far.join_monitored(&server, "")?;
    let ns = server.namespace()?;
    let outside = Place::in_netns(lan.switch())?;
    let here = Site::start(&ns, "here", &server, server.name(), 30_001)?;
    let there = Site::start(&ns, "there", &far, far.name(), 30_002)?;
    let mut paths = paths(&ns, &server, &outside, &here, &there)?;
    paths.extend([
        path(
            "a UDP NodePort",
            Kind::Udp,
            &outside,
            (server.address(), here.node_port),
        ),
        path(
            "another node's NodePort",
            Kind::Http,
            &there.place,
            (server.address(), there.node_port),
        ),
    ]);
    let relayed = |restarts| {
        let to = (server.address(), there.node_port);
        path(
            "a UDP NodePort of a pod on another node",
            Kind::TunnelledUdp { restarts },
            &outside,
            to,
        )
    };
    paths.push(relayed(2));
    datagrams_keep_their_address_across_nodes(&ns, &server, &outside, &there)?;
    let ready_since = || {
        server
            .kubectl(r#"get nodes -o jsonpath={..conditions[?(@.type=="Ready")].lastTransitionTime}"#)
            .succeeds()
    };
    let before = ready_since()?;
    during(&paths, || {
        far.restart_agents()?;
        server.upgrade()
    })?;
    same(ready_since()?, before)?;
    paths.pop();
    paths.push(relayed(0));
    // The retired agents exit with their last connections, long before the timeout.
    during(&paths, || {
        [&server, &far]
            .into_iter()
            .try_for_each(|host| wait_until_draining(host, 0))
    })
}

fn an_upgrade_of_local_nodes_fails_no_request(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    host.install_current()?;
    host.up(format!(
        "{OPTIONS} --nodes 2 --insecure-registry {}",
        host.registry()?.address()
    ))
    .succeeds()?;
    let ns = host.namespace()?;
    let outside = Place::in_netns(lan.switch())?;
    let here = Site::start(&ns, "here", &host, "node-1", 30_001)?;
    let there = Site::start(&ns, "there", &host, "node-2", 30_002)?;
    let mut paths = paths(&ns, &host, &outside, &here, &there)?;
    paths.push(path("UDP egress", Kind::Udp, &here.place, (Lan::GATEWAY, PORT)));
    during(&paths, || host.upgrade())
}

fn a_drain_ends_with_the_fifth_one_with_down_or_at_its_timeout(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    up(&host)?;
    let ns = host.namespace()?;
    let outside = Place::in_netns(lan.switch())?;
    let site = Site::start(&ns, "here", &host, host.name(), 30_001)?;
    let path = path(
        "a NodePort",
        Kind::Http,
        &outside,
        (host.address(), site.node_port),
    );
    path.wait()?;
    let mut streams = Vec::new();
    for _ in 0..5 {
        streams.push(path.upgraded()?);
        host.restart_agents()?;
    }
    wait_until_draining(&host, 4)?;
    ensure!(echo(&streams[0]).is_err());
    streams[1..].iter().try_for_each(echo)?;

    host.down().succeeds()?;
    same(host.processes_with(Role::Draining).len(), 0)?;
    host.inside(|| TcpListener::bind(path.to))?;

    host.up("--drain-timeout 200ms").succeeds()?;
    let site = Site::start(&ns, "next", &host, host.name(), 30_002)?;
    let path = Path {
        to: (host.address(), site.node_port).into(),
        ..path
    };
    path.wait()?;
    let stream = path.upgraded()?;
    host.restart_agents()?;
    wait_until_draining(&host, 0)?;
    ensure!(echo(&stream).is_err());
    echo(&path.upgraded()?)
}
