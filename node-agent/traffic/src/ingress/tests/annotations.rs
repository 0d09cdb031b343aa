//! Tests of the annotations of ingress-nginx.

use skiff_ingress::{AuthServer, Filter, HttpsRedirect, PathMatch, Route};
use skiff_protocol::ingress::nginx;

use super::*;

/// Builds an Ingress whose annotations are given as `name=value`, separated by spaces.
fn with(key: &str, year: u32, words: &str, spec: Value) -> Source {
    let pairs = words.split(' ').filter_map(|word| word.split_once('='));
    annotated(
        key,
        year,
        pairs
            .map(|(name, value)| ([nginx::PREFIX, name].concat(), value))
            .collect(),
        spec,
    )
}

fn alone(words: &str) -> Plan {
    plan(
        &[with("a/site", 2020, words, site("a.test", "/"))],
        &[("a/gone#credentials", SecretState::Missing)],
    )
}

fn is_closed(route: &Arc<Route>) -> bool {
    route.rule.guards.as_ref().is_some_and(|guards| guards.is_closed)
}

#[test]
fn an_access_rule_that_cannot_be_honoured_reaches_no_backend() {
    for words in [
        "whitelist-source-range=10.0.0.0/8,office",
        "whitelist-source-range=0.0.0.0/0,office",
        "denylist-source-range=10.0.0.0/33",
        "auth-type=basic",
        "auth-secret=users",
        "auth-type=digest auth-secret=users",
        "auth-type=basic auth-secret=b/users",
        "auth-type=basic auth-secret=gone",
        "auth-type=basic auth-secret=users auth-realm=a\r\nSet-Cookie:b",
        "auth-signin=https://sso.example.test",
        "auth-url=http://127.0.0.1:10250",
        "auth-url=http://[::ffff:127.0.0.1]/",
        "auth-url=http://$http_x_server/",
        "auth-url=http://sso.example.test:99999/",
        "auth-url=file:///etc",
        "auth-url=http://gone.a.svc.cluster.local/",
        "auth-url=http://web.a.svc auth-response-headers=Content-Length",
        "auth-url=http://web.a.svc auth-snippet=x",
        "backend-protocol=FCGI",
        "backend-protocol=HTTPS proxy-ssl-verify=on proxy-ssl-secret=gone",
        "rewrite-target=/$secret",
    ] {
        let plan = alone(words);
        assert_eq!(
            (group(&plan.table.routes[0]), plan.problems.len()),
            ("", 1),
            "{words}"
        );
    }
}

#[test]
fn a_header_value_need_not_be_ascii() {
    for words in [
        "x-forwarded-prefix=/café",
        "auth-type=basic auth-secret=gone auth-realm=Geschützt",
    ] {
        let ascii = words.replace(|letter: char| !letter.is_ascii(), "e");
        assert_eq!(problems(&alone(words)), problems(&alone(&ascii)), "{words}");
    }
}

#[test]
fn other_invalid_values_are_ignored_with_an_event() {
    for words in [
        "proxy-body-size=8MB",
        "proxy-buffer-size=large",
        "proxy-read-timeout=-1",
        "limit-rps=many",
        "ssl-redirect=yes",
        "upstream-vhost=a\r\nB:c",
        "x-forwarded-prefix=/a\nB:c",
        "permanent-redirect=https://a\r\nB:c",
        "app-root=/a\r\nB:c",
        "upstream-hash-by=$ssl_session_id",
        "from-to-www-redirect=true",
    ] {
        let plan = alone(words);
        assert_eq!(plan.table, alone("").table, "{words}");
        assert_eq!(problems(&plan), ["a/site InvalidAnnotation"], "{words}");
    }
}

#[test]
fn an_authentication_server_outside_the_namespace_is_an_external_name() {
    for (url, expected) in [
        ("web.b.svc.cluster.local", Some("web.b.svc.cluster.local")),
        ("web.b", Some("web.b")),
        ("web:81", None),
        ("gone.a", Some("gone.a")),
        ("sso.example.test", Some("sso.example.test")),
    ] {
        let plan = alone(&format!("auth-url=http://{url}/check"));
        let guards = plan.table.routes[0].rule.guards.as_ref().unwrap();
        let AuthServer::Group(upstream, _) = &guards.external.as_ref().unwrap().server else {
            panic!("{url} has no group");
        };
        let external = plan.externals.get(&upstream.group);
        assert_eq!(external.map(|name| &*name.host), expected, "{url}");
        assert_eq!(plan.groups.contains_key(&upstream.group), expected.is_none());
    }
}

