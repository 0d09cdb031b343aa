//! Tests that bulk data passes between this release and each earlier one, whichever of them dials.

use std::sync::Arc;

use rustls::pki_types::ServerName;
use skiff_socket::{BufferedSocket, settle};
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

use super::{
    super::{
        DEAD_PEER_TIMEOUT,
        testing::pair,
        tls::{self, Identity},
        version::Version,
    },
    *,
};

/// Earlier agents refuse long frames whatever has been negotiated.
impl Wire for TlsStream<TcpStream> {}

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
async fn earlier_agents_get_only_frames_that_they_accept() {
    let releases: [(&[&str], _); 3] = [
        (&[], Version::V1),
        (&["skiff-relay/2", "skiff-relay/1"], Version::V2),
        (&["skiff-relay/3", "skiff-relay/2", "skiff-relay/1"], Version::V3),
    ];
    for (names, version) in releases {
        let identity = Identity::generate("node");
        let client = identity.client("node", None).unwrap();
        let server = identity.server;
        let mut old_client = Arc::clone(&client);
        let mut old_server = Arc::clone(&server);
        let protocols = Vec::from_iter(names.iter().map(|name| name.as_bytes().to_vec()));
        Arc::make_mut(&mut old_client).alpn_protocols = protocols.clone();
        Arc::make_mut(&mut old_server).alpn_protocols = protocols;
        let (one, two) = pair().await;
        let (three, four) = pair().await;
        let (client, old_server, server, old_client) = tokio::try_join!(
            tls::connect(client, name(), settled(one)),
            TlsAcceptor::from(old_server).accept(two),
            tls::accept(server, settled(three)),
            TlsConnector::from(old_client).connect(name(), four),
        )
        .unwrap();
        assert_eq!([&client, &server].map(Version::of), [version; 2]);
        tokio::join!(exchange(client), exchange(TlsStream::from(old_server)));
        tokio::join!(exchange(server), exchange(TlsStream::from(old_client)));
    }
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
    assert_eq!([&client, &server].map(Version::of), [Version::V4; 2]);
    tokio::join!(exchange(client), exchange(server));
}
