//! Computes which pods of other nodes the rules of local pods can depend on. No I/O.
//!
//! A scope may hold more pods than a rule selects, never fewer. Rules only allow, so a missing pod would be
//! denied, not let in.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::{
    api::{
        core::v1::Namespace,
        networking::v1::{NetworkPolicy, NetworkPolicyPeer},
    },
    apimachinery::pkg::{apis::meta::v1::LabelSelector, util::intstr::IntOrString},
};
use kube::ResourceExt as _;
use skiff_pod_spec::selector::selects;

use super::select::PolicyPod;

/// Each scope is a watch, which takes a stream of the node's API connection and work on the server. More than
/// these are merged into wider ones.
const MAX_SCOPES: usize = 8;
/// The number of peers above which a node watches all pods, which is cheaper than merging their scopes.
const MAX_PEERS: usize = 4096;

/// The pods of one watch. The default is all pods.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Scope {
    /// `None` for all namespaces.
    pub namespace: Option<String>,
    /// A label selector; empty for all pods.
    pub labels: String,
}

/// The pod peers of the policies that select pods of this node.
#[derive(Default)]
pub(super) struct PeerNeeds<'a> {
    /// Each with the namespace of its policy.
    peers: Vec<(&'a str, &'a NetworkPolicyPeer)>,
    /// An egress rule names a port of any pod.
    all_pods: bool,
}

impl<'a> PeerNeeds<'a> {
    pub fn new(policies: impl Iterator<Item = &'a NetworkPolicy>, own: &[PolicyPod]) -> Self {
        let mut needs = Self::default();
        for policy in policies {
            let (Some(namespace), Some(spec)) = (policy.metadata.namespace.as_deref(), &policy.spec) else {
                continue;
            };
            let selector = spec.pod_selector.as_ref();
            let is_selected = |pod: &PolicyPod| {
                pod.namespace == namespace && selector.is_none_or(|selector| selects(selector, &pod.labels))
            };
            if !own.iter().any(is_selected) {
                continue;
            }
            let egress = || spec.egress.iter().flatten();
            let from = spec
                .ingress
                .iter()
                .flatten()
                .flat_map(|rule| rule.from.iter().flatten());
            let to = egress().flat_map(|rule| rule.to.iter().flatten());
            let pods = from.chain(to).filter(|peer| peer.ip_block.is_none());
            needs.peers.extend(pods.map(|peer| (namespace, peer)));
            needs.all_pods |= egress()
                .filter(|rule| rule.to.as_ref().is_none_or(Vec::is_empty))
                .flat_map(|rule| rule.ports.iter().flatten())
                .any(|port| matches!(port.port, Some(IntOrString::String(_))));
        }
        needs
    }

    /// Whether the labels of namespaces matter.
    pub fn has_namespace_selectors(&self) -> bool {
        self.peers
            .iter()
            .any(|(_, peer)| peer.namespace_selector.is_some())
    }

    /// Returns at most [`MAX_SCOPES`] scopes that hold every peer.
    pub fn scopes(&self, namespaces: &BTreeMap<String, Namespace>) -> BTreeSet<Scope> {
        if self.all_pods || self.peers.len() > MAX_PEERS {
            return [Scope::default()].into();
        }
        let queries = self
            .peers
            .iter()
            .map(|(_, peer)| peer.pod_selector.as_ref().map_or_default(query));
        let queries = Vec::from_iter(queries);
        let mut exact = Vec::new();
        for ((own, peer), labels) in self.peers.iter().zip(&queries) {
            let Some(selector) = &peer.namespace_selector else {
                exact.push((Some(*own), labels.as_str()));
                continue;
            };
            let selected = namespaces
                .iter()
                .filter(|(_, one)| selects(selector, one.labels()));
            let mut names =
                Vec::from_iter(selected.take(MAX_SCOPES + 1).map(|(name, _)| Some(name.as_str())));
            // Scopes of that many namespaces would be merged anyway.
            if names.len() > MAX_SCOPES {
                names = vec![None];
            }
            exact.extend(names.into_iter().map(|namespace| (namespace, labels.as_str())));
        }
        let widenings: [fn(Candidate<'_>) -> Candidate<'_>; 3] = [
            |scope| scope,
            |(namespace, labels)| (if labels.is_empty() { namespace } else { None }, labels),
            |(namespace, _)| (namespace, ""),
        ];
        widenings
            .into_iter()
            .find_map(|widen| few_scopes(exact.iter().copied().map(widen)))
            .unwrap_or_else(|| [Scope::default()].into())
    }
}

/// The namespace and the labels of a [`Scope`].
type Candidate<'a> = (Option<&'a str>, &'a str);

/// Returns the scopes that lie within no other, unless they are more than [`MAX_SCOPES`].
fn few_scopes<'a>(candidates: impl Iterator<Item = Candidate<'a>> + Clone) -> Option<BTreeSet<Scope>> {
    let unlabelled = candidates.clone().filter(|(_, labels)| labels.is_empty());
    let whole = BTreeSet::from_iter(unlabelled.map(|(namespace, _)| namespace));
    if whole.contains(&None) {
        return Some([Scope::default()].into());
    }
    let mut scopes = BTreeSet::new();
    for (namespace, labels) in candidates {
        if labels.is_empty() || !whole.contains(&namespace) {
            scopes.insert((namespace, labels));
        }
        if scopes.len() > MAX_SCOPES {
            return None;
        }
    }
    let scope = |(namespace, labels): Candidate<'_>| Scope {
        namespace: namespace.map(str::to_owned),
        labels: labels.to_owned(),
    };
    Some(scopes.into_iter().map(scope).collect())
}

