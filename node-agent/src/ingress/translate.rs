//! Translates Ingresses, Services and Secrets into the proxy's configuration. Pure.
//!
//! Ingresses are applied oldest first, and the first to claim a route or a host's certificate keeps it. A route with a broken
//! backend stays in the table and answers 503, so that its requests never fall through to another backend.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use k8s_openapi::api::networking::v1::IngressBackend;
use skiff_ingress::{BackendGroup, BackendProtocol, Host, PathMatch, Route, RouteTable};

use super::{certificate::NamedCertificate, events::Problem, secrets::Loaded, source::Source};
use crate::services::subscription::{Resolved, Services};

/// The proxy's configuration, and the faults of the Ingresses.
#[derive(Debug, Default)]
pub(super) struct Plan {
    pub table: RouteTable,
    /// By `namespace/service:port`.
    pub groups: BTreeMap<String, BackendGroup>,
    pub problems: BTreeSet<Problem>,
    /// The hosts whose Secret has not been read yet.
    awaited: BTreeSet<Host>,
}

impl Plan {
    /// Keeps the certificates of `previous` for the hosts whose new Secret has not been read yet.
    pub fn bridge_certificates(&mut self, previous: &Self) {
        let kept = previous
            .table
            .certificates
            .iter()
            .filter(|(host, _)| self.awaited.contains(host));
        self.table.certificates.extend(kept.cloned());
    }
}

/// Translates Ingresses that are sorted oldest first. A Service or Secret that has not been read yet is no fault.
pub(super) fn translate(
    ingresses: &[&Source],
    services: &Services,
    secrets: &BTreeMap<String, Loaded>,
) -> Plan {
    let mut translator = Translator {
        services,
        secrets,
        plan: Plan::default(),
        routes: HashMap::new(),
        hosts: HashMap::new(),
        certified: HashMap::new(),
    };
    for ingress in ingresses {
        if let Some(limit) = &ingress.exceeded {
            let message = format!("the Ingress is not served because it has more than {limit}; split it");
            translator.warn(ingress, "TooLarge", message);
            continue;
        }
        translator.add_routes(ingress);
        translator.add_certificates(ingress);
    }
    translator.plan
}

struct Translator<'a> {
    services: &'a Services,
    secrets: &'a BTreeMap<String, Loaded>,
    plan: Plan,
    /// The index in the table of the route for each condition.
    routes: HashMap<(Host, PathMatch), usize>,
    /// The oldest Ingress that names each host.
    hosts: HashMap<Host, &'a Source>,
    /// The Ingress and the Secret that provide each host's certificate.
    certified: HashMap<Host, (&'a Source, &'a str)>,
}

impl<'a> Translator<'a> {
    fn warn(&mut self, ingress: &Source, reason: &'static str, message: String) {
        self.plan.problems.insert(Problem::new(ingress, reason, message));
    }

    fn add_routes(&mut self, ingress: &'a Source) {
        for host in ingress.hosts() {
            self.hosts.entry(host).or_insert(ingress);
        }
        for (host, path, backend) in ingress.routes() {
            let group = self.add_group(ingress, backend).unwrap_or_default();
            let condition = match &path {
                PathMatch::Prefix(prefix) => PathMatch::Prefix(prefix.trim_end_matches('/').to_owned()),
                other => other.clone(),
            };
            let routes = &mut self.plan.table.routes;
            let index = *self
                .routes
                .entry((host.clone(), condition))
                .or_insert(routes.len());
            match routes.get(index) {
                None => routes.push(Route {
                    owner: ingress.key(),
                    service: backend
                        .service
                        .as_ref()
                        .map(|service| ingress.qualify(&service.name))
                        .unwrap_or_default(),
                    host,
                    path,
                    group,
                }),
                Some(winner) if winner.group == group => {}
                Some(winner) => {
                    let what = match &path {
                        PathMatch::Exact(path) | PathMatch::Prefix(path) => format!("path {path:?}"),
                        PathMatch::Default => "the default backend".to_owned(),
                    };
                    let message = format!(
                        "{what} of {} is already served by Ingress {}",
                        describe(&host),
                        winner.owner
                    );
                    self.warn(ingress, "RouteConflict", message);
                }
            }
        }
    }

