//! The switch's process. It keeps no state of its own: a successor takes the namespaces over from the nodes' processes.

use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    fs::{self, File},
    net::{IpAddr, Ipv4Addr, SocketAddr},
    os::{
        fd::{AsFd as _, AsRawFd as _},
        unix::fs::MetadataExt as _,
    },
    path::PathBuf,
    sync::Arc,
};

use anyhow::{Context as _, Result};
use ipnet::Ipv4Net;
use nix::{
    sched::{CloneFlags, setns, unshare},
    unistd::geteuid,
};
use skiff_error_chain::chain;
use skiff_netns_proxy::{
    dns::{self, Dns},
    netns::Namespace,
};
use skiff_pod::supervisors;
use skiff_pod_network::{DualRange, EgressMode, lan::Lan};
use skiff_traffic::IngressConfig;
use tokio::{
    io::AsyncWriteExt as _,
    net::{TcpListener, UnixListener},
    sync::watch,
};
use tokio_util::task::AbortOnDropHandle;
use tracing::info;

use super::{Answer, Report, Topology, address, api, ports::Publisher};
use crate::{descriptors, enter, fatal};

const RESOLV_CONF: &str = "/etc/resolv.conf";
/// An address at which no machine is expected to have a name server.
const SPARE_LOOPBACK: Ipv4Addr = Ipv4Addr::new(127, 243, 0, 53);

/// Settings of the switch.
#[derive(Debug)]
pub struct SwitchConfig {
    /// Directory for the router's files.
    pub dir: PathBuf,
    /// The Unix socket to listen on.
    pub socket: PathBuf,
    /// Credentials that may watch Services and Ingresses. The file need not exist yet.
    pub kubeconfig: PathBuf,
    /// The nodes' /24.
    pub range: Ipv4Net,
    /// The cluster's IPv4 pod range.
    pub cluster_cidr: Ipv4Net,
    /// The cluster's IPv4 Service range.
    pub service_cidr: Ipv4Net,
    /// How nodes reach external networks; `None`: sockets, or else pasta.
    pub egress: Option<EgressMode>,
    /// The port of every server.
    pub api_port: u16,
    /// The machine's addresses that lead to a server.
    pub api_addresses: Vec<SocketAddr>,
    /// The machine's address for Ingresses, and their ports there and on every node.
    pub ingress: IngressConfig,
    /// The machine's addresses for NodePorts; empty: all.
    pub node_port_addresses: Vec<IpAddr>,
    /// The servers and agents that run already, as node number and PID.
    pub processes: Vec<(u8, u32)>,
    /// The agents' run directories, where pods may run without an agent.
    pub agent_dirs: Vec<PathBuf>,
}

/// Runs the switch in the calling process, which must have one thread, until it is killed. `load` returns the current topology.
/// `ready` is called once that is applied and the socket listens.
///
/// # Errors
/// A port of the API is taken, or the kernel refuses the namespaces.
pub fn run(
    config: SwitchConfig,
    load: &dyn Fn() -> Result<Topology>,
    ready: &dyn Fn() -> Result<()>,
) -> Result<Infallible> {
    let networks = config.processes.iter();
    let inherited = networks
        .filter_map(|&(number, pid)| Some((number, foreign_namespace(pid, "net")?)))
        .collect();
    enter_namespaces(&config)?;
    descriptors::raise();
    fatal::exit_on_panic();
    let _ = rustls::crypto::ring::default_provider().install_default();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.context("start the async runtime")?.block_on(async {
        let mut switch = Switch::start(config, inherited).await?;
        switch.apply(&load()?).await?;
        // The rest belong to nodes that are being killed.
        switch.inherited.clear();
        let socket = &switch.config.socket;
        let _ = fs::remove_file(socket);
        let listener = UnixListener::bind(socket).with_context(|| format!("listen on {socket:?}"))?;
        ready()?;
        let publisher = Publisher {
            config: Arc::clone(&switch.config),
            router: switch.lan.router(),
            machine: switch.lan.machine(),
            nodes: switch.nodes.subscribe(),
            errors: switch.port_errors.clone(),
        };
        tokio::select! {
            failed = publisher.run() => failed,
            failed = switch.serve(listener, load) => failed,
        }
    })
}

/// Opens a namespace of a process, unless it is ours.
fn foreign_namespace(pid: u32, kind: &str) -> Option<File> {
    let own = fs::metadata(format!("/proc/self/ns/{kind}")).ok()?;
    let theirs = File::open(format!("/proc/{pid}/ns/{kind}")).ok()?;
    (theirs.metadata().ok()?.ino() != own.ino()).then_some(theirs)
}

/// Enters a new mount namespace, and for an ordinary user the nodes' user namespace or a new one.
fn enter_namespaces(config: &SwitchConfig) -> Result<()> {
    if !geteuid().is_root() {
        let pods = config
            .agent_dirs
            .iter()
            .filter_map(|dir| supervisors::any_running(dir));
        let mut pids = config.processes.iter().map(|(_, pid)| *pid).chain(pods);
        match pids.find_map(|pid| foreign_namespace(pid, "user")) {
            Some(user) => {
                setns(user, CloneFlags::CLONE_NEWUSER).context("enter the nodes' user namespace")?
            }
            None => enter::new_user_namespace()?,
        }
    }
    unshare(CloneFlags::CLONE_NEWNS).context("create a mount namespace")?;
    enter::detach_mounts()?;
    nix::sys::prctl::set_dumpable(true).context("let the nodes open their namespaces")
}

