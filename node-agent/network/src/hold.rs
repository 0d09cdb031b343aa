//! Holds a pod's SYN until its real destination has accepted, so that connect(2) fails when a policy or the destination refuses.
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
//! The SYN is sent again through a raw socket at once, so a good connection waits for no retransmission. nfqueue would save the
//! copy, but many kernels lack `nft_queue`, and the kernel drops all queued packets whenever a base chain is deleted, which each change of
//! network policies does.

use std::{
    collections::{BTreeSet, HashMap},
    io,
    net::{IpAddr, SocketAddr},
    pin::pin,
    sync::Arc,
    time::Duration,
};

use nix::sys::resource::{Resource, getrlimit};
use parking_lot::{Mutex, RwLock};
use skiff_netns_proxy::{
    Predialer,
    accept::ShedCounter,
    exposition::Exposition,
    netns::Namespace,
    share::SlotLimiter,
    succession::{self, Phase, Task, in_runtime},
};
use socket2::{Domain, Protocol, Socket, Type};
use tokio::{
    sync::{Notify, watch},
    task::JoinSet,
    time::{Instant, sleep_until},
};
use tracing::{debug, warn};

use crate::{
    Config, EgressMode,
    egress::{self, Egress, Outbound},
    log::Log,
    netlink::Refused,
    nftables::Family,
    syn::{ForwardTable, Groups, Handshake, Syn, Verdict},
};

/// The limit on handshakes held at once, of which one source address may have a quarter. Their dials draw on the descriptor budget.
const MAX_HELD: usize = 16_384;

/// A client that gives up sends nothing, so it counts as gone when its next retransmission is this late.
const RETRANSMIT_GRACE: Duration = Duration::from_secs(3);

static DROPPED: ShedCounter = ShedCounter::new(
    "skiff_held_syns_dropped_total",
    "SYNs of pods dropped because too many handshakes were waiting for their destinations",
);

/// Returns the count of dropped SYNs.
pub(crate) fn metrics() -> Exposition {
    DROPPED.metrics()
}

/// The origin of a list of addresses at which a node's proxy may listen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum HostAddresses {
    /// This host's interfaces, and the external addresses of services.
    Services,
    /// The other nodes.
    Nodes,
}

/// Raw sockets of one family in the node namespace. They are two because refusals for a pod that does not answer ARP fill a
/// socket's buffer, which must not stop releases.
struct RawSockets {
    release: Socket,
    refuse: Socket,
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
    pub async fn open(node: &Namespace, families: &'static [Family]) -> Result<Self, Refused> {
        let opened = node.run(move || -> Result<_, Refused> {
            let (groups, logs) = Groups::open()?;
            let mut raw = HashMap::new();
            for &family in families {
                let domain = Domain::for_address(SocketAddr::new(family.unspecified(), 0));
                let open = || {
                    Socket::new(
                        domain,
                        Type::RAW.nonblocking(),
                        Some(Protocol::from(libc::IPPROTO_RAW)),
                    )
                    .map_err(Refused::of("open a raw socket"))
                };
                let (release, refuse) = (open()?, open()?);
                raw.insert(family, RawSockets { release, refuse });
            }
            Ok((groups, logs, raw, ForwardTable::open(groups)?))
        });
        let (groups, logs, raw, forward) =
            opened.await.map_err(Refused::of("enter the node namespace"))??;
        let logs = logs
            .into_iter()
            .map(|log| in_runtime(|| log.watched()))
            .collect::<io::Result<_>>();
        Ok(Self {
            groups,
            logs: logs.map_err(Refused::of("watch logged packets"))?,
            raw,
            forward,
        })
    }
}

/// Answers held SYNs until it is dropped.
pub(crate) struct Hold {
    gate: Arc<Gate>,
    /// `None` with egress by sockets, where nothing is forwarded to a host.
    forward: Mutex<Option<Arc<Mutex<ForwardTable>>>>,
    readers: Mutex<Vec<Task>>,
}

