//! Requests for a Service that sleeps.

use std::{
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use futures::FutureExt as _;
use http::HeaderValue;
use http_body_util::BodyExt as _;
use skiff_ingress::{
    AuthServer, BackendGroup, Filter, GroupService, Guards, Mirror, Mode, PathMatch, Retry, Upstream,
};
use skiff_netns_proxy::{
    Config, Dialer, Handover, Proxy,
    hold::{Gate, Settings, WakeReply},
    netns::Namespace,
};
use skiff_protocol::sleep::Monitors;
use tokio::{io::AsyncWriteExt as _, join};

use crate::{
    backends::{Backend, Scripted, refusing},
    fixture::*,
    guards, sites,
};

const LONG: Duration = Duration::from_secs(60);

struct Here(Arc<Namespace>);

impl Dialer for Here {
    fn namespace(&self, _: IpAddr) -> Arc<Namespace> {
        Arc::clone(&self.0)
    }
}

/// The Service of the group `web`.
struct Sleeper {
    http: skiff_ingress::Proxy,
    proxy: Proxy,
    gate: Arc<Gate>,
}

fn asleep(timeout: Duration) -> (Fixture, Sleeper) {
    let fixture = Fixture::new(&[]);
    let host = Namespace::current("test").unwrap();
    let node = Arc::clone(&host);
    let dialer = Arc::new(Here(Arc::clone(&host)));
    let proxy = Proxy::start(Config {
        node,
        host,
        dialer,
        translator: None,
        handover: Handover::default(),
    })
    .unwrap();
    let web = Sleeper {
        http: fixture.proxy.clone(),
        gate: proxy.gate("shop/web"),
        proxy,
    };
    web.gate.configure(Some(Settings {
        timeout,
        excluded: Vec::new(),
    }));
    web.set(&[]);
    (fixture, web)
}

impl Sleeper {
    fn set(&self, backends: &[SocketAddr]) {
        let monitors = Monitors {
            paths: vec!["/up".into()],
            user_agents: vec!["kuma".into()],
            ..Monitors::default()
        };
        let service = Some(GroupService {
            gate: Arc::clone(&self.gate),
            port: 80,
            monitors: Some(Arc::new(monitors)),
        });
        self.http.set_backends(
            "web",
            BackendGroup {
                service,
                ..group(backends, &[])
            },
        );
    }

    async fn answer(&self, decision: WakeReply) {
        soon(self.proxy.next_demand()).await.answer(decision);
    }

    async fn wake(&self, backend: SocketAddr) {
        self.answer(WakeReply::Hold).await;
        self.set(&[backend]);
    }

    fn idle_time(&self) -> Option<Duration> {
        self.proxy
            .idle_times(std::slice::from_ref(&self.gate))
            .now_or_never()
            .unwrap()[0]
    }
}

#[tokio::test]
async fn a_held_body_arrives_whole_and_never_on_a_connection_from_before_the_sleep() {
    let (fixture, web) = asleep(LONG);
    let backend = Backend::echoing().await;
    let body = "0123456789".repeat(300_000);
    for (http2, kind) in [
        (false, "text/plain"),
        (true, "text/plain"),
        (true, "application/grpc"),
    ] {
        let mut client = fixture.client(http2).await;
        let upload = request("POST")
            .header("content-type", kind)
            .body(text(body.clone()))
            .unwrap();
        let (response, ()) = join!(client.send(upload), web.wake(backend.address));
        assert!(soon(response.collect()).await.unwrap().to_bytes() == body);
        // The client's connection and the pooled one are still open.
        eventually(|| web.idle_time().is_some()).await;
        web.set(&[]);
    }
    assert_eq!(backend.accepted(), 3);
}

#[tokio::test]
async fn a_refusing_backend_is_dialled_until_it_listens_and_a_tunnel_is_activity() {
    let (fixture, web) = asleep(LONG);
    let (socket, address) = refusing();
    web.set(&[address]);
    let upgrade = "Connection: upgrade\r\nUpgrade: websocket\r\n\r\n";
    let mut client = fixture
        .send(&format!("GET / HTTP/1.1\r\nHost: a\r\n{upgrade}"))
        .await;
    web.answer(WakeReply::Hold).await;
    let (mut server, _) = soon(socket.listen(1).unwrap().accept()).await.unwrap();
    read_head(&mut server).await;
    server
        .write_all(format!("HTTP/1.1 101 OK\r\n{upgrade}frame\r\n\r\n").as_bytes())
        .await
        .unwrap();
    assert_has(&read_head(&mut client).await, &[" 101 "]);
    assert_has(&read_head(&mut client).await, &["frame"]);
    assert_eq!(web.idle_time(), None);
    drop((client, server));
    eventually(|| web.idle_time().is_some()).await;
}

#[tokio::test]
async fn a_tcp_stream_is_held_and_is_activity() {
    let (fixture, web) = asleep(LONG);
    let backend = Scripted::start().await;
    let routes = [route("", PathMatch::Default, "web")];
    sites::serve(
        &fixture,
        fixture.http,
        [sites::listener(&fixture, "", Mode::Tcp, routes)],
    );
    let _client = fixture.send("early\r\n\r\n").await;
    web.wake(backend.address()).await;
    let (_server, seen) = backend.next().await;
    assert_eq!((seen.trim(), web.idle_time()), ("early", None));
}

#[tokio::test]
async fn monitors_and_refused_clients_neither_wake_nor_count() {
    let (fixture, web) = asleep(LONG);
    let backend = Backend::describing("web").await;
    let auth = guards::server().await;
    let began = std::time::Instant::now();
    for (backends, expected) in [(&[backend.address][..], "200 OK"), (&[], "does not wake it")] {
        web.set(backends);
        for request in ["GET /up?full", "GET /\nUser-Agent: Uptime-Kuma/2"] {
            assert_has(&fixture.ask(request).await, &[expected]);
        }
    }
    fixture.proxy.set_backends("auth", group(&[auth.address], &[]));
    for guards in [
        Guards {
            allow: Some(Vec::new()),
            ..Guards::default()
        },
        authenticated_by("auth"),
    ] {
        fixture.set_rule(|rule| rule.guards = Some(Arc::new(guards)));
        assert_has(&fixture.ask("GET /\nCookie: 403").await, &["403 Forbidden"]);
    }
    fixture.set_rule(|_| {});
    web.gate.configure(Some(Settings {
        timeout: LONG,
        excluded: vec![LOOPBACK.ip().into()],
    }));
    assert_has(&fixture.ask("GET /").await, &["503", "does not wake it"]);
    assert_eq!(fixture.report().errors, 0);
    assert!(Some(began.elapsed()) <= web.idle_time());
    assert!(web.proxy.next_demand().now_or_never().is_none());
}

pub fn authenticated_by(group: &str) -> Guards {
    let server = AuthServer::Group(Upstream::plain(group), HeaderValue::from_static("auth"));
    Guards {
        external: guards::external(server),
        ..Guards::default()
    }
}

#[tokio::test]
async fn an_authentication_server_a_canary_and_a_mirror_wake() {
    let (fixture, web) = asleep(LONG);
    let main = Backend::describing("main").await;
    let auth = guards::server().await;
    let canary = Backend::describing("canary").await;
    let mirror = Scripted::start().await;
    fixture.proxy.set_backends("main", group(&[main.address], &[]));
    fixture.set_rule(|rule| {
        rule.backends = vec![backend("main", 1)];
        rule.guards = Some(Arc::new(authenticated_by("web")));
    });
    assert_has(
        &join!(fixture.ask("GET /\nCookie: 200"), web.wake(auth.address)).0,
        &["main GET"],
    );

    web.set(&[]);
    fixture.set_rule(|rule| {
        (rule.backends, rule.falls_back) = (vec![backend("main", 0), backend("web", 1)], true)
    });
    assert_has(
        &join!(fixture.ask("GET /"), web.wake(canary.address)).0,
        &["canary GET"],
    );

    web.set(&[]);
    fixture.set_rule(|rule| {
        rule.backends = vec![backend("main", 1)];
        rule.filters.push(Filter::Mirror(Mirror {
            upstream: Upstream::plain("web"),
            fraction: 1.0,
        }));
    });
    assert_has(&fixture.ask("GET /copied").await, &["main GET"]);
    web.wake(mirror.address()).await;
    assert_has(&mirror.next().await.1, &["/copied"]);
}

#[tokio::test]
async fn a_failed_wake_is_reported_and_not_retried() {
    for (timeout, decision, expected) in [
        (
            LONG,
            WakeReply::Unavailable,
            "503 Service Unavailable: the service cannot be started",
        ),
        (
            SHORT,
            WakeReply::Hold,
            "504 Gateway Timeout: timed out waiting for the service to start",
        ),
    ] {
        let (fixture, web) = asleep(timeout);
        fixture.set_rule(|rule| {
            rule.retry = Some(Retry {
                codes: Vec::new(),
                attempts: 3,
                backoff: LONG,
            });
            // The timeout of an attempt does not end a hold.
            rule.limits.attempt = Some(SHORT / 10);
        });
        assert_has(&join!(fixture.ask("GET /"), web.answer(decision)).0, &[expected]);
    }
}

#[tokio::test]
async fn a_hold_ends_with_its_client_its_request_timeout_or_its_group() {
    let (fixture, web) = asleep(LONG);
    let client = fixture.send("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
    eventually(|| web.idle_time().is_none()).await;
    drop(client);
    eventually(|| web.idle_time().is_some()).await;

    let removed = eventually(|| web.idle_time().is_none()).map(|()| fixture.proxy.remove_backends("web"));
    assert_has(&join!(fixture.ask("GET /"), removed).0, &["503 Service"]);

    web.set(&[]);
    fixture.set_rule(|rule| rule.limits.request = Some(SHORT));
    assert_has(&fixture.ask("GET /").await, &["504 Gateway"]);
}
