//! Follows the address of a server that was not given one, as after a new DHCP lease, and the names of any
//! server's machine.

use std::{
    collections::VecDeque,
    net::{IpAddr, SocketAddr},
    sync::{Arc, Mutex, PoisonError},
};

use skiff_control::{FindLocalNames, member::FindNewAddress};
use skiff_node_agent::local_addresses::{self, LocalAddresses};

use crate::{host, local_server::LocalServer, paths::Paths, settings::ServerArgs};

/// How many former addresses the server may return to.
const MAX_FORMER: usize = 8;

/// Records the server's addresses for the agent and for commands on this machine.
pub struct Recorder {
    paths: Paths,
    args: ServerArgs,
    listening: SocketAddr,
    /// Locked during each write, so that the last one has every change.
    facts: Mutex<Facts>,
}

struct Facts {
    advertise: IpAddr,
    /// Whether the cluster is known to await no confirmation of a restore.
    is_confirmed: bool,
}

impl Recorder {
    /// Writes the first record.
    pub fn start(paths: &Paths, args: &ServerArgs, listening: SocketAddr, advertise: IpAddr) -> Arc<Self> {
        let recorder = Self {
            paths: paths.clone(),
            args: args.clone(),
            listening,
            facts: Mutex::new(Facts {
                advertise,
                is_confirmed: false,
            }),
        };
        recorder.record(|_| {});
        Arc::new(recorder)
    }

    /// Records that the virtual IP, if there is one, belongs to this cluster.
    pub fn confirm(&self) {
        if self.args.virtual_ip.is_some() {
            self.record(|facts| facts.is_confirmed = true);
        }
    }

    fn record(&self, change: impl FnOnce(&mut Facts)) {
        let mut facts = self.facts.lock().unwrap_or_else(PoisonError::into_inner);
        change(&mut facts);
        let advertise = SocketAddr::new(facts.advertise, self.listening.port());
        let server = LocalServer::new(&self.args, self.listening, advertise, facts.is_confirmed);
        if let Err(error) = server.and_then(|server| server.save(&self.paths)) {
            tracing::warn!(
                error = format!("{error:#}"),
                "cannot record this server's address for the agent"
            );
        }
    }
}

/// Returns a function that checks for a new address and records it. The function looks up routes, and sends
/// nothing.
pub fn follow(recorder: Arc<Recorder>) -> FindNewAddress {
    if recorder.args.advertise.is_some() || !recorder.args.listen.is_unspecified() {
        return Box::new(|_, _| None);
    }
    let history = Mutex::new(History {
        former: VecDeque::new(),
        unrouted: host::default_address()
            .ok()
            .filter(|found| !found.is_routed)
            .map(|found| found.ip),
    });
    Box::new(move |old, member| {
        let History { former, unrouted } = &mut *history.lock().ok()?;
        // If the addresses or routes cannot be read, the server keeps its address until the next check.
        let local = LocalAddresses::read().ok()?;
        let is_provisional = member.is_none() && *unrouted == Some(old);
        let routed = || match member {
            Some(member) => local_addresses::towards(member).ok(),
            None => {
                let found = host::default_address().ok()?;
                *unrouted = (!found.is_routed).then_some(found.ip);
                Some(found.ip)
            }
        };
        let new = successor(former, old, is_provisional, |ip| local.contains(ip), routed)?;
        recorder.record(|facts| facts.advertise = new);
        Some(new)
    })
}

/// The addresses that a server remembers between two checks of its address.
struct History {
    former: VecDeque<IpAddr>,
    /// The address that was chosen for lack of a default route. It may be that of a container engine's
    /// bridge, so it gives way to a route.
    unrouted: Option<IpAddr>,
}

/// Returns a function that lists the machine's names for the server's certificate. The addresses of the load
/// balancer pool stay out, because they belong to Services and move between machines.
pub fn local_names(args: &ServerArgs) -> FindLocalNames {
    let listen = args.listen;
    let pool = args.load_balancer_pool.clone();
    let is_in_pool = move |address| match (&pool, address) {
        (Some(pool), IpAddr::V4(ip)) => pool.contains(ip),
        _ => false,
    };
    Box::new(move || host::names_at(listen, &is_in_pool))
}

/// Chooses the address that replaces `old`, and updates `former`. An address that still works stays, because
/// a VPN that takes over the route must not move the server. A former address that returns wins, because its
/// link was only down. A provisional address is replaced although it works, and never returned to.
fn successor(
    former: &mut VecDeque<IpAddr>,
    old: IpAddr,
    is_provisional: bool,
    is_assigned: impl Fn(IpAddr) -> bool,
    routed: impl FnOnce() -> Option<IpAddr>,
) -> Option<IpAddr> {
    if let Some(returned) = former.iter().rposition(|address| is_assigned(*address)) {
        return former.drain(..=returned).next_back();
    }
    let is_settled = !is_provisional && !is_placeholder(old);
    if is_settled && is_assigned(old) {
        return None;
    }
    let new =
        routed().filter(|new| *new != old && !is_placeholder(*new) && new.is_ipv4() == old.is_ipv4())?;
    if is_settled {
        former.push_front(old);
        former.truncate(MAX_FORMER);
    }
    Some(new)
}

/// Whether this is an address that a machine falls back to while it has no lease.
fn is_placeholder(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(ip) => ip.is_loopback() || ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_loopback() || ip.is_unicast_link_local(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lost_address_is_replaced_and_only_by_a_usable_one() {
        for (old, is_assigned, routed, moves) in [
            ("10.0.0.1", false, "10.0.0.2", true),
            ("127.0.0.1", true, "10.0.0.2", true),
            ("10.0.0.1", true, "10.8.0.2", false),
            ("10.0.0.1", false, "10.0.0.1", false),
            ("10.0.0.1", false, "127.0.0.1", false),
            ("10.0.0.1", false, "169.254.3.4", false),
            ("fd00::1", false, "10.0.0.2", false),
        ] {
            let new = successor(
                &mut VecDeque::new(),
                old.parse().unwrap(),
                false,
                |_| is_assigned,
                || routed.parse().ok(),
            );
            assert_eq!(new.is_some(), moves, "{old} to {routed}");
        }
    }

    #[test]
    fn an_address_that_was_chosen_without_a_route_gives_way_for_good() {
        let [bridge, lan] = [[172, 17, 0, 1], [10, 0, 0, 1]].map(IpAddr::from);
        let mut former = VecDeque::new();
        assert_eq!(
            successor(&mut former, bridge, true, |_| true, || Some(bridge)),
            None
        );
        assert_eq!(
            successor(&mut former, bridge, true, |_| true, || Some(lan)),
            Some(lan)
        );
        assert_eq!(successor(&mut former, lan, false, |_| true, || Some(lan)), None);
    }

    #[test]
    fn a_server_returns_to_its_address_after_a_link_outage() {
        let lan = IpAddr::from([10, 0, 0, 1]);
        let wifi = IpAddr::from([10, 1, 0, 1]);
        let mut former = VecDeque::new();
        assert_eq!(
            successor(&mut former, lan, false, |ip| ip == wifi, || Some(wifi)),
            Some(wifi)
        );
        assert_eq!(
            successor(&mut former, wifi, false, |_| true, || Some(wifi)),
            Some(lan)
        );
        assert_eq!(successor(&mut former, lan, false, |_| true, || Some(wifi)), None);
    }
}
