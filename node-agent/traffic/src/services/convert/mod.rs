//! Converts a Service and its EndpointSlices to the values that the proxy and DNS use. No I/O.
//!
//! One Service becomes several proxy services if:
//! - internal and external clients may use different endpoints (a traffic policy `Local` on one side);
//! - it has addresses of two families, each with its own endpoints. External addresses and node ports use
//!   those of the first family, except UDP node ports, which exist per family;
//! - only some clients may use its load balancer addresses;
//! - its load balancer also listens on 127.0.0.1, which it need not get.

mod endpoints;
mod location;
mod record;
#[cfg(test)]
mod rule_tests;
mod spec;
#[cfg(test)]
mod tests;

use std::{
    collections::HashSet,
    net::{IpAddr, Ipv4Addr, SocketAddr},
};

use k8s_openapi::api::{core::v1::Service, discovery::v1::EndpointSlice};
use skiff_netns_proxy::{self as proxy, Backend, Port, Protocol};
use skiff_objects::ServiceFacts as _;

pub use self::spec::client_ranges;
pub(crate) use self::{
    endpoints::{Endpoints, Reach, with_family},
    location::NodeLocation,
    record::record,
    spec::{
        assigned_addresses, balancer_addresses, external_ips, has_external_addresses, has_unserved_ports,
        is_for_another_proxy, is_for_gateway, is_foreign, is_from_pool, is_shown_here, protocol,
        reduce_to_node_ports, service_ports, wants_node_addresses, without_repeats,
    },
};
use self::{
    endpoints::{local_endpoints, proxied_slices},
    spec::{balancer_listeners, source_ranges},
};
use crate::sleep;

/// A Service in the proxy's terms.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ProxiedService {
    /// The proxy's services. Empty for headless and ExternalName Services, which exist only in DNS, and for
    /// those of another proxy.
    pub services: Vec<proxy::Service>,
    /// The health-check node port, and the number of local endpoints.
    pub health: Option<(u16, usize)>,
    /// The number of endpoints that each port gets, if the Service has too many of both for it to get all.
    pub endpoint_share: Option<usize>,
}

/// Whether a proxy service listens on the Service's node ports.
#[derive(Clone, Copy, PartialEq)]
enum NodePorts {
    Included,
    Omitted,
}

/// The name suffix of the proxy service for external clients, if that is a separate one.
const EXTERNAL_SUFFIX: &str = ":external";

/// The name suffix of the proxy service for the second IP family.
const SECOND_FAMILY_SUFFIX: &str = ":second-family";

/// The name suffix of the proxy service for load balancer addresses with source ranges.
const LOAD_BALANCER_SUFFIX: &str = ":load-balancer";

/// The name suffix of the proxy service for a load balancer's listeners on 127.0.0.1.
const LOCALHOST_SUFFIX: &str = ":localhost";

const SUFFIXES: [&str; 4] = [
    EXTERNAL_SUFFIX,
    SECOND_FAMILY_SUFFIX,
    LOAD_BALANCER_SUFFIX,
    LOCALHOST_SUFFIX,
];

/// Returns all names that a Service may have in the proxy.
pub(super) fn names(name: &str) -> Vec<String> {
    [""].into_iter()
        .chain(SUFFIXES)
        .map(|suffix| format!("{name}{suffix}"))
        .collect()
}

/// Returns the owner in the table of ports of the proxy's service `name`. The parts of a Service have one
/// owner.
pub fn owner_of(name: &str) -> &str {
    SUFFIXES
        .iter()
        .find_map(|suffix| name.strip_suffix(suffix))
        .unwrap_or(name)
}

