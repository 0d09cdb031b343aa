//! Egress from the cluster: through sockets of the host (works for any user), masqueraded by the kernel
//! (root), or by the program pasta where the kernel allows neither.
//!
//! ```text
//! sockets:    pod ─veth─► node namespace, where all else is local: nftables TPROXY ─► our socket ═ bytes ═ host socket ─► world
//! masquerade: pod ─veth─► node namespace ─uplink─► host namespace: masquerade ─► world
//! pasta:      pod ─veth─► node namespace: masquerade ─pasta─► process pasta ═ bytes ═ host socket ─► world
//! ```
//!
//! And the other way round, from the host's own processes to pods and services: `host`. From other
//! machines to an address that the host lacks: `arrivals`.

mod arrivals;
mod firewall;
pub(crate) mod host;
mod icmp;
mod ipv6;
mod machine;
mod masquerade;
mod pasta;
mod tcp;
mod udp;
mod uplink;

use std::{
    collections::HashMap,
    fmt, io,
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
};

use ipnet::{IpNet, Ipv4Net};
use netlink_packet_route::route::RouteType;
use skiff_netns_proxy::{Predialer, netns::Namespace, source::set_transparent, succession::Task};
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;
use tracing::warn;

use self::machine::Machine;
use crate::{
    Config, DualRange, Error, GATEWAY,
    added_ranges::AddedRanges,
    kept_clients,
    link::{self, LOOPBACK, Route},
    nftables::{self, Chain, Family, Hook, Rule, Table},
    policy, run_in,
    syn::Groups,
};

pub use arrivals::HostForward;
pub use firewall::Obstacle;
pub use machine::{MachineAccess, MachineRoute, OFFLINE_ADDRESS};
pub(crate) use tcp::{Outbound, metrics};
pub(crate) use uplink::is_own_name;

const TABLE: &str = "skiff";

/// An egress mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Through sockets of the host, by the agent.
    Sockets,
    /// Masqueraded by the kernel; needs root.
    Masquerade,
    /// By the program pasta.
    Pasta,
}

impl fmt::Display for Mode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Sockets => "sockets of the agent",
            Self::Masquerade => "masquerading in the kernel",
            Self::Pasta => "pasta",
        })
    }
}

/// How IPv4 leaves the cluster now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// The mode in use.
    pub mode: Mode,
    /// With masquerading, the obstacle that may block it; with another mode, the reason that mode was chosen.
    pub obstacle: Option<Obstacle>,
}

/// The running egress, which stops forwarding when dropped.
pub(crate) struct Egress {
    ipv4: Ipv4Egress,
    pub status: watch::Receiver<Status>,
    /// Watches the host's firewall if `ipv4` is masquerading.
    watcher: Option<AbortOnDropHandle<()>>,
    /// The cluster's address families.
    families: &'static [Family],
    /// The names of the veth pair through which the host reaches the cluster. `None` when rootless.
    host_link: Option<uplink::Names>,
    /// The source address that the host sees of masqueraded pods.
    pub uplink_address: IpAddr,
    relay: Relay,
    _tasks: Vec<Task>,
}

/// The resources of the IPv4 egress mode in use.
enum Ipv4Egress {
    Sockets { _tasks: Vec<Task> },
    Masquerade(masquerade::Masquerade),
    Pasta(pasta::Pasta),
}

