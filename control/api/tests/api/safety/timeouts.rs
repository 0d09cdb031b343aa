//! Connections without credentials end, whatever they do; authenticated requests go on.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Empty};
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use skiff_api::Timeouts;
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    net::TcpStream,
    time::{Instant, interval, timeout, timeout_at},
};

use super::{DEFAULT, create, named};
use crate::support::{Client, Cluster, Frames};

const SHORT: Duration = Duration::from_millis(300);
/// Shorter than the defaults for requests and idle connections, which must not be what passes a test.
const DEADLINE: Duration = Duration::from_secs(25);
/// The preface of HTTP/2 and an empty SETTINGS frame.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
const PING: &[u8] = b"\0\0\x08\x06\0\0\0\0\0pingping";
const GET: &[u8] = b"GET /version HTTP/1.1\r\nHost: x\r\n\r\n";

async fn impatient(idle: Duration) -> anyhow::Result<Cluster> {
    Cluster::start_with_timeouts(Timeouts {
        idle,
        linger: SHORT,
        ..Timeouts::default()
    })
    .await
}

/// Reads until the server closes the connection.
async fn closed(mut stream: impl AsyncRead + Unpin) -> anyhow::Result<String> {
    let mut received = Vec::new();
    // A reset is an end, too.
    let _ = timeout(DEADLINE, stream.read_to_end(&mut received)).await?;
    Ok(String::from_utf8_lossy(&received).into_owned())
}

/// Sends the same bytes again and again until that fails.
async fn repeat(mut stream: impl AsyncWrite + Unpin, bytes: &[u8]) -> anyhow::Result<()> {
    let mut ticks = interval(SHORT / 10);
    let sending = async {
        while stream.write_all(bytes).await.is_ok() && stream.flush().await.is_ok() {
            ticks.tick().await;
        }
    };
    Ok(timeout(DEADLINE, sending).await?)
}

async fn after(client: &Client, bytes: &[u8]) -> anyhow::Result<impl AsyncRead + AsyncWrite + Unpin + use<>> {
    let mut stream = client.handshake().await?;
    // On a slow machine the server may have closed it already.
    let _ = stream.write_all(bytes).await;
    let _ = stream.flush().await;
    Ok(stream)
}

fn half_a_body(path: &str) -> String {
    format!("POST {path} HTTP/1.1\r\nHost: x\r\nContent-Length: 100\r\n\r\n{{")
}

#[tokio::test(flavor = "multi_thread")]
async fn silence_before_the_handshake_ends() -> anyhow::Result<()> {
    let cluster = Cluster::start_with_timeouts(Timeouts {
        handshake: SHORT,
        ..Timeouts::default()
    })
    .await?;
    assert_eq!(
        closed(TcpStream::connect(("127.0.0.1", cluster.port)).await?).await?,
        ""
    );
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn anonymous_connections_end_whatever_they_send() -> anyhow::Result<()> {
    let cluster = impatient(SHORT).await?;
    let anonymous = cluster.client(None)?;
    let join = half_a_body("/skiff/v1/join");
    let then_silence = [b"", &PREFACE[..10], PREFACE, &GET[..20], GET, join.as_bytes()]
        .map(async |start| closed(after(&anonymous, start).await?).await);
    // None of these reads a response.
    let flood = GET.repeat(1000);
    let repeating = [(PREFACE, PING), (&[], GET), (&[], &flood[..])]
        .map(async |(start, again)| repeat(after(&anonymous, start).await?, again).await);
    futures::try_join!(
        futures::future::try_join_all(then_silence),
        futures::future::try_join_all(repeating)
    )?;
    cluster.stop().await;
    Ok(())
}

#[expect(
    clippy::disallowed_methods,
    reason = "a test needs no supervision of its tasks"
)]
async fn connect_http2(
    client: &Client,
    window: u32,
) -> anyhow::Result<(
    http2::SendRequest<Empty<Bytes>>,
    tokio::task::JoinHandle<hyper::Result<()>>,
)> {
    let io = TokioIo::new(client.handshake().await?);
    let mut builder = http2::Builder::new(TokioExecutor::new());
    let (sender, connection) = builder.initial_stream_window_size(window).handshake(io).await?;
    Ok((sender, tokio::spawn(connection)))
}

