//! Outbound TCP: a transparent listener in the node namespace, a socket of the host per connection. The host
//! socket connects first, while the pod's SYN is held (`hold`).

use std::{
    io,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::Arc,
};

use nix::sys::resource::{Resource, getrlimit};
use skiff_netns_proxy::{
    accept::{ShedCounter, SpareDescriptor, accept_unshared, is_exhaustion},
    exposition::Exposition,
    netns::listen,
    parking::Parking,
    relay::{ByteCounts, MAX_CONNECT_TIME, abort, relay},
    share::{Share, SlotLimiter},
    succession::{Task, in_runtime},
};
use skiff_socket::budget::Pool;
use socket2::{Domain, Protocol, SockAddr, Socket, Type};
use tokio::{
    io::Interest,
    net::{TcpListener, TcpStream},
    time::timeout,
};
use tracing::{debug, warn};

use super::{
    InternalRanges, Relay,
    machine::{Destination, Machine},
    set_transparent,
};
use crate::{nftables::Family, policy, syn::SynAction};

static SHED: ShedCounter = ShedCounter::new(
    "skiff_egress_connections_shed_total",
    "Outbound connections reset for want of descriptors, or of a share of them",
);

/// Returns the count of outbound connections that were shed.
pub(crate) fn metrics() -> Exposition {
    SHED.metrics()
}

/// Returns the limiter that caps the connections of each pod. The process's descriptor budget caps their
/// total.
fn shares(families: usize) -> Arc<SlotLimiter> {
    let (descriptors, _) = getrlimit(Resource::RLIMIT_NOFILE).unwrap_or((1024, 1024));
    shares_of(usize::try_from(descriptors).unwrap_or(usize::MAX), families)
}

/// Two descriptors each; one pod, with an address of each family, may have a quarter of the connections.
fn shares_of(descriptors: usize, families: usize) -> Arc<SlotLimiter> {
    let connections = descriptors / 2;
    SlotLimiter::budgeted(connections, connections / 4 / families, Pool::Egress, 2)
}

/// Listens in the node namespace for connections of a family and relays each from the host's; returns the
/// port that packets have to be given to.
///
/// Bound to loopback, which pods can't reach: only what the rules hand over gets here.
pub(super) async fn start(family: Family, relay: &Relay) -> io::Result<(u16, Task)> {
    let listener = relay
        .node
        .run(move || {
            let bind = SocketAddr::new(family.loopback(), 0);
            let kind = Type::STREAM.nonblocking();
            let socket = Socket::new(Domain::for_address(bind), kind, Some(Protocol::TCP))?;
            set_transparent(&socket, bind)?;
            listen(&socket, &SockAddr::from(bind))?;
            io::Result::Ok(std::net::TcpListener::from(socket))
        })
        .await??;
    let port = listener.local_addr()?.port();
    let listener = in_runtime(|| TcpListener::from_std(listener))?;
    let outbound = Arc::clone(&relay.outbound);
    let task = Task::spawn(async move {
        let serve = |stream: TcpStream, client: SocketAddr| {
            outbound.accept(stream, client);
        };
        let shed = || {
            warn!("outbound connection reset: no descriptors left");
            SHED.add();
        };
        accept_unshared(listener, &SpareDescriptor::default(), shed, serve).await;
    });
    Ok((port, task))
}

/// Source and destination of a pod's connection.
type Ends = (SocketAddr, SocketAddr);

/// Opens host sockets for pods' connections of both families.
pub(crate) struct Outbound {
    machine: Machine,
    inside: InternalRanges,
    rules: policy::Shared,
    shares: Arc<SlotLimiter>,
    /// Connections to the world whose pods have not been accepted yet.
    parked: Parking<Ends, (TcpStream, Share)>,
}

impl Outbound {
    pub(super) fn new(
        machine: Machine,
        inside: InternalRanges,
        rules: &policy::Shared,
        families: usize,
    ) -> Self {
        Self {
            machine,
            inside,
            rules: Arc::clone(rules),
            shares: shares(families),
            parked: Parking::default(),
        }
    }

    /// Connects for a held SYN and parks the connection. `predial` asks a proxy that may listen at `to`; it
    /// runs only if the pod's policies allow the connection.
    pub async fn dial(
        &self,
        from: SocketAddr,
        to: SocketAddr,
        predial: impl Future<Output = SynAction>,
    ) -> SynAction {
        if !self.inside.may_leave(to.ip()) {
            // An address of the node namespace itself, which answers for it.
            return SynAction::Release(None);
        }
        let share = match self.admit(from, to) {
            Ok(share) => share,
            Err(error) => return SynAction::Refuse(error),
        };
        let backend = match predial.await {
            SynAction::Release(ticket) => ticket,
            other => return other,
        };
        match self.connect(from, to).await {
            Ok(world) => {
                if let Some(backend) = backend {
                    tokio::spawn(backend.wait());
                }
                SynAction::Release(Some(self.parked.park((from, to), (world, share))))
            }
            // The pod's own timeout decides; its next SYN starts another connect.
            Err(error) if error.kind() == io::ErrorKind::TimedOut => SynAction::Ignore,
            Err(error) => SynAction::Refuse(error),
        }
    }

