//! The listeners of Gateways, TLS to backends, and streams.

use std::{net::SocketAddr, sync::Arc};

use http::{Method, Request};
use skiff_ingress::{
    BackendTls, BackendTlsOptions, ClientValidation, Guards, Host, Mode, PathMatch, Roots, Route, Site,
    SiteListener, SubjectName, Termination, ValueMatch,
};
use tokio::io::AsyncWriteExt as _;

use crate::{
    backends::{Backend, Scripted, until_closed},
    fixture::*,
    tls::{Issued, connect, issue, load},
};

pub fn listener(fixture: &Fixture, host: &str, mode: Mode, routes: impl Into<Vec<Route>>) -> SiteListener {
    let listener = SiteListener {
        host: Host::parse(host),
        mode,
        table: fixture.proxy.new_table(),
    };
    listener.table.set(table(routes).routes);
    listener
}

/// Gives an address to `listeners` alone.
pub fn serve(fixture: &Fixture, at: SocketAddr, listeners: impl Into<Vec<SiteListener>>) {
    fixture.proxy.set_sites(vec![Site {
        address: Some(at.ip()),
        port: at.port(),
        listeners: listeners.into(),
    }]);
}

pub fn roots(issued: &Issued) -> Roots {
    Roots::from_pem(issued.cert.pem().as_bytes()).unwrap()
}

pub fn https(fixture: &Fixture, host: &str, own: &Issued, clients: Option<&Issued>) -> SiteListener {
    let termination = Termination {
        certificates: vec![load(own, own).unwrap()],
        clients: clients.map(|issuer| ClientValidation::new(roots(issuer), false)),
    };
    listener(
        fixture,
        host,
        Mode::Https(termination),
        [route("", prefix("/"), "web")],
    )
}

#[tokio::test]
async fn a_site_ranks_routes_as_the_gateway_api_does_and_leaves_other_hosts_to_ingresses() {
    let fixture = Fixture::new(&[]);
    let mut backends = Vec::new();
    for name in ["query", "header", "method", "wildcard", "any", "ingress"] {
        let backend = Backend::describing(name).await;
        fixture.proxy.set_backends(name, group(&[backend.address], &[]));
        backends.push(backend);
    }
    let [mut query, mut header, mut method] =
        ["query", "header", "method"].map(|name| route("app.test", prefix("/"), name));
    query
        .conditions
        .query
        .push(("q".into(), ValueMatch::Exact("a b".into())));
    header
        .conditions
        .headers
        .push(("x".parse().unwrap(), ValueMatch::Exact("1".into())));
    method.conditions.method = Some(Method::PUT);
    let routes = [
        query,
        header,
        method,
        route("*.test", prefix("/w"), "wildcard"),
        route("", prefix("/"), "any"),
    ];
    fixture.proxy.set_table(table(
        ["old.example", "app.test"].map(|host| route(host, prefix("/"), "ingress")),
    ));
    fixture.proxy.set_sites(vec![Site {
        address: None,
        port: fixture.http.port(),
        listeners: vec![listener(&fixture, "", Mode::Http, routes)],
    }]);
    for (request, name) in [
        ("PUT /w?q=a+b\nX: 1", "method"),
        ("GET /w?q=a+b\nX: 1", "header"),
        ("GET /w?q=a%20b", "query"),
        ("GET /w", "wildcard"),
        ("GET http://a.b.test/w", "wildcard"),
        ("GET /", "any"),
        ("GET http://old.example/w", "ingress"),
    ] {
        assert_has(&fixture.ask(request).await, &[&format!("\n{name} ")]);
    }
}

