//! The headers that backends and clients see.

use skiff_ingress::{Filter, HeaderEdits};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpListener,
};

use crate::{
    backends::{Backend, Scripted, until_closed},
    fixture::{Fixture, LOOPBACK, assert_has, group, read_exact_head, read_head, request, soon},
};

const CLAIMS: &str = "GET / HTTP/1.1
Host: app.test
Forwarded: for=192.0.2.1
X-Forwarded-For: 192.0.2.1, 192.0.2.2
X-Forwarded-For: 10.0.0.1
X-Forwarded-Proto: https
X-Forwarded-Host: public.test
X-Forwarded-Port: 443
X-Forwarded-Prefix: /shop
X-Real-IP: 192.0.2.3
X_Forwarded_For: 192.0.2.4
X.Real.IP: 192.0.2.5";

fn sorted_headers(description: &str) -> Vec<&str> {
    let mut lines: Vec<&str> = description.lines().skip(1).collect();
    lines.sort_unstable();
    lines
}

#[tokio::test]
async fn clients_cannot_forge_forwarding_headers_or_pass_hop_by_hop_ones() {
    let backend = Backend::describing("web").await;
    let fixture = Fixture::with(&[backend.address], |config| {
        config.trusted_proxies = vec!["10.0.0.0/8".parse().unwrap()];
    });
    let hop_by_hop = "Connection: X-Hop, X-Real-IP, Host\nX-Hop: 1\nKeep-Alive: 5\nProxy-Authorization: a\n\
                      Proxy-Connection: b\nProxy: c\nUpgrade: d\nTE: gzip, trailers";
    let (_, seen) = fixture.raw(&format!("{CLAIMS}\n{hop_by_hop}\nX-Kept: 1")).await;
    let expected = [
        "cdn-loop: skiff",
        "forwarded: for=127.0.0.1;proto=http;host=\"app.test\"",
        "host: app.test",
        "te: trailers",
        "x-forwarded-for: 127.0.0.1",
        "x-forwarded-host: app.test",
        "x-forwarded-port: 80",
        "x-forwarded-proto: http",
        "x-kept: 1",
        "x-real-ip: 127.0.0.1",
    ];
    assert_eq!(sorted_headers(&seen), expected);
}

#[tokio::test]
async fn the_forwarded_port_is_the_one_that_each_request_names() {
    let backend = Backend::describing("web").await;
    for trusted in [vec![], vec!["127.0.0.0/8".parse().unwrap()]] {
        let fixture = Fixture::with(&[backend.address], |config| config.trusted_proxies = trusted);
        let mut client = fixture.client(false).await;
        for (host, port) in [("app.test:81", 81), ("app.test", 80), ("[2001:db8::1]", 80)] {
            let (_, seen) = client.fetch(http::Request::get("/").header("host", host)).await;
            assert_has(&seen, &[&format!("x-forwarded-port: {port}\n")]);
        }
    }
}

#[tokio::test]
async fn the_headers_of_ingress_nginx_state_the_true_scheme_and_keep_a_request_id() {
    let backend = Backend::describing("web").await;
    let fixture = Fixture::new(&[backend.address]);
    fixture.set_rule(|rule| rule.adds_nginx_headers = true);
    assert_has(
        &fixture
            .ask("GET /\nX-Scheme: https\nX_Scheme: https\nX-Request-ID: mine")
            .await,
        &[
            "x-scheme: http\n",
            "x-forwarded-scheme: http\n",
            "x-request-id: mine\n",
            "!https",
        ],
    );
    assert_has(&fixture.ask("GET /").await, &["x-request-id: "]);
}

#[tokio::test]
async fn a_trusted_proxy_is_believed_up_to_the_first_untrusted_hop() {
    let backend = Backend::describing("web").await;
    let fixture = Fixture::with(&[backend.address], |config| {
        config.trusted_proxies = vec!["127.0.0.0/8".parse().unwrap(), "10.0.0.0/8".parse().unwrap()];
    });
    let expected = [
        "cdn-loop: skiff",
        "forwarded: for=192.0.2.2;proto=https;host=\"public.test\"",
        "host: app.test",
        "x-forwarded-for: 192.0.2.1, 192.0.2.2, 10.0.0.1, 127.0.0.1",
        "x-forwarded-host: public.test",
        "x-forwarded-port: 443",
        "x-forwarded-prefix: /shop",
        "x-forwarded-proto: https",
        "x-real-ip: 192.0.2.2",
    ];
    assert_eq!(sorted_headers(&fixture.raw(CLAIMS).await.1), expected);
}

#[tokio::test]
async fn http2_requests_become_valid_http1_requests() {
    let backend = Backend::describing("web").await;
    let fixture = Fixture::new(&[backend.address]);
    let with_cookies = request("GET").header("cookie", "a=1").header("cookie", "b=2");
    let (_, seen) = fixture.client(true).await.fetch(with_cookies).await;
    for line in ["web GET / HTTP/1.1", "host: app.test", "cookie: a=1; b=2"] {
        assert!(seen.lines().any(|seen| seen == line), "{line} in {seen}");
    }
}

