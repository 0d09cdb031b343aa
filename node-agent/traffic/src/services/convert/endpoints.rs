//! Selects the endpoints that a node's clients may use, by family, conditions, traffic policy and hints.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    net::{IpAddr, SocketAddr},
};

use k8s_openapi::api::{
    core::v1::ServicePort,
    discovery::v1::{Endpoint, EndpointSlice},
};
use kube::ResourceExt as _;
use skiff_netns_proxy::{Backend, Protocol};
use skiff_protocol::names::service::is_unproxied;

use super::{NodeLocation, spec::protocol};

/// A Service may have this many backends, summed over its ports, for each of its ports and endpoints. So
/// one with at most this many ports, or this many endpoints, always has all.
const BACKENDS_PER_ITEM: usize = 32;

fn is_of_family(slice: &EndpointSlice, address: IpAddr) -> bool {
    slice.address_type == if address.is_ipv4() { "IPv4" } else { "IPv6" }
}

/// Returns the slices that serve a cluster IP of the family of `address`.
pub(super) fn proxied_slices<'s>(slices: &[&'s EndpointSlice], address: IpAddr) -> Vec<&'s EndpointSlice> {
    let is_used = |slice: &&EndpointSlice| is_of_family(slice, address) && !is_unproxied(slice.labels());
    slices.iter().copied().filter(is_used).collect()
}

/// Returns the slices of the family of `address`, or all if there is none, whatever their labels.
pub(crate) fn with_family<'s>(slices: &[&'s EndpointSlice], address: IpAddr) -> Vec<&'s EndpointSlice> {
    let own = Vec::from_iter(
        slices
            .iter()
            .copied()
            .filter(|slice| is_of_family(slice, address)),
    );
    if own.is_empty() { slices.to_vec() } else { own }
}

/// The endpoints to consider.
#[derive(Clone, Copy)]
pub(crate) enum Reach<'a> {
    /// All endpoints, preferring those hinted for this node or its zone.
    Cluster(&'a NodeLocation),
    /// Like [`Self::Cluster`], but with all addresses of each endpoint, as in ingress-nginx. kube-proxy uses
    /// only the first.
    Routes(&'a NodeLocation),
    /// The endpoints on this node, for the traffic policy `Local`.
    Node(&'a NodeLocation),
    /// The endpoints on this node, or all for a TCP port that has no ready one here.
    NodeFirst(&'a NodeLocation),
}

/// An endpoint address that may get connections.
struct Candidate<'a> {
    backend: Backend,
    endpoint: &'a Endpoint,
}

/// An address of an endpoint.
type Member<'a> = (IpAddr, &'a Endpoint);

/// The slices of a Service, read once for all its ports.
///
/// The proxy keeps state for each pair of a port and an endpoint. If a Service has very many of both, each
/// port gets only a share of the endpoints, and the next port gets the next share.
pub(crate) struct Endpoints<'a> {
    /// The addresses of each slice.
    members: Vec<Vec<Member<'a>>>,
    /// For each port's name and protocol, the positions of the slices that have it, with its number there.
    targets: HashMap<(&'a str, &'a str), Vec<(usize, u16)>>,
    reach: Reach<'a>,
    /// The most backends of one port, if that is fewer than there are endpoints.
    pub share: Option<usize>,
}

fn port_key<'a>(name: &'a Option<String>, protocol: &'a Option<String>) -> (&'a str, &'a str) {
    (
        name.as_deref().unwrap_or_default(),
        protocol.as_deref().unwrap_or("TCP"),
    )
}

fn members<'a>(slice: &'a EndpointSlice, reach: Reach<'_>) -> Vec<Member<'a>> {
    let addresses_each = if matches!(reach, Reach::Routes(_)) {
        usize::MAX
    } else {
        1
    };
    let mut members = Vec::new();
    for endpoint in slice.endpoints.iter().flatten() {
        let addresses = endpoint.addresses.iter().take(addresses_each);
        let addresses = addresses.filter_map(|address| address.parse::<IpAddr>().ok());
        members.extend(addresses.filter(|ip| !is_own_host(*ip)).map(|ip| (ip, endpoint)));
    }
    members
}

