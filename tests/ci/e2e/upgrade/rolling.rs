//! Upgrades of running clusters from the previous release.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use rustix::process::Signal;
use serde_json::{Value, json};
use skiff_tests::{Cluster, Host, Lan, Role, User, eventually, run};

use super::{Releases, golden, inventory::Inventory, volumes::Volumes, workload::Workload};
use crate::{has, members::writers::Writers, same};

skiff_tests::cases! {
    own: skiff_up_upgrades_in_place;
    ordinary:
        three_servers_and_two_nodes_are_upgraded_one_at_a_time,
        local_nodes_are_upgraded_in_place;
}

fn skiff_up_upgrades_in_place(user: User) -> Result<()> {
    let releases = Releases::copy()?;
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    host.install(&releases.old)?;
    host.up(host.node_options()).succeeds()?;
    apply_golden_objects(&host)?;
    let workload = Workload::start(&host, &[host.name()])?;
    let volumes = Volumes::start(&releases, &host, &[&host])?;
    let before = Inventory::take(&host)?;
    let daemons = [
        host.processes_with(Role::Server).pop().context("the server")?,
        host.processes_with(Role::Agent).pop().context("the agent")?,
    ];

    host.install(&releases.new)?;
    host.up("").succeeds()?;
    // A draining agent has another role.
    let now = host.processes();
    ensure!(!daemons.iter().any(|daemon| now.contains(daemon)), "{daemons:?}");
    workload.check()?;
    before.survives_in(&Inventory::take(&host)?)?;
    eventually("the kubelet's fields", || check_field_managers(&host))?;
    volumes.check_still_managed()?;
    workload.check_still_managed()
}

/// Checks that no field is left with `unknown`, the manager of the nodes of releases up to 0.4.0.
pub(super) fn check_field_managers(host: &Host) -> Result<()> {
    let list = "get nodes,leases,pods,persistentvolumes -A -o json --show-managed-fields";
    let list: Value = host.kubectl(list).succeeds()?.parse()?;
    for object in list["items"].as_array().context("the items")? {
        let metadata = &object["metadata"];
        for entry in metadata["managedFields"].as_array().into_iter().flatten() {
            ensure!(entry["manager"] != "unknown", "{} has {entry}", metadata["name"]);
        }
    }
    Ok(())
}

fn local_nodes_are_upgraded_in_place(user: User) -> Result<()> {
    let releases = Releases::copy()?;
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    host.install(&releases.old)?;
    host.up(format!(
        "--nodes 2 --insecure-registry {}",
        host.registry()?.address()
    ))
    .succeeds()?;
    let workload = Workload::start(&host, &["node-1", "node-2"])?;
    let daemons = [Role::Switch, Role::Server, Role::Agent].map(|role| host.processes_with(role));
    same(daemons.each_ref().map(Vec::len), [1, 1, 2])?;

    host.install(&releases.new)?;
    host.up("").succeeds()?;
    // A draining agent has another role.
    let now = host.processes();
    ensure!(
        !daemons.iter().flatten().any(|daemon| now.contains(daemon)),
        "{daemons:?}"
    );
    workload.check()?;
    workload.check_still_managed()
}

fn three_servers_and_two_nodes_are_upgraded_one_at_a_time(user: User) -> Result<()> {
    let releases = Releases::copy()?;
    let lan = Lan::new()?;
    let (servers, nodes) = start_five(&lan, user, &releases)?;
    let first = &servers[0];
    apply_golden_objects(first)?;
    let workload = Workload::start(first, &[nodes[0].name(), nodes[1].name()])?;
    let volumes = Volumes::start(&releases, first, &[&nodes[0], &nodes[1]])?;
    let _repository = volumes.protect(&releases)?;
    let before = Inventory::take(first)?;
    let snapshot = first.home().join("snapshot").display().to_string();
    first.skiff(["snapshot", "save", &snapshot]).succeeds()?;

    // A follower first and then the leader, so that each release leads the other. The nodes go in between, so
    // that each release of the agent meets both releases of the server and of the agent.
    let writers = Writers::start(&servers, &[0, 1, 2], "load")?;
    let steps = [
        ("server", &servers[1]),
        ("agent", &nodes[0]),
        ("server", &servers[0]),
        ("server", &servers[2]),
        ("agent", &nodes[1]),
    ];
    for (role, host) in steps {
        writers.more(20)?;
        upgrade(host, role, first, &releases)?;
        writers.more(20)?;
        let checked = workload.check();
        checked.with_context(|| {
            format!(
                "after upgrading the {role} on {}\n{}",
                host.name(),
                host.last_words()
            )
        })?;
    }
    println!(
        "{} writes were acknowledged and kept",
        writers.finish(&[0, 1, 2])?
    );

    for server in &servers {
        before.survives_in(&Inventory::take(server)?)?;
    }
    all_members_publish_the_new_version(first)?;
    volumes.check_still_protected()?;
    volumes.check_still_managed()?;
    workload.check_still_managed()?;
    snapshot_restores(&lan.host(user)?, first, &snapshot, &before)
}

