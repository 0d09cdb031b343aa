//! The files of volumes in a backup of the cluster.

use std::fs;

use anyhow::{Result, ensure};
use rustix::{fs::XattrFlags, process::Signal};
use serde_json::json;
use skiff_tests::{Cluster, Disk, DiskKind, Host, Lan, UnmetNeed, User, eventually};

use super::backups::{DESCRIBE, FILL, in_volume};
use crate::{has, same};

skiff_tests::cases! {
    ordinary:
        a_restore_keeps_newer_files_and_brings_lost_ones_back,
        the_volume_of_a_local_node_comes_back_on_a_node_of_another_name,
        whatever_a_pod_puts_into_its_volume_comes_back,
        a_backup_or_an_export_that_lacks_data_fails,
        the_volumes_of_workers_are_saved_and_reach_their_pods_again;
}

/// Defines the shell function `descend COUNT NAME`, which creates nested directories, and a file in the last
/// that is linked as `bottom`. It works from the bottom up, because no path may exceed 4095 bytes.
pub(super) const DESCEND: &str = r#"descend() { p=$2/$2/$2/$2/$2/$2/$2/$2/$2/$2; mkdir -p $p; echo bottom >$p/file; ln $p/file bottom
    for i in $(seq $(($1 / 10 - 1))); do mv $2 up; mkdir -p $p; mv up $p/$2; done; }"#;

fn create_claim(cluster: &Cluster, name: &str, node: &str) -> Result<()> {
    let annotations = json!({"volume.kubernetes.io/selected-node": node});
    let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name, "annotations": annotations},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "8Mi"}}}});
    cluster
        .kubectl_with_input("create -f -", claim.to_string())
        .succeeds()?;
    Ok(())
}

/// Creates the claim `db` on a node, and returns the description of its files.
fn fill(cluster: &Cluster, node: &str) -> Result<String> {
    create_claim(cluster, "db", node)?;
    let large = "head -c 3000000 /dev/urandom >large; md5sum large >sum";
    in_volume(cluster, "db", &format!("{large}; {FILL}; {DESCRIBE}"))
}

fn describe(cluster: &Cluster) -> Result<String> {
    in_volume(cluster, "db", &format!("md5sum -c sum >/dev/null; {DESCRIBE}"))
}

fn a_restore_keeps_newer_files_and_brings_lost_ones_back(user: User) -> Result<()> {
    let cluster = Cluster::start_with(user, "--node-name box")?;
    let files = fill(&cluster, "box")?;
    has(&cluster.skiff("status").succeeds()?, &["unprotected: default/db"])?;
    let [state, cut] = ["state", "cut"].map(|name| cluster.home().join(name).display().to_string());
    has(
        &cluster.skiff(["backup", &state]).succeeds()?,
        &["included the files of default/db"],
    )?;
    in_volume(&cluster, "db", "echo later >later")?;

    cluster.down().succeeds()?;
    cluster.skiff("server reset --yes").succeeds()?;
    has(
        &cluster.skiff(["restore", &state]).succeeds()?,
        &["kept the files of default/db, which are at least as new"],
    )?;
    cluster.up("--node-name box").succeeds()?;
    same(in_volume(&cluster, "db", "cat later")?.as_str(), "later\n")?;

    cluster.skiff("down --purge --yes").succeeds()?;
    let whole = fs::read(&state)?;
    fs::write(&cut, &whole[..whole.len() - 2_000_000])?;
    user.own(cut.as_ref())?;
    has(&cluster.skiff(["restore", &cut]).fails(1)?, &["is corrupt"])?;
    ensure!(!cluster.data_dir().join("agent").exists());
    has(
        &cluster.skiff(["restore", &state]).succeeds()?,
        &["restored the files of default/db"],
    )?;
    cluster.up("--node-name box").succeeds()?;
    same(describe(&cluster)?, files)
}