impl Egress {
    /// Starts the mode that `config` asks for, else the first that works: masquerading as root, sockets where
    /// the kernel or the host's firewall prevents that, pasta where the kernel cannot hand us packets. IPv6
    /// always uses sockets: forwarding it would stop the host from accepting routes from its routers.
    pub async fn start(
        config: &Config,
        added: &AddedRanges,
        node: &Arc<Namespace>,
        host: &Arc<Namespace>,
        rules: &policy::Shared,
        hold: Option<Groups>,
        proxy: watch::Receiver<Option<Predialer>>,
    ) -> Result<Self, Error> {
        let machine = Machine {
            access: Arc::new(config.machine.clone()),
            node: Arc::clone(node),
            host: Arc::clone(host),
            proxy,
        };
        let inside = InternalRanges {
            ranges: config.ranges(),
            added: added.clone(),
        };
        let relay = Relay {
            node: Arc::clone(node),
            host: Arc::clone(host),
            inside: inside.clone(),
            installed: Arc::default(),
            rules: Arc::clone(rules),
            outbound: Arc::new(Outbound::new(
                machine.clone(),
                inside,
                rules,
                config.families().len(),
            )),
            machine,
            hold,
        };
        if !config.rootless {
            uplink::Names::claim(&config.dir, node, host).await?;
        }
        let (ipv4, obstacle) = Ipv4Egress::start(config, &relay).await?;
        let (sender, status) = watch::channel(Status {
            mode: ipv4.mode(),
            obstacle,
        });
        let watcher = match &ipv4 {
            Ipv4Egress::Masquerade(masquerade) => {
                let watching =
                    firewall::watch(masquerade.clone(), relay.clone(), config.egress.is_none(), sender);
                Some(AbortOnDropHandle::new(tokio::spawn(watching)))
            }
            _ => None,
        };
        let families = config.families();
        let tasks = if families.contains(&Family::V6) {
            ipv6::start(&relay).await?
        } else {
            Vec::new()
        };
        let names = uplink::Names::read(&config.dir)?;
        let uplink_address = names.node_address.into();
        let host_link = (!config.rootless).then_some(names);
        if let Some(names) = &host_link
            && let Err(error) = host::grant_access(config, names, node, host).await
        {
            warn!(
                error = skiff_support::chain(&error),
                "the host's own processes do not reach all pods and services"
            );
        }
        Ok(Self {
            ipv4,
            status,
            watcher,
            families,
            host_link,
            uplink_address,
            relay,
            _tasks: tasks,
        })
    }

    /// Follows a change of a list of added ranges: `wanted` are all of it, `gone` those that were removed.
    pub async fn update_ranges(
        &self,
        config: &Config,
        wanted: Vec<IpNet>,
        gone: Vec<IpNet>,
    ) -> Result<(), Error> {
        for (family, (prerouting, delivery)) in &*self.relay.installed.lock().await {
            self.relay.install(*family, prerouting, *delivery).await?;
        }
        if let Some(names) = &self.host_link
            && let Err(error) = host::update_ranges(config, names, &self.relay.host, wanted, gone).await
        {
            warn!(
                error = skiff_support::chain(&error),
                "the host's own processes do not reach the added ranges"
            );
        }
        Ok(())
    }

    /// The TCP half of egress by sockets.
    pub fn outbound(&self) -> Arc<Outbound> {
        Arc::clone(&self.relay.outbound)
    }

    /// Removes the egress state from both namespaces.
    pub async fn stop(self, node: &Namespace, host: &Namespace) -> Result<(), Error> {
        if let Some(watcher) = self.watcher {
            // It must not restore what is removed below.
            watcher.abort();
            let _ = watcher.await;
        }
        let mut outcome = match self.ipv4 {
            Ipv4Egress::Sockets { .. } => forget(node, Family::V4).await,
            Ipv4Egress::Masquerade(masquerade) => masquerade.stop(node, host).await,
            Ipv4Egress::Pasta(pasta) => pasta.stop(node).await,
        };
        if self.families.contains(&Family::V6) {
            outcome = outcome.and(forget(node, Family::V6).await);
        }
        if let Some(names) = self.host_link {
            outcome = outcome.and(arrivals::replace(host, &names, Vec::new()).await);
            let table = names.host.clone();
            outcome = outcome.and(names.disconnect(host).await);
            if self.families.contains(&Family::V6) {
                let removed = run_in(host, move || nftables::remove(&table, Family::V6));
                outcome = outcome.and(removed.await);
            }
        }
        outcome
    }
}

