//! Compares a node's compiled rules with the server's evaluator, which decides who may wake a sleeping
//! Service.

use std::{collections::BTreeMap, net::IpAddr, sync::Arc};

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};
use serde_json::{Value, json};
use skiff_pod_network::policy::{self, Flow};
use skiff_protocol::ingress::identity::Identity;
use skiff_resources::network_policy::{self, End, ProxyFacts, Scope};

use super::{
    select::{PolicyPod, RuleInputs},
    tests::{pod, resolver},
};

const NAMESPACES: [&str; 2] = ["a", "b"];
/// The namespace, name and address of each pod, and the number of its port `http`.
const PODS: [(&str, &str, &str, u16); 4] = [
    ("a", "web", "10.0.0.2", 80),
    ("a", "db", "10.0.0.3", 81),
    ("b", "web", "10.0.1.2", 81),
    ("b", "job", "10.0.1.3", 82),
];
const OUTSIDER: &str = "192.0.2.1";

/// Returns up to two of the choices.
fn some(random: &mut StdRng, choices: &Value) -> Value {
    let count = random.random_range(0..3);
    choices
        .as_array()
        .unwrap()
        .sample(random, count)
        .cloned()
        .collect()
}

fn one(random: &mut StdRng, choices: Value) -> Value {
    choices.as_array().unwrap().choose(random).unwrap().clone()
}

fn selector(random: &mut StdRng, key: &str, value: &str) -> Value {
    let expression = |operator: &str, values: &[&str]| json!({"matchExpressions": [{"key": key, "operator": operator, "values": values}]});
    one(
        random,
        json!([{}, {"matchLabels": {key: value}}, expression("NotIn", &[value]), expression("In", &[value, "db"]), expression("DoesNotExist", &[])]),
    )
}

fn rules(random: &mut StdRng, peers_field: &str) -> Value {
    let ports = json!([{"port": 80}, {"port": "http"}, {"port": "other"}, {"port": 81, "endPort": 82}, {"protocol": "TCP"},
        {"protocol": "UDP"}, {"protocol": "UDP", "port": "http"}]);
    let count = random.random_range(0..3);
    let rule = |_| {
        let peers = json!([
            {"podSelector": selector(random, "app", "web")},
            {"namespaceSelector": selector(random, "team", "a")},
            {"namespaceSelector": selector(random, "team", "b"), "podSelector": selector(random, "app", "web")},
            {"ipBlock": {"cidr": "0.0.0.0/0", "except": ["10.0.1.0/24"]}},
            {"ipBlock": {"cidr": "10.0.0.0/16", "except": ["10.0.0.3/32", "10.0.1.2/32"]}},
            {"ipBlock": {"cidr": "::/0"}},
        ]);
        json!({peers_field: some(random, &peers), "ports": some(random, &ports)})
    };
    (0..count).map(rule).collect()
}

fn scope(random: &mut StdRng, name: &str) -> Scope {
    let count = random.random_range(0..3);
    let policy = |number: u32| {
        Arc::new(
            json!({"metadata": {"namespace": name, "name": number.to_string()}, "spec": {
                "podSelector": selector(random, "app", "web"),
                "policyTypes": one(random, json!([["Ingress"], ["Egress"], ["Ingress", "Egress"]])),
                "ingress": rules(random, "from"),
                "egress": rules(random, "to"),
            }}),
        )
    };
    Scope {
        policies: (0..count).map(policy).collect(),
        namespace: Arc::new(json!({"metadata": {"name": name, "labels": {"team": name}}})),
    }
}

/// Converts objects into their types, by namespace and name.
fn typed<'o, T: serde::de::DeserializeOwned>(
    objects: impl Iterator<Item = &'o Arc<Value>>,
) -> BTreeMap<String, T> {
    let entry = |object: &Arc<Value>| {
        let parts = ["namespace", "name"].map(|field| object["metadata"][field].as_str());
        let key = Vec::from_iter(parts.into_iter().flatten()).join("/");
        (key, T::deserialize(&**object).unwrap())
    };
    objects.map(entry).collect()
}