/// The state that all held handshakes share.
struct Gate {
    config: Config,
    uplink_address: IpAddr,
    egress: watch::Receiver<egress::Status>,
    outbound: Arc<Outbound>,
    proxy: watch::Receiver<Option<Predialer>>,
    hosts: RwLock<HashMap<HostAddresses, BTreeSet<IpAddr>>>,
    shares: Arc<SlotLimiter>,
    raw: HashMap<Family, RawSockets>,
}

impl Hold {
    /// Starts reading. SYNs that need the proxy wait until `proxy` has one.
    pub fn start(
        sockets: HoldSockets,
        config: &Config,
        egress: &Egress,
        proxy: watch::Receiver<Option<Predialer>>,
    ) -> Self {
        let (descriptors, _) = getrlimit(Resource::RLIMIT_NOFILE).unwrap_or((1024, 1024));
        let most = usize::try_from(descriptors / 2).map_or(MAX_HELD, |most| most.min(MAX_HELD));
        let gate = Arc::new(Gate {
            config: config.clone(),
            uplink_address: egress::uplink_address(config),
            egress: egress.status(),
            outbound: egress.outbound(),
            proxy,
            hosts: RwLock::default(),
            shares: SlotLimiter::new(most, most / 4),
            raw: sockets.raw,
        });
        let read = |log| Task::spawn(Arc::clone(&gate).read(log));
        let is_forwarded = gate.egress.borrow().way != EgressMode::Sockets;
        Self {
            readers: Mutex::new(sockets.logs.into_iter().map(read).collect()),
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
        let Some(table) = self.forward.lock().clone().filter(|_| before != Some(addresses)) else {
            return;
        };
        let gate = Arc::clone(&self.gate);
        // Read on the namespace's thread, so that the last update writes the newest lists.
        let written = node.run(move || {
            let hosts = gate.hosts.read().values().flatten().copied().collect();
            table.lock().set(&hosts)
        });
        let written = written.await.map_err(Refused::of("enter the node namespace"));
        if let Err(error) = written.and_then(|written| written) {
            warn!(
                error = &error as &dyn std::error::Error,
                "pods' connections to node ports are accepted before a backend has accepted them"
            );
        }
    }
}

impl Gate {
    /// Starts a task for each new handshake of one nflog group. Retransmissions come by the same group.
    async fn read(self: Arc<Self>, log: Log) {
        let mut held: HashMap<Handshake, Arc<Notify>> = HashMap::new();
        let mut tasks = JoinSet::new();
        loop {
            // A flood keeps the socket readable.
            tokio::task::coop::consume_budget().await;
            let seen = tokio::select! {
                biased;
                Some(ended) = tasks.join_next() => {
                    if let Ok(handshake) = ended {
                        held.remove(&handshake);
                    }
                    continue;
                }
                seen = log.next() => seen,
            };
            let syn = match seen {
                Ok(seen) => Syn::parse(&seen.bytes),
                Err(error) => {
                    // Ending here would leave the rules dropping this group's SYNs for good.
                    warn!(%error, "failed to read held SYNs");
                    tokio::time::sleep(Duration::from_millis(100)).await;
                    continue;
                }
            };
            let Some(syn) = syn.filter(|syn| !syn.handshake.to.ip().is_multicast()) else {
                continue;
            };
            let handshake = syn.handshake;
            if let Some(retransmitted) = held.get(&handshake) {
                retransmitted.notify_one();
            } else if let Some(share) = self.shares.take(handshake.from.ip()) {
                let (gate, retransmitted) = (Arc::clone(&self), Arc::new(Notify::new()));
                held.insert(handshake, Arc::clone(&retransmitted));
                tasks.spawn(async move {
                    gate.answer(&syn, &retransmitted).await;
                    drop(share);
                    handshake
                });
            } else {
                DROPPED.add();
            }
        }
    }

