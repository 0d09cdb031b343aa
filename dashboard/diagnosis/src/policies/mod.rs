//! Checks for NetworkPolicies that keep all clients from a Service, or a troubled pod from what it needs.
//! `proxy` checks the backends of the built-in Ingress and Gateway, and `dns` the way to cluster DNS.

mod dns;
mod proxy;
#[cfg(test)]
mod tests;

use std::{collections::HashMap, sync::Arc};

use serde_json::{Value, json};
use skiff_objects::{Conditions as _, PodFacts as _, ServiceFacts as _};
use skiff_protocol::ingress::identity::NAMESPACE_NAME;

use super::{Case, Report, Subject, Text, scope::NAMESPACE};
use crate::{
    api::{PODS, SERVICES},
    cache::Lookup,
    format,
    object::{Object as _, Tone, plain},
};

const POLICY: (&str, &str) = ("networking.k8s.io", "NetworkPolicy");

/// The pods and ports that a Service leads to. Services with the same targets meet the same policies, which
/// are therefore evaluated once for all of them.
#[derive(PartialEq, Eq, Hash)]
struct Targets {
    namespace: String,
    selector: Value,
    /// The protocol and the target port of each port.
    ports: Vec<[Value; 2]>,
}

impl Targets {
    fn new<'a>(service: &Value, ports: impl IntoIterator<Item = &'a Value>) -> Self {
        let target = |port: &Value| ["protocol", "targetPort"].map(|field| port[field].clone());
        Self {
            namespace: service.namespace().to_owned(),
            selector: service.at("spec.selector").clone(),
            ports: ports.into_iter().map(target).collect(),
        }
    }
}

pub fn check(case: &Case, report: &mut Report) {
    let routed = proxy::check(case, report);
    let mut closures = HashMap::new();
    for subject in case.subjects_of(&SERVICES) {
        let service = &*subject.object;
        let ports = service.items("spec.ports");
        if routed.contains(&service.key()) || !has_policies(case, service.namespace()) || ports.is_empty() {
            continue;
        }
        let known = closures.entry(Targets::new(service, ports));
        if let Some(closure) = known.or_insert_with(|| closure(case, service)) {
            report_closure(subject, closure, report);
        }
    }
    dns::check(case, report);
    let troubled = report
        .problems
        .iter_mut()
        .filter(|problem| problem.subject.resource == PODS);
    for problem in troubled.filter(|problem| problem.subject.object.phase() != "Pending") {
        problem
            .related
            .extend(egress_limit(case, &problem.subject.object));
    }
}

/// Returns a sentence that names the policies which restrict a pod's outbound connections, if there are any.
pub fn egress_limit(case: &Case, pod: &Value) -> Option<Text> {
    let isolating = isolating(case, pod.namespace(), pod, "Egress");
    (!isolating.is_empty()).then(|| {
        format!(
            "{} restricts where it may connect. Add an egress rule for what it needs.",
            names(&isolating)
        )
        .into()
    })
}

/// Returns the policies that restrict one direction of the traffic of a pod, or of a template's pods.
fn isolating(case: &Case, namespace: &str, pod: &Value, direction: &str) -> Vec<Subject> {
    let mut policies = case
        .evidence
        .find(POLICY, namespace, Lookup::Selecting(pod.at("metadata.labels")));
    policies.retain(|policy| !pod.uses_host_network() && restricts(policy, direction));
    policies
}

fn restricts(policy: &Subject, direction: &str) -> bool {
    policy
        .object
        .items("spec.policyTypes")
        .iter()
        .any(|kind| kind == direction)
}

fn has_policies(case: &Case, namespace: &str) -> bool {
    case.evidence
        .list_kind(POLICY, namespace)
        .has(namespace, Lookup::All)
}

/// Whether a peer in any rule of these policies has this field. Only then are the objects read that such
/// peers depend on, which a tenant may lack the right to do.
fn has_peer(policies: &[Subject], field: &str) -> bool {
    let rules = policies
        .iter()
        .flat_map(|policy| ["spec.ingress", "spec.egress"].map(|rules| policy.object.items(rules)))
        .flatten();
    let mut peers = rules
        .flat_map(|rule| [rule.items("from"), rule.items("to")])
        .flatten();
    peers.any(|peer| peer.get(field).is_some())
}

fn objects(subjects: &[Subject]) -> Vec<Arc<Value>> {
    Vec::from_iter(subjects.iter().map(|subject| Arc::clone(&subject.object)))
}

/// Returns a Namespace with only the label that every namespace has.
fn bare_namespace(name: &str) -> Arc<Value> {
    Arc::new(json!({"metadata": {"name": name, "labels": {NAMESPACE_NAME: name}}}))
}

