//! A host's attachment to a [`Lan`](super::Lan), with fault injection for its packets.

use std::{
    fs,
    net::Ipv4Addr,
    path::Path,
    sync::{Mutex, MutexGuard, PoisonError},
};

use anyhow::Result;

use super::Lan;
use crate::netns::Netns;

/// The nftables table with the drop rules.
const TABLE: &str = "parted";

/// A router's address on its inner network.
const ROUTER: Ipv4Addr = Ipv4Addr::new(192, 168, 60, 1);

/// The direction of packets, as seen by the host that drops them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// Incoming.
    In,
    /// Outgoing.
    Out,
    /// Both directions.
    Both,
}

/// A network namespace with `eth0` on the bridge, or behind a router.
#[derive(Debug)]
pub struct Link {
    /// The network namespace of the bridge or the router.
    switch: Netns,
    gateway: Ipv4Addr,
    netns: Netns,
    number: u8,
    address: Mutex<Ipv4Addr>,
    /// The address of a router that forwards everything to this link.
    public: Option<Ipv4Addr>,
}

impl Link {
    pub(super) fn plug(switch: &Netns, number: u8) -> Result<Self> {
        let link = Self::connect(switch, Lan::GATEWAY, number)?;
        switch.ip(&format!("link set {} master lan0", port(number)))?;
        Ok(link)
    }

    /// Adds a link behind this one, which becomes a masquerading router. The inner link has an MTU of `mtu`
    /// bytes.
    pub(super) fn plug_behind(&self, number: u8, mtu: u32) -> Result<Self> {
        let link = Self::connect(&self.netns, ROUTER, number)?;
        let port = port(number);
        self.netns.ip(&format!("address add {ROUTER}/24 dev {port}"))?;
        self.netns.ip(&format!("link set {port} mtu {mtu}"))?;
        link.netns.ip(&format!("link set eth0 mtu {mtu}"))?;
        let table = "table ip router { chain out { type nat hook postrouting priority 100; oifname eth0 masquerade; }; }";
        crate::run_with_input(self.netns.command("nft").args(["-f", "-"]), table.as_bytes())?.succeeds()?;
        self.netns.inside(|| -> Result<()> {
            let folder = Path::new("/proc/sys/net");
            fs::write(folder.join("ipv4/ip_forward"), "1")?;
            let timeout = Lan::NAT_UDP_TIMEOUT.as_secs().to_string();
            for name in ["nf_conntrack_udp_timeout", "nf_conntrack_udp_timeout_stream"] {
                fs::write(folder.join("netfilter").join(name), &timeout)?;
            }
            Ok(())
        })?;
        Ok(link)
    }

    /// Adds a link behind this one, which maps its own address to that link, as a hosting provider does. It
    /// does not hairpin: the inner link cannot reach itself at the public address.
    pub(super) fn plug_mapped(&self, number: u8) -> Result<Self> {
        let mut link = self.plug_behind(number, 1500)?;
        let table = format!(
            "table ip provider {{ chain in {{ type nat hook prerouting priority -100; iifname eth0 dnat to {}; }}; }}",
            link.address()
        );
        crate::run_with_input(self.netns.command("nft").args(["-f", "-"]), table.as_bytes())?.succeeds()?;
        link.public = Some(self.address());
        Ok(link)
    }

    fn connect(switch: &Netns, gateway: Ipv4Addr, number: u8) -> Result<Self> {
        let netns = Netns::create()?;
        switch.connect(&port(number), &netns, "eth0")?;
        // Ping is allowed for all groups, as distributions do; a new namespace allows no group.
        netns.inside(|| fs::write("/proc/sys/net/ipv4/ping_group_range", "0 2147483647"))?;
        let [a, b, c, _] = gateway.octets();
        let link = Self {
            switch: switch.clone(),
            gateway,
            netns,
            number,
            address: Mutex::new(Ipv4Addr::new(a, b, c, 10 + number)),
            public: None,
        };
        link.configure()?;
        Ok(link)
    }

    /// Returns the link's number in its network, from 1.
    pub fn number(&self) -> u8 {
        self.number
    }

    /// Its network namespace.
    pub fn netns(&self) -> &Netns {
        &self.netns
    }

    /// Returns the link's current address.
    pub fn address(&self) -> Ipv4Addr {
        *locked(&self.address)
    }

    /// Returns the address at which the other hosts reach the link: its own, unless a provider maps one to
    /// it.
    pub fn public_address(&self) -> Ipv4Addr {
        self.public.unwrap_or_else(|| self.address())
    }

    fn configure(&self) -> Result<()> {
        self.netns
            .ip(&format!("address add {}/24 dev eth0", self.address()))?;
        self.netns
            .ip(&format!("route add default via {}", self.gateway))?;
        Ok(())
    }

