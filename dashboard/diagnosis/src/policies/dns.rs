//! Finds the policies that keep a pod from querying cluster DNS.

use std::{
    collections::{HashMap, HashSet},
    net::IpAddr,
};

use serde_json::{Value, json};
use skiff_objects::PodFacts as _;
use skiff_protocol::names::cluster_dns::{self, LABEL, PORT, PORTS};
use skiff_resources::network_policy::{End, Scope, allows_dns};

use super::{POLICY, add_rule, bare_namespace, has_peer, isolating, names, objects, peer, restricts};
use crate::{
    Case, Report, Subject, Text,
    api::PODS,
    cache::Lookup,
    group_of,
    object::Object as _,
    scope::{NAMESPACE, SERVICE},
};

/// Adds the obstacle to the problems of pods. For a healthy pod it is only a note, because a pod may need no
/// names.
pub fn check(case: &Case, report: &mut Report) {
    if case.subjects_of(&PODS).next().is_none() {
        return;
    }
    let (key, value) = LABEL;
    let labels = json!({key: value});
    let mut of_resolver =
        case.evidence
            .find_if_permitted(POLICY, cluster_dns::NAMESPACE, Lookup::Selecting(&labels));
    of_resolver.retain(|policy| restricts(policy, "Ingress"));
    let mut first_problems = HashMap::new();
    for (index, problem) in report.problems.iter().enumerate() {
        if problem.subject.resource == PODS {
            let group = group_of(&problem.subject.object);
            first_problems.entry(group.to_owned()).or_insert(index);
        }
    }
    let mut groups = HashSet::new();
    let mut noted = HashSet::new();
    for subject in case.subjects_of(&PODS) {
        let pod = &*subject.object;
        let asks_cluster_dns = !pod.uses_host_network()
            && !matches!(pod.text("spec.dnsPolicy"), "Default" | "None")
            && pod.phase() != "Succeeded"
            && pod.at("status.podIP").is_string();
        if !asks_cluster_dns || !groups.insert(group_of(pod)) {
            continue;
        }
        let Some((policies, remedy)) = obstacle(case, pod, &of_resolver) else {
            continue;
        };
        if let Some(&index) = first_problems.get(group_of(pod)) {
            let why = format!("{policies} keeps it from cluster DNS. ");
            report.problems[index].related.push(Text::from(why) + remedy);
        } else if noted.insert(remedy.to_string()) {
            let why = format!("{policies} keeps {} from cluster DNS. ", subject.title(0));
            report.note(Text::from(why) + remedy);
        }
    }
}

/// Returns the names of the policies that deny a pod's queries, and the remedy.
fn obstacle(case: &Case, pod: &Value, of_resolver: &[Subject]) -> Option<(String, Text)> {
    let of_pod = isolating(case, pod.namespace(), pod, "Egress");
    if of_pod.is_empty() && of_resolver.is_empty() {
        return None;
    }
    let namespace = |name: &str, judges: &[Subject]| {
        let stored = if has_peer(judges, "namespaceSelector") {
            case.evidence.fetch(NAMESPACE, "", name)
        } else {
            None
        };
        stored.map_or_else(|| bare_namespace(name), |stored| stored.object)
    };
    let own = Scope {
        namespace: namespace(pod.namespace(), of_resolver),
        policies: objects(&of_pod),
    };
    let mut system = Scope {
        namespace: namespace(cluster_dns::NAMESPACE, &of_pod),
        policies: Vec::new(),
    };
    let client = End {
        address: pod.text("status.podIP").parse().ok(),
        pod: Some((&own, pod.at("metadata.labels"))),
    };
    // The pod's own address stands for the pod range.
    let mut addresses = Vec::from_iter(client.address);
    if has_peer(&of_pod, "ipBlock") {
        let service = case
            .evidence
            .fetch(SERVICE, cluster_dns::NAMESPACE, cluster_dns::SERVICE);
        addresses
            .extend(service.and_then(|service| service.object.text("spec.clusterIP").parse::<IpAddr>().ok()));
    }
    let ports = PORTS.map(|(_, protocol)| json!({"port": PORT, "protocol": protocol}));
    if !allows_dns(&client, &system, &addresses) {
        let rule = json!({"to": [peer(cluster_dns::NAMESPACE, &[LABEL])], "ports": ports});
        return Some((names(&of_pod), add_rule(of_pod.first()?, "egress", &rule)));
    }
    system.policies = objects(of_resolver);
    if allows_dns(&client, &system, &addresses) {
        return None;
    }
    let rule = json!({"from": [{"namespaceSelector": {}}], "ports": ports});
    let policies = format!("{} in {}", names(of_resolver), cluster_dns::NAMESPACE);
    Some((policies, add_rule(of_resolver.first()?, "ingress", &rule)))
}
