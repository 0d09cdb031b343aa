//! Services without endpoints, and those that cannot sleep or wake.

use serde_json::Value;
use skiff_sleep_protocol::Reason;

use super::{Case, Report, Subject, scope};
use crate::{
    api::{PODS, SERVICES},
    format,
    object::{
        Object as _, Tone, is_asleep, needs_endpoints, plain, ready_endpoints, service_selects, sleep_state,
    },
};

pub fn check(case: &Case, report: &mut Report) {
    for subject in case.of(&SERVICES) {
        match sleep_state(&subject.object) {
            Some((Reason::Asleep, _)) if case.root.is_some() => {
                report.notes.push(format!(
                    "Service {} is asleep. The next connection wakes it.",
                    subject.object.name()
                ));
            }
            Some((Reason::Asleep | Reason::Draining | Reason::Waking, _)) => {}
            Some((Reason::WakeFailed, why)) => _ = report.add(subject, Tone::Bad, "CannotWake", why),
            Some((Reason::Stopped, why)) => _ = report.add(subject, Tone::Warn, "CannotWake", why),
            Some((Reason::Blocked | Reason::Unsupported, why)) => {
                report.add(subject, Tone::Warn, "CannotSleep", why);
                endpoints(case, subject, report);
            }
            Some((Reason::Awake, _)) | None => endpoints(case, subject, report),
        }
    }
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
        // The headless Service of a StatefulSet that sleeps behind another.
        let is_companion = service.at("spec.clusterIP") == "None"
            && scope::workloads_of(&case.evidence, service)
                .iter()
                .any(|workload| is_asleep(&workload.object));
        if !is_companion {
            report.add(subject, Tone::Warn, "NoEndpoints", explain(case, service));
        }
    } else if let Some(port) = service.items("spec.ports").iter().find(is_unresolved) {
        let why = format!(
            "No ready pod has a container port named {}.",
            port.text("targetPort")
        );
        report.add(subject, Tone::Warn, "MissingPort", why);
    }
}

fn explain(case: &Case, service: &Value) -> String {
    let terms = Vec::from_iter(
        service
            .entries("spec.selector")
            .map(|(key, value)| format!("{key}={}", plain(value))),
    )
    .join(",");
    let pods = case.evidence.list(&PODS, service.namespace());
    match pods.map(|pods| {
        pods.within(service.namespace())
            .filter(|pod| service_selects(service, pod))
            .count()
    }) {
        _ if terms.is_empty() => "It has no selector, and no EndpointSlice with a ready address.".into(),
        None => format!("No ready pod matches its selector {terms}."),
        Some(0) => format!("No pod matches its selector {terms}."),
        Some(count) => format!(
            "Its selector {terms} matches {}, but none is ready.",
            format::count(count, "pod")
        ),
    }
}
