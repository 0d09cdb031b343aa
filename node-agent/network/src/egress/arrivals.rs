//! Leads the connections that arrive at a root node for an outside address to a port of the host.
//!
//! The rules translate the destination before routing. A `local` route would not do: the kernel would answer
//! ARP for the address on every node, and the host would lose the address's other ports. The host's own
//! connections are left alone, so that no rule can cut the agent off from its servers.

use std::{
    net::{IpAddr, SocketAddr},
    ops::RangeInclusive,
    sync::Arc,
};

use skiff_netns_proxy::{Protocol, netns::Namespace};

use super::uplink::Names;
use crate::{
    Error, PodNetwork,
    nftables::{self, Chain, End, Family, Hook, Rule, Set, Table},
    policy::{AddressRange, merged},
    run_in,
    translate::protocol_number,
};

/// An outside address and port whose clients the host leads to one of its own.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostForward {
    /// The transport protocol.
    pub protocol: Protocol,
    /// The address that clients connect to.
    pub from: SocketAddr,
    /// An address of the host, of the same family and not on loopback.
    pub to: SocketAddr,
    /// The clients that are let in; `None`: all. The packets of others are dropped.
    pub clients: Option<Arc<[RangeInclusive<IpAddr>]>>,
}

impl PodNetwork {
    /// Replaces the host's forwards, which outlast the agent. Established connections continue. It does
    /// nothing on a rootless node.
    ///
    /// # Errors
    /// The kernel refused the rules; the call can be repeated.
    pub async fn set_host_forwards(&self, forwards: Vec<HostForward>) -> Result<(), Error> {
        // The lock keeps the network from being destroyed meanwhile.
        let egress = self.egress.lock().await;
        match egress.as_ref().and_then(|egress| egress.host_link.as_ref()) {
            Some(names) => replace(&self.host, names, forwards).await,
            None => Ok(()),
        }
    }
}

/// Replaces the host's tables. A family without forwards has none.
pub(super) async fn replace(
    host: &Namespace,
    names: &Names,
    forwards: Vec<HostForward>,
) -> Result<(), Error> {
    let name = format!("{}-arrivals", names.host);
    run_in(host, move || {
        for family in [Family::V4, Family::V6] {
            let table = table(&name, family, &forwards);
            if table.chains.iter().any(|chain| !chain.rules.is_empty()) {
                nftables::replace(&[table])?;
                continue;
            }
            // A removal waits for an RCU grace period, even if there is nothing to remove.
            let chains =
                nftables::chain_names(family, &name).map_err(Error::during("list nftables chains"))?;
            if !chains.is_empty() {
                nftables::remove(&name, family)?;
            }
        }
        Ok(())
    })
    .await
}

fn table<'a>(name: &'a str, family: Family, forwards: &[HostForward]) -> Table<'a> {
    let mut sets: Vec<Set> = Vec::new();
    let mut rules = Vec::new();
    let mut last_clients = None;
    for forward in forwards {
        if Family::from_ip(forward.from.ip()) != family {
            continue;
        }
        let port = forward.from.port();
        let arrives = Rule::new()
            .to(forward.from.ip())
            .protocol(protocol_number(forward.protocol))
            .port_between(port, port);
        let Some(clients) = &forward.clients else {
            rules.push(arrives.translate_to(forward.to));
            continue;
        };
        // The ports of a Service follow each other, and share a set.
        if last_clients.replace(clients) != Some(clients) {
            sets.push(set(format!("clients-{}", sets.len()), family, clients));
        }
        let admitted = arrives
            .clone()
            .address_in(family, End::From, &sets[sets.len() - 1].name);
        rules.extend([admitted.translate_to(forward.to), arrives.drop()]);
    }
    Table {
        name,
        family,
        sets,
        chains: vec![Chain::at(Hook::DestinationNat, "prerouting", rules)],
    }
}

fn set(name: String, family: Family, clients: &[RangeInclusive<IpAddr>]) -> Set {
    let of_family = clients
        .iter()
        .filter(|range| Family::from_ip(*range.start()) == family);
    let ranges = of_family.map(|range| AddressRange {
        first: *range.start(),
        last: *range.end(),
    });
    let ranges = merged(ranges.collect());
    Set { name, ranges }
}
