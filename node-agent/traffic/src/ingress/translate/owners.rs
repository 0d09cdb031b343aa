//! Decides which namespace owns each host.

use std::collections::{HashMap, HashSet};

use skiff_ingress::Host;
use skiff_protocol::ingress::claims::Claim;

use crate::ingress::source::{ClaimRank, Source};

/// The first claim on each host.
pub(super) struct Owners<'a> {
    hosts: HashMap<Host, ClaimRank<'a>>,
    /// Each host with the namespaces that have a route for it.
    routed: HashSet<(Host, &'a str)>,
}

impl<'a> Owners<'a> {
    pub fn new(ingresses: &[&'a Source]) -> Self {
        let mut claims = Vec::new();
        let mut routed = HashSet::new();
        for ingress in ingresses {
            let hosts = ingress.claimed_hosts();
            claims.extend(hosts.map(|host| (ingress.claim_rank(Claim::Host(host)), Host::parse(host))));
            let served = ingress.routes().into_iter().map(|route| route.host);
            // An access rule gives each restricted host a route that answers 403, if the host has no other.
            let closed = ingress
                .restricted_hosts()
                .into_iter()
                .filter(|host| *host != Host::Any);
            routed.extend(
                served
                    .chain(closed)
                    .map(|host| (host, ingress.namespace.as_str())),
            );
        }
        claims.sort_by_key(|(claim_rank, _)| claim_rank.order());
        let mut owners = Self {
            hosts: HashMap::new(),
            routed,
        };
        for (claim_rank, host) in claims {
            // A name with routes of its own would hide the routes by which the owner of its wildcard serves
            // it.
            let is_taken = wildcard_of(&host).is_some_and(|wildcard| {
                owners.get(&wildcard).is_some_and(|owner| {
                    let mut serving = [wildcard, Host::Any].into_iter();
                    claim_rank.yields_to(owner.ingress)
                        && serving.any(|host| owners.has_routes(owner.ingress, host))
                })
            });
            if !is_taken {
                owners.hosts.entry(host).or_insert(claim_rank);
            }
        }
        owners
    }

    /// Returns the first claim on a host. There is none if all claims yield to its wildcard.
    pub fn get(&self, host: &Host) -> Option<ClaimRank<'a>> {
        self.hosts.get(host).copied()
    }

    /// Returns the first claim on a host, or else on the wildcard that all claims yield to.
    pub fn get_or_wildcard(&self, host: &Host) -> Option<ClaimRank<'a>> {
        self.get(host).or_else(|| self.get(&wildcard_of(host)?))
    }

    /// Returns the Ingress that owns the routes of a host. Routes without a host belong to no namespace.
    pub fn route_owner(&self, host: &Host) -> Option<&'a Source> {
        if *host == Host::Any {
            return None;
        }
        Some(self.get(host)?.ingress)
    }

    pub fn iter(&self) -> impl Iterator<Item = (&Host, ClaimRank<'a>)> {
        self.hosts.iter().map(|(host, claim_rank)| (host, *claim_rank))
    }

    /// Whether the routes of a host belong to the namespace of `ingress`.
    pub fn is_owner(&self, ingress: &Source, host: &Host) -> bool {
        self.route_owner(host)
            .is_some_and(|owner| owner.namespace == ingress.namespace)
    }

    /// Returns the owner that serves `host` by a wildcard or by rules without a host, which a route of
    /// `guest` would hide.
    pub fn hidden_by(&self, guest: ClaimRank<'_>, host: &Host) -> Option<&'a Source> {
        if *host == Host::Any {
            return None;
        }
        let owner = self.get_or_wildcard(host)?.ingress;
        let mut broader = wildcard_of(host).into_iter().chain([Host::Any]);
        let is_hidden = guest.yields_to(owner) && broader.any(|host| self.has_routes(owner, host));
        (is_hidden || self.get(host).is_none()).then_some(owner)
    }

    fn has_routes(&self, ingress: &'a Source, host: Host) -> bool {
        self.routed.contains(&(host, ingress.namespace.as_str()))
    }
}

/// Returns the wildcard that covers an exact name.
pub(super) fn wildcard_of(host: &Host) -> Option<Host> {
    let Host::Exact(name) = host else { return None };
    Some(Host::Wildcard(name.split_once('.')?.1.to_owned()))
}
