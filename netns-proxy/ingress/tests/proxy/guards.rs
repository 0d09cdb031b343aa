//! Source ranges, authentication and rate limits.

use std::{sync::Arc, time::Duration};

use http::{Method, Response};
use skiff_ingress::{
    AuthServer, BasicAuth, ExternalAuth, Guards, Passwords, PathMatch, Pattern, Rate, Route, Upstream,
};

use crate::{backends::Backend, fixture::*};

fn guarded(path: &str, adjust: impl FnOnce(&mut Guards)) -> Route {
    ruled(prefix(path), |rule| {
        adjust(Arc::make_mut(rule.guards.get_or_insert_default()))
    })
}

fn office(guards: &mut Guards) {
    guards.allow = Some(vec!["192.0.2.0/24".parse().unwrap()]);
}

pub fn external(server: AuthServer) -> Option<ExternalAuth> {
    Some(ExternalAuth {
        server,
        method: Method::GET,
        target: "/sso/check".parse().unwrap(),
        return_to: "$request_uri".parse().unwrap(),
        sign_in: Some("https://$host/in?rd=$escaped_request_uri".parse().unwrap()),
        response_headers: vec!["x-seen".parse().unwrap(), "x-user".parse().unwrap()],
        always_set_cookie: false,
    })
}

/// Answers with the status in the request's cookie, and repeats what it was asked about.
pub async fn server() -> Backend {
    Backend::start(|request| async move {
        let header = |name| request.headers()[name].to_str().unwrap();
        let seen = format!(
            "{} {} {}",
            request.uri(),
            header("x-original-method"),
            header("x-original-url")
        );
        Response::builder()
            .status(header("cookie"))
            .header("x-seen", seen)
            .header("set-cookie", "fresh=1")
            .body(text("private"))
            .unwrap()
    })
    .await
}

#[tokio::test]
async fn no_spelling_or_forged_address_passes_a_source_range() {
    let backend = Backend::describing("web").await;
    let fixture = Fixture::new(&[backend.address]);
    let mut wide = guarded("/", office);
    let mut narrow = route("", prefix("/app"), "web");
    wide.conditions.pattern = Pattern::prefix("/(app|x)/secret").ok();
    narrow.conditions.pattern = Pattern::prefix("/app").ok();
    fixture.proxy.set_table(table([
        route("", prefix("/"), "web"),
        guarded("/admin", office),
        wide,
        narrow,
    ]));
    for path in "/admin //admin /%61dmin/ /x/../admin /x/..;/admin /ADMIN /admin;x /;%2Fx/admin /\\x/admin /admin%2F /app/secret".split(' ') {
        assert_has(&fixture.ask(&format!("GET {path}\nX-Forwarded-For: 192.0.2.1")).await, &["HTTP/1.1 40"]);
    }
    for (path, seen) in [
        ("/admin/../x", "/x"),
        ("//x/admin", "/x/admin"),
        ("/X//y", "/X//y"),
    ] {
        assert_has(
            &fixture.ask(&format!("GET {path}")).await,
            &[&format!("web GET {seen} ")],
        );
    }
}

#[tokio::test]
async fn addresses_and_passwords_combine() {
    let backend = Backend::describing("web").await;
    let fixture = Fixture::with(&[backend.address], |config| {
        config.trusted_proxies = vec!["127.0.0.1/32".parse().unwrap()]
    });
    for (satisfy_any, expected) in [
        (false, [200, 401, 403, 403, 403, 403]),
        (true, [200, 200, 200, 401, 403, 403]),
    ] {
        fixture.proxy.set_table(table([guarded("/", |guards| {
            office(guards);
            guards.satisfy_any = satisfy_any;
            guards.deny = vec!["192.0.2.9/32".parse().unwrap()];
            guards.basic = Some(BasicAuth {
                challenge: "Basic".parse().unwrap(),
                passwords: Passwords::parse(b"a:{PLAIN}b"),
            });
        })]));
        let clients = ["192.0.2.1", "192.0.2.1, 198.51.100.1", "192.0.2.9"]
            .map(|client| [(client, "YTpi"), (client, "YTpj")]);
        for ((client, password), status) in clients.concat().into_iter().zip(expected) {
            let seen = fixture
                .ask(&format!(
                    "GET /\nX-Forwarded-For: {client}\nAuthorization: basic {password}"
                ))
                .await;
            assert_has(&seen, &[&format!("HTTP/1.1 {status}"), "!authorization:"]);
        }
    }
}

