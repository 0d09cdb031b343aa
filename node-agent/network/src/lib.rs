//! Pod network of one node: the node namespace, routed veth pairs, addresses, egress.
//!
//! Every pod has one veth pair into the node namespace, a /32 and the gateway 169.254.1.1; with dual stack a
//! /128 and the gateway fe80::1 beside them. Outbound traffic is intercepted by a transparent-proxy rule and
//! sent on from host sockets (rootless), or masqueraded by the kernel (root).

//!
//! The main path starts in `lib.rs`: [`PodNetwork::start`] creates or finds the node namespace (`node`), and
//! [`PodNetwork::attach`] connects a pod (`pod`, with an address from `address`). `egress` forwards traffic
//! that leaves the cluster, `tunnel` traffic to other nodes. `hold` keeps a pod's connect(2) waiting until
//! its real destination has accepted, and `kept_clients` lets the proxy dial pods with their clients'
//! addresses.

mod added_ranges;
mod address;
mod address_changes;
pub mod aliases;
mod announce;
mod egress;
mod features;
mod hold;
mod kept_clients;
pub mod lan;
mod link;
pub mod local_addresses;
mod log;
mod netlink;
mod nftables;
mod node;
mod origin;
mod peer_network;
mod pod;
pub mod policy;
mod policy_file;
mod redirect;
mod restart;
mod routes;
mod stand_in;
mod syn;
mod translate;
mod tunnel;
pub mod virtual_ip;

use std::{
    collections::{BTreeSet, HashMap},
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    ops::RangeInclusive,
    os::fd::OwnedFd,
    path::PathBuf,
    sync::Arc,
};

use added_ranges::AddedRanges;
use address::Addresses;
use egress::Egress;
use hold::{HoldSockets, SynResponder};
use ipnet::{IpNet, Ipv6Net};
use kept_clients::PodRoutes;
use nftables::Family;
use parking_lot::RwLock;
use policy_file::RulesFile;
use skiff_netns_proxy::{
    Dialer, Predialer, Protocol,
    exposition::Exposition,
    netns::{Namespace, SharedThread},
    source,
    succession::{self, Phase},
};
use skiff_support::absence::if_present;
use tokio::sync::watch;
use tracing::warn;

pub use address::{DualRange, PodAddress};
pub use address_changes::AddressChanges;
pub use egress::{
    HostForward, MachineAccess, MachineRoute, Mode as EgressMode, OFFLINE_ADDRESS,
    Obstacle as EgressObstacle, Status as EgressStatus,
};
pub use features::NetworkFeature;
pub use hold::HostAddresses;
pub use node::mount_point;
pub use peer_network::public_key;
pub use pod::OwnSysctls;
pub use redirect::Redirect;
pub use routes::{HostNetwork, HostRoutes};
pub use stand_in::stand_in_files;
pub use translate::Translation;
pub use tunnel::{CarryUntil, Kind as TunnelKind, Peer};

/// Every pod's gateway.
pub const GATEWAY: Ipv4Addr = Ipv4Addr::new(169, 254, 1, 1);
/// The kernel's default range of source ports, which pods use and the node namespace does not. A socket of
/// the proxy that has a pod's address therefore collides with none of that pod's direct connections.
const POD_PORTS: RangeInclusive<u16> = 32768..=60999;
/// Every pod's IPv6 gateway, which each link has separately.
const GATEWAY_V6: Ipv6Addr = Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 1);
/// Link-local addresses, which are never routed.
const LINK_LOCAL: Ipv6Net = Ipv6Net::new_assert(Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 0), 10);

/// Returns the counts of connections and SYNs that were not served.
pub fn metrics() -> Exposition {
    let mut metrics = egress::metrics();
    metrics.append(syn::metrics());
    metrics
}

