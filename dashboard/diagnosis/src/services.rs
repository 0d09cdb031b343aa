//! Checks for Services that have no endpoints, cannot sleep or wake, or cannot be reached at their address of
//! the pool.

use serde_json::Value;
use skiff_objects::{Conditions as _, PodFacts as _, ServiceFacts as _};
use skiff_protocol::{
    names::load_balancer::{PORTS_REFUSED, UNREACHABLE},
    sleep::Reason,
};

use super::{Case, Report, Subject, Text, scope, typos::SelectorTypos};
use crate::{
    api::{PODS, SERVICES},
    cache::Lookup,
    format,
    object::{Object as _, Tone, is_asleep, needs_endpoints, plain, ready_endpoints, sleep_state},
};

pub fn check(case: &Case, report: &mut Report) {
    let mut typos = SelectorTypos::default();
    for subject in case.subjects_of(&SERVICES) {
        for kind in [UNREACHABLE, PORTS_REFUSED] {
            if let Some(fault) = subject.object.condition_if(kind, "True") {
                report.add_reported(subject, Tone::Bad, fault.text("reason"), fault);
            }
        }
        match sleep_state(&subject.object) {
            Some((Reason::Asleep, _)) if case.root.is_some() => {
                report.note(format!(
                    "Service {} is asleep. The next connection wakes it.",
                    subject.object.name()
                ));
            }
            Some((Reason::Asleep | Reason::Draining | Reason::Waking, _)) => {}
            Some((Reason::WakeFailed, why)) => {
                report.add(subject, Tone::Bad, "CannotWake", Text::marked(why));
            }
            Some((Reason::Stopped, why)) => {
                report.add(subject, Tone::Warn, "CannotWake", Text::marked(why));
            }
            // A rollout blocks sleep only until it ends. If it is stuck, a pod shows the problem.
            Some((Reason::Blocked, _)) if is_rolling_out(case, &subject.object) => {
                endpoints(case, subject, &mut typos, report)
            }
            Some((Reason::Blocked | Reason::Unsupported, why)) => {
                report.add(subject, Tone::Warn, "CannotSleep", Text::marked(why));
                endpoints(case, subject, &mut typos, report);
            }
            Some((Reason::Awake, _)) | None => endpoints(case, subject, &mut typos, report),
        }
    }
}

fn is_rolling_out(case: &Case, service: &Value) -> bool {
    scope::workloads_of(&case.evidence, service)
        .iter()
        .any(|workload| {
            let counts = [
                "status.replicas",
                "status.updatedReplicas",
                "status.availableReplicas",
            ]
            .map(|field| workload.object.int(field));
            workload.kind != "DaemonSet" && counts != [workload.object.int("spec.replicas"); 3]
        })
}

fn endpoints(case: &Case, subject: &Subject, typos: &mut SelectorTypos, report: &mut Report) {
    let service = &*subject.object;
    let Some(slices) = case.evidence.slices(service) else {
        return;
    };
    if !needs_endpoints(service) {
        return;
    }
    let serving = Vec::from_iter(slices.iter().filter(|slice| ready_endpoints(slice) > 0));
    let is_unresolved = |port: &&Value| {
        let mut resolved = serving.iter().flat_map(|slice| slice.items("ports"));
        port["targetPort"].is_string() && resolved.all(|other| other.text("name") != port.text("name"))
    };
    if serving.is_empty() {
        if let Some((why, remedy)) = explain(case, subject, typos) {
            report.add(subject, Tone::Warn, "NoEndpoints", why).remedy = remedy;
        }
    } else if let Some(port) = service.items("spec.ports").iter().find(is_unresolved) {
        let why = format!(
            "No ready pod has a container port named {}.",
            port.text("targetPort")
        );
        let problem = report.add(subject, Tone::Warn, "MissingPort", why);
        problem.remedy = match &*declared_ports(case, service) {
            [] => subject.remedy("WrongPort"),
            ports => format!("Set targetPort to {}.", format::one_of(ports)).into(),
        };
    } else if let Some(why) = wrong_protocol(case, service) {
        report.add(subject, Tone::Warn, "WrongProtocol", why);
    }
}

