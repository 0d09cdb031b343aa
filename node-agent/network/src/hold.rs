//! Holds a pod's SYN until its real destination has accepted, so that connect(2) fails when a policy or the
//! destination refuses.
//!
//! ```text
//! SYN ─► nftables: copy to nflog, drop ─► dial ─┬─ connected ─► park the connection, send the SYN on ─► listener claims it
//!                                               ├─ refused ───► RST          unreachable ─► ICMP error
//!                                               └─ silent ────► no answer
//! ```
//!
//! | SYN to | held at | dialled by |
//! | --- | --- | --- |
//! | a service address that the kernel did not translate | input | the proxy |
//! | the world, with egress by sockets | input | `egress::Outbound` |
//! | an address at which some node's proxy may listen | input or forward | that node's proxy, before the egress does |
//!
//! The SYN is sent again through a raw socket at once, so a good connection waits for no retransmission.
//! nfqueue would save the copy, but many kernels lack `nft_queue`, and the kernel drops all queued packets
//! whenever a base chain is deleted, which each change of network policies does.

use std::{
    collections::{BTreeSet, HashMap},
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use parking_lot::{Mutex, RwLock};
use skiff_netns_proxy::{
    Predialer,
    netns::Namespace,
    succession::{self, Phase, Task, in_runtime},
};
use tokio::sync::watch;
use tracing::warn;

use crate::{
    Config, EgressMode, Error,
    added_ranges::AddedRanges,
    egress::{self, Egress, Outbound},
    log::Log,
    nftables::Family,
    run_in,
    syn::{Answerer, Dial, ForwardTable, Groups, RawSockets, SynAction},
};

/// The origin of a list of addresses at which a node's proxy may listen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum HostAddresses {
    /// This host's interfaces, and the addresses of load balancers.
    Services,
    /// The other nodes.
    Nodes,
}

/// The sockets for holding SYNs, opened before the rules that use them exist.
pub(crate) struct HoldSockets {
    pub groups: Groups,
    logs: Vec<Log>,
    raw: HashMap<Family, RawSockets>,
    forward: ForwardTable,
}

impl HoldSockets {
    /// Opens them in the node namespace.
    ///
    /// # Errors
    /// The kernel lacks nflog or the `log` expression.
    pub async fn open(node: &Namespace, families: &'static [Family]) -> Result<Self, Error> {
        let opened = run_in(node, move || {
            let (groups, logs) = Groups::open()?;
            let open = |family: &Family| Ok((*family, RawSockets::open(*family)?));
            let raw = families.iter().map(open).collect::<Result<_, Error>>()?;
            Ok((groups, logs, raw, ForwardTable::open(groups)?))
        });
        let (groups, logs, raw, forward) = opened.await?;
        let logs = logs
            .into_iter()
            .map(|log| in_runtime(|| log.watched()))
            .collect::<io::Result<_>>();
        Ok(Self {
            groups,
            logs: logs.map_err(Error::during("watch logged packets"))?,
            raw,
            forward,
        })
    }
}

/// Answers held SYNs until it is dropped.
pub(crate) struct SynResponder {
    gate: Arc<Gate>,
    /// `None` with egress by sockets, where nothing is forwarded to a host.
    forward: Mutex<Option<Arc<Mutex<ForwardTable>>>>,
    readers: Mutex<Vec<Task>>,
}

/// Dials the destinations of pods.
struct Gate {
    config: Config,
    added: AddedRanges,
    uplink_address: IpAddr,
    egress: watch::Receiver<egress::Status>,
    outbound: Arc<Outbound>,
    proxy: watch::Receiver<Option<Predialer>>,
    hosts: RwLock<HashMap<HostAddresses, BTreeSet<IpAddr>>>,
}

impl SynResponder {
    /// Starts reading. SYNs that need the proxy wait until `proxy` has one.
    pub fn start(
        sockets: HoldSockets,
        config: &Config,
        added: &AddedRanges,
        egress: &Egress,
        proxy: watch::Receiver<Option<Predialer>>,
    ) -> Self {
        let gate = Arc::new(Gate {
            config: config.clone(),
            added: added.clone(),
            uplink_address: egress.uplink_address,
            egress: egress.status.clone(),
            outbound: egress.outbound(),
            proxy,
            hosts: RwLock::default(),
        });
        let is_forwarded = gate.egress.borrow().mode != EgressMode::Sockets;
        Self {
            readers: Mutex::new(Answerer::start(Arc::clone(&gate), sockets.logs, sockets.raw)),
            forward: Mutex::new(is_forwarded.then(|| Arc::new(Mutex::new(sockets.forward)))),
            gate,
        }
    }

    /// Removes the table that holds forwarded SYNs.
    pub fn stop_forwarding(&self) {
        self.forward.lock().take();
    }

    /// Stops reading, and frees the nflog groups.
    pub async fn release(&self) {
        let readers = std::mem::take(&mut *self.readers.lock());
        for reader in readers {
            reader.cancel().await;
        }
    }

    /// Replaces one list of addresses at which a node's proxy may listen.
    pub async fn set_hosts(&self, node: &Namespace, origin: HostAddresses, mut addresses: BTreeSet<IpAddr>) {
        addresses.retain(|address| !self.gate.config.is_inside(*address));
        let before = self.gate.hosts.write().insert(origin, addresses.clone());
        let table = match self.forward.lock().clone() {
            Some(table) if before != Some(addresses) => table,
            _ => return,
        };
        let gate = Arc::clone(&self.gate);
        // Read on the namespace's thread, so that the last update writes the newest lists.
        let written = run_in(node, move || {
            let hosts = gate.hosts.read().values().flatten().copied().collect();
            table.lock().set(&hosts)
        });
        if let Err(error) = written.await {
            warn!(
                error = &error as &dyn std::error::Error,
                "pods' connections to node ports are accepted before a backend has accepted them"
            );
        }
    }
}

impl Dial for Gate {
    async fn dial(&self, from: SocketAddr, to: SocketAddr) -> SynAction {
        if self.config.service_cidr.contains(to.ip()) || self.added.has_service(to.ip()) {
            if !is_accepting() {
                return SynAction::Release(None);
            }
            return match self.proxy().await {
                Some(proxy) => proxy.cluster_address(from, to).await.into(),
                None => SynAction::Ignore,
            };
        }
        let mode = self.egress.borrow().mode;
        if to.is_ipv6() || mode == EgressMode::Sockets {
            return self.outbound.dial(from, to, self.dial_host(to, None)).await;
        }
        let masqueraded = mode == EgressMode::Masquerade;
        let source = masqueraded.then_some(self.uplink_address);
        self.dial_host(to, source).await
    }
}

impl Gate {
    /// Has the proxy that listens at the host address `to` pre-dial, if there may be one.
    async fn dial_host(&self, to: SocketAddr, local_source: Option<IpAddr>) -> SynAction {
        if !is_accepting() || !self.hosts.read().values().any(|hosts| hosts.contains(&to.ip())) {
            return SynAction::Release(None);
        }
        match self.proxy().await {
            Some(proxy) => proxy.host_address(to, local_source).await.into(),
            None => SynAction::Ignore,
        }
    }

    async fn proxy(&self) -> Option<Predialer> {
        let mut proxy = self.proxy.clone();
        proxy.wait_for(Option::is_some).await.ok()?.clone()
    }
}

/// Whether this process's proxy would get the connection. The proxy of another process could not claim a
/// connection dialled here.
fn is_accepting() -> bool {
    matches!(succession::phase(), Phase::Serving | Phase::Retired)
}
