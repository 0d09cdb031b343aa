//! Tests of the policies that users write for CoreDNS, against the nodes' rules and `skiff why`.

use std::{collections::BTreeMap, net::IpAddr, sync::Arc};

use serde_json::{Value, json};
use skiff_pod_network::policy::{self, Flow, Rules};
use skiff_resources::network_policy::{End, Scope, allows_dns};

use super::{
    select::RuleInputs,
    tests::{DNS, pod, resolver},
};

const CLIENT: &str = "10.0.0.2";
const NAME: &str = "kubernetes.io/metadata.name";

fn namespace(name: &str) -> Value {
    json!({"metadata": {"name": name, "labels": {NAME: name}}})
}

fn policies(namespace: &str, specs: &[Value]) -> Vec<Arc<Value>> {
    let policy = |(number, spec): (usize, &Value)| {
        Arc::new(json!({"metadata": {"namespace": namespace, "name": number.to_string()}, "spec": spec}))
    };
    specs.iter().enumerate().map(policy).collect()
}

/// Returns the rules of a node with one pod in the namespace `a`.
fn rules(policies: &[Arc<Value>]) -> Rules {
    let typed = |policy: &Arc<Value>| {
        (
            policy.to_string(),
            serde_json::from_value((**policy).clone()).unwrap(),
        )
    };
    let namespaces =
        ["a", "kube-system"].map(|name| (name.to_owned(), serde_json::from_value(namespace(name)).unwrap()));
    let resolver = resolver();
    let inputs = RuleInputs {
        policies: &policies.iter().map(typed).collect(),
        own: &[pod("a", "web", CLIENT, 80)],
        others: &[],
        namespaces: &BTreeMap::from(namespaces),
        resolver: &resolver,
        classes: &BTreeMap::new(),
    };
    inputs.rules().all()
}

/// Returns whether the policies of a namespace let UDP and TCP queries through. Checks that `skiff why`
/// agrees about UDP.
fn passes(name: &str, specs: &[Value]) -> [bool; 2] {
    let policies = policies(name, specs);
    let rules = rules(&policies);
    let passes = [libc::IPPROTO_UDP, libc::IPPROTO_TCP].map(|protocol| {
        let flow = Flow {
            from: CLIENT.parse().unwrap(),
            to: DNS.into(),
            protocol: protocol as u8,
            port: 53,
        };
        !rules.contains_key(&DNS.into()) || policy::allows(&rules, flow)
    });
    let [own, system] = ["a", "kube-system"].map(|one| Scope {
        namespace: Arc::new(namespace(one)),
        policies: if one == name { policies.clone() } else { Vec::new() },
    });
    let labels = json!({"app": "web"});
    let client = End {
        address: CLIENT.parse().ok(),
        pod: Some((&own, &labels)),
    };
    let addresses: [IpAddr; 2] = [DNS.into(), resolver().in_pod_range];
    assert_eq!(allows_dns(&client, &system, &addresses), passes[0], "{specs:?}");
    passes
}

fn spec(direction: &str, rules: Value) -> Value {
    json!({"podSelector": {}, "policyTypes": [direction], direction.to_lowercase(): rules})
}

#[test]
fn an_egress_rule_lets_queries_through_if_it_would_reach_coredns() {
    let system = json!({"matchLabels": {NAME: "kube-system"}});
    let dns = json!({"matchLabels": {"k8s-app": "kube-dns"}});
    let among = json!({"matchExpressions": [{"key": "k8s-app", "operator": "In", "values": ["kube-dns", "coredns"]}]});
    let peers = [
        (json!([]), true),
        (json!([{"namespaceSelector": {}}]), true),
        (json!([{"namespaceSelector": system}]), true),
        (json!([{"namespaceSelector": system, "podSelector": dns}]), true),
        (json!([{"namespaceSelector": {}, "podSelector": among}]), true),
        (json!([{"podSelector": dns}]), false),
        (
            json!([{"namespaceSelector": {"matchLabels": {"name": "kube-system"}}}]),
            false,
        ),
        (
            json!([{"namespaceSelector": system, "podSelector": {"matchLabels": {"app": "web"}}}]),
            false,
        ),
    ];
    let numbered = [
        (json!([]), [true, true]),
        (
            json!([{"port": 53, "protocol": "UDP"}, {"port": 53}]),
            [true, true],
        ),
        (json!([{"port": 53}]), [false, true]),
        (json!([{"protocol": "UDP"}]), [true, false]),
        (
            json!([{"port": 50, "endPort": 60, "protocol": "UDP"}]),
            [true, false],
        ),
        (json!([{"port": 5353, "protocol": "UDP"}]), [false, false]),
    ];
    let named = [
        (
            json!([{"port": "dns", "protocol": "UDP"}, {"port": "dns-tcp"}]),
            [true, true],
        ),
        (
            json!([{"port": "dns"}, {"port": "dns-tcp", "protocol": "UDP"}]),
            [false, false],
        ),
    ];
    let check = |to: &Value, is_selected: bool, (ports, open): &(Value, [bool; 2])| {
        let rule = json!([{"to": to, "ports": ports}]);
        let expected = open.map(|is_open| is_open && is_selected);
        assert_eq!(passes("a", &[spec("Egress", rule.clone())]), expected, "{rule}");
    };
    for (to, is_selected) in &peers {
        for ports in numbered.iter().chain(&named) {
            check(to, *is_selected, ports);
        }
    }
    for (block, is_selected) in [
        (json!({"cidr": "0.0.0.0/0"}), true),
        (json!({"cidr": "10.96.0.10/32"}), true),
        (json!({"cidr": "10.0.0.0/16"}), true),
        (json!({"cidr": "0.0.0.0/0", "except": ["10.0.0.0/8"]}), false),
    ] {
        for ports in &numbered {
            check(&json!([{"ipBlock": block}]), is_selected, ports);
        }
    }
}

#[test]
fn another_policy_makes_up_for_one_that_denies_everything() {
    let deny = spec("Egress", json!([]));
    let allow = spec("Egress", json!([{"ports": [{"port": 53, "protocol": "UDP"}]}]));
    let mut elsewhere = allow.clone();
    elsewhere["podSelector"] = json!({"matchLabels": {"app": "db"}});
    assert_eq!(passes("a", &[deny.clone(), allow]), [true, false]);
    assert_eq!(passes("a", &[deny, elsewhere]), [false, false]);
}

#[test]
fn only_ingress_policies_of_its_own_namespace_close_cluster_dns() {
    let deny = spec("Ingress", json!([]));
    let allow = json!([{"from": [{"namespaceSelector": {}}], "ports": [{"port": "dns", "protocol": "UDP"}]}]);
    let mut other_pods = deny.clone();
    other_pods["podSelector"] = json!({"matchLabels": {"app": "db"}});
    assert_eq!(passes("kube-system", &[other_pods]), [true, true]);
    assert_eq!(
        passes("kube-system", &[deny.clone(), spec("Ingress", allow)]),
        [true, false]
    );
    let deny = [deny];
    assert_eq!(passes("kube-system", &deny), [false, false]);
    assert_eq!(passes("a", &deny), [true, true]);
    assert!(rules(&[]).is_empty(), "no policy, no table");
}
