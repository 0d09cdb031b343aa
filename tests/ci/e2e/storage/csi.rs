//! CSI volumes, with the strict driver and the scenarios of `tests/ci/csi`.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, Result, ensure};
use skiff_tests::{Cluster, Role, User, eventually, need_grpc_python};

use crate::same;

skiff_tests::cases! {
    root: block_volumes_work_and_a_purge_spares_a_volume_that_stays_mounted;
    ordinary: a_driver_is_called_as_by_the_kubelet_through_faults_and_restarts,
        further_capabilities_and_faults_of_drivers_are_handled_as_by_the_kubelet;
}

/// The scenarios that CI runs rootless: the life of a volume, and those in which its data or a token is at
/// risk.
const MAIN_SCENARIOS: &str =
    "lifecycle|expansion$|timeouts|mount_left|out_of_service|tokens_in_secrets|left_running";

/// Runs scenarios in a new cluster. Returns it, and the directory of the driver that `left_running` leaves.
fn run_scenarios(user: User, selection: &str) -> Result<(Cluster, PathBuf)> {
    let python = need_grpc_python()?;
    let cluster = Cluster::start_with(user, "--node-name compare-node")?;
    let drivers = cluster.home().join("drivers");
    fs::create_dir(&drivers)?;
    user.own(&drivers)?;
    let agent = cluster.processes_with(Role::Agent).pop().context("the agent")?;
    // The timeout of `run` is bypassed, because each step has its own.
    let output = Command::new(python)
        .args([
            "-B",
            concat!(env!("CARGO_MANIFEST_DIR"), "/csi/run.py"),
            "--skip=mounted_on_host",
            selection,
        ])
        .args([
            "--image",
            &cluster.image("v1")?,
            "--agent",
            &agent.pid.to_string(),
        ])
        .arg("--dir")
        .arg(&drivers)
        .env("KUBECONFIG", cluster.kubeconfig())
        .env("HOME", cluster.home())
        .output()?;
    println!(
        "{}",
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat())
    );
    ensure!(
        output.status.success(),
        "a scenario failed\n{}",
        cluster.last_words()
    );
    Ok((cluster, drivers.join("left-running.csi.test")))
}

/// Purges the cluster while the driver only pretends to unmount.
fn purge_keeps_the_data(cluster: &Cluster, driver: &Path) -> Result<()> {
    let calls = fs::read_to_string(driver.join("calls"))?;
    ensure!(!calls.contains("VIOLATION"), "{calls}");
    fs::write(driver.join("faults"), r#"{"NodeUnpublishVolume": "lie"}"#)?;
    same(cluster.left_after_down(), Vec::new())?;
    same(
        fs::read_to_string(driver.join("volumes/user/file"))?.as_str(),
        "kept\n",
    )
}

fn a_driver_is_called_as_by_the_kubelet_through_faults_and_restarts(user: User) -> Result<()> {
    let (cluster, driver) = run_scenarios(user, MAIN_SCENARIOS)?;
    cluster.down().succeeds()?;
    ensure!(
        !driver.join("state/user").exists(),
        "the driver was stopped before its volume was unstaged"
    );
    cluster.up("").succeeds()?;
    eventually("the pod to have its volume again", || {
        let read = cluster.kubectl("--namespace left-running exec user -- cat /data/file");
        same(read.succeeds()?.as_str(), "kept\n")
    })?;
    purge_keeps_the_data(&cluster, &driver)
}

fn further_capabilities_and_faults_of_drivers_are_handled_as_by_the_kubelet(user: User) -> Result<()> {
    run_scenarios(user, &format!("(?!block|{MAIN_SCENARIOS})")).map(drop)
}

fn block_volumes_work_and_a_purge_spares_a_volume_that_stays_mounted(user: User) -> Result<()> {
    let (cluster, driver) = run_scenarios(user, "block|host_path|agent_killed|left_running")?;
    purge_keeps_the_data(&cluster, &driver)
}
