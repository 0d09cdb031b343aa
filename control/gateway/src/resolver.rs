//! Keeps all inputs, and re-resolves only the parts that a change can affect.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, HashSet},
    mem,
    sync::Arc,
};

use bytes::Bytes;
use serde::de::DeserializeOwned;
use skiff_formats::pattern::Pattern;
use skiff_protocol::ports::NodePortRange;
use skiff_tasks::shares::Staging;

use crate::{
    BUILT_IN_CLASS, Fault, Gateway, Kind, Meta, Stall, Update,
    certificates::{Certificates, Source},
    feed::{Items, Snapshot},
    gateways::{self, Parents},
    objects::{ByKey, Object, Objects, Service},
    policies::Policies,
    reservations,
    routes::{self, Binding, Patterns, Scope},
    spec, stalls, status,
};

/// The limit on the estimated memory of one namespace's routes on a node. Older routes take precedence.
const NAMESPACE_BYTES: usize = 64 << 20;

/// Follows the latest resolution, which is `None` until all inputs have been listed.
pub type Resolutions = tokio::sync::watch::Receiver<Option<Arc<Resolution>>>;

/// The outcome for all objects at one moment.
#[derive(Default)]
pub struct Resolution {
    /// The Gateways of skiff's classes, oldest first.
    pub gateways: Arc<[Gateway]>,
    /// The UIDs of the Gateways whose class has another controller.
    pub foreign_gateways: Arc<BTreeSet<String>>,
    /// Whether the built-in class exists.
    pub has_class: bool,
    /// The statuses to write, except those of [`Self::gateway_updates`].
    pub updates: Vec<Arc<Update>>,
    /// The stalls, except those of [`Self::gateway_stall`].
    pub stalls: Vec<Stall>,
    /// The number of attached routes, by the listener's key.
    pub(crate) attached_routes: HashMap<String, usize>,
    pub(crate) snapshot: Arc<Snapshot>,
}

/// A route with the results that are still current.
struct CachedRoute {
    object: Object<spec::Route>,
    patterns: Patterns,
    binding: Option<Binding>,
    /// Whether the route was within the limit, and the status to write for that case.
    status: Option<(bool, Option<Arc<Update>>)>,
}

/// Orders the routes of a namespace: the creation time, the name and the kind.
type RouteKey = (String, String, Kind);

/// The changes of one namespace's routes that wait for their regular expressions.
#[derive(Default)]
struct RouteChanges {
    /// The changes, by namespace and route key.
    routes: BTreeMap<(String, RouteKey), RouteChange>,
    /// The cost of the expressions that have been checked for this batch.
    spent: usize,
}

struct RouteChange {
    /// The new route, or `None` to remove it.
    new: Option<CachedRoute>,
    /// Whether binding the route will compile nothing.
    is_prepared: bool,
}

/// The results that do not depend on routes.
#[derive(Default)]
struct GatewayState {
    gateways: Arc<[Gateway]>,
    foreign_gateways: Arc<BTreeSet<String>>,
    parents: Parents,
    policies: Policies,
    certificates: Certificates,
    items: Items,
    /// The statuses of classes, and of objects that must give up their reservations.
    updates: Vec<Arc<Update>>,
    stalls: Vec<Stall>,
}

/// The changes since the last resolution.
#[derive(Default, PartialEq)]
struct Changes {
    some_route: bool,
    gateways: bool,
    all_routes: bool,
    namespaces: HashSet<String>,
    services: HashSet<String>,
}

/// The state of the Gateway API in a cluster.
#[derive(Default)]
pub struct Resolver {
    has_pool: bool,
    node_ports: NodePortRange,
    objects: Objects,
    /// The routes of each namespace.
    routes: BTreeMap<String, BTreeMap<RouteKey, CachedRoute>>,
    /// The changes of routes that wait for the regular expressions of their namespace.
    staging: Staging<RouteChanges>,
    /// Whether there has been a resolution. The first must have all routes, so until then no change is
    /// staged.
    has_resolved: bool,
    gateway_state: GatewayState,
    /// The Gateways that nodes got last, which may be those of an earlier resolver.
    served: Arc<[Gateway]>,
    changes: Changes,
    snapshot: Arc<Snapshot>,
}