#[tokio::test]
async fn each_side_sees_one_framing_and_no_hop_by_hop_headers() {
    let backend = Scripted::start().await;
    let fixture = Fixture::new(&[backend.address()]);
    let head = "GET / HTTP/1.1\r\nHost: a\r\nContent-Length: 1\r\nTransfer-Encoding: chunked\r\n\
                Trailer: x-sum, x-real-ip\r\n\r\n";
    let body = "2\r\nhi\r\n0\r\nx-sum: 7\r\nx-real-ip: 192.0.2.1\r\n\r\n";
    let mut client = fixture.send(&format!("{head}{body}")).await;
    let (mut upstream, head) = backend.next().await;
    assert!(
        head.contains("transfer-encoding: chunked") && !head.contains("content-length"),
        "{head}"
    );
    assert_eq!(read_head(&mut upstream).await, "2\r\nhi\r\n0\r\nx-sum: 7\r\n\r\n");

    let response = "HTTP/1.1 200 OK\r\nConnection: x-hop\r\nX-Hop: 1\r\nKeep-Alive: timeout=5\r\nSet-Cookie: a=1\r\n\
                    Set-Cookie: b=2\r\nContent-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n";
    upstream.write_all(response.as_bytes()).await.unwrap();
    let head = read_head(&mut client).await;
    assert!(head.contains("set-cookie: a=1\r\nset-cookie: b=2"), "{head}");
    assert!(
        !["x-hop", "keep-alive", "content-length"]
            .iter()
            .any(|name| head.contains(name)),
        "{head}"
    );
    assert_eq!(until_closed(&mut client).await, "2\r\nok\r\n0\r\n\r\n");
}

#[tokio::test]
async fn malformed_requests_are_refused_without_a_backend() {
    let backend = Backend::describing("web").await;
    let fixture = Fixture::new(&[backend.address]);
    for (head, status) in [
        ("GET / HTTP/1.1", 400),
        ("GET / HTTP/1.1\nHost: a\nHost: b", 400),
        ("GET / HTTP/1.1\nHost: a\";for=192.0.2.1", 400),
        ("GET / HTTP/1.1\nHost: a:b", 400),
        ("GET http://user@a/ HTTP/1.1\nHost: a", 400),
        ("OPTIONS * HTTP/1.1\nHost: a", 400),
        (
            "POST / HTTP/1.1\nHost: a\nContent-Length: 1\nContent-Length: 2",
            400,
        ),
        ("POST / HTTP/1.1\nHost: a\nTransfer-Encoding: gzip, chunked", 501),
        ("CONNECT app.test:80 HTTP/1.1\nHost: app.test", 501),
    ] {
        assert_eq!(fixture.raw(head).await.0, status, "{head}");
    }
    assert_eq!(backend.accepted(), 0);
    let (_, seen) = fixture.raw("GET / HTTP/1.0").await;
    assert!(seen.contains(&format!("\nhost: {}\n", fixture.http)), "{seen}");
}

#[tokio::test]
async fn a_forwarding_loop_ends_with_508() {
    let fixture = Fixture::new(&[]);
    fixture.proxy.set_backends("web", group(&[fixture.http], &[]));
    assert_eq!(fixture.get("app.test", "/").await.0, 508);
    assert_eq!(fixture.report().requests, 8);
}

#[tokio::test]
async fn the_forwarding_headers_agree_whichever_a_trusted_proxy_sends() {
    let backend = Backend::describing("web").await;
    let fixture = Fixture::with(&[backend.address], |config| {
        config.trusted_proxies = vec!["127.0.0.0/8".parse().unwrap()]
    });
    for stated in [
        "X-Forwarded-For: 192.0.2.1\nX-Forwarded-Proto: https",
        "Forwarded: for=\"192.0.2.1:7\";proto=https",
    ] {
        let expected = [
            "forwarded: for=192.0.2.1;proto=https;host=\"app.test\"\n",
            "-for: 192.0.2.1, 127.0.0.1\n",
            "-port: 443\n",
            "-proto: https\n",
            "-ip: 192.0.2.1\n",
        ];
        assert_has(&fixture.ask(&format!("GET /\n{stated}")).await, &expected);
    }
}

#[tokio::test]
async fn a_response_may_have_hundreds_of_fields() {
    let backend = Scripted::start().await;
    let fixture = Fixture::new(&[backend.address()]);
    let response = format!(
        "HTTP/1.1 204 No Content\r\n{}\r\n",
        "set-cookie: a=b\r\n".repeat(500)
    );
    let (seen, ()) = tokio::join!(fixture.ask("GET /"), async {
        backend
            .next()
            .await
            .0
            .write_all(response.as_bytes())
            .await
            .unwrap()
    });
    assert_eq!(seen.matches("set-cookie").count(), 500);
}

#[tokio::test]
async fn the_body_of_a_pipelined_request_is_never_taken_for_a_request_line() {
    let backend = Backend::echoing().await;
    let fixture = Fixture::new(&[backend.address]);
    let body = format!("{} <", "a".repeat(998));
    let heads = "GET / HTTP/1.1\r\nHost: a\r\n\r\nPUT / HTTP/1.1\r\nHost: a\r\nContent-Length: 1000\r\nConnection: close\r\n\r\n";
    let mut client = fixture.send(heads).await;
    for _ in 0..2 {
        read_head(&mut client).await;
    }
    client.write_all(body.as_bytes()).await.unwrap();
    assert_eq!(until_closed(&mut client).await, body);
}