/// Pod network settings.
#[derive(Clone, Debug)]
pub struct Config {
    /// Directory for the state of addresses in use (survives the agent; `<run dir>/network`). The node
    /// namespace is kept here as a bind mount, so that a new agent finds it.
    pub dir: PathBuf,
    /// All pods of the cluster.
    pub cluster_cidr: DualRange,
    /// This node's pods. Of as many families as `cluster_cidr`.
    pub pod_cidr: DualRange,
    /// Service addresses, of the same families; local in the node namespace.
    pub service_cidr: DualRange,
    /// Inside a user namespace, or root.
    pub rootless: bool,
    /// The egress mode; `None` selects the best available.
    pub egress: Option<EgressMode>,
    /// The parts of the machine's loopback that pods reach. If there are any, `egress: None` prefers sockets.
    pub machine: MachineAccess,
}

impl Config {
    fn ranges(&self) -> [DualRange; 3] {
        [self.cluster_cidr, self.pod_cidr, self.service_cidr]
    }

    /// An address of the cluster's pods or services.
    fn is_inside(&self, address: IpAddr) -> bool {
        self.ranges().iter().any(|range| range.contains(address))
    }

    fn families(&self) -> &'static [Family] {
        match self.pod_cidr.v6 {
            None => &[Family::V4],
            Some(_) => &[Family::V4, Family::V6],
        }
    }
}

/// A failed network operation.
#[derive(Debug, thiserror::Error)]
#[error("pod network: {operation}")]
pub struct Error {
    /// The operation, with its object.
    pub operation: String,
    /// The cause.
    #[source]
    pub source: io::Error,
}

impl Error {
    fn new(operation: impl Into<String>, source: io::Error) -> Self {
        Self {
            operation: operation.into(),
            source,
        }
    }

    /// Returns a constructor for `map_err`.
    fn during(operation: &str) -> impl Fn(io::Error) -> Self + Copy {
        move |source| Self::new(operation, source)
    }
}

/// Runs `work` on the thread of a namespace.
async fn run_in<T: Send + 'static>(
    namespace: &Namespace,
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    let failed = |source| Error::new(format!("enter the namespace {}", namespace.name()), source);
    namespace.run(work).await.map_err(failed)?
}

/// A pod that is connected to the node namespace.
struct AttachedPod {
    namespace: Arc<Namespace>,
    routes: PodRoutes,
    /// The redirects in the pod's namespace; `None` if it may have those of an earlier agent.
    redirects: tokio::sync::Mutex<Option<Vec<Redirect>>>,
}

/// The node's pods, by their IPv4 addresses.
type Pods = Arc<RwLock<HashMap<Ipv4Addr, Arc<AttachedPod>>>>;

/// The pod network of this node. Needs a running tokio runtime.
pub struct PodNetwork {
    config: Config,
    added: AddedRanges,
    node: Arc<Namespace>,
    host: Arc<Namespace>,
    node_address: PodAddress,
    /// The thread that creates sockets in pods.
    dialers: SharedThread,
    /// Connects pods; a thread of its own, so that no new connection waits for the kernel's routing lock.
    builders: SharedThread,
    /// Held while a pod is connected or disconnected.
    addresses: tokio::sync::Mutex<Addresses>,
    pods: Pods,
    stand_in: stand_in::StandIn,
    neighbours: origin::HostNeighbours,
    /// Is notified when a pod has been attached or detached.
    pods_changed: tokio::sync::Notify,
    egress: tokio::sync::Mutex<Option<Egress>>,
    egress_status: watch::Receiver<EgressStatus>,
    peer_network: peer_network::PeerNetwork,
    /// The policy rules, shared with the relays of outbound connections.
    rules: policy::Shared,
    /// Is notified when `rules` have been replaced.
    rules_changed: tokio::sync::Notify,
    rules_file: RulesFile,
    policy_tables: Arc<policy::Tables>,
    translation: Option<Arc<Translation>>,
    /// Whether the kernel has the rules of `kept_clients`.
    keeps_clients: bool,
    /// `None` if the kernel cannot hold SYNs.
    hold: Option<SynResponder>,
    proxy: watch::Sender<Option<Predialer>>,
}