#[tokio::test]
async fn only_the_exact_form_of_a_challenge_needs_no_login() {
    const BELOW: &str = "/.well-known/acme-challenge";
    let backend = Backend::describing("web").await;
    let fixture = Fixture::new(&[backend.address]);
    let login = |guards: &mut Guards| {
        guards.basic = Some(BasicAuth {
            challenge: "Basic".parse().unwrap(),
            passwords: Passwords::parse(b"a:{PLAIN}b"),
        });
    };
    let set = |adjust: fn(&mut Guards)| {
        let mut solver = guarded(BELOW, |guards| {
            login(guards);
            adjust(guards);
        });
        Arc::make_mut(&mut solver.rule).admits_challenges = true;
        fixture.proxy.set_table(table([guarded("/", login), solver]));
    };
    let challenge = format!("GET {BELOW}/a-Z_0");
    fixture.proxy.set_table(table([guarded("/", login)]));
    assert_has(&fixture.ask(&challenge).await, &["HTTP/1.1 401"]);

    set(|_| {});
    assert_has(&fixture.ask(&challenge).await, &[&format!("web {challenge} ")]);
    let endings = "/ x /../../admin /%2e%2e/%2e%2e/admin /..%2f..%2fadmin /..;/..;/admin /..\\..\\admin \
                   /%252e%252e%252fadmin /a/b /a;b /a.php /a?page=admin /a%00";
    let others = [
        format!("POST {BELOW}/a"),
        format!("GET /admin?{BELOW}/a"),
        format!("GET /admin;{BELOW}/a"),
        format!("GET {}/a", BELOW.to_uppercase()),
        format!("{challenge}\nConnection: upgrade\nUpgrade: websocket"),
    ];
    let spelled = endings.split(' ').map(|ending| format!("GET {BELOW}{ending}"));
    for request in spelled.chain(others) {
        let response = fixture.ask(&request).await;
        assert!(matches!(&response[9..12], "400" | "401"), "{request}: {response}");
    }

    set(office);
    assert_has(&fixture.ask(&challenge).await, &["HTTP/1.1 403"]);
    set(|guards| {
        office(guards);
        guards.satisfy_any = true;
    });
    assert_has(&fixture.ask(&challenge).await, &["HTTP/1.1 401"]);
}

#[tokio::test]
async fn the_authentication_server_decides_and_alone_states_the_identity() {
    let backend = Backend::describing("web").await;
    let sso = server().await;
    let fixture = Fixture::new(&[backend.address]);
    fixture.proxy.set_backends("sso", group(&[sso.address], &[]));
    for server in [
        AuthServer::Group(Upstream::plain("sso"), "sso".parse().unwrap()),
        AuthServer::SameHost,
    ] {
        fixture.proxy.set_table(table([
            guarded("/", |guards| guards.external = external(server)),
            route("", prefix("/sso"), "sso"),
        ]));
        for (decision, expected) in [
            (
                202,
                &[
                    "web PUT /a?b ",
                    "x-seen: /sso/check PUT http://app.test/a?b\n",
                    "fresh=1",
                    "!forged",
                ][..],
            ),
            (401, &["302", "Location: https://app.test/in?rd=%2Fa%3Fb\r"]),
            (403, &["403", "!private"]),
            (302, &["500", "!private"]),
        ] {
            let forged = "X-User: forged\nX_User: forged\nConnection: x-seen";
            assert_has(
                &fixture
                    .ask(&format!("PUT /x/../a?b\nCookie: {decision}\n{forged}"))
                    .await,
                expected,
            );
        }
    }
    assert_eq!(sso.accepted(), 1);
}

#[tokio::test]
async fn neither_a_group_without_backends_nor_a_catch_all_route_is_asked_for_consent() {
    let sso = server().await;
    let fixture = Fixture::new(&[sso.address]);
    for server in [
        AuthServer::Group(Upstream::plain("unset"), "sso".parse().unwrap()),
        AuthServer::SameHost,
    ] {
        fixture.proxy.set_table(table([
            guarded("/admin", |guards| guards.external = external(server)),
            route("", prefix("/"), "web"),
        ]));
        assert_has(&fixture.ask("GET /admin\nCookie: 200").await, &["HTTP/1.1 500"]);
    }
    assert_eq!(sso.accepted(), 0);
}

