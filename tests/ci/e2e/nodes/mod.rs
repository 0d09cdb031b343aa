//! Multi-node clusters, on hosts in an isolated network.

mod across;
mod addresses;
mod dual;
mod host;
mod host_network;
mod nat;
mod on_demand;
mod pool;
mod refusal;
pub(crate) mod restart;

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use k8s_openapi::api::core::v1::Pod;
use rustix::process::Signal;
use serde_json::{Value, json};
use skiff_tests::{Host, Lan, Namespace, Netns, Role, User, eventually, pod, web_service};

pub(crate) use self::restart::load::Place;
use crate::{has, same};

skiff_tests::cases! {
    own:
        agents_join_by_token_and_clashes_are_refused,
        pods_of_two_nodes_reach_each_other_as_far_as_policies_allow;
    ordinary:
        a_node_behind_a_router_and_a_narrow_wire_stays_within_reach,
        packets_go_through_the_server_while_udp_is_blocked,
        partitions_new_addresses_and_dead_nodes_heal;
}

/// Two agents join a server with only its address and a token; conflicts are refused with the reason.
fn agents_join_by_token_and_clashes_are_refused(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let server = lan.host(user)?;
    let one = lan.host(user)?;
    let two = lan.host(user)?;
    server.serve("--cluster-cidr 10.200.0.0/16 --service-cidr 10.201.0.0/16 --cluster-domain lan.test")?;
    one.join(&server, "")?;
    two.join(&server, "")?;
    server.wait_nodes_ready(&[&one, &two])?;
    // A server that fails to start does not hide the running one.
    has(
        &server.skiff("server").fails(1)?,
        &["is another server running there?"],
    )?;
    has(
        &server.skiff("status").succeeds()?,
        &[
            "server   running",
            "agent    not running",
            "node     host-2, ready",
            "node     host-3, ready",
        ],
    )?;
    has(
        &one.skiff("status").succeeds()?,
        &["server   not running", "agent    running", "this is a node"],
    )?;
    let mut ranges = Vec::new();
    for host in [&one, &two] {
        let node = server.wait_node(host.name(), "to be there", |_| true)?;
        let addresses = node
            .status
            .and_then(|status| status.addresses)
            .unwrap_or_default();
        same(addresses[0].address.clone(), host.address().to_string())?;
        ranges.push(node.spec.and_then(|spec| spec.pod_cidr).unwrap_or_default());
    }
    ranges.sort();
    same(
        ranges,
        vec!["10.200.0.0/24".to_owned(), "10.200.1.0/24".to_owned()],
    )?;

    // Rejoin with the same key, as after a reboot; then other machines try to take its place.
    one.end("agent", Signal::TERM)?;
    one.join(&server, "")?;
    server.wait_nodes_ready(&[&one])?;
    let token = server.skiff("token").succeeds()?;
    let url = server.url();
    let words = ["agent", "--join", &url, "--token", token.trim()];
    let refused = |more: &[&str]| server.skiff([&words[..], more].concat().as_slice()).fails(1);
    has(
        &refused(&["--node-name", one.name()])?,
        &["name host-2 is taken", "another key"],
    )?;
    let address = two.address().to_string();
    has(
        &refused(&["--node-name", "third", "--node-ip", &address])?,
        &[
            &format!("address {address} is already used by node host-3"),
            "--node-ip",
        ],
    )?;
    has(
        &refused(&["--node-name", "third", "--cluster-cidr", "10.1.0.0/16"])?,
        &["the server has --cluster-cidr 10.200.0.0/16"],
    )
}

/// A server and an agent on one host, an agent on another.
struct Pair {
    server: Host,
    far: Host,
    lan: Lan,
}

impl Pair {
    /// Both nodes are ready. The far one belongs to `far`.
    fn start(near: User, far: User) -> Result<Self> {
        Self::start_with(near, far, "")
    }

    /// Starts a pair as `start` does, with further options of `skiff up`.
    fn start_with(near: User, far: User, options: &str) -> Result<Self> {
        let lan = Lan::new()?;
        let server = lan.host(near)?;
        let far = lan.host(far)?;
        Self::start_on(lan, server, far, options)
    }

    /// Starts a pair as `start_with` does, on existing hosts.
    fn start_on(lan: Lan, server: Host, far: Host, options: &str) -> Result<Self> {
        let mut words = server.node_options();
        words.extend(options.split_whitespace().map(str::to_owned));
        server.up(words).succeeds()?;
        far.join(&server, "")?;
        server.wait_nodes_ready(&[&server, &far])?;
        Ok(Self { server, far, lan })
    }