#[tokio::test]
async fn header_names_keep_their_case_in_both_directions_and_in_a_resend() {
    const REQUEST: &str =
        "GET / HTTP/1.1\r\nHost: a\r\nSOAPAction: 1\r\nx-lower: 2\r\nX-TWICE: 3\r\nx-Twice: 4\r\n\r\n";
    const RESPONSE: &str = "HTTP/1.1 204 No Content\r\nETag: 1\r\nx-lower: 2\r\n\r\n";
    let listener = TcpListener::bind(LOOPBACK).await.unwrap();
    let fixture = Fixture::new(&[listener.local_addr().unwrap()]);
    let mut client = fixture.send("").await;
    let mut pooled = None;
    for _ in 0..2 {
        client.write_all(REQUEST.as_bytes()).await.unwrap();
        // The second request finds its pooled connection closing, and is sent again.
        if let Some(mut closing) = pooled.take() {
            read_head(&mut closing).await;
        }
        let (mut upstream, _) = soon(listener.accept()).await.unwrap();
        assert_has(
            &read_exact_head(&mut upstream).await,
            &[
                "\nSOAPAction: 1",
                "\nx-lower: 2",
                "\nX-TWICE: 3\r\nx-Twice: 4",
                "\nX-Forwarded-For: ",
            ],
        );
        upstream.write_all(RESPONSE.as_bytes()).await.unwrap();
        assert_has(
            &read_exact_head(&mut client).await,
            &["\nETag: 1", "\nx-lower: 2", "\nDate: "],
        );
        pooled = Some(upstream);
    }
}

#[tokio::test]
async fn a_name_keeps_its_case_after_requests_in_title_case() {
    let request = |name: &str| format!("GET / HTTP/1.1\r\nHost: a\r\n{name}: 1\r\n\r\n");
    for name in [
        "X-Title-1a",
        "x-Title",
        "X-title",
        "X-TItle",
        "X-Title_Case",
        "X--title",
    ] {
        for is_pipelined in [false, true] {
            let listener = TcpListener::bind(LOOPBACK).await.unwrap();
            let fixture = Fixture::new(&[listener.local_addr().unwrap()]);
            let second = request(name);
            let (early, late) = second.split_at(if is_pipelined { second.len() } else { 0 });
            let mut client = fixture.send(&(request("X-First") + early)).await;
            let (mut upstream, _) = soon(listener.accept()).await.unwrap();
            let first = read_exact_head(&mut upstream).await;
            assert_has(&first, &["\nHost: a", "\nX-First: 1", "\nX-Forwarded-For: "]);
            upstream
                .write_all(b"HTTP/1.1 204 No Content\r\n\r\n")
                .await
                .unwrap();
            read_head(&mut client).await;
            client.write_all(late.as_bytes()).await.unwrap();
            assert_has(&read_exact_head(&mut upstream).await, &[&format!("\n{name}: 1")]);
        }
    }
}

#[tokio::test]
async fn a_client_does_not_choose_the_case_of_a_header_that_the_proxy_sets() {
    const REQUEST: &str = "PUT / HTTP/1.1\r\nhOST: a\r\nx-fORWARDED-fOR: 192.0.2.1\r\nx-rEAL-iP: 192.0.2.1\r\nx-uSER: root\r\n\
        Connection: x-user\r\nsOAPaction: 1\r\ncONTENT-lENGTH: 10\r\n\r\n\r\nhOST: b\n";
    for trusted in [Vec::new(), vec!["127.0.0.0/8".parse().unwrap()]] {
        let listener = TcpListener::bind(LOOPBACK).await.unwrap();
        let fixture = Fixture::with(&[listener.local_addr().unwrap()], |config| {
            config.trusted_proxies = trusted
        });
        fixture.set_rule(|rule| {
            rule.filters.push(Filter::RequestHeaders(HeaderEdits {
                set: vec![("x-user".parse().unwrap(), "guest".parse().unwrap())],
                ..HeaderEdits::default()
            }));
        });
        // The second request is pipelined, and uses the pooled connection.
        let _client = fixture.send(&REQUEST.repeat(2)).await;
        let (mut upstream, _) = soon(listener.accept()).await.unwrap();
        for _ in 0..2 {
            assert_has(
                &read_exact_head(&mut upstream).await,
                &[
                    "\nHost: a",
                    "\nX-Forwarded-For: ",
                    "\nX-Real-Ip: ",
                    "\nX-User: guest",
                    "\nContent-Length: 10",
                    "\nsOAPaction: 1",
                ],
            );
            let mut body = [0; 10];
            soon(upstream.read_exact(&mut body)).await.unwrap();
            assert_eq!(&body, b"\r\nhOST: b\n");
            upstream
                .write_all(b"HTTP/1.1 204 No Content\r\n\r\n")
                .await
                .unwrap();
        }
    }
}
