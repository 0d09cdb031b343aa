//! `skiff node`, and the part of the nodes in the output of other commands.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::PathBuf,
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use serde::Serialize;
use skiff_node_agent::{Stopping, lan};
use skiff_support::remedy;

use crate::{
    args::{FormatArgs, NodeAction},
    local_nodes::{add, objects, options, remove, start, stop, switch},
    monitor,
    output::{aligned, say},
    paths::{Paths, names},
    topology::{self, Layout, Node, NodeId, State},
};

const SWITCH_TIMEOUT: Duration = Duration::from_secs(60);

pub fn run(cluster: &Paths, action: &NodeAction) -> Result<()> {
    let seconds = |count: &u64| Duration::from_secs(*count);
    match action {
        NodeAction::List(format) => list(cluster, format),
        NodeAction::Add { server, timeout } => change(cluster, |mut layout, state| {
            require_quorum(cluster, &layout, &state)?;
            let id = add::begin(cluster, &mut layout, *server)?;
            start_nodes(cluster, &layout, state, &[id], seconds(timeout))
        }),
        NodeAction::Start { list, timeout } => change(cluster, |layout, state| {
            start_nodes(cluster, &layout, state, &list.nodes, seconds(timeout))
        }),
        NodeAction::Stop { list, timeout, yes } => change(cluster, |layout, state| {
            shut_down(
                cluster,
                state,
                &layout.select(cluster, &list.nodes)?,
                seconds(timeout),
                *yes,
            )
        }),
        NodeAction::Kill { list, evict } => change(cluster, |layout, state| {
            kill(cluster, &layout, state, &list.nodes, *evict)
        }),
        NodeAction::Partition(list) => change(cluster, |layout, state| {
            partition(cluster, state, &layout.select(cluster, &list.nodes)?)
        }),
        NodeAction::Heal => change(cluster, |_, mut state| {
            state.end_partitions();
            state.apply(cluster)?;
            say!("all running nodes reach each other");
            Ok(())
        }),
        NodeAction::Remove { node, yes } => change(cluster, |layout, state| {
            require_quorum(cluster, &layout, &state)?;
            remove::run(cluster, layout, state, *node, *yes)
        }),
        NodeAction::Clean { kill: true, .. } => stop::clean(cluster, Stopping::Immediate),
        NodeAction::Clean { purge: true, .. } => stop::clean(cluster, Stopping::Final),
        NodeAction::Clean { .. } => stop::clean(cluster, Stopping::Graceful),
        NodeAction::SwitchMonitor => monitor::run_for_switch(cluster),
    }
}

/// Stops one node and cleans up after its pods, whether or not the cluster runs.
pub fn down(cluster: &Paths, id: NodeId, yes: bool) -> Result<()> {
    let nodes = [Node::new(cluster, id)];
    if topology::is_running(cluster) {
        return change(cluster, |_, state| {
            shut_down(cluster, state, &nodes, monitor::STOP_TIMEOUT, yes)
        });
    }
    stop::halt(&nodes, Stopping::Graceful)?;
    report(&nodes, "stopped");
    Ok(())
}

fn shut_down(cluster: &Paths, mut state: State, nodes: &[Node], timeout: Duration, yes: bool) -> Result<()> {
    let servers = Vec::from_iter(nodes.iter().map(|node| &node.paths));
    let _announcement = crate::health::confirm_stop(cluster, &servers, yes)?;
    stop::shut_down(cluster, &mut state, nodes, timeout)?;
    report(nodes, "stopped");
    Ok(())
}

/// Runs `work` on a running cluster.
fn change(cluster: &Paths, work: impl FnOnce(Layout, State) -> Result<()>) -> Result<()> {
    let layout = Layout::load(cluster)?;
    let state = State::load(cluster)?.with_context(|| {
        format!(
            "the cluster is down: start it with {}",
            crate::advice::start(cluster)
        )
    })?;
    switch::ensure(cluster, SWITCH_TIMEOUT)?;
    work(layout, state)
}

fn require_quorum(cluster: &Paths, layout: &Layout, state: &State) -> Result<()> {
    ensure!(
        start::has_quorum(cluster, layout, state),
        "too many servers are stopped or cut off: run {} first",
        remedy!("up")
    );
    Ok(())
}

fn report(nodes: &[Node], state: &str) {
    nodes.iter().for_each(|node| say!("{} {state}", node.id));
}

fn start_nodes(
    cluster: &Paths,
    layout: &Layout,
    state: State,
    ids: &[NodeId],
    timeout: Duration,
) -> Result<()> {
    let nodes = layout.select(cluster, ids)?;
    let is_ready = start::start(cluster, layout, state, &nodes, timeout)?;
    report(&nodes, if is_ready { "ready" } else { "started" });
    Ok(())
}