/// A connected node, and the services on its loopback.
struct Link {
    namespace: Arc<Namespace>,
    loopback: Result<AbortOnDropHandle<()>>,
    resolvers: Result<Option<Dns>>,
}

struct Switch {
    config: Arc<SwitchConfig>,
    lan: Lan,
    /// The network namespaces of the previous switch.
    inherited: BTreeMap<u8, File>,
    links: BTreeMap<u8, Link>,
    blocked: Vec<(Ipv4Addr, Ipv4Addr)>,
    servers: watch::Sender<Vec<api::Server>>,
    nodes: watch::Sender<Vec<Ipv4Addr>>,
    port_errors: watch::Sender<Vec<String>>,
}

impl Switch {
    async fn start(config: SwitchConfig, inherited: BTreeMap<u8, File>) -> Result<Self> {
        let only = |v4| DualRange { v4, v6: None };
        let lan = Lan::start(skiff_pod_network::Config {
            dir: config.dir.clone(),
            cluster_cidr: only(config.cluster_cidr),
            pod_cidr: only(config.range),
            service_cidr: only(config.service_cidr),
            rootless: true,
            egress: config.egress,
        })
        .await?;
        let servers = watch::Sender::default();
        for &address in &config.api_addresses {
            let listener = lan
                .machine()
                .tcp_listener(address)
                .await
                .and_then(TcpListener::from_std);
            let listener = listener.with_context(|| format!("listen on {address}"))?;
            tokio::spawn(api::serve(listener, lan.router(), servers.subscribe()));
        }
        Ok(Self {
            config: Arc::new(config),
            lan,
            inherited,
            links: BTreeMap::new(),
            blocked: Vec::new(),
            servers,
            nodes: watch::Sender::default(),
            port_errors: watch::Sender::default(),
        })
    }

    /// Answers one client at a time. None can stall it: nothing is read, and the answer fits into the socket's buffer.
    async fn serve(
        &mut self,
        listener: UnixListener,
        load: &dyn Fn() -> Result<Topology>,
    ) -> Result<Infallible> {
        loop {
            let (mut stream, _) = listener.accept().await.context("accept a command")?;
            if stream
                .peer_cred()
                .is_ok_and(|peer| peer.uid() == geteuid().as_raw())
            {
                let applied = async { self.apply(&load()?).await }.await;
                let answer: Answer = applied
                    .and_then(|()| self.report())
                    .map_err(|error| chain(&*error));
                let _ = stream.write_all(&serde_json::to_vec(&answer)?).await;
            }
        }
    }

    async fn apply(&mut self, topology: &Topology) -> Result<()> {
        let (range, port) = (self.config.range, self.config.api_port);
        let address = |number| address(range, number);
        // First, so that a restart of the switch does not heal a partition for a moment.
        let blocked: Vec<_> = topology
            .separated()
            .map(|(from, to)| (address(from), address(to)))
            .collect();
        if blocked != self.blocked {
            self.lan.block(&blocked).await?;
            self.blocked = blocked;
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
        Ok(())
    }

    async fn connect(&self, address: Ipv4Addr, existing: Option<File>) -> Result<Link> {
        let namespace = self.lan.connect(address, existing.map(Into::into)).await?;
        // Through these ports of the machine, a node would get around a partition.
        let own_ports = self
            .config
            .api_addresses
            .iter()
            .map(SocketAddr::port)
            .chain([self.config.api_port])
            .collect();
        let loopback = self.lan.share_loopback(&namespace, own_ports).await;
        let resolvers = self.start_resolvers(&namespace).await;
        Ok(Link {
            namespace,
            loopback: loopback
                .context("nodes cannot reach this machine's loopback, which needs nft_socket and nft_tproxy"),
            resolvers: resolvers.context("nodes cannot reach the name server on this machine's loopback"),
        })
    }

    /// Answers at the loopback addresses in `resolv.conf`, such as 127.0.0.53, so that the machine's file works in a node.
    async fn start_resolvers(&self, node: &Arc<Namespace>) -> Result<Option<Dns>> {
        let servers = dns::name_servers(RESOLV_CONF.as_ref()).into_iter();
        let local: BTreeSet<_> = servers.filter(|server| server.ip().is_loopback()).collect();
        if local.is_empty() {
            return Ok(None);
        }
        let config = dns::Config {
            // It has no records of its own.
            domain: "skiff.invalid".into(),
            // Not one of `local`: a server never forwards to its first address.
            listen: (SPARE_LOOPBACK, 53).into(),
            node: Arc::clone(node),
            upstream: self.lan.machine(),
            resolv_conf: RESOLV_CONF.into(),
        };
        let dns = Dns::start(config).await?;
        for address in local {
            dns.listen_also(node, address).await?;
        }
        Ok(Some(dns))
    }

    fn report(&self) -> Result<Report> {
        let mut namespaces = BTreeMap::new();
        let mut warnings = self.port_errors.borrow().clone();
        for (number, link) in &self.links {
            namespaces.insert(
                *number,
                (link.namespace.as_fd().as_raw_fd(), link.namespace.id()?),
            );
            let errors = [link.loopback.as_ref().err(), link.resolvers.as_ref().err()];
            warnings.extend(errors.into_iter().flatten().map(|error| chain(&**error)));
        }
        warnings.sort();
        warnings.dedup();
        Ok(Report { namespaces, warnings })
    }
}
