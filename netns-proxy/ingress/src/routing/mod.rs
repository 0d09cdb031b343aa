//! Immutable indexes of the route model. An update builds a new one, shares what has not changed, and swaps it in.

mod host_map;
mod paths;
mod ports;
mod registry;
mod target;

use std::sync::Arc;

use arc_swap::ArcSwap;
use http::request::Parts;
use parking_lot::Mutex;

pub(crate) use self::{
    host_map::canonical_name,
    ports::{Handshake, Ports, Session, Transport},
    registry::Registry,
    target::{Choice, Target},
};
use self::{
    host_map::{HostMap, Map},
    paths::Paths,
};
use crate::{
    Host, Route,
    path::{self, Reading},
    refusal::Refusal,
};

/// Bounds the time of a regular expression. nginx has the same limit for a request line.
const MAX_PATTERN_INPUT: usize = 8 * 1024;

/// The routes of a listener. Clones share them.
#[derive(Clone)]
pub struct Table {
    router: Arc<ArcSwap<Router>>,
    /// Its lock also serializes updates.
    registry: Arc<Mutex<Registry>>,
}

impl std::fmt::Debug for Table {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Table").finish_non_exhaustive()
    }
}

impl Table {
    pub(crate) fn new(registry: &Arc<Mutex<Registry>>, is_ingress: bool) -> Self {
        let router = Router {
            is_ingress,
            hosts: Arc::default(),
            layout: Vec::new(),
            ordered: Vec::new(),
        };
        Self {
            router: Arc::new(ArcSwap::from_pointee(router)),
            registry: Arc::clone(registry),
        }
    }

    /// Replaces the routes. Those with the same labels keep their counters, and only the hosts that changed are indexed again.
    pub fn set(&self, routes: Vec<Arc<Route>>) {
        let mut registry = self.registry.lock();
        let old = self.router.load_full();
        let new = match old.edited_hosts(&routes) {
            Some(edited) => old.edit(routes, edited, &mut registry),
            None => old.rebuild(routes, &mut registry),
        };
        self.router.store(Arc::new(new));
    }
}

/// Indexes the routes of one host, with what can be kept of its `old` index.
fn index(old: Option<&Arc<Paths>>, routes: Vec<Arc<Route>>, registry: &mut Registry) -> Arc<Paths> {
    let known = old.map_or(&[][..], |old| &old.targets);
    let address = |target: &Arc<Target>| Arc::as_ptr(&target.route);
    if let Some(old) = old
        && known.iter().map(address).eq(routes.iter().map(Arc::as_ptr))
    {
        return Arc::clone(old);
    }
    let known: Map<_, _> = known.iter().map(|target| (address(target), target)).collect();
    let targets = routes
        .into_iter()
        .map(|route| match known.get(&Arc::as_ptr(&route)) {
            Some(target) => Arc::clone(target),
            None => Arc::new(Target::new(route, registry)),
        });
    Arc::new(Paths::new(targets.collect()))
}

/// A request's route, and the path that replaces its own.
pub(crate) type Routed = (Arc<Target>, Option<String>);

struct Router {
    /// Whether hosts match as in an Ingress, not as in the Gateway API.
    is_ingress: bool,
    /// Indexes into `ordered`.
    hosts: Arc<HostMap<usize>>,
    ordered: Vec<Arc<Paths>>,
    /// The routes as they were given, each with the index of its host.
    layout: Vec<(Arc<Route>, usize)>,
}

impl Router {
    /// Returns the indexes of the hosts whose routes differ, if each route has the host of the one that it replaces.
    fn edited_hosts(&self, routes: &[Arc<Route>]) -> Option<Vec<usize>> {
        if routes.len() != self.layout.len() {
            return None;
        }
        let replaced = self
            .layout
            .iter()
            .zip(routes)
            .filter(|((old, _), new)| !Arc::ptr_eq(old, new));
        replaced
            .map(|((old, position), new)| (old.host == new.host).then_some(*position))
            .collect()
    }

    /// Returns a router with the same map of hosts, which is the slow part of a large one.
    fn edit(&self, routes: Vec<Arc<Route>>, edited: Vec<usize>, registry: &mut Registry) -> Self {
        let layout: Vec<_> = routes
            .into_iter()
            .zip(self.layout.iter().map(|(_, position)| *position))
            .collect();
        let mut lists: Map<_, _> = edited
            .into_iter()
            .map(|position| (position, Vec::new()))
            .collect();
        for (route, position) in &layout {
            if let Some(list) = lists.get_mut(position) {
                list.push(Arc::clone(route));
            }
        }
        let mut ordered = self.ordered.clone();
        for (position, routes) in lists {
            ordered[position] = index(self.ordered.get(position), routes, registry);
        }
        Self {
            is_ingress: self.is_ingress,
            hosts: Arc::clone(&self.hosts),
            ordered,
            layout,
        }
    }

