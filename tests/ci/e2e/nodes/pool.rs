//! Load balancers with addresses of their own.

use std::{
    net::{SocketAddr, TcpStream},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use k8s_openapi::api::core::v1::{Event, Service};
use kube::{
    Api,
    api::{ListParams, Patch, PatchParams},
};
use rustix::process::Signal;
use serde_json::{Value, json};
use skiff_tests::{Host, Lan, Namespace, User, eventually, web_deployment};

use super::{Pair, address_of, get, inside, web};
use crate::{has, same};

skiff_tests::cases! {
    root:
        an_address_of_the_pool_is_answered_by_one_node_and_moves_when_that_dies;
    ordinary:
        an_address_that_is_led_to_a_node_is_answered_there,
        the_holder_of_a_port_gets_no_clients_of_another_namespaces_pool_address;
}

/// The pool's only two addresses, in the hosts' network.
const FIRST: &str = "192.168.50.200";
const SECOND: &str = "192.168.50.201";
const POOL: &str = "--load-balancer-pool=192.168.50.200-192.168.50.201";
/// An address that another controller gives, and that no machine has.
const FOREIGN: &str = "198.51.100.50";

/// A service of type LoadBalancer for the pods called `web`.
fn balancer(name: &str, asks: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"name": name},
        "spec": {
            "type": "LoadBalancer", "selector": {"app": "web"}, "loadBalancerIP": asks,
            "ports": [{"name": "http", "port": 80, "targetPort": "http"}],
        },
    })
}

/// The address that a service has been given.
fn given(ns: &Namespace<'_>, name: &str) -> Result<String> {
    let address = |service: &Service| -> Option<String> {
        let balancer = service.status.as_ref()?.load_balancer.as_ref()?;
        balancer.ingress.as_ref()?.first()?.ip.clone()
    };
    let is_given = |service: Option<&Service>| service.is_some_and(|service| address(service).is_some());
    let service = ns
        .wait(name, "to have an address", is_given)?
        .context("the service")?;
    address(&service).context("an address")
}

/// Writes a service's addresses, as another controller would.
fn set_addresses(ns: &Namespace<'_>, name: &str, addresses: &[&str]) -> Result<()> {
    let ingress = Vec::from_iter(addresses.iter().map(|ip| json!({"ip": ip})));
    let patch = Patch::Merge(json!({"status": {"loadBalancer": {"ingress": ingress}}}));
    let services: Api<Service> = ns.api();
    ns.cluster()
        .block_on(services.patch_status(name, &PatchParams::default(), &patch))?;
    Ok(())
}

/// Waits for an event about a service.
fn told(ns: &Namespace<'_>, service: &str, text: &str) -> Result<()> {
    let events: Api<Event> = ns.api();
    eventually(&format!("an event of {service}"), || {
        let about = ListParams::default().fields(&format!("involvedObject.name={service}"));
        let list = ns.cluster().block_on(events.list(&about))?;
        let all: Vec<String> = list.into_iter().filter_map(|event| event.message).collect();
        has(&all.join("\n"), &[text])
    })
}

/// The host whose interface has an address.
fn holder<'h>(hosts: &[&'h Host], address: &str) -> Result<&'h Host> {
    let mut holders = Vec::new();
    for host in hosts {
        let list = host.link().netns().ip("-4 -o address show dev eth0")?;
        if list.contains(&format!(" {address}/32 ")) {
            holders.push(*host);
        }
    }
    ensure!(holders.len() == 1, "{} hosts have {address}", holders.len());
    Ok(holders[0])
}

