//! The kubelet endpoint: a read-only HTTPS port for metrics scrapers. Logs, exec and the pod list go only
//! through the tunnel.

mod access;
mod server;
mod tls;

use std::{
    fmt, io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener},
    str::FromStr,
    sync::Arc,
};

use anyhow::Context as _;
use skiff_node_client::NodeContext;
use skiff_tasks::Tasks;
use socket2::{Domain, Socket, Type};
use tracing::{info, warn};

use crate::endpoint::stream::Streams;

const DEFAULT_PORT: u16 = 10250;
const BACKLOG: i32 = 128;

/// Where the kubelet endpoint listens.
#[derive(Clone, Debug, Default)]
pub struct KubeletConfig {
    /// `None`: 10250, or any free port if that is taken.
    pub port: Option<KubeletPort>,
    /// `None`: all addresses, unless the node's address or those of its node ports are loopback addresses.
    pub address: Option<IpAddr>,
}

impl KubeletConfig {
    /// Returns the port that the endpoint tries first; `None` if it is off.
    pub(crate) fn preferred_port(&self) -> Option<u16> {
        match self.port {
            Some(KubeletPort::Off) => None,
            Some(KubeletPort::Number(port)) => Some(port),
            None => Some(DEFAULT_PORT),
        }
    }
}

/// An explicit choice of the port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KubeletPort {
    /// No endpoint.
    Off,
    /// This port and no other; 0 is any free one.
    Number(u16),
}

impl FromStr for KubeletPort {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "off" => Ok(Self::Off),
            _ => text
                .parse()
                .map(Self::Number)
                .or(Err("expected a port from 0 to 65535, or off")),
        }
    }
}

impl fmt::Display for KubeletPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Off => f.write_str("off"),
            Self::Number(port) => port.fmt(f),
        }
    }
}

/// The endpoint's socket. It is bound before the Node is registered, which advertises its port.
pub(crate) struct KubeletSocket {
    listener: Option<TcpListener>,
    port: u16,
}

impl KubeletSocket {
    /// Binds the socket, unless the endpoint is off.
    pub fn bind(
        config: &KubeletConfig,
        node_ip: Option<IpAddr>,
        node_port_addresses: &[IpAddr],
    ) -> anyhow::Result<Self> {
        let address = config.address.or(loopback_only(node_ip, node_port_addresses));
        let listener = match config.port {
            Some(KubeletPort::Off) => Ok(None),
            Some(KubeletPort::Number(port)) => listen(address, port).map(Some),
            None => listen_preferring(address, DEFAULT_PORT).map(Some),
        };
        let listener =
            listener.context("listen on the kubelet endpoint; check --kubelet-port and --kubelet-address")?;
        let bound = listener.as_ref().map(TcpListener::local_addr).transpose()?;
        if let Some(address) = bound {
            info!(%address, "kubelet endpoint listens");
        }
        Ok(Self {
            listener,
            port: bound.map_or(0, |address| address.port()),
        })
    }

    /// Returns the port, or 0 if the endpoint is off.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Serves the endpoint until the agent stops.
    pub fn serve(self, node: Arc<NodeContext>, streams: Arc<Streams>, tasks: &Tasks) {
        match self.listener.map(tokio::net::TcpListener::from_std) {
            Some(Ok(listener)) => tasks.spawn_until_stop(server::run(listener, node, streams)),
            Some(Err(error)) => warn!(%error, "failed to start the kubelet endpoint"),
            None => {}
        }
    }
}

/// Returns a loopback address if the node was told to stay off the network.
fn loopback_only(node_ip: Option<IpAddr>, node_ports: &[IpAddr]) -> Option<IpAddr> {
    match node_ip {
        Some(ip) if ip.is_loopback() => Some(ip),
        _ if node_ports.iter().all(IpAddr::is_loopback) => node_ports.first().copied(),
        _ => None,
    }
}

/// Takes any free port if another cluster or a kubelet on this machine has the preferred one.
fn listen_preferring(address: Option<IpAddr>, port: u16) -> io::Result<TcpListener> {
    match listen(address, port) {
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => listen(address, 0),
        outcome => outcome,
    }
}

/// Without an address, listens on all those of both families, or of IPv4 on a host without IPv6.
fn listen(address: Option<IpAddr>, port: u16) -> io::Result<TcpListener> {
    let bind = |ip: IpAddr| {
        let address = SocketAddr::new(ip, port);
        let socket = Socket::new(Domain::for_address(address), Type::STREAM.nonblocking(), None)?;
        if ip.is_ipv6() {
            socket.set_only_v6(false)?;
        }
        socket.set_reuse_address(true)?;
        socket.bind(&address.into())?;
        socket.listen(BACKLOG)?;
        Ok(socket.into())
    };
    match address {
        Some(ip) => bind(ip),
        None => bind(Ipv6Addr::UNSPECIFIED.into()).or_else(|_: io::Error| bind(Ipv4Addr::UNSPECIFIED.into())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_taken_port_is_replaced_only_if_it_is_a_preference() {
        let loopback = Some(Ipv4Addr::LOCALHOST.into());
        let taken = listen(loopback, 0).unwrap();
        let port = taken.local_addr().unwrap().port();
        assert_eq!(
            listen(loopback, port).unwrap_err().kind(),
            io::ErrorKind::AddrInUse
        );
        assert_ne!(
            listen_preferring(loopback, port)
                .unwrap()
                .local_addr()
                .unwrap()
                .port(),
            port
        );
    }

    #[test]
    fn a_node_that_is_kept_off_the_network_opens_no_port_there() {
        let [local, public]: [IpAddr; 2] = [[127, 0, 0, 1].into(), [192, 0, 2, 1].into()];
        assert_eq!(loopback_only(Some(local), &[]), Some(local));
        assert_eq!(loopback_only(Some(public), &[local]), Some(local));
        assert_eq!(loopback_only(None, &[local, public]), None);
        assert_eq!(loopback_only(None, &[]), None);
    }

    #[test]
    fn a_port_is_a_number_or_off() {
        for text in ["off", "0", "10250"] {
            assert_eq!(text.parse::<KubeletPort>().unwrap().to_string(), text);
        }
        for text in ["", "on", "-1", "65536"] {
            assert!(text.parse::<KubeletPort>().is_err(), "{text}");
        }
    }
}
