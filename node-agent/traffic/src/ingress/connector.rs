//! Connects the HTTP proxy to backends.

use std::{io, net::SocketAddr, sync::Arc};

use skiff_netns_proxy::{Dialer as _, remote::Connection};
use skiff_pod_network::DualRange;
use tokio::runtime::Handle;
use tokio_util::task::AbortOnDropHandle;

use crate::relay::{ClusterDialer, INGRESS_CLIENT};

/// Dials a local pod inside its namespace, a remote one through the relay, and any other address from the host.
pub(super) struct Connector {
    pub dialer: Arc<ClusterDialer>,
    /// The agent's runtime.
    pub runtime: Handle,
    /// The addresses of pods and of Services.
    pub cluster: [DualRange; 2],
}

#[async_trait::async_trait]
impl skiff_ingress::Connector for Connector {
    async fn connect(&self, backend: SocketAddr) -> io::Result<Connection> {
        if let Some(node) = self.dialer.remote(backend.ip()) {
            // Relay connections are pooled with the Service proxy's, so they must outlive the HTTP proxy's runtimes.
            let opening = self
                .runtime
                .spawn(async move { node.open(backend, INGRESS_CLIENT).await });
            return AbortOnDropHandle::new(opening).await?;
        }
        // An `auth-url` may name a Service of another namespace, which that has not opened.
        if !self.dialer.admits(INGRESS_CLIENT, backend) {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        let socket = self
            .dialer
            .namespace(backend.ip())
            .tcp_connect(backend, None)
            .await?;
        Ok(Connection::Socket(socket))
    }

    async fn connect_outside(&self, server: SocketAddr) -> io::Result<Connection> {
        if self
            .cluster
            .iter()
            .any(|range| range.contains(server.ip().to_canonical()))
        {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        self.connect(server).await
    }
}