/// Keeps the members of a slice that are the best to connect to, so that no port's share has only others.
fn keep_best(members: &mut Vec<Member<'_>>, reach: Reach<'_>) {
    if let Reach::Node(location) = reach {
        members.retain(|(_, endpoint)| is_on(endpoint, location));
    }
    let has_ready = members
        .iter()
        .any(|(_, endpoint)| usable(endpoint) == Some(false));
    members.retain(|(_, endpoint)| usable(endpoint) == Some(!has_ready));
}

impl<'a> Endpoints<'a> {
    /// Reads the slices of a Service that has this many ports.
    pub fn new(ports: usize, slices: &[&'a EndpointSlice], reach: Reach<'a>) -> Self {
        let mut members = Vec::from_iter(slices.iter().map(|slice| members(slice, reach)));
        let count: usize = members.iter().map(Vec::len).sum();
        let share = BACKENDS_PER_ITEM * (ports + count) / ports.max(1);
        let share = (share < count).then_some(share);
        if share.is_some() {
            members.iter_mut().for_each(|members| keep_best(members, reach));
        }
        let mut targets: HashMap<_, Vec<(usize, u16)>> = HashMap::new();
        for (position, slice) in slices.iter().enumerate() {
            for port in slice.ports.iter().flatten() {
                if let Some(number @ 1..) = port.port.and_then(|number| u16::try_from(number).ok()) {
                    let known = targets.entry(port_key(&port.name, &port.protocol)).or_default();
                    if known.last().is_none_or(|(last, _)| *last != position) {
                        known.push((position, number));
                    }
                }
            }
        }
        Self {
            members,
            targets,
            reach,
            share,
        }
    }

    /// Returns the backends of the Service's port at `position`. A slice has the target port under the
    /// port's name.
    pub fn backends(&self, position: usize, port: &'a ServicePort) -> Vec<Backend> {
        let targets = self.targets.get(&port_key(&port.name, &port.protocol));
        let lists = targets.into_iter().flatten();
        let lists = lists.map(|(slice, number)| (&self.members[*slice], *number));
        let count: usize = lists.clone().map(|(members, _)| members.len()).sum();
        let mut left = self.share.map_or(count, |share| share.min(count));
        let mut skipped = (position * left).checked_rem(count).unwrap_or(0);
        let mut by_address: BTreeMap<SocketAddr, &Endpoint> = BTreeMap::new();
        // A share that reaches the end goes on at the start.
        for (members, number) in lists.clone().chain(lists) {
            let start = skipped.min(members.len());
            let end = members.len().min(start + left);
            skipped -= start;
            left -= end - start;
            for (ip, endpoint) in &members[start..end] {
                let known = by_address.entry(SocketAddr::new(*ip, number)).or_insert(endpoint);
                if precedence(endpoint) > precedence(known) {
                    *known = endpoint;
                }
            }
        }
        select(by_address, port, self.reach)
    }
}

/// Returns the backends that this node's clients may use, among the endpoints of a port.
fn select(by_address: BTreeMap<SocketAddr, &Endpoint>, port: &ServicePort, reach: Reach<'_>) -> Vec<Backend> {
    let candidates = by_address.into_iter().filter_map(|(address, endpoint)| {
        let terminating = usable(endpoint)?;
        let backend = Backend { address, terminating };
        Some(Candidate { backend, endpoint })
    });
    let mut found: Vec<Candidate<'_>> = candidates.collect();
    match reach {
        Reach::NodeFirst(location)
            if protocol(port.protocol.as_deref()) == Some(Protocol::Tcp)
                && !found
                    .iter()
                    .any(|one| !one.backend.terminating && is_on(one.endpoint, location)) => {}
        Reach::Node(location) | Reach::NodeFirst(location) => {
            found.retain(|candidate| is_on(candidate.endpoint, location))
        }
        Reach::Cluster(location) | Reach::Routes(location) => prefer_hinted(&mut found, location),
    }
    found.into_iter().map(|candidate| candidate.backend).collect()
}

/// Ranks the endpoints that have the same address and port. A pod that is not terminating has taken the
/// address over from one that is.
fn precedence(endpoint: &Endpoint) -> (bool, bool) {
    let terminating = endpoint
        .conditions
        .as_ref()
        .and_then(|conditions| conditions.terminating);
    (terminating != Some(true), usable(endpoint).is_some())
}

/// Whether an endpoint is hinted for this node; `None` if it has no such hint.
type Hint<'a> = &'a dyn Fn(&Endpoint) -> Option<bool>;

/// Keeps only the endpoints that the EndpointSlice controller wants used from here, if every ready one has
/// such a hint and one of them is ours; node hints go before zone hints. Source: Kubernetes, "Topology aware
/// routing", safeguards.
fn prefer_hinted(candidates: &mut Vec<Candidate<'_>>, location: &NodeLocation) {
    fn ready<'a, 'b>(candidates: &'b [Candidate<'a>]) -> impl Iterator<Item = &'a Endpoint> + 'b {
        let ready = candidates
            .iter()
            .filter(|candidate| !candidate.backend.terminating);
        ready.map(|candidate| candidate.endpoint)
    }
    let on_node = |endpoint: &Endpoint| -> Option<bool> {
        let nodes = endpoint
            .hints
            .as_ref()?
            .for_nodes
            .as_ref()
            .filter(|nodes| !nodes.is_empty())?;
        Some(nodes.iter().any(|node| node.name == location.node))
    };
    let in_zone = |endpoint: &Endpoint| -> Option<bool> {
        let zones = endpoint
            .hints
            .as_ref()?
            .for_zones
            .as_ref()
            .filter(|zones| !zones.is_empty())?;
        Some(
            zones
                .iter()
                .any(|zone| Some(&zone.name) == location.zone.as_ref()),
        )
    };
    for hint in [&on_node as Hint<'_>, &in_zone] {
        let all_hinted = ready(candidates).all(|endpoint| hint(endpoint).is_some());
        if all_hinted && ready(candidates).any(|endpoint| hint(endpoint) == Some(true)) {
            candidates.retain(|candidate| hint(candidate.endpoint) == Some(true));
            return;
        }
    }
}