/// The longest label selector of a watch, in bytes.
const MAX_QUERY: usize = 2048;

/// Returns the terms of a selector that narrow a watch the most: those that require a label to have certain
/// values.
fn query(selector: &LabelSelector) -> String {
    let labels = selector.match_labels.iter().flatten();
    let equal = labels
        .filter(|(_, value)| !value.is_empty())
        .map(|(key, value)| format!("{key}={value}"));
    let terms = selector.match_expressions.iter().flatten();
    let among = terms.filter(|term| term.operator == "In").filter_map(|term| {
        let values = term.values.as_deref()?;
        let is_plain = !values.is_empty() && values.iter().all(|value| !value.is_empty());
        is_plain.then(|| format!("{} in ({})", term.key, values.join(",")))
    });
    let query = equal.chain(among).collect::<Vec<_>>().join(",");
    // It must fit in a URL, and watching more pods is always safe.
    if query.len() > MAX_QUERY {
        String::new()
    } else {
        query
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    /// The scopes, as `namespace labels`, for a pod `app=web` in namespace `a` among 20 namespaces.
    fn scopes(selected: &str, mut spec: Value) -> Vec<String> {
        spec["podSelector"] = json!({"matchLabels": {"app": selected}});
        let policy = from_value(json!({"metadata": {"namespace": "a"}, "spec": spec})).unwrap();
        let pod = from_value(json!({"metadata": {"namespace": "a", "labels": {"app": "web"}}})).unwrap();
        let namespace = |number: u8| {
            let object = json!({"metadata": {"labels": {"n": number.to_string()}}});
            (format!("n{number}"), from_value(object).unwrap())
        };
        let needs = PeerNeeds::new([&policy].into_iter(), &[PolicyPod::at(&pod, [])]);
        let scopes = needs.scopes(&(0..20).map(namespace).collect());
        let text = |scope: Scope| format!("{} {}", scope.namespace.as_deref().unwrap_or("*"), scope.labels);
        scopes.into_iter().map(text).collect()
    }

    #[test]
    fn only_the_peers_of_policies_that_select_a_local_pod_are_watched() {
        let from = |peers: Value| scopes("web", json!({"ingress": [{"from": peers}]}));
        let app = |name: &str| json!({"matchLabels": {"app": name}});
        assert!(scopes("other", json!({"ingress": [{"from": [{"podSelector": {}}]}]})).is_empty());
        assert!(from(json!([{"ipBlock": {"cidr": "10.0.0.0/8"}}])).is_empty());
        assert_eq!(from(json!([{"podSelector": app("db")}])), ["a app=db"]);
        assert_eq!(
            from(json!([{"podSelector": app("db")}, {"podSelector": {}}])),
            ["a "]
        );
        assert_eq!(
            from(json!([{"namespaceSelector": {"matchLabels": {"n": "3"}}}])),
            ["n3 "]
        );
        assert_eq!(
            from(json!([{"namespaceSelector": {}, "podSelector": app("db")}])),
            ["* app=db"]
        );
        assert_eq!(from(json!([{"namespaceSelector": {}}])), ["* "]);
        let terms = json!([{"key": "k", "operator": "In", "values": ["x", "y"]},
            {"key": "l", "operator": "NotIn", "values": ["z"]}]);
        assert_eq!(
            from(json!([{"podSelector": {"matchExpressions": terms}}])),
            ["a k in (x,y)"]
        );
        let long = json!([{"key": "k", "operator": "In", "values": vec!["x".repeat(63); 2000]}]);
        assert_eq!(from(json!([{"podSelector": {"matchExpressions": long}}])), ["a "]);
        let many = (0..9).map(|number| json!({"podSelector": app(&number.to_string())}));
        assert_eq!(from(many.collect()), ["a "]);
        assert_eq!(
            scopes("web", json!({"egress": [{"ports": [{"port": "http"}]}]})),
            ["* "]
        );
        assert!(scopes("web", json!({"egress": [{"ports": [{"port": 80}]}]})).is_empty());
    }
}
