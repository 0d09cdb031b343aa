//! Chooses the endpoints of UDP listeners. Each listener needs its own copy of the endpoints of each of its
//! backends, so a namespace has a budget for them. No I/O.

use std::collections::{BTreeMap, HashMap};

use skiff_netns_proxy::{Backend, namespace_of};
use skiff_protocol::gateway::{self as config, Socket};

use super::tables::Tables;

/// The endpoints that the UDP listeners of a namespace have together. Each backend of each listener may use
/// an equal part.
pub(super) const MAX_ENDPOINTS: usize = 32_768;

/// The weight and the endpoints of each backend of a listener.
pub(super) type Groups = Vec<(u32, Vec<Backend>)>;

/// Returns the backends of each UDP socket. `endpoints` returns those of a Service's port.
pub(super) fn groups<'a>(
    tables: &Tables,
    endpoints: impl Fn(&str, u16) -> &'a [Backend],
) -> BTreeMap<Socket, Groups> {
    let mut listeners = Vec::new();
    let mut counts: HashMap<&str, usize> = HashMap::new();
    for (listener, route) in tables.listeners().filter(|(listener, _)| listener.socket.udp) {
        let rule = route.and_then(|route| route.rules.first());
        let backends = rule.into_iter().flat_map(|rule| &rule.backends);
        let backends = Vec::from_iter(backends.filter(|backend| backend.weight > 0));
        let namespace = namespace_of(&listener.gateway);
        *counts.entry(namespace).or_default() += backends.len();
        listeners.push((listener.socket, namespace, backends));
    }
    let sockets = listeners.into_iter().map(|(socket, namespace, backends)| {
        let group = |backend: &config::Backend| {
            let target = backend.target.as_ref();
            let all = target.map_or(&[][..], |target| endpoints(&target.service, target.port));
            let limit = (MAX_ENDPOINTS / counts[namespace]).max(1);
            (backend.weight, part(all, limit, socket.port.into()))
        };
        (socket, backends.into_iter().map(group).collect())
    });
    sockets.collect()
}

/// Returns at most `limit` endpoints. Consecutive positions get consecutive parts.
fn part(all: &[Backend], limit: usize, position: usize) -> Vec<Backend> {
    if all.len() <= limit {
        return all.to_vec();
    }
    let (before, after) = all.split_at(position * limit % all.len());
    let rotated = after.iter().chain(before);
    let ready = rotated.clone().filter(|backend| !backend.terminating);
    let terminating = rotated.filter(|backend| backend.terminating);
    ready.chain(terminating).take(limit).cloned().collect()
}
