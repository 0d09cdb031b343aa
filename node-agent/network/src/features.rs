//! The kernel features that the pod network uses, for `skiff check`.

use std::{io, net::Ipv4Addr};

use ipnet::Ipv4Net;

use crate::{
    lan::loopback,
    link::{self, LOOPBACK},
    nftables::{self, Chain, Family, Hook, Rule},
    node, translate,
};

/// A feature that a kernel may lack, or a container may forbid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NetworkFeature {
    /// The node namespace's sysctls and its loopback. The pod network does not come up without them.
    Settings,
    /// The links of pods.
    Veth,
    /// A table of the `ip` family. The pod network does not come up without it.
    Table,
    /// Filtering with connection tracking, for NetworkPolicies.
    Filter,
    /// TPROXY, for egress through the agent's sockets.
    Tproxy,
    /// NAT, `numgen`, `log` and `limit`, for Service traffic that bypasses the proxy.
    Nat,
    /// TPROXY, `log` and socket lookups, with which local nodes reach the machine's loopback.
    SharedLoopback,
}

impl NetworkFeature {
    /// Uses this feature in the calling thread's network namespace, which must be a disposable
    /// one.
    ///
    /// # Errors
    /// The request that the kernel refused.
    pub fn try_out(self) -> io::Result<()> {
        let chain = |hook, rule| nftables::try_out(&Chain::at(hook, "trial", vec![rule]), Family::V4);
        let tcp = || Rule::new().protocol(libc::IPPROTO_TCP as u8);
        let outcome = match self {
            Self::Settings => node::set_sysctls().and_then(|()| link::ensure(&[link::set_up(LOOPBACK)])),
            Self::Veth => link::ensure(&[link::add_veth_without_arp("trial", "peer")]),
            Self::SharedLoopback => loopback::try_out(),
            Self::Table => chain(Hook::Forward, tcp().accept()),
            Self::Filter => chain(Hook::Forward, Rule::new().answers().accept()),
            Self::Tproxy => chain(Hook::Prerouting, tcp().tproxy(Family::V4.loopback(), 1).accept()),
            Self::Nat => translate::set_up(Ipv4Net::new_assert(Ipv4Addr::new(192, 0, 2, 0), 24)),
        };
        outcome.map_err(|error| io::Error::other(format!("{}: {}", error.operation, error.source)))
    }
}
