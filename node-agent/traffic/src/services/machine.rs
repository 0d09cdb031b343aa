//! The addresses of the node's machine, as load balancers use them.

use std::{collections::BTreeSet, io, net::IpAddr};

use ipnet::IpNet;
use skiff_pod_network::local_addresses::LocalAddresses;

/// The machine's addresses at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Machine {
    /// Every address that the machine has.
    pub ranges: Vec<IpNet>,
    /// The addresses that are the machine's own for good, and that other machines may know it by.
    pub lasting: BTreeSet<IpAddr>,
}

impl Machine {
    /// Reads the addresses from the kernel.
    pub fn read() -> io::Result<Self> {
        let local = LocalAddresses::read()?;
        Ok(Self {
            ranges: local.ranges().collect(),
            lasting: local.lasting().collect(),
        })
    }

    /// Returns the addresses of the machine's interfaces.
    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.ranges.iter().map(IpNet::addr)
    }

    /// Whether the machine has this address.
    pub fn has(&self, ip: IpAddr) -> bool {
        self.ranges.iter().any(|range| range.contains(&ip.to_canonical()))
    }
}
