//! Faulty supervisors, which outlive the upgrade that fixes them.

use std::{fs, path::Path};

use anyhow::{Context, Result, ensure};
use rustix::process::Signal;
use serde_json::{Value, json};
use skiff_tests::{Cluster, Lan, Role, User, eventually, shell_pod};

use super::Releases;
use crate::same;

skiff_tests::cases! {
    own: a_container_that_changed_its_user_does_not_outlive_its_supervisor;
    root: a_pod_whose_supervisor_lost_an_exit_is_deleted;
    ordinary: down_kills_a_supervisor_that_does_not_answer;
}

fn a_pod_whose_supervisor_lost_an_exit_is_deleted(user: User) -> Result<()> {
    let releases = Releases::copy()?;
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    host.install(&releases.old)?;
    host.up(host.node_options()).succeeds()?;
    let ns = host.namespace()?;
    let mut pod = shell_pod("p", &host.image("v1")?, "exec sleep 1000");
    let mut other = pod["spec"]["containers"][0].clone();
    other["name"] = "other".into();
    pod["spec"]["containers"] = json!([pod["spec"]["containers"][0], other]);
    pod["spec"]["terminationGracePeriodSeconds"] = 1.into();
    ns.apply(&[pod])?;
    let uid = ns.wait_ready("p")?.metadata.uid.context("a UID")?;
    host.install(&releases.new)?;
    host.up("").succeeds()?;
    eventually("adoption", || ns.kubectl("exec p -c other -- true").succeeds())?;

    let file = host.run_dir().join(format!("agent/pods/{uid}/state.json"));
    let saved = |index: usize| -> Result<Value> {
        Ok(serde_json::from_slice::<Value>(&fs::read(&file)?)?["containers"][index].take())
    };
    let process = |index| {
        let pid = saved(index)?["state"]["pid"].take();
        let mut all = host.processes_with(Role::Container).into_iter();
        all.find(|process| pid == process.pid).context("a container")
    };
    let first = process(0)?;
    let second = process(1)?;
    let Value::Array(cgroups) = saved(0)?["cgroup"]["directories"].take() else {
        skiff_test_skip::unavailable("containers have no cgroups");
        return Ok(());
    };

    // In the cgroup of the first container, the second exits exactly while the agent has the first removed.
    let agent = host.processes_with(Role::Agent).pop().context("an agent")?;
    agent.stop()?;
    first.kill();
    eventually("the first exit", || {
        ensure!(saved(0)?["state"]["exit"].is_object());
        Ok(())
    })?;
    let cgroups = || {
        cgroups
            .iter()
            .filter_map(|cgroup| cgroup[1].as_str())
            .map(Path::new)
    };
    for dir in cgroups() {
        fs::write(dir.join("cgroup.procs"), second.pid.to_string())?;
    }
    agent.signal(Signal::CONT);
    eventually("the second exit", || {
        ensure!(!second.is_alive());
        Ok(())
    })?;
    ns.kubectl("delete pod p --timeout 60s").succeeds()?;
    eventually("the pod's cgroups to go", || {
        ensure!(!cgroups().filter_map(Path::parent).any(Path::exists));
        Ok(())
    })
}

fn a_container_that_changed_its_user_does_not_outlive_its_supervisor(user: User) -> Result<()> {
    let cluster = Cluster::start(user)?;
    let ns = cluster.namespace()?;
    let script = "exec busybox su web -c 'id -u; exec sleep 1000'";
    ns.apply(&[shell_pod("p", &cluster.image("v1")?, script)])?;
    eventually("another user", || {
        same(ns.kubectl("logs p").succeeds()?.as_str(), "1000\n")
    })?;
    let containers = cluster.processes_with(Role::Container);
    cluster
        .processes_with(Role::Supervisor)
        .pop()
        .context("a supervisor")?
        .kill();
    eventually("the container's exit", || {
        ensure!(!containers.is_empty() && !containers.iter().any(|process| process.is_alive()));
        Ok(())
    })
}

fn down_kills_a_supervisor_that_does_not_answer(user: User) -> Result<()> {
    let cluster = Cluster::start(user)?;
    let ns = cluster.namespace()?;
    ns.apply(&[shell_pod("p", &cluster.image("v1")?, "exec sleep 1000")])?;
    ns.wait_ready("p")?;
    let supervisor = cluster.processes_with(Role::Supervisor).pop();
    let supervisor = supervisor.context("a supervisor")?;
    supervisor.stop()?;
    cluster.skiff("down").succeeds()?;
    ensure!(!supervisor.is_alive());
    Ok(())
}
