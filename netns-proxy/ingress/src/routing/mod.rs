//! Immutable indexes of the route model. An update builds a new one, shares what has not changed, and swaps
//! it in.

mod host_map;
mod paths;
mod ports;
mod registry;
mod target;
mod tenants;
mod view;

use std::{iter::once, sync::Arc};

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
    tenants::Tenants,
    view::{Fallback, View},
};
use crate::{Host, Route, refusal::Refusal};

/// The routes of a listener. Clones share them.
#[derive(Clone)]
pub struct Table {
    router: Arc<ArcSwap<Router>>,
    /// The proxy's registry, whose lock also serializes updates of the table.
    registry: Arc<Mutex<Registry>>,
}

impl std::fmt::Debug for Table {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Table").finish_non_exhaustive()
    }
}

impl Table {
    pub(crate) fn new(registry: &Arc<Mutex<Registry>>, matching: HostMatching) -> Self {
        let router = Router {
            matching,
            hosts: Arc::default(),
            layout: Vec::new(),
            ordered: Vec::new(),
        };
        Self {
            router: Arc::new(ArcSwap::from_pointee(router)),
            registry: Arc::clone(registry),
        }
    }

    /// Replaces the routes. Routes with unchanged labels keep their counters, and only the hosts that changed
    /// are indexed again.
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
fn index(old: Option<&Arc<Tenants>>, routes: Vec<Arc<Route>>, registry: &mut Registry) -> Arc<Tenants> {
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
    Arc::new(Tenants::new(targets.collect()))
}

/// A request's route, and the path that replaces its own.
pub(crate) type RouteMatch = (Arc<Target>, Option<String>);

/// The API by whose rules a table matches host names.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum HostMatching {
    Ingress,
    Gateway,
}

struct Router {
    matching: HostMatching,
    /// The position of each host in `ordered`.
    hosts: Arc<HostMap<usize>>,
    ordered: Vec<Arc<Tenants>>,
    /// The routes as they were given, each with the index of its host.
    layout: Vec<(Arc<Route>, usize)>,
}

impl Router {
    /// Returns the indexes of the hosts whose routes differ, if each route has the host of the one that it
    /// replaces.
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

    /// Returns a router in which the `edited` hosts are indexed again. It shares the map of hosts, which is
    /// slow to build for a large table.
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
            matching: self.matching,
            hosts: Arc::clone(&self.hosts),
            ordered,
            layout,
        }
    }

    fn rebuild(&self, routes: Vec<Arc<Route>>, registry: &mut Registry) -> Self {
        let mut hosts = HostMap::default();
        let mut lists = Vec::<Vec<_>>::new();
        let mut layout = Vec::with_capacity(routes.len());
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
            .map(|routes| index(self.host(&routes[0].host), routes, registry))
            .collect();
        Self {
            matching: self.matching,
            hosts: Arc::new(hosts),
            ordered,
            layout,
        }
    }

    fn host(&self, host: &Host) -> Option<&Arc<Tenants>> {
        self.hosts.get(host).map(|position| &self.ordered[*position])
    }

    /// Returns the hosts of the Ingress table that cover `name`, the most specific first.
    fn nested<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a Tenants> {
        self.hosts.nested(name).map(|position| &*self.ordered[*position])
    }

    /// Returns the indexes of a listener that cover `name`, the most specific first.
    fn covering<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a Paths> + Clone {
        let hosts = self.hosts.covering(name);
        hosts.flat_map(|position| self.ordered[*position].all())
    }

    /// Returns the indexes of the Ingress table in which `namespace` has routes for `name`, the most specific
    /// first.
    fn for_namespace<'a>(&'a self, namespace: &str, name: &str) -> impl Iterator<Item = &'a Paths> {
        self.nested(name)
            .filter_map(move |host| host.for_namespace(namespace))
    }

    /// Returns the namespace whose Ingresses name and serve `name`.
    fn owner(&self, name: &str) -> Option<&str> {
        let hosts = self.hosts.named(name).map(|position| &self.ordered[*position]);
        hosts
            .filter(|host| host.has_routes() || self.for_namespace(host.owner(), name).next().is_some())
            .map(|host| host.owner())
            .next()
    }

    /// Returns the route of the Ingress table that takes the TLS connections for `name`. Only the owner of a
    /// name can have one.
    fn passthrough(&self, name: &str) -> Option<&Arc<Target>> {
        let host = self.nested(name).next()?;
        match host.reserved_for() {
            Some(owner) => self.for_namespace(owner, name).next()?.passthrough.as_ref(),
            None => host.all().find_map(|paths| paths.passthrough.as_ref()),
        }
    }

    fn route(&self, name: &str, head: &Parts) -> Result<RouteMatch, Refusal> {
        if self.matching == HostMatching::Gateway {
            return View::new(self.covering(name)).route(head);
        }
        for host in self.nested(name) {
            if let Some(paths) = host.claimant(head)
                && let Some(outcome) = decided(View::new(once(paths)).route(head))
            {
                return outcome;
            }
            if let Some(owner) = host.reserved_for()
                && let Some(outcome) = decided(self.route_alone(owner, name, head))
            {
                return outcome;
            }
            if host.has_routes() {
                break;
            }
        }
        let default = self.hostless_default().ok_or(Refusal::NoRoute)?;
        self.route_alone(default.route.namespace(), name, head)
    }

    fn hostless_default(&self) -> Option<&Arc<Target>> {
        self.host(&Host::Any)?.all().find_map(Paths::default_route)
    }

    /// Routes a request as if the Ingress table had only the tenants of `namespace`.
    fn route_alone(&self, namespace: &str, name: &str, head: &Parts) -> Result<RouteMatch, Refusal> {
        let mut indexes = self.for_namespace(namespace, name);
        let mut view = View::new(once(indexes.next().ok_or(Refusal::NoRoute)?));
        // The nearest host with routes hides the broader routes of other namespaces, also of those in one
        // tenant with this one.
        let nearest = self.nested(name).find(|host| host.has_routes());
        if nearest.is_some_and(|host| host.for_namespace(namespace).is_none()) {
            view.namespace = Some(namespace);
        }
        if let Some(outcome) = decided(view.route(head)) {
            return outcome;
        }
        let default = self.hostless_default();
        view.fallback = Some(Fallback {
            default: default
                .filter(|default| default.route.namespace() == namespace)
                .ok_or(Refusal::NoRoute)?,
            hidden: [indexes.next(), indexes.next()],
        });
        view.route(head)
    }
}

/// Returns `outcome`, or `None` if no route matched, which leaves the request to other routes.
fn decided(outcome: Result<RouteMatch, Refusal>) -> Option<Result<RouteMatch, Refusal>> {
    match outcome {
        Err(Refusal::NoRoute) => None,
        outcome => Some(outcome),
    }
}