#[test]
fn the_certificate_of_an_authentication_server_is_verified_unless_it_is_a_service() {
    for (host, is_verified) in [("sso.example.test", true), ("web.b", false), ("web", false)] {
        let plan = alone(&format!("auth-url=https://{host}:80/check"));
        let guards = plan.table.routes[0].rule.guards.as_ref().unwrap();
        let AuthServer::Group(upstream, _) = &guards.external.as_ref().unwrap().server else {
            panic!("{host} has no group");
        };
        let unverified = skiff_ingress::BackendTls::new(skiff_ingress::BackendTlsOptions {
            server_name: Some(host.into()),
            ..Default::default()
        });
        assert_eq!(
            *upstream.tls.as_ref().unwrap() != unverified,
            is_verified,
            "{host}"
        );
    }
}

#[test]
fn only_a_class_that_asks_gets_the_defaults_of_ingress_nginx() {
    for (class, words, expected) in [
        ("skiff", "", (false, None)),
        ("nginx", "", (true, Some(1 << 20))),
        ("nginx", "ssl-redirect=false proxy-body-size=0", (false, None)),
        (
            "skiff",
            "ssl-redirect=true proxy-body-size=2K",
            (true, Some(2048)),
        ),
    ] {
        let mut spec = site("a.test", "/");
        spec["ingressClassName"] = json!(class);
        spec["tls"] = json!([{"hosts": ["a.test"]}]);
        let plan = plan(&[with("a/site", 2020, words, spec)], &[]);
        let rule = &plan.table.routes[0].rule;
        assert_eq!(
            (
                rule.filters == [Filter::RequireHttps(HttpsRedirect::Nginx)],
                rule.limits.body_size
            ),
            expected,
            "{class} {words}"
        );
    }
    assert_eq!(alone("ssl-redirect=true rewrite-target=/").table, alone("").table);
}

#[test]
fn the_buffer_size_reaches_the_rule_in_every_class() {
    for class in ["skiff", "nginx"] {
        let mut spec = site("a.test", "/");
        spec["ingressClassName"] = json!(class);
        let plan = plan(&[with("a/site", 2020, "proxy-buffer-size=128k", spec)], &[]);
        assert_eq!(plan.table.routes[0].rule.limits.response_headers, Some(128 << 10));
    }
}

#[test]
fn only_the_class_of_ingress_nginx_redirects_to_the_slash_that_ends_a_prefix() {
    for (class, paths, expected) in [
        ("nginx", "/app/", true),
        ("skiff", "/app/", false),
        ("nginx", "/app", false),
        ("nginx", "/", false),
        ("nginx", "/app/ /app", false),
        ("nginx", "/app /app/", false),
    ] {
        let routes = paths
            .split(' ')
            .map(|path| ("Prefix", path, backend("web", json!(80))));
        let spec = json!({"ingressClassName": class, "rules": [rule("a.test", &Vec::from_iter(routes))]});
        let plan = plan(&[ingress("a/site", 2020, spec)], &[]);
        let redirects = plan.table.routes[0].rule.filters == [Filter::RedirectToSlash];
        assert_eq!((redirects, plan.problems.len()), (expected, 0), "{class} {paths}");
    }
}