/// Returns the name, or else the number, of each port that one of a Service's pods declares.
fn declared_ports(case: &Case, service: &Value) -> Vec<String> {
    let pods = case.evidence.list(&PODS, service.namespace()).unwrap_or_default();
    let pod = pods.find(service.namespace(), Lookup::PodsBehind(service)).next();
    let ports = pod.into_iter().flat_map(|pod| pod.pod_ports());
    ports
        .map(|port| plain(port.get("name").unwrap_or(&port["containerPort"])))
        .collect()
}

/// Explains a Service that has only UDP ports, if its pods declare all of those for TCP alone.
fn wrong_protocol(case: &Case, service: &Value) -> Option<String> {
    let ports = service.items("spec.ports");
    let namespace = service.namespace();
    if ports.iter().any(|port| port["protocol"] != "UDP") {
        return None;
    }
    let first = ports.first()?;
    let pods = case.evidence.list(&PODS, namespace)?;
    let pod = pods.find(namespace, Lookup::PodsBehind(service)).next()?;
    let declares = |port: &Value, protocol: &str| {
        let mut declared = pod.pod_ports();
        declared.any(|own| own["containerPort"] == port["targetPort"] && own["protocol"] == protocol)
    };
    let is_wrong = ports
        .iter()
        .all(|port| declares(port, "TCP") && !declares(port, "UDP"));
    is_wrong.then(|| {
        format!(
            "It forwards UDP to port {}, which pod {} declares as TCP.",
            first.int("targetPort"),
            pod.name()
        )
    })
}

/// Writes the keys of a Service's selector with their values in `labels`.
fn terms(service: &Value, labels: &Value) -> String {
    let keys = service.entries("spec.selector").map(|(key, _)| key);
    Vec::from_iter(keys.map(|key| format!("{key}={}", plain(&labels[key])))).join(",")
}

/// Explains the lack of endpoints, unless it is expected, and returns the remedy.
fn explain(case: &Case, subject: &Subject, typos: &mut SelectorTypos) -> Option<(String, Text)> {
    let service = &*subject.object;
    let terms = terms(service, service.at("spec.selector"));
    if terms.is_empty() {
        let why = "It has no selector, and no EndpointSlice with a ready address.";
        let template = "Give it a selector, or create an EndpointSlice with the label kubernetes.io/service-name={name}.";
        return Some((why.into(), subject.fill(template, &[])));
    }
    let Some(all) = case.evidence.list(&PODS, service.namespace()) else {
        return Some((
            format!("No ready pod matches its selector {terms}."),
            subject.remedy("NoEndpoints"),
        ));
    };
    let pods = Vec::from_iter(all.find(service.namespace(), Lookup::PodsBehind(service)));
    let workloads = scope::workloads_of(&case.evidence, service);
    let is_stopped = workloads
        .iter()
        .all(|workload| workload.object.at("spec.replicas") == 0);
    Some(match (workloads.first(), pods.first()) {
        // This is the headless Service of a StatefulSet that sleeps behind another Service.
        (Some(workload), _) if is_stopped && is_asleep(&workload.object) && service.is_headless() => {
            return None;
        }
        (Some(workload), _) if is_stopped => (
            format!("{} {} is scaled to 0.", workload.kind, workload.object.name()),
            workload.fill("Run `kubectl scale {object} -n {namespace} --replicas=1`.", &[]),
        ),
        (workload, None) => {
            let remedy = match workload {
                Some(workload) => workload.fill(
                    "Find out why it has no pods with `skiff why {object} -n {namespace}`.",
                    &[],
                ),
                None => match typos.meant_pod(service, &all) {
                    Some(pod) => correct_selector(service, pod),
                    None => subject.remedy("NoEndpoints"),
                },
            };
            (format!("No pod matches its selector {terms}."), remedy)
        }
        _ if pods.iter().all(|pod| case.is_too_new(pod)) => return None,
        (_, Some(pod)) => (
            format!(
                "Its selector {terms} matches {}, but none is ready.",
                format::count(pods.len(), "pod")
            ),
            subject.fill(
                "Make its pods ready. `skiff why pod/{pod} -n {namespace}` explains one.",
                &[("pod", pod.name())],
            ),
        ),
    })
}

/// Proposes the labels of the pod that a selector is probably meant for.
fn correct_selector(service: &Value, pod: &Value) -> Text {
    let terms = terms(service, pod.at("metadata.labels"));
    format!(
        "If it is meant for pod {}, set its selector to {terms}.",
        pod.name()
    )
    .into()
}
