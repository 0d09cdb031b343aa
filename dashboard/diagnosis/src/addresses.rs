//! Finds pods that are configured to call a Service on a port which it does not have, and the
//! hosts that a container is configured to call.

use std::collections::{BTreeSet, HashSet};

use serde_json::Value;
use skiff_objects::PodFacts as _;

use super::{Case, Report, group_of};
use crate::{
    api::{PODS, SERVICES},
    object::Object as _,
};

const MAX_NOTES: usize = 20;
/// The most values and words of one pod that are searched, and the longest.
const MAX_SETTINGS: usize = 128;
const MAX_SETTING_BYTES: usize = 2048;
/// The most addresses of one pod that are looked up.
const MAX_ADDRESSES: usize = 16;
/// The programs whose first operand is a host. `hosts` is that of `getent`.
const HOST_PROGRAMS: [&str; 5] = ["nslookup", "dig", "hosts", "nc", "ping"];
/// The programs that take a host after `-h` or `--host`.
const HOST_FLAG_PROGRAMS: [&str; 5] = ["pg_isready", "psql", "mysql", "mysqladmin", "redis-cli"];

/// Checks the addresses in the pods' commands and variables. The findings are notes, because a pod need not
/// use what it is given.
pub fn check(case: &Case, report: &mut Report) {
    let mut notes = BTreeSet::new();
    let mut owners = HashSet::new();
    let pods = case.subjects_of(&PODS).map(|subject| &*subject.object);
    for pod in pods.filter(|pod| owners.insert(group_of(pod))) {
        let namespace = pod.namespace();
        let texts = pod
            .init_and_main_containers()
            .flat_map(settings)
            .take(MAX_SETTINGS);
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
    report
        .notes
        .extend(notes.into_iter().take(MAX_NOTES).map(Into::into));
}

/// Returns the words of a container's command.
fn command(container: &Value) -> impl Iterator<Item = &str> {
    let words = container.items("command").iter().chain(container.items("args"));
    words
        .filter_map(Value::as_str)
        .filter(|text| text.len() <= MAX_SETTING_BYTES)
        .take(MAX_SETTINGS)
}

/// Returns the values of a container's variables, and the words of its command.
fn settings(container: &Value) -> impl Iterator<Item = &str> {
    let values = container
        .items("env")
        .iter()
        .filter_map(|variable| variable["value"].as_str());
    values
        .filter(|text| text.len() <= MAX_SETTING_BYTES)
        .chain(command(container))
}

/// Returns the name of the Service of `namespace` that a host can stand for. A variable in place of the
/// namespace is taken to be the pod's own.
fn service_name<'t>(host: &'t str, namespace: &str) -> Option<&'t str> {
    let mut labels = host.split('.');
    let name = labels.next()?;
    let is_local = labels
        .next()
        .is_none_or(|label| label == namespace || label.starts_with('$'))
        && labels.next().is_none_or(|label| label == "svc");
    let is_name = name.starts_with(|c: char| c.is_ascii_lowercase())
        && name
            .chars()
            .all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-');
    (is_local && is_name && name != "localhost").then_some(name)
}

/// Returns every word in a container's settings that could be the name of a Service of `namespace`.
pub fn named_hosts<'t>(container: &'t Value, namespace: &'t str) -> impl Iterator<Item = &'t str> {
    let texts = settings(container).take(MAX_SETTINGS);
    let words =
        texts.flat_map(|text| text.split(|c: char| !c.is_ascii_alphanumeric() && !"-_.$".contains(c)));
    words.filter_map(move |word| service_name(word, namespace))
}

/// Returns the names of the Services of `namespace` that a container's command certainly calls: the hosts of
/// URLs, and the operands of the programs with which scripts wait.
pub fn called_hosts<'t>(container: &'t Value, namespace: &str) -> Vec<&'t str> {
    let words = command(container).flat_map(|text| text.split_inclusive([' ', '\t', '\n', ';', '|', '&']));
    let mut hosts = Vec::new();
    let mut takes_host_flag = false;
    let mut is_host_next = false;
    for piece in words {
        let word = piece.trim_matches([' ', '\t', '\n', ';', '|', '&', '"', '\'']);
        let is_number = word.starts_with(|c: char| c.is_ascii_digit()) && !word.contains('.');
        if let Some((_, rest)) = word.split_once("://") {
            let authority = rest
                .split('/')
                .next()
                .and_then(|authority| authority.rsplit('@').next());
            hosts.extend(authority.and_then(|authority| authority.split(':').next()));
        } else if HOST_PROGRAMS.contains(&word) || takes_host_flag && matches!(word, "-h" | "--host") {
            // `mysqladmin ping` takes no host.
            is_host_next = !takes_host_flag || word.starts_with('-');
        } else if HOST_FLAG_PROGRAMS.contains(&word) {
            takes_host_flag = true;
        } else if is_host_next && !word.is_empty() && !word.starts_with('-') && !is_number {
            hosts.push(word);
            is_host_next = false;
        }
        if piece.ends_with(['\n', ';', '|', '&']) {
            takes_host_flag = false;
            is_host_next = false;
        }
    }
    hosts
        .into_iter()
        .filter_map(|host| service_name(host, namespace))
        .collect()
}

/// Returns each `HOST:PORT` in a text whose host can name a Service of `namespace`, as that name and the
/// port.
fn addresses<'t>(text: &'t str, namespace: &'t str) -> impl Iterator<Item = (&'t str, u16)> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && !"-.:".contains(c));
    words.filter_map(move |word| {
        let (host, port) = word.rsplit_once(':')?;
        Some((service_name(host, namespace)?, port.parse().ok()?))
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
    fn only_a_word_in_the_place_of_a_host_is_called() {
        for (script, expected) in [
            (
                "until nslookup db.$(cat /ns).svc.cluster.local; do sleep 2; done",
                &["db"][..],
            ),
            (
                "until nc -z -w 2 db 5432 && wget -q 'http://u:p@api.n:80/up'; do :; done",
                &["db", "api"],
            ),
            ("mysqladmin ping -u root -h db; df -h data", &["db"]),
            (
                "nc -z $host 80; nc 10.0.0.1 80; ping localhost; curl https://a.example; chown app:1000 x",
                &[],
            ),
        ] {
            let container = json!({"command": ["sh", "-c", script]});
            assert_eq!(called_hosts(&container, "n"), expected, "{script}");
        }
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
