//! Kernel translation of Service addresses in the node namespace: destination NAT to pods of this node, or
//! for UDP of any node, in a round robin that the proxy configures ([`skiff_netns_proxy::Translator`]). No
//! packet of such a connection passes through this process.
//!
//! A *frontend* is the protocol, address and port that clients connect to. Each slot of its round robin
//! belongs to a backend or to the proxy.
//!
//! The table, for one frontend `F` (a 32-bit number, also the mark of its connections) with two backends and
//! one slot for the proxy:
//!
//! ```text
//! prerouting (dstnat)   from pods: protocol . address . port  ─map fronts─►  turns-F
//! turns-F               of UDP: too many new flows of this client ► flood-F, which drops them
//!                       1 of 3 ► to-F-A     1 of the other 2 ► to-F-B     else: not translated, to the proxy's listener
//! to-F-A                from A itself: not translated     count, mark the connection F, translate to A
//! forward               mark of the connection  ─map connections─►  count-F
//! count-F               if unanswered so far: first-F, which logs failures (`log`) and samples connect times    count bytes of either way
//! ```
//!
//! A backend that refuses a connection answers with a reset. Unless it is the only backend, the reset does
//! not reach the client: it is logged, the proxy takes the backend's slots away, and the connection is
//! restarted (`packet`). A connection that got no answer for a second is restarted too. The table outlives
//! the agent: connections continue, and new ones use the last slots until the next agent knows all services
//! ([`Translation::complete`]).

mod activity;
mod batch;
mod conntrack;
mod denials;
mod packet;
mod table;

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    io,
    net::{IpAddr, SocketAddrV4},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use futures::future::BoxFuture;
use ipnet::{IpNet, Ipv4Net};
use skiff_netns_proxy::{
    Counts, Failure, FailureKind, Frontend, Protocol, RoundRobin, Translator, netns::Namespace,
};
use socket2::{Domain, Socket, Type};
use tokio::sync::Mutex;
use tracing::{debug, warn};

pub(crate) use self::table::protocol_number;
use crate::{
    Error, Pods,
    added_ranges::AddedRanges,
    log::{Log, LoggedPacket},
    nftables::{self, Family},
    policy::{self, Flow},
    run_in,
};
use denials::Denials;
pub(crate) use table::set_up;
use table::{ChainCounters, TCP_HEADERS, UDP_HEADERS, group};

/// The number of bytes copied from each logged packet, enough for its headers and those that an ICMP error
/// quotes.
const HEADERS: u32 = 192;

/// A frontend that is translated.
#[derive(Clone, Default)]
struct FrontendState {
    round_robin: RoundRobin,
    /// Connections of backends that have no slots any more.
    earlier: u64,
    /// The connections that policies denied, in total and for each backend that has slots.
    denied: u64,
    denied_by_backend: HashMap<SocketAddrV4, u64>,
}

/// Frontends by their numbers.
type Frontends = BTreeMap<u32, (Frontend, FrontendState)>;

/// Has the kernel of the node namespace translate service addresses.
pub struct Translation {
    node: Arc<Namespace>,
    /// This node's pod range.
    pods: Ipv4Net,
    /// The cluster's pod range.
    all_pods: Ipv4Net,
    added: AddedRanges,
    rules: policy::Shared,
    /// The code that replaces the policy table collects these too.
    pub(crate) denials: Denials,
    /// The nflog socket, or `None` once its groups are left to a successor.
    log: parking_lot::Mutex<Option<Arc<Log>>>,
    /// The pod namespaces, from which connections are restarted.
    clients: Pods,
    frontends: Mutex<Frontends>,
    /// Whether the table is an earlier agent's, to be replaced by `frontends`. Changes only while `frontends`
    /// is locked.
    is_earlier: AtomicBool,
    /// Is held while connect times are read, so that no two callers get the same ones.
    times: Mutex<()>,
    watched: Mutex<activity::WatchedFrontends>,
}

impl Translation {
    /// `pods`: the ranges of this node and of the cluster. Makes an empty table, unless an earlier agent has
    /// left one with services.
    ///
    /// # Errors
    /// The kernel refused a request or lacks a feature.
    pub(crate) async fn start(
        node: &Arc<Namespace>,
        [pods, all_pods]: [Ipv4Net; 2],
        added: &AddedRanges,
        rules: &policy::Shared,
        clients: Pods,
    ) -> Result<Self, Error> {
        let made = run_in(node, move || {
            let log = Log::open(&group::ALL, HEADERS);
            // A table whose failures cannot be monitored is not kept. Neither is one whose counters cannot be
            // read; the proxy fills the new one.
            let is_earlier = log.is_ok() && ChainCounters::read().is_ok_and(|counted| !counted.is_empty());
            if !is_earlier {
                set_up(pods)?;
            }
            nftables::remove(activity::TABLE, Family::V4)?;
            Ok((log?, is_earlier))
        });
        let (log, is_earlier) = made.await?;
        Ok(Self {
            node: Arc::clone(node),
            pods,
            all_pods,
            added: added.clone(),
            rules: Arc::clone(rules),
            denials: Denials::default(),
            log: parking_lot::Mutex::new(Some(Arc::new(
                log.watched().map_err(Error::during("watch logged packets"))?,
            ))),
            clients,
            frontends: Mutex::default(),
            is_earlier: AtomicBool::new(is_earlier),
            times: Mutex::default(),
            watched: Mutex::default(),
        })
    }

