//! Streams to nodes: a mock node dials in and answers the requests that the server sends through the tunnel.
//! This is a separate target, because one test raises the process's limit of open files.

mod support;

use std::{convert::Infallible, future::poll_fn};

use bytes::Bytes;
use futures::{AsyncRead, AsyncWrite, StreamExt};
use http::{Request, Response};
use http_body_util::{BodyExt, Full, StreamBody, combinators::BoxBody};
use hyper::{body::Frame, service::service_fn};
use hyper_util::rt::TokioIo;
use rustix::process::{Resource, getrlimit, setrlimit};
use serde_json::json;
use support::{Client, Cluster};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_util::compat::{FuturesAsyncReadCompatExt, TokioAsyncReadCompatExt};

const DEFAULT: &str = "/api/v1/namespaces/default";

/// Answers as the node: with the requested path, two chunks for a followed log, or an echo after an upgrade.
#[expect(
    clippy::disallowed_methods,
    reason = "a test needs no supervision of its tasks"
)]
async fn node_answer(
    request: Request<hyper::body::Incoming>,
) -> Result<Response<BoxBody<Bytes, Infallible>>, Infallible> {
    let path = request.uri().to_string();
    if request.headers().get("upgrade").is_some() {
        assert!(request.headers().get("authorization").is_none());
        let protocol = request.headers().get("sec-websocket-protocol").cloned();
        tokio::spawn(async move {
            let mut io = TokioIo::new(hyper::upgrade::on(request).await.expect("an upgrade"));
            let mut buffer = [0; 64];
            while let Ok(n) = io.read(&mut buffer).await {
                if n == 0 || io.write_all(&buffer[..n]).await.is_err() {
                    break;
                }
            }
        });
        let mut response = Response::new(BoxBody::default());
        *response.status_mut() = http::StatusCode::SWITCHING_PROTOCOLS;
        response
            .headers_mut()
            .insert("connection", "Upgrade".parse().expect("a value"));
        response
            .headers_mut()
            .insert("upgrade", "websocket".parse().expect("a value"));
        if let Some(protocol) = protocol {
            response.headers_mut().insert("sec-websocket-protocol", protocol);
        }
        return Ok(response);
    }
    if path.contains("follow=true") {
        let pieces = futures::stream::iter(["one\n", "two\n"]).chain(futures::stream::pending());
        let body = StreamBody::new(pieces.map(|p| Ok(Frame::data(Bytes::from(p)))));
        return Ok(Response::new(BodyExt::boxed(body)));
    }
    Ok(Response::new(BodyExt::boxed(Full::new(Bytes::from(path)))))
}

/// Dials the tunnel and serves it until the test ends.
#[expect(
    clippy::disallowed_methods,
    reason = "a test needs no supervision of its tasks"
)]
async fn connect_node(client: &Client, name: &str) -> anyhow::Result<()> {
    let mut connection = dial(client, name).await?;
    tokio::spawn(async move {
        while let Some(Ok(stream)) = poll_fn(|cx| connection.poll_next_inbound(cx)).await {
            let served = hyper::server::conn::http1::Builder::new()
                .serve_connection(TokioIo::new(stream.compat()), service_fn(node_answer))
                .with_upgrades();
            tokio::spawn(served);
        }
    });
    Ok(())
}

/// A tunnel, on which nothing moves until it is polled.
async fn dial(
    client: &Client,
    name: &str,
) -> anyhow::Result<yamux::Connection<impl AsyncRead + AsyncWrite + Unpin + Send + 'static>> {
    let headers = [("connection", "Upgrade"), ("upgrade", "skiff-tunnel/1")];
    let mut response = client
        .open("GET", &format!("/skiff/v1/nodes/{name}/tunnel"), &headers, "")
        .await?;
    anyhow::ensure!(response.status() == 101, "{}", response.status());
    let io = TokioIo::new(hyper::upgrade::on(&mut response).await?);
    let mut configuration = yamux::Config::default();
    configuration.set_max_num_streams(1024);
    Ok(yamux::Connection::new(
        io.compat(),
        configuration,
        yamux::Mode::Server,
    ))
}

