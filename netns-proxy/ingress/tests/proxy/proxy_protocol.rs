//! The PROXY protocol: who may name a client, and what follows from the name.

use std::{net::SocketAddr, sync::Arc};

use skiff_ingress::{Config, Guards, Mode, PathMatch};
use skiff_socket::budget::{Budget, Holder, Pool};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpSocket, TcpStream},
};

use crate::{
    backends::{Backend, Scripted},
    fixture::*,
    sites::{https, listener, serve},
    tls::{handshake, issue},
};

const V1: &[u8] = b"PROXY TCP4 192.0.2.7 192.0.2.1 4000 80\r\n";
const REQUEST: &[u8] =
    b"GET / HTTP/1.1\r\nHost: app.test\r\nX-Forwarded-For: 198.51.100.9\r\nConnection: close\r\n\r\n";

/// Returns a header of version 2 with this command, this family and protocol, and this content.
fn v2(command: u8, family: u8, content: &[u8]) -> Vec<u8> {
    let length = (content.len() as u16).to_be_bytes();
    [
        b"\r\n\r\n\0\r\nQUIT\n",
        &[0x20 | command, family][..],
        &length,
        content,
    ]
    .concat()
}

/// Returns a header of version 2 for the client 192.0.2.7, with an extension of `padding` bytes.
fn padded(padding: u16) -> Vec<u8> {
    let addresses = [192, 0, 2, 7, 192, 0, 2, 1, 15, 160, 0, 80];
    let extension = [&[4][..], &padding.to_be_bytes(), &vec![0; padding.into()]].concat();
    v2(1, 0x11, &[&addresses[..], &extension].concat())
}

fn start(backend: SocketAddr, adjust: impl FnOnce(&mut Config)) -> Fixture {
    Fixture::with(&[backend], |config| {
        config.trusted_proxies = vec!["127.0.0.1/32".parse().unwrap(), "10.0.0.0/8".parse().unwrap()];
        config.proxy_protocol = true;
        adjust(config);
    })
}

/// Connects from 127.0.0.`from`, and sends `bytes`.
async fn open(to: SocketAddr, from: u8, bytes: &[u8]) -> TcpStream {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, from], 0).into()).unwrap();
    let mut stream = socket.connect(to).await.unwrap();
    stream.set_nodelay(true).unwrap();
    stream.write_all(bytes).await.unwrap();
    stream
}

/// Returns what arrives until the connection is closed or reset.
async fn rest(mut stream: TcpStream) -> String {
    let mut bytes = Vec::new();
    let _ = soon(stream.read_to_end(&mut bytes)).await;
    String::from_utf8(bytes).unwrap().to_lowercase()
}

#[tokio::test]
async fn the_header_names_the_client_whose_own_headers_count_only_if_it_is_trusted() {
    let backend = Backend::describing("web").await;
    let fixture = start(backend.address, |_| {});
    for (header, client) in [
        (V1.to_vec(), "192.0.2.7"),
        (padded(4000), "192.0.2.7"),
        (
            b"PROXY TCP6 2001:db8::7 2001:db8::1 4000 80\r\n".to_vec(),
            "2001:db8::7",
        ),
        (
            b"PROXY TCP6 ::ffff:192.0.2.7 ::1 4000 80\r\n".to_vec(),
            "192.0.2.7",
        ),
        (
            b"PROXY TCP4 10.0.0.7 192.0.2.1 4000 80\r\n".to_vec(),
            "198.51.100.9",
        ),
        (b"PROXY UNKNOWN\r\n".to_vec(), "198.51.100.9"),
        (v2(0, 0, &[]), "198.51.100.9"),
    ] {
        let bytes = [&header, REQUEST].concat();
        for split in 0..header.len().min(48) {
            let mut stream = open(fixture.http, 1, &bytes[..split]).await;
            tokio::task::yield_now().await;
            stream.write_all(&bytes[split..]).await.unwrap();
            assert_has(
                &rest(stream).await,
                &["200 ok", &format!("x-real-ip: {client}\n")],
            );
        }
    }
}

