//! Resolves references to Services.

use std::borrow::Cow;

use k8s_openapi::{
    api::{
        core::v1::ServicePort,
        networking::v1::{IngressBackend, ServiceBackendPort},
    },
    apimachinery::pkg::util::intstr::IntOrString,
};
use skiff_ingress::BackendProtocol;

use super::Translator;
use crate::{
    ingress::{external::ExternalName, source::Source},
    services::subscription::ResolvedService,
};

/// The Service port that the endpoints of a backend group come from.
#[derive(Clone, Debug, PartialEq)]
pub(in crate::ingress) struct GroupSource {
    /// `namespace/name`.
    pub service: String,
    pub port: i32,
    /// Whether an Ingress of the Service's own namespace uses the port, which opens it to the proxy under any
    /// NetworkPolicy.
    pub is_opened: bool,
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
        Ok(self.add_group(ingress, key, &port))
    }

    pub(super) fn find_port(
        &mut self,
        ingress: &Source,
        key: &str,
        wanted: &ServiceBackendPort,
    ) -> Result<Cow<'a, ServicePort>, ResolveFailure> {
        let name = local_name(ingress, key).unwrap_or(key);
        let wanted_name = wanted.name.as_ref().filter(|name| !name.is_empty());
        let is_wanted = |port: &&ServicePort| match wanted_name {
            Some(_) => port.name.as_ref() == wanted_name,
            None => Some(port.port) == wanted.number,
        };
        let found = match &**self.inputs.services.get(key).ok_or(ResolveFailure::Unavailable)? {
            ResolvedService::Ports(ports) => ports
                .iter()
                .map(|(port, _)| port)
                .find(is_wanted)
                .map(Cow::Borrowed),
            ResolvedService::ExternalName(_, ports) => {
                // As in ingress-nginx, the Service need not list a port that the Ingress gives by number.
                let unlisted = |port| {
                    Cow::Owned(ServicePort {
                        port,
                        ..ServicePort::default()
                    })
                };
                let listed = ports.iter().find(is_wanted).map(Cow::Borrowed);
                listed.or(wanted.number.filter(|_| wanted_name.is_none()).map(unlisted))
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

    /// Adds a group to the plan. Another namespace gets a group of its own, so that its failures eject no
    /// backend of the owner's.
    pub(super) fn add_group(&mut self, ingress: &Source, service: String, port: &ServicePort) -> String {
        if let Some(ResolvedService::ExternalName(host, _)) =
            self.inputs.services.get(&service).map(|known| &**known)
        {
            return self.add_external(ingress, &service, host, port);
        }
        let is_opened = local_name(ingress, &service).is_some();
        let port = port.port;
        let name = match is_opened {
            true => format!("{service}:{port}"),
            false => format!("{service}:{port} for {}", ingress.namespace),
        };
        self.plan.groups.insert(
            name.clone(),
            GroupSource {
                service,
                port,
                is_opened,
            },
        );
        name
    }

    /// Adds the group of an ExternalName Service. Each namespace has its own, because its egress policies
    /// apply.
    fn add_external(&mut self, ingress: &Source, service: &str, host: &str, port: &ServicePort) -> String {
        let number = match port.target_port {
            Some(IntOrString::Int(number @ 1..)) => number,
            _ => port.port,
        };
        let group = format!("{service}:{} by name for {}", port.port, ingress.namespace);
        let external = ExternalName {
            namespace: ingress.namespace.clone(),
            host: host.to_owned(),
            port: number.try_into().unwrap_or_default(),
            protocol: BackendProtocol::from_app_protocol(port.app_protocol.as_deref()),
        };
        self.plan.externals.insert(group.clone(), external);
        let name = local_name(ingress, service).unwrap_or(service);
        let subject = format!("Service {name:?} leads to {host}:{number}");
        let problem = ingress.problem("UnusableExternalName", subject);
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
