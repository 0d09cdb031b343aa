//! Tests that no policies of one namespace change or hold up the rules of another.

use std::{collections::BTreeMap, convert::Infallible, io, sync::Arc};

use http::{Request, Response};
use k8s_openapi::api::{core::v1::Namespace, networking::v1::NetworkPolicy};
use kube::{Client, client::Body};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use serde_json::{Value, json};
use skiff_pod_network::policy::{Allow, Rules};

use super::{
    MAX_UNSETTLED_UPDATES, Update, Watches, apply,
    scope::Scope,
    select::{PodFacts, RuleInputs},
    shares::Shares,
    tests::{pod, resolver},
};

/// The packet rules that the simulated kernel takes.
const KERNEL_RULES: usize = 1500;

fn policy(namespace: &str, number: usize, ingress: Value, egress: Value) -> (String, NetworkPolicy) {
    let object = json!({"metadata": {"name": number.to_string(), "namespace": namespace},
        "spec": {"podSelector": {}, "policyTypes": ["Ingress", "Egress"], "ingress": ingress, "egress": egress}});
    (
        format!("{namespace}/{number}"),
        serde_json::from_value(object).unwrap(),
    )
}

/// Returns pods whose addresses are not adjacent, so that their ranges do not merge.
fn pods(namespace: &str, subnet: u8, count: usize) -> Vec<PodFacts> {
    let address = |number| format!("10.{subnet}.{}.{}", number / 100, number % 100 * 2);
    Vec::from_iter((0..count).map(|number| pod(namespace, "web", &address(number), 80)))
}

fn shares(policies: &BTreeMap<String, NetworkPolicy>, own: &[PodFacts], others: &[PodFacts]) -> Shares {
    let namespaces = ["red", "blue"]
        .map(|name| (name.to_owned(), Namespace::default()))
        .into();
    let others = Vec::from_iter(others);
    RuleInputs {
        policies,
        own,
        others: &others,
        namespaces: &namespaces,
        resolver: &resolver(),
        classes: &BTreeMap::new(),
    }
    .rules()
}

fn allows(rules: &Rules) -> impl Iterator<Item = &Allow> {
    rules
        .values()
        .flat_map(|pod| [&pod.ingress, &pod.egress])
        .flatten()
        .flatten()
}

/// Returns a list of rules that is large in one of its dimensions.
fn large_rules(random: &mut StdRng, peers_field: &str) -> Value {
    let mut counts = [0; 3].map(|_| random.random_range(1..4));
    counts[random.random_range(0..3)] = 1 << random.random_range(0..12);
    let [rules, peers, ports] = counts;
    let peer = match random.random_range(0..3) {
        0 => json!({"namespaceSelector": {}}),
        1 => json!({"podSelector": {"matchLabels": {"app": "web"}}}),
        _ => json!({"ipBlock": {"cidr": "192.0.2.0/24", "except": ["192.0.2.7/32"]}}),
    };
    let port = [json!({"port": 80}), json!({"port": "http"})][random.random_range(0..2)].clone();
    json!(vec![
        json!({peers_field: vec![peer; peers], "ports": vec![port; ports]});
        rules
    ])
}

