//! The descriptor budget: shares, evictions, and the backend connections of HTTP/2 streams.

use std::{io, net::SocketAddr, sync::Arc};

use futures::{StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use skiff_ingress::{Config, Connector, IngressPorts, Proxy, Reach};
use skiff_netns_proxy::remote::Connection;
use skiff_socket::budget::{Budget, Holder, Pool};
use tokio::{
    io::AsyncWriteExt as _,
    net::{TcpSocket, TcpStream},
};

use crate::{
    backends::{Backend, Scripted, until_closed},
    fixture::{
        Client, Fixture, LOOPBACK, eventually, group, prefix, read_head, request, route, soon, table, text,
    },
};

const SIZE: usize = 160;
/// The descriptors of a lone client.
const SHARE: usize = SIZE * 5 / 8;

fn limited(backend: SocketAddr) -> (Fixture, &'static Budget) {
    let budget: &'static Budget = Box::leak(Box::new(Budget::new(SIZE)));
    (Fixture::with(&[backend], |config| config.budget = budget), budget)
}

fn held(budget: &Budget, client: u8) -> usize {
    budget.held_by(Pool::Ingress, Holder::outside([127, 0, 0, client].into()))
}

fn counter(fixture: &Fixture, name: &str) -> usize {
    let metrics = fixture.proxy.metrics().into_text();
    let prefix = format!("skiff_ingress_connections_{name}_total ");
    let value = metrics.lines().find_map(|line| line.strip_prefix(&prefix));
    value.unwrap().parse().unwrap()
}

/// Connects from 127.0.0.`client`. Returns `None` if the reset has already arrived.
async fn connect(to: SocketAddr, client: u8) -> Option<TcpStream> {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, client], 0).into()).unwrap();
    socket.connect(to).await.ok()
}

#[tokio::test]
async fn idle_connections_from_many_addresses_yield_to_a_new_client() {
    let backend = Backend::echoing().await;
    let (fixture, budget) = limited(backend.address);
    let mut idle = Vec::new();
    for client in 2..100 {
        idle.push(connect([fixture.http, fixture.https][usize::from(client % 2)], client).await);
    }
    let all = || (1..100).map(|client| held(budget, client)).sum::<usize>();
    eventually(|| all() / 2 + counter(&fixture, "shed") + counter(&fixture, "evicted") == idle.len()).await;
    assert_eq!(all(), SIZE * 7 / 8);
    // The connections become evictable after a second.
    let evicted = counter(&fixture, "evicted");
    let shed_at_first = counter(&fixture, "shed");
    let mut admitted = None;
    soon(async {
        while held(budget, 1) == 0 {
            let shed = counter(&fixture, "shed");
            admitted = connect(fixture.http, 1).await;
            eventually(|| held(budget, 1) > 0 || counter(&fixture, "shed") > shed).await;
        }
    })
    .await;
    let mut client = Client::over(admitted.unwrap(), false).await;
    assert_eq!(client.fetch(request("GET")).await.0, 200);
    assert_eq!((counter(&fixture, "evicted"), all()), (evicted + 1, SIZE * 7 / 8));
    let closed =
        counter(&fixture, "evicted") + shed_at_first - idle.iter().filter(|stream| stream.is_none()).count();
    let closing: FuturesUnordered<_> = idle.iter_mut().flatten().map(until_closed).collect();
    assert_eq!(closing.take(closed).count().await, closed);
    drop((idle, client));
    eventually(|| all() == 0).await;
}

#[tokio::test]
async fn upgraded_connections_count_and_are_never_evicted() {
    let backend = Scripted::start().await;
    let (fixture, budget) = limited(backend.address());
    let upgrade = "Connection: upgrade\r\nUpgrade: echo\r\n\r\n";
    let mut tunnels = Vec::new();
    for _ in 0..SHARE / 2 {
        let mut client = fixture
            .send(&format!("GET / HTTP/1.1\r\nHost: a\r\n{upgrade}"))
            .await;
        let (mut server, _) = backend.next().await;
        let answer = format!("HTTP/1.1 101 Switching Protocols\r\n{upgrade}");
        server.write_all(answer.as_bytes()).await.unwrap();
        assert!(read_head(&mut client).await.starts_with("http/1.1 101"));
        tunnels.push((client, server));
    }
    let _refused = connect(fixture.http, 1).await;
    eventually(|| counter(&fixture, "shed") == 1).await;
    let _other = connect(fixture.http, 2).await;
    eventually(|| held(budget, 2) == 2).await;
    assert_eq!((held(budget, 1), counter(&fixture, "evicted")), (SHARE, 0));
}

#[tokio::test]
async fn streams_beyond_the_share_get_503_and_open_no_backend_connection() {
    let backend = Backend::start(|_| std::future::pending()).await;
    let (fixture, budget) = limited(backend.address);
    let Client::Http2(mut sender) = fixture.client(true).await else {
        unreachable!()
    };
    let send = |_| sender.send_request(request("GET").body(text("")).unwrap());
    let mut responses: FuturesUnordered<_> = (0..SHARE + 20).map(send).collect();
    for _ in 0..21 {
        assert_eq!(soon(responses.next()).await.unwrap().unwrap().status(), 503);
    }
    eventually(|| backend.accepted() == SHARE - 1).await;
    assert_eq!(held(budget, 1), SHARE);
    drop(responses);
    eventually(|| held(budget, 1) == 2 && backend.open() == 0).await;
}

/// Has no descriptor for the first backend, and records the backends that it is asked for.
#[derive(Default)]
struct Exhausted(parking_lot::Mutex<Vec<SocketAddr>>);

impl Connector for Exhausted {
    fn connect(&self, backend: SocketAddr, _: Reach) -> BoxFuture<'_, io::Result<Connection>> {
        Box::pin(async move {
            const EMFILE: i32 = 24;
            let is_short = {
                let mut asked = self.0.lock();
                asked.push(backend);
                asked[0] == backend
            };
            if is_short {
                return Err(io::Error::from_raw_os_error(EMFILE));
            }
            TcpStream::connect(backend).await.map(Connection::Socket)
        })
    }
}

#[tokio::test]
async fn a_shortage_of_descriptors_ejects_no_backend() {
    const REQUESTS: usize = 60;
    let backends = [Backend::echoing().await, Backend::echoing().await];
    let connector = Arc::new(Exhausted::default());
    let proxy = Proxy::new(Config::default(), connector.clone());
    proxy.set_table(table([route("", prefix("/"), "web")]));
    proxy.set_backends("web", group(&backends.each_ref().map(|one| one.address), &[]));
    let socket = std::net::TcpListener::bind(LOOPBACK).unwrap();
    let address = socket.local_addr().unwrap();
    proxy.set_ingress_ports(IngressPorts {
        http: Some(socket.local_addr().unwrap().port()),
        ..IngressPorts::default()
    });
    let _server = proxy.serve(vec![socket]).unwrap();
    let mut client = Client::over(TcpStream::connect(address).await.unwrap(), false).await;
    for _ in 0..REQUESTS {
        assert_eq!(client.fetch(request("GET")).await.0, 200);
    }
    // An ejected backend would be asked again only after pauses that double from 0.2 s.
    let asked = connector.0.lock();
    assert!(asked.iter().filter(|backend| **backend == asked[0]).count() > REQUESTS / 6);
}
