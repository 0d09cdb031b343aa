//! An agent that cannot read the state files of its pods.

use std::fs;

use anyhow::{Context, Result, ensure};
use rustix::process::Signal;
use serde_json::json;
use skiff_tests::{Lan, Role, User, container_status, eventually, is_ready, shell_pod};

use crate::{has, same};

skiff_tests::cases! {
    own: unreadable_state_stops_the_agent_but_a_power_loss_does_not;
}

fn unreadable_state_stops_the_agent_but_a_power_loss_does_not(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let server = lan.host(user)?;
    let node = lan.host(user)?;
    server.serve("")?;
    node.join(&server, "")?;
    let ns = server.namespace()?;
    let script = "echo started >>/scratch/starts; exec sleep 1000";
    let mut pod = shell_pod("p", &node.image("v1")?, script);
    pod["spec"]["restartPolicy"] = json!("Always");
    pod["spec"]["volumes"] = json!([{"name": "scratch", "emptyDir": {}}]);
    pod["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "scratch", "mountPath": "/scratch"}]);
    ns.apply(&[pod])?;
    let uid = ns.wait_ready("p")?.metadata.uid.context("a uid")?;
    let has_started = |times: usize| {
        eventually("the container", || {
            let starts = ns.kubectl("exec p -- cat /scratch/starts").succeeds()?;
            same(starts.lines().count(), times)
        })
    };
    has_started(1)?;
    let dir = node.run_dir().join("agent/pods").join(&uid);
    let data = node.data_dir().join("agent/pods").join(&uid);
    let agent = [vec!["agent".to_owned()], node.node_options()].concat();

    node.end("agent", Signal::TERM)?;
    for (file, content, remedy) in [
        ("pod.json", r#"{"version":2}"#, "run the newer skiff"),
        ("pod.json", "", "remove it"),
        ("state.json", r#"{"version":2}"#, "run the newer skiff"),
        ("state.json", "", "skiff down"),
    ] {
        let path = dir.join(file);
        let original = fs::read(&path)?;
        fs::write(&path, content)?;
        let refusal = node.skiff(agent.as_slice()).fails(1)?;
        has(&refusal, &[&format!("{path:?}"), remedy])?;
        same(fs::read_to_string(&path)?.as_str(), content)?;
        fs::write(&path, original)?;
    }

    // The remedy for a corrupt file costs no restart.
    fs::remove_file(dir.join("pod.json"))?;
    node.start(agent.as_slice())?;
    has_started(1)?;

    // A power loss ends every process, and files that were not synced come back empty.
    node.end("agent", Signal::KILL)?;
    eventually("the end of every process", || {
        let processes = node.processes();
        let supervisors = processes
            .iter()
            .filter(|process| process.role == Role::Supervisor);
        supervisors.for_each(|supervisor| supervisor.kill());
        ensure!(processes.is_empty(), "{processes:?}");
        Ok(())
    })?;
    for file in ["pod.json", "state.json"] {
        fs::write(dir.join(file), "")?;
    }
    node.start(agent.as_slice())?;
    ns.wait_pod("p", "to be restarted", |pod| {
        is_ready(pod) && container_status(pod, "main").is_some_and(|status| status.restart_count == 1)
    })?;
    has_started(2)?;
    let layer = |attempt: u32| data.join(format!("containers/main/{attempt}/upper"));
    eventually("the removal of the lost writable layer", || {
        same([layer(0).exists(), layer(1).exists()], [false, true])
    })?;

    // A pod gets its address before `pod.json` is first written, and can be deleted while no agent runs.
    let addresses = node.run_dir().join("agent/network/addresses.json");
    node.end("agent", Signal::KILL)?;
    has(&fs::read_to_string(&addresses)?, &[&uid])?;
    fs::remove_file(dir.join("pod.json"))?;
    ns.kubectl("delete pod p --force").succeeds()?;
    node.start(agent.as_slice())?;
    eventually("the removal of the pod", || {
        let has_address = fs::read_to_string(&addresses)?.contains(&uid);
        same([has_address, dir.exists(), data.exists()], [false; 3])
    })
}
