//! The claims that a Service makes on the host's ports, and the addresses at which other nodes serve it.

use std::{
    collections::{BTreeSet, HashSet},
    io,
    net::{IpAddr, SocketAddr},
    sync::{Arc, OnceLock},
};

use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::{Service, ServicePort};
use skiff_netns_proxy::{Backend, Protocol, Proxy};
use skiff_objects::ServiceFacts as _;

use super::{
    cache::ServiceCache,
    convert::{self, NodeLocation, ProxiedService},
    failures::ListenFailure,
};
use crate::{
    ports::{Claim, MAX_CLAIMS, Ports, Role, notice::KnownNode},
    sleep,
};

/// The number of ports that the kernel is asked about together. Each wait for its thread delays the Service
/// loop.
const PROBES_AT_ONCE: usize = 64;

/// Asks the kernel about ports that the table does not know to be in use.
pub(crate) trait Probe: Sync {
    /// Checks that the Service `name` listens at `address`, or could.
    fn can_listen<'a>(
        &'a self,
        name: &'a str,
        protocol: Protocol,
        address: SocketAddr,
    ) -> BoxFuture<'a, io::Result<()>>;
}

impl Probe for Proxy {
    fn can_listen<'a>(
        &'a self,
        name: &'a str,
        protocol: Protocol,
        address: SocketAddr,
    ) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async move { Self::can_listen(self, &convert::names(name), protocol, address).await })
    }
}

pub(crate) type Sockets = BTreeSet<(Protocol, SocketAddr)>;

/// A changed Service whose claims have been made.
pub(crate) struct Outcome {
    pub name: String,
    /// The version that the claims are for; `None` for a deleted Service.
    pub service: Option<Arc<Service>>,
    pub proxied: ProxiedService,
    /// The reason why a LoadBalancer has not claimed all its ports at the node's address.
    refusal: Option<ListenFailure>,
}

/// Replaces the claims of the Services `names`, which need not exist any more.
pub(crate) async fn update(
    cache: &ServiceCache,
    names: BTreeSet<String>,
    ports: &Ports,
    probe: &impl Probe,
) -> Vec<Outcome> {
    if cache.services_listed {
        ports.forget(|owner, role| role.is_of_service() && !cache.services.contains_key(owner));
    }
    // Deleted Services release their ports first. A load balancer that other nodes serve comes before one
    // that none does, so that on a new node a port goes to the Service that has it elsewhere.
    let mut names = Vec::from_iter(names);
    names.sort_by_key(|name| {
        let service = cache.services.get(name);
        service.map(|service| convert::balancer_addresses(service).next().is_none())
    });
    let mut outcomes = Vec::new();
    let declared = OnceLock::new();
    for name in names {
        let mut proxied = ProxiedService::default();
        let mut refusal = None;
        if let Some(service) = cache.services.get(&name) {
            proxied = convert::service(&name, service, &cache.slices_of(&name), &cache.location);
            let claimant = Claimant {
                name: &name,
                service,
                proxied: &proxied,
                location: &cache.location,
            };
            refusal = claimant
                .claim(ports, probe, || {
                    declared.get_or_init(|| declared_at_spares(cache))
                })
                .await;
        } else {
            ports.claim(&name, Vec::new());
        }
        outcomes.push(Outcome {
            service: cache.services.get(&name).cloned(),
            name,
            proxied,
            refusal,
        });
    }
    outcomes
}

/// Returns the ports that Services ask for, by `externalIPs`, at the machine's spare addresses.
fn declared_at_spares(cache: &ServiceCache) -> Sockets {
    let spare = cache.location.spare_addresses();
    let claims = cache.services.values().flat_map(|service| {
        at(
            Role::ExternalIp,
            service,
            convert::external_ips(service).filter(|ip| spare.contains(ip)),
        )
    });
    claims.map(|claim| (claim.protocol, claim.address)).collect()
}

impl Outcome {
    /// Returns why a LoadBalancer cannot have this node's address. Call it after the Service's listeners have
    /// been opened, because until then the previous agent may have them. The result depends neither on the
    /// status nor on whether there are endpoints, so the controller's reaction to it does not change it.
    pub async fn obstacle(
        &self,
        location: &NodeLocation,
        ports: &Ports,
        probe: &impl Probe,
    ) -> Option<ListenFailure> {
        if self.refusal.is_some() {
            return self.refusal.clone();
        }
        let claimant = Claimant {
            name: &self.name,
            service: self.service.as_deref()?,
            proxied: &self.proxied,
            location,
        };
        claimant.first_obstacle(&claimant.balancer(), ports, probe).await
    }
}

