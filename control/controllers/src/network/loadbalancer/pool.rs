//! The pool of load balancer addresses, and their allocation to Services. No I/O.

use std::{collections::BTreeMap, fmt, net::Ipv4Addr, ops::RangeInclusive, str::FromStr, sync::Arc};

use ipnet::Ipv4Net;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{LoadBalancerIngress, Service};

use super::{
    is_ours,
    sharing::{self, Allocation, Conflict},
};
use crate::machinery::{Key, Object};

/// Addresses for services of type LoadBalancer: ranges (`192.0.2.10-192.0.2.20`), single addresses and CIDRs,
/// separated by commas. The first and last address of a CIDR are left out, as they may be the network's own;
/// a range is taken as it is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pool {
    /// As written.
    text: String,
    ranges: Vec<RangeInclusive<Ipv4Addr>>,
    network: Option<Network>,
}

/// The network around the pool of a kind cluster. Its switch serves every address of it, so other
/// controllers may give them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Network {
    /// The first and last addresses of the ranges beside the pool that a Service may ask for. No node,
    /// container or other cluster has an address there.
    pub spare: [(Ipv4Addr, Ipv4Addr); 3],
    /// The range of the nodes' real addresses.
    pub nodes: Ipv4Net,
}

/// An invalid text of a [`Pool`]. Each variant has the comma-separated part at fault.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum PoolError {
    #[error("{0:?} contains addresses that cannot be assigned to a host")]
    Unassignable(String),
    #[error("{0:?} overlaps with {1}-{2}")]
    Overlap(String, Ipv4Addr, Ipv4Addr),
    #[error("{1:?} in {0:?} is not an IPv4 address")]
    Address(String, String),
    #[error("{1:?} in {0:?} is not a prefix length")]
    PrefixLength(String, String),
    #[error("{0:?} has host bits set: use {1}/{2} or a range")]
    HostBits(String, Ipv4Addr, u8),
    #[error("{0:?} ends before it begins")]
    Reversed(String),
}

impl FromStr for Pool {
    type Err = PoolError;

    fn from_str(text: &str) -> Result<Self, PoolError> {
        let mut ranges: Vec<RangeInclusive<Ipv4Addr>> = Vec::new();
        for part in text.split(',').map(str::trim) {
            let range = range(part)?;
            let unusable = |address: &Ipv4Addr| {
                address.is_unspecified() || address.is_loopback() || address.octets()[0] >= 224
            };
            if [range.start(), range.end()].into_iter().any(unusable) {
                return Err(PoolError::Unassignable(part.into()));
            }
            let meets = |known: &&RangeInclusive<Ipv4Addr>| {
                known.start() <= range.end() && range.start() <= known.end()
            };
            if let Some(known) = ranges.iter().find(meets) {
                return Err(PoolError::Overlap(part.into(), *known.start(), *known.end()));
            }
            ranges.push(range);
        }
        Ok(Self {
            text: text.to_owned(),
            ranges,
            network: None,
        })
    }
}

fn range(part: &str) -> Result<RangeInclusive<Ipv4Addr>, PoolError> {
    let address = |text: &str| {
        let text = text.trim();
        text.parse::<Ipv4Addr>()
            .map_err(|_| PoolError::Address(part.into(), text.into()))
    };
    if let Some((first, length)) = part.split_once('/') {
        let base = address(first)?;
        let network = length
            .parse()
            .ok()
            .and_then(|length| Ipv4Net::new(base, length).ok());
        let network = network.ok_or_else(|| PoolError::PrefixLength(part.into(), length.into()))?;
        if network.network() != base {
            return Err(PoolError::HostBits(
                part.into(),
                network.network(),
                network.prefix_len(),
            ));
        }
        let mut hosts = network.hosts();
        let first = hosts.next().unwrap_or(base);
        return Ok(first..=hosts.next_back().unwrap_or(first));
    }
    let Some((first, last)) = part.split_once('-') else {
        let only = address(part)?;
        return Ok(only..=only);
    };
    let first = address(first)?;
    let last = address(last)?;
    if first > last {
        return Err(PoolError::Reversed(part.into()));
    }
    Ok(first..=last)
}

