//! The routes of one host, with an index for each tenant. This is where one namespace is kept from the
//! requests of another.
//!
//! A tenant's index has none of the others' routes, so they cannot change how it reads a path, which access
//! rules it applies, or how long it takes. The only decision that involves several tenants is
//! [`Tenants::claimant`].
//!
//! A host whose owner has no route there is *reserved*. The owner's wildcard routes and routes without a host
//! then come before those of other namespaces. A host with many tenants costs one lookup for each tenant that
//! is older than the matching route. `node-agent/traffic/src/ingress/tests/isolation` checks the isolation
//! with generated Ingresses and requests.

use std::sync::Arc;

use http::request::Parts;

use super::{
    Target,
    host_map::Map,
    paths::{Paths, Query},
};
use crate::{
    PathMatch,
    path::{self, Reading},
};

pub(super) struct Tenants {
    /// All routes, in table order. There is at least one.
    pub targets: Vec<Arc<Target>>,
    /// The tenants, in the order of their first routes.
    tenants: Vec<Tenant>,
    /// The position of each route in `targets`, by its address. The map is empty unless there are several
    /// tenants.
    positions: Map<usize, usize>,
    /// The position in `targets` of the route that is [`PathMatch::Reserved`].
    reservation: Option<usize>,
}

struct Tenant {
    /// The position of the tenant's first route in [`Tenants::targets`].
    first: usize,
    /// The namespaces of the tenant's routes, sorted.
    namespaces: Vec<String>,
    paths: Paths,
}

fn address(target: &Arc<Target>) -> usize {
    Arc::as_ptr(target).addr()
}

impl Tenants {
    pub fn new(targets: Vec<Arc<Target>>) -> Self {
        let mut members = Map::<&str, (usize, Vec<_>)>::default();
        let mut reservation = None;
        for (position, target) in targets.iter().enumerate() {
            if target.route.path == PathMatch::Reserved {
                reservation.get_or_insert(position);
            } else {
                let tenant = members.entry(&target.route.tenancy.tenant);
                tenant.or_insert((position, Vec::new())).1.push(target);
            }
        }
        let mut tenants: Vec<_> = members
            .into_values()
            .map(|(first, targets)| Tenant::new(first, &targets))
            .collect();
        tenants.sort_by_key(|tenant| tenant.first);
        let positions = match tenants.len() {
            0 | 1 => Map::default(),
            _ => targets.iter().map(address).zip(0..).collect(),
        };
        Self {
            targets,
            tenants,
            positions,
            reservation,
        }
    }

    /// Returns the path index of each tenant.
    pub fn all(&self) -> impl Iterator<Item = &Paths> + Clone {
        self.tenants.iter().map(|tenant| &tenant.paths)
    }

    /// Returns the path index of the tenant that `namespace` belongs to, if the namespace has routes on this
    /// host.
    pub fn for_namespace(&self, namespace: &str) -> Option<&Paths> {
        let has_routes = |tenant: &&Tenant| {
            let found = tenant
                .namespaces
                .binary_search_by(|name| name.as_str().cmp(namespace));
            found.is_ok()
        };
        self.tenants.iter().find(has_routes).map(|tenant| &tenant.paths)
    }

    /// Whether the host has more than a reservation.
    pub fn has_routes(&self) -> bool {
        !self.tenants.is_empty()
    }

    /// Returns the namespace that owns the host without having a route here.
    pub fn reserved_for(&self) -> Option<&str> {
        Some(self.targets[self.reservation?].route.namespace())
    }

    /// Returns the namespace that had the host first.
    pub fn owner(&self) -> &str {
        self.targets[self.reservation.unwrap_or(0)].route.namespace()
    }

    /// Whether all routes leave the host to the Ingresses of `namespace`.
    pub fn yield_to(&self, namespace: &str) -> bool {
        let mut routes = self.targets.iter().map(|target| &target.route);
        routes.all(|route| route.tenancy.yields_to.contains(namespace))
    }

    /// Returns the tenant with the earliest route for a request. If none has one, the first tenant refuses
    /// the request.
    pub fn claimant(&self, head: &Parts) -> Option<&Paths> {
        let first = self.tenants.first()?;
        if self.tenants.len() == 1 {
            return Some(&first.paths);
        }
        let normalized = path::normalize(head.uri.path());
        let path = path::read(normalized.as_deref().unwrap_or(head.uri.path()), Reading::Strict);
        let mut earliest = usize::MAX;
        let mut claimant = first;
        for tenant in &self.tenants {
            if tenant.first > earliest {
                break;
            }
            // Each tenant gets its own step budget, so that its regular expressions cannot use up that of
            // another.
            let target = tenant
                .paths
                .select(&Query::new(head), &path, Reading::Strict, None);
            let position = target.map_or(usize::MAX, |target| self.positions[&address(target)]);
            if position < earliest {
                earliest = position;
                claimant = tenant;
            }
        }
        Some(&claimant.paths)
    }
}

impl Tenant {
    fn new(first: usize, targets: &[&Arc<Target>]) -> Self {
        let mut namespaces: Vec<_> = targets.iter().map(|target| target.route.namespace()).collect();
        namespaces.sort_unstable();
        namespaces.dedup();
        Self {
            first,
            namespaces: namespaces.into_iter().map(str::to_owned).collect(),
            paths: Paths::new(targets),
        }
    }
}
