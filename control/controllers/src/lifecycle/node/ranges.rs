//! The cluster's pod ranges: the one it was created with, and those added later.
//!
//! Added ranges are a JSON list in an annotation of the Namespace `kube-system`, which is replicated, cannot
//! be deleted, and may be read by nodes.

use std::{fmt, ops::RangeInclusive};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use k8s_openapi::api::core::v1::Namespace;
use serde::{Deserialize, Serialize};

use crate::machinery::Object as _;
pub use skiff_protocol::names::pod_ranges::{ANNOTATION, NAMESPACE};

/// The prefix length of a node's IPv4 range, unless another is chosen.
pub const DEFAULT_MASK: u8 = 24;
/// The prefix lengths that may be chosen.
pub const MASKS: RangeInclusive<u8> = 16..=28;
/// The prefix length of a node's IPv6 range.
pub const MASK_V6: u8 = 64;

/// Addresses that pods and Services cannot have: "this network", loopback, link-local, multicast and
/// reserved ones.
const SPECIAL: [&str; 7] = [
    "0.0.0.0/8",
    "127.0.0.0/8",
    "169.254.0.0/16",
    "224.0.0.0/3",
    "::/8",
    "fe80::/10",
    "ff00::/8",
];

/// Why a range cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Not a range.
    #[error("{0:?} is not an IPv4 CIDR, optionally followed by a comma and an IPv6 CIDR")]
    Syntax(String),
    /// A mask outside [`MASKS`].
    #[error("the node CIDR mask size must be between {} and {}, not {mask}", MASKS.start(), MASKS.end())]
    Mask {
        /// The mask.
        mask: u8,
    },
    /// No room for one node.
    #[error("{0} is smaller than one node's /{1}")]
    TooSmall(Ipv4Net, u8),
    /// Fewer nodes fit the IPv6 range than the IPv4 range.
    #[error("{0} has a /64 for fewer nodes than the IPv4 range has room for; make it a /{1}")]
    TooSmallV6(Ipv6Net, u8),
    /// Single-stack in a dual-stack cluster, or the reverse.
    #[error("{0} must have the same IP families as the cluster's pod range {1}")]
    Families(PodRange, PodRange),
    /// Shares addresses with another range.
    #[error("{0} overlaps the {1} {2}")]
    Overlap(IpNet, &'static str, IpNet),
    /// The annotation was edited by hand.
    #[error("the annotation {ANNOTATION} of the namespace {NAMESPACE} is invalid; correct or remove it")]
    Annotation(#[source] serde_json::Error),
}

/// A range from which nodes get their podCIDRs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "StoredRange", into = "StoredRange")]
pub struct PodRange {
    /// Every cluster has IPv4.
    pub v4: Ipv4Net,
    /// In a dual-stack cluster.
    pub v6: Option<Ipv6Net>,
    /// The prefix length of each node's IPv4 range.
    pub mask: u8,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct StoredRange {
    cidr: String,
    node_cidr_mask_size: u8,
}

impl TryFrom<StoredRange> for PodRange {
    type Error = Error;

    fn try_from(stored: StoredRange) -> Result<Self, Error> {
        Self::new(&stored.cidr, stored.node_cidr_mask_size)
    }
}

impl From<PodRange> for StoredRange {
    fn from(range: PodRange) -> Self {
        Self {
            cidr: range.to_string(),
            node_cidr_mask_size: range.mask,
        }
    }
}

impl fmt::Display for PodRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.v4)?;
        self.v6.map_or(Ok(()), |v6| write!(f, ",{v6}"))
    }
}

impl PodRange {
    /// Parses `10.42.0.0/16` or `10.42.0.0/16,fd00:42::/56`.
    ///
    /// # Errors
    /// If it is neither, or does not fit the mask.
    pub fn new(cidr: &str, mask: u8) -> Result<Self, Error> {
        let syntax = |_| Error::Syntax(cidr.to_owned());
        let (v4, v6) = match cidr.split_once(',') {
            Some((v4, v6)) => (v4, Some(v6.parse::<Ipv6Net>().map_err(syntax)?.trunc())),
            None => (cidr, None),
        };
        let v4 = v4.parse::<Ipv4Net>().map_err(syntax)?.trunc();
        if !MASKS.contains(&mask) {
            return Err(Error::Mask { mask });
        }
        let node_bits = mask
            .checked_sub(v4.prefix_len())
            .ok_or(Error::TooSmall(v4, mask))?;
        match v6 {
            Some(v6) if v6.prefix_len() + node_bits > MASK_V6 => {
                Err(Error::TooSmallV6(v6, MASK_V6 - node_bits))
            }
            _ => Ok(Self { v4, v6, mask }),
        }
    }

