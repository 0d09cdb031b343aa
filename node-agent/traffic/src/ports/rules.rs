//! Decides who gets each address, protocol and port of the host. No I/O.
//!
//! Claims are considered in the order of their [`Rank`], and among equals in the order in which they were
//! made. A claim is granted unless it conflicts with one that was granted before it. The age of an object
//! plays no part.

use std::{collections::HashMap, net::IpAddr, sync::Arc};

use serde::{Deserialize, Serialize};
use skiff_netns_proxy::Reserved;

use super::claim::{Claim, Purpose, Role, object_of};

/// The budget of claims of one namespace, whether they are granted or not.
pub(crate) const MAX_CLAIMS: usize = 8192;

/// A claim, with the facts about its owner that the decision needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Request {
    pub owner: Arc<str>,
    pub claim: Claim,
    /// Whether the owner has this address and port already.
    pub is_held: bool,
}

/// The administrator's settings that bear on the decision.
#[derive(Clone, Debug, Default)]
pub struct Policy {
    /// Whether all addresses but those of loopback are refused.
    pub is_local_only: bool,
    /// The objects that may be registries.
    pub registry_services: RegistryServices,
}

/// The values of `--registry-service`: `NAMESPACE/NAME` for a Service, or `NAMESPACE/*` for every listener of
/// a namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegistryServices(pub Vec<String>);

impl RegistryServices {
    /// Whether the Service with this namespace and name is allowed.
    pub(super) fn allows_service(&self, namespace: &str, name: &str) -> bool {
        self.names_in(namespace)
            .any(|allowed| allowed == "*" || allowed == name)
    }

    /// Whether a claim of a Service, a pod or a Gateway is allowed.
    pub(super) fn allows(&self, owner: &str, role: Role) -> bool {
        object_of(owner).is_some_and(|(namespace, name)| {
            self.allows_service(namespace, if role.is_of_service() { name } else { "*" })
        })
    }

    /// Whether anything of this namespace is allowed.
    pub(crate) fn has_namespace(&self, namespace: &str) -> bool {
        self.names_in(namespace).next().is_some()
    }

    fn names_in(&self, namespace: &str) -> impl Iterator<Item = &str> {
        self.0
            .iter()
            .filter_map(move |entry| entry.strip_prefix(namespace)?.strip_prefix('/'))
    }
}

/// The reason why a claim is refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Refusal {
    /// The address is not one of loopback, and the cluster is closed to the network.
    LocalOnly,
    /// The claimant's namespace has used up its budget of claims.
    OverBudget,
    /// A conflicting claim was granted.
    Taken { owner: Arc<str>, role: Role },
}

/// Whether a claim is granted.
pub(super) type ClaimResult = Result<(), Refusal>;

/// The order in which claims are considered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Own,
    ConfiguredIngress,
    /// The Ingress serves all namespaces, so it keeps its port even within the range of node ports.
    HeldIngress,
    HeldNodePort,
    /// The API has given the number to this Service, so whatever else has it must yield.
    NewNodePort,
    Holder,
    /// A new claim that serves all namespaces, or that is for an address which a controller has given to the
    /// claimant.
    Entitled,
    /// A holder of an address that nobody has given to it.
    Guest,
    Newcomer,
}

fn rank(request: &Request) -> Rank {
    match (request.claim.role, request.is_held) {
        (Role::Own(_) | Role::Registry, _) => Rank::Own,
        (Role::ConfiguredIngress(_), _) => Rank::ConfiguredIngress,
        (Role::Ingress(_), true) => Rank::HeldIngress,
        (Role::NodePort, true) => Rank::HeldNodePort,
        (Role::NodePort, false) => Rank::NewNodePort,
        (Role::ExternalIp | Role::Spare, true) => Rank::Guest,
        (_, true) => Rank::Holder,
        (Role::Ingress(_) | Role::Assigned | Role::PoolGateway, false) => Rank::Entitled,
        (_, false) => Rank::Newcomer,
    }
}