fn an_address_of_the_pool_is_answered_by_one_node_and_moves_when_that_dies(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let server = lan.host(user)?;
    let one = lan.host(user)?;
    let two = lan.host(user)?;
    let three = lan.host(user)?;
    let hosts = [&one, &two, &three];
    server.serve(POOL)?;
    for host in hosts {
        host.join(&server, "")?;
    }
    server.wait_nodes_ready(&hosts)?;
    let ns = server.namespace()?;
    ns.apply(&[web(&server, "web", &three)?, balancer("asks", SECOND)])?;
    same(given(&ns, "asks")?, SECOND.to_owned())?;
    ns.apply(&[balancer("any", "")])?;
    same(given(&ns, "any")?, FIRST.to_owned())?;

    // The client is a machine that is not a node, and resolves the address by ARP.
    let answers = |address: &str| {
        let from = lan.switch();
        eventually(&format!("an answer of {address}"), || {
            has(&get(from, &format!("{address}:80"))?, &["Hello from web"])
        })
    };
    answers(FIRST)?;
    answers(SECOND)?;
    another_controllers_address_is_served_where_it_is_routed(&lan, &ns, &one)?;
    let node = holder(&hosts, FIRST)?;
    told(&ns, "any", &format!("node {} announces {FIRST}", node.name()))?;

    // The agent ends without notice, as in a power failure. The address disappears from that host by itself.
    node.end("agent", Signal::KILL)?;
    let begun = std::time::Instant::now();
    let others: Vec<&Host> = hosts
        .into_iter()
        .filter(|host| host.name() != node.name())
        .collect();
    let next = eventually("another node that answers", || holder(&others, FIRST))?;
    println!("another node answers after {:?}", begun.elapsed());
    if node.name() == three.name() {
        // Its pod is out of reach until it is back.
        node.join(&server, "")?;
    }
    answers(FIRST)?;
    eventually("one node that has the address", || {
        same(holder(&hosts, FIRST)?.name(), next.name())
    })?;

    // An agent that stops announces that, so there is no wait. A freed address goes to the Service that waits
    // for one.
    next.end("agent", Signal::TERM)?;
    let left = holder(&[next], FIRST);
    ensure!(left.is_err(), "{} still has {FIRST}", next.name());
    ns.apply(&[balancer("late", ""), balancer("strange", "10.1.2.3")])?;
    told(
        &ns,
        "late",
        "no address of the pool 192.168.50.200-192.168.50.201 is free",
    )?;
    told(
        &ns,
        "strange",
        "address 10.1.2.3, which spec.loadBalancerIP asks for, is not in the pool",
    )?;
    ns.kubectl("delete service any").succeeds()?;
    same(given(&ns, "late")?, FIRST.to_owned())
}

/// Acts as MetalLB would for a Service with a class. `node` runs as root, and does not have the pod `web`.
fn another_controllers_address_is_served_where_it_is_routed(
    lan: &Lan,
    ns: &Namespace<'_>,
    node: &Host,
) -> Result<()> {
    let client = lan.switch();
    let foreign = |range: &str| {
        let mut service = balancer("foreign", "");
        service["spec"]["loadBalancerClass"] = json!("example.com/other");
        service["spec"]["loadBalancerSourceRanges"] = json!([range, "10.0.0.0/8"]);
        service
    };
    let is_open = || {
        let address = SocketAddr::new(FOREIGN.parse()?, 80);
        let connected = client.inside(|| TcpStream::connect_timeout(&address, Duration::from_millis(300)));
        anyhow::Ok(connected.is_ok())
    };
    let answers = || {
        eventually("an answer to another machine", || {
            same(is_open()?, true)?;
            has(&get(client, &format!("{FOREIGN}:80"))?, &["Hello from web"])
        })
    };
    ns.apply(&[foreign("192.168.50.0/24")])?;
    set_addresses(ns, "foreign", &[FOREIGN])?;
    client.ip(&format!("route add {FOREIGN}/32 via {}", node.address()))?;
    answers()?;
    eventually("an answer to the pod", || {
        let answer = inside(ns, "web", &format!("timeout 2 wget -q -O - {FOREIGN}"))?;
        has(&answer, &["Hello from web"])
    })?;
    ns.apply(&[foreign("203.0.113.0/24")])?;
    eventually("a client outside the ranges", || same(is_open()?, false))?;
    let mut open = foreign("");
    open["spec"]["loadBalancerSourceRanges"] = json!([]);
    ns.apply(&[open])?;
    answers()?;
    // The node port stays open, so only the end of the forward closes the address.
    set_addresses(ns, "foreign", &[])?;
    eventually("the end of the address", || same(is_open()?, false))
}

/// Ordinary users cannot add addresses to interfaces, so the operator routes them to a node.
fn an_address_that_is_led_to_a_node_is_answered_there(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let server = lan.host(user)?;
    let far = lan.host(user)?;
    let mut options = server.node_options();
    options.push("--load-balancer-pool=203.0.113.7".to_owned());
    server.up(options).succeeds()?;
    far.join(&server, "")?;
    server.wait_nodes_ready(&[&server, &far])?;
    let pair = Pair { server, far, lan };
    let server = &pair.server;
    let far = &pair.far;
    // LoadBalancer Services differ by address, so they may all use the same port.
    far.link()
        .netns()
        .inside(|| std::fs::write("/proc/sys/net/ipv4/ip_unprivileged_port_start", "80"))?;
    let ns = server.namespace()?;
    let sharing = |name: &str, port: u16| {
        let mut service = balancer(name, "");
        service["metadata"]["annotations"] = json!({"metallb.io/allow-shared-ip": "web"});
        service["spec"]["ports"][0]["port"] = port.into();
        service
    };
    ns.apply(&[
        pair.web("web", server)?,
        sharing("routed", 80),
        sharing("beside", 81),
    ])?;
    same(given(&ns, "routed")?, "203.0.113.7".to_owned())?;
    let mut declared = balancer("declared", "");
    declared["spec"]["type"] = json!("ClusterIP");
    declared["spec"]["externalIPs"] = json!(["203.0.113.8"]);
    ns.apply(&[declared])?;
    told(&ns, "routed", "`sudo ip address add 203.0.113.7/32 dev lo`")?;
    told(&ns, "declared", "`sudo ip address add 203.0.113.8/32 dev lo`")?;
    far.link().netns().ip("address add 203.0.113.8/32 dev lo")?;
    let switch = pair.lan.switch();
    switch.ip(&format!("route add 203.0.113.7/32 via {}", far.address()))?;
    far.link().netns().ip("address add 203.0.113.7/32 dev lo")?;
    eventually("an answer", || {
        has(&get(switch, "203.0.113.7:80")?, &["Hello from web"])?;
        has(&get(switch, "203.0.113.7:81")?, &["Hello from web"])
    })?;
    eventually("the end of the reports", || {
        let services = ns.kubectl("get services -o json").succeeds()?;
        same(services.contains("Unreachable"), false)
    })
}