    /// Replaces the link's address, as DHCP may.
    ///
    /// # Errors
    /// Those of `ip`.
    pub fn change_address(&self, address: Ipv4Addr) -> Result<()> {
        self.netns.ip("address flush dev eth0 scope global")?;
        *locked(&self.address) = address;
        self.configure()
    }

    /// Makes the link's router forget all mappings. Packets of old connections get no reset, and new mappings
    /// get other ports.
    ///
    /// # Errors
    /// Fails if `nft` or `ip` does, or if the link is not behind a router.
    pub fn lose_nat_mappings(&self) -> Result<()> {
        anyhow::ensure!(self.gateway == ROUTER, "it is not behind a router");
        let table = "table ip forgetful {
            chain in { type filter hook input priority 0; iifname eth0 drop; }
            chain through { type filter hook forward priority 0; ct state invalid drop; }
            chain out { type nat hook postrouting priority 99; oifname eth0 masquerade random; }
        }";
        let router = &self.switch;
        crate::run_with_input(router.command("nft").args(["-f", "-"]), table.as_bytes())?.succeeds()?;
        router.inside(|| fs::write("/proc/sys/net/netfilter/nf_conntrack_tcp_loose", "0"))?;
        // The kernel drops the masqueraded flows of an interface that goes down.
        router.ip("link set eth0 down")?;
        router.ip("link set eth0 up")?;
        router.ip(&format!("route replace default via {}", Lan::GATEWAY))?;
        Ok(())
    }

    /// Limits the bandwidth of incoming traffic.
    ///
    /// # Errors
    /// Those of `tc`.
    pub fn slow_down(&self, megabits_per_second: u32) -> Result<()> {
        let port = port(self.number);
        let words = format!(
            "qdisc replace dev {port} root tbf rate {megabits_per_second}mbit burst 64k latency 50ms"
        );
        crate::run(self.switch.command("tc").args(words.split_whitespace()))?.succeeds()?;
        Ok(())
    }

    /// Drops all packets between this link and `other`.
    ///
    /// # Errors
    /// Those of `nft`.
    pub fn part_from(&self, other: &Self) -> Result<()> {
        self.drop_between(other, Direction::Both)
    }

    /// Drops the packets in one direction, or both, between this link and `other`.
    ///
    /// # Errors
    /// Those of `nft`.
    pub fn drop_between(&self, other: &Self, direction: Direction) -> Result<()> {
        let address = other.address();
        let incoming = (direction != Direction::Out).then(|| format!("ip saddr {address}"));
        let outgoing = (direction != Direction::In).then(|| format!("ip daddr {address}"));
        self.drop_packets(incoming.as_deref(), outgoing.as_deref())
    }

    /// Drops UDP from and to the link's network.
    ///
    /// # Errors
    /// Those of `nft`.
    pub fn block_udp(&self) -> Result<()> {
        self.drop_packets(
            Some("iifname eth0 meta l4proto udp"),
            Some("oifname eth0 meta l4proto udp"),
        )
    }

    /// Drops incoming TCP to one of the link's ports.
    ///
    /// # Errors
    /// Those of `nft`.
    pub fn block_tcp(&self, port: u16) -> Result<()> {
        self.drop_packets(Some(&format!("iifname eth0 tcp dport {port}")), None)
    }

    /// Drops a random percentage of the packets from and to the link's network.
    ///
    /// # Errors
    /// Those of `nft`.
    pub fn lose_packets(&self, percent: u32) -> Result<()> {
        let chance = format!("numgen random mod 100 < {percent}");
        self.drop_packets(
            Some(&format!("iifname eth0 {chance}")),
            Some(&format!("oifname eth0 {chance}")),
        )
    }

    /// Adds drop rules to the existing ones.
    fn drop_packets(&self, incoming: Option<&str>, outgoing: Option<&str>) -> Result<()> {
        let rule = |which: Option<&str>| which.map(|which| format!("{which} drop;")).unwrap_or_default();
        let table = format!(
            "table ip {TABLE} {{
               chain in {{ type filter hook input priority -400; {} }}
               chain out {{ type filter hook output priority -400; {} }}
             }}",
            rule(incoming),
            rule(outgoing)
        );
        crate::run_with_input(self.netns.command("nft").args(["-f", "-"]), table.as_bytes())?.succeeds()?;
        Ok(())
    }

    /// Removes all drop rules.
    ///
    /// # Errors
    /// Those of `nft`.
    pub fn rejoin(&self) -> Result<()> {
        // Only an existing table can be deleted, and adding one is idempotent.
        let script = format!("add table ip {TABLE}\ndelete table ip {TABLE}\n");
        crate::run_with_input(self.netns.command("nft").args(["-f", "-"]), script.as_bytes())?.succeeds()?;
        Ok(())
    }
}

/// Returns the name of the veth peer of the link with this number.
fn port(number: u8) -> String {
    format!("port{number}")
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
