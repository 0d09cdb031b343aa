//! The switch's process. It keeps no state of its own: a successor takes the namespaces over from the nodes'
//! processes.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    fs::{self, File},
    net::{IpAddr, Ipv4Addr, SocketAddr},
    os::{
        fd::{AsFd as _, AsRawFd as _},
        unix::fs::MetadataExt as _,
    },
    path::PathBuf,
    sync::{Arc, OnceLock},
    time::Duration,
};

use anyhow::{Context as _, Result};
use ipnet::Ipv4Net;
use nix::{
    sched::{CloneFlags, setns, unshare},
    unistd::geteuid,
};
use skiff_netns_proxy::{
    Handover,
    netns::Namespace,
    succession::{self, Phase, Task, sockets},
};
use skiff_pod::supervisors;
use skiff_pod_network::{DualRange, EgressMode, MachineAccess, aliases::AliasedNode, lan::Lan};
use skiff_support::chain;
use skiff_traffic::{DataPath, IngressConfig, RegistryConfig, ResolvConf};
use tokio::{io::AsyncWriteExt as _, net::UnixListener, sync::watch};
use tracing::{info, warn};

use super::{
    Aliases, Answer, Directory, Report, Topology, address, api, forwarder::Routes, ports::Publisher,
    resolvers::Resolvers,
};
use crate::{
    Stage, descriptors, enter, fatal,
    restart::{Predecessor, RestartConfig, Runtimes, Signals},
};

/// How often `resolv.conf` is read. Programs replace the file or a link on the way to it, which no single
/// inotify watch covers.
const RESOLVER_POLL: Duration = Duration::from_secs(2);

/// Settings of the switch.
#[derive(Debug)]
pub struct SwitchConfig {
    /// Directory for the router's files.
    pub dir: PathBuf,
    /// The Unix socket to listen on.
    pub socket: PathBuf,
    /// Credentials that may watch Services and Ingresses, and write events. The file need not exist yet.
    pub kubeconfig: PathBuf,
    /// The kubeconfig's context for this cluster. The user may have made another one current.
    pub context: String,
    /// The nodes' /24.
    pub range: Ipv4Net,
    /// The cluster's /24 in the network `kind`, if it is in that network.
    pub subnet: Option<Ipv4Net>,
    /// The cluster's IPv4 pod range.
    pub cluster_cidr: Ipv4Net,
    /// The cluster's IPv4 Service range.
    pub service_cidr: Ipv4Net,
    /// The way in which nodes reach external networks; `None`: sockets, or else pasta.
    pub egress: Option<EgressMode>,
    /// The resolver file of the nodes.
    pub resolv_conf: ResolvConf,
    /// The port of every server.
    pub api_port: u16,
    /// The machine's addresses that lead to a server.
    pub api_addresses: Vec<SocketAddr>,
    /// The machine's address for Ingresses, and their ports there and on every node.
    pub ingress: IngressConfig,
    /// The machine's addresses for NodePorts; empty: all.
    pub node_port_addresses: Vec<IpAddr>,
    /// The machine's ports that always lead to a port of one node.
    pub mapped_ports: Vec<super::MappedPort>,
    /// The loopback address for load balancers.
    pub balancer_address: IpAddr,
    /// Whether unused ports of a node's loopback lead to the machine's.
    pub shares_loopback: bool,
    /// The TCP ports of the machine's loopback that pods reach.
    pub loopback_ports: Vec<u16>,
    /// The registries whose ports on the machine no Service gets.
    pub registries: RegistryConfig,
    /// The file in which the holders of the machine's ports outlast the switch.
    pub holders_file: PathBuf,
    /// The servers and agents that run already, as node number and PID.
    pub processes: Vec<(u8, u32)>,
    /// The agents' run directories, where pods may run without an agent.
    pub agent_dirs: Vec<PathBuf>,
    /// The settings of the handover to the next switch.
    pub restart: RestartConfig,
}

/// Returns the current topology and directory.
type Load<'a> = &'a dyn Fn() -> Result<(Topology, Directory)>;

