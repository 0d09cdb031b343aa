//! Decides whether a namespace may have a certificate for a host.
//!
//! The CA cannot decide ownership, because the nodes answer the challenges of all namespaces.

use std::collections::{HashMap, HashSet};

use skiff_gateway::covers;

use super::source::{Role, Source};
use crate::mirror::Key;

pub struct Owners<'a> {
    /// The served objects that name each host or wildcard.
    claims: HashMap<&'a str, Vec<&'a Source>>,
    /// The Gateways and ListenerSets, by namespace and name.
    parents: HashMap<Key, Vec<&'a Source>>,
}

impl<'a> Owners<'a> {
    pub fn new(sources: &[&'a Source]) -> Self {
        let mut parents = HashMap::<_, Vec<_>>::new();
        for &source in sources {
            if matches!(source.role, Role::Gateway { .. } | Role::ListenerSet { .. }) {
                parents.entry(source.key()).or_default().push(source);
            }
        }
        let mut claims = HashMap::<_, Vec<_>>::new();
        for &source in sources {
            let mut hosts: HashSet<_> = source.hosts.iter().collect();
            if let Role::Route { parents: keys } = &source.role {
                let listeners = keys
                    .iter()
                    .filter_map(|key| parents.get(key))
                    .flatten()
                    .flat_map(|parent| &parent.hosts);
                // A route's wildcard is no claim, or any tenant could block a whole domain.
                hosts.retain(|host| {
                    !host.starts_with('*') && listeners.clone().any(|listener| covers(listener, host))
                });
            }
            for host in hosts {
                claims.entry(host.as_str()).or_default().push(source);
            }
        }
        for (host, sources) in &mut claims {
            sources.sort_by_cached_key(|&source| source.claim_rank(host));
        }
        Self { claims, parents }
    }

    pub fn gateway_of(&self, source: &Source) -> Option<&'a Source> {
        let Role::ListenerSet { gateway } = &source.role else {
            return None;
        };
        self.parents
            .get(gateway)?
            .iter()
            .copied()
            .find(|parent| matches!(parent.role, Role::Gateway { .. }))
    }

    fn claims(&self, host: &str) -> impl Iterator<Item = &'a Source> + use<'_, 'a> {
        self.claims.get(host).into_iter().flatten().copied()
    }

    /// Returns the Ingress that owns a host: the first to name it, unless a wildcard came earlier and is not
    /// shared.
    pub fn ingress(&self, host: &str) -> Option<&'a Source> {
        let wildcard = wildcards(host).next().unwrap_or_else(|| "*".to_owned());
        let above = self.claims(&wildcard).find(|source| source.is_ingress());
        let yields = |source: &Source| {
            above.is_some_and(|above| {
                above.claim_rank(&wildcard) < source.claim_rank(host)
                    && !above.shares_with(source.namespace())
            })
        };
        self.claims(host)
            .find(|source| source.is_ingress() && !yields(source))
            .or(above)
    }

    /// Returns an object of another namespace that uses the host, and may have been first. The order of
    /// claims is known only among Ingresses: the age of a Gateway proves nothing, because an edit can add a
    /// host.
    pub fn conflict(&self, applicant: &Source, host: &str) -> Option<&'a Source> {
        let names = wildcards(host).chain([host.to_owned()]);
        let gateways = names
            .flat_map(|name| self.claims(&name))
            .filter(|source| !source.is_ingress());
        gateways
            .chain(self.ingress(host))
            .find(|source| !source.shares_with(applicant.namespace()))
    }
}

/// Returns the wildcards that cover a host, the narrowest first. For an Ingress, only the narrowest applies.
fn wildcards(host: &str) -> impl Iterator<Item = String> {
    host.match_indices('.')
        .map(|(dot, _)| format!("*{}", &host[dot..]))
}
