//! Transfer streams on the relay's port. They have the relay's TLS and key checks, and their own ALPN name.

use std::{io, sync::Arc};

use futures::future::BoxFuture;
use rustls::pki_types::ServerName;
use skiff_protocol::names::peer::TRANSFER_PROTOCOL;
use skiff_socket::settle;
use skiff_streaming::{
    Duplex,
    transfer::{Caller, DirectDialer},
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio_util::task::AbortOnDropHandle;

use super::{ClusterDialer, Connection, DEAD_PEER_TIMEOUT};

/// The first byte that the acceptor sends. A node that the acceptor does not know yet gets none, and goes
/// through a server.
const ACCEPTED: u8 = 1;

pub(super) fn is_transfer(connection: &Connection) -> bool {
    connection.get_ref().1.alpn_protocol() == Some(TRANSFER_PROTOCOL.as_bytes())
}

impl ClusterDialer {
    pub(super) async fn serve_transfer(
        &self,
        node: &str,
        key: &str,
        mut connection: Connection,
    ) -> io::Result<()> {
        self.keys.check(node, key)?;
        connection.write_u8(ACCEPTED).await?;
        connection.flush().await?;
        let transfers = Arc::clone(&self.transfers);
        let caller = Caller::Node(node.into());
        let serving = self
            .control
            .spawn(async move { transfers.serve(caller, Box::new(connection)).await });
        tokio::select! {
            _ = AbortOnDropHandle::new(serving) => Ok(()),
            () = self.keys.replaced(node, key) => Err(io::ErrorKind::PermissionDenied.into()),
        }
    }
}

impl DirectDialer for ClusterDialer {
    fn dial_transfer<'a>(&'a self, node: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Duplex>>> {
        Box::pin(async move {
            let peer = self
                .peers
                .read()
                .all
                .iter()
                .find_map(|(peer, _)| (peer.name == node).then(|| peer.clone()));
            let peer = peer.ok_or(io::ErrorKind::HostUnreachable)?;
            let mut tls = self
                .identity()
                .client(node, peer.key.as_deref())
                .map_err(io::Error::other)?;
            Arc::make_mut(&mut tls).alpn_protocols = vec![TRANSFER_PROTOCOL.into()];
            let tcp = self.network.host().tcp_connect(peer.address, None).await?;
            let name = ServerName::IpAddress(peer.address.ip().into());
            let mut connection = super::tls::connect(tls, name, settle(tcp, DEAD_PEER_TIMEOUT)?).await?;
            if !is_transfer(&connection) || connection.read_u8().await? != ACCEPTED {
                return Err(io::ErrorKind::Unsupported.into());
            }
            Ok(Box::new(connection) as Box<dyn Duplex>)
        })
    }
}
