//! Checks for Services that have no endpoints, cannot sleep or wake, or cannot be reached at their address of
//! the pool.

use serde_json::Value;
use skiff_protocol::{
    names::load_balancer::{PORTS_REFUSED, UNREACHABLE},
    sleep::Reason,
};

use super::{Case, Report, Subject, scope};
use crate::{
    api::{PODS, SERVICES},
    format,
    object::{
        Object as _, Tone, containers, is_asleep, needs_endpoints, plain, ready_endpoints, service_selects,
        sleep_state,
    },
    remedies::remedy,
};

pub fn check(case: &Case, report: &mut Report) {
    for subject in case.of(&SERVICES) {
        for kind in [UNREACHABLE, PORTS_REFUSED] {
            if let Some(fault) = subject.object.condition(kind, "True") {
                report.add(subject, Tone::Bad, fault.text("reason"), fault.text("message"));
            }
        }
        match sleep_state(&subject.object) {
            Some((Reason::Asleep, _)) if case.root.is_some() => {
                report.notes.push(format!(
                    "Service {} is asleep. The next connection wakes it.",
                    subject.object.name()
                ));
            }
            Some((Reason::Asleep | Reason::Draining | Reason::Waking, _)) => {}
            Some((Reason::WakeFailed, why)) => {
                report.add(subject, Tone::Bad, "CannotWake", why);
            }
            Some((Reason::Stopped, why)) => {
                report.add(subject, Tone::Warn, "CannotWake", why);
            }
            // A rollout blocks sleep only until it ends. If it is stuck, a pod shows the problem.
            Some((Reason::Blocked, _)) if is_rolling_out(case, &subject.object) => {
                endpoints(case, subject, report)
            }
            Some((Reason::Blocked | Reason::Unsupported, why)) => {
                report.add(subject, Tone::Warn, "CannotSleep", why);
                endpoints(case, subject, report);
            }
            Some((Reason::Awake, _)) | None => endpoints(case, subject, report),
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

fn endpoints(case: &Case, subject: &Subject, report: &mut Report) {
    let service = &*subject.object;
    let Some(slices) = case.evidence.slices(service).filter(|_| needs_endpoints(service)) else {
        return;
    };
    let serving = Vec::from_iter(slices.iter().filter(|slice| ready_endpoints(slice) > 0));
    let is_unresolved = |port: &&Value| {
        let mut resolved = serving.iter().flat_map(|slice| slice.items("ports"));
        port["targetPort"].is_string() && resolved.all(|other| other.text("name") != port.text("name"))
    };
    if serving.is_empty() {
        if let Some(why) = explain(case, service) {
            report.add(subject, Tone::Warn, "NoEndpoints", why);
        }
    } else if let Some(port) = service.items("spec.ports").iter().find(is_unresolved) {
        let why = format!(
            "No ready pod has a container port named {}.",
            port.text("targetPort")
        );
        let problem = report.add(subject, Tone::Warn, "MissingPort", why);
        problem.remedy = remedy("WrongPort");
    } else if let Some(why) = wrong_protocol(case, service) {
        report.add(subject, Tone::Warn, "WrongProtocol", why);
    }
}

/// Explains a Service that has only UDP ports, if its pods declare all of those for TCP alone.
fn wrong_protocol(case: &Case, service: &Value) -> Option<String> {
    let ports = service.items("spec.ports");
    let namespace = service.namespace();
    let first = ports
        .first()
        .filter(|_| ports.iter().all(|port| port["protocol"] == "UDP"))?;
    let pods = case.evidence.list(&PODS, namespace)?;
    let pod = pods.within(namespace).find(|pod| service_selects(service, pod))?;
    let declares = |port: &Value, protocol: &str| {
        let mut declared = containers(pod).flat_map(|container| container.items("ports"));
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

/// Explains the lack of endpoints, unless it is expected.
fn explain(case: &Case, service: &Value) -> Option<String> {
    let terms = Vec::from_iter(
        service
            .entries("spec.selector")
            .map(|(key, value)| format!("{key}={}", plain(value))),
    )
    .join(",");
    if terms.is_empty() {
        return Some("It has no selector, and no EndpointSlice with a ready address.".into());
    }
    let Some(pods) = case.evidence.list(&PODS, service.namespace()) else {
        return Some(format!("No ready pod matches its selector {terms}."));
    };
    let pods = Vec::from_iter(
        pods.within(service.namespace())
            .filter(|pod| service_selects(service, pod)),
    );
    let workloads = scope::workloads_of(&case.evidence, service);
    let is_stopped = workloads
        .iter()
        .all(|workload| workload.object.at("spec.replicas") == 0);
    Some(match workloads.first().filter(|_| is_stopped) {
        // This is the headless Service of a StatefulSet that sleeps behind another Service.
        Some(workload) if is_asleep(&workload.object) && service.at("spec.clusterIP") == "None" => {
            return None;
        }
        Some(workload) => format!("{} {} is scaled to 0.", workload.kind, workload.object.name()),
        None if pods.is_empty() => format!("No pod matches its selector {terms}."),
        None if pods.iter().all(|pod| case.is_too_new(pod)) => return None,
        None => format!(
            "Its selector {terms} matches {}, but none is ready.",
            format::count(pods.len(), "pod")
        ),
    })
}
