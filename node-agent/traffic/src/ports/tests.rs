//! The rule of `docs/reference/networking.md`, "Who gets a port": for any history of another namespace's
//! objects and edits, a namespace's clients reach the same backends, and its pods get the same images.
//!
//! The Services go through the code that the agent runs, into the real table and its file. Only the kernel's
//! sockets and the controller that writes statuses are modelled. `SKIFF_ISOLATION_SEEDS` sets the number of
//! seeds.

use std::{collections::BTreeMap, io};

use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::Service as Object;
use rand::{
    RngExt as _, SeedableRng as _,
    rngs::StdRng,
    seq::{IndexedRandom as _, SliceRandom as _},
};
use serde_json::{Value, json};
use skiff_node_client::endpoints::{Interest, Update};
use skiff_protocol::names::{endpoint_slice::SERVICE_NAME, load_balancer::FROM_POOL};

use super::*;
use crate::services::{
    cache::ServiceCache,
    claims::{self, Place, Probe},
    convert::{self, NodeLocation},
    machine::Machine,
};

const LOCALHOST: &str = "127.0.0.1";
const NODE: &str = "192.0.2.1";
/// A second address of the machine.
const SECOND: &str = "198.51.100.1";
/// The address that the node publishes if it is behind a NAT.
const PUBLIC: &str = "203.0.113.1";
/// Another machine's address.
const NEIGHBOUR: &str = "192.0.2.77";
/// The pool addresses of blue and red, which the machine has too.
const POOL: [&str; 2] = ["192.0.2.240", "192.0.2.241"];
const LOCAL: [&str; 5] = [LOCALHOST, NODE, SECOND, POOL[0], POOL[1]];

const INGRESS_PORT: u16 = 8080;
/// The port of a configured mirror on loopback, which is down.
const MIRROR_PORT: u16 = 5000;
const API_PORT: u16 = 6443;
const PORTS: [u16; 8] = [
    9000,
    9001,
    9002,
    30000,
    30001,
    INGRESS_PORT,
    MIRROR_PORT,
    API_PORT,
];

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

/// A kernel on which no other program listens.
struct Idle;

impl Probe for Idle {
    fn can_listen<'a>(&'a self, _: &'a str, _: Protocol, _: SocketAddr) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async move { Ok(()) })
    }
}

/// Something that a namespace has asked for.
#[derive(Clone, Debug)]
enum Wish {
    Service {
        manifest: Value,
        has_endpoints: bool,
    },
    /// A host port, a Gateway's listener or the Ingress.
    Listener(Claim),
}

fn generate(namespace: &str, random: &mut StdRng) -> (String, Wish) {
    let name = ["a", "b", "c"].choose(random).unwrap();
    let is_blue = namespace == "blue";
    // The API gives nobody else a number that blue uses in the range of node ports. Red's objects on such
    // numbers stand for those that an earlier release admitted.
    let mut usable = PORTS.to_vec();
    usable.retain(|port| !is_blue || !skiff_protocol::ports::NodePortRange::default().contains(*port));
    let port = *usable.choose(random).unwrap();
    let listener = |owner: String, role, address: Option<&str>| {
        (
            owner,
            Wish::Listener(Claim::new(role, Protocol::Tcp, address.map(ip), port)),
        )
    };
    let mut numbers = vec![port];
    numbers.extend(
        usable
            .choose(random)
            .filter(|second| **second != port && random.random_bool(0.3)),
    );
    let ports = numbers
        .iter()
        .map(|port| json!({"name": port.to_string(), "port": port}));
    let mut manifest = json!({
        "metadata": {"namespace": namespace, "name": name},
        "spec": {"type": "LoadBalancer", "clusterIP": "10.96.0.5", "ports": Vec::from_iter(ports)},
    });
    match random.random_range(0..10) {
        0 => {
            let address = *[None, Some(LOCALHOST), Some(NODE), Some(SECOND)]
                .choose(random)
                .unwrap();
            return listener(format!("{namespace}/{name}:hostport"), Role::HostPort, address);
        }
        // The server settles conflicts among Gateways, so only one namespace has them on each port.
        1 if is_blue == port.is_multiple_of(2) => {
            let greeting = *[Greeting::Tls, Greeting::Opaque].choose(random).unwrap();
            return listener(
                format!("{namespace}/{name}:gateway"),
                Role::Gateway(greeting),
                None,
            );
        }
        2 | 3 => {
            manifest["spec"]["type"] = "NodePort".into();
            manifest["spec"]["ports"][0]["nodePort"] = random.random_range(30000..=30001).into();
        }
        4 | 5 => {
            let addresses = if is_blue {
                &[NODE, SECOND][..]
            } else {
                &[NODE, SECOND, NEIGHBOUR, PUBLIC, POOL[0]]
            };
            manifest["spec"]["type"] = "ClusterIP".into();
            manifest["spec"]["externalIPs"] = json!([addresses.choose(random)]);
        }
        6 => {
            let condition = json!({"type": FROM_POOL, "status": "True", "reason": "", "message": "", "lastTransitionTime": "2020-01-01T00:00:00Z"});
            manifest["status"] = json!({"conditions": [condition], "loadBalancer": {"ingress": [{"ip": POOL[usize::from(!is_blue)]}]}});
        }
        _ => {}
    }
    let has_endpoints = is_blue || random.random_bool(0.8);
    (
        format!("{namespace}/{name}"),
        Wish::Service {
            manifest,
            has_endpoints,
        },
    )
}

