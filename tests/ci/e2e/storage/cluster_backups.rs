//! The files of volumes in a backup of the cluster.

use std::fs;

use anyhow::{Result, ensure};
use serde_json::json;
use skiff_tests::{Cluster, Lan, User};

use super::backups::{DESCRIBE, FILL, in_volume};
use crate::{has, same};

skiff_tests::cases! {
    ordinary:
        a_restore_keeps_newer_files_and_brings_lost_ones_back,
        the_volume_of_a_local_node_comes_back_on_a_node_of_another_name;
}

/// Creates the claim `db` on a node, and returns the description of its files.
fn fill(cluster: &Cluster, node: &str) -> Result<String> {
    let annotations = json!({"volume.kubernetes.io/selected-node": node});
    let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "db", "annotations": annotations},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "8Mi"}}}});
    cluster
        .kubectl_with_input("create -f -", claim.to_string())
        .succeeds()?;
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