fn the_volume_of_a_local_node_comes_back_on_a_node_of_another_name(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    let registry = format!("--insecure-registry={}", host.registry()?.address());
    host.up(format!("--nodes 2 {registry}")).succeeds()?;
    let files = fill(&host, "node-2")?;
    let state = host.home().join("state").display().to_string();
    host.skiff(["backup", &state]).succeeds()?;
    host.skiff("down --purge --yes").succeeds()?;

    has(
        &host.skiff(["restore", &state]).succeeds()?,
        &["kubectl delete node node-2"],
    )?;
    host.up(format!("--node-name new {registry}")).succeeds()?;
    host.kubectl("delete node node-1 node-2").succeeds()?;
    has(
        &host.skiff("volume recover --all --yes").succeeds()?,
        &["recovered default/db on new"],
    )?;
    same(describe(&host)?, files)
}

fn whatever_a_pod_puts_into_its_volume_comes_back(user: User) -> Result<()> {
    const FILL: &str = r#"mkdir long deep; (cd long; descend 40 $(printf %0200d 0)); (cd deep; descend 1500 d)
        echo odd >"$(printf 'a\n\377 ..')"; mkfifo fifo; truncate -s 1024G sparse; echo end >>sparse
        mkdir closed; echo secret >closed/file; chown -R 70:71 closed; chmod 0 closed/file closed ."#;
    const DESCRIBE: &str =
        "stat -c '%a %u %h %s %F' . closed/file fifo sparse a* */bottom | sed 's/[0-9]* directory//'
        cat closed/file a*; tail -c 4 sparse; ls -A . long deep | md5sum";
    let cluster = Cluster::start_with(user, "--node-name box")?;
    create_claim(&cluster, "db", "box")?;
    let files = in_volume(&cluster, "db", &format!("{DESCEND}; {FILL}; {DESCRIBE}"))?;
    has(&files, &["644 0 2 7 regular file\n644 0 2 7 regular file"])?;
    let [running, stopped] =
        ["running", "stopped"].map(|name| cluster.home().join(name).display().to_string());
    for state in [&running, &stopped] {
        let output = cluster.skiff(["backup", state]);
        same(output.stderr.as_str(), "")?;
        output.succeeds()?;
        ensure!(fs::metadata(state)?.len() < 16 << 20);
        cluster.down().succeeds()?;
    }
    for state in [&running, &stopped] {
        cluster.skiff("down --purge --yes").succeeds()?;
        cluster.skiff(["restore", state]).succeeds()?;
        cluster.up("--node-name box").succeeds()?;
        same(&in_volume(&cluster, "db", DESCRIBE)?, &files)?;
    }
    Ok(())
}

