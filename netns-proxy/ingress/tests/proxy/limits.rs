//! Timeouts and size limits for clients.

use std::time::Instant;

use http_body::Frame;
use http_body_util::BodyExt as _;
use tokio::{io::AsyncWriteExt as _, net::TcpStream};

use crate::{
    backends::{Backend, Scripted, until_closed},
    fixture::{Fixture, SHORT, eventually, read_head, request, soon, streamed, text},
};

#[tokio::test]
async fn oversized_headers_get_431() {
    let backend = Backend::echoing().await;
    let fixture = Fixture::new(&[backend.address]);
    let with = |headers: String| format!("GET / HTTP/1.1\nHost: a{headers}");
    let large = |bytes| with(format!("\nCookie: {}", "x".repeat(bytes)));
    assert_eq!(fixture.raw(&large(60_000)).await.0, 200);
    assert_eq!(fixture.raw(&large(1_000_000)).await.0, 431);
    assert_eq!(fixture.raw(&with("\nA: b".repeat(101))).await.0, 431);

    let mut client = fixture.client(true).await;
    let large = request("GET").header("cookie", "x".repeat(70_000));
    assert_eq!(client.fetch(large).await.0, 431);
}

#[tokio::test]
async fn the_limit_on_request_headers_is_exact_however_the_bytes_arrive() {
    const LIMIT: usize = 64 << 10;
    let backend = Backend::start(async |request| {
        request.into_body().collect().await.unwrap();
        http::Response::new(text(""))
    })
    .await;
    let fixture = Fixture::new(&[backend.address]);
    let post = "POST / HTTP/1.1\r\nHost: a\r\n";
    let body = "b".repeat(3 * LIMIT);
    // An earlier request changes the size of the read buffer, and may share a read with the head.
    let earlier_requests = [
        String::new(),
        "GET / HTTP/1.1\r\nHost: a\r\n\r\n".to_owned(),
        format!("{post}Content-Length: {}\r\n\r\n{body}", body.len()),
        format!(
            "{post}Transfer-Encoding: chunked\r\n\r\n{:x}\r\n{body}\r\n0\r\n\r\n",
            body.len()
        ),
    ];
    for (kind, earlier) in earlier_requests.iter().enumerate() {
        for (length, status) in [(LIMIT, "200"), (LIMIT + 1, "431"), (LIMIT + 9000, "431")] {
            let start = "GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\nCookie: ";
            let bytes = format!("{earlier}{start}{}\r\n\r\n", "x".repeat(length - start.len() - 4));
            for piece in [
                1000,
                4096,
                8191,
                8193,
                20_000,
                50_000,
                LIMIT - 1,
                LIMIT,
                bytes.len(),
            ] {
                let mut stream = fixture.send("").await;
                for part in bytes.as_bytes().chunks(piece) {
                    // The proxy may close the connection as soon as it has refused the head.
                    if stream.write_all(part).await.is_err() {
                        break;
                    }
                    tokio::task::yield_now().await;
                }
                let responses = until_closed(&mut stream).await;
                let (_, last) = responses.rsplit_once("HTTP/1.1 ").expect(&responses);
                assert_eq!(
                    &last[..3],
                    status,
                    "{length} bytes in pieces of {piece}, after request {kind}"
                );
            }
        }
    }
}

#[tokio::test]
async fn a_connection_that_has_spoken_http_1_cannot_change_to_http_2() {
    let backend = Backend::echoing().await;
    let fixture = Fixture::new(&[backend.address]);
    let mut stream = fixture.send("HEAD / HTTP/1.1\r\nHost: a\r\n\r\n").await;
    read_head(&mut stream).await;
    stream
        .write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
        .await
        .unwrap();
    assert_eq!(until_closed(&mut stream).await, "");
}

#[tokio::test]
async fn slow_handshakes_and_headers_are_cut_off() {
    let fixture = Fixture::with(&[], |config| {
        config.timeouts.tls_handshake = SHORT;
        config.timeouts.request_header = 3 * SHORT;
    });
    let mut silent_tls = TcpStream::connect(fixture.https).await.unwrap();
    let mut silent = fixture.send("").await;
    let mut dripping = fixture.send("HEAD / HTTP/1.1\r\nHost: a\r\n\r\n").await;
    read_head(&mut dripping).await;
    let started = Instant::now();
    soon(async {
        // Steady progress does not extend the limit.
        while dripping.write_all(b"G").await.is_ok() {
            tokio::time::sleep(SHORT / 10).await;
        }
    })
    .await;
    assert!(started.elapsed() >= 3 * SHORT);
    assert_eq!(
        until_closed(&mut silent).await + &until_closed(&mut silent_tls).await,
        ""
    );
}

#[tokio::test]
async fn idle_connections_are_closed_and_quiet_streams_are_not() {
    let backend = Backend::echoing().await;
    let fixture = Fixture::with(&[backend.address], |config| config.timeouts.idle = SHORT);
    for http2 in [false, true] {
        let (upload, body) = streamed();
        let mut quiet = fixture.client(http2).await;
        let mut response = quiet.send(request("POST").body(body).unwrap()).await;
        upload.unbounded_send(Ok(Frame::data("early".into()))).unwrap();
        soon(response.frame()).await.unwrap().unwrap();
        let mut idle = fixture.client(http2).await;
        idle.fetch(request("GET")).await;
        eventually(|| idle.is_closed()).await;

        upload.unbounded_send(Ok(Frame::data("late".into()))).unwrap();
        drop(upload);
        assert_eq!(soon(response.collect()).await.unwrap().to_bytes(), "late");
    }
}

