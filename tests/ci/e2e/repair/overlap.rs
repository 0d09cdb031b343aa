//! Two commands at once, and a command right after a killed one.

use std::{fs, path::Path, process::Command};

use anyhow::{Result, ensure};
use skiff_tests::{Background, Host, Lan, Role, User, eventually, run};

use crate::{has, same};

skiff_tests::cases! {
    ordinary: among_two_starts_one_decides_and_a_purge_names_the_command_that_it_waits_for,
        a_killed_start_is_finished_by_the_next;
}

fn among_two_starts_one_decides_and_a_purge_names_the_command_that_it_waits_for(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    let start = |words: &str| Background::start(&mut host.skiff_command(words)?);
    let [closed, open] = [start("up --local-only")?, start("up --lan")?];
    let [closed, open] = [closed.end()?, open.end()?];
    same(closed.0 + open.0, 1)?;
    has(
        if closed.0 == 0 { &open.1 } else { &closed.1 },
        &["already running"],
    )?;
    // The record, by which `skiff token` goes, is the winner's.
    same(host.skiff("token").code, open.0)?;
    // No process of the cluster has inherited the lock.
    let lock = fs::File::open(host.data_dir())?;
    lock.lock()?;

    let mut purge = start("down --purge --yes")?;
    let holder = format!("(process {})", std::process::id());
    purge.line(|line| line.contains("waiting for") && line.contains(&holder))?;
    host.skiff("status").succeeds()?;
    let mut next = start("up")?;
    next.line(|line| line.contains("waiting for"))?;
    drop(lock);
    // The two get the lock in either order, and each finds a whole cluster or none.
    same((purge.end()?.0, next.end()?.0), (0, 0))?;
    same(host.skiff("status").code == 0, host.data_dir().exists())
}

/// Starts a command, and kills it as soon as it has created a path.
fn kill_at(command: &mut Command, path: &Path) -> Result<()> {
    let started = Background::start(command)?;
    eventually("the command's progress", || Ok(path.metadata()?))?;
    started.kill().map(drop)
}

fn a_killed_start_is_finished_by_the_next(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    kill_at(
        &mut host.skiff_command("up")?,
        &host.run_dir().join("monitor.json"),
    )?;
    host.skiff("up").succeeds()?;
    same(host.processes_with(Role::Monitor).len(), 1)?;
    host.skiff("down --purge --yes").succeeds()?;

    host.skiff("kind link ~/bin").succeeds()?;
    let config = host.home().join("kind.yaml");
    let nodes = "nodes: [{role: control-plane}, {role: worker}]";
    fs::write(
        &config,
        format!("kind: Cluster\napiVersion: kind.x-k8s.io/v1alpha4\n{nodes}\n"),
    )?;
    let create = format!("create cluster --config {}", config.display());
    let data = host.data_dir().join("clusters/kind-kind");
    let repeated = kill_at(&mut kind(&host, &create)?, &data.join("nodes/node-2")).and_then(|()| {
        // The kill may have come after the end.
        if data.join("kind-creating").exists() {
            run(&mut kind(&host, &create)?)?.succeeds()?;
        }
        has(&run(&mut kind(&host, &create)?)?.fails(1)?, &["already exist"])
    });
    run(&mut kind(&host, "delete cluster")?)?.succeeds()?;
    repeated?;
    ensure!(!data.exists(), "{data:?} is left");
    Ok(())
}

fn kind(host: &Host, words: &str) -> Result<Command> {
    host.users_command(&host.home().join("bin/kind"), words)
}
