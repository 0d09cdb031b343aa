//! Scheduled backups to a directory, and the keys of a restore. `tests/release-checks/programs/minio` covers
//! S3.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, ensure};
use skiff_tests::{Cluster, Lan, User, eventually};

use crate::{has, same};

skiff_tests::cases! {
    ordinary:
        scheduled_backups_are_pruned_outlive_a_purge_and_restore,
        backups_in_the_data_directory_are_reported_and_purged,
        a_restore_keeps_a_later_rotation_of_keys,
        a_stopped_cluster_is_saved_from_its_most_advanced_server;
}

/// Returns the complete backups, oldest first.
fn backups(dir: &Path) -> Result<Vec<PathBuf>> {
    let mut files: Vec<_> = fs::read_dir(dir)?.flatten().map(|entry| entry.path()).collect();
    files.retain(|file| file.extension().is_some_and(|extension| extension == "backup"));
    files.sort();
    Ok(files)
}

fn scheduled_backups_are_pruned_outlive_a_purge_and_restore(user: User) -> Result<()> {
    let old = Cluster::start(user)?;
    old.kubectl("create secret generic db --from-literal=password=hunter2")
        .succeeds()?;
    old.down().succeeds()?;
    let dir = old.home().join("backups");
    let config = old.home().join("config.yaml");
    fs::write(
        &config,
        "backup-dir: backups\nbackup-interval: 1s\nbackup-keep: 2\n",
    )?;
    user.own(&config)?;
    let up = || old.up(format!("--config {}", config.display()));
    has(
        &up().to_string(),
        &["scheduled backups will fail", "must be a writable directory"],
    )?;
    old.kubectl("get secret db").succeeds()?;
    old.down().succeeds()?;
    fs::create_dir(&dir)?;
    user.own(&dir)?;
    let foreign = dir.join("skiff-20000101T000000Z-00000000.backup");
    fs::write(&foreign, "another server's")?;
    up().succeeds()?;
    let first = eventually("a backup", || {
        backups(&dir)?.get(1).cloned().context("there is none")
    })?;
    eventually("pruning", || {
        same((first.exists(), backups(&dir)?.len()), (false, 3))
    })?;

    let away = old.home().join("away");
    fs::rename(&dir, &away)?;
    eventually("a failure", || {
        let status = old.skiff("status");
        has(&status.stdout, &["the last attempt failed"])?;
        has(&status.fails(1)?, &["not healthy: BackupFailed"])?;
        has(&old.skiff("why").stdout, &["Control plane: BackupFailed"])
    })?;
    fs::rename(&away, &dir)?;
    old.skiff("down --purge --yes").succeeds()?;
    ensure!(foreign.exists());

    let new = Cluster::new(user)?;
    has(
        &new.up("--backup-dir /dev/null").fails(1)?,
        &["must be a writable directory"],
    )?;
    let newest = backups(&dir)?.pop().context("a backup")?;
    new.skiff(format!("restore {}", newest.display())).succeeds()?;
    let before = backups(&dir)?;
    new.up(format!("--backup-dir {} --backup-interval 1s", dir.display()))
        .succeeds()?;
    has(
        &new.kubectl("get secret db -o yaml").succeeds()?,
        &["aHVudGVyMg=="],
    )?;

    // The restored cluster may be a drill, so it adds to the original's backups only once it is confirmed.
    eventually("a refusal", || {
        let status = new.skiff("status").succeeds()?;
        let failure = status
            .lines()
            .find(|line| line.contains("the last attempt failed"));
        has(failure.context("no attempt has failed")?, &["confirm-restore"])
    })?;
    same(&backups(&dir)?, &before)?;
    new.skiff("server confirm-restore --yes").succeeds()?;
    eventually("a backup", || same(backups(&dir)?.len() > before.len(), true))?;
    ensure!(before.iter().all(|file| file.exists()));
    Ok(())
}

