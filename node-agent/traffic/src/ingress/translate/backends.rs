//! Resolves references to Services.

use k8s_openapi::api::{
    core::v1::ServicePort,
    networking::v1::{IngressBackend, ServiceBackendPort},
};

use super::Translator;
use crate::{ingress::source::Source, services::subscription::Resolved};

/// The Service port that the endpoints of a backend group come from.
#[derive(Clone, Debug, PartialEq)]
pub(in crate::ingress) struct GroupSource {
    /// `namespace/name`.
    pub service: String,
    pub port: i32,
    /// Whether an Ingress of the Service's own namespace uses the port, which opens it to the proxy under any NetworkPolicy.
    pub is_opened: bool,
}

/// The reason why a reference has no group.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Unresolved {
    Unavailable,
    Forbidden,
}

impl<'a> Translator<'a> {
    /// Resolves the backend of a route, and returns the name of its group. `is_tls` says whether the route speaks TLS to the backend.
    pub(super) fn resolve(
        &mut self,
        ingress: &Source,
        backend: &IngressBackend,
        is_tls: bool,
    ) -> Result<String, Unresolved> {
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
        Ok(self.add_group(ingress, key, port))
    }

    pub(super) fn find_port(
        &mut self,
        ingress: &Source,
        key: &str,
        wanted: &ServiceBackendPort,
    ) -> Result<&'a ServicePort, Unresolved> {
        let name = local_name(ingress, key).unwrap_or(key);
        let ports = match &**self.inputs.services.get(key).ok_or(Unresolved::Unavailable)? {
            Resolved::Ports(ports) => ports,
            Resolved::Missing => {
                let message = format!("Service {name:?} does not exist");
                return self.unavailable(ingress, "ServiceNotFound", message);
            }
            Resolved::Restricted(annotations) => {
                let message = format!(
                    "the routes to Service {name:?} answer 403, because it has an access rule that is not supported: {annotations}"
                );
                self.warn(ingress, "UnsupportedAccessRule", message);
                return Err(Unresolved::Forbidden);
            }
            Resolved::ExternalName => {
                let message = format!("Service {name:?} has type ExternalName, which is not supported");
                return self.unavailable(ingress, "UnsupportedBackend", message);
            }
        };
        let wanted_name = wanted.name.as_ref().filter(|name| !name.is_empty());
        let found = ports.iter().find(|(port, _)| match wanted_name {
            Some(_) => port.name.as_ref() == wanted_name,
            None => Some(port.port) == wanted.number,
        });
        if let Some((port, _)) = found {
            return Ok(port);
        }
        let port = wanted_name.map_or_else(
            || wanted.number.unwrap_or_default().to_string(),
            |name| format!("{name:?}"),
        );
        let message = format!("Service {name:?} has no TCP port {port}");
        self.unavailable(ingress, "PortNotFound", message)
    }

    /// Adds a group to the plan. Another namespace gets a group of its own, so that its failures eject no backend of the owner's.
    pub(super) fn add_group(&mut self, ingress: &Source, service: String, port: &ServicePort) -> String {
        let (is_opened, port) = (local_name(ingress, &service).is_some(), port.port);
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

    pub(super) fn unavailable<T>(
        &mut self,
        ingress: &Source,
        reason: &'static str,
        message: String,
    ) -> Result<T, Unresolved> {
        self.warn(ingress, reason, message);
        Err(Unresolved::Unavailable)
    }
}

/// Returns the name in `namespace/name`, if that is the namespace of the Ingress.
fn local_name<'a>(ingress: &Source, key: &'a str) -> Option<&'a str> {
    key.strip_prefix(&ingress.namespace)?.strip_prefix('/')
}
