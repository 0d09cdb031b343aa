//! Tests that a namespace keeps the ports and host names of its listeners, whatever another namespace does.

use std::collections::{BTreeMap, BTreeSet};

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};
use serde_json::{Value, json};
use skiff_protocol::{
    gateway::{Item, Listener, Message, SERVICE_ANNOTATION},
    names::load_balancer::FROM_POOL,
};

use super::*;

/// A store and one server.
struct Cluster {
    has_pool: bool,
    objects: BTreeMap<(Kind, String), Value>,
    revision: u64,
    resolver: Resolver,
}

impl Cluster {
    /// Creates a cluster with the Gateway `edge/main`, which has an address and allows all ListenerSets.
    fn new(has_pool: bool) -> Self {
        let mut cluster = Self {
            has_pool,
            objects: BTreeMap::new(),
            revision: 0,
            resolver: Resolver::new(has_pool, None),
        };
        let other = json!({"controllerName": "example.com/other"});
        cluster.apply(Kind::GatewayClass, "/other", other);
        cluster.gateway("edge/main", &[]);
        let uid = &cluster.objects[&(Kind::Gateway, "edge/main".into())]["metadata"]["uid"];
        let service = json!({
            "metadata": {"namespace": "edge", "name": "s", "annotations": {SERVICE_ANNOTATION: "1"}, "ownerReferences": [{"uid": uid}]},
            "status": {"conditions": [{"type": FROM_POOL, "status": "True"}], "loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}},
        });
        cluster.store(Kind::Service, "edge/s", service);
        cluster
    }

    fn store(&mut self, kind: Kind, key: &str, object: Value) {
        self.resolver.set(kind, object.to_string().into(), true).unwrap();
        self.objects.insert((kind, key.to_owned()), object);
    }

    /// Creates an object or replaces its spec.
    fn apply(&mut self, kind: Kind, key: &str, spec: Value) {
        self.revision += 1;
        let (namespace, name) = key.split_once('/').unwrap();
        let now = format!("{:06}", self.revision);
        let new =
            json!({"metadata": {"namespace": namespace, "name": name, "uid": now, "creationTimestamp": now}});
        let mut object = self.objects.remove(&(kind, key.to_owned())).unwrap_or(new);
        object["metadata"]["generation"] = json!(self.revision);
        object["spec"] = spec;
        self.store(kind, key, object);
    }

    fn gateway(&mut self, key: &str, listeners: &[Value]) {
        self.apply(Kind::Gateway, key, gateway_spec(listeners));
    }

    fn set(&mut self, key: &str, parent: &str, listeners: &[Value]) {
        let (namespace, name) = parent.split_once('/').unwrap();
        let spec = json!({"parentRef": {"namespace": namespace, "name": name}, "listeners": listeners});
        self.apply(Kind::ListenerSet, key, spec);
    }

    fn delete(&mut self, kind: Kind, key: &str) {
        if let Some(object) = self.objects.remove(&(kind, key.to_owned())) {
            self.resolver.set(kind, object.to_string().into(), false).unwrap();
        }
    }

    fn restart(&mut self) {
        self.resolver = Resolver::new(self.has_pool, None);
        for ((kind, key), object) in self.objects.clone() {
            self.store(kind, &key, object);
        }
    }

    /// Removes what release 0.4.0 did not write.
    fn forget_records(&mut self) {
        for object in self.objects.values_mut() {
            let entries = object
                .pointer_mut("/status/listeners")
                .and_then(Value::as_array_mut);
            for entry in entries.into_iter().flatten() {
                let conditions = entry["conditions"].as_array_mut().unwrap();
                conditions.retain(|known| known["type"] != reservations::CONDITION);
            }
        }
    }

    /// Writes those of the leader's statuses that `arrives` picks. Returns whether there were any to write.
    fn write_statuses(&mut self, mut arrives: impl FnMut(&Meta) -> bool) -> bool {
        let resolution = self.resolver.resolve("");
        let gateways = resolution.gateways.iter();
        let own =
            Vec::from_iter(gateways.flat_map(|gateway| resolution.gateway_updates(gateway, &[], None, "")));
        let updates = Vec::from_iter(
            own.iter()
                .chain(resolution.updates.iter().map(|update| &**update)),
        );
        for update in updates.iter().filter(|update| arrives(&update.meta)) {
            let mut object = self.objects[&(update.kind, update.meta.key())].clone();
            for (field, value) in update.status.as_object().unwrap() {
                object["status"][field] = value.clone();
            }
            self.store(update.kind, &update.meta.key(), object);
        }
        !updates.is_empty()
    }

    fn settle(&mut self) {
        assert!(
            (0..10).any(|_| !self.write_statuses(|_| true)),
            "the statuses keep changing"
        );
    }

    /// Returns the listeners that nodes get, by key.
    fn served(&mut self) -> BTreeMap<String, Listener> {
        let listener = |line: &bytes::Bytes| match serde_json::from_slice(line).unwrap() {
            Message::Set(key, Item::Listener(listener)) => Some((key, listener)),
            _ => None,
        };
        let resolution = self.resolver.resolve("");
        resolution.snapshot.items.values().filter_map(listener).collect()
    }

    fn keys(&mut self) -> Vec<String> {
        self.served().into_keys().collect()
    }
}

fn gateway_spec(listeners: &[Value]) -> Value {
    json!({"gatewayClassName": "skiff", "listeners": listeners, "allowedListeners": {"namespaces": {"from": "All"}}})
}

fn listener(name: &str, port: u16, protocol: &str, host: &str) -> Value {
    json!({"name": name, "port": port, "protocol": protocol, "hostname": host})
}

fn http(host: &str) -> [Value; 1] {
    [listener("l", 80, "HTTP", host)]
}

fn any_listener(random: &mut StdRng, name: &str, port: u16) -> Value {
    let protocol = *["HTTP", "HTTP", "HTTP", "HTTPS", "TCP", "UDP"]
        .choose(random)
        .unwrap();
    let host = *["", "*.test", "a.test", "*.a.test", "b.a.test"]
        .choose(random)
        .unwrap();
    listener(
        name,
        port,
        protocol,
        if protocol.starts_with("HTTP") { host } else { "" },
    )
}

/// Creates, edits or deletes a Gateway or ListenerSet of `red`.
fn act(cluster: &mut Cluster, random: &mut StdRng) {
    let key = *["red/a", "red/b"].choose(random).unwrap();
    let listeners = ["x", "y"].map(|name| {
        let port = random.random_range(1..4);
        any_listener(random, name, port)
    });
    let mut spec = gateway_spec(&listeners);
    match random.random_range(0..12) {
        0 => cluster.delete(Kind::Gateway, key),
        1 => cluster.delete(Kind::ListenerSet, key),
        2..6 => {
            let parent = ["edge/main", "edge/main", "red/a", "red/absent"]
                .choose(random)
                .unwrap();
            cluster.set(key, parent, &listeners);
        }
        edit => {
            match edit {
                6 => spec["gatewayClassName"] = json!(*["other", "absent"].choose(random).unwrap()),
                7 => spec["infrastructure"] = json!({"parametersRef": {"name": "p"}}),
                _ => {}
            }
            cluster.apply(Kind::Gateway, key, spec);
        }
    }
}

/// Returns red's host names that get some of the clients of `own`. The ListenerSets of one Gateway share its
/// names, and are left out.
fn narrower_of_red<'s>(served: &'s BTreeMap<String, Listener>, own: &Listener) -> BTreeSet<&'s str> {
    let of_red = served
        .iter()
        .filter(|(key, _)| key.contains("/red/"))
        .map(|(_, other)| other);
    let narrower = of_red.filter(|other| {
        other.socket == own.socket && other.gateway != own.gateway && covers(&own.host, &other.host)
    });
    narrower.map(|other| &*other.host).collect()
}