/// Whether an address refers to the connecting host itself. Connections to backends other than pods are made
/// from the host, so a slice, which any user may write, must not expose its loopback to pods.
fn is_own_host(ip: IpAddr) -> bool {
    let ip = ip.to_canonical();
    ip.is_loopback() || ip.is_unspecified()
}

fn is_on(endpoint: &Endpoint, location: &NodeLocation) -> bool {
    endpoint.node_name.as_deref() == Some(&location.node)
}

/// Counts the ready endpoints on this node.
pub(super) fn local_endpoints(slices: &[&EndpointSlice], location: &NodeLocation) -> usize {
    let all = slices.iter().flat_map(|slice| slice.endpoints.iter().flatten());
    let local: BTreeSet<&String> = all
        .filter(|endpoint| is_on(endpoint, location) && usable(endpoint) == Some(false))
        .flat_map(|endpoint| endpoint.addresses.first())
        .collect();
    local.len()
}

/// Returns `Some(terminating)` for an endpoint that may get connections. Absent conditions mean ready and
/// serving; an endpoint published while not ready counts as ready, whatever its other conditions. Source:
/// Kubernetes, "EndpointSlices", conditions.
pub(super) fn usable(endpoint: &Endpoint) -> Option<bool> {
    let conditions = endpoint.conditions.clone().unwrap_or_default();
    let ready = conditions.ready.unwrap_or(true);
    let serving = conditions.serving.unwrap_or(true);
    let terminating = conditions.terminating.unwrap_or(false);
    match (ready, serving && terminating) {
        (true, _) => Some(false),
        (false, true) => Some(true),
        (false, false) => None,
    }
}