fn kill(cluster: &Paths, layout: &Layout, mut state: State, ids: &[NodeId], evict: bool) -> Result<()> {
    let nodes = layout.select(cluster, ids)?;
    state
        .topology
        .hosts
        .retain(|number, _| !ids.contains(&NodeId(*number)));
    ensure!(
        !evict || start::has_quorum(cluster, layout, &state),
        "--evict needs a quorum of the servers on the other nodes; nothing was killed"
    );
    stop::kill(cluster, &mut state, &nodes)?;
    report(&nodes, "killed");
    if evict {
        let names = Vec::from_iter(ids.iter().map(|id| layout.name(*id)));
        objects::with_client(cluster, async |client| objects::evict(client, &names).await)
            .context("evict the pods")?;
    }
    Ok(())
}

fn partition(cluster: &Paths, mut state: State, nodes: &[Node]) -> Result<()> {
    let hosts = &mut state.topology.hosts;
    let new = hosts.values().map(|host| host.partition).max().unwrap_or(0) + 1;
    for Node { id, .. } in nodes {
        hosts
            .get_mut(&id.0)
            .with_context(|| format!("{id} is stopped"))?
            .partition = new;
    }
    ensure!(
        nodes.len() < hosts.len(),
        "these are all running nodes: name only those on one side"
    );
    state.apply(cluster)?;
    report(nodes, &format!("is in partition {new}"));
    Ok(())
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct NodeStatus {
    name: String,
    /// The name of the Node, if a profile gives it one.
    #[serde(skip_serializing_if = "Option::is_none")]
    node_name: Option<String>,
    server: bool,
    address: Ipv4Addr,
    state: &'static str,
    /// The node's partition; `None` unless the node is cut off.
    partition: Option<u32>,
    data_dir: PathBuf,
}

fn statuses(cluster: &Paths) -> Result<Vec<NodeStatus>> {
    let layout = Layout::load(cluster)?;
    let topology = State::load(cluster)?.unwrap_or_default().topology;
    let all = layout.members.iter().map(|(id, member)| {
        let node = Node::new(cluster, *id);
        let host = topology.hosts.get(&id.0);
        NodeStatus {
            name: id.to_string(),
            node_name: layout.profiles.get(id).map(|profile| profile.name.clone()),
            server: member.is_server,
            address: layout.published_address(*id),
            state: match host {
                _ if member.is_leaving => "removing",
                Some(_) if node.is_running() => "running",
                _ => "stopped",
            },
            partition: host
                .map(|host| host.partition)
                .filter(|partition| *partition != 0),
            data_dir: node.paths.data,
        }
    });
    Ok(all.collect())
}

fn list(cluster: &Paths, format: &FormatArgs) -> Result<()> {
    let nodes = statuses(cluster)?;
    if format.output.is_some() {
        say!("{}", serde_json::to_string_pretty(&nodes)?);
        return Ok(());
    }
    let mut rows = vec![["NAME", "ROLE", "ADDRESS", "STATE", "PARTITION"].map(str::to_owned)];
    rows.extend(nodes.into_iter().map(|node| {
        [
            match node.node_name {
                Some(other) => format!("{} ({other})", node.name),
                None => node.name,
            },
            if node.server { "server" } else { "worker" }.into(),
            node.address.to_string(),
            node.state.into(),
            node.partition
                .map_or("-".into(), |partition| partition.to_string()),
        ]
    }));
    say!("{}", aligned(&rows).join("\n"));
    Ok(())
}

/// Returns the machine's addresses that lead to the nodes; `None` for a cluster without a switch.
pub fn forwarded(cluster: &Paths) -> Option<skiff_dashboard::ForwardedAddresses> {
    // The addresses are only for the dashboard's links, which otherwise name the nodes.
    let settings = State::load(cluster).ok()??.settings().ok()?;
    let reachable = |address: Option<IpAddr>| match address {
        Some(ip) if !ip.is_unspecified() => ip,
        _ => Ipv4Addr::LOCALHOST.into(),
    };
    Some(skiff_dashboard::ForwardedAddresses {
        ingress: reachable(options::ingress(&settings).address),
        node_ports: reachable(settings.node.node_port_address.first().copied()),
    })
}

/// Prints the nodes and the switch's part of `skiff status`.
pub fn print_status(cluster: &Paths) -> Result<()> {
    if let Some(state) = State::load(cluster)? {
        let ingress = options::ingress(&state.settings()?);
        let at = |port| SocketAddr::new(ingress.address.unwrap_or(Ipv4Addr::LOCALHOST.into()), port);
        if let Some((http, https)) = ingress.http_port.zip(ingress.https_port) {
            say!(
                "         Ingresses from this machine: http://{}, https://{}",
                at(http),
                at(https)
            );
        }
        let warnings = match lan::sync(&cluster.run.join(names::SWITCH_SOCKET)) {
            Ok(report) => report.warnings,
            Err(error) => vec![skiff_support::chain(&error)],
        };
        warnings.iter().for_each(|warning| say!("         {warning}"));
    }
    list(cluster, &FormatArgs { output: None })
}
