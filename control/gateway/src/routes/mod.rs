//! Attaches a route to listeners, and resolves its rules.

mod matches;
mod rules;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;
use skiff_protocol::gateway::{Attachment, Item, Route, Rule};
use skiff_protocol::ingress::claims::{self, RouteRecord};

pub use self::{
    matches::{Patterns, cost_of_patterns},
    rules::Findings,
};
use crate::{
    Fault, Kind,
    feed::encode,
    gateways::{Parent, Parents},
    hostname,
    listeners::Listener,
    objects::{Object, Objects},
    policies::Policies,
    spec::{self, Reference},
};

/// A node's memory for one match on one host of one listener, without the strings.
const ENTRY_BYTES: usize = 1024;
/// A node's memory for the counters and labels of each backend of such a match.
const BACKEND_BYTES: usize = 1024;
/// The ratio of a node's memory for rules to their JSON.
const RULE_FACTOR: usize = 4;

/// Everything that a route depends on.
#[derive(Clone, Copy)]
pub struct Scope<'a> {
    pub objects: &'a Objects,
    pub parents: &'a Parents,
    pub policies: &'a Policies,
}

/// A resolved route. It is empty if no parent is skiff's.
#[derive(Default)]
pub struct Binding {
    /// The references to skiff's parents, each with its fault if it does not accept the route.
    pub parents: Vec<(Reference, Option<Fault>)>,
    /// The keys of the listeners that accept the route. `gateways` has the keys of their Gateways.
    pub listeners: Vec<String>,
    pub gateways: BTreeSet<String>,
    pub findings: Findings,
    /// The item for nodes, if any listener is served.
    pub item: Option<(Arc<str>, Bytes)>,
    /// An estimate of the route's memory on a node, in bytes.
    pub cost: usize,
    /// The part of `cost` for regular expressions. If they fit, they are compiled and charged, even if the
    /// whole route does not fit.
    pub pattern_cost: usize,
    /// Whether the namespace had no room for the route, which then has no item.
    pub is_over_limit: bool,
}

/// Whether each listener, by its key, admits the routes of one namespace. A selector can be large, so it is
/// not evaluated for each route.
pub type Admissions = BTreeMap<String, bool>;

/// Attaches a route to its parents' listeners, and resolves its rules. `room` is the rest of its namespace's
/// limit, in bytes.
pub fn bind(
    scope: Scope<'_>,
    kind: Kind,
    route: &Object<spec::Route>,
    patterns: &mut Patterns,
    room: usize,
    admissions: &mut Admissions,
) -> Binding {
    let mut binding = Binding::default();
    let mut attached = BTreeMap::new();
    for reference in &route.spec.parent_refs {
        let key = reference
            .kind_or(Kind::Gateway)
            .map(|kind| (kind, reference.key(&route.meta.namespace)));
        let Some(parent) = key.and_then(|key| scope.parents.get(&key)) else {
            continue;
        };
        let selected = select(scope.objects, kind, route, reference, parent, admissions);
        attached.extend(
            selected
                .iter()
                .flatten()
                .map(|&listener| (&listener.key, (parent, listener))),
        );
        binding.parents.push((reference.clone(), selected.err()));
    }
    if binding.parents.is_empty() {
        return binding;
    }
    // Invalid expressions count too, so that the limit also bounds the time that a namespace takes to
    // resolve.
    binding.pattern_cost = cost_of_patterns(&route.spec);
    binding.cost = binding.pattern_cost;
    if binding.cost > room {
        return binding;
    }
    let rules;
    (rules, binding.findings) = rules::resolve(scope, kind, route, patterns);
    if !binding.findings.has_valid_rule
        && let Some(fault) = &binding.findings.invalid
    {
        for (_, refusal) in &mut binding.parents {
            refusal.get_or_insert_with(|| fault.clone());
        }
    } else {
        binding.listeners = attached.keys().map(|key| (*key).clone()).collect();
    }
    binding.gateways = attached
        .values()
        .map(|(parent, _)| parent.gateway.clone())
        .collect();
    let served = attached
        .values()
        .filter(|(parent, listener)| parent.is_served && listener.has_port);
    let attachments = served.map(|(parent, listener)| {
        let hosts = hostname::intersect(&listener.spec.hostname, &route.spec.hostnames);
        Attachment {
            listener: listener.key.clone(),
            yields_to: senior_namespaces(route, &hosts),
            hosts,
            identity: parent.identity.clone(),
        }
    });
    let attachments: Vec<_> = attachments.collect();
    if attachments.is_empty() || rules.is_empty() {
        return binding;
    }
    let owner = route.meta.key();
    // Nodes hold the rules once for each client certificate.
    let copies = attachments
        .iter()
        .map(|one| &one.identity)
        .collect::<BTreeSet<_>>()
        .len();
    let matches = cost_of_matches(&owner, &attachments, &rules);
    let key = format!("{}/{owner}", kind.name());
    let created = route.meta.creation_timestamp.clone();
    let line = encode(
        &key,
        Item::Route(Route {
            kind: kind.name().to_owned(),
            owner,
            uid: route.meta.uid.clone(),
            created,
            attachments,
            rules,
        }),
    );
    binding.cost += matches + line.len() * RULE_FACTOR * copies;
    binding.item = Some((key.into(), line));
    binding
}

