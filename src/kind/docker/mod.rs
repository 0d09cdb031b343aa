//! skiff under the names `docker` and `podman` (`docs/guides/kind.md`). [`run`] answers the commands that
//! name a node of kind or the network `kind`, and leaves all others to the real program.

mod archive;
mod args;
mod copy;
mod engine;
mod exec;
mod follow;
mod inspect;
mod joined;
mod list;
mod network;
mod node;
mod streams;
pub mod template;

use std::{ffi::OsString, sync::mpsc, time::Duration};

use anyhow::{Context as _, Result, bail, ensure};

use self::{
    args::{Command, Network},
    engine::RealEngine,
    joined::JoinedNetworks,
    node::{Node, SHORT_ID_LENGTH},
};
pub use self::{
    exec::{TERMINAL_HELPER, take_terminal},
    follow::{WATCHER, watch},
};
use super::cluster::{self, Cluster};
use crate::{
    args::Engine,
    output::{error_chain, say},
    paths::{self, Paths},
    topology,
};

/// How long `kind create` waits for an engine that does not answer.
const ENGINE_TIMEOUT: Duration = Duration::from_secs(5);

/// One call of the link.
struct Link<'a> {
    real: &'a RealEngine,
    /// The arguments after the program's name.
    words: &'a [OsString],
    /// The directories of the unnamed cluster.
    base: Paths,
    nodes: Vec<Node>,
    joined: JoinedNetworks,
}

/// Runs a command line, and returns its exit code.
pub fn run(engine: Engine, words: &[OsString]) -> Result<i32> {
    let real = &RealEngine::find(engine);
    // kind's Go library chooses its provider by the start of this line.
    if !real.is_installed() && (words == ["-v"] || words == ["--version"]) {
        let version = env!("CARGO_PKG_VERSION");
        match engine {
            Engine::Docker => say!("Docker version 0.0.0, build skiff-{version} (for kind's nodes only)"),
            Engine::Podman => say!("podman version 5.0.0+skiff.{version}"),
        }
        return Ok(0);
    }
    let command = Command::recognize(words);
    let networks = args::networks_of_new_container(words);
    if command.is_none() && networks.is_empty() && !args::may_start_containers(words) {
        return real.pass_on(words);
    }
    let link = match Link::load(real, words) {
        Ok(link) => link,
        // A fault of skiff must not take the user's other containers away.
        Err(error) if real.is_installed() => {
            super::warn(&format!("kind's nodes are left out: {}", error_chain(&error)));
            return real.pass_on(words);
        }
        Err(error) => return Err(error),
    };
    match command {
        Some(command) => link.answer(&command),
        None => follow::start_containers(&link, &networks),
    }
}

/// Runs `create` while the engine behind a link in `PATH` gets the network `kind`, as it would from kind.
/// Programs that use the engine's API, such as ctlptl and Compose, then find it.
pub fn with_real_network(base: &Paths, create: impl FnOnce() -> Result<()>) -> Result<()> {
    let is_linked = |engine: &Engine| {
        let programs = paths::find_programs(engine.program());
        programs.first().is_some_and(|first| paths::is_skiff(first))
    };
    let linked = [Engine::Docker, Engine::Podman].into_iter().filter(is_linked);
    let Some(real) = linked.map(RealEngine::find).find(RealEngine::is_installed) else {
        return create();
    };
    let (done, prepared) = mpsc::channel();
    let base = base.clone();
    std::thread::spawn(move || {
        // A cluster needs no engine, and the installed one may not be running.
        let _ = network::ensure_real(&real).and_then(|()| network::adopt(&real, &base));
        done.send(())
    });
    create()?;
    let _ = prepared.recv_timeout(ENGINE_TIMEOUT);
    Ok(())
}

/// Makes the nodes forget the containers that only the nodes of a deleted cluster had in their networks.
pub fn leave_networks(base: &Paths) {
    if let Err(error) = joined::release(base).and_then(|()| topology::network::tidy(base)) {
        super::warn(&format!(
            "containers of other networks keep their names: {}",
            error_chain(&error)
        ));
    }
}

impl<'a> Link<'a> {
    fn load(real: &'a RealEngine, words: &'a [OsString]) -> Result<Self> {
        let base = super::base()?;
        // An unreadable record must be noticed while the command can still be passed on.
        topology::network::containers(&base)?;
        Ok(Self {
            real,
            words,
            nodes: Node::all(&base)?,
            joined: JoinedNetworks::read(&base)?,
            base,
        })
    }

