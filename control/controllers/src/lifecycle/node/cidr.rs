//! Gives each node its podCIDRs.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use k8s_openapi::api::core::v1::Node;

use super::ranges::{MASK_V6, PodRange};
use crate::machinery::Object;

/// Remembers what this process gave out, because the cache may not show it yet.
#[derive(Default)]
pub struct Allocator {
    given: HashMap<String, Vec<IpNet>>,
    /// The nodes whose allocated podCIDRs overlap a user's choice. The podCIDRs stay reserved until the node
    /// asks again, because their write may be under way.
    contested: HashSet<String>,
    /// The allocated and the stored podCIDRs. The set is kept between allocations, because building it reads
    /// every Node.
    used: Option<UsedNetworks>,
}

impl Allocator {
    /// Returns the lowest free podCIDRs of the first range with room, IPv4 first; the same ones when asked
    /// again.
    pub fn take(
        &mut self,
        node: &str,
        ranges: &[PodRange],
        nodes: impl FnOnce() -> Vec<Arc<Node>>,
    ) -> Option<Vec<String>> {
        let texts = |cidrs: &[IpNet]| cidrs.iter().map(IpNet::to_string).collect();
        let is_listed = |cidr| {
            ranges
                .iter()
                .flat_map(PodRange::networks)
                .any(|range| range.contains(cidr))
        };
        match self.given.get(node) {
            Some(cidrs) if cidrs.iter().all(is_listed) && !self.contested.contains(node) => {
                return Some(texts(cidrs));
            }
            Some(_) => self.release(node),
            None => {}
        }
        let used = self.used.get_or_insert_with(|| {
            let given = self.given.values().flatten().copied();
            UsedNetworks::new(nodes().iter().flat_map(|node| stored(node)).chain(given))
        });
        let cidrs = ranges.iter().find_map(|range| used.first_free(range))?;
        cidrs.iter().for_each(|cidr| used.add_free(*cidr));
        Some(texts(self.given.entry(node.to_owned()).or_insert(cidrs)))
    }

    /// Updates the allocator for a change of a Node in the cache.
    pub fn observe(&mut self, old: Option<&Node>, new: Option<&Node>) {
        let [before, after] = [old, new].map(|node| node.map(stored).unwrap_or_default());
        let is_ours = new.and_then(|node| self.given.get(node.name())) == Some(&after);
        if before != after && !(before.is_empty() && is_ours) {
            let theirs = UsedNetworks::new(after.into_iter());
            let overlapping = self
                .given
                .iter()
                .filter(|(_, cidrs)| !cidrs.iter().all(|cidr| theirs.is_free(*cidr)));
            self.contested.extend(overlapping.map(|(node, _)| node.clone()));
            self.used = None;
        }
    }

    /// Frees the podCIDRs of a deleted node.
    pub fn release(&mut self, node: &str) {
        self.contested.remove(node);
        if self.given.remove(node).is_some() {
            self.used = None;
        }
    }
}

fn stored(node: &Node) -> Vec<IpNet> {
    let texts = node
        .spec
        .iter()
        .flat_map(|spec| spec.pod_cidr.iter().chain(spec.pod_cidrs.iter().flatten()));
    // The API server has validated the ranges.
    let mut cidrs: Vec<_> = texts.filter_map(|text| text.parse().ok()).collect();
    cidrs.dedup();
    cidrs
}

/// Networks in use, sorted and disjoint. They may have any size, because the mask can change and users can
/// set podCIDRs.
struct UsedNetworks(Vec<IpNet>);

impl UsedNetworks {
    fn new(networks: impl Iterator<Item = IpNet>) -> Self {
        let mut networks: Vec<IpNet> = networks.map(|network| network.trunc()).collect();
        // Wider ones come first, and two networks are either nested or disjoint.
        networks.sort_unstable_by_key(|network| (network.network(), network.prefix_len()));
        networks.dedup_by(|later, earlier| earlier.contains(&*later));
        Self(networks)
    }

    /// Adds a network that overlaps no other.
    fn add_free(&mut self, network: IpNet) {
        let at = self
            .0
            .partition_point(|taken| taken.network() < network.network());
        self.0.insert(at, network);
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
