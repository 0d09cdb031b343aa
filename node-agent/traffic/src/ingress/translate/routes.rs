//! Fills the route table in the order of the claims, and closes the routes that have an access rule.
//!
//! A late claim gets only the requests that no earlier route of another namespace matches, unless its namespace owns the host.
//! A closed route stays in the table, so that its requests never fall through to a broader one.

use std::{
    collections::{HashMap, HashSet},
    hash::{BuildHasher as _, Hash as _, Hasher as _, RandomState},
    mem::{Discriminant, discriminant},
};

use skiff_ingress::{BackendRef, Guards, Host, PathMatch, Rule, Upstream};

use super::{Target, Translator, describe};
use crate::{
    access::pattern_prefix,
    ingress::source::{Source, SourceRoute},
};

struct Route {
    owner: String,
    host: Host,
    path: PathMatch,
    service: String,
    group: String,
    is_forbidden: bool,
}

impl Route {
    fn finish(self) -> skiff_ingress::Route {
        let backend = BackendRef {
            service: self.service,
            upstream: Upstream::plain(self.group),
            weight: 1,
            filters: Vec::new(),
        };
        let rule = Rule {
            guards: self.is_forbidden.then(|| Guards::closed().into()),
            backends: vec![backend],
            ..Rule::default()
        };
        skiff_ingress::Route {
            owner: self.owner,
            host: self.host,
            path: self.path,
            rule: rule.into(),
            ..Default::default()
        }
    }
}

/// The routes so far.
#[derive(Default)]
struct Table<'a> {
    routes: Vec<(&'a Source, Route)>,
    by_condition: HashMap<(Host, Discriminant<PathMatch>, Vec<u8>), usize>,
    /// By a keyed hash of host and path elements, so that all prefixes of a path are looked up in one pass over it.
    by_prefix: HashMap<u64, usize>,
    keys: RandomState,
}

impl<'a> Table<'a> {
    /// Returns the index of the route with the same condition.
    fn same(&self, host: &Host, path: &PathMatch) -> Option<usize> {
        let condition = (host.clone(), discriminant(path), path.canonical().0);
        self.by_condition.get(&condition).copied()
    }

    /// Returns the index of the prefix or default backend of `host` that now gets the requests for `path`.
    fn broader(&self, host: &Host, path: &PathMatch) -> Option<usize> {
        let bytes = path.canonical().0;
        let hashes = self.prefix_hashes(host, &bytes);
        let longest = hashes
            .filter_map(|hash| self.by_prefix.get(&hash).copied())
            .last();
        longest
            .filter(|_| *path != PathMatch::Default)
            .or_else(|| self.same(host, &PathMatch::Default))
    }

    fn prefix_hashes(&self, host: &Host, path: &[u8]) -> impl Iterator<Item = u64> {
        let mut hasher = self.keys.build_hasher();
        host.hash(&mut hasher);
        path.split(|byte| *byte == b'/').map(move |element| {
            element.hash(&mut hasher);
            hasher.finish()
        })
    }

    fn push(&mut self, ingress: &'a Source, host: Host, path: PathMatch, service: String, target: Target) {
        let (index, bytes) = (self.routes.len(), path.canonical().0);
        if let PathMatch::Prefix(_) = path {
            let hash = self.prefix_hashes(&host, &bytes).last();
            self.by_prefix.extend(hash.map(|hash| (hash, index)));
        }
        self.by_condition
            .insert((host.clone(), discriminant(&path), bytes), index);
        let route = Route {
            owner: ingress.key(),
            is_forbidden: target == Target::Forbidden,
            group: target.group().to_owned(),
            host,
            path,
            service,
        };
        self.routes.push((ingress, route));
    }
}