struct Node {
    dir: tempfile::TempDir,
    ports: Ports,
    cache: ServiceCache,
    wishes: BTreeMap<String, Wish>,
    history: Vec<String>,
}

impl Node {
    fn open(dir: &tempfile::TempDir) -> Ports {
        let mut own = for_programs(&[], &[(LOCALHOST.to_owned(), MIRROR_PORT)]);
        own.push(own::tcp(None, API_PORT, Purpose::Api));
        Ports::open(dir.path().join(FILE), Policy::default(), own)
    }

    fn new(is_behind_nat: bool) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut cache = ServiceCache::default();
        cache.services_listed = true;
        cache.location = NodeLocation {
            balances_localhost: true,
            host_ips: vec![ip(NODE)],
            listed: vec![ip(if is_behind_nat { PUBLIC } else { NODE })],
            machine: Machine {
                ranges: LOCAL.map(|address| ip(address).into()).into(),
                lasting: [ip(NODE), ip(SECOND)].into(),
            },
            ..NodeLocation::default()
        };
        Self {
            ports: Self::open(&dir),
            dir,
            cache,
            wishes: BTreeMap::new(),
            history: Vec::new(),
        }
    }

    /// Creates, edits or deletes an object.
    async fn set(&mut self, owner: &str, wish: Option<Wish>) {
        self.history.push(format!("{owner}: {wish:?}"));
        match &wish {
            Some(Wish::Service {
                manifest,
                has_endpoints,
            }) => {
                let mut service: Object = serde_json::from_value(manifest.clone()).unwrap();
                // An edit leaves the status as it is until the controller has seen it.
                let known = self
                    .cache
                    .services
                    .get(owner)
                    .filter(|known| convert::wants_node_addresses(known, &self.cache.location));
                if convert::wants_node_addresses(&service, &self.cache.location) {
                    service.status = known.and_then(|known| known.status.clone());
                }
                self.cache.services.insert(owner.to_owned(), Arc::new(service));
                let (namespace, name) = owner.split_once('/').unwrap();
                let slice = json!({
                    "metadata": {"namespace": namespace, "name": name, "labels": {SERVICE_NAME: name}}, "addressType": "IPv4",
                    "ports": PORTS.map(|port| json!({"name": port.to_string(), "port": 8000})),
                    "endpoints": Vec::from_iter(has_endpoints.then(|| json!({"addresses": ["10.244.0.2"]}))),
                });
                self.cache.update(Update {
                    removed: Vec::new(),
                    added: vec![serde_json::from_value(slice).unwrap()],
                    covers: Interest::All,
                });
            }
            Some(Wish::Listener(claim)) => self.ports.claim(owner, vec![*claim]),
            None if self.cache.services.remove(owner).is_some() => {}
            None => self.ports.claim(owner, Vec::new()),
        }
        let was_service = matches!(self.wishes.remove(owner), Some(Wish::Service { .. }));
        self.wishes.extend(wish.map(|wish| (owner.to_owned(), wish)));
        self.settle(was_service.then(|| owner.to_owned())).await;
    }

    /// Applies all Services, as their retries would, and writes their statuses, until nothing changes.
    async fn settle(&mut self, deleted: Option<String>) {
        let mut names: BTreeSet<_> = self.cache.services.keys().cloned().chain(deleted).collect();
        while !names.is_empty() {
            let outcomes = claims::update(&self.cache, std::mem::take(&mut names), &self.ports, &Idle).await;
            for outcome in outcomes {
                let obstacle = outcome.obstacle(&self.cache.location, &self.ports, &Idle).await;
                let Some(service) = self.cache.services.get_mut(&outcome.name) else {
                    continue;
                };
                let is_shown = convert::is_shown_here(service, &self.cache.location);
                if convert::wants_node_addresses(service, &self.cache.location)
                    && is_shown != obstacle.is_none()
                {
                    let shown = obstacle
                        .is_none()
                        .then(|| json!({"ip": self.cache.location.listed[0]}));
                    let status = json!({"loadBalancer": {"ingress": Vec::from_iter(shown)}});
                    Arc::make_mut(service).status = serde_json::from_value(status).unwrap();
                    names.insert(outcome.name);
                }
            }
        }
    }

    /// Starts a new agent, whose parts make their claims in a random order.
    async fn restart(&mut self, random: &mut StdRng) {
        self.history.push("restart".to_owned());
        self.ports.save().await;
        self.ports = Self::open(&self.dir);
        let listeners = self.wishes.iter().filter_map(|(owner, wish)| match wish {
            Wish::Listener(claim) => Some(Some((owner.clone(), *claim))),
            Wish::Service { .. } => None,
        });
        let mut parts: Vec<_> = listeners.chain([None]).collect();
        parts.shuffle(random);
        for part in parts {
            match part {
                Some((owner, claim)) => self.ports.claim(&owner, vec![claim]),
                None => self.settle(None).await,
            }
        }
    }

    /// Returns the listeners that the proxy would want, by their names.
    fn wanted(&self) -> Vec<(String, SocketAddr)> {
        let mut wanted = Vec::new();
        for (owner, wish) in &self.wishes {
            if let Wish::Listener(claim) = wish {
                wanted.push((owner.clone(), claim.address));
                continue;
            }
            let cache = &self.cache;
            for part in convert::service(
                owner,
                &cache.services[owner],
                &cache.slices_of(owner),
                &cache.location,
            )
            .services
            {
                for port in part.ports.iter().filter(|port| !port.backends.is_empty()) {
                    let external = part.external.iter().map(|ip| SocketAddr::new(*ip, port.port));
                    let node_port = port.node_port.map(|port| SocketAddr::new(ip("::"), port));
                    wanted.extend(
                        external
                            .chain(node_port)
                            .map(|address| (part.name.clone(), address)),
                    );
                }
            }
        }
        wanted
    }

    /// Returns the owner that a client reaches at each local address and port.
    fn reached(&self) -> BTreeMap<SocketAddr, String> {
        let mut reached = BTreeMap::new();
        for (name, address) in self.wanted() {
            if self.ports.rule(&name, Protocol::Tcp, address) != PortDecision::Granted {
                continue;
            }
            let is_everywhere = address.ip().is_unspecified();
            let local: Vec<_> = LOCAL
                .map(ip)
                .into_iter()
                .filter(|ip| is_everywhere || address.ip() == *ip)
                .collect();
            assert!(
                !local.is_empty(),
                "{name} binds {address}, which the machine lacks\n{}",
                self.history.join("\n")
            );
            for ip in local {
                let owner = services::owner_of(&name);
                let other = reached.insert(SocketAddr::new(ip, address.port()), owner.to_owned());
                let is_alone = other.is_none_or(|other| {
                    other == owner || other.ends_with(":gateway") && owner.ends_with(":gateway")
                });
                assert!(
                    is_alone,
                    "two owners listen at {address}\n{}",
                    self.history.join("\n")
                );
            }
        }
        reached
    }

    /// Checks that no pull takes a listener of the cluster for a registry, and that none is kept from a
    /// program of the machine.
    fn check_pulls(&self) {
        let this = [notice::KnownNode {
            listed: self.cache.location.listed.clone(),
            notice: notice::Notice {
                addresses: vec![ip(SECOND)],
                registry_ports: self.ports.registry_ports(),
            },
        }];
        let reached = self.reached();
        let state = self.ports.state.lock();
        let trust = state.trust();
        let table = &state.table;
        let services = || self.cache.services.values().map(Arc::as_ref);
        for address in LOCAL
            .iter()
            .flat_map(|local| PORTS.map(|port| SocketAddr::new(ip(local), port)))
        {
            let history = || format!("{address}\n{}", self.history.join("\n"));
            let Some(owner) = reached.get(&address) else {
                assert!(
                    trust
                        .check_local(table, "localhost", address, Some(false))
                        .is_ok(),
                    "{}",
                    history()
                );
                continue;
            };
            assert!(
                ![MIRROR_PORT, API_PORT].contains(&address.port()),
                "{}",
                history()
            );
            for is_served in [Some(true), None] {
                assert!(
                    trust.check_local(table, "localhost", address, is_served).is_err(),
                    "{}",
                    history()
                );
            }
            if this[0].has(address.ip()) && !owner.ends_with(":hostport") {
                assert!(
                    trust
                        .check_remote(table, services(), "node", address, Place::Nodes(&this))
                        .is_err(),
                    "{}",
                    history()
                );
            }
        }
        for port in PORTS {
            assert!(
                trust
                    .check_remote(
                        table,
                        services(),
                        "nas",
                        (ip(NEIGHBOUR), port).into(),
                        Place::Other
                    )
                    .is_ok()
            );
        }
        // No object keeps another node from the mirror on this one.
        let mirror = (ip(SECOND), MIRROR_PORT).into();
        assert_eq!(
            trust.check_remote(table, services(), "node", mirror, Place::Nodes(&this)),
            Ok(())
        );
        assert!(!self.cache.balancer_addresses().contains(&ip(NEIGHBOUR)));
    }

    /// Makes one change of red's.
    async fn change_red(&mut self, random: &mut StdRng) {
        let (owner, wish) = generate("red", random);
        match random.random_range(0..12) {
            0 | 1 => self.set(&owner, None).await,
            2 => {
                let claim = Claim::new(Role::Ingress(Greeting::Http), Protocol::Tcp, None, INGRESS_PORT);
                self.set(
                    ingress_owner(Greeting::Http),
                    random.random_bool(0.7).then_some(Wish::Listener(claim)),
                )
                .await;
            }
            _ => self.set(&owner, Some(wish)).await,
        }
    }

    /// Gives endpoints to all of blue's Services, or takes them away.
    async fn set_blues_endpoints(&mut self, has_endpoints: bool) {
        for (owner, wish) in self.wishes.clone() {
            if let (true, Wish::Service { manifest, .. }) = (owner.starts_with("blue/"), wish) {
                self.set(
                    &owner,
                    Some(Wish::Service {
                        manifest,
                        has_endpoints,
                    }),
                )
                .await;
            }
        }
    }
}