impl Resolver {
    /// Creates a resolver without objects. With a pool, each Gateway has an address of its own. `previous` is
    /// the last resolution that nodes got.
    pub fn new(has_pool: bool, previous: Option<&Resolution>) -> Self {
        let snapshot = previous
            .map(|previous| Arc::clone(&previous.snapshot))
            .unwrap_or_default();
        Self {
            has_pool,
            snapshot,
            served: previous
                .map(|previous| Arc::clone(&previous.gateways))
                .unwrap_or_default(),
            ..Self::default()
        }
    }

    /// Replaces the default range of node ports, in which no listener gets a port.
    #[must_use]
    pub fn with_node_ports(self, node_ports: NodePortRange) -> Self {
        Self { node_ports, ..self }
    }

    /// Records the new state of an object, or the last state of one that no longer `exists`.
    ///
    /// # Errors
    /// The object does not have the Gateway API's schema. It then counts as absent.
    pub fn set(&mut self, kind: Kind, json: Bytes, exists: bool) -> serde_json::Result<()> {
        let meta = Meta::parse(&json)?;
        let json = exists.then_some(json);
        let key = meta.key();
        let objects = &mut self.objects;
        let changes = &mut self.changes;
        match kind {
            Kind::GatewayClass => replace(&mut objects.classes, meta, json, changes)?,
            Kind::Gateway => replace(&mut objects.gateways, meta, json, changes)?,
            Kind::ListenerSet => replace(&mut objects.listener_sets, meta, json, changes)?,
            Kind::BackendTlsPolicy => replace(&mut objects.policies, meta, json, changes)?,
            Kind::ReferenceGrant => {
                changes.all_routes = true;
                replace(&mut objects.grants, meta, json, changes)?;
            }
            Kind::Namespace => {
                if exists {
                    objects.namespaces.insert(key, meta.labels);
                } else {
                    objects.namespaces.remove(&key);
                }
                changes.gateways |= !objects.listener_sets.is_empty();
                changes.namespaces.insert(meta.name);
            }
            Kind::Service => {
                let new = json
                    .map(|json| Object::parse(meta, json))
                    .transpose()?
                    .map(Service::from);
                let old = objects.services.remove(&key);
                if old != new {
                    changes.gateways |= old.iter().chain(&new).any(|service| service.address.is_some())
                        || self.gateway_state.policies.for_service(&key).next().is_some();
                    changes.services.insert(key.clone());
                }
                objects.services.extend(new.map(|new| (key, new)));
            }
            Kind::Secret | Kind::ConfigMap => {
                let key = (kind, key);
                changes.gateways |= self.gateway_state.certificates.consulted.contains(&key);
                let old = objects.sources.remove(&key);
                if let Some(source) = json.and_then(|json| Source::new(json, old)) {
                    objects.sources.insert(key, source);
                }
            }
            Kind::HttpRoute | Kind::GrpcRoute | Kind::TlsRoute | Kind::TcpRoute | Kind::UdpRoute => {
                self.set_route(kind, meta, json)?
            }
        }
        Ok(())
    }

    fn set_route(&mut self, kind: Kind, meta: Meta, json: Option<Bytes>) -> serde_json::Result<()> {
        let namespace = meta.namespace.clone();
        let key = (meta.creation_timestamp.clone(), meta.name.clone(), kind);
        let (object, outcome) = match json.map(|json| Object::parse(meta, json)).transpose() {
            Ok(object) => (object, Ok(())),
            Err(error) => (None, Err(error)),
        };
        let route = object.map(|object| CachedRoute {
            object,
            patterns: Patterns::default(),
            binding: None,
            status: None,
        });
        if self.has_resolved {
            let is_prepared = route
                .as_ref()
                .is_none_or(|route| routes::cost_of_patterns(&route.object.spec) == 0);
            let change = RouteChange {
                new: route,
                is_prepared,
            };
            self.staging
                .batch(&namespace)
                .routes
                .insert((namespace, key), change);
        } else {
            self.replace_route(namespace, key, route);
        }
        outcome
    }

