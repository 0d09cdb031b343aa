//! Reads held SYNs, has their destinations dialled, and then releases or refuses them.

use std::{
    collections::HashMap,
    io,
    net::{IpAddr, SocketAddr},
    pin::pin,
    sync::Arc,
    time::Duration,
};

use nix::sys::resource::{Resource, getrlimit};
use skiff_netns_proxy::{accept::ShedCounter, exposition::Exposition, share::SlotLimiter, succession::Task};
use socket2::{Domain, Protocol, Socket, Type};
use tokio::{
    sync::Notify,
    task::JoinSet,
    time::{Instant, sleep_until},
};
use tracing::{debug, warn};

use super::{Handshake, Syn, SynAction};
use crate::{Error, log::Log, nftables::Family};

/// The limit on handshakes held at once, of which one source address may have a quarter. Their dials draw on
/// the descriptor budget.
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

/// Raw sockets of one family. They are two because refusals for a pod that does not answer ARP fill a
/// socket's buffer, which must not stop releases.
pub(crate) struct RawSockets {
    pub release: Socket,
    refuse: Socket,
}

impl RawSockets {
    /// Opens the sockets in the calling thread's namespace.
    pub fn open(family: Family) -> Result<Self, Error> {
        let domain = Domain::for_address(SocketAddr::new(family.unspecified(), 0));
        let open = || {
            Socket::new(
                domain,
                Type::RAW.nonblocking(),
                Some(Protocol::from(libc::IPPROTO_RAW)),
            )
            .map_err(Error::during("open a raw socket"))
        };
        Ok(Self {
            release: open()?,
            refuse: open()?,
        })
    }

    /// Gives all packets of both sockets this mark.
    pub fn set_mark(&self, mark: u32) -> Result<(), Error> {
        let marked = self.release.set_mark(mark).and(self.refuse.set_mark(mark));
        marked.map_err(Error::during("mark a socket"))
    }
}

/// Connects to the real destination of a held SYN.
pub(crate) trait Dial: Send + Sync + 'static {
    /// Returns the answer for the SYN. Dropping the future cancels the dial.
    fn dial(&self, from: SocketAddr, to: SocketAddr) -> impl Future<Output = SynAction> + Send;
}

/// The state that all held handshakes of a namespace share.
pub(crate) struct Answerer<D> {
    dialer: Arc<D>,
    shares: Arc<SlotLimiter>,
    raw: HashMap<Family, RawSockets>,
}

impl<D: Dial> Answerer<D> {
    /// Answers the SYNs of `logs` until the tasks are dropped.
    pub fn start(dialer: Arc<D>, logs: Vec<Log>, raw: HashMap<Family, RawSockets>) -> Vec<Task> {
        let (descriptors, _) = getrlimit(Resource::RLIMIT_NOFILE).unwrap_or((1024, 1024));
        let most = usize::try_from(descriptors / 2).map_or(MAX_HELD, |most| most.min(MAX_HELD));
        let shares = SlotLimiter::new(most, most / 4);
        let answerer = Arc::new(Self { dialer, shares, raw });
        let read = |log| Task::spawn(Arc::clone(&answerer).read(log));
        logs.into_iter().map(read).collect()
    }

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
                    // A task fails only by a panic, which the panic hook reports.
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
                let answerer = Arc::clone(&self);
                let retransmitted = Arc::new(Notify::new());
                held.insert(handshake, Arc::clone(&retransmitted));
                tasks.spawn(async move {
                    answerer.answer(&syn, &retransmitted).await;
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
        let Some(raw) = self.raw.get(&Family::from_ip(to.ip())) else {
            return;
        };
        match while_client_waits(self.dialer.dial(from, to), retransmitted).await {
            SynAction::Release(ticket) => {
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
            SynAction::Refuse(error) => {
                debug!(%from, %to, %error, "refused a connection");
                let packet = match error.kind() {
                    kind @ (io::ErrorKind::NetworkUnreachable | io::ErrorKind::HostUnreachable) => {
                        syn.unreachable(kind)
                    }
                    _ => syn.reset(),
                };
                send(&raw.refuse, &packet, from.ip());
            }
            SynAction::Ignore => {}
        }
    }
}

/// Awaits `dial` for as long as the client retransmits its SYN. TCP at most doubles the interval, starting at
/// one second, so the next gap is at most a second longer than the whole wait so far.
async fn while_client_waits(dial: impl Future<Output = SynAction>, retransmitted: &Notify) -> SynAction {
    let first = Instant::now();
    let mut deadline = first + RETRANSMIT_GRACE;
    let mut dial = pin!(dial);
    loop {
        tokio::select! {
            biased;
            action = &mut dial => return action,
            () = retransmitted.notified() => deadline = Instant::now() + first.elapsed() + RETRANSMIT_GRACE,
            () = sleep_until(deadline) => return SynAction::Ignore,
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
            let retransmitted = Notify::new();
            let start = Instant::now();
            let client = async {
                for second in retransmissions {
                    sleep_until(start + Duration::from_secs(*second)).await;
                    retransmitted.notify_one();
                }
            };
            let (action, ()) =
                tokio::join!(while_client_waits(std::future::pending(), &retransmitted), client);
            assert!(matches!(action, SynAction::Ignore));
            assert_eq!(start.elapsed().as_secs(), end);
        }
    }
}