#[tokio::test]
async fn no_history_of_another_namespace_changes_what_clients_reach_or_what_pods_pull() {
    let count = std::env::var("SKIFF_ISOLATION_SEEDS").map_or(100, |count| count.parse().unwrap());
    let mut kept = 0;
    let mut of_red = 0;
    for seed in 0..count {
        let random = &mut StdRng::seed_from_u64(seed);
        let mut node = Node::new(random.random());
        node.history.push(format!("seed {seed}"));
        // Some of red's objects are older than blue's.
        for _ in 0..random.random_range(0..3) {
            node.change_red(random).await;
        }
        for _ in 0..3 {
            let (owner, wish) = generate("blue", random);
            node.set(&owner, Some(wish)).await;
        }
        let mut blues = BTreeMap::new();
        for _ in 0..12 {
            blues.extend(
                node.reached()
                    .into_iter()
                    .filter(|(_, owner)| owner.starts_with("blue/")),
            );
            let is_rollout = random.random_bool(0.2);
            if is_rollout {
                node.set_blues_endpoints(false).await;
            }
            node.change_red(random).await;
            if random.random_bool(0.15) {
                node.restart(random).await;
            }
            if is_rollout {
                node.set_blues_endpoints(true).await;
            }
            let reached = node.reached();
            // The one exception of the rule: the Ingress, which serves all namespaces, takes its port from an
            // external IP.
            let is_external_ip = |owner: &str| {
                node.cache
                    .services
                    .get(owner)
                    .is_some_and(|service| convert::external_ips(service).next().is_some())
            };
            blues.retain(|address, owner| {
                !(is_external_ip(owner) && reached.get(address).is_some_and(|now| now.starts_with("ingress")))
            });
            for (address, owner) in &blues {
                let now = reached.get(address).map(|now| now.split('/').next());
                assert_eq!(
                    now,
                    Some(Some("blue")),
                    "{address} was {owner}'s\n{}",
                    node.history.join("\n")
                );
            }
            node.check_pulls();
            kept += blues.len();
            of_red += reached.values().filter(|owner| owner.starts_with("red/")).count();
        }
    }
    assert!(
        kept > 10 * count as usize && of_red > 10 * count as usize,
        "{kept} {of_red}"
    );
}