#[test]
fn a_namespace_keeps_its_listeners_whatever_another_does() {
    let mut checks = 0;
    for seed in 0..60 {
        let mut random = StdRng::seed_from_u64(seed);
        let mut cluster = Cluster::new(seed % 3 == 0);
        let is_set = cluster.has_pool || random.random_bool(0.5);
        // Red's objects are the older ones.
        for _ in 0..6 {
            act(&mut cluster, &mut random);
        }
        cluster.settle();
        let mut own = BTreeMap::new();
        // Blue's listeners that must stay, each with the names under it that red had before.
        let mut held: BTreeMap<String, (Listener, Vec<String>)> = BTreeMap::new();
        for step in 0..30 {
            match random.random_range(0..10) {
                0..2 => {
                    let port = random.random_range(1..4);
                    own.insert(port, any_listener(&mut random, &format!("p{port}"), port));
                    held.retain(|_, (listener, _)| listener.socket.port != port);
                    let listeners = Vec::from_iter(own.values().cloned());
                    if is_set {
                        cluster.set("blue/web", "edge/main", &listeners)
                    } else {
                        cluster.gateway("blue/web", &listeners)
                    }
                }
                2 => cluster.restart(),
                3 => {
                    cluster.settle();
                    cluster.forget_records();
                    cluster.restart();
                    cluster.served();
                }
                _ => act(&mut cluster, &mut random),
            }
            // Red can delay its own status, by editing its object before each write.
            let before = cluster.served();
            let is_written = random.random_bool(0.7);
            cluster.write_statuses(|meta| match &*meta.namespace {
                "red" => random.random_bool(0.5),
                _ => is_written,
            });
            for served in [&before, &cluster.served()] {
                for (key, (listener, earlier)) in &held {
                    assert_eq!(served.get(key), Some(listener), "seed {seed}, step {step}");
                    for host in narrower_of_red(served, listener) {
                        assert!(
                            earlier.iter().any(|wide| covers(wide, host)),
                            "seed {seed}, step {step}: {host}"
                        );
                    }
                    checks += 1;
                }
            }
            if is_written && random.random_bool(0.5) {
                cluster.settle();
                let served = cluster.served();
                for (key, listener) in served.iter().filter(|(key, _)| key.contains("/blue/")) {
                    let earlier = narrower_of_red(&served, listener).into_iter().map(str::to_owned);
                    held.insert(key.clone(), (listener.clone(), earlier.collect()));
                }
            }
        }
    }
    assert!(checks > 500, "blue was served in only {checks} checks");
}

