//! Backups of volumes to a directory. `tests/release-checks/programs/volume-backups` covers S3, restic's
//! locks and killed processes.

use std::{fs, process::Command};

use anyhow::{Result, ensure};
use k8s_openapi::api::core::v1::{Pod, ServiceAccount};
use kube::{
    Api,
    api::{DeleteParams, LogParams, PostParams},
};
use serde_json::json;
use skiff_objects::PodFacts as _;
use skiff_tests::{Cluster, Disk, DiskKind, User, eventually, need, run, shell_pod};

use crate::{has, same};

skiff_tests::cases! {
    ordinary: a_backup_restores_with_restic_to_a_new_claim_and_on_a_new_machine;
}

pub(super) const FILL: &str = "mkdir d; echo precious >d/f; ln d/f hard; ln -s d/f soft; chown 70:71 . d/f; chmod 4750 d/f; chmod 2770 .";
pub(super) const DESCRIBE: &str = "stat -c '%n %u:%g %a %h %Y' . d d/f hard; cat soft";

/// Runs a script in the volume of a claim in the kubeconfig's namespace, and returns its output.
pub(super) fn in_volume(cluster: &Cluster, claim: &str, script: &str) -> Result<String> {
    let mut pod = shell_pod("job", &cluster.image("v1")?, &format!("set -e; cd /v; {script}"));
    pod["spec"]["restartPolicy"] = json!("Never");
    pod["spec"]["volumes"] = json!([{"name": "v", "persistentVolumeClaim": {"claimName": claim}}]);
    pod["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "v", "mountPath": "/v"}]);
    let client = cluster.client_that_asks_once()?;
    let accounts = Api::<ServiceAccount>::default_namespaced(client.clone());
    let pods = Api::<Pod>::default_namespaced(client);
    eventually("the service account", || {
        Ok(cluster.block_on(accounts.get("default"))?)
    })?;
    cluster.block_on(pods.create(&PostParams::default(), &serde_json::from_value(pod)?))?;
    eventually("the script", || {
        let pod = cluster.block_on(pods.get("job"))?;
        ensure!(pod.phase() == "Succeeded", "{}", json!(pod.status));
        Ok(())
    })?;
    let output = cluster.block_on(pods.logs("job", &LogParams::default()));
    cluster.block_on(pods.delete("job", &DeleteParams::default()))?;
    eventually("the pod to be gone", || {
        ensure!(cluster.block_on(pods.get_opt("job"))?.is_none());
        Ok(())
    })?;
    Ok(output?)
}

fn a_backup_restores_with_restic_to_a_new_claim_and_on_a_new_machine(user: User) -> Result<()> {
    let program = need("restic")?;
    // The disk is not below a cluster's folder: other tests' namespaces copy the mount, and their processes
    // would count as its leftovers.
    let dir = tempfile::Builder::new().prefix("disk-").tempdir_in("/tmp")?;
    let disk = Disk::mount(dir.path(), DiskKind::Memory, 4)?;
    let base = disk.path().display();
    let old = Cluster::new(user)?;
    let new = Cluster::new(user)?;
    let [password, state, plain] =
        ["password", "state", "plain"].map(|name| old.home().join(name).display().to_string());
    user.own(disk.path())?;
    fs::write(&password, "correct horse\r\n")?;
    user.own(password.as_ref())?;
    old.up("--node-name old").succeeds()?;
    old.skiff(format!(
        "volume repository add nas {base} --password-file {password} --namespaces default"
    ))
    .succeeds()?;
    let annotations = json!({"skiff.dev/backup-repository": "nas", "skiff.dev/backup-keep": "last=1"});
    let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "db", "annotations": annotations},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}});
    old.kubectl_with_input("create -f -", claim.to_string())
        .succeeds()?;
    in_volume(&old, "db", "echo early >early")?;
    old.skiff("volume backup db").succeeds()?;
    has(
        &old.skiff(["backup", &state]).succeeds()?,
        &["included the files of default/db"],
    )?;
    let first = old.skiff("volume backups").succeeds()?;
    let files = in_volume(&old, "db", &format!("{FILL}; {DESCRIBE}"))?;

    disk.fill()?;
    has(&old.skiff("volume backup db").fails(1)?, &["No space left"])?;
    same(old.skiff("volume backups").succeeds()?, first)?;
    disk.clear()?;
    old.skiff("volume backup db").succeeds()?;
    same(
        old.skiff("volume backups -A")
            .succeeds()?
            .matches("default/db@")
            .count(),
        1,
    )?;

    old.kubectl("create rolebinding view --clusterrole view --user tenant")
        .succeeds()?;
    let list = |query: &str| old.kubectl(format!("--as tenant get --raw /skiff/v1/volume-backups?{query}"));
    has(&list("").fails(1)?, &["Forbidden"])?;
    has(
        &old.skiff("volume backups -n other --repository nas").fails(1)?,
        &["may not use"],
    )?;
    has(&list("namespace=default").succeeds()?, &["default/db"])?;

    has(
        &old.skiff("volume verify db").succeeds()?,
        &["verified default/db@"],
    )?;
    has(&old.skiff("volume status db").succeeds()?, &["was verified"])?;
    old.skiff("volume restore db --to copy").succeeds()?;
    same(&in_volume(&old, "copy", DESCRIBE)?, &files)?;
    old.skiff("down --purge --yes").succeeds()?;

    let repository = format!("{base}/default/db");
    let restic = |words: &[&str]| {
        run(Command::new(&program)
            .args(["--no-cache", "--no-lock", "-r", &repository, "-p", &password])
            .args(words))?
        .succeeds()
    };
    restic(&["check", "--read-data"])?;
    restic(&["restore", "latest", "--target", &plain])?;
    same(
        &run(Command::new("sh")
            .args(["-c", DESCRIBE])
            .current_dir(format!("{plain}/data")))?
        .succeeds()?,
        &files,
    )?;

    // The control plane's backup is older than the volume's.
    new.skiff(["restore", &state]).succeeds()?;
    new.up("--node-name new").succeeds()?;
    new.kubectl("delete node old").succeeds()?;
    has(
        &new.skiff("volume recover --all --yes").succeeds()?,
        &["recovered default/db on new"],
    )?;
    same(in_volume(&new, "db", DESCRIBE)?, files)?;
    has(
        &new.skiff("volume recover --all --yes").succeeds()?,
        &["nothing changes"],
    )?;

    // The restored cluster may be a drill, so it writes to the repository only once it is confirmed.
    has(
        &new.skiff("volume backup db").fails(1)?,
        &["server confirm-restore"],
    )?;
    has(&new.skiff("status").succeeds()?, &["restore  unconfirmed"])?;
    has(&new.skiff("why").stdout, &["Control plane: RestoreUnconfirmed"])?;
    new.skiff("server confirm-restore --yes").succeeds()?;
    eventually("a backup", || new.skiff("volume backup db").succeeds())?;
    same(new.skiff("status").succeeds()?.contains("unconfirmed"), false)
}
