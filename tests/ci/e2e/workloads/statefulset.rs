//! StatefulSets.

use anyhow::Result;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use serde_json::{Value, json};
use skiff_tests::{Cluster, Namespace, eventually};

use crate::{has, has_columns, same};

skiff_tests::cases! {
    shared:
        pods_have_stable_names_in_dns,
        a_template_rolls_out_by_partition_and_can_be_undone,
        each_pod_keeps_its_claim_until_it_is_scaled_down;
}

/// A workload of this kind named `web`, whose pods run the test's web server.
pub fn workload(kind: &str, image: &str) -> Value {
    json!({
        "apiVersion": "apps/v1", "kind": kind, "metadata": {"name": "web"},
        "spec": {
            "selector": {"matchLabels": {"app": "web"}},
            "template": {
                "metadata": {"labels": {"app": "web"}},
                "spec": {"terminationGracePeriodSeconds": 1, "containers": [{"name": "web", "image": image}]},
            },
        },
    })
}

/// Waits for the rollout of `target`, and returns this JSONPath of the pods.
pub fn rolled_out(ns: &Namespace<'_>, target: &str, path: &str) -> Result<String> {
    ns.kubectl(format!("rollout status {target} --timeout=60s"))
        .succeeds()?;
    ns.kubectl(format!("get pods -l app=web -o jsonpath={{.items[*]{path}}}"))
        .succeeds()
}

/// Takes `target`, which has just gone from `hello:v1` to `hello:v2`, through `rollout history`, `undo` and
/// `restart`.
pub fn undo_and_restart(ns: &Namespace<'_>, target: &str) -> Result<()> {
    has(
        &ns.kubectl(format!("rollout history {target} --revision=1"))
            .succeeds()?,
        &["hello:v1"],
    )?;
    has(
        &ns.kubectl(format!("rollout undo {target}")).succeeds()?,
        &["rolled back"],
    )?;
    let images = rolled_out(ns, target, ".spec.containers[0].image")?;
    same(images.split(' ').all(|image| image.ends_with("hello:v1")), true)?;
    let before = rolled_out(ns, target, ".metadata.uid")?;
    ns.kubectl(format!("rollout restart {target}")).succeeds()?;
    let after = rolled_out(ns, target, ".metadata.uid")?;
    same(after.split(' ').any(|uid| before.contains(uid)), false)?;
    let history = ns.kubectl(format!("rollout history {target}")).succeeds()?;
    let numbers: Vec<&str> = history
        .lines()
        .skip(2)
        .filter_map(|row| row.split_whitespace().next())
        .collect();
    same(numbers, vec!["2", "3", "4"])
}

fn stateful_set(cluster: &Cluster) -> Result<Value> {
    let mut set = workload("StatefulSet", &cluster.image("v1")?);
    set["spec"]["replicas"] = json!(2);
    set["spec"]["serviceName"] = json!("peers");
    Ok(set)
}

fn pods_have_stable_names_in_dns(cluster: &Cluster) -> Result<()> {
    let ns = cluster.namespace()?;
    let mut set = stateful_set(cluster)?;
    set["spec"]["podManagementPolicy"] = json!("Parallel");
    // The pods never become ready, like members that wait for a quorum.
    set["spec"]["template"]["spec"]["readinessGates"] = json!([{"conditionType": "example.com/quorum"}]);
    let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "peers"},
        "spec": {"clusterIP": "None", "publishNotReadyAddresses": true, "selector": {"app": "web"},
                 "ports": [{"name": "http", "port": 8080}]}});
    ns.apply(&[service, set])?;
    let domain = format!("peers.{}.svc.cluster.local", ns.name());
    let inside = |script: &str| ns.exec("web-0", None, &["sh", "-c", script]);
    let reaches_peer = || {
        eventually("web-1 to answer", || {
            has(&inside("wget -qO- web-1.peers:8080")?, &["Hello from web-1"])
        })
    };
    reaches_peer()?;
    same(inside("hostname -f")?.trim(), &format!("web-0.{domain}"))?;
    eventually("an SRV record per pod", || {
        let answer = inside(&format!("nslookup -type=srv _http._tcp.{domain}"))?;
        has(
            &answer,
            &[&format!("8080 web-0.{domain}"), &format!("8080 web-1.{domain}")],
        )
    })?;
    ns.kubectl("delete pod web-1").succeeds()?;
    reaches_peer()
}

fn a_template_rolls_out_by_partition_and_can_be_undone(cluster: &Cluster) -> Result<()> {
    let ns = cluster.namespace()?;
    let v1 = cluster.image("v1")?;
    let v2 = cluster.image("v2")?;
    let mut set = stateful_set(cluster)?;
    ns.apply(&[set.clone()])?;
    let images = || rolled_out(&ns, "sts/web", ".spec.containers[0].image");
    same(images()?, format!("{v1} {v1}"))?;
    has_columns(
        &ns.kubectl("get sts -o wide").succeeds()?,
        "NAME,READY,AGE,CONTAINERS,IMAGES",
    )?;
    set["spec"]["template"]["spec"]["containers"][0]["image"] = json!(v2);
    for (partition, expected) in [(1, format!("{v1} {v2}")), (0, format!("{v2} {v2}"))] {
        set["spec"]["updateStrategy"] = json!({"rollingUpdate": {"partition": partition}});
        ns.apply(&[set.clone()])?;
        same(images()?, expected)?;
        // Zero values make no new revision; `undo_and_restart` checks the numbers.
        set["spec"]["template"]["spec"]["hostNetwork"] = json!(false);
        set["spec"]["template"]["spec"]["containers"][0]["env"] = json!([]);
    }
    undo_and_restart(&ns, "sts/web")
}

fn each_pod_keeps_its_claim_until_it_is_scaled_down(cluster: &Cluster) -> Result<()> {
    let ns = cluster.namespace()?;
    let mut set = stateful_set(cluster)?;
    set["spec"]["persistentVolumeClaimRetentionPolicy"] = json!({"whenScaled": "Delete"});
    set["spec"]["volumeClaimTemplates"] = json!([{"metadata": {"name": "data"},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}}]);
    set["spec"]["template"]["spec"]["containers"][0]["volumeMounts"] =
        json!([{"name": "data", "mountPath": "/data"}]);
    ns.apply(&[set])?;
    same(
        rolled_out(&ns, "sts/web", ".spec.volumes[0]..claimName")?.as_str(),
        "data-web-0 data-web-1",
    )?;
    ns.kubectl(["exec", "web-1", "--", "sh", "-c", "echo kept > /data/file"])
        .succeeds()?;
    ns.kubectl("delete pod web-1").succeeds()?;
    ns.wait_ready("web-1")?;
    same(
        ns.kubectl("exec web-1 -- cat /data/file").succeeds()?.trim(),
        "kept",
    )?;
    same(ns.kubectl("exec web-0 -- ls /data").succeeds()?.trim(), "")?;
    ns.kubectl("scale sts web --replicas=1").succeeds()?;
    ns.wait_gone::<PersistentVolumeClaim>("data-web-1")?;
    ns.kubectl("delete sts web --cascade=foreground").succeeds()?;
    same(
        ns.kubectl("get pvc -o jsonpath={..phase}").succeeds()?.as_str(),
        "Bound",
    )
}