/// Starts three servers and two nodes of the old release.
pub(super) fn start_five(lan: &Lan, user: User, releases: &Releases) -> Result<([Host; 3], [Host; 2])> {
    let servers = [lan.host(user)?, lan.host(user)?, lan.host(user)?];
    let nodes = [lan.host(user)?, lan.host(User::Root)?];
    for host in servers.iter().chain(&nodes) {
        host.install(&releases.old)?;
    }
    let first = &servers[0];
    first.serve("")?;
    let token = first.skiff("token --server").succeeds()?;
    for server in &servers[1..] {
        server.serve(["--join", &first.url(), "--token", token.trim()])?;
    }
    for (node, server) in nodes.iter().zip(&servers) {
        node.join(server, "")?;
        first.wait_nodes_ready(&[node])?;
    }
    Ok((servers, nodes))
}

pub(super) fn apply_golden_objects(cluster: &Cluster) -> Result<()> {
    cluster
        .kubectl_with_input("apply -f -", std::fs::read(golden("objects.yaml"))?)
        .succeeds()?;
    eventually("the pods of the Deployment", || {
        same(
            cluster
                .kubectl("get pods -n golden -o name")
                .succeeds()?
                .lines()
                .count(),
            2,
        )
    })
}

/// Replaces a host's binary and restarts its server or agent.
fn upgrade(host: &Host, role: &str, server: &Host, releases: &Releases) -> Result<()> {
    host.install(&releases.new)?;
    host.end(role, Signal::TERM)?;
    match role {
        "server" => host.serve(""),
        _ => host.join(server, ""),
    }
}

pub(super) fn all_members_publish_the_new_version(server: &Host) -> Result<()> {
    let version = server.skiff("--version").succeeds()?;
    let version = version.trim().trim_start_matches("skiff ");
    eventually("the members' versions", || {
        let members: Vec<Value> = serde_json::from_str(&server.skiff("server list -o json").succeeds()?)?;
        let versions: Vec<_> = members.iter().map(|member| member["version"].as_str()).collect();
        same(versions, vec![Some(version); 3])
    })?;
    has(&server.skiff("server list").succeeds()?, &["VERSION", version])
}

/// Restores the old release's snapshot on a new machine, with the keys of `source`.
pub(super) fn snapshot_restores(
    fresh: &Host,
    source: &Host,
    snapshot: &str,
    expected: &Inventory,
) -> Result<()> {
    fresh.skiff(["snapshot", "restore", snapshot]).succeeds()?;
    let kept = ["pki", "cluster.json"].map(|name| source.data_dir().join(name));
    run(Command::new("cp").arg("-a").args(kept).arg(fresh.data_dir()))?.succeeds()?;
    fresh.serve("")?;
    fresh
        .kubectl("annotate pvc --all --all-namespaces skiff.dev/backup-keep-paused-")
        .succeeds()?;
    // The new machine has no record of later reclaim policies, so the restore has retained the volumes.
    let volumes: Value = serde_json::from_str(&fresh.get_raw("/api/v1/persistentvolumes")?)?;
    let mark = "skiff.dev/retained-by-restore";
    let undo = json!({"metadata": {"annotations": {mark: null}}, "spec": {"persistentVolumeReclaimPolicy": "Delete"}});
    for volume in volumes["items"].as_array().into_iter().flatten() {
        if !volume["metadata"]["annotations"][mark].is_null() {
            let name = volume["metadata"]["name"].as_str().unwrap_or_default();
            fresh
                .kubectl(["patch", "pv", name, "-p", &undo.to_string()])
                .succeeds()?;
        }
    }
    eventually("the confirmed retention", || {
        expected.survives_in(&Inventory::take(fresh)?)
    })
}
