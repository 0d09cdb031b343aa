//! The verdict on a claim, through rollbacks, lost files and a restore of the cluster. The simulation in
//! `lib/volume-plan` has the other sequences.

use std::{fs, path::PathBuf};

use anyhow::{Context as _, Result};
use serde_json::{Value, json};
use skiff_tests::{Cluster, User, eventually};

use super::backups::in_volume;
use crate::{has, same};

skiff_tests::cases! {
    ordinary: a_rollback_is_remembered_and_lost_files_are_reported,
        a_restored_cluster_finds_the_later_claim_and_pauses_the_retention;
}

/// Starts a cluster with the repository `nas`, and the claim `db` that is backed up to it.
fn start(user: User, keep: &str) -> Result<Cluster> {
    let cluster = Cluster::new(user)?;
    let base = cluster.home().join("nas");
    let password = cluster.home().join("password");
    fs::create_dir(&base)?;
    fs::write(&password, "correct horse")?;
    user.own(&base)?;
    user.own(&password)?;
    cluster.up("--node-name box").ok()?;
    let add = format!(
        "volume repository add nas {} --password-file {}",
        base.display(),
        password.display()
    );
    cluster.skiff(add).ok()?;
    let annotations = json!({"skiff.dev/backup-repository": "nas", "skiff.dev/backup-keep": keep});
    let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim",
        "metadata": {"name": "db", "annotations": annotations},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}});
    cluster
        .kubectl_with_input("create -f -", claim.to_string())
        .ok()?;
    Ok(cluster)
}

/// Writes a text to the claim, and returns the name of a backup of it, such as `@1f0c9a7e`.
fn save(cluster: &Cluster, text: &str) -> Result<String> {
    in_volume(cluster, "db", &format!("echo {text} >file"))?;
    let said = cluster.skiff("volume backup db").ok()?;
    let (_, id) = said.split_once('@').context("no backup is named")?;
    Ok(format!("@{id:.8}"))
}

fn files(cluster: &Cluster) -> Result<PathBuf> {
    let name = cluster
        .kubectl("get pvc db -o jsonpath={.spec.volumeName}")
        .ok()?;
    Ok(cluster.data_dir().join("agent/volumes").join(name).join("data"))
}

fn wait_verdict(cluster: &Cluster, verdict: &str) -> Result<String> {
    eventually(verdict, || {
        let status: Value = serde_json::from_str(&cluster.skiff("volume status db -o json").ok()?)?;
        same(&status["verdict"], &json!(verdict))?;
        Ok(status["problems"].to_string())
    })
}

fn a_rollback_is_remembered_and_lost_files_are_reported(user: User) -> Result<()> {
    let cluster = start(user, "off")?;
    let good = save(&cluster, "good")?;
    let ruined = save(&cluster, "ruined")?;

    // A rollback to a backup whose files cannot be read changes nothing.
    let packs = cluster.home().join("nas/default/db/data");
    fs::rename(&packs, packs.with_extension("away"))?;
    let failed = cluster.skiff(format!("volume recover db --from {good} --yes"));
    has(&failed.fails(1)?, &["the volume keeps its data"])?;
    fs::rename(packs.with_extension("away"), &packs)?;
    same(in_volume(&cluster, "db", "cat file")?.as_str(), "ruined\n")?;

    cluster
        .skiff(format!("volume recover db --from {good} --yes"))
        .ok()?;
    has(&cluster.skiff("volume verify db").ok()?, &[&good])?;
    skiff_sys::tree::remove(files(&cluster)?)?;
    has(&wait_verdict(&cluster, "lost")?, &["VolumeMissing"])?;
    let recovered = cluster.skiff("volume recover --all --yes").ok()?;
    has(
        &recovered,
        &[&format!("using {good}"), &format!("not {ruined}"), "given up"],
    )?;
    same(in_volume(&cluster, "db", "cat file")?.as_str(), "good\n")?;

    cluster.kubectl("delete pvc db").ok()?;
    cluster.skiff("volume restore db --to db").ok()?;
    same(in_volume(&cluster, "db", "cat file")?.as_str(), "good\n")
}

fn a_restored_cluster_finds_the_later_claim_and_pauses_the_retention(user: User) -> Result<()> {
    let cluster = start(user, "last=1")?;
    save(&cluster, "january")?;
    let state = cluster.home().join("state").display().to_string();
    cluster.skiff(["backup", &state]).ok()?;
    cluster.kubectl("delete pvc db").ok()?;
    cluster.skiff("volume restore db --to db").ok()?;
    in_volume(&cluster, "db", "echo june >file")?;
    eventually("the first volume to be deleted", || {
        same(cluster.kubectl("get pv -o name").ok()?.lines().count(), 1)
    })?;

    cluster.skiff("down").ok()?;
    cluster.skiff("server reset --yes").ok()?;
    cluster.skiff(["restore", &state]).ok()?;
    cluster.up("--node-name box").ok()?;
    wait_verdict(&cluster, "lost")?;
    has(
        &cluster.skiff("volume recover --all --yes").ok()?,
        &["using box/", "a later volume"],
    )?;
    same(in_volume(&cluster, "db", "cat file")?.as_str(), "june\n")?;

    let count = || {
        anyhow::Ok(
            cluster
                .skiff("volume backups")
                .ok()?
                .matches("default/db@")
                .count(),
        )
    };
    save(&cluster, "july")?;
    same(count()?, 2)?;
    has(&wait_verdict(&cluster, "healthy")?, &["RetentionPaused"])?;
    cluster
        .kubectl("annotate pvc --all --all-namespaces skiff.dev/backup-keep-paused-")
        .ok()?;
    eventually("the retention", || {
        same(wait_verdict(&cluster, "healthy")?.as_str(), "[]")
    })?;
    save(&cluster, "august")?;
    same(count()?, 1)
}