#[tokio::test]
async fn a_load_balancer_behind_a_nat_listens_on_the_local_addresses_and_a_waiting_one_takes_over() {
    let balancer = |namespace: &str, ports: &[u16]| {
        let ports = ports
            .iter()
            .map(|port| json!({"name": port.to_string(), "port": port}));
        let spec = json!({"type": "LoadBalancer", "clusterIP": "10.96.0.5", "ports": Vec::from_iter(ports)});
        Some(Wish::Service {
            manifest: json!({"metadata": {"namespace": namespace, "name": "a"}, "spec": spec}),
            has_endpoints: true,
        })
    };
    let all_reach = |owner: &str, port| {
        [LOCALHOST, NODE, SECOND].map(|at| (SocketAddr::new(ip(at), port), owner.to_owned()))
    };
    let mut node = Node::new(true);
    node.set("blue/a", balancer("blue", &[9000])).await;
    node.set("red/a", balancer("red", &[9000, 30000])).await;
    assert_eq!(node.reached(), all_reach("blue/a", 9000).into());
    // A load balancer that waits for one port does not block its other one.
    node.set("green/a", balancer("green", &[30000])).await;
    assert_eq!(node.reached().len(), 6);
    node.set("green/a", None).await;
    node.set("blue/a", None).await;
    assert_eq!(
        node.reached(),
        [9000, 30000]
            .iter()
            .flat_map(|port| all_reach("red/a", *port))
            .collect()
    );

    // A spare address that a program of the machine has is not tried again.
    assert!(
        node.ports
            .state
            .lock()
            .table
            .cede("red/a", (ip(LOCALHOST), 9000).into())
    );
    assert!(
        !node
            .ports
            .state
            .lock()
            .table
            .cede("red/a", (ip(NODE), 9000).into())
    );
    node.settle(None).await;
    assert_eq!(node.reached().len(), 5);
}

