//! Tests against rustls's own record layer, which agents up to release 0.3.0 use.

use std::sync::Arc;

use rustls::{ServerConfig, pki_types::ServerName};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex};
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

use super::{
    super::tls::Identity,
    key::{HEADER_BYTES, MAX_CONTENT_BYTES, OVERHEAD_BYTES},
    *,
};

type Ours = TlsConnection<DuplexStream>;
type Theirs = TlsStream<DuplexStream>;

const ROOMY: usize = 1 << 20;

fn name() -> ServerName<'static> {
    ServerName::try_from("127.0.0.1").unwrap()
}

/// Returns a client and a server of ours, each with its peer. Their pipes hold `room` bytes.
async fn both_roles(identity: &Identity, room: usize) -> [(Ours, Theirs); 2] {
    let (client, server) = (identity.client("node", None).unwrap(), &identity.server);
    let ((one, two), (three, four)) = (duplex(room), duplex(room));
    let (our_client, their_server, our_server, their_client) = tokio::try_join!(
        Ours::connect(Arc::clone(&client), name(), one),
        TlsAcceptor::from(Arc::clone(server)).accept(two),
        Ours::accept(Arc::clone(server), three),
        TlsConnector::from(client).connect(name(), four),
    )
    .unwrap();
    [
        (our_client, their_server.into()),
        (our_server, their_client.into()),
    ]
}

async fn pass(from: &mut (impl AsyncWrite + Unpin), to: &mut (impl AsyncRead + Unpin), length: usize) {
    let sent = Vec::from_iter((0..length).map(|index| (index % 251) as u8));
    let mut received = vec![0; length];
    let send = async {
        from.write_all(&sent).await?;
        from.flush().await
    };
    tokio::try_join!(send, to.read_exact(&mut received)).unwrap();
    assert!(received == sent, "{length}");
}

/// Returns a connection that receives the records `one`, `two` and `close_notify` as `alter` leaves them.
async fn altered(identity: &Identity, alter: impl FnOnce(&mut Vec<u8>)) -> Ours {
    let [(mut ours, mut theirs), _] = both_roles(identity, ROOMY).await;
    theirs.write_all(b"one").await.unwrap();
    theirs.write_all(b"two").await.unwrap();
    theirs.shutdown().await.unwrap();
    let mut records = Vec::new();
    ours.socket.read_to_end(&mut records).await.unwrap();
    assert_eq!(records.len(), ALL_BYTES);
    alter(&mut records);
    let (near, mut far) = duplex(ROOMY);
    far.write_all(&records).await.unwrap();
    ours.socket = near;
    ours
}

/// The length of each data record of [`altered`], and of all its records.
const RECORD_BYTES: usize = 3 + OVERHEAD_BYTES;
const ALL_BYTES: usize = 2 * RECORD_BYTES + CLOSE_NOTIFY.len() + OVERHEAD_BYTES;

/// Returns the data before the error that must end the connection, and that error.
async fn until_error(ours: &mut Ours) -> (Vec<u8>, io::ErrorKind) {
    let mut data = Vec::new();
    let kind = ours.read_to_end(&mut data).await.unwrap_err().kind();
    assert_eq!(ours.read(&mut [0]).await.unwrap_err().kind(), kind);
    (data, kind)
}

#[tokio::test]
async fn data_and_half_closes_pass_however_the_socket_tears_the_records() {
    // The pipe must hold the six bytes of ChangeCipherSpec, which a client sends while the server is still writing.
    for (room, longest) in [(7, 100), (1000, 70_000), (ROOMY, 600_000)] {
        for (mut ours, mut theirs) in both_roles(&Identity::generate("node"), room).await {
            for length in [1, MAX_CONTENT_BYTES, MAX_CONTENT_BYTES + 1, longest] {
                pass(&mut ours, &mut theirs, length).await;
                pass(&mut theirs, &mut ours, length).await;
            }
            let mut rest = Vec::new();
            tokio::try_join!(ours.shutdown(), theirs.read_to_end(&mut rest)).unwrap();
            ours.write_u8(0).await.unwrap_err();
            pass(&mut theirs, &mut ours, 10).await;
            tokio::try_join!(theirs.shutdown(), ours.read_to_end(&mut rest)).unwrap();
            assert_eq!(rest, b"");
        }
    }
}

#[tokio::test]
async fn every_cipher_suite_works() {
    let mut identity = Identity::generate("node");
    let all = rustls::crypto::ring::ALL_CIPHER_SUITES.iter();
    for suite in all.filter(|suite| suite.tls13().is_some()) {
        let mut provider = rustls::crypto::ring::default_provider();
        provider.cipher_suites = vec![*suite];
        let mut server = ServerConfig::builder_with_provider(provider.into())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_cert_resolver(Arc::clone(&identity.server.cert_resolver));
        (server.enable_secret_extraction, server.send_tls13_tickets) = (true, 0);
        identity.server = server.into();
        for (mut ours, mut theirs) in both_roles(&identity, ROOMY).await {
            pass(&mut ours, &mut theirs, 20_000).await;
            pass(&mut theirs, &mut ours, 20_000).await;
        }
    }
}

