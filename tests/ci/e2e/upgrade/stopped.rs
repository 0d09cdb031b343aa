//! Clusters of any earlier release, which this one starts once they are stopped. Those of a release before
//! the previous one are refused while they run.

use anyhow::{Context, Result, ensure};
use rustix::process::Signal;
use skiff_tests::{Lan, Role, User, eventually};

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
use crate::{has, same};

skiff_tests::cases! {
    ordinary:
        a_stopped_cluster_of_skiff_up_opens,
        three_stopped_servers_and_two_nodes_open,
        a_server_and_an_agent_that_are_too_old_are_refused_and_keep_their_pods;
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
    host.install(&releases.new)?;
    if !releases.old_is_at_least(5)? {
        has(&host.skiff("up").fails(1)?, &["0.4.0 or earlier", "down`"])?;
        workload.check()?;
    }

    host.down().succeeds()?;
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

fn a_server_and_an_agent_that_are_too_old_are_refused_and_keep_their_pods(user: User) -> Result<()> {
    const STEP: &str = "upgrade that machine to 0.5.0 first, or stop the whole cluster";
    let releases = Releases::copy()?;
    if releases.old_is_at_least(5)? {
        skiff_test_skip::unavailable("the older release may run beside this one");
        return Ok(());
    }
    let lan = Lan::new()?;
    let [server, node, joining] = [lan.host(user)?, lan.host(user)?, lan.host(user)?];
    for host in [&server, &node, &joining] {
        host.install(&releases.old)?;
    }
    server.serve("")?;
    node.join(&server, "")?;
    server.wait_nodes_ready(&[&node])?;
    let workload = Workload::start(&server, &[node.name()])?;
    let mut containers = node.processes_with(Role::Container).into_iter();
    let web = containers.find(|process| process.command.starts_with("httpd"));
    let web = web.context("the web server")?;

    server.install(&releases.new)?;
    server.end("server", Signal::TERM)?;
    server.serve("")?;
    eventually("the event about the agent", || {
        let events = server.kubectl("get events --field-selector reason=ReleaseTooOld");
        has(&events.succeeds()?, &[node.name(), STEP])
    })?;
    let token = server.skiff("token --server").succeeds()?;
    let refused = joining.skiff(["server", "--join", &server.url(), "--token", token.trim()]);
    has(&refused.fails(1)?, &[STEP])?;
    same(server.skiff("server list").succeeds()?.lines().count(), 2)?;
    ensure!(web.is_alive(), "the refusal has stopped a container");

    node.end("agent", Signal::TERM)?;
    node.install(&releases.new)?;
    node.down().succeeds()?;
    node.join(&server, "")?;
    workload.check_traffic()
}