impl PodNetwork {
    /// Builds the network, or takes over what an earlier agent left (same addresses, same node namespace).
    ///
    /// # Errors
    /// `InvalidInput` for a pod range without room for a pod; `PermissionDenied` when the calling process is
    /// not root in its user namespace; the request that the kernel refused.
    pub async fn start(config: Config) -> Result<Arc<Self>, Error> {
        if config.pod_cidr.v4.prefix_len() > 30 {
            let text = format!("pod range {} has no room for pods", config.pod_cidr);
            return Err(Error::new(
                "start",
                io::Error::new(io::ErrorKind::InvalidInput, text),
            ));
        }
        std::fs::create_dir_all(&config.dir).map_err(Error::during("create the network's directory"))?;
        let in_use = node::is_kept(&config.dir).map_err(Error::during("find the node namespace"))?;
        let addresses = Addresses::load(&config.dir.join(ADDRESSES), config.pod_cidr.v4, in_use)
            .map_err(Error::during("read the addresses in use"))?;
        let node_address = config.pod_cidr.pair(config.pod_cidr.node());
        let host =
            Namespace::current("host").map_err(Error::during("start a thread in the host namespace"))?;
        let node = node::find_or_create("node", &mount_point(&config.dir))
            .map_err(Error::during("create the node namespace"))?;
        let for_node = config.clone();
        run_in(&node, move || node::set_up(&for_node, node_address)).await?;
        let attached = addresses
            .pods()
            .flat_map(|(_, pod)| config.pod_cidr.pair(pod).all());
        let (rules_file, kept) = RulesFile::load(&config.dir, attached);
        let rules = policy::Shared::new(RwLock::new(Arc::new(kept)));
        let policy_tables = Arc::new(policy::Tables::new(Arc::clone(&node), config.clone()));
        let sockets = HoldSockets::open(&node, config.families()).await.inspect_err(|error| {
            warn!(
                error = error as &dyn std::error::Error,
                "cannot hold SYNs: pods' connections are accepted before their destinations have accepted them"
            );
        });
        let groups = sockets.as_ref().ok().map(|sockets| sockets.groups);
        let added = AddedRanges::load(&config.dir)?;
        let proxy = watch::Sender::new(None);
        let egress = Egress::start(&config, &added, &node, &host, &rules, groups, proxy.subscribe()).await?;
        let hold = sockets
            .ok()
            .map(|sockets| SynResponder::start(sockets, &config, &added, &egress, proxy.subscribe()));
        let pods = Pods::default();
        let ranges = [config.pod_cidr.v4, config.cluster_cidr.v4];
        let started = Translation::start(&node, ranges, &added, &rules, Arc::clone(&pods));
        let translation = match started.await {
            Ok(translation) => Some(Arc::new(translation)),
            Err(refused) => {
                // The kernel lacks some part of nftables, which only costs speed.
                warn!(
                    error = &refused as &dyn std::error::Error,
                    "kernel Service forwarding is unavailable; using the userspace proxy"
                );
                None
            }
        };
        let families = config.families();
        let kept_clients = run_in(&node, || kept_clients::set_up(families)).await;
        if let Err(error) = &kept_clients {
            warn!(
                error = skiff_support::chain(error),
                "behind the Service proxy, pods see the node's address instead of their clients'"
            );
        }
        let start_thread =
            |name| SharedThread::start(name, &node).map_err(Error::during("start a thread for pods"));
        let dialers = start_thread("pods")?;
        let builders = start_thread("attach")?;
        let is_world_routed = egress.status.borrow().mode != EgressMode::Sockets;
        let neighbours = run_in(&host, origin::HostNeighbours::open).await?;
        let network = Self {
            added,
            node,
            host,
            node_address,
            dialers,
            builders,
            addresses: tokio::sync::Mutex::new(addresses),
            pods,
            stand_in: stand_in::StandIn::default(),
            neighbours,
            pods_changed: tokio::sync::Notify::new(),
            egress_status: egress.status.clone(),
            peer_network: peer_network::PeerNetwork::new(is_world_routed),
            egress: tokio::sync::Mutex::new(Some(egress)),
            rules,
            rules_changed: tokio::sync::Notify::new(),
            rules_file,
            policy_tables,
            translation,
            keeps_clients: kept_clients.is_ok(),
            hold,
            proxy,
            config,
        };
        network.restore_ranges().await?;
        let kept = Arc::clone(&network.rules.read());
        if !kept.is_empty() {
            // The node namespace may be a new one.
            network.enforce(&kept).await?;
        }
        Ok(Arc::new(network))
    }