fn the_holder_of_a_port_gets_no_clients_of_another_namespaces_pool_address(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    let mut options = host.node_options();
    options.push(format!("--load-balancer-pool={FIRST}"));
    host.up(options).succeeds()?;
    let machine = host.link().netns();
    machine.ip(&format!("address add {FIRST}/32 dev lo"))?;
    let red = host.namespace()?;
    let blue = host.namespace()?;
    let mut holder = web_deployment("web", &host.image("v2")?, 1);
    holder["spec"]["template"]["spec"]["containers"][0]["ports"][0]["hostPort"] = 9000.into();
    red.apply(&[holder])?;
    red.kubectl("create ingress any --default-backend web:80")
        .succeeds()?;
    let at_node = |port: u16| get(machine, &format!("{}:{port}", host.address()));
    eventually("the host port and the Ingress", || {
        has(&at_node(9000)?, &["Bye from web"])?;
        has(&at_node(8080)?, &["HTTP/1."])
    })?;

    let mut service = balancer("web", "");
    let port = |port: u16| json!({"name": format!("p{port}"), "port": port, "targetPort": "http"});
    service["spec"]["ports"] = json!([9000, 8080, 9001].map(port));
    blue.apply(&[web_deployment("web", &host.image("v1")?, 1), service])?;
    let at_pool = |port: u16| get(machine, &format!("{FIRST}:{port}"));
    eventually("the free port", || has(&at_pool(9001)?, &["Hello from web"]))?;
    for port in [9000, 8080] {
        let answer = at_pool(port);
        ensure!(answer.is_err(), "port {port} answers {answer:?}");
    }
    has(&at_node(9000)?, &["Bye from web"])?;
    has(&at_node(8080)?, &["HTTP/1."])?;

    red.kubectl("delete deployment web").succeeds()?;
    eventually("the freed port", || has(&at_pool(9000)?, &["Hello from web"]))?;
    another_controller_takes_over(&host, &blue, &red)
}

/// Disables the built-in load balancer, and acts as MetalLB would for the Service `web` with the port 9001.
fn another_controller_takes_over(host: &Host, ns: &Namespace<'_>, other: &Namespace<'_>) -> Result<()> {
    host.skiff("down").succeeds()?;
    let mut options = host.node_options();
    options.extend(["--unset=load-balancer-pool", "--disable=servicelb"].map(str::to_owned));
    host.up(options).succeeds()?;
    told(ns, "web", &format!("Removed {FIRST}"))?;
    other.apply(&[web(host, "stranger", host)?])?;
    let stranger = address_of(other, "stranger")?;
    set_addresses(ns, "web", &[FOREIGN, &stranger])?;
    let fetch = |client: &Namespace<'_>, pod: &str, address: &str| {
        let command = format!("exec {pod} -- busybox timeout 2 wget -q -O - {address}");
        client.kubectl(command.as_str()).succeeds()
    };
    for (client, pod) in [(ns, "deployment/web"), (other, "stranger")] {
        eventually("an answer to the pod", || {
            has(
                &fetch(client, pod, &format!("{FOREIGN}:9001"))?,
                &["Hello from web"],
            )
        })?;
    }
    // The Service has the port 8080 too, but a status captures no address of the cluster.
    let answer = fetch(ns, "deployment/web", &format!("{stranger}:8080"))?;
    has(&answer, &["Hello from stranger"])?;
    same(given(ns, "web")?, FOREIGN.to_owned())?;
    let uid = ns
        .kubectl("get service web -o jsonpath={.metadata.uid}")
        .succeeds()?;
    eventually("a node that does not offer its own address", || {
        let nodes = host.kubectl("get nodes -o json").succeeds()?;
        same(nodes.contains(&uid), false)
    })
}