/// Runs the switch in the calling process, which must have one thread, until a signal. `reached` gets
/// [`Stage::Running`] once the result of `load` is applied and the socket listens.
///
/// # Errors
/// Fails if a port of the API is taken, or if the kernel refuses the namespaces.
pub fn run(config: SwitchConfig, load: Load<'_>, reached: &dyn Fn(Stage) -> Result<()>) -> Result<()> {
    let networks = config.processes.iter();
    let inherited = networks
        .filter_map(|&(number, pid)| Some((number, foreign_namespace(pid, "net")?)))
        .collect();
    enter_namespaces(&config)?;
    descriptors::raise();
    fatal::exit_on_panic();
    // An error only means that another part of the process was first.
    let _ = skiff_socket::tls::ring_provider().install_default();
    let mut handover = Handover::default();
    let predecessor = Predecessor::find(&config.dir, &mut handover, reached)?;
    let runtimes = Runtimes::start(tokio::runtime::Builder::new_current_thread(), 1)
        .context("start the async runtime")?;
    let proxy = OnceLock::new();
    let ended = runtimes.control.block_on(async {
        let mut signals = Signals::new(config.restart)?;
        let mut switch = Switch::start(config, inherited).await?;
        switch.apply(load()?).await?;
        // The remaining namespaces belong to nodes that are being killed.
        switch.inherited.clear();
        let socket = &switch.config.socket;
        // If an old socket stays, binding fails.
        let _ = fs::remove_file(socket);
        let listener = UnixListener::bind(socket).with_context(|| format!("listen on {socket:?}"))?;
        let publisher = Publisher {
            config: Arc::clone(&switch.config),
            router: switch.lan.router(),
            machine: switch.lan.machine(),
            nodes: switch.nodes.subscribe(),
            directory: switch.directory.subscribe(),
            routes: switch.routes.clone(),
            errors: switch.port_errors.clone(),
        };
        let publishing = publisher.run(&proxy, handover, succession::loading("ports"));
        if let Some(predecessor) = predecessor {
            tokio::spawn(predecessor.replace());
        }
        let report_ready = async {
            succession::reached(Phase::Serving).await;
            reached(Stage::Running)
        };
        let retires = tokio::select! {
            Err(error) = report_ready => return Err(error),
            failed = publishing => match failed? {},
            failed = switch.serve(listener, load) => match failed? {},
            retires = signals.next() => retires,
        };
        Ok(retires.then_some((switch, signals)))
    });
    let (switch, signals) = match ended {
        Ok(Some(retiring)) => retiring,
        ended => return runtimes.end(ended.map(drop)),
    };
    let path = DataPath {
        network: switch.lan.network(),
        proxy: proxy.into_inner(),
        http: None,
    };
    let resign = || reached(Stage::Retired).map(|()| Vec::new());
    runtimes.retire(&path, &switch.config.dir, switch.config.restart, signals, resign)
}

/// Opens a namespace of a process, unless it is ours. A process that has exited, or is closed to this user,
/// has none to offer.
fn foreign_namespace(pid: u32, kind: &str) -> Option<File> {
    let own = fs::metadata(format!("/proc/self/ns/{kind}")).ok()?;
    let theirs = File::open(format!("/proc/{pid}/ns/{kind}")).ok()?;
    (theirs.metadata().ok()?.ino() != own.ino()).then_some(theirs)
}

/// Enters the predecessor's mount namespace, which has the router, or a new one. An ordinary user first
/// enters the nodes' user namespace, or a new one.
fn enter_namespaces(config: &SwitchConfig) -> Result<()> {
    if !geteuid().is_root() {
        let mut pods = Vec::new();
        for dir in &config.agent_dirs {
            pods.extend(supervisors::any_running(dir).context("look for running pods")?);
        }
        let mut pids = config
            .processes
            .iter()
            .map(|(_, pid)| *pid)
            .chain(pods)
            .chain(config.restart.predecessor);
        match pids.find_map(|pid| foreign_namespace(pid, "user")) {
            Some(user) => {
                setns(user, CloneFlags::CLONE_NEWUSER).context("enter the nodes' user namespace")?
            }
            None => enter::new_user_namespace()?,
        }
    }
    if let Some(mounts) = config
        .restart
        .predecessor
        .and_then(|pid| foreign_namespace(pid, "mnt"))
    {
        setns(mounts, CloneFlags::CLONE_NEWNS).context("enter the previous switch's mount namespace")?;
    } else {
        unshare(CloneFlags::CLONE_NEWNS).context("create a mount namespace")?;
        enter::detach_mounts()?;
    }
    nix::sys::prctl::set_dumpable(true).context("let the nodes open their namespaces")
}

