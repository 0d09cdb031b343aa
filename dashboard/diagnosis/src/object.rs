//! The facts and states of API objects, which are read as JSON.

use jiff::Timestamp;
use serde_json::Value;
use skiff_objects::{Conditions as _, PodFacts as _, ServiceFacts as _};
use skiff_protocol::gateway::SERVICE_ANNOTATION;
use skiff_protocol::names::endpoint_slice::SERVICE_NAME;
pub use skiff_protocol::selector::matches_json as selects;
use skiff_protocol::sleep::{CONDITION, Reason, SAVED_REPLICAS};

use crate::api::{PODS, Resource};
pub use crate::json::{Object, is_message, messages, plain};

/// The API group of the Gateway API.
pub const GATEWAY_GROUP: &str = "gateway.networking.k8s.io";
/// The route kinds of the Gateway API.
pub const ROUTE_KINDS: [&str; 5] = ["HTTPRoute", "GRPCRoute", "TLSRoute", "TCPRoute", "UDPRoute"];

/// The annotation of a Job that a user has started from a CronJob. Its value is `manual`.
pub const MANUAL_RUN: &str = "cronjob.kubernetes.io/instantiate";

/// Returns the field selector for one name.
pub fn name_selector(name: &str) -> String {
    format!(
        "metadata.name={}",
        name.replace('\\', "\\\\").replace(',', "\\,").replace('=', "\\=")
    )
}

/// How a state is coloured, worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Tone {
    /// Failed.
    Bad,
    /// Degraded or waiting.
    Warn,
    /// Healthy.
    Good,
    /// Finished or stopped on purpose.
    Idle,
}

/// Returns the statuses of a pod's init containers, then of its other containers.
pub fn container_statuses(pod: &Value) -> impl Iterator<Item = &Value> {
    let init = pod.items("status.initContainerStatuses");
    init.iter().chain(pod.items("status.containerStatuses"))
}

/// Returns why a container cannot run, unless it runs or is starting normally.
pub fn container_failure(status: &Value) -> Option<&str> {
    if status.int("state.terminated.exitCode") != 0 {
        return Some(status.at("state.terminated.reason").as_str().unwrap_or("Error"));
    }
    Some(status.text("state.waiting.reason"))
        .filter(|reason| !matches!(*reason, "" | "ContainerCreating" | "PodInitializing"))
}

/// Returns the pods among `pods` that use a claim.
pub fn claim_users<'a>(
    claim: &'a Value,
    pods: impl Iterator<Item = &'a Value>,
) -> impl Iterator<Item = &'a Value> {
    pods.filter(|pod| {
        pod.namespace() == claim.namespace() && pod.claim_names().any(|name| name == claim.name())
    })
}

/// Returns the cell that `kubectl get` prints for an object of a built-in kind, using the API server's code.
pub fn printed(resource: &Resource, object: &Value, column: &str) -> String {
    let Some(served) = skiff_resources::find(&resource.group, &resource.version, &resource.plural) else {
        return String::new();
    };
    let cells = served.strategy.cells(object, Timestamp::now().as_second());
    let mut cells = served.strategy.columns().iter().zip(cells);
    cells
        .find(|(known, _)| known.name == column)
        .map_or_else(String::new, |(_, cell)| plain(&cell))
}

/// Returns a pod's status as kubectl prints it, in the colour of [`pod_state`].
pub fn pod_status(pod: &Value) -> (Tone, String) {
    (pod_state(pod).0, printed(&PODS, pod, "Status"))
}

/// Returns how healthy a pod is, and the reason under which a diagnosis reports it. Lists show
/// [`pod_status`].
pub fn pod_state(pod: &Value) -> (Tone, &str) {
    let phase = pod.phase();
    if pod.is_deleting() {
        (Tone::Idle, "Terminating")
    } else if phase == "Succeeded" {
        (Tone::Idle, "Completed")
    } else if let Some(reason) = container_statuses(pod).find_map(container_failure) {
        (Tone::Bad, reason)
    } else if phase == "Failed" {
        (Tone::Bad, pod.at("status.reason").as_str().unwrap_or(phase))
    } else if let Some(condition) = pod.condition_if("PodScheduled", "False") {
        (Tone::Warn, condition.at("reason").as_str().unwrap_or("Pending"))
    } else if pod.is_ready() {
        (Tone::Good, "Running")
    } else if phase == "Running" {
        (Tone::Warn, "NotReady")
    } else {
        (Tone::Warn, "Pending")
    }
}

/// Returns the time at which an event last happened.
pub fn event_time(event: &Value) -> Option<Timestamp> {
    let fields = [
        "series.lastObservedTime",
        "lastTimestamp",
        "eventTime",
        "metadata.creationTimestamp",
    ];
    fields.iter().find_map(|field| event.time(field))
}

/// Returns the name of the container that an event is about.
pub fn container_of(event: &Value) -> Option<&str> {
    event
        .text("involvedObject.fieldPath")
        .split_once('{')?
        .1
        .strip_suffix('}')
}

