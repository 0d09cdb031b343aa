//! Binding of claims and volumes, with the test in the role of an external provisioner.

use std::fs;

use anyhow::{Context, Result, ensure};
use k8s_openapi::api::core::v1::PersistentVolumeClaim as Claim;
use kube::ResourceExt;
use serde_json::{Value, json};
use skiff_tests::{Cluster, Namespace, User, eventually, shell_pod};

use crate::{has, has_columns, same};

skiff_tests::cases! {
    shared:
        a_static_volume_is_bound_protected_and_retained,
        an_external_provisioner_serves_an_ephemeral_volume;
    ordinary:
        the_newest_default_class_applies_also_to_waiting_claims;
}

fn class(name: &str, mode: &str) -> Value {
    json!({"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": {"name": name},
        "provisioner": "example.com/disk", "volumeBindingMode": mode})
}

/// Returns a hostPath volume of the class that is named after the namespace. Its directory holds the file
/// `marker`.
fn volume(ns: &Namespace<'_>, name: &str, size: &str) -> Result<Value> {
    let path = ns.cluster().home().join(name);
    fs::create_dir(&path)?;
    fs::write(path.join("marker"), name)?;
    Ok(
        json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name}, "spec": {
        "storageClassName": ns.name(), "capacity": {"storage": size}, "accessModes": ["ReadWriteOnce"], "hostPath": {"path": path}}}),
    )
}

fn claim(name: &str, class: Option<&str>) -> Value {
    json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name}, "spec": {
        "storageClassName": class, "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}})
}

/// Waits until `kubectl get OBJECT` prints `expected` for a JSONPath template.
fn wait_for(ns: &Namespace<'_>, object: &str, template: &str, expected: &str) -> Result<()> {
    eventually(object, || {
        let found = ns
            .kubectl(["get", object, "-o", &format!("jsonpath={template}")])
            .succeeds()?;
        same(found.as_str(), expected)
    })
}

fn a_static_volume_is_bound_protected_and_retained(cluster: &Cluster) -> Result<()> {
    let ns = cluster.namespace()?;
    let name = ns.name();
    let pv = format!("pv/{name}");
    let large = format!("{name}-large");
    ns.apply(&[
        class(name, "Immediate"),
        volume(&ns, &large, "9Gi")?,
        volume(&ns, name, "2Gi")?,
        claim("data", Some(name)),
    ])?;
    wait_for(
        &ns,
        "pvc/data",
        "{.status.phase} {.spec.volumeName} {.status.capacity.storage}",
        &format!("Bound {name} 2Gi"),
    )?;
    has_columns(
        &ns.kubectl("get storageclasses").succeeds()?,
        "NAME,PROVISIONER,RECLAIMPOLICY,VOLUMEBINDINGMODE,ALLOWVOLUMEEXPANSION,AGE",
    )?;

    let grow = r#"patch pvc data -p {"spec":{"resources":{"requests":{"storage":"3Gi"}}}}"#;
    has(&ns.kubectl(grow).fails(1)?, &["must support resize"])?;
    ns.kubectl(format!(r#"patch sc {name} -p {{"allowVolumeExpansion":true}}"#))
        .succeeds()?;
    ns.kubectl(grow).succeeds()?;
    ns.kubectl(["patch", &pv, "-p", r#"{"spec":{"capacity":{"storage":"3Gi"}}}"#])
        .succeeds()?;
    wait_for(&ns, "pvc/data", "{.status.capacity.storage}", "3Gi")?;

    let mut user = shell_pod("user", &cluster.image("v1")?, "cat /data/marker");
    user["spec"]["volumes"] =
        json!([{"name": "data", "persistentVolumeClaim": {"claimName": "data", "readOnly": true}}]);
    user["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "data", "mountPath": "/data"}]);
    ns.apply(&[user])?;
    same(ns.wait_succeeded("user")?.trim(), name)?;
    ns.kubectl("delete pvc data --wait=false").succeeds()?;
    has(
        &ns.kubectl("describe pvc data").succeeds()?,
        &["Terminating", "kubernetes.io/pvc-protection"],
    )?;
    ns.kubectl("delete pod user").succeeds()?;
    ns.wait_gone::<Claim>("data")?;
    wait_for(&ns, &pv, "{.status.phase} {.spec.claimRef.name}", "Released data")?;
    ns.kubectl(format!("delete {pv} pv/{large} sc/{name}"))
        .succeeds()
        .map(drop)
}

fn an_external_provisioner_serves_an_ephemeral_volume(cluster: &Cluster) -> Result<()> {
    let ns = cluster.namespace()?;
    let name = ns.name();
    let mut pod = shell_pod("user", &cluster.image("v1")?, "cat /data/marker");
    let template = json!({"spec": claim("", Some(name))["spec"]});
    pod["spec"]["volumes"] = json!([{"name": "data", "ephemeral": {"volumeClaimTemplate": template}}]);
    pod["spec"]["containers"][0]["volumeMounts"] =
        json!([{"name": "data", "mountPath": "/data", "readOnly": true}]);
    ns.apply(&[class(name, "WaitForFirstConsumer"), pod])?;

    let key = "volume.kubernetes.io/storage-provisioner";
    let asked = ns.wait::<Claim>("user-data", "to ask for a volume", |claim| {
        claim.is_some_and(|claim| claim.annotations().contains_key(key))
    })?;
    let asked = asked.context("the claim")?;
    same(asked.annotations()[key].as_str(), "example.com/disk")?;
    let node = asked.annotations().get("volume.kubernetes.io/selected-node");
    ensure!(node.is_some(), "no node is selected: {asked:?}");
    let mut provisioned = volume(&ns, name, "1Gi")?;
    provisioned["metadata"]["annotations"] = json!({"pv.kubernetes.io/provisioned-by": "example.com/disk"});
    provisioned["spec"]["persistentVolumeReclaimPolicy"] = json!("Delete");
    provisioned["spec"]["claimRef"] = json!({"namespace": name, "name": "user-data", "uid": asked.uid()});
    ns.apply(&[provisioned])?;
    same(ns.wait_succeeded("user")?.trim(), name)?;

    ns.kubectl("delete pod user").succeeds()?;
    ns.wait_gone::<Claim>("user-data")?;
    wait_for(&ns, &format!("pv/{name}"), "{.status.phase}", "Released")?;
    ns.kubectl(format!("delete pv/{name} sc/{name}"))
        .succeeds()
        .map(drop)
}

fn the_newest_default_class_applies_also_to_waiting_claims(user: User) -> Result<()> {
    let cluster = Cluster::start(user)?;
    let ns = cluster.namespace()?;
    let class_of =
        |claim: &str, expected| wait_for(&ns, &format!("pvc/{claim}"), "{.spec.storageClassName}", expected);
    let mark = |class: &str, default: bool| {
        ns.kubectl(format!(
            "annotate --overwrite sc {class} storageclass.kubernetes.io/is-default-class={default}"
        ))
        .succeeds()
    };
    ns.apply(&[claim("first", None)])?;
    class_of("first", "local")?;
    mark("local", false)?;
    ns.apply(&[
        claim("waiting", None),
        claim("classless", Some("")),
        class("disk", "Immediate"),
    ])?;
    class_of("waiting", "")?;
    mark("disk", true)?;
    class_of("waiting", "disk")?;
    // "disk" is newer than "local", or as new and first by name.
    mark("local", true)?;
    ns.apply(&[claim("last", None)])?;
    class_of("last", "disk")?;
    class_of("classless", "")?;
    has(&ns.kubectl("get sc disk").succeeds()?, &["disk (default)"])
}