/// Returns a result for each request. Claims on different protocols or ports never affect each other, so a
/// caller may pass only those on the ports that have changed.
pub(super) fn decide(requests: &[Request], policy: &Policy) -> Vec<ClaimResult> {
    let mut order: Vec<_> = requests.iter().enumerate().collect();
    order.sort_by_key(|(_, request)| rank(request));
    let mut results = vec![Ok(()); requests.len()];
    let mut ports: HashMap<_, Grants<'_>> = HashMap::new();
    for (index, request) in order {
        let Claim {
            role,
            protocol,
            address,
        } = request.claim;
        let grants = ports.entry((protocol, address.port())).or_default();
        if policy.is_local_only
            && !address.ip().is_loopback()
            && !matches!(role, Role::Own(_) | Role::Registry)
        {
            results[index] = Err(Refusal::LocalOnly);
        } else if let Some(conflict) = grants.find_conflict(request, policy) {
            results[index] = Err(Refusal::Taken {
                owner: Arc::clone(&conflict.owner),
                role: conflict.claim.role,
            });
        } else {
            grants.add(request);
        }
    }
    results
}

/// The granted claims on one protocol and port. Thousands of addresses of a pool may share a port, so they
/// are indexed.
#[derive(Default)]
struct Grants<'a> {
    all: Vec<&'a Request>,
    everywhere: Vec<&'a Request>,
    by_address: HashMap<IpAddr, Vec<&'a Request>>,
}

impl<'a> Grants<'a> {
    fn add(&mut self, request: &'a Request) {
        self.all.push(request);
        if request.claim.is_everywhere() {
            self.everywhere.push(request);
        } else {
            self.by_address
                .entry(request.claim.address.ip())
                .or_default()
                .push(request);
        }
    }

    /// Finds a granted claim that `request` conflicts with.
    fn find_conflict(&self, request: &Request, policy: &Policy) -> Option<&'a Request> {
        let conflicts = |granted: &&Request| {
            overlap(&granted.claim, &request.claim) && !may_share(granted, request, policy)
        };
        if request.claim.is_everywhere() || request.claim.role == Role::Balancer {
            return self.all.iter().copied().find(conflicts);
        }
        let at_address = self
            .by_address
            .get(&request.claim.address.ip())
            .into_iter()
            .flatten();
        self.everywhere.iter().chain(at_address).copied().find(conflicts)
    }
}

fn overlap(one: &Claim, other: &Claim) -> bool {
    one.is_everywhere() || other.is_everywhere() || one.is_same_place(other)
}

/// Whether two overlapping claims can both be granted.
fn may_share(one: &Request, other: &Request, policy: &Policy) -> bool {
    let admits = |host: &Request, guest: &Request| match (host.claim.role, guest.claim.role) {
        (Role::Own(_), role) => matches!(role, Role::Own(_) | Role::Registry),
        // A listener that was there before the registry was configured stays, and pulls refuse it. A registry
        // behind the Ingress is told apart by its host name.
        (Role::Registry, role) => {
            guest.is_held
                || role == Role::Registry
                || role.ingress_greeting().is_some()
                || policy.registry_services.allows(&guest.owner, role)
        }
        // The server has settled the conflicts among Gateways, and the HTTP proxy serves them and the Ingress
        // together.
        (Role::PoolGateway, role) => role.is_of_gateway() || role.ingress_greeting().is_some(),
        (Role::Gateway(greeting), role) => role.is_of_gateway() || role.ingress_greeting() == Some(greeting),
        _ => false,
    };
    one.owner == other.owner || admits(one, other) || admits(other, one)
}

