//! Rewrites, redirects, CORS, mirrors, and the choice of a backend.

use std::{collections::BTreeSet, sync::Arc};

use http::StatusCode;
use http_body_util::BodyExt as _;
use skiff_ingress::{
    Affinity, Cors, Field, Filter, HeaderEdits, HttpsRedirect, Mirror, Override, PathMatch, PathRewrite,
    Pattern, Redirect, Upstream, ValueMatch,
};
use tokio::io::AsyncReadExt as _;

use crate::{
    backends::{Backend, Scripted},
    fixture::*,
};

#[tokio::test]
async fn a_rewrite_keeps_the_clients_text_inside_its_place() {
    let backend = Backend::describing("web").await;
    let fixture = Fixture::new(&[backend.address]);
    let capturing = |pattern, template: &str| {
        let pattern = Pattern::prefix(pattern).unwrap();
        (
            PathMatch::Pattern(pattern.clone()),
            PathRewrite::Captures(pattern, template.parse().unwrap()),
        )
    };
    let rewrites = [
        capturing("/files(.*)", "/public/$1"),
        capturing("/find/(.*)", "/?q=$1"),
        capturing("/old/(.*)", "https://new.test/$1"),
        (prefix("/a/b"), PathRewrite::Prefix("/".into())),
    ];
    fixture.proxy.set_table(table(rewrites.map(|(path, rewrite)| {
        ruled(path, |rule| rule.filters.push(Filter::RewritePath(rewrite)))
    })));
    for (target, expected) in [
        ("/FILESx%2F%25%3F%0D%0A?a", "GET /public/x%2F%25%3F%0D%0A?a "),
        ("/filesx//y", "GET /public/x/y "),
        ("/files../secret", "400 Bad"),
        ("/files%2e%2e%5csecret", "400 Bad"),
        ("/find/a&admin=1?b", "GET /?q=a%26admin%3D1&b "),
        ("/old/%0d%0aX:y", "Location: https://new.test/%0D%0AX:y\r"),
        ("/a/b", "GET / "),
        ("/a//%62/c?d", "GET /c?d "),
        ("/a/b/c//%7E", "GET /c//%7E "),
    ] {
        assert_has(&fixture.ask(&format!("GET {target}")).await, &[expected]);
    }
}

#[tokio::test]
async fn redirects_name_the_port_that_the_client_can_reach() {
    let fixture = Fixture::new(&[]);
    let http = fixture.http.port();
    let https = fixture.https.port();
    for (is_permanent, statuses) in [(true, ["301", "308"]), (false, ["302", "307"])] {
        let port = Some(444);
        let redirect = HttpsRedirect::Traefik { is_permanent, port };
        fixture.set_rule(|rule| rule.filters.push(Filter::RequireHttps(redirect)));
        for (request, status) in ["GET /a", "POST /a"].into_iter().zip(statuses) {
            assert_has(
                &fixture.ask(request).await,
                &[&format!("1.1 {status}"), "https://app.test:444/a\r"],
            );
        }
    }
    fixture.set_rule(|rule| rule.filters.push(Filter::RequireHttps(HttpsRedirect::Nginx)));
    assert_has(
        &fixture.ask("POST /a?b").await,
        &["308", "Location: https://app.test/a?b\r"],
    );
    assert_has(
        &fixture
            .whole(&format!("GET / HTTP/1.1\nHost: app.test:{http}"))
            .await,
        &[&format!("https://app.test:{https}/\r")],
    );
    assert_has(&fixture.ask("GET /.well-known/acme-challenge/a").await, &["503"]);
    for (scheme, expected) in [
        (None, format!("http://b.test:{http}/a\r")),
        (Some(true), "https://b.test/a\r".to_owned()),
    ] {
        let redirect = Redirect {
            status: StatusCode::FOUND,
            https: scheme,
            host: Some("b.test".into()),
            port: None,
            path: None,
        };
        fixture.set_rule(|rule| rule.filters.push(Filter::Redirect(redirect)));
        assert_has(&fixture.ask("GET /a").await, &["302", &expected]);
    }
}

#[tokio::test]
async fn header_edits_cannot_change_the_framing() {
    let backend = Backend::describing("web").await;
    let fixture = Fixture::new(&[backend.address]);
    let pair = |name: &str, value: &str| (name.parse().unwrap(), value.parse().unwrap());
    let edits = HeaderEdits {
        remove: vec!["x-gone".parse().unwrap()],
        set: vec![pair("content-length", "77777"), pair("x-role", "guest")],
        add: vec![pair("x-list", "b")],
    };
    fixture.set_rule(|rule| {
        rule.filters = vec![
            Filter::RequestHeaders(edits.clone()),
            Filter::ResponseHeaders(edits),
        ]
    });
    let seen = fixture
        .ask("GET /\nX-Gone: 1\nX_Role: admin\nX-List: a\nConnection: x-role")
        .await;
    assert_has(
        &seen,
        &[
            "x-role: guest\n",
            "X-Role: guest\r",
            "x-list: a,b\n",
            "!admin",
            "!x-gone",
            "!77777",
        ],
    );
}

#[tokio::test]
async fn cors_grants_only_listed_origins_and_never_names_one_for_the_wildcard_of_nginx() {
    let fixture = Fixture::new(&[]);
    // The group has no backend, so 503 shows that a request was passed on.
    for (allowed, is_nginx, [preflight, without_origin], expected) in [
        ("*", true, ["204", "204"], "Allow-Origin: *\r"),
        ("*", false, ["204", "503"], "Allow-Origin: https://a.test\r"),
        (
            "https://a.test",
            true,
            ["204", "503"],
            "Allow-Origin: https://a.test\r",
        ),
        ("https://b.test", true, ["503", "503"], "!Access-Control"),
    ] {
        let cors = Cors {
            origins: vec![allowed.into()],
            is_nginx,
            credentials: true,
            ..Cors::default()
        };
        fixture.set_rule(|rule| rule.filters.push(Filter::Cors(cors.into())));
        assert_has(
            &fixture
                .ask("OPTIONS /\nOrigin: https://a.test\nAccess-Control-Request-Method: PUT")
                .await,
            &[preflight, expected],
        );
        assert_has(&fixture.ask("OPTIONS /").await, &[without_origin]);
        assert_has(
            &fixture.ask("GET /\nOrigin: https://a.test").await,
            &["503", expected],
        );
    }
}