    /// Dials for one handshake and answers it. Returns once nothing is kept for it.
    async fn answer(&self, syn: &Syn, retransmitted: &Notify) {
        let Handshake { from, to, .. } = syn.handshake;
        let Some(raw) = self.raw.get(&Family::of(to.ip())) else {
            return;
        };
        match while_client_waits(self.dial(from, to), retransmitted).await {
            Verdict::Release(ticket) => {
                let packet = syn.packet();
                send(&raw.release, &packet, to.ip());
                let Some(ticket) = ticket else { return };
                let mut claimed = pin!(ticket.wait());
                loop {
                    tokio::select! {
                        biased;
                        () = &mut claimed => return,
                        () = retransmitted.notified() => send(&raw.release, &packet, to.ip()),
                    }
                }
            }
            Verdict::Refuse(error) => {
                debug!(%from, %to, %error, "refused a connection");
                let packet = match error.kind() {
                    kind @ (io::ErrorKind::NetworkUnreachable | io::ErrorKind::HostUnreachable) => {
                        syn.unreachable(kind)
                    }
                    _ => syn.reset(),
                };
                send(&raw.refuse, &packet, from.ip());
            }
            Verdict::Ignore => {}
        }
    }

    async fn dial(&self, from: SocketAddr, to: SocketAddr) -> Verdict {
        if self.config.service_cidr.contains(to.ip()) {
            if !is_accepting() {
                return Verdict::Release(None);
            }
            return match self.proxy().await {
                Some(proxy) => proxy.cluster_address(from, to).await.into(),
                None => Verdict::Ignore,
            };
        }
        let way = self.egress.borrow().way;
        if to.is_ipv6() || way == EgressMode::Sockets {
            return self.outbound.dial(from, to, self.dial_host(to, None)).await;
        }
        let masqueraded = way == EgressMode::Masquerade;
        let source = masqueraded.then_some(self.uplink_address);
        self.dial_host(to, source).await
    }

    /// Has the proxy that listens at the host address `to` pre-dial, if there may be one.
    async fn dial_host(&self, to: SocketAddr, local_source: Option<IpAddr>) -> Verdict {
        if !is_accepting() || !self.hosts.read().values().any(|hosts| hosts.contains(&to.ip())) {
            return Verdict::Release(None);
        }
        match self.proxy().await {
            Some(proxy) => proxy.host_address(to, local_source).await.into(),
            None => Verdict::Ignore,
        }
    }

    async fn proxy(&self) -> Option<Predialer> {
        let mut proxy = self.proxy.clone();
        proxy.wait_for(Option::is_some).await.ok()?.clone()
    }
}

/// Whether this process's proxy would get the connection. The proxy of another process could not claim a connection dialled here.
fn is_accepting() -> bool {
    matches!(succession::phase(), Phase::Serving | Phase::Retired)
}

/// Awaits `dial` for as long as the client retransmits its SYN. TCP at most doubles the interval, starting at one second, so the
/// next gap is at most a second longer than the whole wait so far.
async fn while_client_waits(dial: impl Future<Output = Verdict>, retransmitted: &Notify) -> Verdict {
    let first = Instant::now();
    let mut deadline = first + RETRANSMIT_GRACE;
    let mut dial = pin!(dial);
    loop {
        tokio::select! {
            biased;
            verdict = &mut dial => return verdict,
            () = retransmitted.notified() => deadline = Instant::now() + first.elapsed() + RETRANSMIT_GRACE,
            () = sleep_until(deadline) => return Verdict::Ignore,
        }
    }
}

fn send(socket: &Socket, packet: &[u8], to: IpAddr) {
    if let Err(error) = socket.send_to(packet, &SocketAddr::new(to, 0).into()) {
        // The client retransmits.
        debug!(%to, %error, "answer a held SYN");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_dial_lasts_as_long_as_the_client_retransmits() {
        for (retransmissions, end) in [(&[][..], 3), (&[1, 3, 7, 15], 33), (&[1, 2, 3, 4, 5, 7], 17)] {
            let (retransmitted, start) = (Notify::new(), Instant::now());
            let client = async {
                for second in retransmissions {
                    sleep_until(start + Duration::from_secs(*second)).await;
                    retransmitted.notify_one();
                }
            };
            let (verdict, ()) =
                tokio::join!(while_client_waits(std::future::pending(), &retransmitted), client);
            assert!(matches!(verdict, Verdict::Ignore));
            assert_eq!(start.elapsed().as_secs(), end);
        }
    }
}