#[test]
fn www_is_redirected_if_the_namespace_owns_that_name_and_has_no_route_there() {
    let redirects = |plan: &Plan| {
        let found = plan
            .table
            .routes
            .iter()
            .filter(|route| !route.rule.filters.is_empty());
        Vec::from_iter(found.map(|route| (route.host.to_string(), route.rule.filters.clone())))
    };
    for (to, from) in [("a.test", "www.a.test"), ("www.a.test", "a.test")] {
        let mut spec = site(to, "/app");
        spec["tls"] = json!([{"secretName": "tls", "hosts": [to, from]}]);
        let asking = with("a/site", 2020, "from-to-www-redirect=true", spec);
        let beside = |other: &[Source]| plan(&[std::slice::from_ref(&asking), other].concat(), &[]);

        let url = format!("$scheme://{to}:$server_port$request_uri")
            .parse()
            .unwrap();
        let filter = Filter::RedirectTo(http::StatusCode::PERMANENT_REDIRECT, url);
        let expected = vec![(from.to_owned(), vec![filter])];
        assert_eq!(redirects(&beside(&[])), expected);

        let challenge = beside(&[ingress(
            "a/solver",
            2021,
            site(from, "/.well-known/acme-challenge/token"),
        )]);
        assert_eq!(redirects(&challenge), expected);
        let guest = beside(&[ingress("b/guest", 2021, site(from, "/b"))]);
        assert_eq!(
            (redirects(&guest), problems(&guest)),
            (expected.clone(), vec!["b/guest RouteConflict".to_owned()])
        );
        // An access rule gives a host without paths a route that answers 403.
        let spec = json!({"rules": [site(to, "/")["rules"][0], {"host": from}]});
        let guarded = with(
            "a/site",
            2020,
            "from-to-www-redirect=true whitelist-source-range=10.0.0.0/8",
            spec,
        );
        assert_eq!(redirects(&plan(&[guarded], &[])), expected);

        let own = beside(&[ingress("a/other", 2021, site(from, "/b"))]);
        assert_eq!((redirects(&own), problems(&own)), (vec![], vec![]));
        let foreign = beside(&[ingress("b/other", 2019, site(from, "/b"))]);
        assert_eq!(redirects(&foreign), []);
        assert!(problems(&foreign).contains(&"a/site RouteConflict".to_owned()));
    }
}

#[test]
fn the_class_decides_whether_bodies_are_buffered_unless_an_annotation_does() {
    for (class, words, expected) in [
        ("skiff", "", false),
        ("skiff", "proxy-request-buffering=on", true),
        ("nginx", "", true),
        ("nginx", "proxy-request-buffering=off", false),
        ("nginx", "proxy-request-buffering=false", true),
    ] {
        let mut spec = site("a.test", "/");
        spec["ingressClassName"] = json!(class);
        let plan = plan(&[with("a/site", 2020, words, spec)], &[]);
        assert_eq!(
            plan.table.routes[0].rule.limits.buffers_body, expected,
            "{class} {words}"
        );
    }
}

#[test]
fn patterns_cover_the_host_within_a_namespace_and_a_guest_is_confined() {
    let all = [
        with(
            "a/api",
            2020,
            "rewrite-target=/$2",
            site("a.test", "/api(/|$)(.*)"),
        ),
        with("a/plain", 2021, "", site("a.test", "/plain")),
        with("b/guest", 2022, "use-regex=true", site("a.test", "/blog/.*")),
        with("c/literal", 2023, "", site("a.test", "/c")),
    ];
    let routes = plan(&all, &[]).table.routes;
    assert!(
        routes[..2]
            .iter()
            .all(|route| matches!(route.path, PathMatch::Pattern(_)))
    );
    assert_eq!(routes[2].path, PathMatch::Prefix("/blog/".to_owned()));
    assert!(routes[2].pattern().is_some() && routes[3].pattern().is_none());
}

#[test]
fn no_invalid_pattern_duplicate_or_passthrough_evades_an_access_rule() {
    let guard = "whitelist-source-range=10.0.0.0/8";
    for (open, words, path, expected) in [
        ("", "use-regex=true", "/(?!public).*", &[true, true][..]),
        ("", "", "/", &[true]),
        ("", "", "/admin/.*", &[false, false, true]),
        ("ssl-passthrough=true", "", "/admin", &[false, false, true]),
        ("", "ssl-passthrough=true", "/admin", &[false, false, false]),
    ] {
        let all = [
            with("a/open", 2020, open, site("a.test", "/")),
            with("a/admin", 2021, &format!("{guard} {words}"), site("a.test", path)),
        ];
        assert_eq!(
            plan(&all, &[])
                .table
                .routes
                .iter()
                .map(is_closed)
                .collect::<Vec<_>>(),
            expected,
            "{open} {words} {path}"
        );
    }
}

#[test]
fn a_canary_joins_only_a_route_of_its_namespace_and_inherits_its_rules() {
    for (key, words, expected) in [
        ("a/new", "", &[90, 10][..]),
        ("b/new", "", &[1]),
        ("a/new", "denylist-source-range=10.0.0.1", &[1]),
    ] {
        let all = [
            with(
                "a/site",
                2020,
                "whitelist-source-range=10.0.0.0/8",
                site("a.test", "/"),
            ),
            with(
                key,
                2021,
                &format!("canary=true canary-weight=10 {words}"),
                site("a.test", "/"),
            ),
        ];
        let plan = plan(&all, &[]);
        let [route] = &plan.table.routes[..] else {
            panic!("{plan:?}")
        };
        assert_eq!(
            route
                .rule
                .backends
                .iter()
                .map(|backend| backend.weight)
                .collect::<Vec<_>>(),
            expected
        );
        assert!(route.rule.guards.as_ref().unwrap().allow.is_some());
        assert_eq!(plan.problems.len(), 2 - expected.len());
    }
}

