//! Finds pods that are configured to call a Service on a port which it does not have.

use std::collections::{BTreeSet, HashSet};

use serde_json::Value;

use super::{Case, Report, group_of};
use crate::{
    api::{PODS, SERVICES},
    object::{Object as _, containers},
};

const MAX_NOTES: usize = 20;
/// The most values and words of one pod that are searched, and the longest.
const MAX_SETTINGS: usize = 128;
const MAX_SETTING_BYTES: usize = 2048;
/// The most addresses of one pod that are looked up.
const MAX_ADDRESSES: usize = 16;

/// Checks the addresses in the pods' commands and variables. The findings are notes, because a pod need not
/// use what it is given.
pub fn check(case: &Case, report: &mut Report) {
    let mut notes = BTreeSet::new();
    let mut owners = HashSet::new();
    let pods = case.of(&PODS).map(|subject| &*subject.object);
    for pod in pods.filter(|pod| owners.insert(group_of(pod))) {
        let namespace = pod.namespace();
        let texts = settings(pod)
            .take(MAX_SETTINGS)
            .filter(|text| text.len() <= MAX_SETTING_BYTES);
        for (name, port) in texts
            .flat_map(|text| addresses(text, namespace))
            .take(MAX_ADDRESSES)
        {
            let services = case.evidence.list(&SERVICES, namespace).unwrap_or_default();
            let service = services.get(namespace, name);
            if let Some(advice) = service.and_then(|service| advise(service, port)) {
                notes.insert(format!(
                    "A pod in {namespace} is given the address {name}:{port}, but Service {name} has no such port. {advice}"
                ));
            }
        }
    }
    report.notes.extend(notes.into_iter().take(MAX_NOTES));
}

/// Returns the values of a pod's variables, and the words of its commands.
fn settings(pod: &Value) -> impl Iterator<Item = &str> {
    containers(pod).flat_map(|container| {
        let values = container.items("env").iter().map(|variable| &variable["value"]);
        let words = container.items("command").iter().chain(container.items("args"));
        values.chain(words).filter_map(Value::as_str)
    })
}

/// Returns each `HOST:PORT` in a text whose host can name a Service of `namespace`, as that name and the
/// port.
fn addresses<'t>(text: &'t str, namespace: &'t str) -> impl Iterator<Item = (&'t str, u16)> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && !"-.:".contains(c));
    words.filter_map(move |word| {
        let (host, port) = word.rsplit_once(':')?;
        let mut labels = host.split('.');
        let name = labels.next()?;
        let is_local = labels.next().is_none_or(|label| label == namespace)
            && labels.next().is_none_or(|label| label == "svc");
        Some((name, port.parse().ok().filter(|_| is_local)?))
    })
}

/// Returns what to do, if a Service does not forward a port. The clients of a headless Service connect to the
/// pods' own ports.
fn advise(service: &Value, port: u16) -> Option<String> {
    let ports = service.items("spec.ports");
    let is_proxied = !matches!(service.text("spec.clusterIP"), "" | "None");
    if !is_proxied || ports.iter().any(|own| own["port"] == port) {
        return None;
    }
    let meant = ports
        .iter()
        .find(|own| own["targetPort"] == port)
        .or(ports.first())?;
    Some(format!("Use its port {}.", meant.int("port")))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_addresses_of_the_namespace_are_found() {
        let text = "http://a:1/ --to=b.n:2 postgres://user:secret@c.n.svc.cluster.local:3/db d.other:4 e.n.test:5 f:x g:70000";
        assert_eq!(
            Vec::from_iter(addresses(text, "n")),
            [("a", 1), ("b", 2), ("c", 3)]
        );
    }

    #[test]
    fn the_advice_names_the_port_that_leads_to_the_target() {
        let mut service = json!({"spec": {"clusterIP": "10.96.0.9", "ports": [{"port": 1}, {"port": 80, "targetPort": 8080}]}});
        assert_eq!(advise(&service, 8080).unwrap(), "Use its port 80.");
        assert_eq!(advise(&service, 80), None);
        service["spec"]["clusterIP"] = "None".into();
        assert_eq!(advise(&service, 8080), None);
    }
}
