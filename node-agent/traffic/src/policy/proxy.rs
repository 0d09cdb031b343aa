//! The proxy of Ingresses and Gateways as a peer of ingress rules. `skiff_protocol::ingress::identity` says
//! which pods it stands in for.

use std::{collections::BTreeMap, net::IpAddr};

use ipnet::IpNet;
use k8s_openapi::api::core::v1::Namespace;
use kube::ResourceExt as _;
use skiff_protocol::ingress::identity::{Identity, STAND_INS};

use crate::ingress::class::{self, Classes};

/// A pod for which the proxy stands in.
pub(super) struct ProxyPod {
    /// The address of the identity that a rule admits by selecting this pod.
    pub address: IpAddr,
    /// The namespace whose policies select the pod without a `namespaceSelector`, if there is one.
    pub namespace: Option<&'static str>,
    pub namespace_labels: BTreeMap<String, String>,
    pub labels: BTreeMap<String, String>,
}

/// Returns the pods for which the proxy stands in, given the cluster's classes and namespaces.
pub(super) fn pods(classes: &Classes, namespaces: &BTreeMap<String, Namespace>) -> Vec<ProxyPod> {
    let owned = |(key, value): (&str, &str)| (key.to_owned(), value.to_owned());
    let current = STAND_INS
        .iter()
        .filter(|pod| pod.class.is_none_or(|name| class::is_served(Some(name), classes)));
    let pods = current.map(|pod| ProxyPod {
        address: pod.identity.address(),
        namespace: pod.class.is_none().then_some(pod.namespace),
        namespace_labels: match namespaces.get(pod.namespace) {
            Some(existing) => existing.labels().clone(),
            None => pod.assumed_namespace_labels().map(owned).collect(),
        },
        labels: pod.labels.iter().copied().map(owned).collect(),
    });
    pods.collect()
}

/// Returns the addresses of all identities.
pub(super) fn addresses() -> [IpNet; 3] {
    Identity::ALL.map(|identity| identity.address().into())
}