#[tokio::test]
async fn a_node_port_displaces_whatever_an_earlier_release_let_have_its_number() {
    let service = |namespace: &str, mut spec: Value| {
        spec["clusterIP"] = "10.96.0.5".into();
        Wish::Service {
            manifest: json!({"metadata": {"namespace": namespace, "name": "a"}, "spec": spec}),
            has_endpoints: true,
        }
    };
    let ports = json!([{"name": "30000", "port": 30000}]);
    let listener = |role| Wish::Listener(Claim::new(role, Protocol::Tcp, None, 30000));
    for (owner, wish) in [
        (
            "red/a",
            service("red", json!({"type": "LoadBalancer", "ports": ports})),
        ),
        (
            "red/a",
            service("red", json!({"externalIPs": [NODE], "ports": ports})),
        ),
        ("red/a:hostport", listener(Role::HostPort)),
        ("red/a:gateway", listener(Role::Gateway(Greeting::Opaque))),
    ] {
        let mut node = Node::new(false);
        node.set(owner, Some(wish)).await;
        assert_eq!(node.reached()[&(ip(NODE), 30000).into()], owner);
        let spec = json!({"type": "NodePort", "ports": [{"name": "9000", "port": 9000, "nodePort": 30000}]});
        node.set("blue/a", Some(service("blue", spec))).await;
        let blues = BTreeMap::from(LOCAL.map(|at| (SocketAddr::new(ip(at), 30000), "blue/a".to_owned())));
        assert_eq!(node.reached(), blues, "{owner}");
        node.restart(&mut StdRng::seed_from_u64(0)).await;
        assert_eq!(node.reached(), blues, "{owner}");
    }
}