    fn replace_route(&mut self, namespace: String, key: RouteKey, new: Option<CachedRoute>) {
        self.changes.some_route = true;
        let routes = self.routes.entry(namespace).or_default();
        let old = routes.remove(&key);
        let Some(mut new) = new else { return };
        if let Some(old) = old.filter(|old| old.object.spec == new.object.spec) {
            let has_same_claims = routes::late_claims(&old.object) == routes::late_claims(&new.object);
            new.patterns = old.patterns;
            if has_same_claims {
                new.binding = old.binding;
            }
        }
        routes.insert(key, new);
    }

    /// Checks a slice of the new regular expressions of each namespace, and applies the route changes of the
    /// namespaces that are done.
    ///
    /// A batch ends after a namespace's limit of expressions, so that a deletion never waits long. Its other
    /// routes join the next one.
    pub fn prepare(&mut self) {
        let ready = self.staging.advance(|batch| {
            let mut slice = Pattern::SLICE;
            let is_done = batch.routes.iter_mut().all(|((namespace, key), change)| {
                if !change.is_prepared
                    && let Some(new) = &mut change.new
                {
                    let old = self.routes.get(namespace).and_then(|routes| routes.get(key));
                    change.is_prepared = old.is_some_and(|old| old.object.spec == new.object.spec)
                        || new.patterns.prepare(key.2, &new.object.spec, &mut slice);
                }
                change.is_prepared
            });
            batch.spent += Pattern::SLICE - slice;
            is_done || batch.spent >= NAMESPACE_BYTES
        });
        for ((namespace, key), change) in ready.into_iter().flat_map(|batch| batch.routes) {
            if change.is_prepared {
                self.replace_route(namespace, key, change.new);
            } else {
                self.staging
                    .batch(&namespace)
                    .routes
                    .entry((namespace, key))
                    .or_insert(change);
            }
        }
    }

    /// Whether [`Self::prepare`] has work to do.
    pub fn is_preparing(&self) -> bool {
        self.staging.is_busy()
    }

    /// Whether anything that matters has changed since the last resolution.
    pub fn has_changes(&self) -> bool {
        self.changes != Changes::default()
    }

    /// Resolves all objects but the routes that wait for [`Self::prepare`]. `now` is the time of transitions,
    /// in RFC 3339.
    pub fn resolve(&mut self, now: &str) -> Resolution {
        self.has_resolved = true;
        if self.changes.gateways {
            let new = GatewayState::new(&self.objects, self.has_pool, self.node_ports, &self.served, now);
            self.served = Arc::clone(&new.gateways);
            let old = mem::replace(&mut self.gateway_state, new);
            self.changes.all_routes |=
                old.parents != self.gateway_state.parents || old.policies != self.gateway_state.policies;
        }
        self.bind_routes(now);
        let gateway_state = &self.gateway_state;
        let mut items = gateway_state.items.clone();
        let mut updates = gateway_state.updates.clone();
        let mut stalls = gateway_state.stalls.clone();
        items.reserve(self.snapshot.items.len());
        let mut attached: BTreeMap<&str, usize> = BTreeMap::new();
        let mut ancestors: HashMap<&str, BTreeSet<&str>> = HashMap::new();
        for ((_, _, kind), route) in self.routes.values().flatten() {
            if let Some(binding) = &route.binding {
                stalls.extend(stalls::for_route(&self.objects, *kind, &route.object, binding));
            }
            updates.extend(route.status.as_ref().and_then(|(_, update)| update.clone()));
            let (Some(binding), Some((true, _))) = (&route.binding, &route.status) else {
                continue;
            };
            items.extend(binding.item.clone());
            for listener in &binding.listeners {
                *attached.entry(listener).or_default() += 1;
            }
            for policy in &binding.findings.policies {
                ancestors
                    .entry(policy)
                    .or_default()
                    .extend(binding.gateways.iter().map(String::as_str));
            }
        }
        for (key, policy) in &gateway_state.policies.by_key {
            let gateways = ancestors.remove(&**key).unwrap_or_default();
            updates.extend(
                status::for_policy(&self.objects.policies[key], policy, &gateways, now).map(Arc::new),
            );
            let roots = policy.tls.as_ref().ok().and_then(|tls| tls.roots.as_deref());
            if !gateways.is_empty()
                && let Some(key) = roots
            {
                items.insert(key.into(), gateway_state.certificates.items[key].clone());
            }
        }
        self.snapshot = self.snapshot.advance(items);
        Resolution {
            gateways: Arc::clone(&gateway_state.gateways),
            foreign_gateways: Arc::clone(&gateway_state.foreign_gateways),
            has_class: self.objects.classes.contains_key(&format!("/{BUILT_IN_CLASS}")),
            updates,
            stalls,
            attached_routes: attached
                .into_iter()
                .map(|(key, count)| (key.to_owned(), count))
                .collect(),
            snapshot: Arc::clone(&self.snapshot),
        }
    }