#[tokio::test]
async fn a_mirror_gets_the_body_and_a_stalled_one_delays_nothing() {
    let backend = Backend::echoing().await;
    let mirror = Scripted::start().await;
    let fixture = Fixture::new(&[backend.address]);
    fixture
        .proxy
        .set_backends("copy", group(&[mirror.address()], &[]));
    fixture.set_rule(|rule| {
        rule.filters.push(Filter::Mirror(Mirror {
            upstream: Upstream::plain("copy"),
            fraction: 1.0,
        }))
    });
    for size in [8, 32 << 20] {
        let response = fixture
            .client(false)
            .await
            .send(request("PUT").body(text(vec![0xff; size])).unwrap())
            .await;
        assert_eq!(soon(response.collect()).await.unwrap().to_bytes().len(), size);
    }
    let (mut copy, head) = mirror.next().await;
    assert_has(&head, &["put / ", "content-length: 8\r"]);
    assert_eq!(soon(copy.read_u64()).await.unwrap(), u64::MAX);
}

#[tokio::test]
async fn only_the_bare_prefix_is_redirected_to_its_slash() {
    let backend = Backend::describing("web").await;
    let fixture = Fixture::new(&[backend.address]);
    let route = ruled(prefix("/a/b/"), |rule| rule.filters.push(Filter::RedirectToSlash));
    fixture.proxy.set_table(table([route]));
    assert_has(&fixture.ask("GET /a/b?c=d").await, &[" 301 ", "/a/b/?c=d\r\n"]);
    for path in ["/a/b/", "/a/b/c"] {
        assert_has(&fixture.ask(&format!("GET {path}")).await, &["web GET"]);
    }
}

#[tokio::test]
async fn requests_with_the_same_hash_key_reach_the_same_endpoint() {
    let (one, two) = tokio::join!(Backend::describing("one"), Backend::describing("two"));
    // The keys of an endpoint that refuses must stay together too.
    let (_socket, refused) = crate::backends::refusing();
    let fixture = Fixture::new(&[one.address, two.address, refused]);
    // `KEY` must decide the endpoint, and `OTHER` must not.
    for (key, request) in [
        ("$arg_doc", "GET /OTHER?mydoc=OTHER&Doc=KEY&doc=OTHER"),
        ("a-${uri}$binary_remote_addr", "GET /KEY?OTHER"),
        ("$http_x_user", "GET /OTHER\nX-User: KEY"),
        ("$cookie_id", "GET /\nCookie: a=OTHER; id=KEY"),
    ] {
        fixture.set_rule(|rule| rule.hash_key = Some(Arc::new(key.parse().unwrap())));
        let mut reached = BTreeSet::new();
        // Forty keys reach only one endpoint in one of 2^39 runs.
        for value in 0..40 {
            let request = request.replace("KEY", &value.to_string());
            let mut answers = BTreeSet::new();
            for other in ["x", "y"] {
                answers.insert(
                    fixture
                        .ask(&request.replace("OTHER", other))
                        .await
                        .contains("one GET"),
                );
            }
            assert_eq!(answers.len(), 1, "{request}");
            reached.extend(answers);
        }
        assert_eq!(reached.len(), 2, "{key}");
    }
}

#[tokio::test]
async fn overrides_then_cookies_then_weights_choose_the_backend() {
    let [one, two, new] = futures::future::join3(
        Backend::describing("one"),
        Backend::describing("two"),
        Backend::describing("new"),
    )
    .await
    .into();
    let fixture = Fixture::new(&[one.address, two.address]);
    fixture.proxy.set_backends("new", group(&[new.address], &[]));
    fixture.set_rule(|rule| {
        rule.backends = vec![backend("web", 3), backend("new", 1), backend("never", 0)];
        rule.falls_back = true;
        rule.overrides.push(Override {
            field: Field::Cookie("try".into()),
            value: ValueMatch::Exact("always".into()),
            backend: 1,
        });
        rule.affinity = Some(Affinity {
            cookie: "id".into(),
            attributes: "; Path=/".into(),
            pins_backend: true,
        });
    });
    let mut answers = Vec::new();
    for _ in 0..400 {
        answers.push(fixture.ask("GET /").await);
    }
    // The range allows seven standard deviations.
    assert!((40..160).contains(&answers.iter().filter(|answer| answer.contains("new GET")).count()));
    let answer = answers.iter().find(|answer| answer.contains("two GET")).unwrap();
    let sticky = format!(
        "GET /\nCookie: {}",
        answer
            .split("Set-Cookie: ")
            .nth(1)
            .unwrap()
            .split(';')
            .next()
            .unwrap()
    );
    for _ in 0..20 {
        assert_has(&fixture.ask(&sticky).await, &["two GET", "!Set-Cookie"]);
    }
    let trying = format!("{sticky}; try=always");
    assert_has(&fixture.ask(&trying).await, &["new GET"]);
    fixture.proxy.remove_backends("new");
    fixture
        .proxy
        .set_backends("web", group(&[one.address], &[two.address]));
    assert_has(&fixture.ask(&trying).await, &["one GET", "Set-Cookie"]);
}