    /// The node namespace.
    pub fn node(&self) -> Arc<Namespace> {
        Arc::clone(&self.node)
    }

    /// The host namespace.
    pub fn host(&self) -> Arc<Namespace> {
        Arc::clone(&self.host)
    }

    /// Returns the kernel's Service translation; `None` if the kernel does not support it.
    pub fn translation(&self) -> Option<Arc<Translation>> {
        self.translation.clone()
    }

    /// Names the proxy that dials backends for pods' held SYNs. Until this is called, SYNs to service
    /// addresses stay unanswered unless the kernel translates them.
    pub fn set_predialer(&self, proxy: Predialer) {
        self.proxy.send_replace(Some(proxy));
    }

    /// Returns the proxy named by [`PodNetwork::set_predialer`].
    pub fn predialer(&self) -> Option<Predialer> {
        self.proxy.borrow().clone()
    }

    /// Replaces one list of the addresses at which a node's proxy may listen (node ports, host ports,
    /// external addresses). A pod's SYN to one of them is held until that proxy has a backend.
    pub async fn set_host_addresses(&self, origin: HostAddresses, addresses: BTreeSet<IpAddr>) {
        if let Some(hold) = &self.hold {
            hold.set_hosts(&self.node, origin, addresses).await;
        }
    }

    /// Returns a watch of IPv4's egress, which changes when a firewall appears on the host. IPv6 always uses
    /// sockets.
    pub fn egress_status(&self) -> watch::Receiver<EgressStatus> {
        self.egress_status.clone()
    }

    /// The node's own addresses in the pod ranges: where connections of [`PodNetwork::connect`] come from.
    pub fn node_address(&self) -> PodAddress {
        self.node_address
    }

    /// How many pods this node has addresses for.
    pub fn pod_capacity(&self) -> u32 {
        // Without the first and last address of the range, and the node's own.
        self.config.pod_cidr.v4.hostmask().to_bits().saturating_sub(2)
    }

    /// Connects a pod's network namespace; returns its addresses. Attaching an attached pod again returns the
    /// same ones (adoption).
    ///
    /// # Errors
    /// `AddrNotAvailable` when the pod range is used up; the kernel's errors. The address stays reserved
    /// then, for the next try or [`PodNetwork::detach`].
    pub async fn attach(&self, pod_uid: &str, netns: OwnedFd) -> Result<PodAddress, Error> {
        self.attach_with(pod_uid, netns, OwnSysctls::default()).await
    }

