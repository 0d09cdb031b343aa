//! Tests that the bytes which agents of earlier releases send inside TLS are still read and written
//! unchanged.

use tokio::io::{DuplexStream, duplex};

use super::*;

/// Opens a stream, sends a line and half-closes.
const DIALLER: &[u8] = include_bytes!("../../../../tests/golden/v1/relay-dialler.bin");
/// Refuses a closed port and a denied one, then accepts, sends a line and half-closes.
const SERVER: &[u8] = include_bytes!("../../../../tests/golden/v1/relay-server.bin");

/// Returns our end of a connection on which the peer has sent `bytes`, and the peer's end.
async fn after(bytes: &[u8]) -> (DuplexStream, DuplexStream) {
    let (near, mut far) = duplex(1 << 10);
    far.write_all(bytes).await.unwrap();
    (near, far)
}

/// Sends `line` on an accepted stream and returns the peer's data.
async fn exchange(connection: DuplexStream, line: &str) -> String {
    let mut stream = Stream::new(connection, mpsc::unbounded_channel().0.downgrade());
    stream.write_all(line.as_bytes()).await.unwrap();
    stream.shutdown().await.unwrap();
    let mut received = String::new();
    stream.read_to_string(&mut received).await.unwrap();
    received
}

#[tokio::test]
async fn frames_of_0_1_0_are_read_and_written_in_both_roles() {
    let refusals = [libc::ECONNREFUSED, libc::EACCES];

    let (mut server, mut peer) = after(DIALLER).await;
    let request = read_request(&mut server).await.unwrap();
    assert_eq!(request.purpose, Purpose::Stream);
    assert_eq!(request.backend.to_string(), "10.42.1.2:9000");
    assert_eq!(request.client.ip().to_string(), "10.42.0.2");
    for number in refusals {
        answer(&mut server, Err(&io::Error::from_raw_os_error(number)))
            .await
            .unwrap();
    }
    answer(&mut server, Ok(())).await.unwrap();
    assert_eq!(exchange(server, "hello\n").await, "question\n");
    let mut sent = Vec::new();
    peer.read_to_end(&mut sent).await.unwrap();
    assert_eq!(sent, SERVER);

    let (mut dialler, mut peer) = after(SERVER).await;
    for number in refusals {
        let refusal = ask(&mut dialler, request).await.unwrap().unwrap_err();
        assert_eq!(refusal.raw_os_error(), Some(number));
        assert_eq!(read_request(&mut peer).await.unwrap(), request);
    }
    ask(&mut dialler, request).await.unwrap().unwrap();
    assert_eq!(exchange(dialler, "question\n").await, "hello\n");
    let mut sent = Vec::new();
    peer.read_to_end(&mut sent).await.unwrap();
    assert_eq!(sent, DIALLER);
}

/// Version 2, of release 0.2.0, adds the pre-dial. The test's pre-dial is refused with `EAGAIN`, and then
/// accepted.
#[tokio::test]
async fn frames_of_0_2_0_are_read_and_written_in_both_roles() {
    const REQUEST: &[u8] = b"P\0\0\x1e192.0.2.7:30080 10.42.0.2:4000";
    const ANSWERS: &[u8] = b"R\0\0\x0211A\0\0\0";

    let (mut server, mut peer) = after(REQUEST).await;
    let request = read_request(&mut server).await.unwrap();
    assert_eq!(request.purpose, Purpose::Predial);
    assert_eq!(request.backend.to_string(), "192.0.2.7:30080");
    let unknown = io::Error::from_raw_os_error(libc::EAGAIN);
    answer(&mut server, Err(&unknown)).await.unwrap();
    answer(&mut server, Ok(())).await.unwrap();
    drop(server);
    let mut sent = Vec::new();
    peer.read_to_end(&mut sent).await.unwrap();
    assert_eq!(sent, ANSWERS);

    let (mut dialler, mut peer) = after(ANSWERS).await;
    let refusal = ask(&mut dialler, request).await.unwrap().unwrap_err();
    assert_eq!(refusal.raw_os_error(), Some(libc::EAGAIN));
    ask(&mut dialler, request).await.unwrap().unwrap();
    drop(dialler);
    let mut sent = Vec::new();
    peer.read_to_end(&mut sent).await.unwrap();
    assert_eq!(sent, REQUEST.repeat(2));
}
