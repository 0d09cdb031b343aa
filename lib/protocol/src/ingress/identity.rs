//! The pods that the proxy of Ingresses and Gateways is to the ingress rules of NetworkPolicies.
//!
//! The proxy runs in the agent and dials from the node's address, which probes use too. So each of its
//! connections names an [`Identity`], and rules know that by an address which no packet can come from.

use std::net::{IpAddr, Ipv4Addr};

use crate::names::class_alias;

/// The label with the name of a namespace, which the API server sets.
pub const NAMESPACE_NAME: &str = "kubernetes.io/metadata.name";
const NAME: &str = "app.kubernetes.io/name";
const INSTANCE: &str = "app.kubernetes.io/instance";
const COMPONENT: &str = "app.kubernetes.io/component";

type Labels = &'static [(&'static str, &'static str)];

/// The right by which the proxy connects to a pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Identity {
    /// The pod's namespace has named it in a route or an `auth-url`, or has granted the reference.
    Controller,
    /// The `auth-url` of another namespace names the pod. Any tenant can cause such requests, so a rule for
    /// the controller does not admit them.
    AuthUrl,
    /// An ExternalName Service of another namespace names the pod. No selector matches this identity.
    Anonymous,
}

/// A pod for which the proxy stands in.
#[derive(Debug)]
pub struct StandIn {
    /// The identity that a rule admits by selecting this pod.
    pub identity: Identity,
    /// The pod counts only while the nodes serve this IngressClass, and only for a `namespaceSelector`.
    pub class: Option<&'static str>,
    /// The pod's namespace.
    pub namespace: &'static str,
    /// The labels of the namespace besides its name, as long as it does not exist.
    usual_namespace_labels: Labels,
    /// The pod's labels.
    pub labels: Labels,
}

/// The built-in controller under its own name.
pub const CONTROLLER: StandIn = StandIn {
    identity: Identity::Controller,
    class: None,
    namespace: "kube-system",
    usual_namespace_labels: &[],
    labels: &[(NAME, "skiff-ingress")],
};

/// The sender of `auth-url` requests to other namespaces. No Namespace can have a dot in its name.
pub const AUTH_URL: StandIn = StandIn {
    identity: Identity::AuthUrl,
    class: None,
    namespace: "skiff.auth-url",
    usual_namespace_labels: &[],
    labels: &[],
};

/// All pods for which the proxy may stand in. Those with a class are where the charts of ingress-nginx and
/// Traefik, and k3s, put their controllers.
pub static STAND_INS: [StandIn; 5] = [
    CONTROLLER,
    AUTH_URL,
    StandIn {
        identity: Identity::Controller,
        class: Some(class_alias::NGINX),
        namespace: "ingress-nginx",
        usual_namespace_labels: &[
            ("name", "ingress-nginx"),
            (NAME, "ingress-nginx"),
            (INSTANCE, "ingress-nginx"),
        ],
        labels: &[
            (NAME, "ingress-nginx"),
            (INSTANCE, "ingress-nginx"),
            (COMPONENT, "controller"),
            ("app.kubernetes.io/part-of", "ingress-nginx"),
        ],
    },
    StandIn {
        identity: Identity::Controller,
        class: Some(class_alias::TRAEFIK),
        namespace: "kube-system",
        usual_namespace_labels: &[],
        labels: &[(NAME, "traefik"), (INSTANCE, "traefik-kube-system")],
    },
    StandIn {
        identity: Identity::Controller,
        class: Some(class_alias::TRAEFIK),
        namespace: "traefik",
        usual_namespace_labels: &[("name", "traefik")],
        labels: &[(NAME, "traefik"), (INSTANCE, "traefik-traefik")],
    },
];

impl StandIn {
    /// Returns the labels that the pod's namespace has as long as it does not exist.
    pub fn assumed_namespace_labels(&self) -> impl Iterator<Item = (&'static str, &'static str)> {
        let usual = self.usual_namespace_labels.iter().copied();
        usual.chain([(NAMESPACE_NAME, self.namespace)])
    }
}

impl Identity {
    /// All identities, by ascending address.
    pub const ALL: [Self; 3] = [Self::Controller, Self::AuthUrl, Self::Anonymous];

    /// Returns the address that stands for this identity in a node's saved rules and in a demand to wake a
    /// Service. It is a multicast address for documentation (RFC 5771), so no client can have it.
    pub fn address(self) -> IpAddr {
        let last = match self {
            Self::Controller => 1,
            Self::AuthUrl => 2,
            Self::Anonymous => 3,
        };
        Ipv4Addr::new(233, 252, 0, last).into()
    }

    /// Returns the identity that has this [address](Self::address).
    pub fn at(address: IpAddr) -> Option<Self> {
        Self::ALL
            .into_iter()
            .find(|identity| identity.address() == address)
    }
}
