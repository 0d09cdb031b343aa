//! Resolves references to Services.

use std::{borrow::Cow, collections::HashMap};

use k8s_openapi::{
    api::{
        core::v1::ServicePort,
        networking::v1::{IngressBackend, ServiceBackendPort},
    },
    apimachinery::pkg::util::intstr::IntOrString,
};
use skiff_ingress::{BackendProtocol, BackendTls, BackendTlsOptions, Roots, Upstream};

use super::Translator;
use crate::{
    ingress::{
        annotations::AuthHost,
        external::{ExternalName, Purpose},
        source::Source,
    },
    services::subscription::ResolvedService,
};

/// The Service port that the endpoints of a backend group come from.
#[derive(Clone, Debug, PartialEq)]
pub(in crate::ingress) struct GroupSource {
    /// `namespace/name`.
    pub service: String,
    pub port: i32,
}

/// The ports of a Service by name and by number. Thousands of routes may look among thousands of ports.
#[derive(Default)]
pub(super) struct PortIndex<'a> {
    by_name: HashMap<&'a str, &'a ServicePort>,
    by_number: HashMap<i32, &'a ServicePort>,
}

impl<'a> PortIndex<'a> {
    fn new(ports: impl Iterator<Item = &'a ServicePort>) -> Self {
        let mut index = Self::default();
        for port in ports {
            index.by_number.entry(port.port).or_insert(port);
            if let Some(name) = &port.name {
                index.by_name.entry(name).or_insert(port);
            }
        }
        index
    }
}

/// The reason why a reference has no group.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum ResolveFailure {
    Unavailable,
    Forbidden,
}

impl<'a> Translator<'a> {
    /// Resolves the backend of a route, and returns the name of its group. `is_tls` says whether the route
    /// speaks TLS to the backend.
    pub(super) fn resolve(
        &mut self,
        ingress: &Source,
        backend: &IngressBackend,
        is_tls: bool,
    ) -> Result<String, ResolveFailure> {
        let Some(service) = &backend.service else {
            let message = "resource backends are not supported; use a Service".to_owned();
            return self.unavailable(ingress, "UnsupportedBackend", message);
        };
        let key = ingress.qualify(&service.name);
        let port = self.find_port(ingress, &key, &service.port.clone().unwrap_or_default())?;
        if !is_tls && let Some(protocol @ ("https" | "kubernetes.io/wss")) = port.app_protocol.as_deref() {
            let message = format!(
                "port {} of Service {:?} has appProtocol {protocol}; set the annotation nginx.ingress.kubernetes.io/backend-protocol to HTTPS",
                port.port, service.name
            );
            return self.unavailable(ingress, "UnsupportedBackend", message);
        }
        Ok(self.add_group(ingress, key, &port, Purpose::Backend))
    }

    /// Resolves the server of `auth-url`, and completes its `upstream`. Outside the Ingress's namespace
    /// it is treated like an ExternalName, so that the namespace's egress policies apply.
    pub(super) fn resolve_auth_server(
        &mut self,
        ingress: &Source,
        AuthHost { host, port }: &AuthHost,
        upstream: &mut Upstream,
    ) -> Result<(), ResolveFailure> {
        let services = self.inputs.services;
        let access = &ingress.settings.access;
        let named = access.auth_service(&ingress.namespace, self.inputs.cluster_domain);
        let service = named
            .as_ref()
            .and_then(|(key, _)| services.get(key))
            .map(|known| &**known);
        let is_missing = matches!(service, Some(ResolvedService::Missing));
        let mut protocol = BackendProtocol::Http1;
        if let Some((key, _)) = named.filter(|(_, is_certain)| *is_certain || !is_missing) {
            let wanted = ServiceBackendPort {
                name: None,
                number: Some((*port).into()),
            };
            let found = self.find_port(ingress, &key, &wanted)?;
            let is_alias = matches!(service, Some(ResolvedService::ExternalName(..)));
            if is_alias || local_name(ingress, &key).is_some() {
                upstream.group = self.add_group(ingress, key, &found, Purpose::AuthServer);
                return Ok(());
            }
            protocol = BackendProtocol::from_app_protocol(found.app_protocol.as_deref());
        } else if upstream.tls.is_some() {
            // Whoever answers for a server outside the cluster gets the clients' cookies, and can admit
            // anyone.
            upstream.tls = Some(BackendTls::new(BackendTlsOptions {
                server_name: Some(host.clone()),
                roots: Some(Roots::system()),
                ..BackendTlsOptions::default()
            }));
        }
        let external = ExternalName {
            namespace: ingress.namespace.clone(),
            host: host.clone(),
            port: *port,
            protocol,
            purpose: Purpose::AuthServer,
        };
        upstream.group = self.add_external(ingress, &format!("{host}:{port}"), "auth-url", external);
        Ok(())
    }