    /// See [`web`].
    fn web(&self, name: &str, host: &Host) -> Result<Value> {
        web(&self.server, name, host)
    }
}

/// Returns a web server pod on a node, which serves "Hello from NAME" on port 8080.
pub(crate) fn web(server: &Host, name: &str, host: &Host) -> Result<Value> {
    Ok(pod(
        name,
        json!({
            "nodeName": host.name(), "terminationGracePeriodSeconds": 0,
            "containers": [{"name": "web", "image": server.image("v1")?,
                "ports": [{"name": "http", "containerPort": 8080}],
                "readinessProbe": {"httpGet": {"path": "/", "port": "http"}, "periodSeconds": 1}}],
        }),
    ))
}

pub(crate) fn address_of(ns: &Namespace<'_>, name: &str) -> Result<String> {
    ns.wait_ready(name)?
        .status
        .and_then(|status| status.pod_ip)
        .context("an address")
}

/// Runs a script inside a pod and returns its output.
pub(crate) fn inside(ns: &Namespace<'_>, pod: &str, script: &str) -> Result<String> {
    ns.exec(pod, None, &["sh", "-c", script])
}

fn pods_of_two_nodes_reach_each_other_as_far_as_policies_allow(user: User) -> Result<()> {
    // Pair a root node with a rootless one.
    let other = if user == User::Root {
        User::Ordinary
    } else {
        User::Root
    };
    let pair = Pair::start(user, other)?;
    let server = &pair.server;
    let far = &pair.far;
    let ns = server.namespace()?;
    let mut service = web_service("far");
    service["spec"]["selector"] = json!({"app": "there"});
    ns.apply(&[
        pair.web("here", server)?,
        pair.web("friend", server)?,
        pair.web("beside", far)?,
        pair.web("there", far)?,
        service,
    ])?;
    let here = address_of(&ns, "here")?;
    let there = address_of(&ns, "there")?;
    for name in ["friend", "beside"] {
        ns.wait_ready(name)?;
    }
    everybody_reaches(&pair, &ns, &here, &there)?;
    policies_hold(server, far, &ns, &there)
}

fn everybody_reaches(pair: &Pair, ns: &Namespace<'_>, here: &str, there: &str) -> Result<()> {
    let server = &pair.server;
    let far = &pair.far;
    // Packets to a pod's address keep their source address.
    eventually("an answer to ping", || {
        has(
            &inside(ns, "here", &format!("ping -c 1 -W 1 {there}"))?,
            &["1 packets received"],
        )
    })?;
    has(
        &inside(ns, "there", &format!("ping -c 1 -W 2 {here}"))?,
        &["1 packets received"],
    )?;
    has(
        &inside(ns, "here", &format!("wget -q -O - http://{there}:8080/"))?,
        &["Hello from there"],
    )?;
    // Packets as large as pods may send get through, singly and as a stream.
    has(
        &inside(ns, "there", &format!("ping -c 1 -W 2 -s 1400 {here}"))?,
        &["1 packets received"],
    )?;

    // External hosts answer pings too, in every egress mode.
    has(
        &inside(ns, "there", &format!("ping -c 1 -W 2 {}", Lan::GATEWAY))?,
        &["1 packets received"],
    )?;

    // Through the service, from either node, and from the node ports of both.
    for pod in ["here", "there"] {
        eventually("the service", || {
            has(
                &inside(ns, pod, "wget -q -O - http://far/")?,
                &["Hello from there"],
            )
        })?;
    }
    let port = ns.node_address("far")?.port();
    for host in [server, far] {
        eventually("the node port", || {
            has(
                &get(host.link().netns(), &format!("{}:{port}", host.address()))?,
                &["Hello from there"],
            )
        })?;
    }
    for host in [server, far] {
        let node = server.wait_node(host.name(), "to be there", |_| true)?;
        let text = serde_json::to_string(&node.status.and_then(|status| status.conditions))?;
        has(&text, &["NodeTunnel", "WireGuard tunnel to other nodes by"])?;
    }
    let status = server.skiff("status").succeeds()?;
    has(&status, &["NodeTunnel: WireGuard tunnel to other nodes by"])?;

    // A client that connects while the agent restarts waits, even for a backend on the other node.
    let agents = server.processes_with(Role::Agent);
    let agent = agents.first().context("the agent")?;
    agent.kill();
    eventually("its end", || {
        ensure!(!agent.is_alive());
        Ok(())
    })?;
    has(
        &get(server.link().netns(), &format!("{}:{port}", server.address()))?,
        &["Hello from there"],
    )
}

/// Returns a web server's response to a client in a network namespace.
fn get(from: &Netns, address: &str) -> Result<String> {
    get_path(from, address, "/")
}