/// Builds the egress table of a family from the chain of the mode in use and the chains that hold SYNs.
fn table(family: Family, chain: Chain, hold: Option<Groups>) -> Table<'static> {
    let holding = hold.into_iter().flat_map(|groups| groups.input_chains(family));
    Table::new(TABLE, family, holding.chain([chain]).collect())
}

/// Removes the rules of a family.
async fn forget(node: &Namespace, family: Family) -> Result<(), Error> {
    run_in(node, move || nftables::remove(TABLE, family)).await
}

impl Ipv4Egress {
    fn mode(&self) -> Mode {
        match self {
            Self::Sockets { .. } => Mode::Sockets,
            Self::Masquerade(_) => Mode::Masquerade,
            Self::Pasta(_) => Mode::Pasta,
        }
    }

    async fn start(config: &Config, relay: &Relay) -> Result<(Self, Option<Obstacle>), Error> {
        let node = &relay.node;
        let host = &relay.host;
        let mut obstacle = None;
        if !config.rootless && config.egress.is_none_or(|mode| mode == Mode::Masquerade) {
            // A kernel that cannot list chains cannot masquerade either, and says so below.
            obstacle = host.run(firewall::find).await.ok().and_then(Result::ok).flatten();
        }
        let modes: &[Mode] = match (&config.egress, config.rootless) {
            (Some(mode), _) => &[*mode],
            (None, false) if config.machine.is_used() => &[Mode::Sockets, Mode::Masquerade, Mode::Pasta],
            (None, false) if obstacle.is_some() => {
                masquerade::Masquerade::new(config)?
                    .leave_forwarding_on(host)
                    .await;
                &[Mode::Sockets, Mode::Pasta, Mode::Masquerade]
            }
            (None, false) => &[Mode::Masquerade, Mode::Sockets, Mode::Pasta],
            (None, true) => &[Mode::Sockets, Mode::Pasta],
        };
        let mut first = None;
        for mode in modes {
            let remains = Self::clear(config, *mode, node, host).await;
            let started = match remains.and(Ok(*mode)) {
                Ok(Mode::Masquerade) => masquerade::Masquerade::start(config, node, host, relay.hold)
                    .await
                    .map(Self::Masquerade),
                Ok(Mode::Sockets) => relay.start().await.map(|_tasks| Self::Sockets { _tasks }),
                Ok(Mode::Pasta) => pasta::Pasta::start(config, node, host, relay.hold)
                    .await
                    .map(Self::Pasta),
                Err(error) => Err(error),
            };
            match started {
                Ok(egress) => {
                    if *mode != Mode::Sockets && !config.machine.loopback_ports.is_empty() {
                        warn!("pods cannot reach the chosen ports of the host's loopback through {mode}");
                    }
                    return Ok((egress, obstacle));
                }
                Err(error) => {
                    warn!(
                        error = skiff_support::chain(&error),
                        "failed to set up egress through {mode}"
                    );
                    first.get_or_insert(error);
                }
            }
        }
        Err(first.unwrap_or_else(|| Error::new("egress", io::ErrorKind::Unsupported.into())))
    }

    /// Removes the leftovers of an earlier agent that used another mode.
    async fn clear(config: &Config, mode: Mode, node: &Namespace, host: &Namespace) -> Result<(), Error> {
        if mode != Mode::Sockets {
            run_in(node, || link::remove_route(&delivered(Family::V4))).await?;
        }
        if mode != Mode::Pasta {
            pasta::remove_interface(node).await?;
        }
        if mode != Mode::Masquerade && !config.rootless {
            // The node's table stays until it is replaced: without it, pods' connections would be refused.
            masquerade::Masquerade::new(config)?.remove_from(host).await?;
        }
        Ok(())
    }
}

/// The last arguments of [`Relay::hand_over`], to install them again when the added ranges change.
type InstalledRules = HashMap<Family, (Vec<Rule>, Delivery)>;