    fn find_port(
        &mut self,
        ingress: &Source,
        key: &str,
        wanted: &ServiceBackendPort,
    ) -> Result<Cow<'a, ServicePort>, ResolveFailure> {
        let name = local_name(ingress, key).unwrap_or(key);
        let wanted_name = wanted.name.as_ref().filter(|name| !name.is_empty());
        let find = |index: &PortIndex<'a>| match wanted_name {
            Some(name) => index.by_name.get(name.as_str()).copied(),
            None => index.by_number.get(&wanted.number?).copied(),
        };
        let services = self.inputs.services;
        let (key, service) = services.get_key_value(key).ok_or(ResolveFailure::Unavailable)?;
        let found = match &**service {
            ResolvedService::Ports(ports) => {
                let index = || PortIndex::new(ports.iter().map(|(port, _)| port));
                find(self.ports.entry(key).or_insert_with(index)).map(Cow::Borrowed)
            }
            ResolvedService::ExternalName(_, ports) => {
                // As in ingress-nginx, the Service need not list a port that the Ingress gives by number.
                let unlisted = |port| {
                    Cow::Owned(ServicePort {
                        port,
                        ..ServicePort::default()
                    })
                };
                let index = || PortIndex::new(ports.iter());
                let listed = find(self.ports.entry(key).or_insert_with(index)).map(Cow::Borrowed);
                match wanted_name {
                    Some(_) => listed,
                    None => listed.or(wanted.number.map(unlisted)),
                }
            }
            ResolvedService::Missing => {
                let message = format!("Service {name:?} does not exist");
                return self.unavailable(ingress, "ServiceNotFound", message);
            }
            ResolvedService::Restricted(annotations) => {
                let message = format!(
                    "the routes to Service {name:?} answer 403, because it has an access rule that is not supported: {annotations}"
                );
                self.warn(ingress, "UnsupportedAccessRule", message);
                return Err(ResolveFailure::Forbidden);
            }
        };
        if let Some(port) = found {
            return Ok(port);
        }
        let port = wanted_name.map_or_else(
            || wanted.number.unwrap_or_default().to_string(),
            |name| format!("{name:?}"),
        );
        let message = format!("Service {name:?} has no TCP port {port}");
        self.unavailable(ingress, "PortNotFound", message)
    }

    /// Adds the group of a Service of the Ingress's namespace, or of an ExternalName Service, to the plan.
    fn add_group(
        &mut self,
        ingress: &Source,
        service: String,
        port: &ServicePort,
        purpose: Purpose,
    ) -> String {
        let name = format!("{service}:{}", port.port);
        let services = self.inputs.services;
        let Some(ResolvedService::ExternalName(host, _)) = services.get(&service).map(|known| &**known)
        else {
            let port = port.port;
            self.plan
                .groups
                .insert(name.clone(), GroupSource { service, port });
            return name;
        };
        let number = match port.target_port {
            Some(IntOrString::Int(number @ 1..)) => number,
            _ => port.port,
        };
        let external = ExternalName {
            namespace: ingress.namespace.clone(),
            host: host.clone(),
            port: number.try_into().unwrap_or_default(),
            protocol: BackendProtocol::from_app_protocol(port.app_protocol.as_deref()),
            purpose,
        };
        let origin = format!("Service {:?}", local_name(ingress, &service).unwrap_or(&service));
        self.add_external(ingress, &name, &origin, external)
    }

    /// Adds the group of a name, which events say that `origin` leads to. Each namespace has its own group,
    /// because its egress policies apply, and so that its failures eject no backend of the owner's.
    fn add_external(&mut self, ingress: &Source, name: &str, origin: &str, external: ExternalName) -> String {
        let (role, reason) = match external.purpose {
            Purpose::Backend => ("by name", "UnusableExternalName"),
            Purpose::AuthServer => ("as auth-url", "UnusableAuthServer"),
        };
        let group = format!("{name} {role} for {}", ingress.namespace);
        let subject = format!("{origin} leads to {}:{}", external.host, external.port);
        self.plan.externals.insert(group.clone(), external);
        let problem = ingress.problem(reason, subject);
        self.plan.external_users.insert((group.clone(), problem));
        group
    }

    pub(super) fn unavailable<T>(
        &mut self,
        ingress: &Source,
        reason: &'static str,
        message: String,
    ) -> Result<T, ResolveFailure> {
        self.warn(ingress, reason, message);
        Err(ResolveFailure::Unavailable)
    }
}

/// Returns the name in `namespace/name`, if that is the namespace of the Ingress.
fn local_name<'a>(ingress: &Source, key: &'a str) -> Option<&'a str> {
    key.strip_prefix(&ingress.namespace)?.strip_prefix('/')
}
