//! Tests the rule that every warning which skiff can emit is shown with a remedy while it lasts.

use std::{collections::BTreeSet, fs, path::Path};

use serde_json::{Value, json};
use skiff_protocol::events::{ENDED, LASTS_UNTIL};

use crate::{
    remedies::{TABLE, WarningLifetime, remedy},
    tests::{ago, diagnose_with_remedies},
};

/// A source file that has one of these writes warnings or reports problems.
const MARKS: [&str; 14] = [
    "Wait::new(",
    "Wait::from_failure(",
    "Severity::Warning",
    "\"Warning\"",
    ".warn(",
    ".warn_pod(",
    ".warn_node(",
    ".alert(",
    "Event::warning(",
    "Problem::new(",
    "Problem::for_object(",
    ".problem(",
    "report.add(",
    "report.add_reported(",
];
/// The files that hold reasons for a file with a mark.
const TABLES_OF_REASONS: [&str; 5] = [
    "node-agent/pod/src/container/host_folders/mod.rs",
    "node-agent/paths/src/redirect.rs",
    "node-agent/volume/src/certificate/mod.rs",
    "lib/volume-plan/src/summary/mod.rs",
    "lib/volume-plan/src/summary/copies.rs",
];
/// The names in those files that are kinds, values of fields, or reasons of Normal events and conditions.
const NOT_WARNINGS: &str = include_str!("not_warnings.txt");

/// Adds the string literals in camel case of each file below `path` that writes warnings.
fn collect_names(path: &Path, names: &mut BTreeSet<String>) {
    let name = path.file_name().unwrap().to_string_lossy();
    if name.contains("test") || name == "simulation" || name == "examples" {
        return;
    }
    if path.is_dir() {
        fs::read_dir(path)
            .unwrap()
            .for_each(|entry| collect_names(&entry.unwrap().path(), names));
        return;
    }
    if !name.ends_with(".rs") {
        return;
    }
    let text = fs::read_to_string(path).unwrap();
    let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
    if !MARKS.iter().any(|mark| code.contains(mark))
        && !TABLES_OF_REASONS.iter().any(|file| path.ends_with(file))
    {
        return;
    }
    let pieces = Vec::from_iter(code.split('"'));
    for pair in pieces.windows(2) {
        let before = pair[0].trim_end();
        let word = pair[1];
        let is_camel_case = word.starts_with(char::is_uppercase)
            && word.chars().all(|c| c.is_ascii_alphabetic())
            && word.contains(char::is_lowercase)
            && word[1..].contains(char::is_uppercase);
        let is_normal = ["Severity::Normal,", "Event::normal(", ".announce("]
            .iter()
            .any(|end| before.ends_with(end));
        if is_camel_case && !is_normal {
            names.insert(word.to_owned());
        }
    }
}

/// This test searches the source text, because neither a lint nor a type can list the reasons. They are
/// strings of Kubernetes' API, which crates that do not depend on this one write into events and conditions.
#[test]
fn every_reason_in_the_source_has_a_remedy() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let mut names = BTreeSet::new();
    for folder in [
        "control/controllers",
        "control/acme",
        "node-agent",
        "lib",
        "dashboard/diagnosis",
    ] {
        collect_names(&root.join(folder), &mut names);
    }
    let exempt = BTreeSet::from_iter(NOT_WARNINGS.split_whitespace());
    let without_remedy = names
        .iter()
        .map(String::as_str)
        .filter(|name| remedy(name) == remedy("NotOfSkiff"));
    let without_remedy = BTreeSet::from_iter(without_remedy);
    assert_eq!(
        Vec::from_iter(without_remedy.symmetric_difference(&exempt)),
        Vec::<&&str>::new(),
        "each of these needs a row in remedies.rs, or must enter or leave not_warnings.txt"
    );
}

/// Diagnoses a load balancer with one warning.
async fn shown(reason: &str, is_healthy: bool, age: i64, version: &str, until: &Value) -> String {
    let addresses = if is_healthy { json!([{}]) } else { json!([]) };
    let service = json!({"metadata": {"name": "a", "namespace": "n", "uid": "u", "resourceVersion": version},
        "spec": {"type": "LoadBalancer"}, "status": {"loadBalancer": {"ingress": addresses}}});
    let slice = json!({"metadata": {"namespace": "n", "labels": {"kubernetes.io/service-name": "a"}}, "endpoints": [{}]});
    let event = json!({"metadata": {"namespace": "n", "annotations": {LASTS_UNTIL: until}}, "reason": reason, "message": "the cause",
        "lastTimestamp": ago(age), "involvedObject": {"kind": "Service", "uid": "u", "resourceVersion": "1"}});
    let answers = json!({"services": [service], "endpointslices": [slice], "events": [event]});
    diagnose_with_remedies(answers).await.join("\n")
}

#[tokio::test]
async fn every_warning_is_shown_with_its_remedy_while_it_lasts_and_is_no_problem_afterwards() {
    for (reasons, lasts, remedy) in TABLE {
        for reason in reasons.split(' ').map(|reason| reason.replace('*', "Anything")) {
            let is_of_state = matches!(lasts, WarningLifetime::Unhealthy | WarningLifetime::Restated);
            let [open, ended] = match lasts {
                WarningLifetime::Followed(_) => [ago(-60), ENDED.into()],
                _ => [Value::Null, Value::Null],
            };
            let age = if matches!(lasts, WarningLifetime::Retried | WarningLifetime::Once) {
                10
            } else {
                3000
            };
            let during = shown(&reason, !is_of_state, age, "1", &open).await;
            assert!(
                remedy
                    .split(['{', '}'])
                    .step_by(2)
                    .chain([&*reason, "the cause"])
                    .all(|part| during.contains(part))
                    && !during.contains('{'),
                "{during}"
            );
            let is_note = matches!(
                lasts,
                WarningLifetime::Limit | WarningLifetime::Obstacle | WarningLifetime::Once
            );
            assert_eq!(!during.contains("Try: "), is_note, "{during}");

            let afterwards = shown(&reason, true, 3000, "2", &ended).await;
            let verdict = match lasts {
                WarningLifetime::Limit | WarningLifetime::Obstacle if reason != "LimitsNotEnforced" => {
                    "There are warnings"
                }
                _ => "No problems",
            };
            assert!(afterwards.starts_with(verdict), "{afterwards}");
        }
    }
}

#[tokio::test]
async fn a_warning_of_another_kind_counts_only_while_its_object_exists() {
    let event = json!({"metadata": {"namespace": "n", "annotations": {LASTS_UNTIL: ago(-60)}}, "reason": "InvalidDNSConfig",
        "involvedObject": {"apiVersion": "v1", "kind": "ConfigMap", "name": "map", "uid": "u"}});
    for (uid, first_line) in [
        ("u", "ConfigMap map in n: InvalidDNSConfig"),
        ("other", "No problems"),
    ] {
        let map = json!({"metadata": {"name": "map", "namespace": "n", "uid": uid}});
        let lines = diagnose_with_remedies(json!({"events": [event], "map": map})).await;
        assert!(lines[0].starts_with(first_line), "{lines:?}");
    }
}
