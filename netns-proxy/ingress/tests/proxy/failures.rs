//! Failing and departing backends, and stopping the proxy.

use std::time::Duration;

use http_body_util::BodyExt as _;
use tokio::{io::AsyncWriteExt as _, net::TcpStream};
use tokio_util::sync::CancellationToken;

use crate::{
    backends::{Backend, Scripted, refusing, until_closed},
    fixture::{Fixture, SHORT, UNRESPONSIVE, eventually, group, read_head, request, soon, streamed, text},
};

const GET: &str = "GET / HTTP/1.1\r\nHost: a\r\n\r\n";
const POST: &str = "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 0\r\n\r\n";
const NO_CONTENT: &[u8] = b"HTTP/1.1 204 No Content\r\n\r\n";

async fn status(client: &mut TcpStream) -> u16 {
    read_head(client).await[9..12].parse().unwrap()
}

#[tokio::test]
async fn each_kind_of_backend_failure_has_its_status() {
    let (_socket, refused) = refusing();
    let backend = Scripted::start().await;
    let impatient = |address| Fixture::with(&[address], |config| config.timeouts.connect = SHORT);
    assert_eq!(Fixture::new(&[]).get("a", "/").await.0, 503);
    assert_eq!(Fixture::new(&[refused]).get("a", "/").await.0, 502);
    assert_eq!(impatient(UNRESPONSIVE).get("a", "/").await.0, 504);

    let fixture = Fixture::new(&[backend.address()]);
    for response in ["", "not HTTP\r\n\r\n"] {
        let mut client = fixture.send(GET).await;
        backend
            .next()
            .await
            .0
            .write_all(response.as_bytes())
            .await
            .unwrap();
        assert_eq!(status(&mut client).await, 502);
    }
    // A truncated body must not look complete.
    let mut client = fixture.send(GET).await;
    let (mut upstream, _) = backend.next().await;
    upstream
        .write_all(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n")
        .await
        .unwrap();
    assert_eq!(status(&mut client).await, 200);
    drop(upstream);
    assert_eq!(until_closed(&mut client).await, "1\r\na\r\n");
    assert_eq!(fixture.report().errors, 3);

    let fixture = Fixture::with(&[backend.address()], |config| {
        config.timeouts.response_header = SHORT
    });
    assert_eq!(fixture.get("a", "/").await.0, 504);
}

#[tokio::test]
async fn a_failed_connect_moves_any_request_to_another_backend() {
    let (_socket, refused) = refusing();
    let backend = Backend::echoing().await;
    let fixture = Fixture::with(&[], |config| config.timeouts.connect = 5 * SHORT);
    // A terminating backend is the last resort, so both others are tried first.
    fixture
        .proxy
        .set_backends("web", group(&[refused, UNRESPONSIVE], &[backend.address]));
    let mut client = fixture.client(false).await;
    let response = client.send(request("POST").body(text("order")).unwrap()).await;
    assert_eq!(soon(response.collect()).await.unwrap().to_bytes(), "order");
    let metrics = fixture.proxy.metrics().into_text();
    let retries = metrics
        .lines()
        .find(|line| line.starts_with("skiff_ingress_retries_total"));
    assert!(retries.unwrap().ends_with(" 2"), "{metrics}");
}

#[tokio::test]
async fn only_an_idempotent_request_is_resent_after_a_pooled_connection_closes() {
    let backend = Scripted::start().await;
    let fixture = Fixture::new(&[backend.address()]);
    let mut client = fixture.send(GET).await;
    let (mut pooled, _) = backend.next().await;
    pooled.write_all(NO_CONTENT).await.unwrap();
    assert_eq!(status(&mut client).await, 204);

    client.write_all(GET.as_bytes()).await.unwrap();
    let first = read_head(&mut pooled).await;
    drop(pooled);
    let (mut pooled, again) = backend.next().await;
    assert_eq!(again, first);
    pooled.write_all(NO_CONTENT).await.unwrap();
    assert_eq!(status(&mut client).await, 204);

    client.write_all(POST.as_bytes()).await.unwrap();
    read_head(&mut pooled).await;
    drop(pooled);
    assert_eq!(status(&mut client).await, 502);
}

#[tokio::test]
async fn a_leaving_backend_finishes_open_requests_and_gets_no_new_ones() {
    let old = Backend::echoing().await;
    let new = Backend::describing("new").await;
    let fixture = Fixture::new(&[old.address]);
    let (upload, body) = streamed();
    let mut slow = fixture.client(false).await;
    let response = slow.send(request("POST").body(body).unwrap()).await;
    fixture.get("a", "/").await;
    assert_eq!(old.open(), 2);

    for terminating in [&[old.address][..], &[]] {
        fixture
            .proxy
            .set_backends("web", group(&[new.address], terminating));
        for _ in 0..10 {
            assert!(fixture.get("a", "/").await.1.starts_with("new "));
        }
        eventually(|| old.open() == 1).await;
    }
    upload
        .unbounded_send(Ok(http_body::Frame::data("done".into())))
        .unwrap();
    drop(upload);
    assert_eq!(soon(response.collect()).await.unwrap().to_bytes(), "done");
}

/// The worst order: each backend shuts down before the proxy hears of it.
#[tokio::test]
async fn a_rolling_update_under_load_fails_no_request() {
    let mut backends = vec![Backend::describing("web").await];
    let fixture = Fixture::with(&[backends[0].address], |config| config.threads = 2);
    let done = CancellationToken::new();
    let load = (0..8).map(|number| {
        let fixture = &fixture;
        let done = &done;
        async move {
            let mut client = fixture.client(number % 2 == 0).await;
            while !done.is_cancelled() {
                let (status, body) = client.fetch(request("GET")).await;
                assert_eq!(status, 200, "{body}");
            }
        }
    });
    let more_requests = async || {
        let before = fixture.report().requests;
        eventually(|| fixture.report().requests > before + 40).await;
    };
    let update = async {
        for old in 0..10 {
            backends.push(Backend::describing("web").await);
            let both = [backends[old].address, backends[old + 1].address];
            fixture.proxy.set_backends("web", group(&both, &[]));
            more_requests().await;
            backends[old].terminate();
            more_requests().await;
        }
        done.cancel();
    };
    tokio::join!(futures::future::join_all(load), update);
    assert_eq!(fixture.report().errors, 0);
}

#[tokio::test]
async fn a_client_that_leaves_cancels_its_backend_request() {
    let backend = Scripted::start().await;
    let fixture = Fixture::new(&[backend.address()]);
    let client = fixture.send(GET).await;
    let (mut upstream, _) = backend.next().await;
    drop(client);
    assert_eq!(until_closed(&mut upstream).await, "");
    eventually(|| fixture.report().in_flight == 0).await;

    let mut client = fixture
        .send("POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n")
        .await;
    let (mut upstream, _) = backend.next().await;
    client.write_all(b"not a chunk\r\n").await.unwrap();
    assert_eq!(status(&mut client).await, 400);
    assert_eq!(until_closed(&mut upstream).await, "");
    let report = fixture.report();
    assert_eq!((report.requests, report.errors), (2, 0));
}

#[tokio::test]
async fn stopping_closes_listeners_and_idle_connections_and_waits_for_open_requests() {
    let backend = Backend::echoing().await;
    let fixture = Fixture::with(&[backend.address], |config| config.threads = 2);
    let mut idle = Vec::new();
    let mut busy = Vec::new();
    for http2 in [false, true] {
        let mut client = fixture.client(http2).await;
        client.fetch(request("GET")).await;
        idle.push(client);
        let (upload, body) = streamed();
        let mut client = fixture.client(http2).await;
        busy.push((
            upload,
            client.send(request("POST").body(body).unwrap()).await,
            client,
        ));
    }
    let stopping = tokio::spawn(fixture.server.stop(Duration::from_secs(60)));
    eventually(|| idle.iter().all(|client| client.is_closed())).await;
    eventually(|| std::net::TcpListener::bind(fixture.http).is_ok()).await;
    for (upload, response, _client) in busy {
        assert!(!stopping.is_finished());
        upload
            .unbounded_send(Ok(http_body::Frame::data("done".into())))
            .unwrap();
        drop(upload);
        assert_eq!(soon(response.collect()).await.unwrap().to_bytes(), "done");
    }
    soon(stopping).await.unwrap();
}

#[tokio::test]
async fn stopping_ends_what_outlasts_the_grace_period() {
    let backend = Scripted::start().await;
    let fixture = Fixture::new(&[backend.address()]);
    let mut client = fixture.send(GET).await;
    let _upstream = backend.next().await;
    soon(fixture.server.stop(SHORT)).await;
    assert_eq!(until_closed(&mut client).await, "");
    assert_eq!(fixture.proxy.report()[0].in_flight, 0);
}

#[tokio::test]
async fn a_grpc_request_does_not_eject_an_http1_backend() {
    let http1 = Scripted::start().await;
    let other = Backend::describing("other").await;
    let address = http1.address();
    let fixture = Fixture::new(&[address]);
    let serve = async {
        loop {
            let (mut upstream, _) = http1.next().await;
            upstream
                .write_all(b"HTTP/1.0 204 No Content\r\n\r\n")
                .await
                .unwrap();
        }
    };
    let check = async {
        // Each ejection would last twice as long as the one before.
        for _ in 0..5 {
            let call = "POST / HTTP/1.1\nHost: a\nContent-Type: application/grpc";
            assert_eq!(fixture.raw(call).await.0, 502);
        }
        fixture
            .proxy
            .set_backends("web", group(&[address, other.address], &[]));
        let mut statuses = Vec::new();
        for _ in 0..30 {
            statuses.push(fixture.get("a", "/").await.0);
        }
        assert!(statuses.contains(&204), "{statuses:?}");
    };
    tokio::select! {
        () = serve => {}
        () = check => {}
    }
}
