//! The cluster of release 0.4.0, whose volumes, copies, backups and export have lineages.

use std::fs;

use anyhow::{Context, Result};
use serde_json::{Value, json};
use skiff_tests::{Host, Lan, User, eventually};

use super::{
    ATTRIBUTES, DESCRIBE, install, mirror_flag, pod_in_claims, read_json, recorded_status, run_pod,
    set_store_origin,
};
use crate::{has, same, upgrade::inventory::Inventory};

skiff_tests::cases! {
    ordinary: the_lineages_and_snapshots_of_release_0_4_0_open;
}

fn the_lineages_and_snapshots_of_release_0_4_0_open(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    install(&host, "0.4.0/lineage")?;
    set_store_origin(&host.data_dir(), "store-origin.json", "/changed")?;
    // If the export's lineage were not read, the standby copy and the backup would dispute the imported
    // volume.
    let lost = recorded_status(&host, "data")?["volume"].take();
    let lost = lost.as_str().context("the volume")?;
    skiff_sys::tree::remove(host.data_dir().join("agent/volumes").join(lost))?;
    host.skiff(format!("volume import {lost} {}/data.tar", host.home().display()))
        .succeeds()?;

    host.up(mirror_flag(&host)?).succeeds()?;
    let location = json!({"stringData": {"RESTIC_REPOSITORY": host.home().join("repository")}});
    host.kubectl(format!(
        "patch secret -n kube-system backup-repository-nas -p {location}"
    ))
    .succeeds()?;
    has_its_objects(&host).context("objects")?;
    continues_its_backups(&host).context("backups")?;
    keeps_a_copy_that_was_given_up(&host).context("the failover")?;
    waits_for_a_choice(&host).context("the dispute")?;
    restores_its_volume_snapshot(&host).context("the VolumeSnapshot")
}

fn skiff_json(host: &Host, words: &str) -> Result<Value> {
    Ok(serde_json::from_str(
        &host.skiff(format!("{words} -o json")).succeeds()?,
    )?)
}

/// Returns the text of a claim's file, and checks the attributes that every recorded volume has.
fn text_of(host: &Host, claim: &str) -> Result<String> {
    let output = run_pod(
        host,
        &host.kubeconfig(),
        &pod_in_claims("reader", &[claim], DESCRIBE),
    )?;
    let text = output.strip_suffix(&format!("{ATTRIBUTES}\n"));
    Ok(text.with_context(|| format!("attributes in {output:?}"))?.into())
}

/// Waits until these fields of a claim's status are as recorded.
fn has_recorded_status(host: &Host, claim: &str, fields: &[&str]) -> Result<()> {
    let recorded = recorded_status(host, claim)?;
    eventually("the recorded status", || {
        let status = skiff_json(host, &format!("volume status {claim}"))?;
        fields.iter().try_for_each(|field| {
            let expected = recorded.pointer(field).context("a recorded field")?;
            same(status.pointer(field), Some(expected)).with_context(|| format!("{field} in {status}"))
        })
    })
}

fn has_its_objects(host: &Host) -> Result<()> {
    let kinds = "services,storageclasses,ingressclasses,volumesnapshots,volumesnapshotcontents";
    let objects = host.kubectl(format!("get {kinds} -o json")).succeeds()?;
    has(&objects, &[r#""skiff.dev/sleep-scales": "deployments.apps""#])?;
    let recorded = Inventory::parse(&fs::read_to_string(host.home().join("objects.json"))?)?;
    recorded.survives_in(&Inventory::parse(&objects)?)
}

fn continues_its_backups(host: &Host) -> Result<()> {
    has_recorded_status(
        host,
        "data",
        &["/lastBackup", "/lastVerified", "/standbys/0/node"],
    )?;
    let recorded = read_json(&host.home().join("backups.json"))?;
    let listed = skiff_json(host, "volume backups data")?;
    for (field, value) in recorded[0].as_object().context("a backup")? {
        same(&listed[0][field], value).with_context(|| field.clone())?;
    }
    same(text_of(host, "data")?.as_str(), "data\ntuesday\n")?;

    host.skiff("volume backup data").succeeds()?;
    same(
        &skiff_json(host, "volume backups data")?[0]["superseded"],
        &json!(true),
    )?;
    has_recorded_status(host, "data", &["/problems", "/otherCopies"])
}

fn keeps_a_copy_that_was_given_up(host: &Host) -> Result<()> {
    same(text_of(host, "failed-over")?.as_str(), "failed-over\nmoved\n")?;
    let fields = [
        "/node",
        "/problems",
        "/otherCopies/0/name",
        "/otherCopies/0/relation",
    ];
    has_recorded_status(host, "failed-over", &fields)?;
    recover_from_other_copy(host, "failed-over")?;
    same(text_of(host, "failed-over")?.as_str(), "failed-over\nlate\n")
}

fn waits_for_a_choice(host: &Host) -> Result<()> {
    let fields = [
        "/problems/0/reason",
        "/otherCopies/0/name",
        "/otherCopies/0/relation",
    ];
    has_recorded_status(host, "disputed", &fields)?;
    recover_from_other_copy(host, "disputed")?;
    same(text_of(host, "disputed")?.as_str(), "disputed\nlater\n")
}

fn recover_from_other_copy(host: &Host, claim: &str) -> Result<()> {
    let recorded = recorded_status(host, claim)?;
    let copy = recorded["otherCopies"][0]["name"].as_str().context("a copy")?;
    host.skiff(format!("volume recover {claim} --from {copy} --yes"))
        .succeeds()?;
    Ok(())
}

/// The new claim has kind's class, which works only through the recorded aliases.
fn restores_its_volume_snapshot(host: &Host) -> Result<()> {
    let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "restored"},
        "spec": {"storageClassName": "standard", "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}},
            "dataSource": {"apiGroup": "snapshot.storage.k8s.io", "kind": "VolumeSnapshot", "name": "monday"}}});
    host.kubectl_with_input("create -f -", claim.to_string())
        .succeeds()?;
    same(text_of(host, "restored")?.as_str(), "data\n")
}