#[tokio::test]
async fn no_connection_carries_a_request_past_a_check_of_client_certificates() {
    let backend = Backend::describing("web").await;
    let fixture = Fixture::new(&[backend.address]);
    let own = issue("*.shop.test");
    serve(
        &fixture,
        fixture.https,
        [
            https(&fixture, "*.shop.test", &own, None),
            https(&fixture, "admin.shop.test", &own, Some(&own)),
        ],
    );
    let mut client = Client::over(
        connect(&fixture, "www.shop.test", &own, "h2").await.unwrap(),
        true,
    )
    .await;
    for (host, status) in [
        ("www.shop.test", 200),
        ("b.shop.test", 200),
        ("admin.shop.test", 421),
        ("other.test", 404),
    ] {
        assert_eq!(
            client.fetch(Request::get(format!("https://{host}/"))).await.0,
            status,
            "{host}"
        );
    }
    serve(
        &fixture,
        fixture.https,
        [https(&fixture, "*.shop.test", &own, Some(&own))],
    );
    assert_eq!(client.fetch(Request::get("https://www.shop.test/")).await.0, 421);
}

#[tokio::test]
async fn backends_are_verified_and_no_rule_uses_the_connection_of_another() {
    let backend = Backend::describing("web").await;
    let [own, client, stranger] = ["app.test", "client.test", "app.test"].map(issue);
    let inner = Fixture::new(&[backend.address]);
    serve(&inner, inner.https, [https(&inner, "", &own, Some(&client))]);
    let fixture = Fixture::relayed(&[inner.https]);
    for (trusted, name, identity, status) in [
        (None, "b.test", &client, 200),
        (Some(&own), "app.test", &client, 200),
        (Some(&own), "b.test", &client, 502),
        (Some(&stranger), "app.test", &client, 502),
        (None, "app.test", &stranger, 502),
    ] {
        for http2 in [false, true] {
            let options = BackendTlsOptions {
                server_name: None,
                roots: trusted.map(roots),
                subject_names: vec![SubjectName::Dns(name.into())],
                identity: load(identity, identity).ok(),
            };
            fixture.set_rule(|rule| {
                (rule.backends[0].upstream.tls, rule.backends[0].upstream.http2) =
                    (Some(BackendTls::new(options)), http2)
            });
            assert_eq!(fixture.get("app.test", "/").await.0, status, "{name} {http2}");
        }
    }
}

#[tokio::test]
async fn passthrough_leaves_tls_to_the_backend_unless_the_client_is_refused() {
    let backend = Backend::describing("web").await;
    let inner = Fixture::new(&[backend.address]);
    let own = issue("app.test");
    serve(&inner, inner.https, [https(&inner, "", &own, None)]);
    let fixture = Fixture::new(&[inner.https]);
    let mut passthrough = route("app.test", PathMatch::Passthrough, "web");
    fixture.proxy.set_table(table([passthrough.clone()]));
    let mut client = Client::over(connect(&fixture, "app.test", &own, "h2").await.unwrap(), true).await;
    assert_eq!(client.fetch(request("GET")).await.0, 200);
    Arc::make_mut(&mut passthrough.rule).guards = Some(Arc::new(Guards {
        allow: Some(Vec::new()),
        ..Guards::default()
    }));
    fixture.proxy.set_table(table([passthrough]));
    assert!(connect(&fixture, "app.test", &own, "h2").await.is_err());
}

#[tokio::test]
async fn a_tcp_stream_is_unchanged_and_can_be_half_closed() {
    let backend = Scripted::start().await;
    let fixture = Fixture::new(&[backend.address()]);
    serve(
        &fixture,
        fixture.http,
        [listener(
            &fixture,
            "",
            Mode::Tcp,
            [route("", PathMatch::Default, "web")],
        )],
    );
    let mut client = fixture.send("a /?\"\r\n\r\n").await;
    let (mut server, seen) = backend.next().await;
    assert_eq!(seen, "a /?\"\r\n\r\n");
    server.shutdown().await.unwrap();
    assert_eq!(until_closed(&mut client).await, "");
    client.write_all(b"late").await.unwrap();
    drop(client);
    assert_eq!(until_closed(&mut server).await, "late");
}
