//! Egress by the kernel, for root: a veth pair between node and host namespace, masqueraded on both sides.
//!
//! Masqueraded twice, so that it needs no route of the host to pod addresses, which could clash with one of its own, and everything
//! of ours in the host namespace is one interface, one nftables table and the forwarding switch. Where there are such routes
//! (`host`), they are for the host's own processes: the table blocks packets that the host forwards.

use std::{
    fs,
    net::{IpAddr, Ipv4Addr},
    os::fd::{AsFd, OwnedFd},
    path::Path,
    sync::Arc,
};

use ipnet::Ipv4Net;
use netlink_packet_route::address::AddressScope;
use skiff_netns_proxy::netns::Namespace;
use tracing::warn;

use super::{TABLE, table};
use crate::{
    Config, Error,
    link::{self, Route},
    nftables::{self, BaseChain, Chain, Family, Hook, Rule, Table},
    syn::Groups,
};

/// The node namespace's end of the pair.
pub(super) const UPLINK: &str = "uplink";
const FORWARDING: &str = "/proc/sys/net/ipv4/ip_forward";
/// The name prefix of all networks' host interfaces.
const PREFIX: &str = "skiff-";
/// Alias of a host interface: the last such interface to be removed turns forwarding off again. It is stored there because it must
/// live exactly as long, whatever happens to the agent and its directory.
const WAS_OFF: &str = "forwarding was off";
/// Replaces that alias once another program, such as Docker, may rely on forwarding.
const IS_SHARED: &str = "forwarding is shared";

/// Whether an interface or nftables table of the host is that of a node network.
pub(crate) fn is_own_name(name: &str) -> bool {
    name.starts_with(PREFIX)
}

/// Names and addresses of one node network on this host: several may run side by side.
#[derive(Clone, Debug)]
pub(super) struct Names {
    /// The host's end of the pair, and the table in the host namespace.
    pub host: String,
    pub host_address: Ipv4Addr,
    pub node_address: Ipv4Addr,
}

impl Names {
    /// Derives them from the directory, which no two networks share.
    pub fn of(dir: &Path) -> Self {
        // FNV-1a: the same in every build, unlike the standard library's hasher.
        let hash = dir
            .as_os_str()
            .as_encoded_bytes()
            .iter()
            .fold(0x811c_9dc5_u32, |hash, byte| {
                (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193)
            });
        let number = hash & 0x0fff;
        // Four addresses each of 169.254.64.0/18: link-local, and away from the pods' gateway.
        let base = u32::from(Ipv4Addr::new(169, 254, 64, 0)) + number * 4;
        Self {
            host: format!("{PREFIX}{number:03x}"),
            host_address: Ipv4Addr::from(base + 1),
            node_address: Ipv4Addr::from(base + 2),
        }
    }

    /// Creates the veth pair, or adopts an earlier agent's.
    pub async fn connect(&self, node: &Namespace, host: &Namespace) -> Result<(), Error> {
        let at = |operation: &'static str| move |source| Error::new(operation, source);
        let uplink = node
            .run(|| link::find(UPLINK))
            .await
            .and_then(|found| found)
            .map_err(at("find the uplink interface"))?;
        let into: OwnedFd = node
            .as_fd()
            .try_clone_to_owned()
            .map_err(at("keep the node namespace"))?;
        let name = self.host.clone();
        let connected = host.run(move || -> Result<(), Error> {
            let known = link::find(&name).map_err(at("find the host's interface"))?;
            let paired = match (&uplink, &known) {
                (Some(inside), Some(outside)) => {
                    inside.peer == Some(outside.index) && outside.peer == Some(inside.index)
                }
                _ => false,
            };
            if !paired {
                link::delete(&name)?;
                link::ensure(&[link::add_veth(&name, UPLINK, into.as_fd())])?;
            }
            Ok(())
        });
        connected.await.map_err(at("enter the host namespace"))?
    }