#[tokio::test]
async fn a_client_that_does_not_read_blocks_its_backend_and_is_dropped() {
    let backend = Scripted::start().await;
    let fixture = Fixture::with(&[backend.address()], |config| config.timeouts.idle = SHORT);
    let _client = fixture.send("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
    let (mut upstream, _) = backend.next().await;
    upstream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
    let block = vec![0; 1 << 20];
    let mut mebibytes = 0;
    while soon(upstream.write_all(&block)).await.is_ok() {
        mebibytes += 1;
        assert!(mebibytes < 128, "more than socket buffers can hold");
    }
}

#[tokio::test]
async fn an_upload_may_outlast_the_response_timeout_while_it_progresses() {
    let backend = Scripted::start().await;
    let limit = 5 * SHORT;
    let fixture = Fixture::with(&[backend.address()], |config| {
        config.timeouts.response_header = limit
    });
    let started = Instant::now();
    let mut client = fixture
        .send("PUT / HTTP/1.1\r\nHost: a\r\nContent-Length: 1000\r\n\r\n")
        .await;
    while started.elapsed() < limit {
        tokio::time::sleep(SHORT / 4).await;
        client.write_all(b"x").await.unwrap();
    }
    assert!(read_head(&mut client).await.starts_with("http/1.1 408"));
    assert!(started.elapsed() >= 2 * limit);
    assert_eq!(fixture.report().errors, 0);
}

#[tokio::test]
async fn an_early_response_reaches_a_client_that_is_still_uploading() {
    let backend = Scripted::start().await;
    let fixture = Fixture::new(&[backend.address()]);
    let mut client = fixture
        .send("PUT / HTTP/1.1\r\nHost: a\r\nContent-Length: 8000000\r\n\r\n")
        .await;
    let (mut upstream, _) = backend.next().await;
    let refusal = b"HTTP/1.1 413 Too Large\r\nContent-Length: 0\r\nConnection: close\r\n\r\n";
    upstream.write_all(refusal).await.unwrap();
    eventually(|| fixture.report().requests == 1).await;
    drop(upstream);
    soon(client.write_all(&vec![0; 8_000_000])).await.unwrap();
    assert!(read_head(&mut client).await.starts_with("http/1.1 413"));
}

#[tokio::test]
async fn an_http2_client_that_withholds_its_window_is_dropped() {
    let backend = Scripted::start().await;
    let fixture = Fixture::with(&[backend.address()], |config| config.timeouts.idle = 5 * SHORT);
    let mut client = fixture.client(true).await;
    let respond = async {
        let (mut upstream, _) = backend.next().await;
        upstream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
        upstream
    };
    // The client reads its socket, but not the body.
    let (_unread, mut upstream) = tokio::join!(client.send(request("GET").body(text("")).unwrap()), respond);
    let block = vec![0; 1 << 20];
    while soon(upstream.write_all(&block)).await.is_ok() {}
    eventually(|| fixture.report().in_flight == 0).await;
}

#[tokio::test]
async fn the_limit_on_response_headers_holds_on_every_connection_and_a_rule_can_only_raise_it() {
    let backend = Backend::start(async |request| {
        let kib: usize = request.uri().path()[1..].parse().unwrap();
        let response = http::Response::builder().header("x-tags", "a".repeat(kib << 10));
        response.body(text("")).unwrap()
    })
    .await;
    let fixture = Fixture::new(&[backend.address]);
    // The order matters: a pooled connection must not carry one rule's limit over to the next.
    for (asked, passes, fails) in [
        (Some(128 << 10), 127, 129),
        (None, 63, 65),
        (Some(4 << 10), 63, 65),
        (Some(u64::MAX), 255, 257),
    ] {
        fixture.set_rule(|rule| rule.limits.response_headers = asked);
        for (kib, status) in [
            (fails, 502),
            (fails, 502),
            (passes, 200),
            (fails, 502),
            (passes, 200),
        ] {
            let found = fixture.get("a", &format!("/{kib}")).await.0;
            assert_eq!(found, status, "{kib} KiB with {asked:?}");
        }
    }
}

#[tokio::test]
async fn a_connection_is_not_reused_beyond_the_time_that_its_backend_has_announced() {
    for (announced, connections) in [("timeout=0", 3), ("timeout=600", 1)] {
        let backend = Backend::start(move |_| async move {
            let response = http::Response::builder().header("keep-alive", announced);
            response.body(text("")).unwrap()
        })
        .await;
        let fixture = Fixture::new(&[backend.address]);
        let mut client = fixture.client(false).await;
        for _ in 0..3 {
            assert_eq!(client.fetch(request("POST")).await.0, 200);
        }
        assert_eq!(backend.accepted(), connections, "{announced}");
    }
}
