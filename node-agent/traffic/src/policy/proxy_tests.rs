//! Tests of the policies that charts write for an ingress controller, against the nodes' rules and the
//! server's evaluator.

use std::{collections::BTreeMap, sync::Arc};

use serde_json::{Value, from_value, json};
use skiff_pod_network::policy::{self, Flow};
use skiff_protocol::ingress::identity::{Identity, NAMESPACE_NAME};
use skiff_resources::network_policy::{End, ProxyFacts, Scope};

use super::{
    select::RuleInputs,
    tests::{pod, resolver},
};
use crate::ingress::class::{self, Classes};

const WEB: &str = "10.0.0.2";
const NOBODY: [bool; 3] = [false; 3];
const CONTROLLER: [bool; 3] = [true, false, false];

/// Returns whether a rule with these peers admits each identity, in a cluster with or without class aliases.
fn admitted(from: &Value, has_aliases: bool) -> [bool; 3] {
    let object = json!({"metadata": {"namespace": "a"},
        "spec": {"podSelector": {}, "policyTypes": ["Ingress"], "ingress": [{"from": from}]}});
    let system = json!({"metadata": {"name": "kube-system", "labels": {NAMESPACE_NAME: "kube-system", "tier": "system"}}});
    let built_in = json!({"metadata": {"annotations": {"skiff.dev/class-aliases": has_aliases.to_string()}},
        "spec": {"controller": "skiff.dev/ingress"}});
    let classes = Classes::from([(
        "skiff".to_owned(),
        class::summarize(from_value(built_in).unwrap()),
    )]);
    let inputs = RuleInputs {
        policies: &[("a/p".to_owned(), from_value(object.clone()).unwrap())].into(),
        own: &[pod("a", "web", WEB, 80)],
        others: &[],
        namespaces: &[("kube-system".to_owned(), from_value(system.clone()).unwrap())].into(),
        resolver: &resolver(),
        classes: &classes,
    };
    let rules = inputs.rules().all();

    let facts = ProxyFacts {
        namespaces: &[Arc::new(system)],
        serves_class: &|_| has_aliases,
        in_pod_range: Some(resolver().in_pod_range),
    };
    let scope = Scope {
        namespace: Arc::new(json!({"metadata": {"name": "a"}})),
        policies: vec![Arc::new(object)],
    };
    let labels = json!({});
    let target = End {
        address: None,
        pod: Some((&scope, &labels)),
    };
    Identity::ALL.map(|identity| {
        let flow = Flow {
            from: identity.address(),
            to: WEB.parse().unwrap(),
            protocol: libc::IPPROTO_TCP as u8,
            port: 80,
        };
        let by_server = facts.admits(identity, &target, 80, &BTreeMap::new());
        assert_eq!(policy::allows(&rules, flow), by_server, "{identity:?} {from}");
        by_server
    })
}

fn namespace(name: &str) -> Value {
    json!({"matchLabels": {NAMESPACE_NAME: name}})
}

fn app(name: &str) -> Value {
    json!({"matchLabels": {"app.kubernetes.io/name": name}})
}

#[test]
fn each_identity_is_admitted_by_the_rules_that_select_it() {
    let system = namespace("kube-system");
    for (from, expected) in [
        (json!([]), [true; 3]),
        (json!([{"namespaceSelector": {}}]), [true, true, false]),
        (json!([{"namespaceSelector": system}]), CONTROLLER),
        (
            json!([{"namespaceSelector": {"matchLabels": {"tier": "system"}}}]),
            CONTROLLER,
        ),
        (
            json!([{"namespaceSelector": system, "podSelector": app("skiff-ingress")}]),
            CONTROLLER,
        ),
        (
            json!([{"namespaceSelector": system, "podSelector": app("other")}]),
            NOBODY,
        ),
        (
            json!([{"namespaceSelector": namespace("skiff.auth-url")}]),
            [false, true, false],
        ),
        (json!([{"podSelector": {}}]), NOBODY),
        (json!([{"podSelector": app("skiff-ingress")}]), NOBODY),
        (json!([{"ipBlock": {"cidr": "0.0.0.0/0"}}]), [true; 3]),
        (json!([{"ipBlock": {"cidr": "10.0.0.0/16"}}]), [true; 3]),
        (
            json!([{"ipBlock": {"cidr": "0.0.0.0/0", "except": ["10.0.0.0/8"]}}]),
            NOBODY,
        ),
        (json!([{"ipBlock": {"cidr": "224.0.0.0/4"}}]), NOBODY),
    ] {
        for has_aliases in [false, true] {
            assert_eq!(admitted(&from, has_aliases), expected, "{from}");
        }
    }
}

#[test]
fn a_rule_for_another_controller_admits_the_proxy_only_while_that_serves_its_class() {
    for peer in [
        json!({"namespaceSelector": namespace("ingress-nginx")}),
        json!({"namespaceSelector": app("ingress-nginx"), "podSelector": app("ingress-nginx")}),
        json!({"namespaceSelector": {}, "podSelector": app("ingress-nginx")}),
        json!({"namespaceSelector": namespace("kube-system"), "podSelector": app("traefik")}),
        json!({"namespaceSelector": namespace("traefik")}),
    ] {
        let from = json!([peer]);
        assert_eq!(admitted(&from, true), CONTROLLER, "{from}");
        assert_eq!(admitted(&from, false), NOBODY, "{from}");
    }
}
