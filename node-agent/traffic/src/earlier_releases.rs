//! Reads the ports that earlier releases recorded.

use std::net::SocketAddr;

use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt as _;
use serde::Deserialize;
use skiff_netns_proxy::Protocol;
use skiff_protocol::{
    gateway::{REPORT_ANNOTATION, Report, Socket},
    names::ingress::LISTENERS,
};

use crate::ports::{Claim, Greeting, Role, ingress_owner};

/// The owner of the Gateways' ports that an earlier release has recorded without their Gateways.
const EARLIER_GATEWAYS: &str = "gateways";

/// The open ports of the Ingress and of Gateways, as releases up to 0.4.0 record them in the file of ports
/// and in the Node.
#[derive(Debug, Default, PartialEq, Deserialize)]
pub(crate) struct EarlierPorts {
    ingress: Option<IngressListeners>,
    #[serde(default)]
    gateways: Vec<Socket>,
}

#[derive(Debug, PartialEq, Deserialize)]
struct IngressListeners {
    http: Option<SocketAddr>,
    https: Option<SocketAddr>,
}

impl EarlierPorts {
    /// Reads the annotations of a Node. One that does not parse names no port.
    pub fn from_node(node: &Node) -> Self {
        let annotation = |key| node.annotations().get(key).map_or("null", String::as_str);
        let report: Report = serde_json::from_str(annotation(REPORT_ANNOTATION)).unwrap_or_default();
        let located = |socket: &Socket| Socket {
            address: socket.address.or(report.address),
            ..*socket
        };
        Self {
            ingress: serde_json::from_str(annotation(LISTENERS)).unwrap_or_default(),
            gateways: report.open.iter().map(located).collect(),
        }
    }

    /// Returns the claims that stand for the ports, with their owners.
    pub fn claims(&self) -> Vec<(&'static str, Vec<Claim>)> {
        let mut claims = Vec::new();
        if let Some(open) = &self.ingress {
            for (greeting, address) in [(Greeting::Http, open.http), (Greeting::Tls, open.https)] {
                let claim = |at: SocketAddr| {
                    Claim::new(Role::Ingress(greeting), Protocol::Tcp, Some(at.ip()), at.port())
                };
                claims.push((ingress_owner(greeting), address.map(claim).into_iter().collect()));
            }
        }
        // The protocols of the listeners were not recorded, and this role shares a port with the Ingress
        // whatever they are.
        let claim = |socket: &Socket| {
            let protocol = if socket.udp { Protocol::Udp } else { Protocol::Tcp };
            Claim::new(Role::PoolGateway, protocol, socket.address, socket.port)
        };
        claims.push((EARLIER_GATEWAYS, self.gateways.iter().map(claim).collect()));
        claims
    }
}