/// A Service as this node sees it.
struct Claimant<'a> {
    name: &'a str,
    service: &'a Service,
    proxied: &'a ProxiedService,
    location: &'a NodeLocation,
}

/// Returns the protocols and numbers of a Service's ports that `number` selects.
pub(super) fn numbered(
    service: &Service,
    number: fn(&ServicePort) -> Option<i32>,
) -> impl Iterator<Item = (Protocol, u16)> {
    convert::service_ports(service).filter_map(move |port| {
        let number = u16::try_from(number(port)?).ok().filter(|number| *number != 0)?;
        Some((convert::protocol(port.protocol.as_deref())?, number))
    })
}

/// Returns the claims for a Service's node ports, which it makes with or without endpoints.
fn node_ports(service: &Service, location: &NodeLocation) -> Vec<Claim> {
    let health = service
        .spec
        .as_ref()
        .and_then(|spec| u16::try_from(spec.health_check_node_port?).ok());
    let health = health.filter(|port| *port != 0).map(|port| (Protocol::Tcp, port));
    let ports = numbered(service, |port| port.node_port).chain(health);
    ports
        .flat_map(|(protocol, port)| {
            Claim::at_each(Role::NodePort, protocol, &location.node_port_addresses, port)
        })
        .collect()
}

/// Releases the node ports and the assigned addresses that the Service `name` no longer has. The API may
/// already have given them to another namespace, so this does not wait for the Service's turn.
pub(super) fn release_returned(ports: &Ports, cache: &ServiceCache, name: &str) {
    let Some(service) = cache.services.get(name) else {
        ports.retain(name, |_| false);
        return;
    };
    let allocated = node_ports(service, &cache.location)
        .into_iter()
        .chain(assigned(service, &cache.location));
    let allocated: HashSet<_> = allocated.collect();
    ports.retain(name, |claim| {
        !matches!(claim.role, Role::NodePort | Role::Assigned) || allocated.contains(claim)
    });
}

/// Returns a claim for each of a Service's ports at each of `addresses`. Ends with the first address whose
/// claims exceed the budget of a namespace.
fn at(role: Role, service: &Service, addresses: impl IntoIterator<Item = IpAddr>) -> Vec<Claim> {
    // A controller may write any address into the status, and an unspecified one would claim all.
    let addresses = convert::without_repeats(addresses.into_iter().map(|ip| ip.to_canonical()));
    let addresses = addresses.into_iter().filter(|ip| !ip.is_unspecified());
    let mut claims = Vec::new();
    for ip in addresses {
        let ports = numbered(service, |port| Some(port.port));
        claims.extend(ports.map(|(protocol, port)| Claim::new(role, protocol, Some(ip), port)));
        if claims.len() > MAX_CLAIMS {
            break;
        }
    }
    claims
}

/// Returns the claims at the addresses that a controller has given to a Service. On an address of the pool,
/// which Services may share, the controller lists the ports that each has got. A status that an earlier
/// release has stored lists none, and then all count.
fn assigned(service: &Service, location: &NodeLocation) -> Vec<Claim> {
    if convert::is_for_gateway(service) {
        return Vec::new();
    }
    let mut claims = at(
        Role::Assigned,
        service,
        convert::assigned_addresses(service, location),
    );
    let listed = || {
        service
            .status
            .as_ref()?
            .load_balancer
            .as_ref()?
            .ingress
            .as_ref()?
            .first()?
            .ports
            .as_ref()
    };
    if convert::is_from_pool(service)
        && let Some(listed) = listed()
    {
        let granted = listed.iter().filter(|port| port.error.is_none());
        let granted: BTreeSet<_> = granted
            .map(|port| (convert::protocol(Some(&port.protocol)), port.port))
            .collect();
        claims.retain(|claim| granted.contains(&(Some(claim.protocol), claim.address.port().into())));
    }
    claims
}

/// Returns the ports that the Service `name` lacks at its address from the pool, where its clients arrive all
/// the same. At an address of the node itself, the holder of a port has clients of its own.
pub(crate) fn lacking_at_pool_address(cache: &ServiceCache, name: &str, ports: &Ports) -> Sockets {
    let from_pool = cache
        .services
        .get(name)
        .filter(|service| convert::is_from_pool(service));
    let claims = from_pool
        .into_iter()
        .flat_map(|service| assigned(service, &cache.location));
    claims
        .filter(|claim| !ports.holds(name, claim) && !cache.location.host_ips.contains(&claim.address.ip()))
        .map(|claim| (claim.protocol, claim.address))
        .collect()
}

