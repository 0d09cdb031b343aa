//! Fills the route table in the order of the claims.
//!
//! A late claim gets only the requests that no earlier route of another namespace matches, unless its
//! namespace owns the host. This module reports the conflicts that it can see, and decides which namespaces
//! are one tenant. The proxy keeps tenants apart.

use std::collections::{HashMap, HashSet};

use skiff_ingress::{Host, PathMatch, Rule, Upstream};

use super::{
    Translator, describe,
    table::{Condition, Draft, Rank, Scope, Table},
};
use crate::{
    access::pattern_prefix,
    ingress::{
        annotations::Canary,
        patterns::Syntax,
        source::{Source, SourceRoute},
    },
};

impl<'a> Translator<'a> {
    pub(super) fn add_routes(&mut self, ingresses: &[&'a Source]) {
        let mut routes: Vec<_> = ingresses.iter().flat_map(|ingress| ingress.routes()).collect();
        routes.sort_by_cached_key(|route| {
            (
                route.claim_rank.ingress.settings.canary.is_some(),
                self.is_late_guest(route),
                route.claim_rank.order(),
            )
        });
        let mut table = Table::default();
        let mut uncovered = Vec::new();
        for (rank, route) in (1..).zip(routes) {
            let ingress = route.claim_rank.ingress;
            let condition = self.condition(&route);
            let is_literal = condition.as_ref().is_none_or(|condition| condition.is_literal);
            if is_literal && ingress.restriction.is_some() && ingress.settings.canary.is_none() {
                let prefix = match (route.text, &route.path) {
                    (Some(text), _) if condition.is_none() => pattern_prefix(text).or(Some(text)),
                    (Some(text), PathMatch::Prefix(_)) => pattern_prefix(text),
                    _ => None,
                };
                if let Some(prefix) = prefix {
                    uncovered.push((ingress, route.host.clone(), prefix, rank));
                }
            }
            let Some(condition) = condition else { continue };
            let conflict = match &ingress.settings.canary {
                Some(canary) => self.add_canary(&mut table, &route, &condition, canary),
                None => self.add_route(&mut table, &route, condition, rank),
            };
            if let Some(conflict) = conflict {
                let what = match route.text {
                    Some(path) => format!("path {path:?}"),
                    None => "the default backend".to_owned(),
                };
                let message = format!("{what} of {} {conflict}", describe(&route.host));
                self.warn(ingress, "RouteConflict", message);
            }
        }
        self.add_slash_redirects(&mut table, ingresses);
        self.add_app_roots(&mut table);
        // Not even a namespace that a host is shared with can keep a route from being closed.
        table.narrow(Scope::Namespace);
        self.add_passthroughs(&mut table);
        self.close_prefixes(&mut table, uncovered);
        self.close_hosts(&mut table, ingresses);
        self.add_www_redirects(&mut table, ingresses);
        self.reserve_hosts(&mut table);
        self.plan.table.routes = table.finish();
    }

    /// Marks the hosts whose owner has no route there, such as a name that only a `tls` entry has.
    fn reserve_hosts(&self, table: &mut Table<'a>) {
        let routes = table.routes.iter();
        let routed: HashSet<_> = routes
            .map(|route| (&route.host, &route.ingress.namespace))
            .collect();
        let mut reserved: Vec<_> = self
            .owners
            .iter()
            .filter(|(host, owner)| {
                **host != Host::Any && !routed.contains(&(*host, &owner.ingress.namespace))
            })
            .collect();
        reserved.sort_by_key(|(host, _)| *host);
        for (host, owner) in reserved {
            let draft = Draft::empty(owner.ingress, host.clone(), PathMatch::Reserved, Rank::MAX);
            table.push(draft);
        }
    }

    fn is_late_guest(&self, route: &SourceRoute<'_>) -> bool {
        route.claim_rank.is_late && !self.owners.is_owner(route.claim_rank.ingress, &route.host)
    }

    /// Returns the condition of a route, reading its path as ingress-nginx would where annotations or the
    /// class ask for that. Returns `None` for an invalid pattern.
    fn condition(&mut self, route: &SourceRoute<'a>) -> Option<Condition> {
        let ingress = route.claim_rank.ingress;
        let (text, prefix, syntax) = match route.text {
            Some(text) if self.hosts.get(ingress, &route.host).is_regex => {
                (text, pattern_prefix(text).unwrap_or(text), Syntax::Regex)
            }
            Some(text)
                if route.is_implementation_specific
                    && !text.ends_with('/')
                    && self.has_nginx_defaults(ingress) =>
            {
                (text, text, Syntax::Literal)
            }
            _ => return Some(route.path.clone().into()),
        };
        let pattern = match ingress.patterns.compile(text, syntax) {
            Ok(pattern) => pattern,
            Err(error) => {
                let message = format!("path {text:?} is not served: {error}");
                self.warn(ingress, "InvalidPath", message);
                return None;
            }
        };
        let owner = self.owners.route_owner(&route.host);
        Some(Condition {
            path: PathMatch::Prefix(prefix.to_owned()),
            pattern: Some(pattern),
            is_literal: syntax == Syntax::Literal,
            is_confined: !owner.is_some_and(|owner| owner.shares_with(ingress)),
        })
    }

    /// Adds a route, or describes its conflict.
    fn add_route(
        &mut self,
        table: &mut Table<'a>,
        route: &SourceRoute<'a>,
        condition: Condition,
        rank: Rank,
    ) -> Option<String> {
        let ingress = route.claim_rank.ingress;
        let rule = self.rule(route, &condition);
        if let Some(index) = table.same(ingress, &route.host, &condition) {
            let winner = &mut table.routes[index];
            if winner.ingress.namespace == ingress.namespace {
                if ingress.restriction.is_some() && winner.rule.guards != rule.guards {
                    self.close(winner, ingress);
                    return None;
                }
                if winner.rule == rule {
                    return None;
                }
            }
            return Some(format!("is already served by Ingress {}", winner.ingress.key()));
        }
        let host = &route.host;
        let broader = table.broader(ingress, &route.host, &condition.path);
        let broader = broader.map(|index| table.routes[index].ingress);
        if let Some(conflict) = self.intrusion(route, &condition.path, broader) {
            return Some(conflict);
        }
        // The route may take requests from a broader one, and from an owner that shares the host.
        let owner = self.owners.route_owner(host);
        let sharing = owner.filter(|owner| owner.shares_with(ingress));
        for senior in broader.into_iter().chain(sharing) {
            table.join(host, ingress, senior);
        }
        table.push(Draft {
            ingress,
            host: host.clone(),
            condition,
            rule,
            rank,
        });
        None
    }

    /// Describes how a route would take requests from a namespace with an earlier claim.
    fn intrusion(
        &self,
        route: &SourceRoute<'a>,
        path: &PathMatch,
        broader: Option<&'a Source>,
    ) -> Option<String> {
        let SourceRoute { claim_rank, host, .. } = route;
        let is_late_guest = self.is_late_guest(route);
        let overtaken = broader.filter(|other| is_late_guest && claim_rank.yields_to(other));
        let conflict = self.owners.hidden_by(*claim_rank, host).or(overtaken);
        if let Some(conflict) = conflict {
            return Some(format!(
                "would take requests from Ingress {}, which was there first",
                conflict.key()
            ));
        }
        // The proxy refuses a request whose two readings select different routes.
        let is_ambiguous = is_late_guest && path.canonical().1;
        is_ambiguous.then(|| "is ambiguous, and another namespace uses the host".to_owned())
    }

    /// Adds a second backend to the route with the same host and path, or describes why not.
    fn add_canary(
        &mut self,
        table: &mut Table<'a>,
        route: &SourceRoute<'a>,
        condition: &Condition,
        canary: &Canary,
    ) -> Option<String> {
        let ingress = route.claim_rank.ingress;
        let main = table
            .same(ingress, &route.host, condition)
            .map(|index| &mut table.routes[index]);
        // Sharing a host lets another namespace add paths. It never gives away the requests of an existing
        // route.
        let Some(main) = main.filter(|main| main.ingress.namespace == ingress.namespace) else {
            return Some("is a canary, but no other Ingress of the namespace serves it".to_owned());
        };
        if main.rule.backends.len() > 1 {
            return Some("has a canary already".to_owned());
        }
        let own = &ingress.settings.access;
        let inherited = &main.ingress.settings.access;
        if ingress.closure.is_some() || own.restricts() && own != inherited {
            return Some(format!(
                "is a canary with other access rules than Ingress {}, and gets no requests",
                main.ingress.key()
            ));
        }
        let rule = &mut main.rule;
        rule.backends.push(self.backend(route, main.ingress).0);
        for (backend, weight) in rule.backends.iter_mut().zip(canary.weights) {
            backend.weight = weight;
        }
        rule.overrides = canary.overrides(&ingress.patterns);
        rule.falls_back = true;
        let own_affinity = || Some(ingress.settings.cookie.as_ref()?.affinity(condition.prefix()));
        rule.affinity = rule.affinity.take().or_else(own_affinity);
        if let Some(affinity) = &mut rule.affinity {
            affinity.pins_backend = canary.is_sticky;
        }
        None
    }

    /// Gives the TLS connections of a host to the backend of its path `/`. The proxy then sees no paths or
    /// passwords.
    fn add_passthroughs(&mut self, table: &mut Table<'a>) {
        let mut asking: Vec<_> = (0..table.routes.len())
            .filter(|index| table.routes[*index].ingress.settings.is_passthrough)
            .collect();
        if asking.is_empty() {
            return;
        }
        asking.sort_by_key(|index| table.routes[*index].condition.prefix().len());
        let mut restricted = HashMap::<_, Vec<_>>::new();
        let mut seen = HashSet::new();
        for Draft { ingress, host, .. } in &table.routes {
            if ingress.restriction.is_some() {
                let key = (host.clone(), &ingress.namespace);
                restricted.entry(key).or_default().push(*ingress);
            }
        }
        for index in asking {
            let Draft {
                ingress,
                ref host,
                ref rule,
                ..
            } = table.routes[index];
            if !self.owners.is_owner(ingress, host) {
                let host = describe(host);
                let message = format!("ssl-passthrough needs a host that the namespace owns, unlike {host}");
                self.warn(ingress, "RouteConflict", message);
            } else if seen.insert(host.clone()) {
                let mut others = restricted
                    .get(&(host.clone(), &ingress.namespace))
                    .into_iter()
                    .flatten();
                let evaded = others.find(|other| {
                    other.closure.is_some()
                        || other.settings.access.has_login()
                        || other.settings.access != ingress.settings.access
                });
                let mut rule = Rule {
                    filters: Vec::new(),
                    ..rule.clone()
                };
                for backend in &mut rule.backends {
                    backend.upstream = Upstream::plain(&backend.upstream.group);
                }
                table.push(Draft {
                    rule,
                    ..Draft::empty(ingress, host.clone(), PathMatch::Passthrough, Rank::MAX)
                });
                if let Some((cause, passthrough)) = evaded.zip(table.routes.last_mut()) {
                    self.close(passthrough, cause);
                }
            }
        }
    }
}