async fn cluster_with_pod() -> anyhow::Result<(Cluster, Client)> {
    let cluster = Cluster::start().await?;
    let admin = cluster.admin()?;
    admin
        .post(
            &format!("{DEFAULT}/serviceaccounts"),
            &json!({"metadata": {"name": "default"}}),
        )
        .await?;
    let node = cluster.client(Some(&cluster.identity("system:node:n1", &["system:nodes"])?))?;
    node.post("/api/v1/nodes", &json!({"metadata": {"name": "n1"}}))
        .await?;
    let pod = json!({"metadata": {"name": "p"}, "spec": {"nodeName": "n1", "containers": [{"name": "c", "image": "i"}]}});
    let made = admin.post(&format!("{DEFAULT}/pods"), &pod).await?;
    anyhow::ensure!(made.code == 201, "{:?}", made.body);
    connect_node(&node, "n1").await?;
    // The server registers the tunnel right after the 101.
    let deadline = tokio::time::Instant::now() + std::time::Duration::from_secs(10);
    while admin.get("/api/v1/nodes/n1/proxy/healthz").await?.code == 503 {
        anyhow::ensure!(tokio::time::Instant::now() < deadline, "the tunnel never came up");
    }
    Ok((cluster, admin))
}

#[tokio::test(flavor = "multi_thread")]
async fn logs_and_watches_are_served_over_websocket() -> anyhow::Result<()> {
    use tokio_tungstenite::tungstenite::{ClientRequestBuilder, Message};
    let (cluster, admin) = cluster_with_pod().await?;
    let open = async |path: &str, protocol: Option<&str>| {
        let request = ClientRequestBuilder::new(format!("wss://localhost{DEFAULT}/{path}").parse()?);
        let request = protocol
            .into_iter()
            .fold(request, ClientRequestBuilder::with_sub_protocol);
        anyhow::Ok(
            tokio_tungstenite::client_async(request, admin.handshake().await?)
                .await?
                .0,
        )
    };
    for (protocol, expected) in [
        ("binary.k8s.io", Message::binary("/containerLogs/default/p/c")),
        (
            "base64.binary.k8s.io",
            Message::text("L2NvbnRhaW5lckxvZ3MvZGVmYXVsdC9wL2M="),
        ),
    ] {
        let mut log = open("pods/p/log", Some(protocol)).await?;
        assert!(log.next().await.expect("the opening message")?.is_empty());
        assert_eq!(log.next().await.expect("the log")?, expected);
        assert!(log.next().await.expect("the end")?.is_close());
    }
    admin
        .post(
            &format!("{DEFAULT}/serviceaccounts"),
            &json!({"metadata": {"name": "second"}}),
        )
        .await?;
    let mut watch = open("serviceaccounts?watch=true", None).await?;
    for name in ["default", "second"] {
        let event: serde_json::Value =
            serde_json::from_str(watch.next().await.expect("an event")?.to_text()?)?;
        assert_eq!(event["object"]["metadata"]["name"], name);
    }
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_mounted_token_of_a_pod_outlives_the_time_by_which_it_is_renewed() -> anyhow::Result<()> {
    use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
    let (cluster, admin) = cluster_with_pod().await?;
    for (seconds, audiences, lifetime) in [
        (3607, json!([]), 365 * 24 * 3600),
        (3607, json!(["vault"]), 3607),
        (3600, json!([]), 3600),
    ] {
        let spec = json!({"expirationSeconds": seconds, "audiences": audiences, "boundObjectRef": {"kind": "Pod", "name": "p"}});
        let status = admin
            .post(
                &format!("{DEFAULT}/serviceaccounts/default/token"),
                &json!({"spec": spec}),
            )
            .await?
            .json()["status"]
            .take();
        let claims = URL_SAFE_NO_PAD.decode(status["token"].as_str().unwrap().split('.').nth(1).unwrap())?;
        let claims: serde_json::Value = serde_json::from_slice(&claims)?;
        let issued = claims["iat"].as_i64().unwrap();
        assert_eq!(claims["exp"], issued + lifetime);
        assert_eq!(
            status["expirationTimestamp"],
            jiff::Timestamp::from_second(issued + seconds)?.to_string()
        );
    }
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn logs_and_the_node_proxy_go_through_the_tunnel() -> anyhow::Result<()> {
    let (cluster, admin) = cluster_with_pod().await?;
    let logs = admin
        .get(&format!("{DEFAULT}/pods/p/log?tailLines=5&timestamps=true"))
        .await?;
    assert_eq!(
        (logs.code, &logs.body[..]),
        (
            200,
            &b"/containerLogs/default/p/c?timestamps=true&tailLines=5"[..]
        )
    );
    let proxied = admin.get("/api/v1/nodes/n1/proxy/metrics/cadvisor?a=b").await?;
    assert_eq!(&proxied.body[..], b"/metrics/cadvisor?a=b");
    // Only the leader asks for activity.
    let activity = format!("/api/v1/nodes/n1/proxy{}", skiff_protocol::sleep::ACTIVITY_PATH);
    assert_eq!(admin.post(&activity, &json!({})).await?.code, 404);
    // A followed log arrives in chunks, and ends for the client when the node ends it.
    let followed = admin
        .open("GET", &format!("{DEFAULT}/pods/p/log?follow=true"), &[], "")
        .await?;
    let mut body = followed.into_body();
    let mut seen = Vec::new();
    while seen.len() < 8 {
        let frame = body.frame().await.expect("a frame")?;
        seen.extend_from_slice(&frame.into_data().expect("data"));
    }
    assert_eq!(seen, b"one\ntwo\n");
    drop(body);
    let many = (0..20).map(|_| admin.get("/api/v1/nodes/n1/proxy/x"));
    for answer in futures::future::try_join_all(many).await? {
        assert_eq!(&answer.body[..], b"/x");
    }
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn streams_are_limited_per_namespace_and_never_end_the_tunnel() -> anyhow::Result<()> {
    // Both ends of each connection are in this process.
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    setrlimit(Resource::Nofile, limit)?;
    let (cluster, admin) = cluster_with_pod().await?;
    let mut held = Vec::new();
    let mut fill = async |path: &str| loop {
        let response = admin.open("GET", path, &[], "").await?;
        if response.status() != 200 {
            return anyhow::Ok((held.len(), response.status().as_u16()));
        }
        held.push(response.into_body());
    };
    assert_eq!(
        fill(&format!("{DEFAULT}/pods/p/log?follow=true")).await?,
        (256, 429)
    );
    let (count, code) = fill("/api/v1/nodes/n1/proxy/x?follow=true").await?;
    // A health check may hold a place at that moment.
    assert!(matches!((count, code), (895 | 896, 503)), "{count} {code}");
    for body in &mut held {
        assert_eq!(
            body.frame().await.expect("a frame")?.into_data().expect("data")[0],
            b'o'
        );
    }
    drop(held);
    let deadline = tokio::time::Instant::now() + std::time::Duration::from_secs(30);
    while admin.get(&format!("{DEFAULT}/pods/p/log")).await?.code != 200 {
        anyhow::ensure!(tokio::time::Instant::now() < deadline, "no stream was released");
    }
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upgrade_is_passed_through_and_bytes_go_both_ways() -> anyhow::Result<()> {
    let (cluster, admin) = cluster_with_pod().await?;
    let headers = [
        ("connection", "Upgrade"),
        ("upgrade", "websocket"),
        ("sec-websocket-protocol", "v5.channel.k8s.io"),
        ("sec-websocket-version", "13"),
        ("sec-websocket-key", "dGhlIHNhbXBsZSBub25jZQ=="),
    ];
    let path = format!("{DEFAULT}/pods/p/exec?command=sh&stdin=true&stdout=true");
    let mut response = admin.open("GET", &path, &headers, "").await?;
    assert_eq!(response.status(), 101);
    assert_eq!(response.headers()["sec-websocket-protocol"], "v5.channel.k8s.io");
    let mut io = TokioIo::new(hyper::upgrade::on(&mut response).await?);
    for word in ["hello", "world"] {
        io.write_all(word.as_bytes()).await?;
        let mut back = [0; 5];
        io.read_exact(&mut back).await?;
        assert_eq!(&back, word.as_bytes());
    }
    // Without an upgrade the node chooses the response; an unauthorized request does not reach it.
    let viewer = cluster.client(Some(&cluster.identity("bob", &[])?))?;
    assert_eq!(viewer.open("GET", &path, &headers, "").await?.status(), 403);
    // Read access to a node's proxy gives no access to pods.
    let rbac = "/apis/rbac.authorization.k8s.io/v1";
    let role = json!({"metadata": {"name": "r"},
        "rules": [{"apiGroups": [""], "resources": ["nodes/proxy"], "verbs": ["get"]}]});
    let binding = json!({"metadata": {"name": "r"}, "subjects": [{"kind": "User", "name": "bob"}],
        "roleRef": {"kind": "ClusterRole", "name": "r"}});
    admin.post(&format!("{rbac}/clusterroles"), &role).await?;
    admin
        .post(&format!("{rbac}/clusterrolebindings"), &binding)
        .await?;
    let proxy = "/api/v1/nodes/n1/proxy";
    while viewer.get(&format!("{proxy}/metrics")).await?.code == 403 {
        tokio::task::yield_now().await;
    }
    for path in ["configz", "listeners/default"] {
        assert_eq!(viewer.get(&format!("{proxy}/{path}")).await?.code, 200, "{path}");
    }
    let exec = format!("{proxy}/exec/default/p/c?command=sh");
    assert_eq!(viewer.open("GET", &exec, &headers, "").await?.status(), 403);
    for disguised in ["%65xec", "exec&", "exec%26", "unknown"] {
        let path = format!("{proxy}/{disguised}/default/p/c?command=sh");
        assert_eq!(viewer.get(&path).await?.code, 403, "{disguised}");
    }
    assert_eq!(admin.open("GET", &exec, &headers, "").await?.status(), 101);
    let packets = format!("{proxy}/packets/n2");
    assert_eq!(admin.open("GET", &packets, &headers, "").await?.status(), 404);
    let stranger = cluster.client(Some(&cluster.identity("system:node:n2", &["system:nodes"])?))?;
    let tunnel = [("connection", "Upgrade"), ("upgrade", "skiff-tunnel/1")];
    assert_eq!(
        stranger
            .open("GET", "/skiff/v1/nodes/n1/tunnel", &tunnel, "")
            .await?
            .status(),
        403
    );
    drop(io);
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn packets_are_carried_for_nodes_only() -> anyhow::Result<()> {
    let (cluster, admin) = cluster_with_pod().await?;
    let headers = [("connection", "Upgrade"), ("upgrade", "skiff-packets/1")];
    let path = "/skiff/v1/nodes/n1/packets";
    let user = |name: &str, groups: &[&str]| cluster.client(Some(&cluster.identity(name, groups)?));
    for (name, client) in [
        ("nobody", cluster.client(None)?),
        ("a user", user("bob", &[])?),
        ("a node's name without its group", user("system:node:n2", &[])?),
        ("the group without a node's name", user("bob", &["system:nodes"])?),
    ] {
        let answer = client.open("GET", path, &headers, "").await?;
        assert_eq!(answer.status(), 403, "{name}");
    }
    let answer = admin.open("GET", path, &headers, "").await?;
    assert_eq!(answer.status(), 403, "an administrator is no node");
    let node = user("system:node:n2", &["system:nodes"])?;
    let answer = node.open("GET", path, &headers, "").await?;
    assert_eq!(answer.status(), 101);
    let mut io = TokioIo::new(hyper::upgrade::on(answer).await?);
    io.write_all(b"packet").await?;
    let mut back = [0; 6];
    io.read_exact(&mut back).await?;
    assert_eq!(&back, b"packet");
    drop(io);
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_agent_before_0_5_0_is_refused_with_the_step_to_take_and_keeps_its_lease() -> anyhow::Result<()> {
    const STEP: &str = "upgrade that machine to 0.5.0 first";
    const TUNNEL: &str = "/skiff/v1/nodes/n1/tunnel";
    const PODS: &str = "/api/v1/pods?fieldSelector=spec.nodeName%3Dn1";
    let cluster = Cluster::start().await?;
    let agent = cluster.client(Some(&cluster.agent_identity("n1")?))?;
    let node = json!({"metadata": {"name": "n1"}});
    // Without a request for a tunnel, this may be a script with the node's certificate.
    assert_eq!(agent.post("/api/v1/nodes", &node).await?.code, 201);

    let upgrade = [("connection", "Upgrade"), ("upgrade", "skiff-tunnel/1")];
    for (path, headers) in [(TUNNEL, &upgrade[..]), (TUNNEL, &upgrade), (PODS, &[])] {
        let refusal = agent.send("GET", path, headers, "").await?;
        assert_eq!(refusal.code, 426, "{path}");
        assert!(refusal.json()["message"].to_string().contains(STEP));
    }
    let events = cluster.admin()?.get(&format!("{DEFAULT}/events")).await?.json();
    let [event] = &events["items"].as_array().unwrap()[..] else {
        panic!("{events}")
    };
    assert_eq!(event["involvedObject"]["name"], "n1");
    assert!(event["message"].to_string().contains(STEP));

    let leases = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
    assert_eq!(agent.get("/api/v1/nodes/n1").await?.code, 200);
    assert_eq!(agent.post(leases, &node).await?.code, 201);
    assert_eq!(agent.get("/readyz").await?.code, 200);

    let kubectl = [("user-agent", "kubectl/v1.37.0")];
    assert_eq!(agent.send("GET", PODS, &kubectl, "").await?.code, 200);
    let upgraded = ("user-agent", "kubelet/v1.37.0 (linux/amd64) skiff/0.5.0-dev");
    let headers = [upgrade[0], upgrade[1], upgraded];
    assert_eq!(agent.open("GET", TUNNEL, &headers, "").await?.status(), 101);
    cluster.stop().await;
    Ok(())
}

/// The node's address has changed: the old connection stays open, but its peer is gone.
#[tokio::test(flavor = "multi_thread")]
async fn a_stream_waits_for_the_new_tunnel_of_a_node_that_has_moved() -> anyhow::Result<()> {
    let (cluster, admin) = cluster_with_pod().await?;
    let node = cluster.client(Some(&cluster.identity("system:node:n1", &["system:nodes"])?))?;
    let _silent = dial(&node, "n1").await?;
    // A tunnel that answered within the last second is not probed.
    tokio::time::sleep(std::time::Duration::from_millis(1100)).await;
    let asked = admin.get("/api/v1/nodes/n1/proxy/pods");
    let moved = async {
        tokio::time::sleep(std::time::Duration::from_millis(200)).await;
        connect_node(&node, "n1").await
    };
    let begun = std::time::Instant::now();
    let (answer, moved) = tokio::join!(asked, moved);
    moved?;
    assert_eq!(&answer?.body[..], b"/pods");
    skiff_test_skip::record_time(
        "stream-to-moved-node",
        begun.elapsed(),
        std::time::Duration::from_secs(5),
    );
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_a_tunnel_is_unavailable() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let admin = cluster.admin()?;
    admin
        .post("/api/v1/nodes", &json!({"metadata": {"name": "n9"}}))
        .await?;
    let answer = admin.get("/api/v1/nodes/n9/proxy/healthz").await?;
    assert_eq!(answer.code, 503);
    assert_eq!(
        answer.json()["message"],
        "node \"n9\" is not connected to this server"
    );
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tunnel_of_another_version_is_refused_with_both_versions() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let node = cluster.client(Some(&cluster.identity("system:node:n1", &["system:nodes"])?))?;
    let headers = [("connection", "Upgrade"), ("upgrade", "skiff-tunnel/2")];
    let refused = node
        .send("GET", "/skiff/v1/nodes/n1/tunnel", &headers, "")
        .await?;
    assert_eq!(refused.code, 400);
    assert_eq!(
        refused.json()["message"],
        "this path needs an upgrade to skiff-tunnel/1, not skiff-tunnel/2: run the same version of skiff on both ends"
    );
    cluster.stop().await;
    Ok(())
}

/// Reads yamux frames (version, type, flags, stream, length; big-endian) until they hold the head of an HTTP
/// request. Returns its stream and its text.
async fn read_request(tunnel: &mut (impl AsyncReadExt + Unpin)) -> anyhow::Result<(u32, String)> {
    const DATA: u8 = 0;
    const SYN: u16 = 1;
    let mut opened = None;
    let mut text = String::new();
    while !text.ends_with("\r\n\r\n") {
        assert_eq!(tunnel.read_u8().await?, 0, "the version of yamux");
        let kind = tunnel.read_u8().await?;
        let flags = tunnel.read_u16().await?;
        let stream = tunnel.read_u32().await?;
        let length = tunnel.read_u32().await?;
        if stream != 0 && flags & SYN != 0 {
            opened = Some(stream);
        }
        if kind == DATA {
            let mut data = vec![0; length as usize];
            tunnel.read_exact(&mut data).await?;
            text += str::from_utf8(&data)?;
        }
    }
    Ok((opened.expect("a new stream"), text))
}

/// Plays a node byte by byte, without the yamux library, whose next version must not change the protocol
/// unnoticed.
#[tokio::test(flavor = "multi_thread")]
async fn version_1_of_the_node_streams_is_http_1_in_yamux() -> anyhow::Result<()> {
    let (cluster, admin) = cluster_with_pod().await?;
    let node = |name: &str| cluster.client(Some(&cluster.identity(name, &["system:nodes"])?));
    let upgrade = |protocol| [("connection", "Upgrade"), ("upgrade", protocol)];
    let response = node("system:node:n2")?
        .open("GET", "/skiff/v1/nodes/n2/tunnel", &upgrade("skiff-tunnel/1"), "")
        .await?;
    assert_eq!(response.headers()["upgrade"], "skiff-tunnel/1");
    let mut tunnel = TokioIo::new(hyper::upgrade::on(response).await?);
    let pod = json!({"metadata": {"name": "q"}, "spec": {"nodeName": "n2", "containers": [{"name": "c", "image": "i"}]}});
    admin.post(&format!("{DEFAULT}/pods"), &pod).await?;
    let serve = async {
        let mut requests = Vec::new();
        while requests.len() < 2 {
            let (stream, request) = read_request(&mut tunnel).await?;
            assert_eq!(stream % 2, 1, "the API server is yamux's client");
            let response = b"HTTP/1.1 400 Bad Request\r\ncontent-length: 4\r\n\r\nnode";
            // A data frame with the flag ACK.
            let stream = stream.to_be_bytes();
            let length = (response.len() as u32).to_be_bytes();
            tunnel
                .write_all(&[&[0, 0, 0, 2], &stream[..], &length, response].concat())
                .await?;
            tunnel.flush().await?;
            if request != "GET /healthz HTTP/1.1\r\nHost: node\r\nConnection: close\r\n\r\n" {
                let mut lines: Vec<_> = request.trim_end().lines().collect();
                lines[1..].sort_unstable();
                requests.push(lines.join("|"));
            }
        }
        anyhow::Ok(requests)
    };
    let ask = async {
        // The server adds the tunnel just after its 101.
        let log = format!("{DEFAULT}/pods/q/log");
        support::eventually("the node answers", async || {
            Ok(admin.get(&log).await?.body == "node")
        })
        .await?;
        // The version of packet streams is agreed between the nodes: the refusal of one reaches the other.
        let packets = node("system:node:n1")?
            .send(
                "GET",
                "/skiff/v1/nodes/n2/packets",
                &upgrade("skiff-packets/1"),
                "",
            )
            .await?;
        assert_eq!((packets.code, &packets.body[..]), (400, &b"node"[..]));
        anyhow::Ok(())
    };
    let (requests, ()) = tokio::try_join!(serve, ask)?;
    assert_eq!(
        requests,
        [
            "GET /containerLogs/default/q/c HTTP/1.1|host: node",
            "GET /packets/n1 HTTP/1.1|connection: Upgrade|host: node|upgrade: skiff-packets/1",
        ]
    );
    cluster.stop().await;
    Ok(())
}

#[test]
fn the_streams_between_members_keep_their_names() {
    use skiff_api::members::{NODE_PROTOCOL, StreamKind};
    assert_eq!(
        [
            StreamKind::Raft.protocol(),
            StreamKind::Snapshot.protocol(),
            NODE_PROTOCOL
        ],
        ["skiff-raft/1", "skiff-snapshot/1", "skiff-node/1"]
    );
}
