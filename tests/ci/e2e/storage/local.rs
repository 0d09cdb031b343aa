//! Volumes on the node: the default StorageClass, `local` and `hostPath` PersistentVolumes, `--volume-dir`
//! and `skiff volume`.

use std::{fs, path::PathBuf};

use anyhow::{Context, Result, ensure};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use serde_json::{Value, json};
use skiff_tests::{Cluster, Namespace, Role, User, eventually, shell_pod};

use crate::{has, same};

skiff_tests::cases! {
    shared:
        a_claim_keeps_its_data_until_it_is_deleted,
        volumes_of_an_administrator_are_mounted_and_never_deleted;
    ordinary:
        data_on_another_disk_survives_everything_but_a_purge;
}

pub fn claim_spec(mode: &str) -> Value {
    json!({"storageClassName": "local", "accessModes": [mode], "resources": {"requests": {"storage": "64Ki"}}})
}

pub fn claim(name: &str, spec: Value) -> Value {
    json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name}, "spec": spec})
}

/// A pod that runs a script with the claim at `/v`.
pub fn user_of(ns: &Namespace<'_>, claim: &str, name: &str, script: &str) -> Result<Value> {
    let mut pod = shell_pod(name, &ns.cluster().image("v1")?, script);
    pod["spec"]["volumes"] = json!([{"name": "v", "persistentVolumeClaim": {"claimName": claim}}]);
    pod["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "v", "mountPath": "/v"}]);
    Ok(pod)
}

/// Returns the entry of `skiff volume list` for a claim.
pub fn listed(ns: &Namespace<'_>, claim: &str) -> Result<Value> {
    let volumes: Vec<Value> = serde_json::from_str(&ns.cluster().skiff("volume list -o json").succeeds()?)?;
    let claim = format!("{}/{claim}", ns.name());
    volumes
        .into_iter()
        .find(|volume| volume["claim"] == claim)
        .context("not listed")
}

pub fn text(volume: &Value, field: &str) -> String {
    volume[field].as_str().unwrap_or_default().to_owned()
}

fn wait_event(ns: &Namespace<'_>, parts: &[&str]) -> Result<()> {
    eventually("an event", || has(&ns.kubectl("get events").succeeds()?, parts))
}

pub fn wait_reclaimed(ns: &Namespace<'_>, volume: &Value) -> Result<()> {
    let get = format!("get pv {} --ignore-not-found", text(volume, "name"));
    eventually("the volume to go", || {
        same(ns.kubectl(get.as_str()).succeeds()?.as_str(), "")
    })?;
    ensure!(!PathBuf::from(text(volume, "path")).exists(), "its data is left");
    Ok(())
}

fn node_name(cluster: &Cluster) -> Result<String> {
    cluster
        .kubectl("get nodes -o jsonpath={.items[0].metadata.name}")
        .succeeds()
}

fn a_claim_keeps_its_data_until_it_is_deleted(cluster: &Cluster) -> Result<()> {
    let ns = cluster.namespace()?;
    let script = "echo kept >/sub/file; head -c 100000 /dev/urandom >/v/big; touch /scratch/file /v/done; exec sleep 1000";
    let mut writer = user_of(&ns, "data", "writer", script)?;
    let spec = &mut writer["spec"];
    spec["securityContext"] = json!({"runAsUser": 1000, "fsGroup": 2000});
    let scratch = json!({"name": "scratch", "ephemeral": {"volumeClaimTemplate": {"spec": claim_spec("ReadWriteOnce")}}});
    spec["volumes"] = json!([spec["volumes"][0], scratch]);
    spec["containers"][0]["volumeMounts"] = json!([
        {"name": "v", "mountPath": "/v"},
        {"name": "v", "mountPath": "/sub", "subPath": "a/b"},
        {"name": "scratch", "mountPath": "/scratch"},
    ]);
    ns.apply(&[claim("data", claim_spec("ReadWriteOncePod")), writer])?;
    ns.wait_ready("writer")?;
    eventually("the files", || ns.kubectl("exec writer -- ls /v/done").succeeds())?;
    let data = listed(&ns, "data")?;
    let scratch = listed(&ns, "writer-scratch")?;
    ensure!(
        data["inUse"] == true && data["usedBytes"].as_u64() > Some(100_000),
        "{data}"
    );

    // Past the scheduler, the node enforces ReadWriteOncePod itself.
    let node = node_name(cluster)?;
    let script = "cat /v/a/b/file; stat -c %u:%g /v/a/b/file; touch /v/new 2>&1 || true";
    let mut reader = user_of(&ns, "data", "reader", script)?;
    reader["spec"]["nodeName"] = json!(node);
    reader["spec"]["volumes"][0]["persistentVolumeClaim"]["readOnly"] = json!(true);
    ns.apply(&[reader])?;
    wait_event(&ns, &["ReadWriteOncePod access mode and is already in use"])?;

    ns.kubectl([
        "patch",
        "pvc",
        "data",
        "-p",
        r#"{"spec":{"resources":{"requests":{"storage":"80Ki"}}}}"#,
    ])
    .succeeds()?;
    wait_event(
        &ns,
        &["VolumeResizeSuccessful", "uses more than its capacity of 80Ki"],
    )?;
    let metric = format!(
        "kubelet_volume_stats_capacity_bytes{{namespace=\"{}\",persistentvolumeclaim=\"data\"}} 81920",
        ns.name()
    );
    let metrics = format!("get --raw /api/v1/nodes/{node}/proxy/metrics");
    eventually("the metric", || {
        has(&cluster.kubectl(metrics.as_str()).succeeds()?, &[&metric])
    })?;

    ns.kubectl("delete pod writer").succeeds()?;
    has(
        &ns.wait_succeeded("reader")?,
        &["kept\n1000:2000\n", "Read-only file system"],
    )?;
    wait_reclaimed(&ns, &scratch)?;
    ns.kubectl("delete pod/reader pvc/data").succeeds()?;
    wait_reclaimed(&ns, &data)
}

fn volumes_of_an_administrator_are_mounted_and_never_deleted(cluster: &Cluster) -> Result<()> {
    let ns = cluster.namespace()?;
    let node = node_name(cluster)?;
    let dir = cluster.home().join(ns.name());
    fs::create_dir(&dir)?;
    cluster.user().own(&dir)?;
    let on = |node: &str| json!({"required": {"nodeSelectorTerms": [{"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [node]}]}]}});
    let local = json!({"path": dir});
    let cases = [
        (
            "local",
            json!({"local": local, "nodeAffinity": on(&node), "persistentVolumeReclaimPolicy": "Delete"}),
        ),
        ("host", json!({"hostPath": local})),
        ("far", json!({"local": local, "nodeAffinity": on("elsewhere")})),
        (
            "missing",
            json!({"local": {"path": dir.join("none")}, "nodeAffinity": on(&node)}),
        ),
        (
            "block",
            json!({"local": local, "nodeAffinity": on(&node), "volumeMode": "Block"}),
        ),
        (
            "csi",
            json!({"csi": {"driver": "disk.example.com", "volumeHandle": "1"}}),
        ),
    ];
    let mut objects = Vec::new();
    let mut pods = Vec::new();
    for (name, mut spec) in cases {
        let mut wanted = claim_spec("ReadWriteOnce");
        let volume = format!("{}-{name}", ns.name());
        wanted["storageClassName"] = json!("");
        wanted["volumeName"] = json!(volume);
        wanted["volumeMode"] = spec["volumeMode"].clone();
        spec["accessModes"] = wanted["accessModes"].clone();
        spec["capacity"] = json!({"storage": "1Mi"});
        let mut metadata = json!({"name": volume, "labels": {"test": ns.name()}});
        if name == "local" {
            // It looks provisioned, but its path is not the provisioner's.
            metadata["labels"]["skiff.dev/node"] = json!(node);
            metadata["annotations"] = json!({"pv.kubernetes.io/provisioned-by": "skiff.dev/local"});
            metadata["finalizers"] = json!(["skiff.dev/local-volume"]);
        }
        objects.push(
            json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": metadata, "spec": spec}),
        );
        objects.push(claim(name, wanted));
        let mut pod = user_of(&ns, name, name, &format!("touch /v/{name}"))?;
        pod["spec"]["nodeName"] = json!(node);
        pods.push(pod);
    }
    ns.apply(&objects)?;
    ns.kubectl("wait pvc --all --for=jsonpath={.status.phase}=Bound")
        .succeeds()?;
    ns.apply(&pods)?;
    ns.wait_succeeded("local")?;
    ns.wait_succeeded("host")?;
    let failures = [
        "-far\" does not match this node",
        "none\": No such file or directory",
        match cluster.user() {
            User::Root => "has volumeMode Block, but is listed in volumeMounts",
            User::Ordinary => "raw block volumes need a node that runs as root",
        },
        "driver name disk.example.com not found",
    ];
    wait_event(&ns, &failures)?;
    ns.kubectl("delete pods,pvc --all").succeeds()?;
    ns.kubectl(format!("delete pv -l test={}", ns.name()))
        .succeeds()?;
    ensure!(dir.join("local").exists() && dir.join("host").exists());
    Ok(())
}

fn data_on_another_disk_survives_everything_but_a_purge(user: User) -> Result<()> {
    let cluster = Cluster::new(user)?;
    let [disk, away, backup, cut] =
        ["disk", "away", "backup.tar", "cut.tar"].map(|name| cluster.home().join(name));
    cluster
        .up(format!("--volume-dir {}", disk.display()))
        .succeeds()?;
    let ns = cluster.namespace()?;
    let script = "mkdir -m 700 /v/db; echo row >/v/db/file; ln -s db/file /v/link; chown -R 999:998 /v/db";
    ns.apply(&[
        claim("data", claim_spec("ReadWriteOnce")),
        user_of(&ns, "data", "writer", script)?,
    ])?;
    ns.wait_succeeded("writer")?;
    let volume = listed(&ns, "data")?;
    let name = text(&volume, "name");
    let claim_name = format!("{}/data", ns.name());
    ensure!(
        PathBuf::from(text(&volume, "path")).starts_with(&disk),
        "{volume}"
    );
    cluster.kubectl("delete storageclass local").succeeds()?;
    for role in [Role::Agent, Role::Server] {
        cluster
            .processes_with(role)
            .iter()
            .for_each(|process| process.kill());
    }
    cluster.down().succeeds()?;

    cluster
        .skiff(format!("volume export {claim_name} {}", backup.display()))
        .succeeds()?;
    let import =
        |file: &PathBuf, flag| cluster.skiff(format!("volume import {name} {} {flag}", file.display()));
    fs::write(&cut, &fs::read(&backup)?[..1024])?;
    user.own(&cut)?;
    has(&import(&cut, "--replace").fails(1)?, &["truncated"])?;
    has(&import(&backup, "").fails(1)?, &["--replace"])?;

    // The directory is remembered, and an empty mount point in its place is noticed.
    fs::rename(&disk, &away)?;
    fs::create_dir(&disk)?;
    user.own(&disk)?;
    cluster.up("").succeeds()?;
    has(
        &cluster.kubectl("get storageclass local").fails(1)?,
        &["NotFound"],
    )?;
    ns.apply(&[user_of(&ns, "data", "blocked", "true")?])?;
    wait_event(&ns, &["is not available; mount its disk"])?;
    same(fs::read_dir(&disk)?.count(), 0)?;
    fs::rename(away.join("skiff-volumes.json"), disk.join("skiff-volumes.json"))?;
    wait_event(&ns, &["is missing on this node"])?;
    ns.kubectl("delete pod blocked").succeeds()?;
    ns.wait_gone::<Pod>("blocked")?;

    has(&import(&backup, "").succeeds()?, &["as a new volume"])?;
    ns.apply(&[user_of(
        &ns,
        "data",
        "reader",
        "cat /v/link; stat -c %u:%g:%a /v/db",
    )?])?;
    same(ns.wait_succeeded("reader")?.as_str(), "row\n999:998:700\n")?;
    same(
        ns.get::<PersistentVolumeClaim>("data")?
            .spec
            .and_then(|spec| spec.volume_name),
        Some(name.clone()),
    )?;

    // A control plane that has never heard of the volume leaves it alone.
    cluster.down().succeeds()?;
    skiff_sys::tree::remove(cluster.data_dir().join("store"))?;
    skiff_sys::tree::remove(cluster.data_dir().join("member.json"))?;
    fs::rename(away.join(&name), disk.join("pvc-orphan"))?;
    fs::write(disk.join("notes"), "")?;
    cluster.up("").succeeds()?;
    cluster.kubectl("get storageclass local").succeeds()?;
    has(
        &cluster.skiff("down --purge --yes").succeeds()?,
        &["pvc-orphan", &claim_name],
    )?;
    same(fs::read_dir(&disk)?.count(), 1)
}