#[tokio::test]
async fn with_the_load_balancer_disabled_a_service_has_only_the_address_of_another_controller() {
    let spec =
        json!({"type": "LoadBalancer", "clusterIP": "10.96.0.5", "ports": [{"name": "9000", "port": 9000}]});
    let wish = Wish::Service {
        manifest: json!({"metadata": {"namespace": "blue", "name": "a"}, "spec": spec}),
        has_endpoints: true,
    };
    let mut node = Node::new(false);
    node.set("blue/a", Some(wish)).await;
    assert_eq!(node.reached()[&(ip(NODE), 9000).into()], "blue/a");

    node.cache.location.is_balancer_disabled = true;
    let status = json!({"loadBalancer": {"ingress": [{"ip": POOL[0]}]}});
    Arc::make_mut(node.cache.services.get_mut("blue/a").unwrap()).status =
        serde_json::from_value(status).unwrap();
    node.settle(None).await;
    assert_eq!(node.ports.claimed_addresses("blue/a").len(), 1);
    let at_its_address = [(SocketAddr::new(ip(POOL[0]), 9000), "blue/a".to_owned())];
    assert_eq!(node.reached(), BTreeMap::from(at_its_address));
}

#[tokio::test]
async fn the_ports_of_an_object_that_was_deleted_while_no_agent_ran_are_released() {
    let mut node = Node::new(false);
    let claim = |role| Claim::new(role, Protocol::Tcp, None, 30000);
    node.ports.claim("blue/a", vec![claim(Role::NodePort)]);
    node.ports.save().await;
    node.ports = Node::open(&node.dir);
    node.ports.claim("red/a:hostport", vec![claim(Role::HostPort)]);
    assert!(!node.ports.holds("red/a:hostport", &claim(Role::HostPort)));
    claims::update(&node.cache, BTreeSet::new(), &node.ports, &Idle).await;
    assert!(node.ports.holds("red/a:hostport", &claim(Role::HostPort)));
}

#[tokio::test]
async fn an_address_that_appears_goes_to_the_service_that_has_named_it() {
    let wish = |namespace: &str, mut spec: Value| {
        spec["clusterIP"] = "10.96.0.5".into();
        spec["ports"] = json!([{"name": "9000", "port": 9000}]);
        let manifest = json!({"metadata": {"namespace": namespace, "name": "a"}, "spec": spec});
        Some(Wish::Service {
            manifest,
            has_endpoints: true,
        })
    };
    let mut node = Node::new(false);
    let whole = node.cache.location.machine.clone();
    node.cache
        .location
        .machine
        .ranges
        .retain(|range| range.addr() != ip(SECOND));
    node.cache.location.machine.lasting.remove(&ip(SECOND));
    node.set("blue/a", wish("blue", json!({"externalIPs": [SECOND]})))
        .await;
    node.set("red/a", wish("red", json!({"type": "LoadBalancer"})))
        .await;
    node.cache.location.machine = whole;
    node.settle(None).await;
    assert_eq!(node.reached()[&(ip(SECOND), 9000).into()], "blue/a");
}

#[test]
fn an_inferred_holder_gets_its_port_back_from_a_pod_that_claimed_it_first() {
    let ports = Node::new(false).ports;
    let balancer = Claim::new(Role::Balancer, Protocol::Tcp, Some(ip(NODE)), 9000);
    ports.claim(
        "red/a:hostport",
        vec![Claim::new(Role::HostPort, Protocol::Tcp, None, 9000)],
    );
    ports.infer_holders(&Default::default(), [("blue/a", vec![balancer])].into_iter());
    assert!(ports.holds("blue/a", &balancer));
}

#[test]
fn a_server_of_this_machine_keeps_its_port_while_it_is_not_listed() {
    let slice = |address: &str, port: u16| -> EndpointSlice {
        let slice = json!({"addressType": "IPv4", "endpoints": [{"addresses": [address]}], "ports": [{"port": port}]});
        serde_json::from_value(slice).unwrap()
    };
    let ports = Node::new(false).ports;
    let elsewhere = slice(NEIGHBOUR, 443);
    let free = || {
        [443, 7443, 9443].map(|port| {
            ports
                .ask("red/a", Claim::new(Role::HostPort, Protocol::Tcp, None, port))
                .is_ok()
        })
    };
    ports.note_servers(&[&slice(NODE, 7443), &elsewhere], &[ip(NODE)]);
    ports.note_servers(&[&elsewhere], &[ip(NODE)]);
    assert_eq!(free(), [true, false, true]);
    ports.note_servers(&[&slice(NODE, 9443)], &[ip(NODE)]);
    assert_eq!(free(), [true, true, false], "it has moved");
}
