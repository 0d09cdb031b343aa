//! Translates Ingresses, Services and Secrets into the proxy's configuration.
//!
//! Terms:
//! - A *claim* is an Ingress's use of a host, path or certificate. It is *late* if another namespace had
//!   named an overlapping host.
//! - A *claim rank* is the seniority of one claim.
//! - A *tenant* is a namespace, or several whose routes compete by their paths on one host. A *guest* does
//!   not own the host.
//! - A *closed* route answers 403, because an access rule cannot be honoured or would be evaded.
//!
//! The first namespace to claim a host owns it (`owners.rs`), and with it its routes and its certificate. A
//! route with a broken backend stays in the table and answers 503, so that its requests never fall through to
//! another backend.

mod backends;
mod certificates;
mod closing;
mod hosts;
mod owners;
mod redirects;
mod routes;
mod rule;
mod table;

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
};

use skiff_ingress::{Certificate, Host, RouteTable};

pub(super) use self::backends::GroupSource;
use self::{backends::PortIndex, hosts::Hosts, owners::Owners, rule::Shared};
use super::{
    class::{self, Classes},
    external::ExternalName,
    patterns::{Patterns, Syntax},
    secrets::SecretState,
    source::Source,
};
use crate::{events::Problem, services::subscription::Services};

/// The limit on the events with one reason that an Ingress gets. Every node submits each event.
pub(super) const MAX_PROBLEMS: usize = 10;

/// The inputs of a translation besides the Ingresses. A translation never reads the endpoints of a Service.
#[derive(Clone, Copy)]
pub(super) struct Inputs<'a> {
    pub services: &'a Services,
    pub secrets: &'a BTreeMap<String, SecretState>,
    pub classes: &'a Classes,
    pub cluster_domain: &'a str,
}

/// The proxy's configuration, and the faults of the Ingresses.
#[derive(Debug, Default)]
pub(super) struct Plan {
    pub table: RouteTable,
    /// By `namespace/service:port`.
    pub groups: BTreeMap<String, GroupSource>,
    /// The groups of ExternalName Services, and of authentication servers outside their namespaces.
    pub externals: BTreeMap<String, ExternalName>,
    /// The Ingresses that use each of `externals`, as the problem to complete and report while the group is
    /// unusable.
    pub external_users: BTreeSet<(String, Problem)>,
    pub problems: BTreeSet<Problem>,
    /// The exact host names, each with the namespace that owns it.
    pub host_owners: BTreeMap<String, String>,
    /// The hosts whose Secret has not been read yet.
    awaited: BTreeSet<Host>,
    /// The hosts whose certificate is there only to hide that of another namespace.
    shielded: BTreeSet<Host>,
}

impl Plan {
    /// Takes over the unchanged routes of `previous`, so that the proxy keeps their index entries and TLS
    /// connections.
    pub fn keep_equal_routes(&mut self, previous: &Self) {
        let mut by_owner = HashMap::<&str, Vec<_>>::new();
        for route in previous.table.routes.iter().rev() {
            by_owner.entry(&route.owner).or_default().push(route);
        }
        for route in &mut self.table.routes {
            let old = by_owner.get_mut(&*route.owner).and_then(Vec::pop);
            if let Some(old) = old.filter(|old| *old == route) {
                *route = Arc::clone(old);
            }
        }
    }

    /// Keeps the certificates of `previous` for the hosts whose new Secret has not been read yet.
    pub fn bridge_certificates(&mut self, previous: &[(Host, Certificate)]) {
        let kept = previous.iter();
        let kept: BTreeMap<_, _> = kept
            .rev()
            .filter(|(host, _)| self.awaited.contains(host))
            .cloned()
            .collect();
        let certificates = &mut self.table.certificates;
        certificates.retain(|(host, _)| !(self.shielded.contains(host) && kept.contains_key(host)));
        certificates.extend(kept);
    }
}

/// Translates Ingresses that are sorted oldest first. A Service or Secret that has not been read yet is no
/// fault.
pub(super) fn translate<'a>(ingresses: &[&'a Source], inputs: Inputs<'a>) -> Plan {
    let mut translator = Translator {
        inputs,
        owners: Owners::new(ingresses),
        hosts: Hosts::new(ingresses),
        shared: HashMap::new(),
        ports: HashMap::new(),
        plan: Plan::default(),
        problem_counts: HashMap::new(),
    };
    for ingress in ingresses {
        if let Some(excess) = &ingress.exceeded {
            let message = format!("the Ingress is not served because {excess}");
            translator.warn(ingress, "TooLarge", message);
        } else if let Some(closure) = &ingress.closure {
            let message = format!("the routes answer 403 because of the annotation {closure}");
            translator.warn(ingress, "UnsupportedAccessRule", message);
        }
        for fault in &ingress.settings.ignored {
            let message = format!("ignoring the annotation {fault}");
            translator.warn(ingress, "InvalidAnnotation", message);
        }
    }
    translator.add_routes(ingresses);
    translator.add_certificates(ingresses);
    for (host, owner) in translator.owners.iter() {
        if let Host::Exact(name) = host {
            translator
                .plan
                .host_owners
                .insert(name.clone(), owner.ingress.namespace.clone());
        }
    }
    translator.plan
}

/// A regular expression, and the cache of its Ingress.
pub(super) struct Expression {
    pub patterns: Patterns,
    pub text: String,
    pub syntax: Syntax,
}

/// Lists the expressions that a translation of these Ingresses would have to compile.
pub(super) fn expressions(ingresses: &[&Source]) -> Vec<Expression> {
    let hosts = Hosts::new(ingresses);
    let mut missing = Vec::new();
    for ingress in ingresses {
        let routes = ingress.routes().into_iter();
        let paths = routes.filter(|route| hosts.get(ingress, &route.host).is_regex);
        let paths = paths.filter_map(|route| Some((route.text?, Syntax::Regex)));
        let header = ingress
            .settings
            .canary_pattern()
            .map(|text| (text, Syntax::Anywhere));
        let needed = paths
            .chain(header)
            .filter(|(text, syntax)| !ingress.patterns.has(text, *syntax));
        missing.extend(needed.map(|(text, syntax)| Expression {
            patterns: ingress.patterns.clone(),
            text: text.to_owned(),
            syntax,
        }));
    }
    missing
}

struct Translator<'a> {
    inputs: Inputs<'a>,
    owners: Owners<'a>,
    hosts: Hosts<'a>,
    /// The settings that the routes of an Ingress share, by its uid.
    shared: HashMap<&'a str, Arc<Shared>>,
    /// The ports of the Services that routes have named so far.
    ports: HashMap<&'a str, PortIndex<'a>>,
    plan: Plan,
    /// The number of problems so far, by the uid of the Ingress and the reason.
    problem_counts: HashMap<(String, &'static str), usize>,
}

impl Translator<'_> {
    fn has_nginx_defaults(&self, ingress: &Source) -> bool {
        class::has_nginx_defaults(ingress.class.as_deref(), self.inputs.classes)
    }

    fn warn(&mut self, ingress: &Source, reason: &'static str, message: String) {
        let count = self
            .problem_counts
            .entry((ingress.uid.clone(), reason))
            .or_default();
        if *count >= MAX_PROBLEMS {
            return;
        }
        if self.plan.problems.insert(ingress.problem(reason, message)) {
            *count += 1;
        }
    }
}

fn describe(host: &Host) -> String {
    match host {
        Host::Any => "all hosts".to_owned(),
        _ => format!("host {host}"),
    }
}
