//! Starts nodes. Every step skips what is done, so the next start completes an interrupted one.

use std::{
    collections::btree_map::Entry,
    fs,
    net::{Ipv4Addr, SocketAddr},
    path::PathBuf,
    time::{Duration, Instant, SystemTime},
};

use anyhow::{Context as _, Result, ensure};
use skiff_control::pki::Pki;
use skiff_node_agent::{Stopping, lan::Host};
use skiff_support::remedy;

use super::{add, options, rejoin, stop, switch};
use crate::{
    executor, join, kubeconfig, local_server, members,
    monitor::{self, launch::Launch},
    node::{readiness, volumes},
    output::say,
    paths::Paths,
    process, server_state,
    settings::{FixedSettings, Settings},
    topology::{Layout, Node, NodeId, State, network},
};

/// The interval between looks at the members' roles, which cannot be watched, and at each monitor's report.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Starts the switch and all nodes, ends partitions, and waits until the nodes are ready. Returns the number
/// of nodes. `settings` apply unless the cluster runs. `number` is that of a named cluster.
pub fn up(
    cluster: &Paths,
    mut layout: Layout,
    number: Option<u8>,
    fixed: &FixedSettings,
    settings: &Settings,
    timeout: Duration,
) -> Result<usize> {
    let is_new = !Layout::exists(&cluster.data);
    if is_new {
        layout.choose_range(fixed, &settings.node.resolv_conf());
        layout.api_port = settings.server.port;
    }
    let former_subnet = layout.subnet;
    if !layout.profiles.is_empty() {
        layout.subnet = number.map(network::subnet_of);
    }
    if is_new || layout.subnet != former_subnet {
        layout.save(cluster)?;
    }
    let running = State::load(cluster)?;
    let is_fresh = running.is_none();
    let mut state = running.unwrap_or_else(|| State::new(settings));
    state.end_partitions();
    let mut nodes = Vec::new();
    for (id, member) in &layout.members {
        if member.is_leaving {
            eprintln!("skiff: warning: {}", half_removed(*id));
        } else {
            nodes.push(Node::new(cluster, *id));
        }
    }
    let started = start(cluster, &layout, state, &nodes, timeout);
    // A lone switch would hold the ports, and keep the user from correcting the flags.
    if started.is_err() && is_fresh && nodes.iter().all(|node| node.process("server").is_none()) {
        stop::down(cluster, Stopping::Graceful)?;
    }
    started.map(|_| nodes.len())
}

fn half_removed(id: NodeId) -> String {
    format!(
        "the removal of {id} was interrupted: finish it with {}",
        remedy!("node remove {id}")
    )
}

/// Starts these nodes. Returns whether they are ready, which they cannot be without a quorum or beyond a
/// partition.
pub fn start(
    cluster: &Paths,
    layout: &Layout,
    mut state: State,
    nodes: &[Node],
    timeout: Duration,
) -> Result<bool> {
    rejoin::check(cluster, layout, nodes)?;
    for node in nodes {
        let member = layout.members[&node.id];
        ensure!(!member.is_leaving, "{}", half_removed(node.id));
        if let Entry::Vacant(entry) = state.topology.hosts.entry(node.id.0) {
            // An interrupted kill leaves processes in a namespace that has no link.
            stop::halt(std::slice::from_ref(node), Stopping::Immediate)?;
            entry.insert(Host {
                is_server: member.is_server,
                partition: 0,
            });
        }
        create_dirs(cluster, node)?;
    }
    let settings = state.settings()?;
    state.save(cluster)?;
    let starter = Starter {
        cluster,
        layout,
        state,
        settings,
        begin: Instant::now(),
        timeout,
    };
    switch::ensure(cluster, timeout)?;
    starter.state.apply(cluster)?;
    if layout.subnet.is_some() {
        network::announce(cluster)?;
    }
    let is_ready = starter.run(nodes)?;
    add::finish(cluster, nodes)?;
    Ok(is_ready)
}

fn create_dirs(cluster: &Paths, node: &Node) -> Result<()> {
    node.paths.create()?;
    let agent = node.paths.data.join("agent");
    let images = cluster.data.join("agent/images");
    for dir in [&agent, &images] {
        fs::create_dir_all(dir).with_context(|| format!("create {dir:?}"))?;
    }
    let link = agent.join("images");
    if !link.exists() {
        // The link is relative, so that the data directory can be moved.
        std::os::unix::fs::symlink("../../../agent/images", &link)
            .with_context(|| format!("create {link:?}"))?;
    }
    Ok(())
}

struct Starter<'a> {
    cluster: &'a Paths,
    layout: &'a Layout,
    state: State,
    settings: Settings,
    begin: Instant,
    timeout: Duration,
}

