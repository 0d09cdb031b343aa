//! Checks for NetworkPolicies that keep all clients from a Service, or a troubled pod from what it needs.
//! `proxy` checks the backends of the built-in Ingress and Gateway, and `dns` the way to cluster DNS.

mod dns;
mod proxy;
#[cfg(test)]
mod tests;

use std::sync::Arc;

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

pub fn check(case: &Case, report: &mut Report) {
    let routed = proxy::check(case, report);
    for service in case.subjects_of(&SERVICES) {
        if !routed.contains(&service.object.key()) {
            ingress(case, service, report);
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

/// Checks the policies of one of a Service's pods.
fn ingress(case: &Case, subject: &Subject, report: &mut Report) {
    let service = &*subject.object;
    let namespace = subject.object.namespace();
    if !has_policies(case, namespace) {
        return;
    }
    let pods = case.evidence.list(&PODS, namespace).unwrap_or_default();
    let Some(pod) = pods
        .find(namespace, Lookup::PodsBehind(service))
        .find(|pod| pod.is_ready())
    else {
        return;
    };
    let policies = isolating(case, namespace, pod, "Ingress");
    let rules = policies
        .iter()
        .flat_map(|policy| policy.object.items("spec.ingress"));
    let is_served = |rule: &&Value| {
        service
            .items("spec.ports")
            .iter()
            .any(|port| admits_port(rule, port, pod))
    };
    let rules = Vec::from_iter(rules.filter(is_served));
    let exists = |peer: &Value| match (peer.get("namespaceSelector"), peer.get("podSelector")) {
        (Some(selector), _) => case
            .evidence
            .list_kind(NAMESPACE, "")
            .has("", Lookup::SelectedBy(selector)),
        (None, Some(selector)) => pods.has(namespace, Lookup::SelectedBy(selector)),
        (None, None) => true,
    };
    if policies.is_empty() || service.items("spec.ports").is_empty() {
        return;
    }
    if rules.is_empty() {
        let why = format!(
            "{} admits no client to any of its target ports.",
            names(&policies)
        );
        // The clients of a node port on the node's own loopback are always admitted.
        if service.may_have_node_ports() {
            report.note(format!(
                "{}: {why} Only its node's own programs reach it.",
                subject.title(0)
            ));
        } else {
            let ports = service.items("spec.ports").iter();
            let ports = Vec::from_iter(
                ports.map(|port| format!("{}/{}", plain(&port["targetPort"]), port.text("protocol"))),
            );
            report.add(subject, Tone::Warn, "BlockedByPolicy", why).advise(
                "Add an ingress rule for the pod's own port {ports} to NetworkPolicy {policy}.",
                &[
                    ("ports", &format::some_of(&ports)),
                    ("policy", policies[0].object.name()),
                ],
            );
        }
    } else if !rules
        .iter()
        .any(|rule| rule.items("from").is_empty() || rule.items("from").iter().any(exists))
    {
        // This is only a note, because the client may be a Job that does not run now.
        report.note(format!(
            "{} admits only clients with labels that no pod or namespace has, so nothing reaches Service {}. Check its from list.",
            names(&policies),
            service.name()
        ));
    }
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
