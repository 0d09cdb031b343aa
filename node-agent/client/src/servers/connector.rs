//! The agent's own connections to the API servers.
//!
//! These connections choose their server as the forwarder does. They do not pass its port, which any local
//! process can exhaust.

use std::{io, net::SocketAddr, sync::Arc};

use futures::{FutureExt as _, TryFutureExt as _};
use rustls::pki_types::ServerName;
use skiff_streaming::tunnel;
use skiff_tasks::Tasks;
use tokio::runtime::Handle;

use super::{Servers, TlsSource, forward, socket::ServerSocket};
use crate::connection::Transport;

/// Connects to whichever server is healthy.
#[derive(Clone)]
pub(crate) struct Connector {
    pub(super) servers: Arc<Servers>,
    /// The forwarder's address, which requests name as their host.
    pub address: SocketAddr,
}

impl Connector {
    /// Opens a connection, which fails when its server is lost.
    pub(super) fn connect(&self) -> impl Future<Output = io::Result<ServerSocket>> + use<> {
        let servers = Arc::clone(&self.servers);
        async move {
            let (socket, lost) = forward::connect(&servers).await?;
            Ok(ServerSocket::new(socket, lost))
        }
    }

    /// Returns the transport of the API client, whose connections `runtime` drives. The transport reconnects
    /// when the server on this machine has recovered.
    pub(crate) fn transport(&self, tls: TlsSource, runtime: &Handle, tasks: &Tasks) -> Arc<Transport> {
        let _entered = runtime.enter();
        let connector = self.clone();
        let transport = Transport::new(self.address, move || connector.connect(), move || tls.get());
        let servers = Arc::clone(&self.servers);
        let same = Arc::clone(&transport);
        tasks.spawn_until_stop(async move {
            loop {
                servers.failed_back.notified().await;
                same.reconnect();
            }
        });
        transport
    }

    /// Returns the settings of a node's tunnel.
    pub(crate) fn tunnel(&self, tls: TlsSource, node: String) -> tunnel::Config {
        let connector = self.clone();
        tunnel::Config {
            server: self.address.to_string(),
            server_name: ServerName::IpAddress(self.address.ip().into()),
            connect: Arc::new(move || connector.connect().map_ok(|socket| Box::new(socket) as _).boxed()),
            tls: Arc::new(move || tls.get()),
            node,
        }
    }
}