    fn rebuild(&self, routes: Vec<Arc<Route>>, registry: &mut Registry) -> Self {
        let (mut hosts, mut lists, mut layout) = (
            HostMap::default(),
            Vec::<Vec<_>>::new(),
            Vec::with_capacity(routes.len()),
        );
        for route in routes {
            let position = *hosts.get_or_insert(&route.host, lists.len());
            layout.push((Arc::clone(&route), position));
            match lists.get_mut(position) {
                Some(list) => list.push(route),
                None => lists.push(vec![route]),
            }
        }
        let ordered = lists
            .into_iter()
            .map(|routes| index(self.paths(&routes[0].host), routes, registry))
            .collect();
        Self {
            is_ingress: self.is_ingress,
            hosts: Arc::new(hosts),
            ordered,
            layout,
        }
    }

    fn paths(&self, host: &Host) -> Option<&Arc<Paths>> {
        self.hosts.get(host).map(|position| &self.ordered[*position])
    }

    /// Returns the hosts whose routes a request for `name` tries, in order.
    fn candidates<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a Paths> {
        let (nearest, covering) = match self.is_ingress {
            true => (self.hosts.nearest(name), None),
            false => (None, Some(self.hosts.covering(name))),
        };
        nearest
            .into_iter()
            .chain(covering.into_iter().flatten())
            .map(|position| &*self.ordered[*position])
    }

    fn select(&self, name: &str, head: &Parts, path: &[u8], reading: Reading) -> Option<&Arc<Target>> {
        let found = self
            .candidates(name)
            .find_map(|paths| paths.select(head, path, reading, None));
        found.or_else(|| {
            self.paths(&Host::Any)
                .filter(|_| self.is_ingress)?
                .default_route()
        })
    }

    /// Whether the backend of `target` could read `path` as one that has other access rules.
    fn evades_guards(&self, name: &str, head: &Parts, path: &str, target: &Target) -> bool {
        self.candidates(name)
            .filter(|paths| paths.has_guards())
            .any(|paths| {
                // Other namespaces have other backends, and must not be able to have these requests refused.
                let folded = paths.select(
                    head,
                    &path::read(path, Reading::Folded),
                    Reading::Folded,
                    Some(target.route.namespace()),
                );
                let other = folded
                    .filter(|other| !Arc::ptr_eq(&other.route, &target.route))
                    .map(|other| &other.route.rule.guards);
                path::looks_like_authority(path)
                    || other.is_some_and(|guards| guards.is_some() && *guards != target.route.rule.guards)
            })
    }

    /// Routes by the normalized path. The backend gets the client's spelling unless it could read that as a path of another route.
    fn route(&self, name: &str, head: &Parts) -> Result<Routed, Refusal> {
        let select = |path: &[u8], reading| self.select(name, head, path, reading);
        let original = head.uri.path();
        if original.len() > MAX_PATTERN_INPUT && self.candidates(name).any(Paths::has_patterns) {
            return Err(Refusal::PathTooLong);
        }
        let literal = select(original.as_bytes(), Reading::Strict);
        let is_plain = path::is_plain(original);
        if is_plain && !self.candidates(name).any(Paths::has_guards)
            || self.candidates(name).all(|paths| paths.ignores_paths)
                && (is_plain || path::is_valid(original))
        {
            return Ok((Arc::clone(literal.ok_or(Refusal::NoRoute)?), None));
        }
        let normalized = path::normalize(original).ok_or(Refusal::InvalidPath)?;
        let target =
            select(&path::read(&normalized, Reading::Strict), Reading::Strict).ok_or(Refusal::NoRoute)?;
        let is_target = |other: Option<&Arc<Target>>| other.is_some_and(|other| Arc::ptr_eq(target, other));
        let agrees = |path: &str, reading| is_plain || is_target(select(&path::read(path, reading), reading));
        let is_clear =
            |path: &str| agrees(path, Reading::Lenient) && !self.evades_guards(name, head, path, target);
        let is_clear_to_servlets =
            || path::normalize(&path::without_parameters(&normalized)).is_some_and(|path| is_clear(&path));
        if !is_clear(&normalized) || normalized.contains(';') && !is_clear_to_servlets() {
            return Err(Refusal::InvalidPath);
        }
        let is_kept = normalized == original
            || is_target(literal)
                && agrees(original, Reading::Strict)
                && !path::has_parent(original)
                && !self.evades_guards(name, head, original, target);
        Ok((Arc::clone(target), (!is_kept).then_some(normalized)))
    }
}