impl Refusal {
    /// Words the refusal for an event of `claimant`. A tenant reads the event, so it names no object of
    /// another namespace.
    pub fn explain(&self, claimant: &str) -> Reserved {
        let (owner, role) = match self {
            Self::LocalOnly => {
                let owner =
                    "other programs, because the cluster stays on loopback unless it is started with --lan"
                        .to_owned();
                return Reserved { owner };
            }
            Self::OverBudget => {
                let owner = format!(
                    "other namespaces, because a namespace may claim at most {MAX_CLAIMS} addresses and ports of a node"
                );
                return Reserved { owner };
            }
            Self::Taken { owner, role } => (owner, *role),
        };
        let object = |kind: &str| match (object_of(owner), object_of(claimant)) {
            (Some((namespace, name)), Some((own, _))) if namespace == own => {
                format!("the {kind} {namespace}/{name}")
            }
            (_, Some(_)) => format!("a {kind} of another namespace"),
            (_, None) => format!("a {kind}"),
        };
        let owner = match role {
            Role::Own(Purpose::Api) => "the API server".to_owned(),
            Role::Own(Purpose::Kubelet) => "the kubelet endpoint".to_owned(),
            Role::Own(Purpose::Forwarder) => "the API forwarder".to_owned(),
            Role::Own(Purpose::Tunnel) => "the tunnel between nodes".to_owned(),
            Role::Own(Purpose::Relay) => "the relay between nodes".to_owned(),
            Role::Own(Purpose::ProxyHealth) => "the health checks of the Service proxy".to_owned(),
            Role::Own(Purpose::SharedWithPods) => "the program that --host-loopback-port names".to_owned(),
            Role::Registry => "a registry or mirror of the node; an administrator can allow a Service there with --registry-service".to_owned(),
            Role::Ingress(_) | Role::ConfiguredIngress(_) => "the built-in Ingress".to_owned(),
            Role::Gateway(_) | Role::PoolGateway => object("Gateway"),
            Role::HostPort => object("pod"),
            Role::NodePort | Role::Balancer | Role::Spare | Role::Assigned | Role::ExternalIp => object("Service"),
        };
        Reserved { owner }
    }
}

#[cfg(test)]
mod tests {
    use skiff_netns_proxy::Protocol;

    use super::*;
    use crate::ports::Greeting::{Http, Opaque, Tls};

    fn request(owner: &str, role: Role, ip: &str, is_held: bool) -> Request {
        Request {
            owner: owner.into(),
            claim: Claim::new(role, Protocol::Tcp, ip.parse().ok(), 80),
            is_held,
        }
    }

    fn granted(requests: &[Request]) -> Vec<bool> {
        let policy = Policy {
            registry_services: RegistryServices(vec!["ops/registry".into(), "hub/*".into()]),
            ..Policy::default()
        };
        decide(requests, &policy).iter().map(Result::is_ok).collect()
    }

    const TENANTS: [Role; 7] = [
        Role::NodePort,
        Role::HostPort,
        Role::Balancer,
        Role::Spare,
        Role::Assigned,
        Role::ExternalIp,
        Role::Gateway(Opaque),
    ];

    #[test]
    fn an_own_port_is_refused_even_to_its_holder_in_every_spelling_that_overlaps_it() {
        let own = request("skiff", Role::Own(Purpose::Forwarder), "127.0.0.1", false);
        for role in TENANTS
            .into_iter()
            .chain([Role::Ingress(Http), Role::ConfiguredIngress(Http)])
        {
            for ip in ["127.0.0.1", "0.0.0.0", "::", "::ffff:127.0.0.1", "::ffff:0.0.0.0"] {
                assert_eq!(
                    granted(&[request("red/a", role, ip, true), own.clone()]),
                    [false, true],
                    "{role:?} {ip}"
                );
            }
            let mut udp = request("red/a", role, "::", false);
            udp.claim.protocol = Protocol::Udp;
            assert_eq!(
                granted(&[request("red/a", role, "192.0.2.1", false), udp, own.clone()]),
                [true; 3]
            );
        }
    }