    /// Connects a pod like [`PodNetwork::attach`], and honours the sysctls of its spec.
    ///
    /// # Errors
    /// As [`PodNetwork::attach`].
    #[tracing::instrument(name = "attach", skip_all, fields(uid = pod_uid))]
    pub async fn attach_with(
        &self,
        pod_uid: &str,
        netns: OwnedFd,
        own_sysctls: OwnSysctls,
    ) -> Result<PodAddress, Error> {
        let is_new = self.addresses.lock().await.get(pod_uid).is_none();
        if is_new {
            // A new pod waits for the handover, because the previous agent's proxy would not know its
            // policies.
            succession::reached(Phase::Serving).await;
        }
        let address = {
            let mut addresses = self.addresses.lock().await;
            let known = addresses.get(pod_uid);
            let address = addresses.assign(pod_uid).ok_or_else(|| {
                let text = format!("pod range {} has no free address", self.config.pod_cidr);
                Error::new(
                    "attach a pod",
                    io::Error::new(io::ErrorKind::AddrNotAvailable, text),
                )
            })?;
            if known.is_none() {
                self.save(&addresses)?;
            }
            address
        };
        let again = netns
            .try_clone()
            .map_err(Error::during("keep the pod's namespace"))?;
        let builder = self.builders.namespace(pod_uid, again);
        let link_settings = self.peer_network.link_settings();
        let both = self.config.pod_cidr.pair(address);
        let extras = pod::Extras {
            own_sysctls,
            has_aliases: self.config.machine.has_aliases,
        };
        pod::connect(
            &self.node,
            self.node_address,
            &builder,
            both,
            link_settings,
            extras,
        )
        .await?;
        let pod = self.dialers.namespace(pod_uid, netns);
        let attached = AttachedPod {
            namespace: Arc::clone(&pod),
            routes: run_in(&builder, PodRoutes::open).await?,
            redirects: tokio::sync::Mutex::new(self.first_redirects(is_new)),
        };
        self.pods.write().insert(address, Arc::new(attached));
        if self.peer_network.link_settings() != link_settings {
            // The link settings changed for all pods before this pod was registered, so it missed the change.
            self.apply_link_settings_to(address, &pod).await;
        }
        self.pods_changed.notify_waiters();
        Ok(both)
    }

    /// Disconnects a pod and frees its address. Idempotent; the namespace may be gone already.
    ///
    /// # Errors
    /// The kernel refused a request; the address stays reserved then.
    pub async fn detach(&self, pod_uid: &str) -> Result<(), Error> {
        let Some(address) = self.addresses.lock().await.get(pod_uid) else {
            return Ok(());
        };
        self.pods.write().remove(&address);
        pod::disconnect(&self.node, address).await?;
        let mut addresses = self.addresses.lock().await;
        addresses.release(pod_uid);
        self.pods_changed.notify_waiters();
        self.save(&addresses)
    }

    /// Frees the addresses of all pods but these.
    ///
    /// # Errors
    /// As [`PodNetwork::detach`], the first one; the others are freed.
    pub async fn retain(&self, pod_uids: &[String]) -> Result<(), Error> {
        let gone: Vec<String> = {
            let addresses = self.addresses.lock().await;
            let known = addresses.pods().map(|(pod, _)| pod.to_owned());
            known.filter(|pod| !pod_uids.contains(pod)).collect()
        };
        let mut outcome = Ok(());
        for pod in gone {
            outcome = outcome.and(self.detach(&pod).await);
        }
        outcome
    }

    /// The addresses of all pods that have any, by the pods' uids.
    pub async fn addresses(&self) -> HashMap<String, PodAddress> {
        let addresses = self.addresses.lock().await;
        let pods = addresses.pods();
        pods.map(|(uid, address)| (uid.to_owned(), self.config.pod_cidr.pair(address)))
            .collect()
    }

    /// The namespace of an attached pod, by its address.
    pub fn pod(&self, address: IpAddr) -> Option<Arc<Namespace>> {
        Some(Arc::clone(&self.attached(address)?.namespace))
    }

    fn attached(&self, address: IpAddr) -> Option<Arc<AttachedPod>> {
        let address = self.config.pod_cidr.v4_of(address)?;
        self.pods.read().get(&address).cloned()
    }