/// A connected node, and the services on its loopback.
struct Link {
    namespace: Arc<Namespace>,
    loopback: Result<Vec<Task>>,
    resolvers: Resolvers,
    /// The nodes whose published addresses this node translates.
    aliased: Vec<AliasedNode>,
    /// The API's listener at the published address of a control plane.
    api: Option<Result<api::ApiListener>>,
}

struct Switch {
    config: Arc<SwitchConfig>,
    lan: Lan,
    /// The network namespaces of the previous switch.
    inherited: BTreeMap<u8, File>,
    links: BTreeMap<u8, Link>,
    /// The pairs of nodes that the router separates; `None` while it may have a predecessor's rules.
    blocked: Option<Vec<(Ipv4Addr, Ipv4Addr)>>,
    _api: Vec<Task>,
    servers: watch::Sender<Vec<api::Server>>,
    nodes: watch::Sender<Vec<Ipv4Addr>>,
    port_errors: watch::Sender<Vec<String>>,
    directory: watch::Sender<Directory>,
    /// `None` unless the cluster is in the network `kind`.
    routes: Option<Arc<Routes>>,
    router_resolvers: Resolvers,
}

impl Switch {
    async fn start(config: SwitchConfig, inherited: BTreeMap<u8, File>) -> Result<Self> {
        let only = |v4| DualRange { v4, v6: None };
        let directory = watch::Sender::default();
        let routes = config.subnet.map(|published| {
            Arc::new(Routes {
                aliases: Aliases {
                    published,
                    real: config.range,
                },
                directory: directory.subscribe(),
                balancers: watch::Sender::default(),
                name_servers: watch::Sender::default(),
            })
        });
        let lan = Lan::start(skiff_pod_network::Config {
            dir: config.dir.clone(),
            cluster_cidr: only(config.cluster_cidr),
            pod_cidr: only(config.range),
            service_cidr: only(config.service_cidr),
            rootless: true,
            egress: config.egress,
            machine: MachineAccess {
                loopback_ports: config.loopback_ports.clone(),
                forwarder: routes.clone().map(|routes| routes as _),
                ..MachineAccess::default()
            },
        })
        .await?;
        let servers = watch::Sender::default();
        let mut api = Vec::new();
        for &address in &config.api_addresses {
            let listener = sockets::tcp_listener(&lan.machine(), address).await;
            let listener = listener.with_context(|| format!("listen on {address}"))?;
            api.push(Task::serve(api::serve(
                listener,
                lan.router(),
                servers.subscribe(),
            )));
        }
        Ok(Self {
            blocked: config.restart.predecessor.is_none().then(Vec::new),
            _api: api,
            config: Arc::new(config),
            router_resolvers: Resolvers::new(lan.router(), lan.machine()),
            directory,
            routes,
            lan,
            inherited,
            links: BTreeMap::new(),
            servers,
            nodes: watch::Sender::default(),
            port_errors: watch::Sender::default(),
        })
    }

