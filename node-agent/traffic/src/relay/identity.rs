//! Translates the clients that stand for routes into the identities that NetworkPolicies know.

use std::net::{IpAddr, SocketAddr};

use skiff_netns_proxy::{
    Protocol,
    hold::{AUTH_CLIENT, FOREIGN_CLIENT, INGRESS_CLIENT},
};
use skiff_pod_network::policy::Flow;
use skiff_protocol::ingress::identity::Identity;

/// Returns the identity of a client that stands for the proxy of Ingresses and Gateways.
pub(super) fn from_client(client: SocketAddr) -> Option<Identity> {
    match client {
        INGRESS_CLIENT => Some(Identity::Controller),
        AUTH_CLIENT => Some(Identity::AuthUrl),
        FOREIGN_CLIENT => Some(Identity::Anonymous),
        _ => None,
    }
}

/// Returns the address by which NetworkPolicies know a client.
pub(crate) fn policy_address(client: SocketAddr) -> IpAddr {
    from_client(client).map_or(client.ip(), Identity::address)
}

/// Describes a TCP connection as NetworkPolicies see it.
pub(super) fn flow(client: SocketAddr, backend: SocketAddr) -> Flow {
    Flow::between(Protocol::Tcp, SocketAddr::new(policy_address(client), 0), backend)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_real_client_on_loopback_has_no_identity() {
        for route in [INGRESS_CLIENT, AUTH_CLIENT, FOREIGN_CLIENT] {
            assert!(policy_address(route).is_multicast());
            assert_eq!(policy_address(SocketAddr::new(route.ip(), 40_000)), route.ip());
        }
    }
}