/// Returns the peer that selects the pods with these labels in a namespace.
fn peer(namespace: &str, labels: &[(&str, &str)]) -> Value {
    let mut peer = json!({"namespaceSelector": {"matchLabels": {NAMESPACE_NAME: namespace}}});
    if !labels.is_empty() {
        peer["podSelector"] = json!({"matchLabels": Value::from_iter(labels.iter().copied())});
    }
    peer
}

/// Returns the advice to append `rule` to a policy's `list`, which is `ingress` or `egress`.
fn add_rule(policy: &Subject, list: &str, rule: &Value) -> Text {
    let patch = if policy.object.at("spec")[list].is_array() {
        json!([{"op": "add", "path": format!("/spec/{list}/-"), "value": rule}])
    } else {
        json!([{"op": "add", "path": format!("/spec/{list}"), "value": [rule]}])
    };
    policy.fill(
        "Add the rule with `kubectl patch networkpolicy {name} -n {namespace} --type json -p {patch}`.",
        &[("patch", &patch.to_string())],
    )
}

fn names(policies: &[Subject]) -> String {
    let names = Vec::from_iter(policies.iter().map(|policy| policy.object.name().to_owned()));
    format!("NetworkPolicy {}", format::some_of(&names))
}

/// Why no client reaches a Service.
enum Closure {
    /// No rule covers a target port.
    Ports {
        names: String,
        /// The name of the policy to add a rule to.
        first: String,
    },
    /// The rules admit only clients that do not exist.
    Clients { names: String },
}

/// Checks the policies of one of a Service's pods.
fn closure(case: &Case, service: &Value) -> Option<Closure> {
    let namespace = service.namespace();
    let pods = case.evidence.list(&PODS, namespace).unwrap_or_default();
    let pod = pods
        .find(namespace, Lookup::PodsBehind(service))
        .find(|pod| pod.is_ready())?;
    let policies = isolating(case, namespace, pod, "Ingress");
    let first = policies.first()?.object.name().to_owned();
    let ports = service.items("spec.ports");
    let mut rules = policies
        .iter()
        .flat_map(|policy| policy.object.items("spec.ingress"))
        .filter(|rule| ports.iter().any(|port| admits_port(rule, port, pod)))
        .peekable();
    let exists = |peer: &Value| match (peer.get("namespaceSelector"), peer.get("podSelector")) {
        (Some(selector), _) => case
            .evidence
            .list_kind(NAMESPACE, "")
            .has("", Lookup::SelectedBy(selector)),
        (None, Some(selector)) => pods.has(namespace, Lookup::SelectedBy(selector)),
        (None, None) => true,
    };
    let names = names(&policies);
    if rules.peek().is_none() {
        return Some(Closure::Ports { names, first });
    }
    if rules.any(|rule| rule.items("from").is_empty() || rule.items("from").iter().any(exists)) {
        return None;
    }
    Some(Closure::Clients { names })
}

fn report_closure(subject: &Subject, closure: &Closure, report: &mut Report) {
    let service = &*subject.object;
    let (names, first) = match closure {
        Closure::Ports { names, first } => (names, first),
        Closure::Clients { names } => {
            // This is only a note, because the client may be a Job that does not run now.
            report.note(format!(
                "{names} admits only clients with labels that no pod or namespace has, so nothing reaches Service {}. Check its from list.",
                service.name()
            ));
            return;
        }
    };
    let why = format!("{names} admits no client to any of its target ports.");
    // The clients of a node port on the node's own loopback are always admitted.
    if service.may_have_node_ports() {
        report.note(format!(
            "{}: {why} Only its node's own programs reach it.",
            subject.title(0)
        ));
        return;
    }
    let ports = service.items("spec.ports").iter();
    let ports =
        Vec::from_iter(ports.map(|port| format!("{}/{}", plain(&port["targetPort"]), port.text("protocol"))));
    report.add(subject, Tone::Warn, "BlockedByPolicy", why).advise(
        "Add an ingress rule for the pod's own port {ports} to NetworkPolicy {policy}.",
        &[("ports", &format::some_of(&ports)), ("policy", first)],
    );
}

/// Whether a rule covers the port of `pod` to which a Service's port leads.
fn admits_port(rule: &Value, port: &Value, pod: &Value) -> bool {
    let number = |port: &Value| {
        let mut declared = pod.pod_ports();
        port.as_i64().or_else(|| {
            Some(
                declared
                    .find(|named| named["name"] == *port)?
                    .int("containerPort"),
            )
        })
    };
    let target = number(&port["targetPort"]);
    let covers = |allowed: &Value| {
        let first = number(&allowed["port"]);
        let last = allowed["endPort"].as_i64();
        allowed["protocol"] == port["protocol"]
            && (allowed["port"].is_null() || (first..=last.or(first)).contains(&target))
    };
    rule.items("ports").is_empty() || rule.items("ports").iter().any(covers)
}
