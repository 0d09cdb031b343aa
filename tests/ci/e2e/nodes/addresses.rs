//! The addresses of Services beyond the cluster's first range, and the port at which balancers ask a node.

use std::{net::UdpSocket, sync::Arc, time::Duration};

use anyhow::Result;
use serde_json::{Value, json};
use skiff_tests::{Lan, Link, Namespace, User, eventually};

use super::{Pair, get_path, inside, web};
use crate::{has, same};

skiff_tests::cases! {
    own: a_service_in_an_added_range_is_reached_from_every_node;
    ordinary:
        an_external_ip_that_no_node_has_serves_only_its_namespace,
        the_health_port_tells_a_balancer_to_drain_a_node;
}

const DUAL_STACK: &str =
    "--cluster-cidr 10.200.0.0/16,fd00:200::/56 --service-cidr 10.201.0.0/16,fd00:201::/112";

/// Returns a Service of the pod `there`, with these further fields.
fn service(name: &str, mut spec: Value) -> Value {
    spec["selector"] = json!({"app": "there"});
    spec["ports"] = json!([{"port": 80, "targetPort": "http"}]);
    json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": spec})
}

/// A machine whose DNS server gives every name the address 192.0.2.7, until this is dropped.
struct NameServer {
    link: Link,
    _socket: Arc<UdpSocket>,
}

impl NameServer {
    fn start(lan: &Lan) -> Result<Self> {
        let link = lan.link()?;
        let socket = Arc::new(link.netns().inside(|| UdpSocket::bind("0.0.0.0:53"))?);
        socket.set_read_timeout(Some(Duration::from_millis(200)))?;
        let weak = Arc::downgrade(&socket);
        std::thread::spawn(move || {
            let mut query = [0; 512];
            while let Some(socket) = weak.upgrade() {
                let Ok((_, from)) = socket.recv_from(&mut query) else {
                    continue;
                };
                // The question follows a header of 12 bytes, and has a type and a class after its name.
                let end = 12 + query[12..].iter().take_while(|byte| **byte != 0).count() + 5;
                let header = [0x81, 0x80, 0, 1, 0, 1, 0, 0, 0, 0];
                let record = [0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 0, 0, 4, 192, 0, 2, 7];
                let _ = socket.send_to(&[&query[..2], &header, &query[12..end], &record].concat(), from);
            }
        });
        Ok(Self {
            link,
            _socket: socket,
        })
    }

    /// Returns a Service of the server with these further fields, and its EndpointSlice.
    fn objects(&self, mut spec: Value) -> [Value; 2] {
        let ports = json!([{"name": "dns", "port": 53, "protocol": "UDP"}]);
        spec["ports"] = ports.clone();
        [
            json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "names"}, "spec": spec}),
            json!({"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4",
                "metadata": {"name": "names", "labels": {"kubernetes.io/service-name": "names"}},
                "ports": ports, "endpoints": [{"addresses": [self.link.address()]}]}),
        ]
    }
}

/// Waits until `pod` gets the answer of a [`NameServer`] from `server`, or else from the cluster DNS.
fn expect_name(ns: &Namespace<'_>, pod: &str, server: &str) -> Result<()> {
    let script = format!("nslookup -type=a nas.home.test. {server} || true");
    eventually("the name", || has(&inside(ns, pod, &script)?, &["192.0.2.7"]))
}

fn fetch(ns: &Namespace<'_>, pod: &str, host: &str) -> Result<String> {
    inside(
        ns,
        pod,
        &format!("timeout 2 wget -q -O - http://{host}/ || echo refused"),
    )
}

fn expect(ns: &Namespace<'_>, pod: &str, host: &str, answer: &str) -> Result<()> {
    eventually(&format!("{answer:?} in {pod} from {host}"), || {
        has(&fetch(ns, pod, host)?, &[answer])
    })
}