impl fmt::Display for Pool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl Pool {
    /// Returns the pool of a kind cluster.
    pub fn within(network: Network, range: RangeInclusive<Ipv4Addr>) -> Self {
        Self {
            text: format!("{}-{}", range.start(), range.end()),
            ranges: vec![range],
            network: Some(network),
        }
    }

    /// Whether nodes listen at the pool's addresses, as Gateways need. In a kind cluster the switch does.
    pub fn is_on_nodes(&self) -> bool {
        self.network.is_none()
    }

    pub(crate) fn network(&self) -> Option<&Network> {
        self.network.as_ref()
    }

    /// Whether it has this address.
    pub fn contains(&self, address: Ipv4Addr) -> bool {
        self.ranges.iter().any(|range| range.contains(&address))
    }

    /// Returns the first and last address of each of the pool's ranges.
    pub fn ranges(&self) -> impl Iterator<Item = (Ipv4Addr, Ipv4Addr)> {
        self.ranges.iter().map(|range| (*range.start(), *range.end()))
    }

    fn addresses(&self) -> impl Iterator<Item = Ipv4Addr> {
        self.ranges.iter().cloned().flatten()
    }

    /// Chooses the address of a Service: the one it requests, else the one it has, else one that it can share
    /// within its namespace, else the lowest free one. `services` lists all Services.
    pub fn choose(&self, service: &Service, services: &[Arc<Service>]) -> Result<Ipv4Addr, Refusal> {
        let service = Arc::new(service.clone());
        let allocation = self.choose_beside(&service, services, &BTreeMap::new(), Timestamp::now());
        allocation.map(|allocation| allocation.address)
    }

    /// Like [`Self::choose`], but also respects the addresses that are about to be written for other
    /// Services.
    pub(super) fn choose_beside(
        &self,
        service: &Arc<Service>,
        services: &[Arc<Service>],
        chosen: &BTreeMap<Key, Allocation>,
        now: Timestamp,
    ) -> Result<Allocation, Refusal> {
        // In a kind cluster, the addresses of all controllers are in one network.
        let written = services
            .iter()
            .filter(|other| is_ours(other) || self.network.is_some());
        let written = Vec::from_iter(written.filter_map(|other| Allocation::from_status(other, now)));
        let mut taken: BTreeMap<Ipv4Addr, Vec<&Allocation>> = BTreeMap::new();
        for other in written.iter().chain(chosen.values()) {
            if (other.service.namespace(), other.service.name()) != (service.namespace(), service.name()) {
                taken.entry(other.address).or_default().push(other);
            }
        }
        for holders in taken.values_mut() {
            holders.sort_by_key(|holder| holder.seniority());
        }
        let current = Allocation::from_status(service, now);
        let take = |address: Ipv4Addr| {
            let holders = taken.get(&address).map_or(&[][..], Vec::as_slice);
            let outcome = match current.clone().filter(|current| current.address == address) {
                Some(kept) => sharing::renew(kept, holders),
                None => sharing::join(service, address, holders, now),
            };
            outcome.map_err(|conflict| match sharing::key(service) {
                None => Refusal::Taken(address, holders[0].service.key()),
                Some(_) => Refusal::NotShared(address, holders[0].service.key(), conflict),
            })
        };
        // A finalizer can keep a Service for ever, so the rules of sharing still apply to it. It gets no
        // other address.
        if service.is_terminating()
            && let Some(kept) = address(service)
        {
            return take(kept);
        }
        if let Some(text) = asked_for(service) {
            let wanted: Ipv4Addr = text.parse().map_err(|_| Refusal::NoAddress(text.to_owned()))?;
            let mut spare = self.network.iter().flat_map(|network| network.spare);
            if !self.contains(wanted) && !spare.any(|(first, last)| (first..=last).contains(&wanted)) {
                return Err(Refusal::NotInPool(wanted, self.clone()));
            }
            return take(wanted);
        }
        // Only a request leads to another namespace's address, whose owner could later withdraw its consent.
        let of_own_namespace = taken
            .iter()
            .filter(|(_, holders)| holders[0].service.namespace() == service.namespace());
        let free = self.addresses().filter(|address| !taken.contains_key(address));
        address(service)
            .into_iter()
            .chain(of_own_namespace.map(|(address, _)| *address))
            .filter(|address| self.contains(*address))
            .chain(free)
            .find_map(|address| take(address).ok())
            .ok_or_else(|| Refusal::Exhausted(self.clone()))
    }
}

