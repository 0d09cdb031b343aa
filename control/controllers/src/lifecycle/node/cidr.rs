//! Gives each node its podCIDRs.

use std::{collections::HashMap, sync::Arc};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use k8s_openapi::api::core::v1::Node;

use super::ranges::{MASK_V6, PodRange};
use crate::machinery::Object;

/// Remembers what this process gave out, because the cache may not show it yet.
#[derive(Default)]
pub struct Allocator {
    given: HashMap<String, Vec<IpNet>>,
}

impl Allocator {
    /// Returns the lowest free podCIDRs of the first range with room, IPv4 first; the same ones when asked again.
    pub fn take(&mut self, node: &str, ranges: &[PodRange], nodes: &[Arc<Node>]) -> Option<Vec<String>> {
        let specs = nodes
            .iter()
            .filter(|n| n.name() != node)
            .filter_map(|n| n.spec.as_ref());
        let stored = specs.flat_map(|spec| spec.pod_cidr.iter().chain(spec.pod_cidrs.iter().flatten()));
        let given = self
            .given
            .iter()
            .filter(|(name, _)| *name != node)
            .flat_map(|(_, cidrs)| cidrs);
        let taken = UsedNetworks::new(stored.filter_map(|text| text.parse().ok()).chain(given.copied()));
        let is_usable = |cidrs: &Vec<IpNet>| {
            let is_listed = |cidr| {
                ranges
                    .iter()
                    .flat_map(PodRange::networks)
                    .any(|range| range.contains(cidr))
            };
            cidrs.iter().all(|cidr| taken.is_free(*cidr) && is_listed(cidr))
        };
        let known = self.given.remove(node).filter(is_usable);
        let cidrs = known.or_else(|| ranges.iter().find_map(|range| taken.first_free(range)))?;
        let texts = cidrs.iter().map(IpNet::to_string).collect();
        self.given.insert(node.to_owned(), cidrs);
        Some(texts)
    }

    /// Frees the podCIDRs of a deleted node.
    pub fn release(&mut self, node: &str) {
        self.given.remove(node);
    }
}

/// Networks in use, sorted and disjoint. They may have any size, because the mask can change and users can set podCIDRs.
struct UsedNetworks(Vec<IpNet>);

impl UsedNetworks {
    fn new(networks: impl Iterator<Item = IpNet>) -> Self {
        let mut networks: Vec<IpNet> = networks.map(|network| network.trunc()).collect();
        // Wider ones come first, and two networks are either nested or disjoint.
        networks.sort_unstable_by_key(|network| (network.network(), network.prefix_len()));
        networks.dedup_by(|later, earlier| earlier.contains(&*later));
        Self(networks)
    }

    fn is_free(&self, wanted: IpNet) -> bool {
        let next = self
            .0
            .partition_point(|taken| taken.broadcast() < wanted.network());
        self.0
            .get(next)
            .is_none_or(|taken| taken.network() > wanted.broadcast())
    }

    fn first_free(&self, range: &PodRange) -> Option<Vec<IpNet>> {
        let v4 = |cidr: &Ipv4Net| self.is_free((*cidr).into());
        let mut cidrs = vec![range.v4.subnets(range.mask).ok()?.find(v4)?.into()];
        if let Some(range) = range.v6 {
            // Bounded, because one hand-made podCIDR can cover more /64 than could ever be counted.
            let mut subnets = range.subnets(MASK_V6).ok()?.take(1 << 20);
            cidrs.push(
                subnets
                    .find(|cidr: &Ipv6Net| self.is_free((*cidr).into()))?
                    .into(),
            );
        }
        Some(cidrs)
    }
}
