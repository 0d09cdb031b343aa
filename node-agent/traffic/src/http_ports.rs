//! The host's TCP ports on which the HTTP proxy listens. The Ingress and Gateways can share one.

use std::{
    collections::HashMap,
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener},
    sync::{Arc, Weak},
    time::Duration,
};

use skiff_ingress::Server;
use skiff_netns_proxy::{ClosedListeners, Proxy, netns::Locality};
use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;

/// How long requests may take to finish after their port has closed.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);

/// The addresses that a port is opened on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Place {
    /// One address of the node, or all of them.
    Node(Option<IpAddr>),
    /// An address of the LoadBalancer pool, which the node need not have.
    Pool(IpAddr),
}

/// An open port. Dropping it leaves the socket open in the process that holds it for the next agent.
pub(crate) struct Port {
    pub address: SocketAddr,
    server: Server,
    /// A duplicate of the server's socket.
    socket: TcpListener,
    closed: Arc<ClosedListeners>,
}

impl Port {
    /// Releases the port. After its last user it closes at once, and requests finish in the background.
    pub fn close(self: Arc<Self>) {
        // The port is noted before it stops counting as open, and again once it accepts nothing more.
        self.closed.note(self.address);
        if let Some(port) = Arc::into_inner(self) {
            tokio::spawn(port.server.stop(DRAIN_TIMEOUT));
            shut_down(&port.socket);
            port.closed.note(port.address);
        }
    }
}

/// Ends listening for all holders of the socket, such as the monitor or systemd, which keep it across
/// restarts of the agent.
fn shut_down(socket: &TcpListener) {
    // The call fails only for a socket that has stopped listening already.
    let _ = rustix::net::shutdown(socket, rustix::net::Shutdown::Both);
}

/// All open ports.
#[derive(Default)]
pub(crate) struct HttpPorts {
    open: Mutex<HashMap<(Place, u16), Weak<Port>>>,
    /// Is cancelled once the proxy has the Gateways' routes. The Ingress waits for that, because their
    /// clients may be queued on its ports.
    pub gateways_loaded: CancellationToken,
}

impl HttpPorts {
    /// Whether an open port gets the connections to the local address `to`.
    pub async fn serves(&self, to: SocketAddr) -> bool {
        let open = self.open.lock().await;
        let mut places = open
            .iter()
            .filter(|((_, number), port)| *number == to.port() && port.strong_count() > 0);
        places.any(|((place, _), _)| match place {
            Place::Node(None) => true,
            Place::Node(Some(ip)) | Place::Pool(ip) => ip.is_unspecified() || *ip == to.ip(),
        })
    }

    /// Makes `http` serve a port that `owner` holds, unless it does already.
    pub async fn open(
        &self,
        binder: &Proxy,
        owner: &str,
        http: &skiff_ingress::Proxy,
        place: Place,
        number: u16,
    ) -> io::Result<Arc<Port>> {
        let mut open = self.open.lock().await;
        open.retain(|_, port| port.strong_count() > 0);
        if let Some(port) = open.get(&(place, number)).and_then(Weak::upgrade) {
            return Ok(port);
        }
        let same_number = open.iter().filter(|((_, other), _)| *other == number);
        let siblings: Vec<_> = same_number.filter_map(|(_, port)| port.upgrade()).collect();
        let sockets: Vec<_> = siblings.iter().map(|port| &port.socket).collect();
        let bound = bind(binder, owner, place, number, &sockets).await;
        // The other users of the siblings may have left meanwhile, so these may be the last references.
        siblings.into_iter().for_each(Port::close);
        let original = bound?;
        let socket = original.try_clone();
        if socket.is_err() {
            shut_down(&original);
        }
        let socket = socket?;
        let address = socket.local_addr()?;
        let server = http.serve(vec![original]);
        if server.is_err() {
            shut_down(&socket);
        }
        let server = server?;
        let port = Arc::new(Port {
            address,
            server,
            socket,
            closed: binder.closed_listeners(),
        });
        open.insert((place, address.port()), Arc::downgrade(&port));
        Ok(port)
    }
}

async fn bind(
    binder: &Proxy,
    owner: &str,
    place: Place,
    port: u16,
    siblings: &[&TcpListener],
) -> io::Result<TcpListener> {
    let locality = match place {
        Place::Pool(_) => Locality::Foreign,
        _ => Locality::Assigned,
    };
    let listen = |ip: IpAddr| binder.host_listener(owner, (ip, port).into(), locality, siblings);
    if let Place::Pool(ip) | Place::Node(Some(ip)) = place {
        return listen(ip).await;
    }
    match listen(Ipv6Addr::UNSPECIFIED.into()).await {
        Err(error)
            if matches!(
                error.raw_os_error(),
                Some(libc::EAFNOSUPPORT | libc::EADDRNOTAVAIL)
            ) =>
        {
            listen(Ipv4Addr::UNSPECIFIED.into()).await
        }
        bound => bound,
    }
}