#[test]
fn the_server_and_the_nodes_allow_the_same_connections() {
    let own = PODS.map(|(namespace, name, address, port)| pod(namespace, name, address, port));
    let labels = own.each_ref().map(|pod| json!(pod.labels));
    let proxy = ProxyFacts {
        namespaces: &[],
        serves_class: &|_| false,
        in_pod_range: Some(resolver().in_pod_range),
    };
    let mut allowed_and_denied = [0, 0];
    for seed in 0..300 {
        let mut random = StdRng::seed_from_u64(seed);
        let scopes = BTreeMap::from(NAMESPACES.map(|name| (name, scope(&mut random, name))));
        let inputs = RuleInputs {
            policies: &typed(scopes.values().flat_map(|scope| &scope.policies)),
            namespaces: &typed(scopes.values().map(|scope| &scope.namespace)),
            own: &own,
            others: &[],
            resolver: &resolver(),
            classes: &BTreeMap::new(),
        };
        let rules = inputs.rules().all();
        let pod_end = |index: usize| End {
            address: Some(own[index].addresses[0]),
            pod: Some((&scopes[PODS[index].0], &labels[index])),
        };
        let outsider = End {
            address: OUTSIDER.parse::<IpAddr>().ok(),
            pod: None,
        };
        for (index, (.., http)) in PODS.into_iter().enumerate() {
            let target = pod_end(index);
            let named_ports = BTreeMap::from([("http".to_owned(), http.into())]);
            for (identity, port) in Identity::ALL.into_iter().flat_map(|one| [(one, 80), (one, 81)]) {
                let flow = Flow {
                    from: identity.address(),
                    to: target.address.unwrap(),
                    protocol: libc::IPPROTO_TCP as u8,
                    port,
                };
                let by_server = proxy.admits(identity, &target, port.into(), &named_ports);
                assert_eq!(policy::allows(&rules, flow), by_server, "seed {seed}: {flow:?}");
            }
            // A pod that sleeps cannot be its own client.
            let clients = Vec::from_iter((0..PODS.len()).filter(|client| *client != index).map(pod_end));
            for source in clients.iter().chain([&outsider]) {
                for port in 80..=83 {
                    let flow = Flow {
                        from: source.address.unwrap(),
                        to: target.address.unwrap(),
                        protocol: libc::IPPROTO_TCP as u8,
                        port,
                    };
                    let by_server = network_policy::allows(source, &target, port.into(), &named_ports);
                    assert_eq!(policy::allows(&rules, flow), by_server, "seed {seed}: {flow:?}");
                    allowed_and_denied[usize::from(!by_server)] += 1;
                }
            }
        }
    }
    assert!(
        allowed_and_denied.iter().all(|count| *count > 2000),
        "{allowed_and_denied:?}"
    );
}

#[test]
fn pods_that_share_their_rules_get_those_that_each_would_get_alone() {
    let mut shared = 0;
    for seed in 0..200 {
        let mut random = StdRng::seed_from_u64(seed);
        let scopes = NAMESPACES.map(|name| scope(&mut random, name));
        let own = Vec::from_iter((2..12).map(|number| {
            let namespace = NAMESPACES.choose(&mut random).unwrap();
            let name = ["web", "db", "job"].choose(&mut random).unwrap();
            pod(
                namespace,
                name,
                &format!("10.0.0.{number}"),
                random.random_range(80..82),
            )
        }));
        let policies = typed(scopes.iter().flat_map(|scope| &scope.policies));
        let namespaces = typed(scopes.iter().map(|scope| &scope.namespace));
        let rules = |own: &[PolicyPod], others: &[&PolicyPod]| {
            let inputs = RuleInputs {
                policies: &policies,
                namespaces: &namespaces,
                own,
                others,
                resolver: &resolver(),
                classes: &BTreeMap::new(),
            };
            inputs.rules().all()
        };
        let together = rules(&own, &[]);
        for pod in &own {
            let others = Vec::from_iter(own.iter().filter(|other| *other != pod));
            let alone = rules(std::slice::from_ref(pod), &others);
            let address = &pod.addresses[0];
            assert_eq!(
                together.get(address),
                alone.get(address),
                "seed {seed}: {address}"
            );
        }
        shared += together
            .values()
            .filter(|rules| Arc::strong_count(rules) > 1)
            .count();
    }
    assert!(shared > 200, "{shared} pods share their rules");
}
