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
        a_restored_cluster_finds_the_later_claim_and_pauses_the_retention,
        a_cluster_backup_has_the_files_that_no_working_schedule_saves,
        a_claim_from_after_the_cluster_backup_waits_when_it_is_applied_again,
        the_advice_for_a_replaced_disk_works_on_a_single_node,
        a_claim_keeps_its_schedule_through_a_rollback_and_a_restore,
        a_new_cluster_gets_the_backups_of_its_namespace_only_by_adoption,
        a_namespace_gets_the_directories_of_another_of_its_name_only_by_adoption;
}

/// Starts a cluster with the repository `nas`, and the claim `db` that is backed up to it.
fn start(user: User, keep: &str) -> Result<Cluster> {
    let cluster = Cluster::new(user)?;
    up_with_repository(&cluster, user, "")?;
    create_claim(&cluster, "db", backed_up(keep))?;
    Ok(cluster)
}

fn backed_up(keep: &str) -> Value {
    json!({"skiff.dev/backup-repository": "nas", "skiff.dev/backup-keep": keep})
}

fn up_with_repository(cluster: &Cluster, user: User, flags: &str) -> Result<()> {
    let base = cluster.home().join("nas");
    let password = cluster.home().join("password");
    fs::create_dir_all(&base)?;
    fs::write(&password, "correct horse")?;
    user.own(&base)?;
    user.own(&password)?;
    cluster.up(format!("--node-name box {flags}")).succeeds()?;
    let add = format!(
        "volume repository add nas {} --password-file {}",
        base.display(),
        password.display()
    );
    cluster.skiff(add).succeeds()?;
    Ok(())
}

fn create_claim(cluster: &Cluster, name: &str, annotations: Value) -> Result<()> {
    let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim",
        "metadata": {"name": name, "annotations": annotations},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}});
    cluster
        .kubectl_with_input("create -f -", claim.to_string())
        .succeeds()?;
    Ok(())
}

/// Writes a text to the claim, and returns the name of a backup of it, such as `@1f0c9a7e`.
fn save(cluster: &Cluster, text: &str) -> Result<String> {
    in_volume(cluster, "db", &format!("echo {text} >file"))?;
    let said = cluster.skiff("volume backup db").succeeds()?;
    let (_, id) = said.split_once('@').context("no backup is named")?;
    Ok(format!("@{id:.8}"))
}

fn files(cluster: &Cluster) -> Result<PathBuf> {
    let name = cluster
        .kubectl("get pvc db -o jsonpath={.spec.volumeName}")
        .succeeds()?;
    Ok(cluster.data_dir().join("agent/volumes").join(name).join("data"))
}

fn wait_verdict(cluster: &Cluster, verdict: &str) -> Result<String> {
    wait_problems(cluster, "db", verdict, &[])
}

/// Waits until a claim has a verdict, and problems with these words. Returns the problems.
fn wait_problems(cluster: &Cluster, claim: &str, verdict: &str, words: &[&str]) -> Result<String> {
    eventually(verdict, || {
        let status = cluster
            .skiff(format!("volume status {claim} -o json"))
            .succeeds()?;
        let status: Value = serde_json::from_str(&status)?;
        same(&status["verdict"], &json!(verdict))?;
        let problems = status["problems"].to_string();
        has(&problems, words)?;
        Ok(problems)
    })
}

fn restore_cluster(cluster: &Cluster, backup: &str) -> Result<()> {
    cluster.skiff("down").succeeds()?;
    cluster.skiff("server reset --yes").succeeds()?;
    cluster.skiff(["restore", backup]).succeeds()?;
    cluster.up("--node-name box").succeeds()?;
    cluster.skiff("server confirm-restore --yes").succeeds()?;
    Ok(())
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
        .succeeds()?;
    has(&cluster.skiff("volume verify db").succeeds()?, &[&good])?;
    skiff_sys::tree::remove(files(&cluster)?)?;
    has(&wait_verdict(&cluster, "lost")?, &["VolumeMissing"])?;
    let recovered = cluster.skiff("volume recover --all --yes").succeeds()?;
    has(
        &recovered,
        &[&format!("using {good}"), &format!("not {ruined}"), "given up"],
    )?;
    same(in_volume(&cluster, "db", "cat file")?.as_str(), "good\n")?;

    cluster.kubectl("delete pvc db").succeeds()?;
    cluster.skiff("volume restore db --to db").succeeds()?;
    same(in_volume(&cluster, "db", "cat file")?.as_str(), "good\n")
}

