//! Stops nodes. Their data stays.

use std::{
    process::Stdio,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use nix::sys::signal::Signal;
use skiff_node_agent::Stopping;

use super::switch;
use crate::{
    monitor::{self, launch},
    node,
    paths::{self, IN_RUN, Paths},
    process,
    settings::FixedSettings,
    teardown,
    topology::{self, Node, NodeId, State},
};

/// Shuts nodes down as a host would: pods first, then the server, then the link.
pub fn shut_down(cluster: &Paths, state: &mut State, nodes: &[Node], timeout: Duration) -> Result<()> {
    // The monitor is killed, because on SIGTERM it would end its agent before the pods.
    end(nodes, "monitor", Signal::SIGKILL, monitor::STOP_TIMEOUT);
    let begin = Instant::now();
    end(nodes, "agent", Signal::SIGPWR, timeout);
    // Pods that are left before the time is over had no agent to signal them.
    let stopping = if begin.elapsed() < timeout {
        Stopping::Graceful
    } else {
        Stopping::Immediate
    };
    end(nodes, "server", Signal::SIGTERM, monitor::STOP_TIMEOUT);
    disconnect(cluster, state, nodes)?;
    halt(nodes, stopping)
}

/// Kills nodes as a power cut would. The links go first, so that no peer sees a connection close.
pub fn kill(cluster: &Paths, state: &mut State, nodes: &[Node]) -> Result<()> {
    disconnect(cluster, state, nodes)?;
    halt(nodes, Stopping::Immediate)
}

fn disconnect(cluster: &Paths, state: &mut State, nodes: &[Node]) -> Result<()> {
    for node in nodes {
        state.topology.hosts.remove(&node.id.0);
    }
    state.apply(cluster)
}

/// Stops all nodes and the switch. Needs neither the layout nor the state, which may be corrupt.
pub fn down(cluster: &Paths, stopping: Stopping) -> Result<()> {
    let nodes = Node::all(cluster);
    end(&nodes, "monitor", Signal::SIGKILL, monitor::STOP_TIMEOUT);
    for agent in nodes.iter().filter_map(|node| node.process("agent")) {
        // SIGINT comes first, so that SIGTERM begins no drain.
        agent.signal(Signal::SIGINT);
    }
    for role in ["agent", "server"] {
        end(&nodes, role, Signal::SIGTERM, monitor::STOP_TIMEOUT);
    }
    switch::stop(cluster);
    halt(&nodes, stopping)
}

/// Kills the nodes' processes, stops their pods, and removes what those leave.
pub fn halt(nodes: &[Node], stopping: Stopping) -> Result<()> {
    for role in process::ROLES {
        end(nodes, role, Signal::SIGKILL, monitor::STOP_TIMEOUT);
    }
    for node in nodes {
        monitor::retired::end_all(&node.paths.run, "agent");
        teardown::lock_stopped(&node.paths)?;
    }
    // Each node is cleaned by a child process, because cleaning enters the mount namespace of the node's
    // pods.
    let used = nodes
        .iter()
        .filter(|node| node.paths.run.join("agent/lock").exists() || node.paths.may_have_started_pods());
    let flag = match stopping {
        Stopping::Graceful => None,
        Stopping::Immediate => Some("--kill"),
        Stopping::Final => Some("--purge"),
    };
    let spawn = |node: &Node| {
        let mut command = launch::own_command(&node.paths);
        command.args(["node", "clean"]).args(flag);
        (node.id, command.stdin(Stdio::null()).spawn())
    };
    for (id, child) in used.map(spawn).collect::<Vec<_>>() {
        let status = child
            .and_then(|mut child| child.wait())
            .context("run `skiff node clean`")?;
        ensure!(status.success(), "cannot clean up after the pods of {id}");
    }
    for node in nodes.iter().filter(|node| node.id != NodeId::FIRST) {
        paths::check_own(&node.paths.run, IN_RUN)?;
        paths::remove(&node.paths.run, IN_RUN)?;
    }
    Ok(())
}

/// Cleans up after the pods of a stopped node. [`halt`] runs this in a child process.
pub fn clean(node: &Paths, stopping: Stopping) -> Result<()> {
    ensure!(
        topology::attachment(node).is_some() && !process::is_running(&node.run, "agent"),
        "{:?} is not a stopped node",
        node.data
    );
    let config = node::agent_config(node, &Default::default(), &FixedSettings::default());
    skiff_node_agent::clean(&config, stopping)
}

/// Signals one process of each node, and waits until they have exited or the time is over.
fn end(nodes: &[Node], role: &str, signal: Signal, timeout: Duration) {
    let begin = Instant::now();
    let processes: Vec<_> = nodes.iter().filter_map(|node| node.process(role)).collect();
    processes.iter().for_each(|process| process.signal(signal));
    for process in processes {
        process.wait(timeout.saturating_sub(begin.elapsed()));
    }
}