    /// Resolves a backend, and returns the name of its group.
    fn add_group(&mut self, ingress: &Source, backend: &IngressBackend) -> Option<String> {
        let Some(service) = &backend.service else {
            self.warn(
                ingress,
                "UnsupportedBackend",
                "resource backends are not supported; use a Service".to_owned(),
            );
            return None;
        };
        let (name, key) = (&service.name, ingress.qualify(&service.name));
        let ports = match &**self.services.get(&key)? {
            Resolved::Ports(ports) => ports,
            Resolved::Missing => {
                self.warn(
                    ingress,
                    "ServiceNotFound",
                    format!("Service {name:?} does not exist"),
                );
                return None;
            }
            Resolved::ExternalName => {
                let message = format!("Service {name:?} has type ExternalName, which is not supported");
                self.warn(ingress, "UnsupportedBackend", message);
                return None;
            }
        };
        let wanted = service.port.clone().unwrap_or_default();
        let wanted_name = wanted.name.filter(|name| !name.is_empty());
        let found = ports.iter().find(|(port, _)| match wanted_name {
            Some(_) => port.name == wanted_name,
            None => Some(port.port) == wanted.number,
        });
        let Some((port, backends)) = found else {
            let port = wanted_name.map_or_else(
                || wanted.number.unwrap_or_default().to_string(),
                |name| format!("{name:?}"),
            );
            self.warn(
                ingress,
                "PortNotFound",
                format!("Service {name:?} has no TCP port {port}"),
            );
            return None;
        };
        if let Some(protocol @ ("https" | "kubernetes.io/wss")) = port.app_protocol.as_deref() {
            let message = format!(
                "port {} of Service {name:?} has appProtocol {protocol}, but TLS to backends is not supported",
                port.port
            );
            self.warn(ingress, "UnsupportedBackend", message);
            return None;
        }
        let group = format!("{key}:{}", port.port);
        self.plan
            .groups
            .entry(group.clone())
            .or_insert_with(|| BackendGroup {
                protocol: BackendProtocol::from_app_protocol(port.app_protocol.as_deref()),
                backends: backends.clone(),
            });
        Some(group)
    }

    fn add_certificates(&mut self, ingress: &'a Source) {
        let rule_hosts = ingress.hosts();
        // A Secret gets one event of each kind, for the first host concerned.
        let (mut conflicting, mut mismatched) = (HashSet::new(), HashSet::new());
        for (secret, mut hosts) in ingress.secrets() {
            let loaded = self.secrets.get(&ingress.qualify(secret));
            match loaded {
                Some(Loaded::Missing) => {
                    let message =
                        format!("Secret {secret:?} does not exist or does not have type kubernetes.io/tls");
                    self.warn(ingress, "SecretNotFound", message);
                }
                Some(Loaded::Invalid { error, .. }) => {
                    self.warn(
                        ingress,
                        "InvalidCertificate",
                        format!("Secret {secret:?} cannot be used: {error}"),
                    );
                }
                Some(Loaded::Valid(_)) | None => {}
            }
            let certificate = loaded.and_then(Loaded::certificate);
            if hosts.is_empty() {
                hosts = implied_hosts(&rule_hosts, certificate);
                hosts.retain(|host| certificate.is_some() || !self.certified.contains_key(host));
            }
            for host in hosts {
                if let Some(winner) = self.certificate_rival(ingress, secret, &host) {
                    if conflicting.insert(secret) {
                        let message = format!(
                            "Secret {secret:?} is not used for {}, whose certificate belongs to Ingress {}",
                            describe(&host),
                            winner.key()
                        );
                        self.warn(ingress, "CertificateConflict", message);
                    }
                    continue;
                }
                self.hosts.entry(host.clone()).or_insert(ingress);
                let Some(certificate) = certificate else {
                    self.plan.awaited.extend(loaded.is_none().then_some(host));
                    continue;
                };
                if !certificate.is_valid_for(&host) && mismatched.insert(secret) {
                    let message = format!(
                        "the certificate in Secret {secret:?} is not valid for {}",
                        describe(&host)
                    );
                    self.warn(ingress, "CertificateMismatch", message);
                }
                if !self.certified.contains_key(&host) {
                    self.certified.insert(host.clone(), (ingress, secret));
                    self.plan
                        .table
                        .certificates
                        .push((host, certificate.certificate.clone()));
                }
            }
        }
    }

    /// Returns the Ingress that keeps `ingress` from using `secret` for `host`.
    fn certificate_rival(&self, ingress: &Source, secret: &str, host: &Host) -> Option<&'a Source> {
        let is_foreign = |other: &&Source| other.namespace != ingress.namespace;
        let owner = self.hosts.get(host).copied();
        // An exact name would replace the certificate of a wildcard that is older than the name's owner.
        let wildcard = || {
            let Host::Exact(name) = host else { return None };
            let (other, _) = self
                .certified
                .get(&Host::Wildcard(name.split_once('.')?.1.to_owned()))?;
            (other.seniority() < owner.unwrap_or(ingress).seniority()).then_some(*other)
        };
        let provider = self.certified.get(host).filter(|(_, name)| *name != secret);
        owner
            .filter(is_foreign)
            .or_else(|| wildcard().filter(is_foreign))
            .or(provider.map(|(other, _)| *other))
    }
}

/// Returns the hosts of a `tls` entry that lists none: those of the rules that its certificate covers, or else all of them.
fn implied_hosts(rule_hosts: &[Host], certificate: Option<&NamedCertificate>) -> Vec<Host> {
    let is_covered = |host: &Host| {
        *host == Host::Any || certificate.is_some_and(|certificate| certificate.is_valid_for(host))
    };
    let (covered, others): (Vec<_>, Vec<_>) = rule_hosts.iter().cloned().partition(is_covered);
    if covered.is_empty() { others } else { covered }
}

fn describe(host: &Host) -> String {
    match host {
        Host::Any => "all hosts".to_owned(),
        _ => format!("host {host}"),
    }
}