fn a_restored_cluster_finds_the_later_claim_and_pauses_the_retention(user: User) -> Result<()> {
    let cluster = start(user, "last=1")?;
    save(&cluster, "january")?;
    let state = cluster.home().join("state").display().to_string();
    cluster.skiff(["backup", &state, "--objects-only"]).succeeds()?;
    cluster.kubectl("delete pvc db").succeeds()?;
    cluster.skiff("volume restore db --to db").succeeds()?;
    in_volume(&cluster, "db", "echo june >file")?;
    eventually("the first volume to be deleted", || {
        same(cluster.kubectl("get pv -o name").succeeds()?.lines().count(), 1)
    })?;

    restore_cluster(&cluster, &state)?;
    wait_verdict(&cluster, "lost")?;
    has(
        &cluster.skiff("volume recover --all --yes").succeeds()?,
        &["using box/", "a later volume"],
    )?;
    same(in_volume(&cluster, "db", "cat file")?.as_str(), "june\n")?;

    let count = || {
        anyhow::Ok(
            cluster
                .skiff("volume backups")
                .succeeds()?
                .matches("default/db@")
                .count(),
        )
    };
    save(&cluster, "july")?;
    same(count()?, 2)?;
    has(&wait_verdict(&cluster, "healthy")?, &["RetentionPaused"])?;
    cluster
        .kubectl("annotate pvc --all --all-namespaces skiff.dev/backup-keep-paused-")
        .succeeds()?;
    eventually("the retention", || {
        same(wait_verdict(&cluster, "healthy")?.as_str(), "[]")
    })?;
    save(&cluster, "august")?;
    same(count()?, 1)
}

fn a_cluster_backup_has_the_files_that_no_working_schedule_saves(user: User) -> Result<()> {
    let cluster = start(user, "off")?;
    save(&cluster, "january")?;
    in_volume(&cluster, "db", "echo june >file")?;
    let state = cluster.home().join("state").display().to_string();
    let backup = || cluster.skiff(["backup", &state]).succeeds();
    let is_unprotected = || {
        anyhow::Ok(
            cluster
                .skiff("status")
                .succeeds()?
                .contains("unprotected: default/db"),
        )
    };
    let included = ["included the files of default/db"];
    same(is_unprotected()?, true)?;
    has(&backup()?, &included)?;

    // This schedule is not due for months.
    let month = (jiff::Timestamp::now().to_zoned(jiff::tz::TimeZone::UTC).month() + 5) % 12 + 1;
    let schedule = format!("skiff.dev/backup-schedule=0 0 1 {month} *");
    cluster.kubectl(["annotate", "pvc", "db", &schedule]).succeeds()?;
    eventually("the schedule", || same(is_unprotected()?, false))?;
    has(
        &backup()?,
        &["left out the files of default/db, whose repository has a backup"],
    )?;

    cluster.down().succeeds()?;
    has(&backup()?, &included)?;
    cluster.skiff("down --purge --yes").succeeds()?;
    cluster.skiff(["restore", &state]).succeeds()?;
    cluster.up("--node-name box").succeeds()?;
    same(in_volume(&cluster, "db", "cat file")?.as_str(), "june\n")?;
    same(is_unprotected()?, true)?;
    has(&backup()?, &included)
}

fn a_claim_from_after_the_cluster_backup_waits_when_it_is_applied_again(user: User) -> Result<()> {
    let cluster = Cluster::new(user)?;
    up_with_repository(&cluster, user, "")?;
    let state = cluster.home().join("state").display().to_string();
    cluster.skiff(["backup", &state]).succeeds()?;
    // Only a backup is left of `db`, and the other two have only their directories.
    create_claim(&cluster, "db", backed_up("off"))?;
    save(&cluster, "saved")?;
    let db_files = files(&cluster)?;
    for claim in ["kept", "dropped"] {
        create_claim(&cluster, claim, json!({}))?;
        in_volume(&cluster, claim, "echo written >file")?;
    }
    restore_cluster(&cluster, &state)?;
    skiff_sys::tree::remove(db_files.parent().context("no parent")?)?;

    for claim in ["db", "kept", "dropped"] {
        create_claim(
            &cluster,
            claim,
            json!({"volume.kubernetes.io/selected-node": "box"}),
        )?;
        wait_problems(&cluster, claim, "lost", &["takes the newest", "To start empty"])?;
    }
    cluster.kubectl("delete pvc dropped").succeeds()?;
    create_claim(&cluster, "dropped", json!({}))?;
    same(in_volume(&cluster, "dropped", "ls")?.as_str(), "")?;

    cluster.skiff("volume recover --all --yes").succeeds()?;
    same(in_volume(&cluster, "db", "cat file")?.as_str(), "saved\n")?;
    same(in_volume(&cluster, "kept", "cat file")?.as_str(), "written\n")?;
    has(
        &cluster.skiff("volume status dropped").succeeds()?,
        &["an earlier volume"],
    )
}