fn get(path: &str) -> anyhow::Result<http::Request<Empty<Bytes>>> {
    Ok(http::Request::get(format!("https://127.0.0.1{path}")).body(Empty::new())?)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_long_selector_is_served_over_http2() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let (mut sender, _connection) = connect_http2(&cluster.admin()?, 1 << 16).await?;
    let values: Vec<String> = (0..8000).map(|n| format!("v{n}")).collect();
    let path = format!("/api/v1/pods?labelSelector=a+in+({})", values.join(","));
    assert_eq!(sender.send_request(get(&path)?).await?.status(), 200);
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn authenticated_requests_outlast_anonymous_ones_and_then_their_connection_ends() -> anyhow::Result<()>
{
    // Long enough for a loaded machine to send the first request of each connection.
    let cluster = impatient(Duration::from_secs(3)).await?;
    let admin = cluster.admin()?;
    let anonymous = cluster.client(None)?;
    let maps = format!("{DEFAULT}/configmaps");
    let mut watch1 = Frames::open(&admin, &format!("{maps}?watch=true")).await?;
    let (mut sender, connection) = connect_http2(&admin, 1 << 16).await?;
    let mut watch2 = sender
        .send_request(get(&format!("{maps}?watch=true"))?)
        .await?
        .into_body();
    let node = cluster.client(Some(&cluster.identity("system:node:n1", &["system:nodes"])?))?;
    let upgrade = [("connection", "Upgrade"), ("upgrade", "skiff-tunnel/1")];
    let tunnel = node
        .open("GET", "/skiff/v1/nodes/n1/tunnel", &upgrade, "")
        .await?;
    let mut tunnel = TokioIo::new(hyper::upgrade::on(tunnel).await?);

    // A response that flow control never lets through, and a stream of anonymous requests.
    let (mut stalled, stalled_connection) = connect_http2(&anonymous, 1).await?;
    let _unread = stalled.send_request(get("/version")?).await?;
    let (mut busy, _) = connect_http2(&anonymous, 1 << 16).await?;
    let mut ticks = interval(SHORT / 10);
    let deadline = Instant::now() + DEADLINE;
    while timeout_at(deadline, busy.send_request(get("/version")?))
        .await?
        .is_ok()
    {
        anyhow::ensure!(
            ticks.tick().await < deadline,
            "anonymous requests keep the connection"
        );
    }
    let _ = timeout(DEADLINE, stalled_connection).await?;

    create(&admin, &maps, named("m")).await?;
    assert_eq!(watch1.next().await?.unwrap()["type"], "ADDED");
    assert!(watch2.frame().await.unwrap()?.is_data());
    assert_eq!(sender.send_request(get("/version")?).await?.status(), 200);
    // A ping of yamux is answered.
    tunnel.write_all(&[0, 2, 0, 1, 0, 0, 0, 0, 0, 0, 0, 7]).await?;
    tunnel.flush().await?;
    let mut frame = [0; 12];
    while frame != [0, 2, 0, 2, 0, 0, 0, 0, 0, 0, 0, 7] {
        timeout(DEADLINE, tunnel.read_exact(&mut frame)).await??;
    }
    drop(watch2);
    let _ = timeout(DEADLINE, connection).await?;
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_body_must_arrive_in_time_and_be_small_without_credentials() -> anyhow::Result<()> {
    let cluster = Cluster::start_with_timeouts(Timeouts {
        request_body: SHORT,
        ..Timeouts::default()
    })
    .await?;
    for (client, path) in [
        (cluster.client(None)?, "/skiff/v1/join"),
        (cluster.admin()?, "/api/v1/namespaces"),
    ] {
        let response = closed(after(&client, half_a_body(path).as_bytes()).await?).await?;
        assert!(response.starts_with("HTTP/1.1 408"), "{response}");
    }
    cluster.stop().await;
    let cluster = Cluster::start().await?;
    let large = cluster
        .client(None)?
        .send("POST", "/skiff/v1/join", &[], vec![b' '; (64 << 10) + 1])
        .await?;
    assert_eq!(large.code, 413);
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_burst_of_cancelled_requests_leaves_the_connection_open() -> anyhow::Result<()> {
    const HEADERS: u8 = 1;
    const GOAWAY: u8 = 7;
    const LAST: u8 = 201;
    // These closures build `GET https://x/` in HPACK, and a RST_STREAM with the code CANCEL.
    let request = |stream: u8| [0, 0, 6, HEADERS, 5, 0, 0, 0, stream, 0x82, 0x87, 0x84, 1, 1, b'x'];
    let cancel = |stream: u8| [0, 0, 4, 3, 0, 0, 0, 0, stream, 0, 0, 0, 8];
    let cluster = Cluster::start().await?;
    let mut connection = cluster.admin()?.handshake().await?;
    let mut burst = PREFACE.to_vec();
    for stream in (1..LAST).step_by(2) {
        burst.extend(request(stream).into_iter().chain(cancel(stream)));
    }
    burst.extend(request(LAST));
    connection.write_all(&burst).await?;
    connection.flush().await?;
    let mut head = [0; 9];
    while (head[3], head[8]) != (HEADERS, LAST) {
        timeout(DEADLINE, connection.read_exact(&mut head)).await??;
        assert_ne!(head[3], GOAWAY);
        let length = u16::from_be_bytes([head[1], head[2]]);
        connection.read_exact(&mut vec![0; length.into()]).await?;
    }
    drop(connection);
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_that_is_new_at_the_shutdown_gets_its_first_request_answered() -> anyhow::Result<()> {
    let cluster = Cluster::start_with_timeouts(Timeouts {
        first_request: DEADLINE,
        ..Timeouts::default()
    })
    .await?;
    let client = cluster.admin()?;
    let mut new = client.handshake().await?;
    let mut used = after(&client, GET).await?;
    used.read_exact(&mut [0]).await?;
    let asking = async {
        closed(used).await?;
        new.write_all(GET).await?;
        new.flush().await?;
        closed(new).await
    };
    let ((), answer) = tokio::join!(cluster.server.shutdown(), asking);
    assert!(answer?.starts_with("HTTP/1.1 200"));
    Ok(())
}