/// Returns the entry of a Service's status that has its address.
pub(super) fn ingress(service: &Service) -> Option<&LoadBalancerIngress> {
    let balancer = service.status.as_ref()?.load_balancer.as_ref()?;
    balancer.ingress.as_ref()?.first()
}

/// The address a service has been given.
pub fn address(service: &Service) -> Option<Ipv4Addr> {
    ingress(service)?.ip.as_ref()?.parse().ok()
}

/// The address that a service asks for.
pub(super) fn asked_for(service: &Service) -> Option<&str> {
    let asked = service.spec.as_ref()?.load_balancer_ip.as_deref();
    asked.filter(|text| !text.is_empty())
}

/// Why a service has no address.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// All addresses are allocated.
    #[error(
        "no address of the pool {0} is free: delete another LoadBalancer, or start the servers with a larger --load-balancer-pool"
    )]
    Exhausted(Pool),
    /// The requested address belongs to another Service.
    #[error("address {0}, which spec.loadBalancerIP asks for, is already assigned to service {1}")]
    Taken(Ipv4Addr, Key),
    /// The requested address belongs to a Service with which it cannot be shared.
    #[error("address {0}, which spec.loadBalancerIP asks for, cannot be shared with service {1}: {2}")]
    NotShared(Ipv4Addr, Key, Conflict),
    /// The requested address is not in the pool.
    #[error("address {0}, which spec.loadBalancerIP asks for, is not in the pool {1}")]
    NotInPool(Ipv4Addr, Pool),
    /// The requested address is not an IPv4 address.
    #[error("spec.loadBalancerIP {0:?} is not an IPv4 address")]
    NoAddress(String),
    /// All nodes are rootless, and the port needs privilege.
    #[error(
        "no node may listen on port {0}: choose a higher one, or run `sudo sysctl net.ipv4.ip_unprivileged_port_start={0}` on a node"
    )]
    PrivilegedPort(i32),
}

