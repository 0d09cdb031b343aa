//! Dials a backend before the client's handshake completes.
//!
//! A listening socket completes handshakes by itself, so a client would see an open port even when a policy
//! or every backend refuses. The pod network therefore holds a pod's SYN and asks a [`Predialer`] first. A
//! worker picks and retries backends as for any connection; the result is parked at the port, and claimed
//! when the listener accepts that client. A connection that arrives without one (from outside the cluster,
//! say) is dialled after accept(2).

use std::{
    io,
    net::{IpAddr, SocketAddr, UdpSocket},
    sync::{Arc, Weak},
};

use crate::{
    Protocol,
    parking::Ticket,
    port::{Environment, ListenerScope},
    succession::{self, Phase},
};

/// The outcome of a pre-dial.
pub enum Predial {
    /// Let the handshake go on. With a ticket, a backend connection waits for it; without, the proxy does not
    /// listen there or another node keeps the connection.
    Proceed(Option<Ticket>),
    /// Policies or the backends refused.
    Refused,
    /// The listener was inherited from the previous agent and its service is not known yet.
    NotReady,
}

/// The key of a parked connection. A client of a host listener is known by address only, because it picks its
/// port later or has it translated. Policies and affinity depend on nothing else, so its connections are
/// interchangeable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct ClientKey(IpAddr, Option<u16>);

impl ClientKey {
    /// `inside`: the client connects to a cluster address.
    pub fn new(client: SocketAddr, inside: bool) -> Self {
        Self(client.ip().to_canonical(), inside.then(|| client.port()))
    }
}

/// Pre-dials for the TCP listeners of a [`Proxy`](crate::Proxy), without keeping it alive. Dropping a future
/// cancels its dial.
#[derive(Clone)]
pub struct Predialer(pub(crate) Weak<Environment>);

impl Predialer {
    /// Pre-dials for a connection from `client` to the cluster address `to`.
    pub async fn cluster_address(&self, client: SocketAddr, to: SocketAddr) -> Predial {
        match self.0.upgrade() {
            Some(environment) => predial(&environment, client, to, ListenerScope::Node).await,
            None => Predial::Proceed(None),
        }
    }

    /// Pre-dials for a connection that this host is about to open or forward to `to`, which may be a node
    /// port, host port or external address of any node. `local_source` is the address that a listener of this
    /// host would see, if the connection does not come from one of the host's own sockets.
    pub async fn host_address(&self, to: SocketAddr, local_source: Option<IpAddr>) -> Predial {
        let Some(environment) = self.0.upgrade() else {
            return Predial::Proceed(None);
        };
        match route(&environment, to.ip()).await {
            Ok(Route {
                source,
                is_local: true,
            }) => {
                let client = SocketAddr::new(local_source.unwrap_or(source), 0);
                predial(&environment, client, to, ListenerScope::Host).await
            }
            Ok(Route { source, .. }) => environment.dialer.predial_remote(source, to).await,
            // The connection itself will fail the same way.
            Err(_) => Predial::Proceed(None),
        }
    }

    /// Whether a node port, host port or external address of the proxy has a listener at this address of the
    /// host.
    pub fn listens(&self, protocol: Protocol, address: SocketAddr) -> bool {
        self.0.upgrade().is_some_and(|environment| {
            let listened = &environment.listened;
            listened.port_at(protocol, address, ListenerScope::Host).is_some()
        })
    }

    /// Pre-dials for a connection that another node is about to open from `client` to `to`. Returns `None` if
    /// `to` is not an address of this host.
    pub async fn for_other_node(&self, client: IpAddr, to: SocketAddr) -> Option<Predial> {
        let environment = self.0.upgrade()?;
        // An address without a route is not one of this host.
        if !route(&environment, to.ip()).await.ok()?.is_local {
            return None;
        }
        Some(predial(&environment, SocketAddr::new(client, 0), to, ListenerScope::Host).await)
    }
}

async fn predial(
    environment: &Environment,
    client: SocketAddr,
    to: SocketAddr,
    place: ListenerScope,
) -> Predial {
    let inside = place == ListenerScope::Node;
    // The inherited listeners are checked first, because a listener moves from them to the registered ones.
    let is_inherited = environment
        .listeners
        .is_unclaimed(environment.namespace(place), to);
    let Some(port) = environment.listened.port_at(Protocol::Tcp, to, place) else {
        return if is_inherited {
            Predial::NotReady
        } else {
            Predial::Proceed(None)
        };
    };
    match environment.workers.predial(&port, client, place.via()).await {
        Ok(dialled) => Predial::Proceed(Some(port.parked.park(ClientKey::new(client, inside), dialled))),
        // The successor accepts the client, and holds it.
        Err(_) if (port.holds() || port.gate.fetch().is_some()) && succession::phase() == Phase::Draining => {
            Predial::Proceed(None)
        }
        Err(_) => Predial::Refused,
    }
}

/// The host's route to an address.
struct Route {
    source: IpAddr,
    /// The address is one of the host's.
    is_local: bool,
}

async fn route(environment: &Arc<Environment>, to: IpAddr) -> io::Result<Route> {
    // Connecting a UDP socket sends nothing.
    let source_from = move |from: IpAddr| {
        let socket = UdpSocket::bind((from, 0))?;
        socket.connect((to, 9))?;
        io::Result::Ok(socket.local_addr()?.ip())
    };
    let look_up = move || {
        let source = source_from(crate::netns::unspecified(to))?;
        // The route to a secondary IPv4 address has the primary one as its source.
        let is_local = source == to || to.is_ipv4() && source_from(to).is_ok();
        Ok(Route { source, is_local })
    };
    environment.host.run(look_up).await?
}