#[test]
fn a_shared_host_gives_no_requests_to_the_canary_of_another_namespace() {
    for (main_shares, canary_shares, year) in [
        ("b", "", 2021),
        ("*", "*", 2021),
        ("", "a", 2019),
        ("b", "a", 2019),
    ] {
        let main = json!({"skiff.dev/shared-with": main_shares});
        let canary = json!({"skiff.dev/shared-with": canary_shares,
            format!("{}canary", nginx::PREFIX): "true", format!("{}canary-weight", nginx::PREFIX): "100"});
        let mut all = [
            annotated("a/site", 2020, main, site("a.test", "/")),
            annotated("b/new", year, canary, site("a.test", "/")),
        ];
        all.sort_by_key(|ingress| ingress.created);
        let plan = plan(&all, &[]);
        let backends = plan.table.routes.iter().flat_map(|route| &route.rule.backends);
        assert_eq!(
            Vec::from_iter(backends.map(|backend| &backend.service)),
            ["a/web"]
        );
        assert_eq!(problems(&plan), ["b/new RouteConflict"]);
    }
}

#[test]
fn a_literal_pattern_does_not_hide_a_protected_prefix() {
    let paths = [("ImplementationSpecific", "/admin", backend("web", json!(80)))];
    let all = [
        with(
            "a/open",
            2020,
            "",
            json!({"ingressClassName": "nginx", "rules": [rule("a.test", &paths)]}),
        ),
        with(
            "a/admin",
            2021,
            "whitelist-source-range=10.0.0.0/8",
            site("a.test", "/admin/"),
        ),
    ];
    assert_eq!(
        plan(&all, &[])
            .table
            .routes
            .iter()
            .map(is_closed)
            .collect::<Vec<_>>(),
        [true]
    );
}

#[test]
fn only_a_route_that_is_declared_for_challenges_and_not_rewritten_admits_them() {
    let admits = |words: &str, path: &str| {
        let words = format!("auth-url=http://sso.example.test/ {words}");
        let plan = plan(&[with("a/site", 2020, &words, site("a.test", path))], &[]);
        plan.table.routes[0].rule.admits_challenges
    };
    assert!(admits("", "/.well-known/acme-challenge/token"));
    assert!(admits("use-regex=true", "/.well-known/acme-challenge/token"));
    assert!(!admits("", "/"));
    assert!(!admits("", "/.well-known"));
    assert!(!admits("rewrite-target=/$1", "/.well-known/acme-challenge/(.*)"));
}

#[test]
fn a_redirect_to_another_site_comes_before_that_to_https() {
    let plan = alone("force-ssl-redirect=true permanent-redirect=https://b.test/");
    let filters = &plan.table.routes[0].rule.filters[..];
    assert!(matches!(
        filters,
        [Filter::RedirectTo(..), Filter::RequireHttps(_)]
    ));
}

#[test]
fn a_backend_behind_passthrough_gets_tls_from_the_proxy_only_for_plain_requests() {
    let plan = alone("ssl-passthrough=true");
    let routes = plan.table.routes.iter();
    let has_tls = routes.map(|route| {
        (
            route.path == PathMatch::Passthrough,
            route.rule.backends[0].upstream.tls.is_some(),
        )
    });
    assert_eq!(Vec::from_iter(has_tls), [(false, true), (true, false)]);
}

/// The scenarios are a Python file, so no lint or type of this crate can check them.
#[test]
fn every_implemented_annotation_is_compared_with_ingress_nginx() {
    const FILE: &str = "tests/compare/proxying/annotated/scenarios.py";
    let scenarios = std::fs::read_to_string(format!("{}/../../{FILE}", env!("CARGO_MANIFEST_DIR"))).unwrap();
    for name in nginx::names() {
        assert!(
            scenarios.contains(&format!("\"{name}\": ")),
            "add {name} to {FILE}"
        );
    }
}
