//! Follows the address of a server that was not given one, as after a new DHCP lease.

use std::{
    collections::VecDeque,
    net::{IpAddr, SocketAddr},
    sync::Mutex,
};

use skiff_control::member::FindNewAddress;

use crate::{host, local_server::LocalServer, paths::Paths, settings::ServerArgs};

/// How many former addresses the server may return to.
const MAX_FORMER: usize = 8;

/// Records the address for the agent and for commands on this machine.
pub fn record(paths: &Paths, args: &ServerArgs, listening: SocketAddr, advertise: IpAddr) {
    let advertise = SocketAddr::new(advertise, listening.port());
    if let Err(error) = LocalServer::new(args, listening, advertise).save(paths) {
        tracing::warn!(
            error = format!("{error:#}"),
            "cannot record this server's address for the agent"
        );
    }
}

/// Returns a function that checks for a new address and records it. The function looks up routes, and sends nothing.
pub fn follow(paths: Paths, args: ServerArgs, listening: SocketAddr) -> FindNewAddress {
    if args.advertise.is_some() || !args.listen.is_unspecified() {
        return Box::new(|_, _| None);
    }
    let former = Mutex::default();
    Box::new(move |old, member| {
        let routed = || match member {
            Some(member) => host::address_towards(member),
            None => Some(host::default_address()),
        };
        let new = successor(&mut *former.lock().ok()?, old, host::is_assigned, routed)?;
        record(&paths, &args, listening, new);
        Some(new)
    })
}

/// Chooses the address that replaces `old`, and updates `former`. An address that still works stays, because a VPN that takes over the
/// route must not move the server. A former address that returns wins, because its link was only down.
fn successor(
    former: &mut VecDeque<IpAddr>,
    old: IpAddr,
    is_assigned: impl Fn(IpAddr) -> bool,
    routed: impl FnOnce() -> Option<IpAddr>,
) -> Option<IpAddr> {
    if let Some(returned) = former.iter().rposition(|address| is_assigned(*address)) {
        return former.drain(..=returned).next_back();
    }
    if is_assigned(old) && !is_placeholder(old) {
        return None;
    }
    let new =
        routed().filter(|new| *new != old && !is_placeholder(*new) && new.is_ipv4() == old.is_ipv4())?;
    if !is_placeholder(old) {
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
                |_| is_assigned,
                || routed.parse().ok(),
            );
            assert_eq!(new.is_some(), moves, "{old} to {routed}");
        }
    }

    #[test]
    fn a_server_returns_to_its_address_after_a_link_outage() {
        let (lan, wifi, mut former) = (
            IpAddr::from([10, 0, 0, 1]),
            IpAddr::from([10, 1, 0, 1]),
            VecDeque::new(),
        );
        assert_eq!(
            successor(&mut former, lan, |ip| ip == wifi, || Some(wifi)),
            Some(wifi)
        );
        assert_eq!(successor(&mut former, wifi, |_| true, || Some(wifi)), Some(lan));
        assert_eq!(successor(&mut former, lan, |_| true, || Some(wifi)), None);
    }
}