    /// Charges the frontends with the denials that have been collected.
    fn charge_denials(&self, frontends: &mut Frontends) {
        for ((number, backend), count) in self.denials.take() {
            let Some((_, translated)) = frontends.get_mut(&number) else {
                continue;
            };
            translated.denied += count;
            if translated.round_robin.backends.contains(&backend) {
                *translated.denied_by_backend.entry(backend).or_default() += count;
            }
        }
    }

    /// Frees the nflog groups, which only one process can have.
    pub(crate) fn release(&self) {
        self.log.lock().take();
    }

    /// Replaces an earlier agent's translations. Call it once all services are set, with their listeners.
    /// With `--proxy-mode userspace` none are set here, so this only removes the earlier rules. Open TCP
    /// connections still finish on the kernel path.
    pub async fn complete(&self) {
        let mut frontends = self.frontends.lock().await;
        if !self.is_earlier.swap(false, Relaxed) {
            return;
        }
        let all = std::mem::take(&mut *frontends);
        let pods = self.pods;
        let emptied = self.in_node(move || set_up(pods).map_err(|refused| refused.source));
        let mut outcome = emptied.await;
        // The proxy forwards each Service until its translation is installed.
        let changes = all
            .into_values()
            .map(|(frontend, known)| (frontend, known.round_robin));
        for changed in self.change(&mut frontends, &Vec::from_iter(changes)).await {
            outcome = outcome.and(changed);
        }
        // A UDP flow never ends by itself, so it must not stay pinned to a backend that is no longer
        // translated to.
        let kept: HashSet<_> = frontends
            .iter()
            .flat_map(|(number, (_, known))| {
                known
                    .round_robin
                    .backends
                    .iter()
                    .map(|backend| (*number, *backend))
            })
            .collect();
        let is_stale =
            move |flow: &conntrack::Entry| flow.is_udp && !kept.contains(&(flow.mark, flow.backend));
        outcome = outcome.and(self.in_node(move || conntrack::forget(is_stale)).await);
        if let Err(error) = outcome {
            warn!(%error, "some Services cannot be forwarded in the kernel");
        }
    }

    async fn in_node<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        self.node.run(work).await?
    }

    /// Derives the failure from a logged packet, if it shows one.
    async fn parse_failure(&self, seen: LoggedPacket) -> Option<Failure> {
        let packet::Ends { client, backend } = packet::ends(&seen.bytes)?;
        let (kind, waits) = match seen.group {
            group::SWALLOWED => (FailureKind::Refused, true),
            group::REFUSED if packet::is_denial(&seen.bytes, backend) => (FailureKind::Denied, false),
            group::REFUSED => (FailureKind::Refused, false),
            // A policy has dropped the first one, and drops this one.
            group::SILENT if !self.allows(client, backend) => return None,
            group::SILENT => (FailureKind::Silent, true),
            _ => (FailureKind::Reset, false),
        };
        let translated = self
            .frontends
            .lock()
            .await
            .get(&seen.mark)
            .map(|(frontend, _)| *frontend);
        let frontend = match translated {
            Some(frontend) => frontend,
            // An earlier refusal has taken the frontend's last slot, so only the watched frontends can still
            // have it.
            None => self.watched.lock().await.frontend(seen.mark)?,
        };
        if frontend.protocol == Protocol::Udp {
            // The client got the error, and its next packet must reach another backend.
            self.forget(frontend, client).await;
        }
        Some(Failure {
            frontend,
            backend,
            kind,
            waits,
            packet: seen.bytes,
        })
    }

    async fn forget(&self, frontend: Frontend, client: SocketAddrV4) {
        let forgotten = self.in_node(move || conntrack::forget_one(frontend, client));
        if let Err(error) = forgotten.await {
            debug!(%error, "delete a conntrack entry");
        }
    }

    fn allows(&self, client: SocketAddrV4, backend: SocketAddrV4) -> bool {
        let flow = Flow::between(Protocol::Tcp, client.into(), backend.into());
        policy::allows(&self.rules.read(), flow)
    }
}