    /// Removes the pair, and with it all addresses and routes by it. Idempotent.
    pub async fn disconnect(self, host: &Namespace) -> Result<(), Error> {
        let deleted = host.run(move || link::delete(&self.host)).await;
        Ok(deleted.map_err(|source| Error::new("enter the host namespace", source))??)
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Masquerade {
    names: Names,
}

impl Masquerade {
    /// Returns the masquerading of a network, whether it is set up or not.
    pub fn of(config: &Config) -> Self {
        Self {
            names: Names::of(&config.dir),
        }
    }

    /// Sets it up, or takes over what an earlier agent set up. A failure leaves nothing behind.
    pub async fn start(
        config: &Config,
        node: &Arc<Namespace>,
        host: &Arc<Namespace>,
        hold: Option<Groups>,
    ) -> Result<Self, Error> {
        let masquerade = Self::of(config);
        match masquerade.set_up(node, host, hold).await {
            Ok(()) => Ok(masquerade),
            Err(error) => {
                // Report the first failure.
                let _ = masquerade.stop(node, host).await;
                Err(error)
            }
        }
    }

    async fn set_up(
        &self,
        node: &Arc<Namespace>,
        host: &Arc<Namespace>,
        hold: Option<Groups>,
    ) -> Result<(), Error> {
        let at = |operation: &'static str| move |source| Error::new(operation, source);
        self.names.connect(node, host).await?;
        let ours = self.clone();
        host.run(move || -> Result<(), Error> {
            let names = &ours.names;
            let index = link::index_of(&names.host)?;
            link::ensure(&[link::add_address(
                index,
                names.host_address.into(),
                30,
                AddressScope::Link,
            )])?;
            forward(index)?;
            ours.write_rules()
        })
        .await
        .map_err(at("enter the host namespace"))??;

        let names = self.names.clone();
        node.run(move || route_outbound(UPLINK, &names, hold))
            .await
            .map_err(at("enter the node namespace"))??;
        Ok(link::wait_until_running(host, &self.names.host).await?)
    }

    /// Writes our table in the calling thread's namespace, the host's.
    pub(super) fn write_rules(&self) -> Result<(), Error> {
        let names = &self.names;
        let ours = Rule::new().from(IpAddr::V4(names.node_address)).masquerade();
        let inwards = || Rule::new().out_by(&names.host);
        let forward = vec![inwards().answers().accept(), inwards().drop()];
        Ok(nftables::replace(&[Table {
            name: &names.host,
            family: Family::V4,
            sets: Vec::new(),
            chains: vec![
                Chain::at(Hook::SourceNat, "postrouting", vec![ours]),
                Chain::at(Hook::Forward, "forward", forward),
            ],
        }])?)
    }

    /// Whether both chains of [`Self::write_rules`] are there with rules.
    pub(super) fn is_among(&self, chains: &[BaseChain]) -> bool {
        let ours = |chain: &&BaseChain| chain.table == self.names.host && chain.has_rules;
        chains.iter().filter(ours).count() >= 2
    }

    /// Gives up turning forwarding off at the end.
    pub(super) async fn leave_forwarding_on(&self, host: &Namespace) {
        let name = self.names.host.clone();
        let noted = host.run(move || match link::find(&name) {
            Ok(Some(interface)) => link::ensure(&[link::set_alias(interface.index, IS_SHARED)]),
            _ => Ok(()),
        });
        if let Ok(Err(error)) = noted.await {
            warn!(%error, "forwarding will be turned off when this node is removed");
        }
    }

    /// Removes everything of ours from both namespaces. Idempotent.
    pub async fn stop(self, node: &Namespace, host: &Namespace) -> Result<(), Error> {
        let name = self.names.host;
        let outside = host.run(move || -> Result<(), Error> {
            let noted =
                link::find(&name).map_err(|source| Error::new("find the host's interface", source))?;
            let was_off = noted.is_some_and(|interface| interface.alias.as_deref() == Some(WAS_OFF));
            let interface = link::delete(&name);
            let table = nftables::remove(&name, Family::V4);
            if was_off && others()?.is_empty() {
                switch_forwarding("0")?;
            }
            Ok(interface.and(table)?)
        });
        let outside = outside
            .await
            .map_err(|source| Error::new("enter the host namespace", source))?;
        let inside = node.run(|| nftables::remove(TABLE, Family::V4)).await;
        let inside = inside.map_err(|source| Error::new("enter the node namespace", source))?;
        outside.and(inside.map_err(Error::from))
    }
}

/// Routes and masquerades external traffic from the calling thread's namespace, the node's, through an interface there.
pub(super) fn route_outbound(interface: &str, names: &Names, hold: Option<Groups>) -> Result<(), Error> {
    let index = link::index_of(interface)?;
    let default = Route {
        device: Some(index),
        via: Some(names.host_address.into()),
        source: Some(names.node_address.into()),
        ..Route::new(Ipv4Net::default())
    };
    link::ensure(&[
        link::set_up(index),
        // Universe scope: masquerading uses no other.
        link::add_address(index, names.node_address.into(), 30, AddressScope::Universe),
        default.request(),
    ])?;
    let ours = Rule::new().out_by(interface).masquerade();
    let postrouting = Chain::at(Hook::SourceNat, "postrouting", vec![ours]);
    Ok(nftables::replace(&[table(Family::V4, postrouting, hold)])?)
}

/// The host interfaces of all networks on this host.
fn others() -> Result<Vec<link::Interface>, Error> {
    let mut all = link::list().map_err(|source| Error::new("list interfaces", source))?;
    all.retain(|interface| is_own_name(&interface.name));
    Ok(all)
}

/// Turns forwarding on in the calling thread's namespace. Sets the alias of our interface `index` if this call, or another network
/// earlier, turned it on.
fn forward(index: u32) -> Result<(), Error> {
    let off = !is_forwarding()?;
    let noted = |interface: &link::Interface| interface.alias.as_deref() == Some(WAS_OFF);
    if off || others()?.iter().any(noted) {
        // The alias comes first: without it, forwarding would stay on forever.
        link::ensure(&[link::set_alias(index, WAS_OFF)])?;
    }
    if off { switch_forwarding("1") } else { Ok(()) }
}

/// Whether the calling thread's namespace forwards IPv4.
pub(super) fn is_forwarding() -> Result<bool, Error> {
    let value = fs::read_to_string(FORWARDING);
    Ok(value
        .map_err(|source| Error::new("read the host's ip_forward", source))?
        .trim()
        == "1")
}

fn switch_forwarding(value: &str) -> Result<(), Error> {
    fs::write(FORWARDING, value).map_err(|source| Error::new("switch the host's ip_forward", source))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_fit_an_interface_and_addresses_are_hosts_of_one_small_network() {
        for dir in ["/run/skiff/network", "/run/user/1000/skiff/network", ""] {
            let names = Names::of(Path::new(dir));
            assert!(names.host.len() <= 15, "{names:?}");
            let range = Ipv4Net::new(names.host_address, 30).unwrap().trunc();
            assert!(
                range.hosts().eq([names.host_address, names.node_address]),
                "{names:?}"
            );
            assert_eq!(names.host_address.octets()[..2], [169, 254]);
        }
    }
}
