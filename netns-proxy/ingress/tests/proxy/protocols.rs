//! Streaming, gRPC, upgrades and connection reuse.

use bytes::Bytes;
use http::HeaderMap;
use http_body::Frame;
use http_body_util::BodyExt as _;
use skiff_ingress::{BackendGroup, BackendProtocol};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::{
    backends::{Backend, Scripted, until_closed},
    fixture::{Fixture, SHORT, eventually, group, read_head, request, soon, streamed, text},
};

fn use_h2c(fixture: &Fixture, backend: &Backend) {
    let backends = BackendGroup {
        protocol: BackendProtocol::from_app_protocol(Some("kubernetes.io/h2c")),
        ..group(&[backend.address], &[])
    };
    fixture.proxy.set_backends("web", backends);
}

#[tokio::test]
async fn bodies_stream_both_ways_between_all_versions() {
    let backend = Backend::echoing().await;
    for (from_http2, to_http2) in [(false, false), (false, true), (true, false), (true, true)] {
        let fixture = Fixture::relayed(&[backend.address]);
        if to_http2 {
            use_h2c(&fixture, &backend);
        }
        let mut client = fixture.client(from_http2).await;
        let (upload, body) = streamed();
        let mut response = client.send(request("POST").body(body).unwrap()).await;
        let version = if to_http2 { "HTTP/2.0" } else { "HTTP/1.1" };
        assert_eq!(response.headers()["x-version"], version);
        for message in ["ping", "pong"] {
            upload.unbounded_send(Ok(Frame::data(message.into()))).unwrap();
            let frame = soon(response.frame()).await.unwrap().unwrap();
            assert_eq!(frame.into_data().unwrap(), message);
        }
        assert_eq!(fixture.report().in_flight, 1);
        drop(upload);
        assert!(soon(response.collect()).await.unwrap().to_bytes().is_empty());

        // Larger than every buffer and flow-control window on the way.
        let large: Bytes = (0..=250).collect::<Vec<u8>>().repeat(20_000).into();
        let response = client
            .send(request("PUT").body(text(large.clone())).unwrap())
            .await;
        assert!(soon(response.collect()).await.unwrap().to_bytes() == large);
    }
}

#[tokio::test]
async fn grpc_reaches_its_backend_over_http2_with_trailers() {
    let backend = Backend::echoing().await;
    let fixture = Fixture::new(&[backend.address]);
    let mut client = fixture.client(true).await;
    let call = |content_type| {
        request("POST")
            .header("content-type", content_type)
            .header("te", "trailers")
    };

    let (upload, body) = streamed();
    let trailers = HeaderMap::from_iter([("grpc-status".parse().unwrap(), 5.into())]);
    upload.unbounded_send(Ok(Frame::data("message".into()))).unwrap();
    upload
        .unbounded_send(Ok(Frame::trailers(trailers.clone())))
        .unwrap();
    let response = client
        .send(call("application/grpc+proto").body(body).unwrap())
        .await;
    let collected = soon(response.collect()).await.unwrap();
    assert_eq!(collected.trailers(), Some(&trailers));
    assert_eq!(collected.to_bytes(), "message");

    // gRPC's "trailers-only" responses must end with their headers.
    let response = client
        .send(call("application/grpc").body(text("")).unwrap())
        .await;
    assert!(http_body::Body::is_end_stream(response.body()));
    assert_eq!(backend.accepted(), 1);

    let response = client
        .send(call("application/grpc-web").body(text("")).unwrap())
        .await;
    assert_eq!(response.headers()["x-version"], "HTTP/1.1");
}

#[tokio::test]
async fn long_streams_spill_over_to_further_http2_connections() {
    let backend = Backend::echoing().await;
    let fixture = Fixture::new(&[]);
    use_h2c(&fixture, &backend);
    let mut open = Vec::new();
    for _ in 0..2 {
        let mut client = fixture.client(true).await;
        for _ in 0..110 {
            let (upload, body) = streamed();
            open.push((upload, client.send(request("POST").body(body).unwrap()).await));
        }
    }
    assert_eq!((fixture.report().in_flight, backend.accepted()), (220, 3));
    drop(open);
    eventually(|| fixture.report().in_flight == 0).await;
}

#[tokio::test]
async fn backend_connections_are_shared_by_clients_until_idle_for_too_long() {
    let backend = Backend::describing("web").await;
    let fixture = Fixture::new(&[backend.address]);
    for http2 in [false, true] {
        let mut client = fixture.client(http2).await;
        for method in ["GET", "HEAD", "POST", "GET"] {
            let (status, body) = client.fetch(request(method)).await;
            assert_eq!((status, body.is_empty()), (200, method == "HEAD"));
        }
    }
    assert_eq!(backend.accepted(), 1);
    drop(fixture);
    eventually(|| backend.open() == 0).await;

    let fixture = Fixture::with(&[backend.address], |config| config.timeouts.backend_idle = SHORT);
    assert_eq!(fixture.get("a", "/").await.0, 200);
    eventually(|| backend.open() == 0).await;
}

const UPGRADE: &str = "GET / HTTP/1.1\r\nHost: a\r\nConnection: keep-alive, Upgrade\r\nUpgrade: websocket\r\n\
                       Sec-WebSocket-Key: key\r\n\r\n";
const SWITCHING: &[u8] =
    b"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\nhello";

#[tokio::test]
async fn an_upgraded_connection_carries_bytes_and_half_closes() {
    let backend = Scripted::start().await;
    let fixture = Fixture::new(&[backend.address()]);
    let mut client = fixture.send(UPGRADE).await;
    let (mut upstream, request) = backend.next().await;
    assert!(request.contains("sec-websocket-key: key"), "{request}");
    upstream.write_all(SWITCHING).await.unwrap();
    for head in [request, read_head(&mut client).await] {
        assert!(
            head.contains("connection: upgrade") && head.contains("upgrade: websocket"),
            "{head}"
        );
    }
    client.write_all(b"1").await.unwrap();
    assert_eq!(soon(upstream.read_u8()).await.unwrap(), b'1');
    upstream.shutdown().await.unwrap();
    assert_eq!(until_closed(&mut client).await, "hello");
    assert_eq!(fixture.report().in_flight, 1);
    client.write_all(b"bye").await.unwrap();
    drop(client);
    assert_eq!(until_closed(&mut upstream).await, "bye");
    eventually(|| fixture.report().in_flight == 0).await;
}

#[tokio::test]
async fn an_h2c_upgrade_opens_no_tunnel_past_the_routes() {
    let backend = Scripted::start().await;
    let fixture = Fixture::new(&[backend.address()]);
    let mut client = fixture.send(&UPGRADE.replace("websocket", "h2c")).await;
    let (mut upstream, head) = backend.next().await;
    assert!(!head.contains("upgrade"), "{head}");
    upstream.write_all(SWITCHING).await.unwrap();
    assert!(read_head(&mut client).await.starts_with("http/1.1 502"));
}

#[tokio::test]
async fn a_client_that_expects_100_continue_gets_it() {
    let backend = Backend::echoing().await;
    let fixture = Fixture::new(&[backend.address]);
    let head =
        "PUT / HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: 2\r\nConnection: close\r\n\r\n";
    let mut client = fixture.send(head).await;
    assert!(read_head(&mut client).await.starts_with("http/1.1 100"));
    client.write_all(b"hi").await.unwrap();
    assert!(until_closed(&mut client).await.ends_with("\r\n\r\nhi"));
}