/// Returns the claims that a Service is taken to have held under an agent that has left no record of them.
pub(crate) fn presumed(service: &Service, location: &NodeLocation) -> Vec<Claim> {
    let mut claims = node_ports(service, location);
    if convert::is_shown_here(service, location) {
        claims.extend(at(Role::Balancer, service, location.balancer_addresses()));
    }
    claims.extend(assigned(service, location));
    claims
}

impl Claimant<'_> {
    /// Returns the protocols and numbers of the ports that have a backend for which `is_wanted`, which also
    /// gets the port's number.
    fn ports_with_backend(&self, is_wanted: impl Fn(&Backend, u16) -> bool) -> BTreeSet<(Protocol, u16)> {
        let ports = self.proxied.services.iter().flat_map(|service| &service.ports);
        let ports = ports.filter(|port| port.backends.iter().any(|backend| is_wanted(backend, port.port)));
        ports.map(|port| (port.protocol, port.port)).collect()
    }

    /// Returns the claims that a LoadBalancer needs to get this node's address.
    fn balancer(&self) -> Vec<Claim> {
        if !convert::wants_node_addresses(self.service, self.location) || self.proxied.services.is_empty() {
            return Vec::new();
        }
        at(Role::Balancer, self.service, self.location.balancer_addresses())
    }

    /// Returns the claims for `externalIPs`. An address that is only declared claims nothing: the machine
    /// must have it, and the Service must have something to serve there. A port that the Service holds stays
    /// its own when either ends.
    fn external_ips(&self, ports: &Ports) -> Vec<Claim> {
        let machine = &self.location.machine;
        let claimed = ports.claimed_addresses(self.name);
        // The addresses are filtered first, because a Service may list thousands of them and thousands of
        // ports.
        let is_relevant = |ip: &IpAddr| machine.has(*ip) || claimed.contains(&ip.to_canonical());
        let mut claims = at(
            Role::ExternalIp,
            self.service,
            convert::external_ips(self.service).filter(is_relevant),
        );
        if claims.is_empty() {
            return claims;
        }
        let served = self.ports_with_backend(|_, _| true);
        let may_sleep = sleep::settings(self.service).is_some();
        claims.retain(|claim| {
            let can_serve = may_sleep || served.contains(&(claim.protocol, claim.address.port()));
            can_serve && machine.has(claim.address.ip()) || ports.holds(self.name, claim)
        });
        claims
    }

    /// Replaces the Service's claims. A LoadBalancer that cannot have all its ports at the node's address
    /// takes no further one there, so that it does not block others while it waits. Returns the reason in
    /// that case.
    async fn claim<'d>(
        &self,
        ports: &Ports,
        probe: &impl Probe,
        declared: impl Fn() -> &'d Sockets,
    ) -> Option<ListenFailure> {
        let mut balancer = self.balancer();
        let new: Vec<_> = balancer
            .iter()
            .copied()
            .filter(|claim| !ports.holds(self.name, claim))
            .collect();
        let mut claims = node_ports(self.service, self.location);
        let obstacle = match (
            new.first(),
            ports.ask_for_room(self.name, claims.len() + balancer.len()),
        ) {
            (Some(claim), Err(reserved)) => Some(self.failure(claim.address, &reserved.into())),
            _ => self.first_obstacle(&new, ports, probe).await,
        };
        if !balancer.is_empty() {
            let spare = self
                .location
                .spare_addresses()
                .into_iter()
                .chain(self.location.localhost());
            // A load balancer does not start to use a spare address for a port that a Service asks for there
            // by name.
            let is_free = |claim: &Claim| {
                claim.address.ip().is_loopback()
                    || ports.holds(self.name, claim)
                    || !declared().contains(&(claim.protocol, claim.address))
            };
            balancer.extend(at(Role::Spare, self.service, spare).into_iter().filter(is_free));
        }
        if obstacle.is_some() {
            balancer.retain(|claim| ports.holds(self.name, claim));
        }
        claims.extend(balancer);
        claims.extend(assigned(self.service, self.location));
        claims.extend(self.external_ips(ports));
        ports.claim(self.name, claims);
        obstacle
    }

    async fn first_obstacle(
        &self,
        claims: &[Claim],
        ports: &Ports,
        probe: &impl Probe,
    ) -> Option<ListenFailure> {
        if claims.is_empty() {
            return None;
        }
        // A pod on the host's network answers on such a port itself.
        let on_host = self.ports_with_backend(|backend, port| {
            backend.address.port() == port && self.location.host_ips.contains(&backend.address.ip())
        });
        for claims in claims.chunks(PROBES_AT_ONCE) {
            let mut checks = Vec::new();
            for claim in claims {
                if !on_host.contains(&(claim.protocol, claim.address.port())) {
                    checks.push(self.check(*claim, ports, probe));
                }
            }
            let outcomes = futures::future::join_all(checks).await;
            if let Some(failure) = outcomes.into_iter().find_map(Result::err) {
                return Some(failure);
            }
        }
        None
    }

    /// Checks that the table and the kernel would both let the Service listen as `claim` asks.
    async fn check(&self, claim: Claim, ports: &Ports, probe: &impl Probe) -> Result<(), ListenFailure> {
        let outcome = match ports.ask(self.name, claim) {
            Ok(()) => probe.can_listen(self.name, claim.protocol, claim.address).await,
            Err(reserved) => Err(reserved.into()),
        };
        outcome.map_err(|error| self.failure(claim.address, &error))
    }

    fn failure(&self, address: SocketAddr, error: &io::Error) -> ListenFailure {
        let node = &self.location.node;
        let attempt =
            format!("the load balancer does not get the address of node {node}: listen on {address}");
        ListenFailure::new(&attempt, address, error)
    }
}