/// Returns the API server's record of the Ingresses that had the route's host names first.
pub fn late_claims(route: &Object<spec::Route>) -> &str {
    route
        .meta
        .annotations
        .get(claims::ANNOTATION)
        .map_or("", String::as_str)
}

/// Returns the namespaces whose Ingresses keep each of `hosts`. A name that the route gets through a wildcard
/// inherits that wildcard's namespaces.
fn senior_namespaces(route: &Object<spec::Route>, hosts: &[String]) -> BTreeMap<String, Vec<String>> {
    let mut seniors = BTreeMap::<_, Vec<_>>::new();
    for (claimed, namespace) in RouteRecord::parse(late_claims(route)).0 {
        for host in hosts {
            if host == claimed || !route.spec.hostnames.contains(host) && hostname::covers(claimed, host) {
                seniors
                    .entry(host.clone())
                    .or_default()
                    .push(namespace.to_owned());
            }
        }
    }
    seniors
}

/// Returns the listeners of a parent that take the route; at least one.
fn select<'p>(
    objects: &Objects,
    kind: Kind,
    route: &Object<spec::Route>,
    reference: &Reference,
    parent: &'p Parent,
    admissions: &mut Admissions,
) -> Result<Vec<&'p Listener>, Fault> {
    let mut listeners: Vec<_> = parent.listeners.iter().collect();
    let mut narrow = |reason, message: &str, keep: &mut dyn FnMut(&Listener) -> bool| {
        listeners.retain(|listener| keep(listener));
        if listeners.is_empty() {
            Err(Fault::new(reason, message))
        } else {
            Ok(())
        }
    };
    narrow(
        "NoMatchingParent",
        "the parent has no such listener",
        &mut |listener| {
            reference
                .section_name
                .as_ref()
                .is_none_or(|name| *name == listener.spec.name)
                && reference.port.is_none_or(|port| port == listener.spec.port)
        },
    )?;
    narrow(
        "NotAllowedByListeners",
        "no listener allows this kind of route from this namespace",
        &mut |listener| {
            let allowed = &listener.spec.allowed_routes.namespaces;
            let admits = || objects.admits(allowed, "Same", &parent.namespace, &route.meta.namespace);
            listener.kinds.contains(&kind) && *admissions.entry(listener.key.clone()).or_insert_with(admits)
        },
    )?;
    narrow(
        "NoMatchingListenerHostname",
        "no listener has one of the route's host names",
        &mut |listener| !hostname::intersect(&listener.spec.hostname, &route.spec.hostnames).is_empty(),
    )?;
    Ok(listeners)
}

fn cost_of_matches(owner: &str, attachments: &[Attachment], rules: &[Rule]) -> usize {
    let hosts = || attachments.iter().flat_map(|attachment| &attachment.hosts);
    let count = hosts().count();
    let entries: usize = hosts().map(|host| ENTRY_BYTES + owner.len() + host.len()).sum();
    let of_rule = |rule: &Rule| -> usize {
        let fixed = entries + count * rule.backends.len() * BACKEND_BYTES;
        rule.matches
            .iter()
            .map(|one| fixed + matches::cost(one, count))
            .sum()
    };
    rules.iter().map(of_rule).sum()
}
