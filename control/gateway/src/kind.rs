//! The kinds that the resolver reads.

use crate::GROUP;

/// A kind of the Gateway API, or one that those refer to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[expect(missing_docs, reason = "the variants are the names of the kinds")]
pub enum Kind {
    GatewayClass,
    Gateway,
    ListenerSet,
    HttpRoute,
    GrpcRoute,
    TlsRoute,
    TcpRoute,
    UdpRoute,
    ReferenceGrant,
    BackendTlsPolicy,
    Namespace,
    Service,
    Secret,
    ConfigMap,
}

impl Kind {
    /// Every kind.
    pub const ALL: [Self; 14] = [
        Self::GatewayClass,
        Self::Gateway,
        Self::ListenerSet,
        Self::HttpRoute,
        Self::GrpcRoute,
        Self::TlsRoute,
        Self::TcpRoute,
        Self::UdpRoute,
        Self::ReferenceGrant,
        Self::BackendTlsPolicy,
        Self::Namespace,
        Self::Service,
        Self::Secret,
        Self::ConfigMap,
    ];

    /// Returns the API group, which is empty for core kinds.
    pub fn group(self) -> &'static str {
        match self {
            Self::Namespace | Self::Service | Self::Secret | Self::ConfigMap => "",
            _ => GROUP,
        }
    }

    /// Returns the name of the kind.
    pub fn name(self) -> &'static str {
        self.names().0
    }

    /// Returns the name of the resource.
    pub fn plural(self) -> &'static str {
        self.names().1
    }

    fn names(self) -> (&'static str, &'static str) {
        match self {
            Self::GatewayClass => ("GatewayClass", "gatewayclasses"),
            Self::Gateway => ("Gateway", "gateways"),
            Self::ListenerSet => ("ListenerSet", "listenersets"),
            Self::HttpRoute => ("HTTPRoute", "httproutes"),
            Self::GrpcRoute => ("GRPCRoute", "grpcroutes"),
            Self::TlsRoute => ("TLSRoute", "tlsroutes"),
            Self::TcpRoute => ("TCPRoute", "tcproutes"),
            Self::UdpRoute => ("UDPRoute", "udproutes"),
            Self::ReferenceGrant => ("ReferenceGrant", "referencegrants"),
            Self::BackendTlsPolicy => ("BackendTLSPolicy", "backendtlspolicies"),
            Self::Namespace => ("Namespace", "namespaces"),
            Self::Service => ("Service", "services"),
            Self::Secret => ("Secret", "secrets"),
            Self::ConfigMap => ("ConfigMap", "configmaps"),
        }
    }
}