#[test]
fn a_listener_is_safe_before_its_status_is_written_and_age_decides_among_newcomers() {
    for (is_served_first, winner) in [(true, "Gateway/blue/g/l"), (false, "Gateway/red/g/l")] {
        let mut cluster = Cluster::new(false);
        cluster.gateway("red/g", &[]);
        cluster.gateway("blue/g", &http("a.test"));
        if is_served_first {
            cluster.served();
        }
        cluster.gateway("red/g", &http("a.test"));
        assert_eq!(cluster.keys(), [winner]);
        cluster.settle();
        cluster.restart();
        assert_eq!(cluster.keys(), [winner]);
    }
}

#[test]
fn a_server_that_saw_another_order_follows_the_leader() {
    let [mut leader, mut follower] = [("red/g", "blue/g"), ("blue/g", "red/g")].map(|(first, second)| {
        let mut cluster = Cluster::new(false);
        cluster.gateway("red/g", &[]);
        cluster.gateway("blue/g", &[]);
        for key in [first, second] {
            cluster.gateway(key, &http(if key == "red/g" { "*.test" } else { "a.test" }));
            cluster.served();
        }
        cluster
    });
    assert_ne!(follower.keys(), leader.keys());
    leader.settle();
    for ((kind, key), object) in leader.objects.clone() {
        follower.store(kind, &key, object);
    }
    assert_eq!(follower.keys(), ["Gateway/red/g/l"]);
}

#[test]
fn the_order_of_the_specification_decides_within_a_namespace_and_between_a_gateway_and_its_sets() {
    let mut cluster = Cluster::new(false);
    cluster.gateway("blue/old", &[]);
    cluster.gateway("blue/new", &http("a.test"));
    cluster.set("red/s", "edge/main", &http("b.test"));
    cluster.settle();
    cluster.gateway("blue/old", &http("a.test"));
    cluster.gateway("edge/main", &http("b.test"));
    cluster.settle();
    assert_eq!(cluster.keys(), ["Gateway/blue/old/l", "Gateway/edge/main/l"]);
}

#[test]
fn a_namespace_may_add_names_under_its_own_wildcard() {
    let mut cluster = Cluster::new(false);
    for (key, host) in [
        ("blue/a", "*.test"),
        ("red/a", ""),
        ("blue/b", "a.test"),
        ("blue/c", "a.example"),
    ] {
        cluster.gateway(key, &http(host));
        cluster.settle();
    }
    assert_eq!(
        cluster.keys(),
        ["Gateway/blue/a/l", "Gateway/blue/b/l", "Gateway/red/a/l"]
    );
}

#[test]
fn a_port_is_released_by_an_object_that_leaves_and_is_not_regained_by_its_return() {
    for is_set in [false, true] {
        let mut cluster = Cluster::new(false);
        let attend = |cluster: &mut Cluster, is_present: bool| {
            let (parent, class) = if is_present {
                ("edge/main", "skiff")
            } else {
                ("edge/absent", "other")
            };
            if is_set {
                cluster.set("red/g", parent, &http(""))
            } else {
                cluster.apply(
                    Kind::Gateway,
                    "red/g",
                    json!({"gatewayClassName": class, "listeners": http("")}),
                )
            }
            cluster.settle();
        };
        attend(&mut cluster, true);
        cluster.set("blue/s", "edge/main", &http(""));
        for is_present in [false, true] {
            attend(&mut cluster, is_present);
            assert_eq!(cluster.keys(), ["ListenerSet/blue/s/l"]);
        }
    }
}

#[test]
fn older_gateways_that_reach_the_limit_of_the_cluster_take_no_port() {
    let mut cluster = Cluster::new(false);
    let keys = Vec::from_iter((0..12).map(|number| format!("red{number}/g")));
    keys.iter().for_each(|key| cluster.gateway(key, &[]));
    cluster.gateway("blue/g", &http(""));
    cluster.settle();
    for (key, first) in keys.iter().zip((1000..).step_by(64)) {
        let listeners = (first..first + 64).map(|port| listener(&format!("p{port}"), port, "TCP", ""));
        cluster.gateway(key, &Vec::from_iter(listeners));
    }
    let served = cluster.served();
    assert!(served.contains_key("Gateway/blue/g/l"));
    assert_eq!(served.len(), 768);
}
