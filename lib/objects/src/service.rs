//! The facts of a Service.

use std::net::IpAddr;

use k8s_openapi::api::core::v1::Service;
use serde_json::Value;

use crate::{distinct_ips, items, text};

/// A Service.
pub trait ServiceFacts {
    /// Returns `spec.type`, or the empty string.
    fn service_type(&self) -> &str;

    /// Returns `spec.clusterIP`: an address, `None` or the empty string.
    fn cluster_ip(&self) -> &str;

    /// Returns the addresses in `spec.clusterIPs` and `spec.clusterIP`, each once.
    fn cluster_ips(&self) -> Vec<IpAddr>;

    /// Whether the Service is only a DNS alias.
    fn is_external_name(&self) -> bool {
        self.service_type() == "ExternalName"
    }

    /// Whether the Service's type is `LoadBalancer`, of any class.
    fn is_load_balancer(&self) -> bool {
        self.service_type() == "LoadBalancer"
    }

    /// Whether the Service's type lets it have node ports.
    fn may_have_node_ports(&self) -> bool {
        matches!(self.service_type(), "NodePort" | "LoadBalancer")
    }

    /// Whether the Service's name resolves to its endpoints, because it asks for no cluster IP.
    fn is_headless(&self) -> bool {
        self.cluster_ip() == "None"
    }

    /// Whether the Service has a cluster IP or is to get one.
    fn needs_cluster_ip(&self) -> bool {
        !self.is_headless() && !self.is_external_name()
    }
}

impl ServiceFacts for Value {
    fn service_type(&self) -> &str {
        text(&self["spec"]["type"])
    }

    fn cluster_ip(&self) -> &str {
        text(&self["spec"]["clusterIP"])
    }

    fn cluster_ips(&self) -> Vec<IpAddr> {
        let listed = items(&self["spec"]["clusterIPs"]).iter().map(text);
        distinct_ips(listed.chain([self.cluster_ip()]))
    }
}

impl ServiceFacts for Service {
    fn service_type(&self) -> &str {
        let type_ = self.spec.as_ref().and_then(|spec| spec.type_.as_deref());
        type_.unwrap_or_default()
    }

    fn cluster_ip(&self) -> &str {
        let ip = self.spec.as_ref().and_then(|spec| spec.cluster_ip.as_deref());
        ip.unwrap_or_default()
    }

    fn cluster_ips(&self) -> Vec<IpAddr> {
        let listed = self
            .spec
            .iter()
            .flat_map(|spec| spec.cluster_ips.iter().flatten());
        distinct_ips(listed.map(String::as_str).chain([self.cluster_ip()]))
    }
}