/// Checks the default destination. Dropping the cluster checks that the purge leaves nothing.
fn backups_in_the_data_directory_are_reported_and_purged(user: User) -> Result<()> {
    let cluster = Cluster::start_with(user, "--backup-interval 1s")?;
    eventually("a backup", || {
        has(&cluster.skiff("status").succeeds()?, &[" ago, in "])
    })?;
    cluster.down().succeeds()?;
    let dir = cluster.data_dir().join("scheduled-backups");
    let before = backups(&dir)?;
    cluster.up("--unset backup-interval").succeeds()?;

    eventually("the metric", || {
        let metrics = cluster.kubectl("get --raw /metrics").succeeds()?;
        let value = metrics
            .lines()
            .find_map(|line| line.strip_prefix("skiff_backup_last_success_timestamp_seconds "));
        ensure!(value.is_some_and(|value| value != "0"), "it is {value:?}");
        Ok(())
    })?;
    same(backups(&dir)?, before)
}

fn a_restore_keeps_a_later_rotation_of_keys(user: User) -> Result<()> {
    let cluster = Cluster::start(user)?;
    cluster
        .kubectl("create secret generic db --from-literal=password=hunter2")
        .succeeds()?;
    let [state, leaked] = ["state", "leaked"].map(|name| cluster.home().join(name).display().to_string());
    fs::write(&leaked, cluster.skiff("kubeconfig").succeeds()?)?;
    user.own(leaked.as_ref())?;
    cluster.skiff(["backup", &state]).succeeds()?;
    cluster.skiff("server rotate-keys").succeeds()?;
    let restore = || {
        cluster.down().succeeds()?;
        cluster.skiff("server reset --yes").succeeds()?;
        has(
            &cluster.skiff(["restore", &state]).succeeds()?,
            &["keeps its rotation of keys"],
        )?;
        cluster.up("").succeeds()?;
        has(
            &cluster.kubectl("get secret db -o yaml").succeeds()?,
            &["aHVudGVyMg=="],
        )
    };
    let use_leaked = || {
        let config = fs::read_to_string(cluster.data_dir().join("kubeconfig"))?;
        // The port may have changed, and only the client's credentials are to be judged.
        let is_cluster =
            |line: &&str| line.contains("server:") || line.contains("certificate-authority-data:");
        let mut current = config.lines().filter(is_cluster);
        let old = fs::read_to_string(&leaked)?;
        let lines = old.lines().map(|line| {
            if is_cluster(&line) {
                current.next().unwrap_or(line)
            } else {
                line
            }
        });
        fs::write(&leaked, Vec::from_iter(lines).join("\n"))?;
        anyhow::Ok(cluster.kubectl(["--kubeconfig", &leaked, "get", "secret", "db"]))
    };

    // The restored store knows nothing of the rotation, which can be finished all the same.
    restore()?;
    use_leaked()?.succeeds()?;
    eventually("the server to report its keys", || {
        let refusal = cluster.skiff("server rotate-keys --finish").fails(1)?;
        ensure!(!refusal.contains("member"), "{refusal}");
        Ok(())
    })?;
    eventually("a new key for Secrets", || {
        let log = fs::read_to_string(cluster.data_dir().join("logs/server.log"))?;
        // The first of these lines belongs to the rotation itself.
        same(log.matches("re-encrypted Secrets").count(), 2).context(log)
    })?;
    cluster.skiff("server rotate-keys --finish --force").succeeds()?;

    restore()?;
    use_leaked()?.fails(1).map(drop)
}

fn a_stopped_cluster_is_saved_from_its_most_advanced_server(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    host.up("--servers 3").succeeds()?;
    host.skiff("node kill 1").succeeds()?;
    eventually("a write without the first server", || {
        let object = r#"{"apiVersion": "v1", "kind": "LimitRange", "metadata": {"name": "late"}}"#;
        host.kubectl_with_input("apply -f -", object).succeeds()
    })?;
    host.down().succeeds()?;
    let state = host.home().join("state").display().to_string();
    has(
        &host.skiff(["backup", &state]).succeeds()?,
        &["1 core/limitranges"],
    )
}