    /// Brings the binding and the status of every route up to date.
    fn bind_routes(&mut self, now: &str) {
        let changes = mem::take(&mut self.changes);
        let scope = Scope {
            objects: &self.objects,
            parents: &self.gateway_state.parents,
            policies: &self.gateway_state.policies,
        };
        let over_limit = Fault::unsupported(format!(
            "the routes of this namespace would take more than {} MiB on each node",
            NAMESPACE_BYTES >> 20
        ));
        self.routes.retain(|_, routes| !routes.is_empty());
        for (namespace, routes) in &mut self.routes {
            let are_all_stale = changes.all_routes || changes.namespaces.contains(namespace);
            let mut room = NAMESPACE_BYTES;
            let mut admissions = routes::Admissions::new();
            for ((_, _, kind), route) in routes {
                let is_stale = |binding: &Binding| {
                    let has_new_room = binding.is_over_limit && binding.cost <= room;
                    are_all_stale
                        || has_new_room
                        || binding
                            .findings
                            .services
                            .iter()
                            .any(|key| changes.services.contains(key))
                };
                if route.binding.as_ref().is_some_and(is_stale) {
                    route.binding = None;
                    route.status = None;
                }
                let binding = route.binding.get_or_insert_with(|| {
                    routes::bind(
                        scope,
                        *kind,
                        &route.object,
                        &mut route.patterns,
                        room,
                        &mut admissions,
                    )
                });
                let fits = binding.cost <= room;
                if fits {
                    room -= binding.cost;
                } else {
                    binding.is_over_limit = true;
                    if binding.pattern_cost <= room {
                        room -= binding.pattern_cost;
                    }
                    // The item is dropped, because the limit protects this process's memory too.
                    binding.item = None;
                    binding.listeners = Vec::new();
                }
                if route.status.as_ref().is_none_or(|(fitted, _)| *fitted != fits) {
                    let update =
                        status::for_route(*kind, &route.object, binding, (!fits).then_some(&over_limit), now);
                    route.status = Some((fits, update.map(Arc::new)));
                }
            }
        }
    }
}

fn replace<S: DeserializeOwned + Default>(
    objects: &mut ByKey<S>,
    meta: Meta,
    json: Option<Bytes>,
    changes: &mut Changes,
) -> serde_json::Result<()> {
    changes.gateways = true;
    objects.remove(&meta.key());
    if let Some(json) = json {
        objects.insert(meta.key(), Arc::new(Object::parse(meta, json)?));
    }
    Ok(())
}

impl GatewayState {
    fn new(
        objects: &Objects,
        has_pool: bool,
        node_ports: NodePortRange,
        previous: &[Gateway],
        now: &str,
    ) -> Self {
        let mut certificates = Certificates::default();
        let mut items = Items::new();
        let (gateways, foreign) =
            gateways::resolve(objects, &mut certificates, has_pool, node_ports, previous);
        for gateway in &gateways {
            gateway.add_items(&certificates.items, &mut items);
        }
        let classes = objects
            .classes
            .values()
            .filter_map(|class| status::for_class(class, now));
        Self {
            parents: gateways.iter().flat_map(Gateway::parents).collect(),
            policies: Policies::resolve(objects, &mut certificates),
            updates: classes
                .chain(reservations::releases(objects, &gateways))
                .map(Arc::new)
                .collect(),
            stalls: stalls::for_gateways(objects),
            gateways: gateways.into(),
            foreign_gateways: Arc::new(foreign),
            certificates,
            items,
        }
    }
}