impl<'a> Translator<'a> {
    pub(super) fn add_routes(&mut self, ingresses: &[&'a Source]) {
        let mut routes: Vec<_> = ingresses.iter().flat_map(|ingress| ingress.routes()).collect();
        routes.sort_by_cached_key(|route| (self.is_late_guest(route), route.standing.order()));
        let mut table = Table::default();
        for route in routes {
            self.add_route(&mut table, route);
        }
        self.close_patterns(&mut table, ingresses);
        self.close_hosts(&mut table, ingresses);
        self.plan.table.routes = table
            .routes
            .into_iter()
            .map(|(_, route)| route.finish().into())
            .collect();
    }

    fn is_late_guest(&self, route: &SourceRoute<'_>) -> bool {
        route.standing.is_late && !self.owners.is_owner(route.standing.ingress, &route.host)
    }

    fn add_route(&mut self, table: &mut Table<'a>, route: SourceRoute<'a>) {
        let ingress = route.standing.ingress;
        let target = match ingress.restriction {
            Some(_) => Target::Forbidden,
            None => self.resolve(ingress, route.backend),
        };
        let conflict = if let Some(index) = table.same(&route.host, &route.path) {
            let (other, winner) = &mut table.routes[index];
            if other.namespace == ingress.namespace {
                if let Some(restriction) = &ingress.restriction {
                    return self.close(other, winner, ingress, &restriction.annotations);
                }
                if winner.group == target.group() {
                    return;
                }
            }
            Some(format!("is already served by Ingress {}", other.key()))
        } else {
            self.intrusion(table, &route)
        };
        let SourceRoute { host, path, .. } = route;
        if let Some(conflict) = conflict {
            let what = match &path {
                PathMatch::Exact(path) | PathMatch::Prefix(path) => format!("path {path:?}"),
                _ => "the default backend".to_owned(),
            };
            let message = format!("{what} of {} {conflict}", describe(&host));
            return self.warn(ingress, "RouteConflict", message);
        }
        let service = route.backend.service.as_ref();
        let service = service.map(|service| ingress.qualify(&service.name));
        table.push(ingress, host, path, service.unwrap_or_default(), target);
    }

    /// Describes how a route would take requests from a namespace with an earlier claim.
    fn intrusion(&self, table: &Table<'a>, route: &SourceRoute<'a>) -> Option<String> {
        let SourceRoute {
            standing, host, path, ..
        } = route;
        let is_late_guest = self.is_late_guest(route);
        let rival = self.owners.hidden_by(*standing, host).or_else(|| {
            let index = is_late_guest.then(|| table.broader(host, path))??;
            Some(table.routes[index].0).filter(|other| standing.yields_to(other))
        });
        if let Some(rival) = rival {
            return Some(format!(
                "would take requests from Ingress {}, which was there first",
                rival.key()
            ));
        }
        // The proxy refuses a request whose two readings select different routes.
        let is_ambiguous = is_late_guest && path.canonical().1;
        is_ambiguous.then(|| "is ambiguous, and another namespace uses the host".to_owned())
    }

    /// Closes a route of `holder` because of the annotations of `cause`.
    fn close(&mut self, holder: &Source, route: &mut Route, cause: &Source, annotations: &str) {
        route.group.clear();
        if !std::mem::replace(&mut route.is_forbidden, true) {
            let message = format!(
                "routes of {} answer 403, because Ingress {} has an access rule that is not supported: {annotations}",
                describe(&route.host),
                cause.key()
            );
            self.warn(holder, "UnsupportedAccessRule", message);
        }
    }

    /// Paths are literal here, so the requests for a protected pattern would reach a broader route of the namespace.
    fn close_patterns(&mut self, table: &mut Table<'a>, ingresses: &[&'a Source]) {
        for &ingress in ingresses {
            let Some(restriction) = &ingress.restriction else {
                continue;
            };
            for SourceRoute { host, path, .. } in ingress.routes() {
                let PathMatch::Prefix(text) = &path else { continue };
                let Some(prefix) = pattern_prefix(text) else {
                    continue;
                };
                let (literal, path) = (table.same(&host, &path), PathMatch::Prefix(prefix.to_owned()));
                let is_own = |index: &usize| table.routes[*index].0.namespace == ingress.namespace;
                let broader = table.broader(&host, &path);
                let broader = broader.or_else(|| table.same(&Host::Any, &PathMatch::Default));
                if !literal.as_ref().is_some_and(is_own) || !broader.as_ref().is_some_and(is_own) {
                    continue;
                }
                match table.same(&host, &path) {
                    Some(index) => {
                        let (holder, route) = &mut table.routes[index];
                        self.close(holder, route, ingress, &restriction.annotations);
                    }
                    None => table.push(ingress, host, path, String::new(), Target::Forbidden),
                }
            }
        }
    }

    /// Applies the rules that reach beyond the paths of their Ingress. Only a host's owner closes routes of other namespaces.
    fn close_hosts(&mut self, table: &mut Table<'a>, ingresses: &[&'a Source]) {
        let (mut by_host, mut by_service) = (HashMap::new(), HashMap::new());
        for &ingress in ingresses {
            let Some(restriction) = &ingress.restriction else {
                continue;
            };
            let cause = (ingress, restriction.annotations.as_str());
            // A host without routes has no other purpose than to carry the rule for the paths that others add.
            let routed: HashSet<_> = ingress.routes().into_iter().map(|route| route.host).collect();
            let hosts = match restriction.covers_hosts {
                true => ingress.claimed_hosts().map(Host::parse).collect(),
                false => ingress.hosts(),
            };
            for host in hosts {
                if !restriction.covers_hosts && routed.contains(&host) {
                    continue;
                }
                if self.owners.is_owner(ingress, &host) && table.same(&host, &PathMatch::Default).is_none() {
                    table.push(
                        ingress,
                        host.clone(),
                        PathMatch::Default,
                        String::new(),
                        Target::Forbidden,
                    );
                }
                by_host.insert((host, ingress.namespace.as_str()), cause);
            }
            let services = ingress.unserved_services.iter();
            by_service.extend(services.map(|name| (ingress.qualify(name), cause)));
        }
        if by_host.is_empty() && by_service.is_empty() {
            return;
        }
        for (holder, route) in &mut table.routes {
            let owner = self.owners.get(&route.host).filter(|_| route.host != Host::Any);
            let mut closers = owner.map(|owner| owner.ingress).into_iter().chain([*holder]);
            let cause =
                closers.find_map(|closer| by_host.get(&(route.host.clone(), closer.namespace.as_str())));
            if let Some(&(cause, annotations)) = cause.or(by_service.get(&route.service)) {
                self.close(holder, route, cause, annotations);
            }
        }
    }
}