    fn answer(&self, command: &Command) -> Result<i32> {
        match command {
            Command::Exec(args) => match self.node(&args.words[0].to_string_lossy()) {
                Some(node) => {
                    network::adopt_for_registries(self, &args.words);
                    exec::run(node, args)
                }
                None => self.pass_on(),
            },
            Command::Cp(args) => {
                let in_node =
                    |place| copy::split(place).and_then(|(name, path)| Some((self.node(name)?, path)));
                match (in_node(&args.source), in_node(&args.destination)) {
                    (None, None) => self.pass_on(),
                    (Some((node, path)), _) if copy::split(&args.destination).is_none() => {
                        copy::from_node(node, path, args)
                    }
                    (_, Some((node, path))) if copy::split(&args.source).is_none() => {
                        copy::to_node(node, path, args)
                    }
                    _ => bail!("copying between containers is not supported"),
                }
            }
            Command::Inspect(args) => inspect::run(self, args, args.kind.as_deref()),
            Command::Network(Network::Inspect(args)) => inspect::run(self, args, Some("network")),
            Command::Ps(args) => list::containers(self, args),
            Command::Network(Network::Ls(args)) => list::networks(self, args),
            Command::Port { container, port } => match self.node(container) {
                Some(node) => print_ports(node, port.as_deref()),
                None => self.pass_on(),
            },
            Command::Start { containers } => self.for_each(containers, start),
            Command::Stop(args) => self.for_each(&args.containers, |node| stop(node, args.timeout)),
            Command::Restart(args) => self.for_each(&args.containers, |node| {
                stop(node, args.timeout).and_then(|()| start(node))
            }),
            Command::Rm(args) => self.for_each(&args.containers, |node| remove(&self.base, node, args.force)),
            Command::Network(Network::Connect {
                network: name,
                container,
                alias,
                ..
            }) => match self.node(container) {
                _ if self.is_kind(name) => network::connect(self, container, alias),
                Some(node) => joined::connect(self, name, node),
                None if self.is_joined(name) => follow::run_and_adopt(self),
                None => self.pass_on(),
            },
            Command::Network(Network::Disconnect {
                network: name,
                container,
                ..
            }) => match self.node(container) {
                _ if self.is_kind(name) => network::disconnect(self, container),
                Some(node) => joined::disconnect(self, name, node),
                None if self.is_joined(name) => follow::run_and_adopt(self),
                None => self.pass_on(),
            },
        }
    }

    /// Finds a node. It hides a real container of the same name, which still answers to its ID.
    fn node(&self, name: &str) -> Option<&Node> {
        self.nodes.iter().find(|node| node.is_named(name))
    }

    /// Whether this is the name or an ID of the network `kind`. The engine has an ID of its own for it.
    fn is_kind(&self, name: &str) -> bool {
        let is_id = name.len() >= SHORT_ID_LENGTH && name.bytes().all(|byte| byte.is_ascii_hexdigit());
        network::is_named(name) || is_id && network::real_id(self.real).is_some_and(|id| id.starts_with(name))
    }

    /// Whether a node is in this network of the real engine.
    fn is_joined(&self, network: &str) -> bool {
        self.joined.networks(self.real).contains(&network)
    }

    fn pass_on(&self) -> Result<i32> {
        self.real.pass_on(self.words)
    }

    /// Acts on the nodes among `names`, and runs the command for the other names with the real program. As in
    /// Docker, a failure does not stop the others.
    fn for_each(&self, names: &[String], act: impl Fn(&Node) -> Result<()>) -> Result<i32> {
        let (own, others): (Vec<_>, Vec<_>) = names.iter().partition(|name| self.node(name).is_some());
        if self.nodes.is_empty() {
            return self.pass_on();
        }
        let mut code = 0;
        for name in &own {
            match self.node(name).map_or(Ok(()), &act) {
                Ok(()) => say!("{name}"),
                Err(error) => {
                    eprintln!("Error: {}", error_chain(&error));
                    code = 1;
                }
            }
        }
        if others.is_empty() {
            return Ok(code);
        }
        let is_other = |word: &&OsString| !own.iter().any(|name| **word == ***name);
        let words = Vec::from_iter(self.words.iter().filter(is_other));
        if args::may_start_containers(self.words) {
            follow::refresh_before_start(self);
        }
        let real_code = self.real.run(&words)?;
        follow::adopt_after(self, real_code);
        Ok(real_code.max(code))
    }
}

fn print_ports(node: &Node, wanted: Option<&str>) -> Result<i32> {
    let ports = node.ports();
    let Some(wanted) = wanted else {
        for (port, addresses) in &ports {
            addresses.iter().for_each(|address| say!("{port} -> {address}"));
        }
        return Ok(0);
    };
    let addresses = ports.get(wanted).or(ports.get(&format!("{wanted}/tcp")));
    let addresses =
        addresses.with_context(|| format!("no public port '{wanted}' published for {}", node.name))?;
    addresses.iter().for_each(|address| say!("{address}"));
    Ok(0)
}

/// Deletes the cluster of its only node.
fn remove(base: &Paths, node: &Node, is_forced: bool) -> Result<()> {
    let locked = Cluster::new(base, &node.cluster.name)?.lock()?;
    let nodes = locked.cluster.nodes()?;
    ensure!(
        nodes.len() <= 1,
        "cannot remove container {:?}: it is one of several nodes; delete them all with `kind delete cluster --name {}`",
        node.name,
        node.cluster.name
    );
    ensure!(
        is_forced || !node.is_running,
        "cannot remove container {:?}: it is running; stop it first, or give --force",
        node.name
    );
    // Another command may have deleted the cluster while this one waited for the lock.
    if nodes.contains(&node.name) {
        super::purge(base, &locked)?;
    }
    Ok(())
}

fn stop(node: &Node, timeout: Option<u64>) -> Result<()> {
    if !node.is_running {
        return Ok(());
    }
    let mut stop = node.cluster.skiff();
    stop.args(["node", "stop", "--yes", &node.number.to_string()]);
    cluster::run(stop.arg(format!("--timeout={}", timeout.unwrap_or(10))))
}

/// Starts a node. If its whole cluster is down, as after a reboot, that starts with all its nodes.
fn start(node: &Node) -> Result<()> {
    let mut start = node.cluster.skiff();
    if topology::is_running(&node.cluster.paths) {
        start.args(["node", "start", &node.number.to_string()])
    } else {
        start.arg("up")
    };
    cluster::run(&mut start)
}