/// The settings and shared state of egress through sockets.
#[derive(Clone)]
struct Relay {
    node: Arc<Namespace>,
    host: Arc<Namespace>,
    inside: InternalRanges,
    installed: Arc<tokio::sync::Mutex<InstalledRules>>,
    rules: policy::Shared,
    outbound: Arc<Outbound>,
    machine: Machine,
    /// `None` if the kernel cannot hold SYNs.
    hold: Option<Groups>,
}

/// The listeners for outbound packets in the node namespace.
#[derive(Clone, Copy)]
struct Listeners {
    /// Ports of our listeners.
    tcp: u16,
    udp: u16,
    /// Whether echo requests are forwarded.
    echo: bool,
}

impl Relay {
    /// Opens the listeners for a family's outbound traffic.
    async fn listen(&self, family: Family) -> Result<(Listeners, Vec<Task>), Error> {
        let (tcp_port, tcp) = tcp::start(family, self)
            .await
            .map_err(Error::during("listen for outbound TCP connections"))?;
        let (udp_port, udp) = udp::start(family, self)
            .await
            .map_err(Error::during("listen for outbound UDP datagrams"))?;
        let echo = icmp::start(family, self).await.inspect_err(|error| {
            // Everything but ping works without it.
            warn!(
                error = skiff_support::chain(error),
                "pods cannot ping external hosts"
            );
        });
        let listeners = Listeners {
            tcp: tcp_port,
            udp: udp_port,
            echo: echo.is_ok(),
        };
        Ok((listeners, [tcp, udp].into_iter().chain(echo).collect()))
    }

    /// Applies `prerouting` to a family's outbound traffic, and remembers the arguments for the next change
    /// of the added ranges.
    async fn hand_over(
        &self,
        family: Family,
        prerouting: Vec<Rule>,
        delivery: Delivery,
    ) -> Result<(), Error> {
        let mut installed = self.installed.lock().await;
        self.install(family, &prerouting, delivery).await?;
        installed.insert(family, (prerouting, delivery));
        Ok(())
    }

    /// The cluster's own traffic passes before `prerouting` sees it.
    async fn install(&self, family: Family, prerouting: &[Rule], delivery: Delivery) -> Result<(), Error> {
        let prerouting = self
            .inside
            .pass(family)
            .chain([kept_clients::pass_replies()])
            .chain(prerouting.iter().cloned())
            .collect();
        let table = table(
            family,
            Chain::at(Hook::Prerouting, "prerouting", prerouting),
            self.hold,
        );
        run_in(&self.node, move || hand_over(table, delivery)).await
    }

    /// IPv4.
    async fn start(&self) -> Result<Vec<Task>, Error> {
        let (listeners, tasks) = self.listen(Family::V4).await?;
        self.hand_over(Family::V4, forwarding_rules(listeners), Delivery::Local)
            .await?;
        Ok(tasks)
    }
}

/// Returns the route that makes all otherwise unrouted addresses local to the node namespace. A routing rule
/// for marked packets, as is usual with TPROXY, would make the kernel evaluate the rules for every packet.
fn delivered(family: Family) -> Route {
    Route {
        kind: RouteType::Local,
        device: Some(LOOPBACK),
        ..Route::new(family.everything())
    }
}

fn hand_over(table: Table<'_>, delivery: Delivery) -> Result<(), Error> {
    let family = table.family;
    nftables::replace(&[table])?;
    match delivery {
        Delivery::Local => link::ensure(&[delivered(family).request()]),
        Delivery::Unrouted => link::remove_route(&delivered(family)),
    }
}

/// The routing of a family's outbound packets in the node namespace.
#[derive(Clone, Copy)]
enum Delivery {
    /// The packets are delivered locally, where our listeners get them.
    Local,
    /// The packets have no route.
    Unrouted,
}

/// Addresses that never leave the node by egress.
#[derive(Clone, Debug)]
struct InternalRanges {
    ranges: [DualRange; 3],
    added: AddedRanges,
}

