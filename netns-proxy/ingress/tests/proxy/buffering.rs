//! Request bodies that are read before a backend gets the request.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use http::Response;
use http_body::Frame;
use http_body_util::BodyExt as _;
use skiff_ingress::{Config, DiskSpace};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

use crate::{
    backends::{Backend, Scripted, until_closed},
    fixture::*,
};

const CHUNKED: &str = "PUT / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n";
const KIB: usize = 1024;

fn buffering(backend: std::net::SocketAddr, adjust: impl FnOnce(&mut Config)) -> Fixture {
    let fixture = Fixture::with(&[backend], adjust);
    fixture.set_rule(|rule| rule.limits.buffers_body = true);
    fixture
}

/// Starts a backend that returns the whole body, and the request's `Content-Length` in `x-length`.
async fn storing() -> Backend {
    Backend::start(|request| async move {
        let (head, body) = request.into_parts();
        let mut response = Response::new(text(body.collect().await.unwrap().to_bytes()));
        let length = head.headers.get("content-length").cloned();
        response.headers_mut().insert("x-length", length.unwrap());
        response
    })
    .await
}

/// Returns bytes in which a part that is moved or repeated shows.
fn pattern(length: usize) -> Bytes {
    (0..length).map(|index| (index % 251) as u8).collect()
}

fn without_length(data: &Bytes) -> Body {
    let (sender, body) = streamed();
    for part in data.chunks(5000) {
        sender
            .unbounded_send(Ok(Frame::data(data.slice_ref(part))))
            .unwrap();
    }
    body
}

async fn assert_stored(client: &mut Client, body: Body, data: &Bytes) {
    let response = client.send(request("PUT").body(body).unwrap()).await;
    assert_eq!(response.status(), 200, "{} bytes", data.len());
    assert_eq!(response.headers()["x-length"], data.len().to_string());
    assert!(soon(response.collect()).await.unwrap().to_bytes() == data);
}

/// Sends one chunk of a request, and leaves the request open.
async fn begin_upload(fixture: &Fixture, length: usize) -> TcpStream {
    let chunk = "a".repeat(length);
    fixture
        .send(&format!("{CHUNKED}\r\n{length:x}\r\n{chunk}\r\n"))
        .await
}

fn on_disk(fixture: &Fixture) -> usize {
    let metrics = fixture.proxy.metrics().into_text();
    let mut lines = metrics.lines();
    let value = lines.find_map(|line| line.strip_prefix("skiff_ingress_buffered_bytes "));
    value.unwrap().parse().unwrap()
}

#[tokio::test]
async fn a_body_of_any_size_and_framing_arrives_whole_with_its_length() {
    let backend = storing().await;
    let fixture = buffering(backend.address, |_| {});
    for http2 in [false, true] {
        let mut client = fixture.client(http2).await;
        for data in [0, 1, 64 * KIB, 64 * KIB + 1, 1000 * KIB].map(pattern) {
            assert_stored(&mut client, without_length(&data), &data).await;
            if !data.is_empty() {
                assert_stored(&mut client, text(data.clone()), &data).await;
            }
        }
    }
    eventually(|| on_disk(&fixture) == 0).await;
}

#[tokio::test]
async fn the_proxy_asks_for_the_body_and_the_backend_gets_no_trailers() {
    let backend = Scripted::start().await;
    let fixture = buffering(backend.address(), |_| {});
    let mut client = fixture
        .send(&format!("{CHUNKED}Expect: 100-continue\r\n\r\n"))
        .await;
    assert_has(&read_head(&mut client).await, &["100 continue"]);
    let rest = "2\r\nhi\r\n0\r\nX-Sum: 7\r\n\r\nGET /next HTTP/1.1\r\nHost: a\r\n\r\n";
    client.write_all(rest.as_bytes()).await.unwrap();
    let (mut upstream, head) = backend.next().await;
    assert_has(&head, &["content-length: 2\r", "!transfer-encoding", "!expect"]);
    let mut body = [0; 2];
    soon(upstream.read_exact(&mut body)).await.unwrap();
    assert_eq!(&body, b"hi");
    upstream
        .write_all(b"HTTP/1.1 204 No Content\r\n\r\n")
        .await
        .unwrap();
    assert!(read_head(&mut upstream).await.starts_with("get /next "));
}

