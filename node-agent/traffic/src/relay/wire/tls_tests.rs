//! Tests that bulk data passes between two agents over TLS.

use rustls::pki_types::ServerName;
use skiff_socket::{BufferedSocket, settle};
use tokio::net::TcpStream;

use super::{
    super::{
        DEAD_PEER_TIMEOUT,
        testing::pair,
        tls::{self, Identity},
    },
    *,
};

fn name() -> ServerName<'static> {
    ServerName::try_from("127.0.0.1").unwrap()
}

fn settled(socket: TcpStream) -> BufferedSocket {
    settle(socket, DEAD_PEER_TIMEOUT).unwrap()
}

/// Sends a megabyte on a stream, and expects the same from the peer.
async fn exchange(connection: impl Wire) {
    let stream = Stream::new(connection, mpsc::unbounded_channel().0.downgrade());
    let (mut reader, mut writer) = tokio::io::split(stream);
    let sent = Vec::from_iter(0..251).repeat(4000);
    let mut received = Vec::new();
    let send = async {
        writer.write_all(&sent).await?;
        writer.shutdown().await
    };
    tokio::try_join!(send, reader.read_to_end(&mut received)).unwrap();
    assert!(received == sent);
}

#[tokio::test]
async fn two_agents_of_this_release_exchange_long_frames() {
    let identity = Identity::generate("node");
    let (one, two) = pair().await;
    let (client, server) = tokio::try_join!(
        tls::connect(identity.client("node", None).unwrap(), name(), settled(one)),
        tls::accept(identity.server, settled(two)),
    )
    .unwrap();
    assert_eq!(client.get_ref().1.alpn_protocol(), Some(&b"skiff-relay/4"[..]));
    tokio::join!(exchange(client), exchange(server));
}