fn a_service_in_an_added_range_is_reached_from_every_node(user: User) -> Result<()> {
    let pair = Pair::start_with(user, user, DUAL_STACK)?;
    let server = &pair.server;
    let ns = server.namespace()?;
    ns.apply(&[
        pair.web("here", server)?,
        pair.web("there", &pair.far)?,
        json!({"apiVersion": "networking.k8s.io/v1", "kind": "ServiceCIDR", "metadata": {"name": "more"},
            "spec": {"cidrs": ["10.202.0.0/24", "fd00:202::/120"]}}),
    ])?;
    let forward = "--from-literal=home.server=home.test {\n forward . 10.202.0.53\n}";
    server
        .kubectl([
            "create",
            "configmap",
            "-n",
            "kube-system",
            "coredns-custom",
            forward,
        ])
        .succeeds()?;
    server
        .kubectl("wait servicecidr more --for=condition=Ready --timeout=120s")
        .succeeds()?;
    let addresses = json!({"clusterIP": "10.202.0.7", "clusterIPs": ["10.202.0.7", "fd00:202::7"], "ipFamilyPolicy": "RequireDualStack"});
    ns.apply(&[service("added", addresses)])?;
    let names = NameServer::start(&pair.lan)?;
    ns.apply(&names.objects(json!({"clusterIP": "10.202.0.53"})))?;
    let all_reach = || -> Result<()> {
        for pod in ["here", "there"] {
            ns.wait_ready(pod)?;
            for host in ["10.202.0.7", "[fd00:202::7]", "added"] {
                expect(&ns, pod, host, "Hello from there")?;
            }
            expect_name(&ns, pod, "")?;
        }
        Ok(())
    };
    all_reach()?;
    has(
        &server
            .skiff("pod-range add 10.202.0.0/16,fd00:210::/56")
            .fails(1)?,
        &["overlaps the Service range"],
    )?;

    // A range that is being deleted serves its Services, also for an agent that starts then.
    server
        .kubectl("delete servicecidr more --wait=false")
        .succeeds()?;
    server.restart_agents()?;
    all_reach()?;
    ns.kubectl("delete service added names").succeeds()?;
    server
        .kubectl("wait servicecidr more --for=delete --timeout=120s")
        .succeeds()?;
    eventually("the end of the range", || {
        let saved = std::fs::read_to_string(server.run_dir().join("agent/network/added-service-ranges"))?;
        same(saved.as_str(), "")
    })
}

fn an_external_ip_that_no_node_has_serves_only_its_namespace(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    let mut options = host.node_options();
    options.extend(DUAL_STACK.split(' ').map(str::to_owned));
    host.up(options).succeeds()?;
    let ns = host.namespace()?;
    let other = host.namespace()?;
    ns.apply(&[web(&host, "early", &host)?, web(&host, "there", &host)?])?;
    other.apply(&[web(&host, "stranger", &host)?])?;
    ns.wait_ready("early")?;
    other.wait_ready("stranger")?;

    let outside = |addresses: Value| {
        service(
            "outside",
            json!({"externalIPs": addresses, "ipFamilyPolicy": "RequireDualStack"}),
        )
    };
    ns.apply(&[
        outside(json!(["203.0.113.7", "2001:db8::7"])),
        web(&host, "late", &host)?,
    ])?;
    for pod in ["early", "late", "there"] {
        ns.wait_ready(pod)?;
        for address in ["203.0.113.7", "[2001:db8::7]"] {
            expect(&ns, pod, address, "Hello from there")?;
        }
    }
    let names = NameServer::start(&lan)?;
    ns.apply(&names.objects(json!({"externalIPs": ["203.0.113.53"]})))?;
    expect_name(&ns, "early", "203.0.113.53")?;
    has(&fetch(&other, "stranger", "203.0.113.7")?, &["refused"])?;

    // The next agent replaces the redirects that it finds.
    host.restart_agents()?;
    ns.apply(&[outside(json!(["203.0.113.8"]))])?;
    expect(&ns, "early", "203.0.113.8", "Hello from there")?;
    for address in ["203.0.113.7", "[2001:db8::7]"] {
        expect(&ns, "early", address, "refused")?;
    }
    ns.kubectl("delete service names").succeeds()?;
    ns.apply(&[outside(json!([]))])?;
    expect(&ns, "early", "203.0.113.8", "refused")
}

fn the_health_port_tells_a_balancer_to_drain_a_node(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    host.up(host.node_options()).succeeds()?;
    let balancer = lan.link()?;
    let port = format!("{}:10256", host.address());
    let expect = |path: &str, parts: &[&str]| {
        eventually(path, || has(&get_path(balancer.netns(), &port, path)?, parts))
    };
    expect("/healthz", &["200 OK", r#""nodeEligible":true"#])?;
    expect("/metrics", &["404 Not Found"])?;
    host.kubectl(format!(
        "taint node {} ToBeDeletedByClusterAutoscaler=1:NoSchedule",
        host.name()
    ))
    .succeeds()?;
    expect(
        "/healthz",
        &["503 Service Unavailable", r#""nodeEligible":false"#],
    )?;
    expect("/livez", &["200 OK"])
}