fn get_path(from: &Netns, address: &str, path: &str) -> Result<String> {
    use std::io::{Read as _, Write as _};
    let address = address.parse()?;
    from.inside(|| {
        let patience = std::time::Duration::from_secs(10);
        let mut stream = std::net::TcpStream::connect_timeout(&address, patience)?;
        stream.set_read_timeout(Some(patience))?;
        stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes())?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer)?;
        ensure!(!answer.is_empty(), "no answer");
        Ok(answer)
    })
}

/// The port on which agents accept connections for their node's backends, unless it is taken.
pub const RELAY_PORT: u16 = 51_820;

/// Checks policies for direct traffic and for Services, on both nodes.
fn policies_hold(server: &Host, far: &Host, ns: &Namespace<'_>, there: &str) -> Result<()> {
    let ways = [format!("http://{there}:8080/"), "http://far/".to_owned()];
    let fetch =
        |pod: &str, url: &str| inside(ns, pod, &format!("timeout 1 wget -q -O - {url} || echo refused"));
    let expect = |pod: &str, answer: &str| -> Result<()> {
        for url in &ways {
            eventually(&format!("{answer:?} to {pod} from {url}"), || {
                has(&fetch(pod, url)?, &[answer])
            })?;
        }
        Ok(())
    };
    let policy = |spec: Value| json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "p"}, "spec": spec});
    ns.apply(&[policy(json!({
        "podSelector": {"matchLabels": {"app": "there"}}, "policyTypes": ["Ingress"],
        "ingress": [{"from": [{"podSelector": {"matchLabels": {"app": "friend"}}}], "ports": [{"port": "http"}]}],
    }))])?;
    for pod in ["here", "beside"] {
        expect(pod, "refused")?;
    }
    expect("friend", "Hello from there")?;
    // The client is identified whichever path its connections take.
    far.link().block_tcp(RELAY_PORT)?;
    expect("friend", "Hello from there")?;
    expect("here", "refused")?;
    eventually("the reason", || {
        let reason = format!("TCP does not get through to {}", far.name());
        has(&server.skiff("status").succeeds()?, &[&reason])
    })?;
    far.link().rejoin()?;
    // A label admits the pod, and the node's own probes are always allowed.
    ns.kubectl("label pod beside app=friend --overwrite").succeeds()?;
    expect("beside", "Hello from there")?;
    ensure!(
        skiff_tests::is_ready(&ns.get("there")?),
        "the probe does not pass"
    );

    // Egress policies apply to other nodes and to external hosts.
    let world = format!("http://{}/v2/", server.registry()?.address());
    let reach_world = || {
        inside(
            ns,
            "here",
            &format!("timeout 1 wget -q -O /dev/null {world} && echo reached || echo refused"),
        )
    };
    has(&reach_world()?, &["reached"])?;
    ns.apply(&[policy(json!({
        "podSelector": {"matchLabels": {"app": "here"}}, "policyTypes": ["Egress"],
        "egress": [{"to": [{"podSelector": {"matchLabels": {"app": "nobody"}}}]}],
    }))])?;
    expect("here", "refused")?;
    eventually("no way to the world", || has(&reach_world()?, &["refused"]))?;
    ns.kubectl("delete networkpolicy p").succeeds()?;
    expect("here", "Hello from there")?;
    eventually("the world", || has(&reach_world()?, &["reached"]))
}

/// No peer can initiate traffic to the far node, and the other node's packets exceed the MTU of the last hop.
fn a_node_behind_a_router_and_a_narrow_wire_stays_within_reach(user: User) -> Result<()> {
    const SMALL_MTU: u32 = 1300;
    let lan = Lan::new()?;
    let server = lan.host(user)?;
    let far = lan.host_behind_router(user, SMALL_MTU)?;
    let pair = Pair::start_on(lan, server, far, "")?;
    let server = &pair.server;
    let far = &pair.far;
    let ns = server.namespace()?;
    ns.apply(&[pair.web("here", server)?, pair.web("there", far)?])?;
    let here = address_of(&ns, "here")?;
    let there = address_of(&ns, "there")?;
    let ping = |pod: &str, to: &str| {
        let script = format!("ping -c 1 -W 1 -s 1400 {to} || true");
        has(&inside(&ns, pod, &script)?, &["1 packets received"])
    };
    for (pod, other, to) in [("here", "there", &there), ("there", "here", &here)] {
        // The first packet is dropped at the hop with the small MTU, which reports that.
        eventually("an answer to a large packet", || ping(pod, to))?;
        inside(&ns, other, "head -c 3000000 /dev/zero >/tmp/www/large")?;
        let fetch = format!("wget -q -O - http://{to}:8080/large | wc -c");
        has(&inside(&ns, pod, &fetch)?, &["3000000"])?;
    }
    let interface = inside(&ns, "there", "ip link show eth0")?;
    has(&interface, &[&format!("mtu {} ", SMALL_MTU - 60)])?;

    // The router expires flows that are idle for this long.
    std::thread::sleep(Lan::NAT_UDP_TIMEOUT + Duration::from_secs(1));
    ping("here", &there)?;
    let status = server.skiff("status").succeeds()?;
    ensure!(!status.contains("UDP does not get through"), "{status}");
    Ok(())
}