    /// Replaces the policy rules, for packets and for callers of [`PodNetwork::allows`]. Established
    /// connections continue. The next agent starts with these rules.
    ///
    /// # Errors
    /// The kernel refused the rules, and the previous ones stay in force; or the rules could not be saved for
    /// the next agent.
    pub async fn set_rules(&self, rules: policy::Rules) -> Result<(), Error> {
        let rules = Arc::new(self.admitting_host(&rules));
        self.enforce(&rules).await?;
        *self.rules.write() = Arc::clone(&rules);
        self.rules_changed.notify_waiters();
        self.rules_file
            .save(&rules)
            .map_err(Error::during("write the rules of network policies"))
    }

    /// Gives the kernel a part of the rules of a later [`Self::set_rules`], which then need not wait for that
    /// part. Other changes go on meanwhile.
    ///
    /// # Errors
    /// The kernel refused the rules.
    pub async fn stage_rules(&self, rules: policy::Rules) -> Result<policy::Staged, Error> {
        self.policy_tables.stage(&self.admitting_host(&rules)).await
    }

    /// Lets the host reach its pods, as the node itself does.
    fn admitting_host(&self, rules: &policy::Rules) -> policy::Rules {
        let host = egress::host::address(&self.config).all().map(IpNet::from);
        let host = policy::Allow {
            others: Some(host.map(Into::into).collect()),
            ports: None,
        };
        let admitting = policy::map_shared(rules, |pod| {
            let mut pod = pod.clone();
            if let Some(ingress) = &mut pod.ingress {
                ingress.push(host.clone());
            }
            Arc::new(pod)
        });
        admitting.into_iter().collect()
    }

    /// Installs these rules in the kernel.
    async fn enforce(&self, rules: &policy::Rules) -> Result<(), Error> {
        // The retry recreates every chain, in case another program has removed the table.
        let mut outcome = self.try_enforce(rules).await;
        if outcome.is_err() {
            outcome = self.try_enforce(rules).await;
        }
        let tables = Arc::clone(&self.policy_tables);
        tokio::spawn(async move { tables.sweep().await });
        outcome
    }

    async fn try_enforce(&self, rules: &policy::Rules) -> Result<(), Error> {
        let staged = self.policy_tables.stage(rules).await?;
        let tables = Arc::clone(&self.policy_tables);
        let denials = self
            .translation
            .as_ref()
            .map(|translation| translation.denials.clone());
        run_in(&self.node, move || {
            let Some(denials) = denials else {
                return tables.activate(staged, false).map(drop);
            };
            denials.collect();
            denials.start_over(tables.activate(staged, true)?);
            Ok(())
        })
        .await
    }

    /// Whether a connection is allowed by the rules of either end that is a pod of this node. This node
    /// itself may always reach its pods.
    pub fn allows(&self, flow: policy::Flow) -> bool {
        self.node_address.all().any(|own| own == flow.from) || policy::allows(&self.rules.read(), flow)
    }

    /// Returns once the rules do not [allow](Self::allows) a flow. Cancel-safe.
    pub async fn denied(&self, flow: policy::Flow) {
        loop {
            let changed = self.rules_changed.notified();
            if !self.allows(flow) {
                return;
            }
            changed.await;
        }
    }

    /// Whether an address is one of this node's range, of a pod or not.
    pub fn has(&self, address: IpAddr) -> bool {
        self.config.pod_cidr.contains(address)
    }

    /// Connects to a pod or service address from the node (probes); to any other address from the host.
    ///
    /// # Errors
    /// As connect(2). Waits as long as the kernel does: bound it.
    pub async fn connect(&self, to: SocketAddr) -> io::Result<tokio::net::TcpStream> {
        self.namespace(to.ip()).tcp_connect(to, None).await
    }

    /// Connects to a backend for `client`, whose address the backend sees where [`Dialer::source`] allows
    /// that.
    ///
    /// # Errors
    /// As [`PodNetwork::connect`].
    pub async fn connect_for(&self, client: IpAddr, to: SocketAddr) -> io::Result<tokio::net::TcpStream> {
        let source = self.source(client, to.ip());
        self.namespace(to.ip()).tcp_connect_as(to, source).await
    }

