//! A cluster that emulates an earlier version of Kubernetes.

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use skiff_tests::{Lan, User, eventually, web_deployment};

use crate::{has, same};

skiff_tests::cases! {
    ordinary: an_emulated_version_lacks_what_came_later_and_only_rises;
}

fn an_emulated_version_lacks_what_came_later_and_only_rises(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    let up = |flags: &[&str]| {
        let flags = flags.iter().map(ToString::to_string).collect();
        host.up([host.node_options(), flags].concat())
    };
    up(&["--emulated-version=1.34"]).succeeds()?;
    let ns = host.namespace()?;
    let read =
        |command: &str| -> Result<Value> { Ok(serde_json::from_str(&ns.kubectl(command).succeeds()?)?) };
    let reports = |minor: &str| -> Result<()> {
        let version = read("get --raw /version")?;
        same(&version["emulationMinor"], &json!(minor))?;
        let release = format!("v1.{minor}.0");
        has(&version["gitVersion"].to_string(), &[&release])?;
        eventually("the Node's version", || {
            let info = &read("get nodes -o json")?["items"][0]["status"]["nodeInfo"];
            same(&info["kubeletVersion"], &json!(format!("{release}+skiff")))
        })
    };
    let policies = "get --raw /apis/admissionregistration.k8s.io/v1/mutatingadmissionpolicies";
    reports("34")?;
    let job = ns.kubectl("get --raw /openapi/v3/apis/batch/v1").succeeds()?;
    ensure!(job.contains("v1.34.0") && !job.contains("evictionResponders"));
    has(&ns.kubectl(policies).stderr, &["NotFound"])?;

    // A field of 1.37 is unknown, and one whose gate is off in 1.34 is dropped.
    let mut web = web_deployment("web", &host.image("v1")?, 1);
    let spec = &mut web["spec"]["template"]["spec"];
    spec["hostnameOverride"] = "other".into();
    spec["volumes"] = json!([{"name": "scratch", "emptyDir": {"mode": 448}}]);
    spec["containers"][0]["resources"] = json!({"requests": {"cpu": "10m"}});
    let created = ns.kubectl_with_input("create --validate=false -f -", web.to_string());
    created.succeeds()?;
    ns.kubectl("rollout status deployment/web --timeout=60s")
        .succeeds()?;
    let stored = read("get deployment web -o json")?;
    let spec = &stored["spec"]["template"]["spec"];
    same(&spec["volumes"][0]["emptyDir"], &json!({}))?;
    ensure!(spec["hostnameOverride"].is_null() && stored["status"]["terminatingReplicas"].is_null());

    // A higher version starts no rollout.
    host.down().succeeds()?;
    up(&["--emulated-version=1.36"]).succeeds()?;
    reports("36")?;
    ns.kubectl(policies).succeeds()?;
    eventually("a field of 1.35", || {
        let status = &read("get deployment web -o json")?["status"];
        same(&status["terminatingReplicas"], &json!(0))
    })?;
    same(
        read("get replicasets -o json")?["items"].as_array().map(Vec::len),
        Some(1),
    )?;

    // A lower version is refused, and a start without the flag keeps the cluster's.
    host.down().succeeds()?;
    has(
        &up(&["--emulated-version=1.35"]).stderr,
        &["has the API of Kubernetes 1.36"],
    )?;
    up(&[]).succeeds()?;
    reports("36")
}