#[tokio::test]
async fn a_spent_key_is_replaced() {
    for (mut ours, mut theirs) in both_roles(&Identity::generate("node"), ROOMY).await {
        ours.outbox.records_per_key = 2;
        for round in 0..100 {
            pass(&mut ours, &mut theirs, 10).await;
            assert_eq!(ours.outbox.is_key_spent(), round % 2 == 1);
        }
    }
}

#[tokio::test]
async fn a_key_update_of_the_peer_is_followed_and_answered() {
    for (mut ours, mut theirs) in both_roles(&Identity::generate("node"), ROOMY).await {
        ours.outbox.records_per_key = 2;
        for _ in 0..3 {
            match &mut theirs {
                TlsStream::Client(client) => client.get_mut().1.refresh_traffic_keys().unwrap(),
                TlsStream::Server(server) => server.get_mut().1.refresh_traffic_keys().unwrap(),
            }
            pass(&mut theirs, &mut ours, 10).await;
            pass(&mut ours, &mut theirs, 10).await;
            assert!(!ours.outbox.is_key_spent());
        }
    }
}

#[tokio::test]
async fn a_change_or_a_cut_at_any_byte_is_an_error_after_the_intact_records() {
    let identity = Identity::generate("node");
    for at in 0..ALL_BYTES {
        let intact = &b"onetwo"[..3 * (at / RECORD_BYTES)];
        let mut changed = altered(&identity, |records| records[at] ^= 0x80).await;
        assert_eq!(until_error(&mut changed).await.0, intact, "{at}");
        let mut cut = altered(&identity, |records| records.truncate(at)).await;
        assert_eq!(
            until_error(&mut cut).await,
            (intact.into(), io::ErrorKind::UnexpectedEof)
        );
    }
}

#[tokio::test]
async fn a_repeated_missing_or_unencrypted_record_ends_both_directions() {
    let alterations: [fn(&mut Vec<u8>); 3] = [
        |records| records.copy_within(..RECORD_BYTES, RECORD_BYTES),
        |records| records[RECORD_BYTES..].rotate_left(RECORD_BYTES),
        |records| records[RECORD_BYTES..][..7].copy_from_slice(&[21, 3, 3, 0, 2, 1, 0]),
    ];
    for alter in alterations {
        let mut ours = altered(&Identity::generate("node"), alter).await;
        assert_eq!(
            until_error(&mut ours).await,
            (b"one".into(), io::ErrorKind::InvalidData)
        );
        assert_eq!(
            ours.write_u8(0).await.unwrap_err().kind(),
            io::ErrorKind::InvalidData
        );
    }
}

#[tokio::test]
async fn data_that_arrives_with_the_end_of_a_fragmented_handshake_is_kept() {
    let (identity, (near, far)) = (Identity::generate("node"), duplex(ROOMY));
    let mut config = identity.client("node", None).unwrap();
    Arc::make_mut(&mut config).max_fragment_size = Some(64);
    let client = async { Ours::connect(config, name(), far).await?.write_u8(7).await };
    let ((), mut server) = tokio::try_join!(client, Ours::accept(identity.server, near)).unwrap();
    assert_eq!(server.read_u8().await.unwrap(), 7);
}

#[tokio::test]
async fn a_certificate_of_another_cluster_is_refused_with_an_alert() {
    let (identity, (near, far)) = (Identity::generate("node"), duplex(ROOMY));
    let foreign = Identity::generate("node").client("node", None).unwrap();
    let mut config = identity.client("node", None).unwrap();
    Arc::make_mut(&mut config).client_auth_cert_resolver = Arc::clone(&foreign.client_auth_cert_resolver);
    let (client, server) = tokio::join!(
        Ours::connect(config, name(), far),
        Ours::accept(identity.server, near)
    );
    assert!(matches!(
        server.unwrap_err().downcast(),
        Ok(Error::InvalidCertificate(_))
    ));
    let error = client.unwrap().read_u8().await.unwrap_err();
    assert!(matches!(error.downcast(), Ok(Error::AlertReceived(_))));
}

#[tokio::test]
async fn an_incomplete_handshake_message_holds_bounded_memory() {
    let (near, mut far) = duplex(ROOMY);
    // A ClientHello of 65,280 bytes begins, and continues in records of 100 bytes.
    far.write_all(&[22, 3, 1, 0, 4, 1, 0, 0xff, 0]).await.unwrap();
    let mut record = vec![22, 3, 1, 0, 100];
    record.resize(HEADER_BYTES + 100, 0);
    far.write_all(&record.repeat(640)).await.unwrap();
    far.shutdown().await.unwrap();
    let error = Ours::accept(Identity::generate("node").server, near)
        .await
        .unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::InvalidData);
}

#[tokio::test]
async fn a_client_of_another_protocol_is_refused_at_its_first_bytes() {
    let socket = tokio::io::join(&b"GET /"[..], tokio::io::sink());
    let accepted = TlsConnection::accept(Identity::generate("node").server, socket).await;
    assert_eq!(accepted.unwrap_err().kind(), io::ErrorKind::InvalidData);
}