    /// Removes everything, the node namespace too. Idempotent.
    ///
    /// # Errors
    /// The first thing that could not be removed; the rest is.
    pub async fn destroy(&self) -> Result<(), Error> {
        let mut addresses = self.addresses.lock().await;
        let mut outcome = Ok(());
        self.pods.write().clear();
        if let Some(egress) = self.egress.lock().await.take() {
            outcome = egress.stop(&self.node, &self.host).await;
        }
        // All interfaces are listed, to include those of untracked pods: a socket may keep the namespace
        // alive after this process.
        let removed = run_in(&self.node, || {
            let interfaces = link::list().map_err(Error::during("list interfaces"))?;
            for interface in interfaces
                .iter()
                .filter(|interface| interface.index != link::LOOPBACK)
            {
                link::delete(&interface.name)?;
            }
            Ok(())
        });
        outcome = outcome.and(removed.await);
        *addresses = Addresses::new(self.config.pod_cidr.v4);
        for file in [
            ADDRESSES,
            added_ranges::PODS_FILE,
            added_ranges::SERVICES_FILE,
            redirect::MARK_FILE,
            stand_in::ROUTES,
            policy_file::NAME,
            policy_file::UNREADABLE,
        ] {
            let forgotten = if_present(std::fs::remove_file(self.config.dir.join(file))).map(drop);
            outcome = outcome.and(forgotten.map_err(|source| Error::new(format!("remove {file}"), source)));
        }
        let kept = node::forget(&self.config.dir.join(stand_in::NAMESPACE))
            .and(node::forget(&mount_point(&self.config.dir)));
        outcome.and(kept.map_err(Error::during("remove the node namespace")))
    }

    /// Whether an address is in a pod or Service range of the cluster.
    pub fn is_inside(&self, address: IpAddr) -> bool {
        self.config.is_inside(address) || self.added.contains(address)
    }

    fn save(&self, addresses: &Addresses) -> Result<(), Error> {
        addresses
            .save(&self.config.dir.join(ADDRESSES))
            .map_err(Error::during("write the addresses in use"))
    }
}

/// Hashes bytes with FNV-1a, which is the same in every build, unlike the standard library's hasher.
fn stable_hash(bytes: &[u8]) -> u32 {
    let step = |hash: u32, byte: &u8| (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193);
    bytes.iter().fold(0x811c_9dc5, step)
}

/// File of the addresses in use, in the network's directory.
const ADDRESSES: &str = "addresses.json";

impl Dialer for PodNetwork {
    /// Returns the node namespace for an address of the cluster, and the host's for all others, such as pods
    /// on the host's network.
    fn namespace(&self, backend: IpAddr) -> Arc<Namespace> {
        if self.is_inside(backend) {
            self.node()
        } else {
            self.host()
        }
    }

    /// Keeps the client's address wherever the backend's replies to it come back through the node namespace.
    fn source(&self, client: IpAddr, backend: IpAddr) -> Option<IpAddr> {
        if !self.keeps_clients {
            return None;
        }
        let client = source::usable(client, backend)?;
        let returns = match self.attached(backend) {
            Some(pod) => self.is_pod_address(client) || !pod.routes.diverts(backend, client),
            // Another node accepts and answers only this node's own addresses.
            None => self.has(client) && self.is_pod_address(backend) && !self.has(backend),
        };
        returns.then_some(client)
    }

    fn origin(&self, client: IpAddr) -> source::Origin {
        Self::origin(self, client)
    }

    fn allows(&self, protocol: Protocol, client: SocketAddr, backend: SocketAddr) -> bool {
        // Clients on the node always reach its pods, as its probes do.
        client.ip().to_canonical().is_loopback()
            || self.allows(policy::Flow::between(protocol, client, backend))
    }
}