/// The kind of an address that is not this machine's.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Place<'a> {
    /// An address of these other nodes. Machines behind different routers may have the same one.
    Nodes(&'a [KnownNode]),
    /// An address of the machine around the nodes of `skiff up --nodes`, where the switch publishes the
    /// cluster's ports.
    Switch,
    /// An address of the Service range, which a root node has a route to.
    ClusterIp,
    /// An address of the pod range, which a root node has a route to.
    Pod,
    /// Any other address, which may be that of a load balancer.
    Other,
}

impl Place<'_> {
    /// Whether node ports, the Ingress and Gateways answer there.
    pub fn has_node_ports(self) -> bool {
        matches!(self, Self::Nodes(_) | Self::Switch)
    }
}

/// Whether a TCP connection to `to`, which is not on this machine, may reach a Service.
pub(crate) fn is_exposed_at(service: &Service, to: SocketAddr, place: Place<'_>) -> bool {
    if let Place::Nodes(nodes) = place
        && nodes
            .iter()
            .all(|node| node.notice.registry_ports.contains(&to.port()))
    {
        return false;
    }
    let has = |number| numbered(service, number).any(|port| port == (Protocol::Tcp, to.port()));
    if place.has_node_ports() && has(|port| port.node_port) {
        return true;
    }
    if !has(|port| Some(port.port)) || convert::is_for_gateway(service) {
        return false;
    }
    let mut shown = convert::balancer_addresses(service);
    match place {
        Place::Switch => shown.next().is_some(),
        Place::ClusterIp => service.cluster_ips().contains(&to.ip()),
        // A load balancer that shows one address of a node listens at its others too.
        Place::Nodes(nodes) => {
            shown.any(|ip| ip == to.ip() || nodes.iter().any(|node| node.listed.contains(&ip)))
                || convert::external_ips(service).any(|ip| ip == to.ip())
        }
        Place::Pod | Place::Other => shown.any(|ip| ip == to.ip()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use skiff_protocol::names::load_balancer::FROM_POOL;

    use super::*;

    #[test]
    fn a_service_claims_only_the_ports_of_a_pool_address_that_the_controller_has_granted() {
        let claimed = |listed| {
            let condition = json!({"type": FROM_POOL, "status": "True", "reason": "", "message": "", "lastTransitionTime": "2020-01-01T00:00:00Z"});
            let service = json!({
                "spec": {"type": "LoadBalancer", "ports": [{"port": 80}, {"port": 81}, {"port": 82}]},
                "status": {"conditions": [condition], "loadBalancer": {"ingress": [{"ip": "192.0.2.1", "ports": listed}]}},
            });
            let claims = assigned(
                &serde_json::from_value(service).unwrap(),
                &NodeLocation::default(),
            );
            Vec::from_iter(claims.iter().map(|claim| claim.address.port()))
        };
        assert_eq!(claimed(json!(null)), [80, 81, 82]);
        assert_eq!(
            claimed(json!([{"port": 80, "protocol": "TCP"}, {"port": 81, "protocol": "TCP", "error": "x"}])),
            [80]
        );
    }
}