impl Refusal {
    /// Returns the `reason` of the condition.
    pub(super) fn reason(&self) -> &'static str {
        match self {
            Self::Exhausted(_) => "PoolExhausted",
            Self::Taken(..) | Self::NotShared(..) => "AddressTaken",
            Self::NotInPool(..) => "AddressNotInPool",
            Self::NoAddress(_) => "AddressInvalid",
            Self::PrivilegedPort(_) => "PortNotPermitted",
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn pool(text: &str) -> Pool {
        text.parse().unwrap()
    }

    fn service(name: &str, asks: &str, has: &str) -> Arc<Service> {
        let ingress = if has.is_empty() {
            json!([])
        } else {
            json!([{"ip": has}])
        };
        let object = json!({
            "metadata": {"namespace": "default", "name": name},
            "spec": {"type": "LoadBalancer", "loadBalancerIP": asks},
            "status": {"loadBalancer": {"ingress": ingress}},
        });
        Arc::new(serde_json::from_value(object).unwrap())
    }

    fn ip(text: &str) -> Ipv4Addr {
        text.parse().unwrap()
    }

    #[test]
    fn a_service_of_a_kind_cluster_gets_only_a_spare_address_that_no_controller_has_given() {
        let network = Network {
            spare: [(ip("127.243.255.0"), ip("127.243.255.254")); 3],
            nodes: "10.243.0.0/24".parse().unwrap(),
        };
        let pool = Pool::within(network, ip("127.243.1.2")..=ip("127.243.1.99"));
        let mut foreign = Service::clone(&service("foreign", "", "127.243.255.200"));
        foreign.spec.as_mut().unwrap().load_balancer_class = Some("example.test/other".into());
        let others = [Arc::new(foreign)];
        for (asked, is_given) in [
            ("127.243.255.201", true),
            ("127.243.255.200", false),
            ("127.243.2.2", false),
        ] {
            assert_eq!(
                pool.choose(&service("a", asked, ""), &others).is_ok(),
                is_given,
                "{asked}"
            );
        }
    }

    #[test]
    fn ranges_addresses_and_cidrs_make_a_pool() {
        let pool = pool("192.0.2.10-192.0.2.12, 198.51.100.0/29,203.0.113.7,203.0.113.8/31,203.0.113.99/32");
        let all: Vec<String> = pool.addresses().map(|address| address.to_string()).collect();
        let expected = "192.0.2.10 192.0.2.11 192.0.2.12 198.51.100.1 198.51.100.2 198.51.100.3 198.51.100.4 198.51.100.5 \
            198.51.100.6 203.0.113.7 203.0.113.8 203.0.113.9 203.0.113.99";
        assert_eq!(all, expected.split_whitespace().collect::<Vec<_>>());
        assert!(pool.contains(ip("198.51.100.6")) && !pool.contains(ip("198.51.100.7")));
        assert_eq!(pool.to_string().parse(), Ok(pool));
    }

    #[test]
    fn what_is_no_pool_is_refused_with_the_reason() {
        for (text, reason) in [
            ("", "\"\" in \"\" is not an IPv4 address"),
            ("192.0.2.9-192.0.2.1", "ends before it begins"),
            ("192.0.2.1/28", "use 192.0.2.0/28 or a range"),
            (
                "192.0.2.0/33",
                "\"33\" in \"192.0.2.0/33\" is not a prefix length",
            ),
            ("2001:db8::/64", "is not an IPv4 address"),
            ("127.0.0.1-127.0.0.9", "cannot be assigned to a host"),
            ("0.0.0.0/0", "cannot be assigned to a host"),
            ("192.0.2.0/28,192.0.2.14", "overlaps with 192.0.2.1-192.0.2.14"),
        ] {
            let error = text.parse::<Pool>().unwrap_err().to_string();
            assert!(error.contains(reason), "{text}: {error}");
        }
    }

    #[test]
    fn a_service_keeps_its_address_and_two_without_a_key_never_share_one() {
        let pool = pool("192.0.2.1-192.0.2.2");
        let a = service("a", "", "192.0.2.2");
        let b = service("b", "", "");
        let c = service("c", "", "");
        let all = [a.clone(), b.clone(), c.clone()];
        assert_eq!(pool.choose(&a, &all), Ok(ip("192.0.2.2")));
        assert_eq!(pool.choose(&b, &all), Ok(ip("192.0.2.1")));
        let all = [a.clone(), service("b", "", "192.0.2.1"), c.clone()];
        assert_eq!(pool.choose(&c, &all), Err(Refusal::Exhausted(pool.clone())));
        // This Service has an address from an earlier pool, or that of a node.
        let old = service("old", "", "203.0.113.1");
        assert_eq!(pool.choose(&old, &[a, old.clone()]), Ok(ip("192.0.2.1")));
    }

    #[test]
    fn an_address_asked_for_is_given_if_it_is_free_and_in_the_pool() {
        let pool = pool("192.0.2.1-192.0.2.9");
        let a = service("a", "", "192.0.2.5");
        let choose = |asks: &str, has: &str| {
            let service = service("b", asks, has);
            pool.choose(&service, &[a.clone(), service.clone()])
        };
        assert_eq!(choose("192.0.2.7", ""), Ok(ip("192.0.2.7")));
        assert_eq!(
            choose("192.0.2.7", "192.0.2.1"),
            Ok(ip("192.0.2.7")),
            "it asks for another now"
        );
        assert_eq!(
            choose("192.0.2.5", ""),
            Err(Refusal::Taken(ip("192.0.2.5"), a.key()))
        );
        assert_eq!(
            choose("192.0.2.10", ""),
            Err(Refusal::NotInPool(ip("192.0.2.10"), pool.clone()))
        );
        assert_eq!(choose("fd00::1", ""), Err(Refusal::NoAddress("fd00::1".into())));
    }
}
