//! Connects the HTTP proxy to backends.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use skiff_ingress::Reach;
use skiff_netns_proxy::{Dialer as _, remote::Connection, source::Origin};
use skiff_pod_network::DualRange;
use tokio::runtime::Handle;
use tokio_util::task::AbortOnDropHandle;

use crate::relay::{ClusterDialer, FOREIGN_CLIENT, INGRESS_CLIENT};

/// Dials a local pod from the node namespace, a remote one through the relay, and any other address from the
/// host.
pub(super) struct Connector {
    pub dialer: Arc<ClusterDialer>,
    /// The agent's runtime.
    pub runtime: Handle,
    /// The addresses of pods and of Services.
    pub cluster: [DualRange; 2],
}

#[async_trait::async_trait]
impl skiff_ingress::Connector for Connector {
    async fn connect(&self, backend: SocketAddr, reach: Reach) -> io::Result<Connection> {
        if reach == Reach::Outside
            && self
                .cluster
                .iter()
                .any(|range| range.contains(backend.ip().to_canonical()))
        {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        let client = if reach == Reach::Own {
            INGRESS_CLIENT
        } else {
            FOREIGN_CLIENT
        };
        if let Some(node) = self.dialer.remote(backend.ip()) {
            // Relay connections are pooled with the Service proxy's, so they must outlive the HTTP proxy's
            // runtimes.
            let opening = self
                .runtime
                .spawn(async move { node.open(backend, client).await });
            return AbortOnDropHandle::new(opening).await?;
        }
        if reach != Reach::Own && !self.dialer.admits(client, backend) {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        let socket = self
            .dialer
            .namespace(backend.ip())
            .tcp_connect(backend, None)
            .await?;
        Ok(Connection::Socket(socket))
    }

    fn is_forged(&self, client: IpAddr) -> bool {
        self.dialer.origin(client) == Origin::Forged
    }
}