    /// Answers one client at a time. No client can stall the switch: nothing is read, and the answer fits
    /// into the socket's buffer.
    #[tracing::instrument(name = "switch", skip_all)]
    async fn serve(&mut self, listener: UnixListener, load: Load<'_>) -> Result<Infallible> {
        let mut polls = tokio::time::interval(RESOLVER_POLL);
        polls.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            let (mut stream, _) = tokio::select! {
                accepted = listener.accept() => accepted.context("accept a command")?,
                _ = polls.tick() => {
                    self.follow_resolvers().await;
                    continue;
                }
            };
            if stream
                .peer_cred()
                .is_ok_and(|peer| peer.uid() == geteuid().as_raw())
            {
                let applied = async { self.apply(load()?).await }.await;
                let answer: Answer = applied
                    .and_then(|()| self.report())
                    .map_err(|error| chain(&*error));
                // A client that has gone needs no answer.
                let _ = stream.write_all(&serde_json::to_vec(&answer)?).await;
            }
        }
    }

    async fn follow_resolvers(&mut self) {
        let wanted = Resolvers::wanted(&self.config.resolv_conf);
        for link in self.links.values_mut() {
            link.resolvers.follow(&wanted).await;
        }
        if let Some(routes) = &self.routes {
            match self.router_resolvers.redirect(&wanted).await {
                Ok(redirects) => {
                    routes.name_servers.send_replace(redirects);
                }
                Err(error) => warn!(
                    error = chain(&*error),
                    "cannot serve the names of the network kind"
                ),
            }
        }
    }

    async fn apply(&mut self, (topology, directory): (Topology, Directory)) -> Result<()> {
        let range = self.config.range;
        let port = self.config.api_port;
        let address = |number| address(range, number);
        // Partitions are applied first, so that a restart of the switch does not heal one for a moment.
        let blocked: Vec<_> = topology
            .separated()
            .map(|(from, to)| (address(from), address(to)))
            .collect();
        if Some(&blocked) != self.blocked.as_ref() {
            self.lan.block(&blocked).await?;
            self.blocked = Some(blocked);
        }
        for &number in topology.hosts.keys() {
            if !self.links.contains_key(&number) {
                let existing = self.inherited.remove(&number);
                let link = self.connect(address(number), existing).await?;
                self.links.insert(number, link);
                info!(number, "node connected");
            }
        }
        let servers = topology.serving_servers().into_iter().map(|number| api::Server {
            address: (address(number), port).into(),
            node: Arc::clone(&self.links[&number].namespace),
        });
        self.servers.send_replace(servers.collect());
        self.nodes
            .send_replace(topology.serving().into_iter().map(address).collect());
        while let Some(&number) = self
            .links
            .keys()
            .find(|number| !topology.hosts.contains_key(number))
        {
            self.lan.disconnect(address(number)).await?;
            self.links.remove(&number);
            info!(number, "node disconnected");
        }
        self.apply_directory(directory).await
    }

    /// Gives the nodes of a kind cluster the names and addresses of its network, and publishes its servers.
    async fn apply_directory(&mut self, directory: Directory) -> Result<()> {
        let Some(aliases) = self.routes.as_ref().map(|routes| routes.aliases) else {
            return Ok(());
        };
        let records = directory.records(aliases);
        let aliased = directory.aliased_nodes(aliases, self.config.api_port);
        self.router_resolvers.set_records(&records);
        for (&number, link) in &mut self.links {
            let real = address(aliases.real, number);
            link.resolvers.set_records(&records);
            if link.aliased != aliased {
                self.lan
                    .set_aliases(&link.namespace, real, aliased.clone())
                    .await?;
                link.aliased.clone_from(&aliased);
            }
            let is_server = directory.own.get(&number).is_some_and(|node| node.is_server);
            if is_server && !matches!(link.api, Some(Ok(_))) {
                let server = api::Server {
                    address: (real, self.config.api_port).into(),
                    node: Arc::clone(&link.namespace),
                };
                link.api = Some(api::publish(&self.lan, address(aliases.published, number), server).await);
            }
        }
        self.directory
            .send_if_modified(|known| std::mem::replace(known, directory) != *known);
        self.follow_resolvers().await;
        Ok(())
    }

    async fn connect(&self, address: Ipv4Addr, existing: Option<File>) -> Result<Link> {
        let is_inherited = existing.is_some();
        let namespace = self.lan.connect(address, existing.map(Into::into)).await?;
        // The machine's API ports are not shared, because a node would get around a partition through them.
        let own_ports = self
            .config
            .api_addresses
            .iter()
            .map(SocketAddr::port)
            .chain([self.config.api_port])
            .collect();
        let mut loopback = Ok(Vec::new());
        if self.config.shares_loopback {
            loopback = self.lan.share_loopback(&namespace, own_ports).await;
        } else if is_inherited {
            self.lan.unshare_loopback(&namespace).await?;
        }
        let mut resolvers = Resolvers::new(Arc::clone(&namespace), self.lan.machine());
        resolvers
            .follow(&Resolvers::wanted(&self.config.resolv_conf))
            .await;
        Ok(Link {
            namespace,
            loopback: loopback
                .context("nodes cannot reach this machine's loopback (`skiff check` has the remedy)"),
            resolvers,
            aliased: Vec::new(),
            api: None,
        })
    }

    fn report(&self) -> Result<Report> {
        let mut namespaces = BTreeMap::new();
        let mut warnings = self.port_errors.borrow().clone();
        warnings.extend(self.directory.borrow().faults.clone());
        for (number, link) in &self.links {
            let descriptor = link.namespace.as_fd().as_raw_fd();
            namespaces.insert(*number, (descriptor, link.namespace.id()?));
            let api = link.api.as_ref().and_then(|api| api.as_ref().err());
            let errors = [link.loopback.as_ref().err(), link.resolvers.error.as_ref(), api];
            warnings.extend(errors.into_iter().flatten().map(|error| chain(&**error)));
        }
        warnings.sort();
        warnings.dedup();
        Ok(Report { namespaces, warnings })
    }
}
