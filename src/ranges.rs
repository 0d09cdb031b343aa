//! Chooses the address ranges of a new cluster so that they hide no network of this host.

use std::net::Ipv4Addr;

use ipnet::{IpNet, Ipv4Net};
use skiff_node_agent::HostRoutes;

const fn slash_16(first: u8, second: u8) -> Ipv4Net {
    Ipv4Net::new_assert(Ipv4Addr::new(first, second, 0, 0), 16)
}

/// Ranges for pods, the default first. The later ones are for hosts that route all of 10.0.0.0/8, or of
/// 172.16.0.0/12 too.
pub const PODS: [Ipv4Net; 4] = [
    slash_16(10, 244),
    slash_16(10, 42),
    slash_16(172, 28),
    slash_16(198, 18),
];
/// Ranges for services, likewise.
pub const SERVICES: [Ipv4Net; 4] = [
    slash_16(10, 96),
    slash_16(10, 43),
    slash_16(172, 29),
    slash_16(198, 19),
];

/// Returns the first candidate that overlaps neither the host's networks nor `taken`, or else the default.
pub fn choose(candidates: [Ipv4Net; 4], host: &HostRoutes, taken: &[IpNet]) -> Ipv4Net {
    let is_free = |range: &Ipv4Net| {
        let range = IpNet::from(*range);
        let overlaps = |other: &IpNet| other.contains(&range) || range.contains(other);
        host.overlap(range).is_none() && !taken.iter().any(overlaps)
    };
    candidates.into_iter().find(is_free).unwrap_or(candidates[0])
}

#[cfg(test)]
mod tests {
    use skiff_node_agent::HostNetwork;

    use super::*;

    #[test]
    fn the_first_range_that_the_host_does_not_use_is_chosen() {
        let chosen = |networks: &[&str], taken: &[IpNet]| {
            let network = |range: &&str| HostNetwork {
                range: range.parse().unwrap(),
                interface: None,
            };
            let host = HostRoutes {
                networks: networks.iter().map(network).collect(),
                has_default: true,
            };
            choose(PODS, &host, taken).to_string()
        };
        assert_eq!(chosen(&["192.168.1.0/24", "fd00::/8"], &[]), "10.244.0.0/16");
        assert_eq!(chosen(&["10.244.7.0/24"], &[]), "10.42.0.0/16");
        assert_eq!(chosen(&["10.0.0.0/8"], &[]), "172.28.0.0/16");
        assert_eq!(
            chosen(&["10.244.7.0/24"], &["10.42.0.0/20".parse().unwrap()]),
            "172.28.0.0/16"
        );
        assert_eq!(
            chosen(&["10.0.0.0/8", "172.16.0.0/12", "198.18.0.0/15"], &[]),
            "10.244.0.0/16"
        );
    }
}