/// Converts a Service for the node at `location`.
pub(crate) fn service(
    name: &str,
    service: &Service,
    slices: &[&EndpointSlice],
    location: &NodeLocation,
) -> ProxiedService {
    if is_for_another_proxy(service) || service.is_external_name() {
        return ProxiedService::default();
    }
    let addresses = service.cluster_ips();
    let (Some(spec), Some(first)) = (&service.spec, addresses.first()) else {
        return ProxiedService::default();
    };
    let (addresses, second): (Vec<IpAddr>, Vec<IpAddr>) = addresses
        .iter()
        .partition(|address| address.is_ipv4() == first.is_ipv4());
    let affinity = spec::affinity(spec);
    let local = |policy: &Option<String>| policy.as_deref() == Some("Local");
    let reach = |local: bool| {
        if local {
            Reach::Node(location)
        } else {
            Reach::Cluster(location)
        }
    };
    let own_server = own_server(name, slices, location);
    let slices_for = |family: IpAddr| {
        // The cluster's servers may have addresses of the other family only.
        if name == super::API_SERVICE {
            with_family(slices, family)
        } else {
            proxied_slices(slices, family)
        }
    };
    let mut endpoint_share = None;
    let mut ports = |family: IpAddr, reach: Reach<'_>, node_ports: NodePorts| -> Vec<Port> {
        let ports = spec.ports.as_deref().unwrap_or_default();
        let endpoints = Endpoints::new(ports.len(), &slices_for(family), reach);
        endpoint_share = endpoint_share.or(endpoints.share);
        ports
            .iter()
            .enumerate()
            .filter_map(|(position, port)| {
                Some(Port {
                    name: port.name.clone().unwrap_or_default(),
                    protocol: protocol(port.protocol.as_deref())?,
                    port: u16::try_from(port.port).ok()?,
                    node_port: port
                        .node_port
                        .and_then(|port| u16::try_from(port).ok())
                        .filter(|port| node_ports == NodePorts::Included && *port != 0),
                    backends: match own_server {
                        Some(address) => vec![Backend {
                            address,
                            terminating: false,
                        }],
                        None => endpoints.backends(position, port),
                    },
                })
            })
            .collect()
    };
    let inside_local = local(&spec.internal_traffic_policy);
    let outside_local = local(&spec.external_traffic_policy);
    let listeners = balancer_listeners(service, location);
    let mut external = without_repeats(external_ips(service).chain(listeners.iter().copied()));
    let clients = source_ranges(service, location);
    let balanced = if clients.is_some() {
        listeners.clone()
    } else {
        Vec::new()
    };
    let restricted: HashSet<_> = balanced.iter().collect();
    external.retain(|address| !restricted.contains(address));
    // A Service that may sleep only prefers local endpoints: its pod may wake on any node, and a held client
    // cannot move there.
    let prefers_local = outside_local && sleep::settings(service).is_some();
    let outside = if prefers_local {
        Reach::NodeFirst(location)
    } else {
        reach(outside_local)
    };
    let together = inside_local == outside_local && !prefers_local;
    let inside_node_ports = if together {
        NodePorts::Included
    } else {
        NodePorts::Omitted
    };
    let part = |suffix: &str, ports| proxy::Service {
        name: format!("{name}{suffix}"),
        ports,
        affinity,
        ..proxy::Service::default()
    };
    let mut services = vec![proxy::Service {
        addresses,
        host_addresses: location.node_port_addresses.clone(),
        external: if together { external.clone() } else { Vec::new() },
        ..part("", ports(*first, reach(inside_local), inside_node_ports))
    }];
    let has_outside =
        !external.is_empty() || spec.ports.iter().flatten().any(|port| port.node_port.is_some());
    if !together && has_outside {
        services.push(proxy::Service {
            host_addresses: location.node_port_addresses.clone(),
            external,
            ..part(EXTERNAL_SUFFIX, ports(*first, outside, NodePorts::Included))
        });
    }
    let has_node_addresses = wants_node_addresses(service, location) && !listeners.is_empty();
    if let Some(localhost) = location
        .localhost()
        .filter(|ip| has_node_addresses && !listeners.contains(ip))
    {
        services.push(proxy::Service {
            external: vec![localhost],
            clients: clients.clone(),
            ..part(LOCALHOST_SUFFIX, ports(*first, outside, NodePorts::Omitted))
        });
    }
    if !balanced.is_empty() {
        services.push(proxy::Service {
            external: balanced,
            clients,
            ..part(LOAD_BALANCER_SUFFIX, ports(*first, outside, NodePorts::Omitted))
        });
    }
    if let Some(one) = second.first() {
        let mut ports = ports(*one, reach(inside_local), inside_node_ports);
        // TCP listeners accept both families, and listeners on specific addresses exist already.
        let everywhere = location.node_port_addresses.is_empty();
        for port in &mut ports {
            if port.protocol == Protocol::Tcp || !everywhere {
                port.node_port = None;
            }
        }
        services.push(proxy::Service {
            addresses: second,
            ..part(SECOND_FAMILY_SUFFIX, ports)
        });
    }
    for one in &mut services {
        if one.ports.iter().any(|port| is_served_by_host(port, location)) {
            one.external.retain(|ip| !ip.is_loopback());
        }
    }
    // External addresses without backends are left unbound, because a host-network pod may be about to bind
    // the same port. Such pods never sleep.
    if sleep::settings(service).is_some() && !sleep::has_slept(service, slices) {
        for one in &mut services {
            if one.ports.iter().all(|port| port.backends.is_empty()) {
                one.external.clear();
            }
        }
    }
    let health = spec
        .health_check_node_port
        .and_then(|port| u16::try_from(port).ok())
        .filter(|port| *port != 0 && outside_local)
        .map(|port| {
            let mut slices = slices_for(*first);
            slices.retain(|slice| {
                slice
                    .ports
                    .iter()
                    .flatten()
                    .any(|port| port.port.is_some_and(|port| port != 0))
            });
            let count = local_endpoints(&slices, location);
            (port, count.max(prefers_local.into()))
        });
    ProxiedService {
        services,
        health,
        endpoint_share,
    }
}