impl Translator for Translation {
    fn reaches(&self, protocol: Protocol, backend: IpAddr) -> bool {
        let IpAddr::V4(v4) = backend else { return false };
        match protocol {
            // Streams between the agents cost less than packets in the tunnel.
            Protocol::Tcp => self.pods.contains(&v4),
            // UDP takes the tunnel in any case, and translation keeps the pod's source address, which
            // policies match.
            Protocol::Udp => {
                self.pods.contains(&v4) || self.all_pods.contains(&v4) || self.added.has_pod(backend)
            }
        }
    }

    fn set<'a>(&'a self, changes: &'a [(Frontend, RoundRobin)]) -> BoxFuture<'a, Vec<io::Result<()>>> {
        Box::pin(async move { self.change(&mut *self.frontends.lock().await, changes).await })
    }

    fn watch<'a>(
        &'a self,
        frontends: &'a [Frontend],
        excluded: Option<Vec<IpNet>>,
    ) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(self.set_watched(frontends, excluded))
    }

    fn idle_times(&self) -> BoxFuture<'_, io::Result<HashMap<Frontend, Duration>>> {
        Box::pin(self.idle_frontends())
    }

    fn failure(&self) -> BoxFuture<'_, io::Result<Failure>> {
        Box::pin(async move {
            let log = self.log.lock().clone().ok_or(io::ErrorKind::NotConnected)?;
            loop {
                if let Some(failure) = self.parse_failure(log.next().await?).await {
                    return Ok(failure);
                }
            }
        })
    }

    fn retry(&self, failure: Failure) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let Some(packet::Ends { client, .. }) = packet::ends(&failure.packet) else {
                return;
            };
            let frontend = failure.frontend;
            let first = match failure.kind {
                FailureKind::Silent => {
                    self.forget(frontend, client).await;
                    packet::redirected(&failure.packet, frontend.address)
                }
                FailureKind::Refused | FailureKind::Reset => packet::first(&failure.packet, frontend.address),
                FailureKind::Denied => None,
            };
            // From the client's own namespace, as its first packet came.
            let pod = self
                .clients
                .read()
                .get(client.ip())
                .map(|pod| Arc::clone(&pod.namespace));
            let (Some(first), Some(pod)) = (first, pod) else {
                return;
            };
            let sent = pod.run(move || send(&first, frontend.address)).await;
            if let Err(error) = sent.flatten() {
                // The client will retransmit.
                debug!(%error, "failed to resend the first packet of a connection");
            }
        })
    }

    fn connect_times(&self) -> BoxFuture<'_, io::Result<Vec<(Frontend, Duration)>>> {
        Box::pin(async move {
            let taken = self.times.lock().await;
            let times = self
                .in_node(|| nftables::take_spans(table::TABLE, table::TIMES))
                .await?;
            drop(taken);
            let frontends = self.frontends.lock().await;
            let of_frontends = times
                .into_iter()
                .filter_map(|(number, time)| Some((frontends.get(&number)?.0, time)));
            Ok(of_frontends.collect())
        })
    }

    fn counts(&self) -> BoxFuture<'_, io::Result<HashMap<Frontend, Counts>>> {
        Box::pin(async move {
            let denials = self.denials.clone();
            let read = self.in_node(move || {
                // Denials are read first, so that each of them is among the connections.
                denials.collect();
                Ok((ChainCounters::read()?, conntrack::open()?))
            });
            let (counted, entries) = read.await?;
            let mut counts: HashMap<Frontend, Counts> = HashMap::new();
            let mut frontends = self.frontends.lock().await;
            self.charge_denials(&mut frontends);
            for (number, (frontend, translated)) in frontends.iter() {
                let headers = match frontend.protocol {
                    Protocol::Tcp => TCP_HEADERS,
                    Protocol::Udp => UDP_HEADERS,
                };
                let [received, sent] = counted.data(*number, headers);
                let given: HashMap<_, _> = translated
                    .round_robin
                    .backends
                    .iter()
                    .map(|backend| (*backend, counted.connections(*number, *backend)))
                    .collect();
                let connections = translated.earlier + given.values().sum::<u64>();
                let entry = Counts {
                    received,
                    sent,
                    connections,
                    failures: counted.lost(*number) + translated.denied,
                    given,
                    denied: translated.denied_by_backend.clone(),
                    in_flight: HashMap::new(),
                };
                counts.insert(*frontend, entry);
            }
            for entry in entries {
                let frontend = frontends.get(&entry.mark).map(|(frontend, _)| frontend);
                if let Some(counts) = frontend.and_then(|frontend| counts.get_mut(frontend)) {
                    *counts.in_flight.entry(entry.backend).or_default() += 1;
                }
            }
            Ok(counts)
        })
    }
}

/// Sends an IP packet in the calling thread's namespace.
fn send(packet: &[u8], to: SocketAddrV4) -> io::Result<()> {
    let protocol = socket2::Protocol::from(libc::IPPROTO_RAW);
    let socket = Socket::new(Domain::IPV4, Type::RAW.nonblocking(), Some(protocol))?;
    socket.send_to(packet, &to.into()).map(drop)
}