    /// How many nodes it has room for.
    pub fn capacity(&self) -> u32 {
        1 << (self.mask - self.v4.prefix_len())
    }

    /// Returns the range's networks, IPv4 first.
    pub fn networks(&self) -> impl Iterator<Item = IpNet> + use<> {
        [IpNet::V4(self.v4)].into_iter().chain(self.v6.map(IpNet::V6))
    }

    /// Checks that it can be added to `existing`, which begin with the cluster's first range.
    ///
    /// # Errors
    /// If it has other families, or overlaps one of them or special-purpose addresses.
    pub fn check_beside(&self, existing: &[Self]) -> Result<(), Error> {
        if let Some(first) = existing
            .first()
            .filter(|first| first.v6.is_some() != self.v6.is_some())
        {
            return Err(Error::Families(*self, *first));
        }
        self.check_apart("pod range", existing.iter().flat_map(Self::networks))?;
        check_ordinary(&Vec::from_iter(self.networks()))
    }

    /// Checks that it shares no address with `others`, which are called `what`.
    ///
    /// # Errors
    /// For the first overlap.
    pub fn check_apart(
        &self,
        what: &'static str,
        others: impl IntoIterator<Item = IpNet>,
    ) -> Result<(), Error> {
        check_apart(&Vec::from_iter(self.networks()), what, others)
    }
}

/// Checks that `networks` share no address with `others`, which are called `what`.
pub(crate) fn check_apart(
    networks: &[IpNet],
    what: &'static str,
    others: impl IntoIterator<Item = IpNet>,
) -> Result<(), Error> {
    for other in others {
        if let Some(own) = networks
            .iter()
            .find(|own| own.contains(&other) || other.contains(*own))
        {
            return Err(Error::Overlap(*own, what, other));
        }
    }
    Ok(())
}

/// Checks that `networks` have only addresses that pods and Services can have.
pub(crate) fn check_ordinary(networks: &[IpNet]) -> Result<(), Error> {
    let special = SPECIAL.iter().filter_map(|text| text.parse().ok());
    check_apart(networks, "special-purpose range", special)
}

/// Returns the ranges that the annotation lists.
///
/// # Errors
/// If it is not such a list.
pub fn added(namespace: &Namespace) -> Result<Vec<PodRange>, Error> {
    let text = namespace.annotations().get(ANNOTATION);
    text.map_or(Ok(Vec::new()), |text| {
        serde_json::from_str(text).map_err(Error::Annotation)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_is_refused_with_the_reason() {
        let first = PodRange::new("10.42.0.0/16,fd00:42::/56", 24).unwrap();
        for (cidr, mask, reason) in [
            ("10.50.0.0", 24, "is not an IPv4 CIDR"),
            ("10.50.0.0/16", 29, "between 16 and 28, not 29"),
            ("10.50.0.0/25", 24, "smaller than one node's /24"),
            ("10.50.0.0/16,fd00:50::/56", 26, "make it a /54"),
            ("10.50.0.0/16", 24, "same IP families"),
            (
                "10.42.7.0/24,fd00:50::/56",
                24,
                "overlaps the pod range 10.42.0.0/16",
            ),
            (
                "10.50.0.0/16,fd00::/16",
                24,
                "overlaps the pod range fd00:42::/56",
            ),
            ("169.254.0.0/20,fd00:50::/56", 24, "special-purpose"),
        ] {
            let checked = PodRange::new(cidr, mask).and_then(|range| range.check_beside(&[first]));
            let message = checked.unwrap_err().to_string();
            assert!(message.contains(reason), "{cidr}: {message}");
        }
        let range = PodRange::new("10.50.1.2/16,fd00:50::/54", 26).unwrap();
        range.check_beside(&[first]).unwrap();
        assert_eq!(range.capacity(), 1024);
        let stored = r#"{"cidr":"10.50.0.0/16,fd00:50::/54","nodeCidrMaskSize":26}"#;
        assert_eq!(serde_json::to_string(&range).unwrap(), stored);
    }
}
