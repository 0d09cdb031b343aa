//! NetworkPolicies with their pods and namespaces cost a node what their size suggests.

use std::{collections::BTreeMap, net::IpAddr, sync::Arc};

use k8s_openapi::api::{
    core::v1::{Namespace, Pod},
    networking::v1::NetworkPolicy,
};
use kube::ResourceExt;
use serde_json::json;
use skiff_growth::{Scenario, sample};

use super::{
    scope::PeerNeeds,
    select::{PolicyPod, RuleInputs},
    tests::resolver,
};

/// The most pods of one node, which has a /24.
const LOCAL_PODS: usize = 250;

fn by_name<K: ResourceExt>(objects: Vec<K>) -> BTreeMap<String, K> {
    objects.into_iter().map(|one| (one.name_any(), one)).collect()
}

#[test]
fn a_policy_with_its_pods_and_namespaces_costs_what_its_size_suggests() {
    let mut policy = sample("NetworkPolicy");
    let ports = json!([{"port": 80}, {"port": "n00001"}]);
    let peers = json!([{"podSelector": {}, "namespaceSelector": {}}]);
    policy["spec"]["ingress"] = json!([{"from": peers, "ports": ports}]);
    policy["spec"]["egress"] = json!([{"to": peers, "ports": ports}]);
    let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "tenant"}});
    Scenario::new(4)
        .grow(policy)
        .copies("NetworkPolicy", |_, _| {})
        .grow_only(sample("Pod"), &["metadata.labels", "spec.containers.ports"])
        .copies("Pod", |_, _| {})
        .grow_only(namespace, &["metadata.labels"])
        .copies("Namespace", |_, _| {})
        .always(&["NetworkPolicy.spec.ingress.ports", "Pod:copies"])
        .check(|objects, meter| {
            let policies = by_name::<NetworkPolicy>(objects.all("NetworkPolicy")).into_iter();
            let policies = BTreeMap::from_iter(policies.map(|(name, policy)| (name, Arc::new(policy))));
            let namespaces = by_name::<Namespace>(objects.all("Namespace"));
            let pods: Vec<Pod> = objects.all("Pod");
            // The addresses are not adjacent, so that they do not merge into one range.
            let facts = |(index, pod): (u32, &Pod)| {
                PolicyPod::at(pod, [IpAddr::V4((0x0a2a_0000 + 2 * index).into())])
            };
            let pods = meter.measure("pods", || Vec::from_iter((1..).zip(pods.iter().rev()).map(facts)));
            let (own, others) = pods.split_at(pods.len().min(LOCAL_PODS));
            meter.measure("scopes", || {
                PeerNeeds::new(policies.values().map(Arc::as_ref), own).scopes(&namespaces)
            });
            let inputs = RuleInputs {
                policies: &policies,
                own,
                others: &Vec::from_iter(others),
                namespaces: &namespaces,
                resolver: &resolver(),
                classes: &BTreeMap::new(),
            };
            let shares = meter.measure("rules", || inputs.rules());
            meter.measure("addresses", || shares.all());
            if !shares.closed().is_empty() {
                meter.stop_at_limit("the namespace's share of the node");
            }
        });
}