fn packets_go_through_the_server_while_udp_is_blocked(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let server = lan.host(user)?;
    let far = lan.host(user)?;
    far.link().block_udp()?;
    let pair = Pair::start_on(lan, server, far, "")?;
    let server = &pair.server;
    let far = &pair.far;
    let ns = server.namespace()?;
    ns.apply(&[pair.web("here", server)?, pair.web("there", far)?])?;
    let here = address_of(&ns, "here")?;
    let there = address_of(&ns, "there")?;
    let ping = |pod: &str, to: &str| {
        has(
            &inside(&ns, pod, &format!("ping -c 1 -W 1 -s 1400 {to} || true"))?,
            &["1 packets received"],
        )
    };
    eventually("packets by the server", || ping("here", &there))?;
    ping("there", &here)?;
    has(
        &inside(&ns, "here", &format!("wget -q -O - http://{there}:8080/"))?,
        &["Hello from there"],
    )?;
    let says = |host: &Host, what: &str, is_relayed: bool| {
        server.wait_node(host.name(), what, |node| {
            let conditions = node.status.as_ref().and_then(|status| status.conditions.as_ref());
            conditions.into_iter().flatten().any(|condition| {
                let message = condition.message.as_deref().unwrap_or_default();
                condition.type_ == "NodeTunnel"
                    && message.contains("UDP does not get through to") == is_relayed
            })
        })
    };
    for host in [server, far] {
        says(host, "to say that its packets are relayed", true)?;
    }
    let status = server.skiff("status").succeeds()?;
    has(&status, &[&format!("UDP does not get through to {}", far.name())])?;

    // As soon as UDP works it is used again.
    far.link().rejoin()?;
    for host in [server, far] {
        says(host, "to use UDP again", false)?;
    }
    ping("here", &there)?;
    ping("there", &here)
}

fn partitions_new_addresses_and_dead_nodes_heal(user: User) -> Result<()> {
    let pair = Pair::start(user, user)?;
    let server = &pair.server;
    let far = &pair.far;
    let ns = server.namespace()?;
    let mut service = web_service("far");
    service["spec"]["selector"] = json!({"app": "there"});
    ns.apply(&[pair.web("here", server)?, pair.web("there", far)?, service])?;
    let there = address_of(&ns, "there")?;
    ns.wait_ready("here")?;
    let ping = || {
        inside(
            &ns,
            "here",
            &format!("ping -c 1 -W 1 {there} >/dev/null && echo yes || echo no"),
        )
    };
    let fetch = || inside(&ns, "here", "timeout 2 wget -q -O - http://far/ || echo failed");
    let whole = || -> Result<()> {
        eventually("packets", || has(&ping()?, &["yes"]))?;
        eventually("the service", || has(&fetch()?, &["Hello from there"]))
    };
    whole()?;

    server.link().part_from(far.link())?;
    has(&ping()?, &["no"])?;
    server.link().rejoin()?;
    whole()?;

    // After a new DHCP lease, the far node is seen at its new address, and reports it too. That takes about 4
    // s.
    let begun = Instant::now();
    far.link()
        .change_address(std::net::Ipv4Addr::new(192, 168, 50, 99))?;
    whole()?;
    let took = begun.elapsed();
    let new = far.address().to_string();
    server.wait_node(far.name(), "to say its new address", |node| {
        let addresses = node.status.as_ref().and_then(|status| status.addresses.as_ref());
        addresses.is_some_and(|addresses| addresses[0].address == new)
    })?;
    eventually("its pods to say so", || {
        let status = ns.get::<Pod>("there")?.status.context("a status")?;
        ensure!(status.host_ip.as_ref() == Some(&new), "{:?}", status.host_ip);
        Ok(())
    })?;
    let known = begun.elapsed();
    println!("a new address: packets and services again after {took:?}, its Node says so after {known:?}");
    skiff_test_skip::record_time("node-follows-new-address", known, Duration::from_secs(20));

    // The agent is killed and restarts; its pods keep running throughout.
    far.end("agent", Signal::KILL)?;
    far.join(server, "")?;
    whole()
}