/// Whether a pod on this host's network has bound the port itself.
fn is_served_by_host(port: &Port, location: &NodeLocation) -> bool {
    let own = location.address().map(|ip| SocketAddr::new(ip, port.port));
    port.backends.iter().any(|backend| Some(backend.address) == own)
}

/// Returns the address at which pods reach the cluster's only API server, if it runs on this machine. The
/// server published the address that the machine had at its start, which may have changed since, or be gone
/// without a network.
fn own_server(name: &str, slices: &[&EndpointSlice], location: &NodeLocation) -> Option<SocketAddr> {
    if name != super::API_SERVICE {
        return None;
    }
    let server = location.server?;
    let endpoints = slices.iter().flat_map(|slice| slice.endpoints.iter().flatten());
    let published: Vec<IpAddr> = endpoints
        .flat_map(|endpoint| &endpoint.addresses)
        .filter_map(|address| address.parse().ok())
        .collect();
    let [published] = published[..] else { return None };
    // Policies match the machine by its address. A server that listens only on loopback has published a
    // loopback address.
    let address = match location.address() {
        _ if published.is_loopback() => server.ip(),
        _ if location.machine.has(published) => published,
        own => own.unwrap_or(server.ip()),
    };
    Some(SocketAddr::new(address, server.port()))
}

/// Returns the Service's pool address if this node is eligible to announce it, which needs endpoints for its
/// clients.
pub(super) fn announced(
    service: &Service,
    slices: &[&EndpointSlice],
    location: &NodeLocation,
) -> Option<Ipv4Addr> {
    let status = service.status.as_ref()?;
    let spec = service.spec.as_ref()?;
    let is_local =
        spec.external_traffic_policy.as_deref() == Some("Local") && sleep::settings(service).is_none();
    let is_fit = !location.is_excluded && (!is_local || local_endpoints(slices, location) > 0);
    let ingress = status.load_balancer.as_ref()?.ingress.as_ref()?.first()?;
    if !is_from_pool(service) || !is_fit {
        return None;
    }
    ingress.ip.as_ref()?.parse().ok()
}