/// Returns `namespace/name` of the Service that an EndpointSlice belongs to.
pub fn slice_service(slice: &Value) -> String {
    let name = plain(&slice.at("metadata.labels")[SERVICE_NAME]);
    format!("{}/{name}", slice.namespace())
}

/// Whether this is skiff's cluster DNS, which each node answers itself: it has no endpoints.
pub fn is_built_in_dns(service: &Value) -> bool {
    (service.namespace(), service.name()) == ("kube-system", "kube-dns")
        && service.at("spec.selector").is_null()
}

/// Whether a Service works only if it has endpoints. Those that skiff keeps for Gateways never have any.
pub fn needs_endpoints(service: &Value) -> bool {
    let is_for_gateways = service.at("metadata.annotations")[SERVICE_ANNOTATION].is_string();
    !service.is_external_name() && !is_built_in_dns(service) && !is_for_gateways
}

/// Counts the ready endpoints of an EndpointSlice.
pub fn ready_endpoints(slice: &Value) -> usize {
    slice
        .items("endpoints")
        .iter()
        .filter(|endpoint| endpoint.at("conditions.ready") != false)
        .count()
}

/// Whether a Service selects a pod or a pod template of its namespace.
pub fn service_selects(service: &Value, pod: &Value) -> bool {
    let mut terms = service.entries("spec.selector").peekable();
    terms.peek().is_some() && terms.all(|(key, value)| pod.at("metadata.labels")[key] == *value)
}

/// Returns the state and the message of a Service that may sleep.
pub fn sleep_state(service: &Value) -> Option<(Reason, &str)> {
    let condition = service.condition(CONDITION)?;
    Some((
        Reason::parse(condition.text("reason"))?,
        condition.text("message"),
    ))
}

/// Whether the sleep of its Service has scaled a workload to zero.
pub fn is_asleep(workload: &Value) -> bool {
    workload.at("spec.replicas") == 0 && workload.at("metadata.annotations")[SAVED_REPLICAS].is_string()
}

/// Returns the namespace that a reference of a Gateway API route points to.
pub fn namespace_of<'a>(route: &'a Value, reference: &'a Value) -> &'a str {
    match reference.text("namespace") {
        "" => route.namespace(),
        other => other,
    }
}

/// Whether a `backendRef` of a Gateway API route names a Service.
pub fn is_service_reference(backend: &Value) -> bool {
    matches!(
        (backend.text("group"), backend.text("kind")),
        ("", "" | "Service")
    )
}

/// Returns the first condition of a Gateway API status that should be true and is not.
pub fn failed_condition(status: &Value) -> Option<&Value> {
    let find = |kind| {
        status
            .items("conditions")
            .iter()
            .find(|c| c["type"] == kind && c["status"] != "True")
    };
    ["Accepted", "ResolvedRefs", "Programmed"]
        .into_iter()
        .find_map(find)
}

/// Whether a host matches a name, a wildcard or the empty pattern.
pub fn covers(pattern: &str, host: &str) -> bool {
    ["", host].contains(&pattern)
        || pattern
            .strip_prefix('*')
            .is_some_and(|suffix| host.ends_with(suffix))
}

/// One rule of an Ingress. The default backend has an empty host and path.
pub struct IngressRule<'a> {
    /// The host pattern, empty for any host.
    pub host: &'a str,
    /// The request path.
    pub path: &'a str,
    /// The `pathType`, which is empty for the default backend.
    pub path_type: &'a str,
    /// The name of the backend Service.
    pub service: &'a str,
    /// The Service's port, as an object with `number` or `name`.
    pub port: &'a Value,
}

impl IngressRule<'_> {
    /// Whether this is the default backend.
    pub fn is_default(&self) -> bool {
        self.path_type.is_empty()
    }

    /// Whether `ingress` has a TLS entry for this rule's host.
    pub fn has_tls(&self, ingress: &Value) -> bool {
        let mut lists = ingress.items("spec.tls").iter().map(|tls| tls.items("hosts"));
        lists.any(|hosts| {
            hosts.is_empty()
                || hosts
                    .iter()
                    .any(|host| covers(host.as_str().unwrap_or_default(), self.host))
        })
    }

    /// Returns host and path, with `*` for any host.
    pub fn address(&self) -> String {
        format!(
            "{}{}",
            if self.host.is_empty() { "*" } else { self.host },
            self.path
        )
    }
}

/// Returns the rules of an Ingress that lead to a Service.
pub fn ingress_rules(ingress: &Value) -> impl Iterator<Item = IngressRule<'_>> {
    let default = IngressRule {
        host: "",
        path: "",
        path_type: "",
        service: ingress.text("spec.defaultBackend.service.name"),
        port: ingress.at("spec.defaultBackend.service.port"),
    };
    let rules = ingress.items("spec.rules").iter().flat_map(|rule| {
        rule.items("http.paths").iter().map(|path| IngressRule {
            host: rule.text("host"),
            path: path.text("path"),
            path_type: path.text("pathType"),
            service: path.text("backend.service.name"),
            port: path.at("backend.service.port"),
        })
    });
    rules.chain([default]).filter(|rule| !rule.service.is_empty())
}
