//! The agent's own connections to the API servers.
//!
//! These connections enter the forwarder through a socket pair instead of its port, which any local process
//! can exhaust.

use std::{future::ready, io, net::SocketAddr, sync::Arc};

use rustls::pki_types::ServerName;
use skiff_streaming::tunnel;
use skiff_tasks::Tasks;
use tokio::{net::UnixStream, runtime::Handle};

use super::{Servers, TlsSource, forward::forward};
use crate::connection::Transport;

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

    /// Returns the transport of the API client, whose connections `runtime` drives. The transport reconnects
    /// when the server on this machine has recovered.
    pub(crate) fn transport(&self, tls: TlsSource, runtime: &Handle, tasks: &Tasks) -> Arc<Transport> {
        let _entered = runtime.enter();
        let connector = self.clone();
        let transport = Transport::new(
            self.address,
            move || ready(connector.connect()),
            move || tls.get(),
        );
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
            connect: Arc::new(move || connector.connect()),
            tls: Arc::new(move || tls.get()),
            node,
        }
    }
}