#[tokio::test]
async fn a_trusted_proxy_must_send_one_valid_header_and_nobody_else_may() {
    let backend = Backend::describing("web").await;
    let fixture = start(backend.address, |config| config.timeouts.proxy_header = SHORT);
    let ask = async |to, from, header: &[u8]| rest(open(to, from, &[header, REQUEST].concat()).await).await;
    for header in [
        Vec::new(),
        b"PROXY TCP4 192.0.2.256 192.0.2.1 4000 80\r\n".to_vec(),
        format!("PROXY TCP4 {FORGED} 192.0.2.1 4000 80\r\n").into_bytes(),
        v2(1, 0x12, &[1; 12]),
        v2(1, 0x11, &[1; 4]),
        padded(4096),
    ] {
        assert_eq!(ask(fixture.http, 1, &header).await, "");
    }
    for length in [0, 20] {
        assert_eq!(rest(open(fixture.http, 1, &V1[..length]).await).await, "");
    }
    assert_has(&ask(fixture.http, 1, &V1.repeat(2)).await, &["!200 ok"]);
    assert_has(&ask(fixture.http, 2, V1).await, &["!200 ok"]);
    let off = start(backend.address, |config| config.proxy_protocol = false);
    assert_has(&ask(off.http, 1, V1).await, &["!200 ok"]);
    assert_eq!(backend.accepted(), 0);
    assert_has(&ask(fixture.http, 2, b"").await, &["x-real-ip: 127.0.0.2\n"]);
}

#[tokio::test]
async fn tls_and_streams_begin_after_the_header_and_address_rules_see_the_client() {
    let guarded = |host, path| {
        let mut route = route(host, path, "web");
        Arc::make_mut(&mut route.rule).guards = Some(Arc::new(Guards {
            allow: Some(vec!["192.0.2.7/32".parse().unwrap()]),
            ..Guards::default()
        }));
        route
    };
    let other = b"PROXY TCP4 192.0.2.8 192.0.2.1 4000 80\r\n";
    let backend = Backend::describing("web").await;
    let own = issue("app.test");
    let secure = async |to, header: &[u8]| handshake(open(to, 1, header).await, "app.test", &own, "h2").await;

    let fixture = start(backend.address, |_| {});
    serve(&fixture, fixture.https, [https(&fixture, "", &own, None)]);
    let mut client = Client::over(secure(fixture.https, V1).await.unwrap(), true).await;
    assert_has(&client.fetch(request("GET")).await.1, &["x-real-ip: 192.0.2.7\n"]);

    let inner = Fixture::new(&[backend.address]);
    serve(&inner, inner.https, [https(&inner, "", &own, None)]);
    let fixture = start(inner.https, |_| {});
    let passthrough = guarded("app.test", PathMatch::Passthrough);
    fixture.proxy.set_table(table([passthrough]));
    assert!(secure(fixture.https, &padded(0)).await.is_ok());
    assert!(secure(fixture.https, other).await.is_err());

    let backend = Scripted::start().await;
    let fixture = start(backend.address(), |_| {});
    let tcp = listener(&fixture, "", Mode::Tcp, [guarded("", PathMatch::Default)]);
    serve(&fixture, fixture.http, [tcp]);
    assert_eq!(rest(open(fixture.http, 1, other).await).await, "");
    let _client = open(fixture.http, 1, &[V1, b"hello\r\n\r\n"].concat()).await;
    assert_eq!(backend.next().await.1, "hello\r\n\r\n");
}

#[tokio::test]
async fn the_proxy_pays_for_the_wait_and_the_client_for_the_connection() {
    let budget: &'static Budget = Box::leak(Box::new(Budget::new(160)));
    let held = |client: [u8; 4]| budget.held_by(Pool::Ingress, Holder::outside(client.into()));
    let fixture = start(UNRESPONSIVE, |config| config.budget = budget);
    let mut stream = open(fixture.http, 1, b"").await;
    eventually(|| held([127, 0, 0, 1]) == 2).await;
    stream.write_all(V1).await.unwrap();
    eventually(|| (held([127, 0, 0, 1]), held([192, 0, 2, 7])) == (0, 2)).await;
    drop(stream);
    eventually(|| held([192, 0, 2, 7]) == 0).await;
}
