//! Egress by the kernel, for root: a veth pair between node and host namespace, masqueraded on both sides.
//!
//! Masquerading twice avoids host routes to pod addresses, which could clash with the host's own routes. It
//! also limits our state in the host namespace to one interface, one nftables table and the forwarding
//! switch. The routes that the `host` module adds serve only the host's own processes: the table blocks
//! packets that the host forwards.

use std::{fs, net::IpAddr, sync::Arc};

use ipnet::Ipv4Net;
use netlink_packet_route::address::AddressScope;
use skiff_netns_proxy::netns::Namespace;
use tracing::warn;

use super::{
    table,
    uplink::{Names, UPLINK, is_own_name},
};
use crate::{
    Config, Error,
    link::{self, Route},
    nftables::{self, BaseChain, Chain, Family, Hook, Rule, Table},
    run_in,
    syn::Groups,
};

const FORWARDING: &str = "/proc/sys/net/ipv4/ip_forward";
/// The alias that marks our host interfaces while forwarding is on only because one of our networks turned it
/// on. Removing the last such interface turns forwarding off again. An alias lives as long as its interface,
/// whatever happens to the agent and its directory.
const WAS_OFF: &str = "forwarding was off";
/// The alias that replaces [`WAS_OFF`] once another program, such as Docker, may rely on forwarding.
const IS_SHARED: &str = "forwarding is shared";

#[derive(Clone, Debug)]
pub(crate) struct Masquerade {
    names: Names,
}

impl Masquerade {
    /// Returns the masquerading of a network, whether it is set up or not.
    pub fn new(config: &Config) -> Result<Self, Error> {
        Ok(Self {
            names: Names::read(&config.dir)?,
        })
    }

    /// Sets it up, or takes over what an earlier agent set up. A failure leaves nothing behind.
    pub async fn start(
        config: &Config,
        node: &Arc<Namespace>,
        host: &Arc<Namespace>,
        hold: Option<Groups>,
    ) -> Result<Self, Error> {
        let masquerade = Self::new(config)?;
        match masquerade.set_up(node, host, hold).await {
            Ok(()) => Ok(masquerade),
            Err(error) => {
                // The setup's error is the one to report, so an error of the cleanup is ignored.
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
        self.names.connect(node, host).await?;
        let ours = self.clone();
        run_in(host, move || {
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
        .await?;

        let names = self.names.clone();
        run_in(node, move || route_outbound(UPLINK, &names, hold)).await?;
        link::wait_until_running(host, &self.names.host).await
    }

    /// Writes our table in the calling thread's namespace, the host's.
    pub(super) fn write_rules(&self) -> Result<(), Error> {
        let names = &self.names;
        let ours = Rule::new().from(IpAddr::V4(names.node_address)).masquerade();
        let inwards = || Rule::new().out_by(&names.host);
        let forward = vec![inwards().answers().accept(), inwards().drop()];
        nftables::replace(&[Table::new(
            &names.host,
            Family::V4,
            vec![
                Chain::at(Hook::SourceNat, "postrouting", vec![ours]),
                Chain::at(Hook::Forward, "forward", forward),
            ],
        )])
    }

    /// Whether both chains of [`Self::write_rules`] are there with rules.
    pub(super) fn has_rules_in(&self, chains: &[BaseChain]) -> bool {
        let ours = |chain: &&BaseChain| chain.table == self.names.host && chain.has_rules;
        chains.iter().filter(ours).count() >= 2
    }

    /// Gives up turning forwarding off at the end.
    pub(super) async fn leave_forwarding_on(&self, host: &Namespace) {
        let name = self.names.host.clone();
        let noted = run_in(host, move || {
            if let Some(interface) = link::find(&name).map_err(Error::during("find the host's interface"))? {
                link::ensure(&[link::set_alias(interface.index, IS_SHARED)])?;
            }
            Ok(())
        });
        if let Err(error) = noted.await {
            warn!(%error, "forwarding will be turned off when this node is removed");
        }
    }

    /// Removes everything of ours from both namespaces. Idempotent.
    pub async fn stop(self, node: &Namespace, host: &Namespace) -> Result<(), Error> {
        let outside = self.remove_from(host).await;
        outside.and(super::forget(node, Family::V4).await)
    }

    /// Removes everything of ours from the host's namespace. Idempotent.
    pub async fn remove_from(self, host: &Namespace) -> Result<(), Error> {
        let name = self.names.host;
        run_in(host, move || {
            let noted = link::find(&name).map_err(Error::during("find the host's interface"))?;
            let was_off = noted.is_some_and(|interface| interface.alias.as_deref() == Some(WAS_OFF));
            let interface = link::delete(&name);
            let table = nftables::remove(&name, Family::V4);
            if was_off && host_interfaces()?.is_empty() {
                switch_forwarding("0")?;
            }
            interface.and(table)
        })
        .await
    }
}

/// Routes and masquerades external traffic from the calling thread's namespace, the node's, through an
/// interface there.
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
        // The address has universe scope, because masquerading uses no address of another scope.
        link::add_address(index, names.node_address.into(), 30, AddressScope::Universe),
        default.request(),
    ])?;
    let ours = Rule::new().out_by(interface).masquerade();
    let postrouting = Chain::at(Hook::SourceNat, "postrouting", vec![ours]);
    nftables::replace(&[table(Family::V4, postrouting, hold)])
}

/// The host interfaces of all networks on this host.
fn host_interfaces() -> Result<Vec<link::Interface>, Error> {
    let mut all = link::list().map_err(Error::during("list interfaces"))?;
    all.retain(|interface| is_own_name(&interface.name));
    Ok(all)
}

/// Turns forwarding on in the calling thread's namespace. Sets the alias of our interface `index` if this
/// call, or another network earlier, turned it on.
fn forward(index: u32) -> Result<(), Error> {
    let off = !is_forwarding()?;
    let noted = |interface: &link::Interface| interface.alias.as_deref() == Some(WAS_OFF);
    if off || host_interfaces()?.iter().any(noted) {
        // The alias is set first: without it, forwarding would stay on forever.
        link::ensure(&[link::set_alias(index, WAS_OFF)])?;
    }
    if off { switch_forwarding("1") } else { Ok(()) }
}

/// Whether the calling thread's namespace forwards IPv4.
pub(super) fn is_forwarding() -> Result<bool, Error> {
    let value = fs::read_to_string(FORWARDING);
    Ok(value.map_err(Error::during("read the host's ip_forward"))?.trim() == "1")
}

fn switch_forwarding(value: &str) -> Result<(), Error> {
    fs::write(FORWARDING, value).map_err(Error::during("switch the host's ip_forward"))
}
