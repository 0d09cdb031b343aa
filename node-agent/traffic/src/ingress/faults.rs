//! Records the reason for a 502, or for the failure of an `auth-url`, as an event of the route.

use k8s_openapi::api::core::v1::ObjectReference;
use skiff_ingress::{Fault, FaultSink, Route};
use skiff_node_client::events::Recorder;
use skiff_protocol::events::Severity;

/// The recorder bounds the events of each object and namespace, and always writes the first of a reason. So
/// each fault has a reason of its own, and a frequent one cannot hide another.
pub(super) struct Events(pub Recorder);

impl FaultSink for Events {
    fn report(&self, route: &Route, service: Option<&str>, fault: Fault) {
        let message = match service {
            Some(service) => format!("502 for Service {service}: {fault}"),
            None => format!("500 for the server of auth-url: {fault}"),
        };
        let (namespace, name) = route.owner.split_once('/').unwrap_or_default();
        let api_version = match route.kind {
            Some(_) => "gateway.networking.k8s.io/v1",
            None => "networking.k8s.io/v1",
        };
        let object = ObjectReference {
            api_version: Some(api_version.into()),
            kind: Some(route.kind.unwrap_or("Ingress").into()),
            namespace: Some(namespace.into()),
            name: Some(name.into()),
            uid: Some(route.uid.clone()).filter(|uid| !uid.is_empty()),
            ..ObjectReference::default()
        };
        let reason = format!("Backend{fault:?}");
        self.0.record(object, Severity::Warning, &reason, message);
    }
}