impl InternalRanges {
    /// Whether a pod may reach `address` through a socket of the host. The host's loopback in particular is
    /// not what a pod meant, and a connect to 0.0.0.0 would go there.
    fn may_leave(&self, address: IpAddr) -> bool {
        // An IPv4-mapped address counts as IPv4.
        let address = address.to_canonical();
        let stays = match address {
            IpAddr::V4(v4) => v4.is_broadcast() || v4.octets()[0] == 0 || v4 == GATEWAY,
            IpAddr::V6(v6) => v6.is_unicast_link_local(),
        };
        !(stays
            || address.is_loopback()
            || address.is_unspecified()
            || address.is_multicast()
            || self.added.contains(address)
            || self.ranges.iter().any(|range| range.contains(address)))
    }

    /// Lets the cluster's own traffic of a family pass.
    fn pass(&self, family: Family) -> impl Iterator<Item = Rule> {
        let ranges = self
            .ranges
            .into_iter()
            .flat_map(DualRange::all)
            .chain(self.added.networks());
        ranges
            .filter(move |range| Family::from_ip(range.addr()) == family)
            .map(|range| Rule::new().to(range.trunc()).accept())
    }
}

/// Returns the rules that send outbound traffic to our sockets, or drop it.
fn forwarding_rules(listeners: Listeners) -> Vec<Rule> {
    let none = Ipv4Net::new_assert(Ipv4Addr::UNSPECIFIED, 8);
    let local = Ipv4Net::new_assert(Ipv4Addr::LOCALHOST, 8);
    let multicast = Ipv4Net::new_assert(Ipv4Addr::new(224, 0, 0, 0), 4);
    let broadcast = Ipv4Net::from(Ipv4Addr::BROADCAST);
    let mut rules = vec![Rule::new().to(IpAddr::V4(GATEWAY)).accept()];
    rules.extend([none, local, multicast, broadcast].map(|range| Rule::new().to(range).drop()));
    rules.extend(to_sockets(Family::V4, listeners));
    rules
}

/// Returns the rules that send a family's outbound traffic to our sockets.
fn to_sockets(family: Family, listeners: Listeners) -> [Rule; 3] {
    let to = |protocol: libc::c_int, port| {
        Rule::new()
            .protocol(protocol as u8)
            .tproxy(family.loopback(), port)
            .accept()
    };
    [
        to(libc::IPPROTO_TCP, listeners.tcp),
        to(libc::IPPROTO_UDP, listeners.udp),
        if listeners.echo {
            icmp::log_requests(family)
        } else {
            icmp::requests(family).drop()
        },
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hosts_loopback_and_the_clusters_own_addresses_are_not_reached_by_egress() {
        let ranges = [
            "10.42.0.0/16,fd00:42::/56",
            "10.42.3.0/24,fd00:42:0:3::/64",
            "10.43.0.0/16,fd00:43::/112",
        ];
        let ranges = ranges.map(|range| range.parse().unwrap());
        let inside = InternalRanges {
            ranges,
            added: AddedRanges::default(),
        };
        for address in [
            "127.0.0.1",
            "127.8.9.1",
            "0.0.0.0",
            "0.0.0.1",
            "10.42.1.1",
            "10.43.0.1",
            "169.254.1.1",
            "fd00:42:0:7::1",
            "fd00:43::1",
            "::",
            "fe80::1",
            "ff02::1",
            "::ffff:10.42.1.1",
        ] {
            assert!(!inside.may_leave(address.parse().unwrap()), "{address}");
        }
        for address in ["::1", "::ffff:127.0.0.1", "224.0.0.1", "255.255.255.255"] {
            assert!(!inside.may_leave(address.parse().unwrap()), "{address}");
        }
        for address in [
            "1.1.1.1",
            "192.168.1.1",
            "10.44.0.1",
            "169.254.169.254",
            "2001:db8::1",
            "fd00:44::1",
        ] {
            assert!(inside.may_leave(address.parse().unwrap()), "{address}");
        }
    }
}