fn the_volumes_of_workers_are_saved_and_reach_their_pods_again(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let [server, kept, emptied, lost] = [lan.host(user)?, lan.host(user)?, lan.host(user)?, lan.host(user)?];
    let workers = [&kept, &emptied, &lost];
    server.serve("")?;
    for host in [&server].into_iter().chain(workers) {
        host.join(&server, "")?;
    }
    server.wait_nodes_ready(&[&server, &kept, &emptied, &lost])?;
    // Each claim has the name of its node.
    let run = |host: &Host, script: &str| in_volume(&server, host.name(), script);
    for worker in workers {
        create_claim(&server, worker.name(), worker.name())?;
        run(worker, "echo saved >file; chown 70:71 file")?;
    }
    let state = server.home().join("state").display().to_string();
    let included = workers.map(|worker| format!("included the files of default/{}", worker.name()));
    // The second backup uses only the API, and is the one that is restored.
    for flags in [
        String::new(),
        format!("--kubeconfig {}", server.kubeconfig().display()),
    ] {
        has(
            &server.skiff(format!("backup {state} {flags}")).succeeds()?,
            &included.each_ref().map(String::as_str),
        )?;
    }
    run(&kept, "echo later >file")?;

    let volume = server
        .kubectl(["get", "pvc", kept.name(), "-o", "jsonpath={.spec.volumeName}"])
        .succeeds()?;
    let path = format!("/skiff/v1/exports/{}/{volume}/archive", kept.name());
    server
        .kubectl("create clusterrolebinding tenant --clusterrole admin --user tenant")
        .succeeds()?;
    let node = format!("--as system:node:{} --as-group system:nodes", lost.name());
    for other in ["--as tenant", &node] {
        has(
            &server.kubectl(format!("get --raw {path} {other}")).fails(1)?,
            &["Forbidden"],
        )?;
    }

    lost.end("agent", Signal::TERM)?;
    let refusal = server.skiff(["backup", &state]).fails(1)?;
    has(
        &refusal,
        &[&format!(
            "default/{0}: cannot get its files from the node {0}",
            lost.name()
        )],
    )?;
    ensure!(!refusal.contains(kept.name()), "{refusal}");

    skiff_sys::tree::remove(emptied.data_dir().join("agent/volumes"))?;
    server.end("server", Signal::TERM)?;
    server.skiff("server reset --yes").succeeds()?;
    has(
        &server.skiff(["restore", &state]).succeeds()?,
        &["volume recover --all"],
    )?;
    server.serve("")?;
    server.kubectl(["delete", "node", lost.name()]).succeeds()?;
    eventually("the survey", || {
        let status = server.skiff(["volume", "status", emptied.name()]).succeeds()?;
        has(&status, &["takes the newest"])
    })?;
    server.skiff("volume recover --all --yes").succeeds()?;
    for (worker, text) in workers.into_iter().zip(["later", "saved", "saved"]) {
        same(
            run(worker, "cat file; stat -c %u:%g file")?,
            format!("{text}\n70:71\n"),
        )?;
    }
    Ok(())
}

fn a_backup_or_an_export_that_lacks_data_fails(user: User) -> Result<()> {
    let dir = tempfile::Builder::new().prefix("disk-").tempdir_in("/tmp")?;
    let disk = Disk::mount(dir.path(), DiskKind::Memory, 16)?;
    user.own(disk.path())?;
    let flags = format!("--node-name box --volume-dir {}", disk.path().display());
    let cluster = Cluster::start_with(user, &*flags)?;
    create_claim(&cluster, "db", "box")?;
    in_volume(&cluster, "db", "echo precious >file")?;
    let volume = cluster.kubectl("get pvc db -o jsonpath={.spec.volumeName}");
    let file = disk.path().join(volume.succeeds()?).join("data/file");
    let [state, archive] = ["state", "archive"].map(|name| cluster.home().join(name).display().to_string());
    cluster
        .skiff(["volume", "export", "default/db", &archive])
        .succeeds()?;
    let whole = fs::read(&archive)?;
    for index in 0..5 {
        rustix::fs::setxattr(&file, format!("user.{index}"), &[1; 60_000], XattrFlags::empty())
            .map_err(|_| UnmetNeed("extended attributes on tmpfs, from Linux 6.6".into()))?;
    }

    // The agent makes the first archives, and the command itself the others.
    for _ in 0..2 {
        let warning = "file\" has too many extended attributes";
        let failed = cluster.skiff(["backup", &state]).fails(1)?;
        has(&failed, &[warning, "was saved", "default/db lacks the data"])?;
        let failed = cluster
            .skiff(["volume", "export", "default/db", &archive])
            .fails(1)?;
        has(&failed, &[warning, "lacks the data"])?;
        ensure!(fs::read(&archive)? == whole, "the earlier archive is gone");
        cluster.down().succeeds()?;
    }
    cluster.skiff("down --purge --yes").succeeds()?;
    let restored = cluster.skiff(["restore", &state]);
    has(&restored.stderr, &["default/db", "has left out data"])?;
    restored.succeeds()?;
    cluster.up(&*flags).succeeds()?;
    same(in_volume(&cluster, "db", "cat file")?.as_str(), "precious\n")
}