#[tokio::test]
async fn an_upload_that_fails_reaches_no_backend_and_leaves_nothing_on_disk() {
    let backend = storing().await;
    let folder = tempfile::tempdir().unwrap();
    let fixture = buffering(backend.address, |config| config.buffer_dir = folder.path().into());
    let client = begin_upload(&fixture, 300 * KIB).await;
    eventually(|| on_disk(&fixture) >= 200 * KIB).await;
    assert_eq!(folder.path().read_dir().unwrap().count(), 0);
    drop(client);
    eventually(|| on_disk(&fixture) == 0).await;

    fixture
        .set_rule(|rule| (rule.limits.buffers_body, rule.limits.body_size) = (true, Some(200 * KIB as u64)));
    assert_has(
        &read_head(&mut begin_upload(&fixture, 201 * KIB).await).await,
        &[" 413 "],
    );
    let mut client = fixture
        .send(&format!("{CHUNKED}\r\n1\r\na\r\nnot a chunk\r\n"))
        .await;
    assert_has(&read_head(&mut client).await, &[" 400 "]);
    eventually(|| on_disk(&fixture) == 0).await;

    let impatient = buffering(backend.address, |config| config.timeouts.response_header = SHORT);
    assert_has(
        &read_head(&mut begin_upload(&impatient, 1).await).await,
        &[" 408 "],
    );
    assert_eq!(backend.accepted(), 0);
}

#[tokio::test]
async fn without_room_a_declared_length_is_streamed_and_any_other_body_is_refused() {
    let backend = storing().await;
    let folder = tempfile::tempdir().unwrap();
    let full = buffering(backend.address, |config| config.buffer_bytes = 300 * KIB as u64);
    let broken = buffering(backend.address, |config| {
        config.buffer_dir = folder.path().join("missing")
    });
    let near_eviction = buffering(backend.address, |config| {
        config.buffer_floor = Arc::new(DiskSpace {
            bytes: u64::MAX,
            inodes: 0,
        });
    });
    for (fixture, answer) in [
        (full, [" 507 ", "no room to buffer"]),
        (near_eviction, [" 507 ", "no room to buffer"]),
        (broken, [" 500 ", "cannot buffer"]),
    ] {
        let mut client = begin_upload(&fixture, 500 * KIB).await;
        assert_has(&until_closed(&mut client).await, &answer);
        let mut client = fixture.client(false).await;
        let small = pattern(64 * KIB);
        let large = pattern(500 * KIB);
        assert_stored(&mut client, without_length(&small), &small).await;
        assert_stored(&mut client, text(large.clone()), &large).await;
    }
}

#[tokio::test]
async fn a_body_whose_room_is_taken_halfway_continues_as_a_stream() {
    let backend = storing().await;
    // One client may hold 1,000 KiB.
    let fixture = buffering(backend.address, |config| config.buffer_bytes = 3000 * KIB as u64);
    let data = pattern(900 * KIB);
    let (sender, body) = streamed();
    let mut client = fixture.client(false).await;
    let upload = request("PUT").header("content-length", data.len()).body(body);
    let (response, _rival) = tokio::join!(client.send(upload.unwrap()), async {
        sender
            .unbounded_send(Ok(Frame::data(data.slice(..300 * KIB))))
            .unwrap();
        eventually(|| on_disk(&fixture) >= 236 * KIB).await;
        // A writer keeps up to 64 KiB in memory, so each upload has then written all that it will.
        let own = on_disk(&fixture);
        let competitor = begin_upload(&fixture, 600 * KIB).await;
        eventually(|| on_disk(&fixture) >= own + 536 * KIB).await;
        sender
            .unbounded_send(Ok(Frame::data(data.slice(300 * KIB..800 * KIB))))
            .unwrap();
        eventually(|| backend.accepted() == 1).await;
        sender
            .unbounded_send(Ok(Frame::data(data.slice(800 * KIB..))))
            .unwrap();
        competitor
    });
    assert!(soon(response.collect()).await.unwrap().to_bytes() == data);
}

#[tokio::test]
async fn the_time_of_an_upload_does_not_count_against_the_search_for_a_backend() {
    let (_socket, refused) = crate::backends::refusing();
    let backend = storing().await;
    let fixture = buffering(refused, |config| config.timeouts.connect = 2 * SHORT);
    fixture
        .proxy
        .set_backends("web", group(&[refused], &[backend.address]));
    let mut client = begin_upload(&fixture, 1).await;
    // The search ends after three connect timeouts.
    tokio::time::sleep(6 * SHORT + Duration::from_millis(50)).await;
    client.write_all(b"0\r\n\r\n").await.unwrap();
    assert_has(&read_head(&mut client).await, &[" 200 "]);
}

#[tokio::test]
async fn a_request_to_an_http2_backend_is_not_buffered() {
    let backend = Backend::echoing().await;
    let fixture = Fixture::new(&[backend.address]);
    for (content_type, http2) in [("application/grpc", false), ("text/plain", true)] {
        fixture.set_rule(|rule| (rule.limits.buffers_body, rule.backends[0].upstream.http2) = (true, http2));
        let (_open, body) = streamed();
        let call = request("POST").header("content-type", content_type).body(body);
        assert_eq!(fixture.client(true).await.send(call.unwrap()).await.status(), 200);
    }
}
