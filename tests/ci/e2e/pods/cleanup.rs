//! Removing a pod's files never deletes what is mounted below them.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, Result, ensure};
use k8s_openapi::api::core::v1::Pod;
use serde_json::json;
use skiff_tests::{Cluster, Namespace, Role, User, eventually, need, need_root, run, shell_pod};

use crate::{has, same};

skiff_tests::cases! {
    own: a_mount_below_the_files_of_a_pod_is_reported_and_keeps_its_data;
}

/// A command in the agent's mount namespace.
fn beside_agent(cluster: &Cluster, program: &str) -> Result<Command> {
    let agent = cluster.processes_with(Role::Agent).pop().context("an agent")?;
    let mut command = Command::new(need("nsenter")?);
    command.args(["--mount", "--target", &agent.pid.to_string(), program]);
    Ok(command)
}

/// Creates `target` as the cluster's user and binds `source`, of the same filesystem, there.
fn bind(cluster: &Cluster, source: &Path, target: &Path) -> Result<()> {
    run(cluster.user().command("mkdir")?.arg("-p").arg(target))?.succeeds()?;
    run(beside_agent(cluster, "mount")?
        .arg("--bind")
        .args([source, target]))?
    .succeeds()?;
    Ok(())
}

/// Starts a pod with an emptyDir volume and returns its data directory.
fn start(ns: &Namespace<'_>, name: &str) -> Result<PathBuf> {
    let mut pod = shell_pod(name, &ns.cluster().image("v1")?, "sleep 1000");
    pod["spec"]["volumes"] = json!([{"name": "scratch", "emptyDir": {}}]);
    ns.apply(&[pod])?;
    let uid = ns.wait_ready(name)?.metadata.uid.context("a uid")?;
    Ok(ns.cluster().data_dir().join("agent/pods").join(uid))
}

fn a_mount_below_the_files_of_a_pod_is_reported_and_keeps_its_data(user: User) -> Result<()> {
    need_root()?;
    let cluster = Cluster::start(user)?;
    let ns = cluster.namespace()?;
    let source = cluster.home().join("precious");
    fs::create_dir(&source)?;
    fs::write(source.join("file"), "data")?;
    user.own(&source)?;
    let is_intact = || same(fs::read_to_string(source.join("file"))?.as_str(), "data");
    let deleted = start(&ns, "deleted")?;
    let staying = start(&ns, "staying")?;
    let orphan = deleted.with_file_name("orphan");
    let mount_point = |dir: &Path| dir.join("volumes/scratch/below");
    let reported_until_unmounted = |kind: &str, dir: &Path| -> Result<()> {
        let path = mount_point(dir);
        eventually("the event", || {
            let selector = format!("reason=FailedCleanup,involvedObject.kind={kind}");
            let events = cluster.kubectl(["get", "events", "-A", "--field-selector", &selector]);
            has(&events.succeeds()?, &[&format!("{path:?} is a mount point")])
        })?;
        is_intact()?;
        run(beside_agent(&cluster, "umount")?.arg("--lazy").arg(&path))?.succeeds()?;
        eventually("the removal", || same(dir.exists(), false))?;
        is_intact()
    };

    bind(&cluster, &source, &mount_point(&deleted))?;
    ns.kubectl("delete pod deleted --wait=false").succeeds()?;
    reported_until_unmounted("Pod", &deleted)?;
    ns.wait_gone::<Pod>("deleted")?;

    // The next agent removes the files of pods that it does not know.
    bind(&cluster, &source, &mount_point(&orphan))?;
    cluster
        .processes_with(Role::Agent)
        .pop()
        .context("an agent")?
        .kill();
    reported_until_unmounted("Node", &orphan)?;

    bind(&cluster, &source, &mount_point(&staying))?;
    has(&cluster.skiff("down --purge").fails(1)?, &["is a mount point"])?;
    is_intact()?;
    // The mount went with the namespace of the last pod.
    let left = cluster.left_after_down();
    ensure!(left.is_empty(), "{left:#?}");
    is_intact()
}
