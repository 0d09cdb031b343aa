//! Cluster DNS as the CoreDNS pod that it replaces. It takes part in the selection like any pod of this node.

use std::net::{IpAddr, Ipv4Addr};

use k8s_openapi::api::core::v1::{Container, ContainerPort, Pod, PodSpec};
use kube::api::ObjectMeta;
use skiff_protocol::names::cluster_dns::{LABEL, NAMESPACE, PORT, PORTS};

use super::select::PolicyPod;

/// This node's cluster DNS.
#[derive(Clone)]
pub(super) struct Resolver {
    /// Its facts as a pod, with the address of its Service.
    pub pod: PolicyPod,
    /// An address that a CoreDNS pod could have. An `ipBlock` with this address names the resolver too, and
    /// the proxy of Ingresses and Gateways.
    pub in_pod_range: IpAddr,
}

impl Resolver {
    pub fn new(address: Ipv4Addr, in_pod_range: Ipv4Addr) -> Self {
        let port = |(name, protocol): (&str, &str)| ContainerPort {
            name: Some(name.into()),
            protocol: Some(protocol.into()),
            container_port: PORT.into(),
            ..ContainerPort::default()
        };
        let pod = Pod {
            metadata: ObjectMeta {
                namespace: Some(NAMESPACE.into()),
                labels: Some([(LABEL.0.into(), LABEL.1.into())].into()),
                ..ObjectMeta::default()
            },
            spec: Some(PodSpec {
                containers: vec![Container {
                    ports: Some(PORTS.map(port).into()),
                    ..Container::default()
                }],
                ..PodSpec::default()
            }),
            status: None,
        };
        Self {
            pod: PolicyPod::at(&pod, [address.into()]),
            in_pod_range: in_pod_range.into(),
        }
    }
}