    #[test]
    fn a_holder_yields_only_to_a_node_port_or_as_a_guest_to_an_entitled_newcomer() {
        for held in TENANTS {
            for new in TENANTS.into_iter().chain([Role::Ingress(Http)]) {
                let yields = matches!(held, Role::Spare | Role::ExternalIp)
                    && matches!(new, Role::Assigned | Role::Ingress(_))
                    || new == Role::NodePort && held != Role::NodePort;
                let is_shared = held.is_of_gateway() && new.is_of_gateway();
                let requests = [
                    request("red/a", new, "192.0.2.1", false),
                    request("blue/a", held, "192.0.2.1", true),
                ];
                assert_eq!(
                    granted(&requests),
                    [yields || is_shared, !yields],
                    "{held:?} against {new:?}"
                );
            }
        }
    }

    #[test]
    fn the_ingress_keeps_its_port_against_a_node_port() {
        let requests = [
            request("red/a", Role::NodePort, "::", false),
            request("ingress", Role::Ingress(Http), "::", true),
        ];
        assert_eq!(granted(&requests), [false, true]);
    }

    #[test]
    fn load_balancers_compete_for_the_node_whatever_its_address_is_now() {
        let held = request("blue/a", Role::Balancer, "192.0.2.1", true);
        assert_eq!(
            granted(&[request("red/a", Role::Balancer, "192.0.2.2", false), held]),
            [false, true]
        );
    }

    #[test]
    fn a_gateway_shares_a_port_of_the_ingress_only_with_the_same_protocol_or_at_its_own_address() {
        for (role, is_shared) in [
            (Role::Gateway(Http), true),
            (Role::Gateway(Tls), false),
            (Role::Gateway(Opaque), false),
            (Role::PoolGateway, true),
        ] {
            let ingress = request("ingress", Role::Ingress(Http), "::", true);
            assert_eq!(
                granted(&[ingress, request("blue/edge:gateway-80", role, "192.0.2.7", false)]),
                [true, is_shared]
            );
        }
    }

    #[test]
    fn a_registry_admits_only_holders_and_what_the_administrator_has_allowed() {
        for (owner, role, is_admitted) in [
            ("red/registry", Role::Balancer, false),
            ("red/registry", Role::Assigned, false),
            ("ops/registry", Role::Balancer, true),
            ("ops/registry:node-ports", Role::NodePort, true),
            ("ops/registry-2", Role::NodePort, false),
            ("ops/registry:hostport:80", Role::HostPort, false),
            ("hub/proxy:hostport:80", Role::HostPort, true),
            ("hub-2/proxy", Role::NodePort, false),
            ("ingress", Role::Ingress(Http), true),
        ] {
            let requests = [
                request(owner, role, "127.0.0.1", false),
                request("skiff", Role::Registry, "::", false),
            ];
            assert_eq!(granted(&requests), [is_admitted, true], "{owner}");
            assert_eq!(
                granted(&[request(owner, role, "127.0.0.1", true), requests[1].clone()]),
                [true; 2]
            );
        }
    }

    #[test]
    fn a_local_only_node_grants_only_loopback() {
        let policy = Policy {
            is_local_only: true,
            ..Policy::default()
        };
        let requests = ["::", "192.0.2.1", "127.0.0.2"].map(|ip| request("red/a", Role::HostPort, ip, true));
        assert_eq!(
            decide(&requests, &policy),
            [Err(Refusal::LocalOnly), Err(Refusal::LocalOnly), Ok(())]
        );
    }

    #[test]
    fn a_refusal_names_only_objects_of_the_same_namespace() {
        let refusal = Refusal::Taken {
            owner: "blue/web-1:hostport:80".into(),
            role: Role::HostPort,
        };
        let owners = ["blue/a", "red/a", "ingress"].map(|claimant| refusal.explain(claimant).owner);
        assert_eq!(
            owners,
            ["the pod blue/web-1", "a pod of another namespace", "a pod"]
        );
    }
}