    /// Checks the destination, the pod's policies and its share of connections.
    fn admit(&self, from: SocketAddr, to: SocketAddr) -> io::Result<Share> {
        if !self.inside.may_leave(to.ip()) || !policy::may_leave(&self.rules, from, to, libc::IPPROTO_TCP) {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        self.shares.take(from.ip()).ok_or_else(|| {
            SHED.add();
            io::Error::new(
                io::ErrorKind::QuotaExceeded,
                "the pod has too many outbound connections",
            )
        })
    }

    async fn connect(&self, from: SocketAddr, to: SocketAddr) -> io::Result<TcpStream> {
        let connected = timeout(MAX_CONNECT_TIME, self.connect_host_socket(from, to)).await?;
        if connected.as_ref().is_err_and(is_exhaustion) {
            SHED.add();
        }
        connected
    }

    async fn connect_host_socket(&self, from: SocketAddr, to: SocketAddr) -> io::Result<TcpStream> {
        let host = &self.machine.host;
        let protocol = skiff_netns_proxy::Protocol::Tcp;
        match self.machine.destination(protocol, from, to).await? {
            Destination::Named => host.tcp_connect(to, None).await,
            Destination::Inside(address) => self.machine.node.tcp_connect(address, None).await,
            Destination::Other(address, source) => {
                host.tcp_connect(address, source.map(|ip| (ip, 0).into())).await
            }
            // A program that listens at the named address keeps its clients, whatever a Service has on
            // loopback.
            Destination::Published(listener) => match host.tcp_connect(to, None).await {
                Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
                    host.tcp_connect(listener, Some((to.ip(), 0).into())).await
                }
                named => named,
            },
            Destination::Loopback => match host
                .tcp_connect((Ipv4Addr::LOCALHOST, to.port()).into(), None)
                .await
            {
                // A server that was told to listen on `localhost` may have only the IPv6 address.
                Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
                    let second = host.tcp_connect((Ipv6Addr::LOCALHOST, to.port()).into(), None);
                    second.await.or(Err(error))
                }
                first => first,
            },
        }
    }

    /// Connects for a pod that was accepted without a parked connection: the kernel cannot hold SYNs, or the
    /// handshake took too long.
    async fn connect_late(&self, client: &TcpStream, (from, to): Ends) -> io::Result<TcpStream> {
        tokio::select! {
            connected = self.connect(from, to) => connected,
            // The pod has reset the connection. A pod that has only half-closed it may still want the answer.
            _ = client.ready(Interest::ERROR) => Err(io::ErrorKind::ConnectionReset.into()),
        }
    }

    /// Starts to carry an accepted connection, or resets it at once, so that no descriptor waits uncounted.
    fn accept(self: &Arc<Self>, client: TcpStream, from: SocketAddr) {
        // The local address of a transparently accepted connection is the pod's destination.
        let Ok(to) = client.local_addr() else { return };
        let admitted = match self.parked.claim((from, to)) {
            Some((world, share)) => Ok((Some(world), share)),
            None => self.admit(from, to).map(|share| (None, share)),
        };
        match admitted {
            Ok((world, share)) => {
                tokio::spawn(Arc::clone(self).carry(client, (from, to), world, share));
            }
            Err(error) => {
                abort(&client);
                debug!(%from, %to, %error, "outbound connection refused");
            }
        }
    }

    /// Relays a connection to its end.
    async fn carry(
        self: Arc<Self>,
        client: TcpStream,
        (from, to): Ends,
        world: Option<TcpStream>,
        _share: Share,
    ) {
        let connected = match world {
            Some(world) => Ok(world),
            None => self.connect_late(&client, (from, to)).await,
        };
        let carried = match connected {
            Ok(world) => relay(client, world, &ByteCounts::default()).await,
            Err(error) => {
                abort(&client);
                Err(error)
            }
        };
        if let Err(error) = carried {
            debug!(%from, %to, %error, "outbound connection broke");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::*;

    #[test]
    fn a_pod_with_two_addresses_has_no_more_than_one_with_one() {
        let of_pod = |addresses: &[&str]| {
            let shares = shares_of(160, addresses.len());
            let addresses = addresses.iter().map(|text| text.parse::<IpAddr>().unwrap());
            let taken = addresses.flat_map(|ip| std::iter::from_fn(|| shares.take(ip)).collect::<Vec<_>>());
            taken.collect::<Vec<_>>().len()
        };
        assert_eq!(of_pod(&["10.42.3.2"]), 20);
        assert_eq!(of_pod(&["10.42.3.2", "fd00:42:0:3::2"]), 20);
    }
}