impl Starter<'_> {
    fn run(&self, nodes: &[Node]) -> Result<bool> {
        let agents: Vec<_> = nodes
            .iter()
            .map(|node| process::surviving(&node.paths.run, "agent").filter(|agent| !agent.is_outdated()))
            .collect();
        for node in nodes.iter().filter(|node| !node.is_running()) {
            readiness::outwait_last_heartbeat(&node.paths);
        }
        let begun = SystemTime::now();
        let (servers, workers): (Vec<_>, Vec<_>) = nodes.iter().partition(|node| self.is_server(node.id));
        let (members, newcomers): (Vec<_>, Vec<_>) =
            servers.into_iter().partition(|node| self.has_joined(node));
        let has_quorum = has_quorum(self.cluster, self.layout, &self.state);
        // All servers are launched before any is awaited, because each needs a quorum.
        let mut launches = Vec::new();
        let mut running = Vec::new();
        for node in members {
            match self.launch(node)? {
                Some(launch) => launches.push((node.id, launch)),
                None => running.push(node),
            }
        }
        if has_quorum {
            // A server that is cut off cannot become ready.
            running.retain(|node| self.state.topology.serving().contains(&node.id.0));
            self.wait_for_servers(launches, running)?;
        }
        for node in workers.iter().chain(&newcomers) {
            if !self.has_joined(node) {
                self.join(node)
                    .with_context(|| format!("add {} to the cluster", node.id))?;
            } else if has_quorum
                && !node.is_running()
                && let Err(error) = self.rejoin_if_foreign(node)
            {
                eprintln!(
                    "skiff: warning: {} cannot join the cluster again: {error:#}",
                    node.id
                );
            }
            let launch = self.launch(node)?;
            if self.is_server(node.id) {
                self.wait_for_servers(Vec::from_iter(launch.map(|launch| (node.id, launch))), Vec::new())?;
            }
        }
        let serving = self.state.topology.serving();
        if !has_quorum || nodes.iter().any(|node| !serving.contains(&node.id.0)) {
            say!("not waiting for readiness, because too many servers are stopped or cut off");
            return Ok(false);
        }
        for (node, agent) in nodes.iter().zip(agents) {
            let since = agent
                .is_none_or(|agent| monitor::retired::has_left(&node.paths.run, "agent", agent))
                .then_some(begun);
            let name = self.layout.name(node.id);
            readiness::wait_for_local_node(self.cluster, &node.paths, &name, since, self.remaining())?;
        }
        if !newcomers.is_empty() {
            self.wait_for_voters(&newcomers)?;
        }
        Ok(true)
    }

    fn remaining(&self) -> Duration {
        self.timeout.saturating_sub(self.begin.elapsed())
    }

    fn is_server(&self, id: NodeId) -> bool {
        self.layout.members[&id].is_server
    }

    fn has_joined(&self, node: &Node) -> bool {
        if self.is_server(node.id) {
            return is_member(node);
        }
        // Joining fails if the file cannot be read, so it is never replaced by mistake.
        node.paths.node_kubeconfig().exists()
    }

    /// Starts the node's monitor, unless one of this version runs.
    fn launch(&self, node: &Node) -> Result<Option<Launch>> {
        match process::surviving(&node.paths.run, "monitor") {
            Some(monitor) if monitor.is_outdated() => {
                monitor::end_outdated(&node.paths.run, monitor, "server")
            }
            Some(_) => return Ok(None),
            None => {}
        }
        let settings = options::for_node(&self.settings, self.layout, node.id)?;
        if !node.is_running() {
            let given = settings.node.volume_dir.clone();
            if let Some(dir) = given.or_else(|| self.remembered_volume_dir(node)) {
                volumes::store(&node.paths).use_dir(&dir)?;
            }
            if self.is_server(node.id) {
                monitor::prepare(&node.paths, &settings, &self.layout.name(node.id))?;
            } else if let Ok(server) = self.live_server() {
                // The server that the node joined may be gone.
                join::set_server(&node.paths, &format!("https://{}", self.server_address(server)))?;
            }
        }
        Launch::node(&node.paths, &settings).map(Some)
    }

    /// Returns a new node's subdirectory of the `--volume-dir` of an earlier start. Only the nodes that
    /// existed then have recorded that flag.
    fn remembered_volume_dir(&self, node: &Node) -> Option<PathBuf> {
        // If the first node's record cannot be read, the new node keeps its volumes in its data directory.
        let first = volumes::store(self.cluster).current_dir().ok()?;
        if !first.ends_with(NodeId::FIRST.to_string()) || volumes::store(&node.paths).may_have_volumes() {
            return None;
        }
        if !first.exists() {
            eprintln!(
                "skiff: warning: {first:?} is missing; {} keeps its volumes in the data directory",
                node.id
            );
            return None;
        }
        Some(first.with_file_name(node.id.to_string()))
    }

    /// Waits for the reports of new and running monitors as they arrive. A server may never become ready,
    /// because one that has failed is missing from its quorum.
    fn wait_for_servers(&self, mut launches: Vec<(NodeId, Launch)>, mut running: Vec<&Node>) -> Result<()> {
        while !launches.is_empty() || !running.is_empty() {
            let is_due = |(_, launch): &(NodeId, Launch)| {
                launch.has_reported(POLL_INTERVAL) || self.remaining().is_zero()
            };
            if let Some(index) = launches.iter().position(is_due) {
                let (id, launch) = launches.remove(index);
                let waited = launch.wait(Some(self.remaining()));
                waited.with_context(|| format!("start {id}"))?;
            }
            let has_reported =
                |node: &&Node| monitor::launch::has_reported(&node.paths) || self.remaining().is_zero();
            if let Some(index) = running.iter().position(has_reported) {
                let node = running.remove(index);
                let waited = monitor::launch::wait_for_running(&node.paths, self.remaining());
                waited.with_context(|| format!("start {}", node.id))?;
            } else if launches.is_empty() && !running.is_empty() {
                std::thread::sleep(POLL_INTERVAL);
            }
        }
        Ok(())
    }

    /// Joins a worker again if its certificate is not of this cluster, as after the restore of another
    /// cluster's backup.
    fn rejoin_if_foreign(&self, worker: &Node) -> Result<()> {
        let token = Pki::open(&Node::new(self.cluster, self.live_server()?).paths.pki())?.join_token();
        match join::NodeCredentials::load(&worker.paths)? {
            Some(joined) if !joined.is_valid_for(&token) => self.join(worker),
            _ => Ok(()),
        }
    }

    fn live_server(&self) -> Result<NodeId> {
        let mut servers = self.state.topology.serving_servers().into_iter().map(NodeId);
        servers
            .find(|id| is_member(&Node::new(self.cluster, *id)))
            .context("no server runs")
    }

    fn server_address(&self, id: NodeId) -> SocketAddr {
        (self.layout.address(id), self.layout.api_port).into()
    }

    /// Joins on the node's behalf, through the switch, so that no token is stored or passed on.
    fn join(&self, node: &Node) -> Result<()> {
        let server = Node::new(self.cluster, self.live_server()?);
        let pki = Pki::open(&server.paths.pki())?;
        let url = local_server::local_url((Ipv4Addr::LOCALHOST, self.settings.server.port).into());
        let name = self.layout.name(node.id);
        let address = self.server_address(node.id);
        if self.is_server(node.id) {
            rejoin::remove_former_member(&server, node, &name)?;
            let token = pki.server_token();
            members::join(&node.paths, &self.settings.server, &url, &token, name, address).map(drop)
        } else {
            join::join(&node.paths, &url, &pki.join_token(), &name, Some(address.ip()))
        }
    }

    /// Waits until the new servers are voters. Before that, the cluster does not survive the loss of the
    /// first server.
    fn wait_for_voters(&self, nodes: &[&Node]) -> Result<()> {
        let voting = async {
            let client = kubeconfig::client(self.cluster).await?;
            loop {
                let answer = members::ask(&client).await?;
                let votes = |node: &&Node| {
                    let member = members::find(&answer, &self.layout.name(node.id));
                    member.is_some_and(|member| member["role"] == "voter")
                };
                if nodes.iter().all(votes) {
                    return Ok(());
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        let waited =
            executor::runtime()?.block_on(async { tokio::time::timeout(self.remaining(), voting).await });
        waited.context("the new servers did not become voters")?
    }
}

/// Whether a node's server founds the control plane or has joined it.
pub(super) fn is_member(node: &Node) -> bool {
    node.paths.ca_key().exists() || (node.id == NodeId::FIRST && !server_state::is_waiting(&node.paths))
}

/// Whether more than half of the members are connected to each other.
pub fn has_quorum(cluster: &Paths, layout: &Layout, state: &State) -> bool {
    let staying = layout.members.iter().filter(|(_, member)| !member.is_leaving);
    let members = staying.map(|(id, _)| Node::new(cluster, *id)).filter(is_member);
    let serving = state.topology.serving();
    let (connected, others): (Vec<_>, Vec<_>) = members.partition(|node| serving.contains(&node.id.0));
    connected.len() > others.len()
}

/// Whether any server of the cluster has its state, so that the others can get theirs from it.
pub fn has_members(cluster: &Paths) -> Result<bool> {
    Ok(Layout::load(cluster)?.server_nodes(cluster).iter().any(is_member))
}