#[tokio::test]
async fn no_policies_of_one_namespace_change_the_rules_of_another_or_take_unbounded_memory() {
    let kernel = async |Update { rules, .. }| {
        let lists = rules
            .values()
            .flat_map(|pod| [&pod.ingress, &pod.egress])
            .flatten();
        let distinct = std::collections::BTreeSet::from_iter(lists).into_iter().flatten();
        if distinct
            .map(|allow| allow.ports.as_ref().map_or(1, Vec::len))
            .sum::<usize>()
            <= KERNEL_RULES
        {
            return Ok(());
        }
        let operation = String::new();
        let source = io::Error::from_raw_os_error(libc::EMSGSIZE);
        Err(Arc::new(skiff_pod_network::Error { operation, source }))
    };
    let mut closed = 0;
    for seed in 0..24 {
        let mut random = StdRng::seed_from_u64(seed);
        let own = [pods("blue", 1, 3), pods("red", 2, random.random_range(1..30))].concat();
        let others = pods("red", 3, random.random_range(0..100));
        let ingress = json!([{"from": [{"podSelector": {}}], "ports": [{"port": "http"}]}]);
        let mut policies = BTreeMap::from([policy("blue", 0, ingress, json!([]))]);
        let alone = shares(&policies, &own, &others).all();
        for number in 0..random.random_range(1..3) {
            let ingress = large_rules(&mut random, "from");
            let egress = large_rules(&mut random, "to");
            policies.extend([policy("red", number, ingress, egress)]);
        }
        let shares = shares(&policies, &own, &others);
        let ranges: usize = allows(&shares.all())
            .flat_map(|allow| &allow.others)
            .map(Vec::len)
            .sum();
        assert!(ranges < 300_000, "seed {seed}: {ranges}");

        let (Update { mut rules, .. }, outcome) = apply(shares, None, &kernel).await;
        assert!(outcome.is_ok(), "seed {seed}");
        for (address, expected) in alone {
            assert_eq!(rules.remove(&address), Some(expected), "seed {seed}");
        }
        let isolated = rules
            .values()
            .filter(|pod| pod.ingress.is_some() && pod.egress.is_some());
        assert_eq!(isolated.count(), own.len() - 3, "seed {seed}");
        closed += usize::from(allows(&rules).next().is_none());
    }
    assert!(
        (4..20).contains(&closed),
        "{closed} of the cases are beyond the share"
    );
}

#[test]
fn a_hundred_policies_on_a_full_node_of_a_large_namespace_are_within_its_share() {
    let own = pods("blue", 1, 110);
    let others = pods("blue", 2, 5000);
    let policies = (0..100).map(|number| {
        // The first policy has every pod as a peer.
        let app = if number == 0 { "web" } else { "other" };
        let peers =
            json!([{"podSelector": {"matchLabels": {"app": app}}}, {"ipBlock": {"cidr": "192.0.2.0/24"}}]);
        let ports = json!([{"port": 80}, {"port": 443}]);
        policy(
            "blue",
            number,
            json!([{"from": peers, "ports": ports}]),
            json!([{"to": peers, "ports": ports}]),
        )
    });
    assert_eq!(shares(&policies.collect(), &own, &others).closed(), [""; 0]);
}

#[tokio::test]
async fn peers_that_change_faster_than_they_are_listed_stop_restarting_the_watches() {
    let silent = |_: Request<Body>| std::future::pending::<Result<Response<Body>, Infallible>>();
    let mut watches = Watches::new(
        Client::new(tower::service_fn(silent), "default"),
        "n",
        resolver(),
        Default::default(),
    );
    let own = pods("red", 1, 1);
    for number in 0..MAX_UNSETTLED_UPDATES * 3 {
        let ingress = json!([{"from": [{"podSelector": {"matchLabels": {"app": number.to_string()}}}]}]);
        watches.policies.objects = [policy("red", 0, ingress, json!([]))].into();
        watches.policies.is_listed = true;
        // The lists that were started by then arrive, and no later ones.
        if (MAX_UNSETTLED_UPDATES + 1..MAX_UNSETTLED_UPDATES + 3).contains(&number) {
            watches
                .namespaces
                .iter_mut()
                .for_each(|cache| cache.is_listed = true);
            watches.pods.values_mut().for_each(|cache| cache.is_listed = true);
            watches
                .classes
                .iter_mut()
                .for_each(|cache| cache.is_listed = true);
        }
        let has_rules = watches.rules(&own).is_some();
        assert_eq!(has_rules, number >= MAX_UNSETTLED_UPDATES + 2, "update {number}");
    }
    assert_eq!(Vec::from_iter(watches.pods.keys()), [&Scope::default()]);
}
