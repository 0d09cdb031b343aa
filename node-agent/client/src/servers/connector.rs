//! The agent's own connections to the API servers.
//!
//! They enter the forwarder through a socket pair instead of its port, which any local process can fill.

use std::{future::ready, io, net::SocketAddr, sync::Arc};

use anyhow::Context as _;
use hyper_timeout::TimeoutConnector;
use hyper_util::{
    client::legacy,
    rt::{TokioExecutor, TokioIo},
};
use kube::{
    Client, Config,
    client::{Body, ConfigExt as _, retry::RetryPolicy},
};
use rustls::pki_types::ServerName;
use skiff_streaming::tunnel;
use tokio::net::UnixStream;
use tower::{BoxError, ServiceBuilder, retry::RetryLayer, service_fn};

use super::{Servers, TlsSource, forward::forward};

/// Connects to whichever server is healthy.
#[derive(Clone)]
pub(crate) struct Connector {
    pub(super) servers: Arc<Servers>,
    /// The forwarder's address, which requests name as their host.
    pub address: SocketAddr,
}

impl Connector {
    /// Opens a connection, which is closed if no server accepts it or its server is lost.
    pub(super) fn connect(&self) -> io::Result<UnixStream> {
        let (ours, near) = UnixStream::pair()?;
        tokio::spawn(forward(Arc::clone(&self.servers), near));
        Ok(ours)
    }

    /// Builds a client with the credentials and timeouts of `config`, and kube's retries.
    pub(super) fn client(&self, mut config: Config) -> anyhow::Result<Client> {
        config.cluster_url = format!("https://{}", self.address)
            .parse()
            .context("build the forwarder's URL")?;
        let connector = self.clone();
        let plain = service_fn(move |_: http::Uri| ready(connector.connect().map(TokioIo::new)));
        let tls = config.rustls_https_connector_with_connector(plain);
        let mut timed = TimeoutConnector::new(tls.context("TLS of the kubeconfig")?);
        timed.set_connect_timeout(config.connect_timeout);
        timed.set_write_timeout(config.write_timeout);
        let service = ServiceBuilder::new()
            .layer(config.base_uri_layer())
            .layer(RetryLayer::new(RetryPolicy::server_retry()))
            .map_err(BoxError::from)
            .service(legacy::Builder::new(TokioExecutor::new()).build::<_, Body>(timed));
        Ok(Client::new(service, config.default_namespace))
    }

    /// Returns the settings of a node's tunnel.
    pub(crate) fn tunnel(&self, tls: TlsSource, node: String) -> tunnel::Config {
        let connector = self.clone();
        tunnel::Config {
            server: self.address.to_string(),
            server_name: ServerName::IpAddress(self.address.ip().into()),
            connect: Arc::new(move || connector.connect()),
            tls: Arc::new(move || tls.get()),
            node,
        }
    }
}
