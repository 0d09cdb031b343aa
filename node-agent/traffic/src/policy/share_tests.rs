//! Tests that no policies of one namespace change or hold up the rules of another.

use std::{collections::BTreeMap, convert::Infallible, net::IpAddr, sync::Arc};

use futures::FutureExt as _;
use http::{Request, Response};
use k8s_openapi::api::{core::v1::Namespace, networking::v1::NetworkPolicy};
use kube::{Client, client::Body};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use serde_json::{Value, json};
use skiff_pod_network::policy::{Allow, Rules, Staged};
use tokio::sync::Semaphore;

use super::{
    MAX_UNSETTLED_UPDATES, Watches,
    evaluator::Evaluator,
    scope::Scope,
    select::{PolicyPod, RuleInputs},
    shares::Shares,
    tests::{pod, resolver},
};

fn policy(namespace: &str, number: usize, ingress: Value, egress: Value) -> (String, Arc<NetworkPolicy>) {
    let object = json!({"metadata": {"name": number.to_string(), "namespace": namespace},
        "spec": {"podSelector": {}, "policyTypes": ["Ingress", "Egress"], "ingress": ingress, "egress": egress}});
    (
        format!("{namespace}/{number}"),
        serde_json::from_value(object).unwrap(),
    )
}

/// Returns pods whose addresses are not adjacent, so that their ranges do not merge.
fn pods(namespace: &str, subnet: u8, count: usize) -> Vec<PolicyPod> {
    let address = |number| format!("10.{subnet}.{}.{}", number / 100, number % 100 * 2);
    Vec::from_iter((0..count).map(|number| pod(namespace, "web", &address(number), 80)))
}

fn shares(
    policies: &BTreeMap<String, Arc<NetworkPolicy>>,
    own: &[PolicyPod],
    others: &[PolicyPod],
) -> Shares {
    with_inputs(policies, own, others, |inputs| inputs.rules())
}

fn with_inputs<T>(
    policies: &BTreeMap<String, Arc<NetworkPolicy>>,
    own: &[PolicyPod],
    others: &[PolicyPod],
    evaluate: impl FnOnce(&RuleInputs<'_>) -> T,
) -> T {
    let namespaces = ["red", "blue"]
        .map(|name| (name.to_owned(), Namespace::default()))
        .into();
    let others = Vec::from_iter(others);
    evaluate(&RuleInputs {
        policies,
        own,
        others: &others,
        namespaces: &namespaces,
        resolver: &resolver(),
        classes: &BTreeMap::new(),
    })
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

#[test]
fn no_policies_of_one_namespace_change_the_rules_of_another_or_take_unbounded_memory() {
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

        let mut rules = shares.all();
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

#[tokio::test]
async fn a_slow_namespace_keeps_its_rules_until_the_new_ones_are_staged_and_delays_no_other() {
    let kernel = Arc::new(Semaphore::new(0));
    let mut evaluator = Evaluator::new(Arc::new({
        let kernel = Arc::clone(&kernel);
        move |_| {
            let finished = Arc::clone(&kernel).acquire_owned();
            finished
                .map(|permit| permit.unwrap().forget())
                .map(|()| Staged::default())
                .boxed()
        }
    }));
    let admitting = |namespace, count| {
        let ports = Vec::from_iter((1..=count).map(|port| json!({"port": port})));
        policy(namespace, 0, json!([{"ports": ports}]), json!([]))
    };
    // Applies policies with these numbers of ports, and returns the number that each pod has then.
    let update = |evaluator: &mut Evaluator, own: &[PolicyPod], red: usize, blue: usize| {
        let policies = [admitting("red", red), admitting("blue", blue)].into();
        let rules = with_inputs(&policies, own, &[], |inputs| evaluator.update(inputs)).rules;
        let ports = |address: &IpAddr| Some(rules.get(address)?.ingress.as_ref()?[0].ports.as_ref()?.len());
        Vec::from_iter(own.iter().map(|pod| ports(&pod.addresses[0]).unwrap_or(0)))
    };
    let mut own = [pods("blue", 1, 1), pods("red", 2, 2)].concat();
    assert_eq!(
        update(&mut evaluator, &own, 1000, 1),
        [1, 1000, 1000],
        "at the start"
    );

    let version = evaluator.note_change();
    assert_eq!(update(&mut evaluator, &own, 2000, 2), [2, 1000, 1000]);
    let [blue, red] = ["blue", "red"].map(|namespace| pods(namespace, 3, 1).remove(0));
    assert!(evaluator.has_evaluated(&blue, version) && !evaluator.has_evaluated(&red, version));
    own[2].namespace = "blue".into();
    let next = evaluator.note_change();
    assert_eq!(
        update(&mut evaluator, &own, 3000, 3),
        [3, 1000, 3],
        "a reused address"
    );
    assert!(!evaluator.has_evaluated(&own[2], next));
    kernel.add_permits(1);
    evaluator.finished().await;
    assert_eq!(update(&mut evaluator, &own, 3000, 3), [3, 2000, 3]);
    assert!(evaluator.has_evaluated(&red, version) && !evaluator.has_evaluated(&red, next));

    // The task for 3,000 ports ends after two later changes.
    evaluator.note_change();
    assert_eq!(update(&mut evaluator, &own, 4, 3), [3, 4, 3]);
    evaluator.note_change();
    for expected in [4, 4, 5000] {
        assert_eq!(update(&mut evaluator, &own, 5000, 3), [3, expected, 3]);
        kernel.add_permits(1);
        if expected == 4 {
            evaluator.finished().await;
        }
    }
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
        watches.policies.store.objects = [policy("red", 0, ingress, json!([]))].into();
        watches.policies.store.is_listed = true;
        // The lists that were started by then arrive, and no later ones.
        if (MAX_UNSETTLED_UPDATES + 1..MAX_UNSETTLED_UPDATES + 3).contains(&number) {
            watches
                .namespaces
                .iter_mut()
                .for_each(|cache| cache.store.is_listed = true);
            watches
                .pods
                .values_mut()
                .for_each(|cache| cache.store.is_listed = true);
            watches
                .classes
                .iter_mut()
                .for_each(|cache| cache.store.is_listed = true);
        }
        let has_rules = watches.rules(&own, |_| ()).is_some();
        assert_eq!(has_rules, number >= MAX_UNSETTLED_UPDATES + 2, "update {number}");
    }
    assert_eq!(Vec::from_iter(watches.pods.keys()), [&Scope::default()]);
}
