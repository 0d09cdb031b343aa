//! The part of an Ingress that routing depends on.

use std::collections::HashSet;

use jiff::Timestamp;
use k8s_openapi::api::networking::v1::{Ingress, IngressBackend, IngressSpec};
use skiff_ingress::{Host, PathMatch};

use super::class;

/// Each can cost every node a watch.
const MAX_TLS_ENTRIES: usize = 100;
/// Applies to the rules, to their paths, and to the hosts of all `tls` entries. Every endpoint change translates them again.
const MAX_ITEMS: usize = 1000;

/// An Ingress without its status and most of its metadata, so that changes to those cause no work.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Source {
    pub namespace: String,
    pub name: String,
    pub uid: String,
    pub created: Option<Timestamp>,
    pub class: Option<String>,
    /// Empty if the Ingress is too large.
    pub spec: IngressSpec,
    /// The limit that the Ingress exceeds, such as `1000 paths`.
    pub exceeded: Option<String>,
}

impl Source {
    pub fn of(ingress: Ingress) -> Self {
        let exceeded = ingress.spec.as_ref().and_then(exceeded_limit);
        Self {
            class: class::name(&ingress).cloned(),
            namespace: ingress.metadata.namespace.unwrap_or_default(),
            name: ingress.metadata.name.unwrap_or_default(),
            uid: ingress.metadata.uid.unwrap_or_default(),
            created: ingress.metadata.creation_timestamp.map(|time| time.0),
            spec: ingress.spec.filter(|_| exceeded.is_none()).unwrap_or_default(),
            exceeded,
        }
    }

    /// Returns `namespace/name` of an object in the Ingress's namespace.
    pub fn qualify(&self, name: &str) -> String {
        format!("{}/{name}", self.namespace)
    }

    /// Returns `namespace/name` of the Ingress.
    pub fn key(&self) -> String {
        self.qualify(&self.name)
    }

    /// Orders Ingresses oldest first, and those of the same second by namespace and name.
    pub fn seniority(&self) -> (Option<Timestamp>, &str, &str) {
        (self.created, &self.namespace, &self.name)
    }

    /// Returns the hosts of the rules, or [`Host::Any`] if there are none.
    pub fn hosts(&self) -> Vec<Host> {
        let rules = self.spec.rules.iter().flatten();
        let hosts: Vec<Host> = rules
            .map(|rule| Host::parse(rule.host.as_deref().unwrap_or_default()))
            .collect();
        if hosts.is_empty() { vec![Host::Any] } else { hosts }
    }

    /// Returns every path of every rule, then the default backend once for each host.
    pub fn routes(&self) -> Vec<(Host, PathMatch, &IngressBackend)> {
        let mut routes = Vec::new();
        for (host, rule) in self.hosts().into_iter().zip(self.spec.rules.iter().flatten()) {
            for path in rule.http.iter().flat_map(|http| &http.paths) {
                let text = path
                    .path
                    .as_deref()
                    .filter(|text| !text.is_empty())
                    .unwrap_or("/")
                    .to_owned();
                let condition = match path.path_type.as_str() {
                    "Exact" => PathMatch::Exact(text),
                    _ => PathMatch::Prefix(text),
                };
                routes.push((host.clone(), condition, &path.backend));
            }
        }
        if let Some(backend) = &self.spec.default_backend {
            routes.extend(
                self.hosts()
                    .into_iter()
                    .map(|host| (host, PathMatch::Default, backend)),
            );
        }
        routes
    }

    /// Returns `namespace/name` of each Service that it names.
    pub fn services(&self) -> impl Iterator<Item = String> {
        let services = self
            .routes()
            .into_iter()
            .filter_map(|(_, _, backend)| backend.service.as_ref());
        services.map(|service| self.qualify(&service.name))
    }

    /// Returns the name of each Secret with the hosts of its entry. Repeated entries are skipped.
    pub fn secrets(&self) -> impl Iterator<Item = (&str, Vec<Host>)> {
        let mut seen = HashSet::new();
        self.spec.tls.iter().flatten().filter_map(move |tls| {
            let name = tls.secret_name.as_deref().filter(|name| !name.is_empty())?;
            let hosts = tls.hosts.as_deref().unwrap_or_default();
            seen.insert((name, hosts))
                .then(|| (name, hosts.iter().map(|host| Host::parse(host)).collect()))
        })
    }
}

fn exceeded_limit(spec: &IngressSpec) -> Option<String> {
    let rules = spec.rules.as_deref().unwrap_or_default();
    let tls = spec.tls.as_deref().unwrap_or_default();
    let paths = rules
        .iter()
        .flat_map(|rule| &rule.http)
        .flat_map(|http| &http.paths);
    let tls_hosts = tls.iter().flat_map(|entry| &entry.hosts).flatten();
    let sizes = [
        (rules.len(), MAX_ITEMS, "rules"),
        (paths.count(), MAX_ITEMS, "paths"),
        (tls.len(), MAX_TLS_ENTRIES, "tls entries"),
        (tls_hosts.count(), MAX_ITEMS, "tls hosts"),
    ];
    let (_, limit, what) = sizes.into_iter().find(|(size, limit, _)| size > limit)?;
    Some(format!("{limit} {what}"))
}
