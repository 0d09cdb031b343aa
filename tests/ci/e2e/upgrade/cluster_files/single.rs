//! Single nodes: one after a power cut, one that is restored from backups, and one that has lost its name.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use skiff_tests::{Host, Lan, User, eventually, need_grpc_python};

use super::{
    ATTRIBUTES, DESCRIBE, install, mirror_flag, pod_in_claims, read_json, run_pod, set_store_origin, unpack,
};
use crate::{has, same};

skiff_tests::cases! {
    ordinary:
        a_crashed_node_of_release_0_3_0_keeps_its_volumes_devices_and_scheduled_backups,
        the_backups_of_release_0_3_0_restore_on_a_new_machine,
        a_displaced_node_of_release_0_3_0_stays_displaced;
}

const BACKUP_LEDGER: &str = "scheduled-backups/scheduled-backups.json";

/// Returns the scheduled backup in the recorded data directory.
fn scheduled_backup(data_dir: &Path) -> Result<PathBuf> {
    let ledger = read_json(&data_dir.join(BACKUP_LEDGER))?;
    let name = ledger["kept"][0].as_str().context("a backup")?;
    let file = data_dir.join("scheduled-backups").join(name);
    ensure!(file.is_file(), "{file:?} is missing");
    Ok(file)
}

fn a_crashed_node_of_release_0_3_0_keeps_its_volumes_devices_and_scheduled_backups(user: User) -> Result<()> {
    need_grpc_python()?;
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    install(&host, "0.3.0/crashed-node")?;
    let data = host.data_dir();
    set_store_origin(&data, "store-origin.json", "/changed")?;
    set_store_origin(&data, BACKUP_LEDGER, "/origin/changed")?;
    let backup = scheduled_backup(&data)?;
    let driver = data.join("agent/kubelet/driver");
    fs::write(driver.join("faults"), "{}")?;
    fs::write(driver.join("calls"), "")?;
    ensure!(driver.join("state/handle").exists());

    host.up(format!(
        "--cdi-dir {}/cdi --backup-interval 1s --backup-keep 1 {}",
        host.home().display(),
        mirror_flag(&host)?
    ))
    .succeeds()?;
    let script = format!("echo $DEVICE; cd /data; {DESCRIBE}");
    let seen = eventually("the pod to run again", || {
        host.kubectl(["exec", "second", "--", "sh", "-ec", &script])
            .succeeds()
    })?;
    same(seen, format!("b\non-disk\n{ATTRIBUTES}\n"))?;

    eventually("the CSI volume of the deleted pod to be unstaged", || {
        ensure!(!driver.join("state/handle").exists(), "{}", host.last_words());
        Ok(())
    })?;
    let calls = fs::read_to_string(driver.join("calls"))?;
    ensure!(!calls.contains("VIOLATION"), "{calls}");
    eventually("the recorded backup to be pruned", || {
        ensure!(!backup.exists());
        Ok(())
    })?;

    // A node deletes only the volumes that it can tell to be its own.
    same(volume_paths(&host)?.len(), 1)?;
    host.kubectl("delete pod/second pvc/on-disk").succeeds()?;
    eventually("the volume to be deleted", || {
        same(volume_paths(&host)?, Vec::new())
    })
}

fn volume_paths(host: &Host) -> Result<Vec<Value>> {
    let volumes: Vec<Value> = serde_json::from_str(&host.skiff("volume list -o json").succeeds()?)?;
    Ok(volumes.iter().map(|volume| volume["path"].clone()).collect())
}

fn the_backups_of_release_0_3_0_restore_on_a_new_machine(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    let home = host.home();
    unpack(&host, "0.3.0/crashed-node")?;
    let backup = scheduled_backup(&home.join("data"))?;
    host.skiff(format!("restore {}", backup.display())).succeeds()?;
    host.up(format!("--node-name golden {}", mirror_flag(&host)?))
        .succeeds()?;
    same(
        host.kubectl([
            "get",
            "secret",
            "password",
            "-o",
            "go-template={{.data.password | base64decode}}",
        ])
        .succeeds()?
        .as_str(),
        "marlin",
    )?;

    unpack(&host, "0.3.0/named-cluster")?;
    host.skiff(format!(
        "volume repository add nas {0}/repository --password-file {0}/password",
        home.display()
    ))
    .succeeds()?;
    host.skiff("volume adopt-backups default --yes").succeeds()?;
    let recorded = read_json(&home.join("backups.json"))?;
    let listed: Value = serde_json::from_str(&host.skiff("volume backups data -o json").succeeds()?)?;
    for (index, claim) in ["first", "second"].into_iter().enumerate() {
        for (field, value) in recorded[index].as_object().context("a backup")? {
            same(&listed[index][field], value).with_context(|| field.clone())?;
        }
        let id = recorded[index]["id"].as_str().context("an ID")?;
        host.skiff(format!("volume restore data@{id} --to {claim}"))
            .succeeds()?;
    }
    let script = format!("{DESCRIBE}; stat -c %u:%g owned");
    same(
        run_pod(
            &host,
            &host.kubeconfig(),
            &pod_in_claims("reader", &["first", "second"], &script),
        )?,
        format!("data\n{ATTRIBUTES}\n1000:1000\ndata\ntuesday\n{ATTRIBUTES}\n1000:1000\n"),
    )
}

/// No server runs, so only the recorded file can tell the agent.
fn a_displaced_node_of_release_0_3_0_stays_displaced(user: User) -> Result<()> {
    const DISPLACED: &str = "another machine has taken the node name store";
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    install(&host, "0.3.0/displaced-node")?;
    has(&host.skiff("status").fails(1)?, &[DISPLACED])?;
    host.start("agent")?;
    eventually("the agent's explanation", || {
        has(&host.last_words(), &[DISPLACED])
    })
}
