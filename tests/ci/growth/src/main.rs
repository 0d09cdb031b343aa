//! Prints wide objects for `tests/release-checks/growth`, which applies them to a real cluster.
//!
//! Each line is a JSON array: the name of a growth, and its objects. The argument is a selection, as in
//! `Scenario::report`.

use std::io::Write as _;

use serde_json::json;
use skiff_growth::{Scenario, sample, samples};

/// The items of each list. A value of as many units nearly fills a ConfigMap.
const SIZE: usize = 9000;
/// The lists and the pairs of each scenario in a sample.
const SAMPLE_SIZE: usize = 2;

fn scenarios() -> Vec<Scenario> {
    let mut pod = sample("Pod");
    let container = &mut pod["spec"]["containers"][0];
    container["envFrom"] = json!([{"configMapRef": {"name": "shared"}}]);
    container["volumeMounts"] = json!([{"name": "config", "mountPath": "/config"}]);
    pod["spec"]["volumes"] = json!([{"name": "config", "configMap": {"name": "shared"}}]);
    let node_lists = [
        "metadata.annotations",
        "spec.containers.args",
        "spec.containers.env",
        "spec.containers.envFrom",
        "spec.containers.volumeMounts",
        "spec.volumes.configMap",
        "spec.volumes.downwardAPI",
        "spec.volumes.secret",
    ];
    let new = || Scenario::new(SAMPLE_SIZE);
    let with_data = |scenario: Scenario| {
        scenario
            .grow_only(sample("ConfigMap"), &["data"])
            .grow_only(sample("Secret"), &["data"])
    };
    let with_pod = |kind| {
        new()
            .grow(sample(kind))
            .grow_only(sample("Pod"), &["metadata.labels", "spec.containers.ports"])
    };
    let mut all = vec![
        with_data(new().grow_only(pod.clone(), &node_lists))
            .also("Pod.spec.containers")
            .also("Pod.spec.volumes")
            .also("Pod.spec.volumes.projected.sources")
            .always(&["Pod.spec.volumes.configMap.items", "ConfigMap.data:length"])
            .always(&["Pod.spec.volumes", "ConfigMap.data:length"])
            .always(&["Pod.spec.containers", "ConfigMap.data:length"]),
        with_pod("Service"),
        with_pod("NetworkPolicy").skip_pairs_within("NetworkPolicy.metadata"),
        new()
            .grow(sample("Ingress"))
            .grow_only(sample("Secret"), &["data"])
            .with(sample("Service")),
        new()
            .with(sample("ConfigMap"))
            .with(sample("Secret"))
            .grow(pod)
            .skip_pairs_within("Pod"),
    ];
    // The pods of these kinds are those above, and the pairs of their lists are tested without a cluster.
    let covered = ["Pod", "Service", "NetworkPolicy", "Ingress", "EndpointSlice"];
    for object in samples() {
        let kind = object["kind"].as_str().unwrap_or_default().to_owned();
        if covered.contains(&kind.as_str()) {
            continue;
        }
        let paths = ["spec.template", "spec.jobTemplate.spec.template"];
        let template = paths
            .into_iter()
            .find(|path| skiff_resources::value::has(&object, path));
        let scenario = new().grow(object).skip_pairs_within(&kind);
        all.push(match template {
            Some(path) => scenario.skip(&format!("{kind}.{path}.spec")),
            None => scenario,
        });
    }
    all
}

fn main() -> std::io::Result<()> {
    let selection = std::env::args().nth(1).unwrap_or_default();
    let mut out = std::io::stdout().lock();
    for scenario in scenarios() {
        for growth in scenario.generate(&selection, SIZE) {
            writeln!(out, "{}", json!(growth))?;
        }
    }
    Ok(())
}
