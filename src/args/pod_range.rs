//! The options of `skiff pod-range`.

use clap::Subcommand;
use skiff_control::{DualRange, pod_ranges::DEFAULT_MASK};

use super::FormatArgs;

#[derive(Subcommand)]
pub enum PodRangeAction {
    /// Add a range; nodes get their podCIDR from it when the earlier ones are full
    Add {
        /// The range, with a second one in a dual-stack cluster
        #[arg(value_name = "CIDR[,IPV6-CIDR]")]
        cidr: DualRange,
        /// Prefix length of each node's IPv4 podCIDR in this range, 16 to 28
        #[arg(long, default_value_t = DEFAULT_MASK, value_name = "BITS")]
        node_cidr_mask_size: u8,
    },
    /// List the ranges and how much of each is allocated
    List(FormatArgs),
    /// Remove an added range that no node uses
    Remove {
        /// The range; its IPv4 part is enough
        #[arg(value_name = "CIDR")]
        cidr: DualRange,
    },
}
