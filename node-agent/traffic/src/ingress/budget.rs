//! Bounds the memory that the Ingresses of one namespace take on a node, and with it the time to translate
//! them.
//!
//! An Ingress is charged from its text alone, before anything is compiled or copied.

use std::{
    collections::{BTreeMap, HashSet},
    sync::{Arc, OnceLock},
};

use k8s_openapi::api::networking::v1::{IngressRule, IngressSpec};
use skiff_ingress::Pattern;
use skiff_protocol::ingress::{nginx, traefik};

use super::{
    annotations::{MAX_VALUE_BYTES, Settings},
    source::Source,
};

/// The memory budget of a namespace, which is the same as for the routes of Gateways.
pub(super) const NAMESPACE_BYTES: usize = 64 << 20;
/// The cost of an Ingress without its routes: its summary, its events, and its entries in the lists of
/// Services and Secrets.
const INGRESS_BYTES: usize = 2048;
/// The cost of a route without its texts: its rule, its place in the indexes, its counters and its backend
/// group.
const ROUTE_BYTES: usize = 3072;
/// The cost of offering a Secret to a host, without the host's name.
const OFFER_BYTES: usize = 128;
/// The number of copies that a node holds of a path or a host: as written, in the route, in each reading, and
/// in labels.
const TEXT_COPIES: usize = 8;

/// The estimated bytes of one Ingress.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Cost {
    pub plain: usize,
    /// The bytes to add if its paths are regular expressions. Another Ingress of the namespace can make them
    /// so.
    patterns: usize,
}

impl Cost {
    pub fn estimate(spec: &IngressSpec, annotations: &BTreeMap<String, String>, settings: &Settings) -> Self {
        let values = annotations
            .iter()
            .filter(|(key, _)| key.starts_with(nginx::PREFIX) || *key == traefik::ANNOTATION);
        let lengths = values.map(|(_, value)| value.len());
        // Each route may hold a copy of each value. Longer values are lists of addresses, which the routes
        // share.
        let copied: usize = lengths.clone().map(|length| length.min(MAX_VALUE_BYTES)).sum();
        let route = |host: &str, path: &str| ROUTE_BYTES + copied + TEXT_COPIES * (host.len() + path.len());
        let mut cost = Self {
            plain: INGRESS_BYTES
                + 2 * lengths.sum::<usize>()
                + settings.canary_pattern().map_or(0, Pattern::cost),
            patterns: 0,
        };
        let rules = spec.rules.as_deref().unwrap_or_default();
        for rule in rules {
            let host = rule.host.as_deref().unwrap_or_default();
            let paths = rule.http.as_ref().map_or(&[][..], |http| &http.paths);
            for path in paths.iter().map(|path| path.path.as_deref().unwrap_or("/")) {
                cost.plain += route(host, path);
                cost.patterns += Pattern::cost(path);
            }
            // A host also gets a route for a default backend, a reservation, a redirect of `/` or its TLS
            // connections.
            let has_default = spec.default_backend.is_some() || paths.is_empty();
            let derived = [has_default, settings.app_root.is_some(), settings.is_passthrough];
            cost.plain += derived.into_iter().filter(|has| *has).count() * route(host, "");
        }
        if rules.is_empty() {
            cost.plain += route("", "");
        }
        let names = spec
            .tls
            .iter()
            .flatten()
            .flat_map(|tls| tls.hosts.iter().flatten());
        let ruled: HashSet<_> = rules.iter().filter_map(|rule| rule.host.as_ref()).collect();
        for name in names {
            let has_rule = ruled.contains(name);
            cost.plain += TEXT_COPIES * name.len() + if has_rule { 0 } else { ROUTE_BYTES };
        }
        // A `tls` entry without hosts offers its Secret to the host of every rule.
        let entries = spec.tls.iter().flatten();
        let without_hosts = entries.filter(|tls| tls.hosts.as_ref().is_none_or(Vec::is_empty));
        let offer = |rule: &IngressRule| OFFER_BYTES + rule.host.as_ref().map_or(0, String::len);
        cost.plain += without_hosts.count() * rules.iter().map(offer).sum::<usize>();
        cost
    }
}

/// The substitute for an Ingress while its namespace has no room for it. It is made once, so that it causes
/// no further translation. All substitutes compare equal.
#[derive(Clone, Debug, Default)]
pub(super) struct Substitute(OnceLock<Arc<Source>>);

impl PartialEq for Substitute {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

/// Replaces each Ingress that exceeds its namespace's budget with an unserved substitute. Older Ingresses get
/// room first. `ingresses` must be sorted by namespace.
pub(super) fn enforce(ingresses: &mut [&Arc<Source>]) {
    for namespace in ingresses.chunk_by_mut(|one, other| one.namespace == other.namespace) {
        let mut settings = namespace.iter().map(|ingress| &ingress.settings);
        let has_patterns = settings.any(|settings| settings.uses_regex || settings.rewrite.is_some());
        let cost = |ingress: &Source| ingress.cost.plain + usize::from(has_patterns) * ingress.cost.patterns;
        if namespace.iter().map(|ingress| cost(ingress)).sum::<usize>() <= NAMESPACE_BYTES {
            continue;
        }
        let mut oldest_first: Vec<_> = namespace.iter_mut().collect();
        oldest_first.sort_by(|one, other| one.seniority().cmp(&other.seniority()));
        let mut room = NAMESPACE_BYTES;
        for place in oldest_first {
            match room.checked_sub(cost(place)) {
                Some(left) => room = left,
                None => *place = substitute(place),
            }
        }
    }
}

fn substitute(ingress: &Source) -> &Arc<Source> {
    ingress.substitute.0.get_or_init(|| {
        Arc::new(ingress.unserved(format!(
            "the Ingresses of its namespace would take more than {} MiB on each node; remove some, or use another namespace",
            NAMESPACE_BYTES >> 20
        )))
    })
}
