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
use skiff_pod_network::PodNetwork;
use tokio::net::TcpStream;
use tokio_rustls::{TlsConnector, client::TlsStream};
use tokio_util::either::Either;

use crate::{agent::Agent, pod::model};

/// A host, by address or name, and a port.
#[derive(Clone, Debug)]
pub(crate) struct Endpoint {
    pub host: String,
    pub port: u16,
}

impl Endpoint {
    /// Returns where a probe or hook connects to: the pod's `ip`, unless it names another host.
    pub fn of(
        container: &Container,
        host: Option<&str>,
        port: &IntOrString,
        ip: IpAddr,
    ) -> Result<Self, String> {
        let host = host.filter(|host| !host.is_empty());
        Ok(Self {
            host: host.map_or_else(|| ip.to_string(), str::to_owned),
            port: port_number(container, port)?,
        })
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.host.contains(':') {
            true => write!(f, "[{}]:{}", self.host, self.port),
            false => write!(f, "{}:{}", self.host, self.port),
        }
    }
}

fn port_number(container: &Container, port: &IntOrString) -> Result<u16, String> {
    let number = match port {
        IntOrString::Int(number) => *number,
        IntOrString::String(name) => {
            let mut ports = container.ports.iter().flatten();
            let named = ports.find(|port| port.name.as_deref() == Some(name));
            let number = name.parse().ok().or(named.map(|port| port.container_port));
            number.ok_or_else(|| format!("the container has no port named {name:?}"))?
        }
    };
    u16::try_from(number).map_err(|_| format!("{number} is not a port"))
}

/// A connection with or without TLS.
pub(super) type Stream = TokioIo<Either<TcpStream, Box<TlsStream<TcpStream>>>>;

/// Connects on behalf of one pod.
#[derive(Clone)]
pub(crate) struct Client {
    /// `None` connects from the host's network namespace.
    pub(super) network: Option<Arc<PodNetwork>>,
    pub(super) tls: Arc<ClientConfig>,
}

impl Client {
    /// Connects from the node namespace, or for `hostNetwork` from the host's.
    pub fn of(agent: &Agent, pod: &Pod) -> Self {
        Self {
            network: agent.network_now().filter(|_| !model::host_network(pod)),
            tls: Arc::clone(&agent.probe_tls),
        }
    }

    /// Tries the addresses of `endpoint` in turn. The node's resolver looks a name up, as with the kubelet.
    pub(super) async fn connect(&self, endpoint: &Endpoint) -> Result<TcpStream, String> {
        let addresses = tokio::net::lookup_host((endpoint.host.as_str(), endpoint.port)).await;
        let mut first_error = None;
        for address in addresses.into_iter().flatten() {
            let connected = match &self.network {
                Some(network) => network.connect(address).await,
                None => TcpStream::connect(address).await,
            };
            match connected {
                Ok(stream) => return Ok(stream),
                Err(error) => first_error = first_error.or(Some(refused(address, &error))),
            }
        }
        Err(first_error.unwrap_or_else(|| format!("dial tcp: lookup {}: no such host", endpoint.host)))
    }

    /// Connects, with TLS if `secure`. `http2` is the protocol to announce then.
    pub(super) async fn open(
        &self,
        endpoint: &Endpoint,
        secure: bool,
        http2: bool,
    ) -> Result<Stream, String> {
        let stream = self.connect(endpoint).await?;
        if !secure {
            return Ok(TokioIo::new(Either::Left(stream)));
        }
        let mut config = Arc::clone(&self.tls);
        if http2 {
            Arc::make_mut(&mut config).alpn_protocols = vec![b"h2".to_vec()];
        }
        let name = ServerName::try_from(endpoint.host.clone()).map_err(|error| error.to_string())?;
        let stream = TlsConnector::from(config).connect(name, stream).await;
        let stream = stream.map_err(|error| error.to_string())?;
        Ok(TokioIo::new(Either::Right(Box::new(stream))))
    }
}

/// Describes a failed connection in the kubelet's words, which people search for.
pub(crate) fn refused(address: SocketAddr, error: &io::Error) -> String {
    let text = match error.raw_os_error() {
        Some(code) => nix::errno::Errno::from_raw(code).desc().to_lowercase(),
        None => error.to_string(),
    };
    format!("dial tcp {address}: connect: {text}")
}