fn the_advice_for_a_replaced_disk_works_on_a_single_node(user: User) -> Result<()> {
    let cluster = Cluster::new(user)?;
    let disk = cluster.home().join("disk");
    up_with_repository(&cluster, user, &format!("--volume-dir {}", disk.display()))?;
    create_claim(&cluster, "db", backed_up("off"))?;
    save(&cluster, "saved")?;
    fs::rename(&disk, disk.with_extension("broken"))?;
    fs::create_dir(&disk)?;
    user.own(&disk)?;

    let adopt = format!("volume adopt {}", disk.display());
    wait_problems(&cluster, "db", "unknown", &[&adopt, "No node can restore"])?;
    has(&cluster.skiff("volume recover db --yes").fails(1)?, &[&adopt])?;
    cluster.skiff(format!("{adopt} --yes")).succeeds()?;
    cluster.skiff("volume recover db --yes").succeeds()?;
    same(in_volume(&cluster, "db", "cat file")?.as_str(), "saved\n")
}

fn a_claim_keeps_its_schedule_through_a_rollback_and_a_restore(user: User) -> Result<()> {
    let cluster = start(user, "last=1")?;
    let check_settings = || {
        let claim: Value = serde_json::from_str(&cluster.kubectl("get pvc db -o json").succeeds()?)?;
        let annotations = &claim["metadata"]["annotations"];
        let values = ["repository", "schedule", "keep", "keep-paused"]
            .map(|key| annotations[format!("skiff.dev/backup-{key}")].as_str());
        same(values, ["nas", "@yearly", "last=1", "last=1"].map(Some))
    };
    in_volume(&cluster, "db", "echo monday >file")?;
    cluster.skiff("volume snapshot db monday").succeeds()?;
    cluster
        .kubectl("annotate pvc db skiff.dev/backup-schedule=@yearly")
        .succeeds()?;

    cluster.skiff("volume clone monday rollback").succeeds()?;
    has(
        &cluster.skiff("volume backup rollback").fails(1)?,
        &["no backup repository"],
    )?;
    cluster.kubectl("delete pvc db").succeeds()?;
    cluster.skiff("volume clone rollback db").succeeds()?;
    check_settings()?;

    save(&cluster, "tuesday")?;
    cluster.kubectl("delete pvc db").succeeds()?;
    cluster.skiff("volume restore db --to db").succeeds()?;
    check_settings()
}

fn a_new_cluster_gets_the_backups_of_its_namespace_only_by_adoption(user: User) -> Result<()> {
    let cluster = start(user, "last=1")?;
    let backup = save(&cluster, "private")?;
    cluster.skiff("down --purge --yes").succeeds()?;
    up_with_repository(&cluster, user, "")?;

    let restore = || cluster.skiff(format!("volume restore db{backup} --to db"));
    has(
        &restore().fails(1)?,
        &["no such backup", "volume adopt-backups default"],
    )?;
    let mut annotations = backed_up("off");
    annotations["skiff.dev/restore-from"] = json!(format!("db{backup}"));
    annotations["volume.kubernetes.io/selected-node"] = json!("box");
    create_claim(&cluster, "taken", annotations)?;
    eventually("the node's refusal", || {
        has(&cluster.skiff("volume status taken").stdout, &["no such backup"])
    })?;

    cluster.skiff("volume adopt-backups default --yes").succeeds()?;
    restore().succeeds()?;
    same(in_volume(&cluster, "db", "cat file")?.as_str(), "private\n")
}

fn a_namespace_gets_the_directories_of_another_of_its_name_only_by_adoption(user: User) -> Result<()> {
    let cluster = Cluster::start_with(user, "--node-name box")?;
    let state = cluster.home().join("state").display().to_string();
    cluster.skiff(["backup", &state]).succeeds()?;
    let create = || {
        cluster.kubectl("create namespace shop").succeeds()?;
        cluster
            .kubectl("config set-context --current --namespace shop")
            .succeeds()?;
        create_claim(
            &cluster,
            "db",
            json!({"volume.kubernetes.io/selected-node": "box"}),
        )
    };
    create()?;
    in_volume(&cluster, "db", "echo private >file")?;
    restore_cluster(&cluster, &state)?;

    create()?;
    wait_problems(&cluster, "shop/db", "healthy", &[])?;
    let recover = || cluster.skiff("volume recover shop/db --yes").succeeds();
    has(&recover()?, &["nothing changes", "an earlier volume"])?;
    has(
        &cluster.skiff("volume adopt-backups shop --yes").succeeds()?,
        &["volume directories of namespace shop", "for db"],
    )?;
    wait_problems(&cluster, "shop/db", "lost", &["takes the newest"])?;
    recover()?;
    same(in_volume(&cluster, "db", "cat file")?.as_str(), "private\n")
}
