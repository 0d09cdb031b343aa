//! Clusters that any earlier release has stopped, and that this one starts.

use anyhow::Result;
use rustix::process::Signal;
use skiff_tests::{Lan, User, eventually};

use super::{
    Releases,
    inventory::Inventory,
    rolling::{
        all_members_publish_the_new_version, apply_golden_objects, check_field_managers, snapshot_restores,
        start_five,
    },
    volumes::Volumes,
    workload::Workload,
};

skiff_tests::cases! {
    ordinary: a_stopped_cluster_of_skiff_up_opens, three_stopped_servers_and_two_nodes_open;
}

fn a_stopped_cluster_of_skiff_up_opens(user: User) -> Result<()> {
    let releases = Releases::copy()?;
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    host.install(&releases.old)?;
    host.up(host.node_options()).succeeds()?;
    apply_golden_objects(&host)?;
    let workload = Workload::start(&host, &[host.name()])?;
    let volumes = Volumes::start(&releases, &host, &[&host])?;
    let before = Inventory::take(&host)?;
    host.down().succeeds()?;

    host.install(&releases.new)?;
    host.up(host.node_options()).succeeds()?;
    workload.check_traffic()?;
    volumes.check_reopened()?;
    before.survives_in(&Inventory::take(&host)?)?;
    eventually("the kubelet's fields", || check_field_managers(&host))?;
    volumes.check_still_managed()
}

fn three_stopped_servers_and_two_nodes_open(user: User) -> Result<()> {
    let releases = Releases::copy()?;
    let lan = Lan::new()?;
    let (servers, nodes) = start_five(&lan, user, &releases)?;
    let first = &servers[0];
    apply_golden_objects(first)?;
    let workload = Workload::start(first, &[nodes[0].name(), nodes[1].name()])?;
    let volumes = Volumes::start(&releases, first, &[&nodes[0], &nodes[1]])?;
    let repository = volumes.protect(&releases)?;
    let before = Inventory::take(first)?;
    let snapshot = first.home().join("snapshot").display().to_string();
    first.skiff(["snapshot", "save", &snapshot]).succeeds()?;

    // The servers stop first, so that none sees the nodes go.
    for server in &servers {
        server.end("server", Signal::TERM)?;
        server.install(&releases.new)?;
    }
    for node in &nodes {
        node.end("agent", Signal::TERM)?;
        node.down().succeeds()?;
        node.install(&releases.new)?;
    }
    // A server is ready only once it has a quorum.
    std::thread::scope(|scope| {
        let starts = servers.each_ref().map(|server| scope.spawn(|| server.serve("")));
        starts
            .into_iter()
            .try_for_each(|start| start.join().expect("a start"))
    })?;
    for node in &nodes {
        node.join(first, "")?;
    }

    all_members_publish_the_new_version(first)?;
    workload.check_traffic()?;
    volumes.check_reopened()?;
    for server in &servers {
        before.survives_in(&Inventory::take(server)?)?;
    }
    if repository.is_some() {
        volumes.check_still_protected()?;
    }
    volumes.check_still_managed()?;
    snapshot_restores(&lan.host(user)?, first, &snapshot, &before)
}
