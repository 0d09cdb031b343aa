//! Connections of probes and lifecycle hooks.

use std::{
    fmt, io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use hyper_util::rt::TokioIo;
use k8s_openapi::{
    api::core::v1::{Container, Pod},
    apimachinery::pkg::util::intstr::IntOrString,
};
use rustls::{ClientConfig, pki_types::ServerName};
use skiff_netns_proxy::accept::{is_exhaustion, is_local_failure};
use skiff_objects::PodFacts as _;
use skiff_pod_network::PodNetwork;
use tokio::net::TcpStream;
use tokio_rustls::{TlsConnector, client::TlsStream};
use tokio_util::either::Either;

use super::ProbeFailure;
use crate::context::Context;

/// The reason that the `port` of a probe or hook is invalid.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PortError {
    #[error("the container has no port named {0:?}")]
    UnknownName(String),
    #[error("{0} is not a port")]
    OutOfRange(i32),
}

/// A host, by address or name, and a port.
#[derive(Clone, Debug)]
pub(crate) struct Endpoint {
    pub host: String,
    pub port: u16,
}

impl Endpoint {
    /// Returns where a probe or hook connects to: the pod's `ip`, unless it names another host.
    pub fn new(
        container: &Container,
        host: Option<&str>,
        port: &IntOrString,
        ip: IpAddr,
    ) -> Result<Self, PortError> {
        let host = host.filter(|host| !host.is_empty());
        Ok(Self {
            host: host.map_or_else(|| ip.to_string(), str::to_owned),
            port: port_number(container, port)?,
        })
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

fn port_number(container: &Container, port: &IntOrString) -> Result<u16, PortError> {
    let number = match port {
        IntOrString::Int(number) => *number,
        IntOrString::String(name) => {
            let mut ports = container.ports.iter().flatten();
            let named = ports.find(|port| port.name.as_deref() == Some(name));
            let number = name.parse().ok().or(named.map(|port| port.container_port));
            number.ok_or_else(|| PortError::UnknownName(name.clone()))?
        }
    };
    u16::try_from(number).map_err(|_| PortError::OutOfRange(number))
}

/// The protocol that a TLS connection carries. Only HTTP/2 is announced in the handshake.
#[derive(PartialEq)]
pub(super) enum Tls {
    Http1,
    Http2,
}

/// A connection with or without TLS.
pub(super) type Stream = TokioIo<Either<TcpStream, Box<TlsStream<TcpStream>>>>;

/// Connects on behalf of one pod.
#[derive(Clone)]
pub(crate) struct Client {
    /// `None` connects from the host's network namespace.
    pub(super) network: Option<Arc<PodNetwork>>,
    pub(super) is_host_network: bool,
    /// The address of a [confined](crate::confine) pod, whose loopback stands for the host's.
    pub(super) confined_at: Option<IpAddr>,
    pub(super) tls: Arc<ClientConfig>,
}

impl Client {
    /// Returns a client that connects from the node's network namespace. For a `hostNetwork` pod it connects
    /// from the host's, where that has a route.
    pub fn new(context: &Context, pod: &Pod, ip: IpAddr) -> Self {
        Self {
            network: context.traffic.network_now(),
            is_host_network: pod.uses_host_network(),
            confined_at: crate::confine::is_confined(pod, &context.node.name).then_some(ip),
            tls: Arc::clone(&context.probe_tls),
        }
    }

    /// Tries the addresses of `endpoint` in turn. The node's resolver looks a name up, as with the kubelet.
    pub(super) async fn connect(&self, endpoint: &Endpoint) -> Result<TcpStream, ProbeFailure> {
        let host = endpoint.host.as_str();
        let addresses = tokio::net::lookup_host((host, endpoint.port)).await;
        // A resolver that cannot open its files or a socket may just report an unknown name.
        let addresses = addresses.map_err(|error| {
            let mut errors = [Some(error), std::fs::File::open("/dev/null").err()]
                .into_iter()
                .flatten();
            match errors.find(is_exhaustion) {
                Some(error) => ProbeFailure::Errored(format!("dial tcp: lookup {host}: {error}")),
                None => no_such_host(host),
            }
        })?;
        let mut failed = None;
        let mut errored = None;
        for address in addresses {
            let inside = match (self.confined_at, &self.network) {
                (Some(ip), Some(network)) if address.ip().is_loopback() => network.pod(ip),
                _ => None,
            };
            let connected = match (inside, &self.network) {
                (Some(namespace), _) => namespace.tcp_connect(address, None).await,
                (None, Some(network)) if !self.is_host_network || network.is_redirected(address.ip()) => {
                    network.connect(address).await
                }
                _ => TcpStream::connect(address).await,
            };
            match connected {
                Ok(stream) => return Ok(stream),
                // An error without an errno is not the kernel's: the namespace's thread did not create the
                // socket.
                Err(error) if is_exhaustion(&error) || error.raw_os_error().is_none() => {
                    return Err(ProbeFailure::Errored(refused(address, &error)));
                }
                // No source address or port is available. Another address of the name may still work.
                Err(error) if is_local_failure(&error) => {
                    errored.get_or_insert(ProbeFailure::Errored(refused(address, &error)));
                }
                Err(error) => {
                    failed.get_or_insert(ProbeFailure::Failed(refused(address, &error)));
                }
            }
        }
        Err(failed.or(errored).unwrap_or_else(|| no_such_host(host)))
    }

    /// Connects, and makes a TLS handshake if `tls` is given.
    pub(super) async fn open(&self, endpoint: &Endpoint, tls: Option<Tls>) -> Result<Stream, ProbeFailure> {
        let stream = self.connect(endpoint).await?;
        if tls.is_none() {
            return Ok(TokioIo::new(Either::Left(stream)));
        }
        let mut config = Arc::clone(&self.tls);
        if tls == Some(Tls::Http2) {
            Arc::make_mut(&mut config).alpn_protocols = vec![b"h2".to_vec()];
        }
        let name = ServerName::try_from(endpoint.host.clone())
            .map_err(|error| ProbeFailure::Failed(error.to_string()))?;
        let stream = TlsConnector::from(config).connect(name, stream).await;
        let stream = stream.map_err(|error| ProbeFailure::Failed(error.to_string()))?;
        Ok(TokioIo::new(Either::Right(Box::new(stream))))
    }
}

fn no_such_host(host: &str) -> ProbeFailure {
    ProbeFailure::Failed(format!("dial tcp: lookup {host}: no such host"))
}

/// Returns a TLS configuration that accepts any certificate, as the kubelet's probes do: they check for an
/// answer, not for an identity.
pub(crate) fn trusting_tls() -> ClientConfig {
    skiff_socket::tls::unverified_client().with_no_client_auth()
}

/// Describes a failed connection in the kubelet's words, which people search for.
pub fn refused(address: SocketAddr, error: &io::Error) -> String {
    let text = match error.raw_os_error() {
        Some(code) => nix::errno::Errno::from_raw(code).desc().to_lowercase(),
        None => error.to_string(),
    };
    format!("dial tcp {address}: connect: {text}")
}