#[tokio::test]
async fn a_rate_limit_outlives_a_change_of_routes_and_refusals_are_logged() {
    let backend = Backend::describing("web").await;
    let log = tempfile::NamedTempFile::new().unwrap();
    let fixture = Fixture::with(&[backend.address], |config| {
        config.access_log = Some(log.path().into())
    });
    for status in ["200 OK", "200 OK", "503 Service"] {
        fixture.proxy.set_table(table([guarded("/", |guards| {
            guards.rate_limits.rates.push(Rate {
                interval: Duration::from_secs(3600),
                burst: 1,
            })
        })]));
        assert_has(&fixture.ask("GET /a?token\nUser-Agent: \"}").await, &[status]);
    }
    fixture
        .raw("GET http://ann:password@app.test/ HTTP/1.1\nHost: app.test")
        .await;
    fixture.get("ann:pass@word@app.test", "/").await;
    let lines = || std::fs::read_to_string(log.path()).unwrap();
    eventually(|| lines().matches('\n').count() == 5).await;
    assert_has(
        &lines(),
        &[
            r#""status":503"#,
            r#""userAgent":"\"}""#,
            "Ingress/shop/front",
            &backend.address.to_string(),
            "!token",
            "!pass",
            "!word",
        ],
    );
}

#[tokio::test]
async fn a_pattern_protects_all_it_matches_and_a_guest_blocks_nothing() {
    let backend = Backend::describing("web").await;
    let fixture = Fixture::new(&[backend.address]);
    let mut confined = guarded("/admin", office);
    let mut guest = guarded("/CART", office);
    confined.conditions.pattern = Pattern::prefix("/admin").ok();
    guest.owner = "guest/site".into();
    guest.conditions.pattern = Pattern::prefix("/CART").ok();
    fixture
        .proxy
        .set_table(table([route("", prefix("/"), "web"), confined, guest]));
    for (path, status) in [("/admin.php", 403), ("/cart", 200), (&"/a".repeat(5000), 414)] {
        assert_eq!(fixture.get("a", path).await.0, status);
    }
    let pattern = |text| PathMatch::Pattern(Pattern::prefix(text).unwrap());
    fixture.proxy.set_table(table([
        route("", pattern("/(.*)"), "web"),
        Route {
            path: pattern("/docs"),
            ..guarded("/", office)
        },
    ]));
    assert_eq!(fixture.get("a", "/docs").await.0, 403);
}

#[tokio::test]
async fn an_address_that_hides_its_clients_passes_only_a_rule_that_names_it() {
    let backend = Backend::describing("web").await;
    let fixture = Fixture::with(&[backend.address], |config| {
        config.shared_address = Some(LOOPBACK.ip())
    });
    for (allow, deny, status) in [
        ("127.0.0.0/8", "", 403),
        ("", "192.0.2.0/24", 403),
        ("127.0.0.1/32", "", 200),
        ("", "", 200),
    ] {
        fixture.proxy.set_table(table([guarded("/", |guards| {
            guards.allow = allow.parse().ok().map(|range| vec![range]);
            guards.deny = deny.parse().into_iter().collect();
        })]));
        assert_eq!(fixture.get("a", "/").await.0, status, "{allow} {deny}");
    }
}

#[tokio::test]
async fn a_forged_address_is_neither_allowed_nor_trusted() {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    let backend = Backend::echoing().await;
    let loopback = || vec!["127.0.0.0/8".parse().unwrap()];
    let fixture = Fixture::with(&[backend.address], |config| config.trusted_proxies = loopback());
    fixture
        .proxy
        .set_table(table([guarded("/", |guards| guards.allow = Some(loopback()))]));
    assert_eq!(fixture.get("a", "/").await.0, 200);
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind((FORGED, 0).into()).unwrap();
    let ask = async {
        let mut stream = socket.connect(fixture.http).await?;
        stream.write_all(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n").await?;
        stream.read_u8().await
    };
    soon(ask).await.unwrap_err();
}

#[tokio::test]
async fn a_pooled_connection_serves_only_while_the_connector_vouches_for_it() {
    let backend = Backend::describing("web").await;
    let fixture = Fixture::new(&[backend.address]);
    for (generation, status, connections) in [
        (Some(0), "200 OK", 1),
        (Some(0), "200 OK", 1),
        (None, "502 Bad Gateway", 1),
        (Some(1), "200 OK", 2),
    ] {
        *fixture.generation.lock() = generation;
        assert_has(&fixture.ask("GET /").await, &[status]);
        assert_eq!(backend.accepted(), connections);
    }
}
