//! Host and path matching, updates, and reports.

use skiff_ingress::{PathMatch, Route};

use crate::{
    backends::Backend,
    fixture::{Fixture, eventually, group, prefix, request, route, table},
};

/// Starts a proxy with a backend per route, which is named after its group.
async fn serving(routes: &[(&str, PathMatch, &'static str)]) -> (Fixture, Vec<Backend>) {
    let fixture = Fixture::new(&[]);
    let mut backends = Vec::new();
    for (_, _, name) in routes {
        let backend = Backend::describing(name).await;
        fixture.proxy.set_backends(name, group(&[backend.address], &[]));
        backends.push(backend);
    }
    let routes = routes
        .iter()
        .map(|(host, path, name)| route(host, path.clone(), name));
    fixture.proxy.set_table(table(routes.collect::<Vec<_>>()));
    (fixture, backends)
}

/// Returns the backend's name and the target that it saw, or the status of a refusal.
async fn outcome(fixture: &Fixture, host: &str, path: &str) -> String {
    let (status, body) = fixture.get(host, path).await;
    match body.split(' ').collect::<Vec<_>>()[..] {
        [name, "GET", target, ..] => format!("{name} {target}"),
        _ => status.to_string(),
    }
}

#[tokio::test]
async fn the_most_specific_host_and_longest_path_win() {
    let (fixture, _backends) = serving(&[
        ("a.test", prefix("/api/"), "api"),
        ("a.test", prefix("/api"), "duplicate"),
        ("a.test", PathMatch::Exact("/api".into()), "exact"),
        ("a.test", prefix("/api/v2"), "v2"),
        ("a.test", prefix("/café"), "unicode"),
        ("b.test", prefix("/b"), "b"),
        ("b.test", PathMatch::Default, "b-default"),
        ("*.test", prefix("/"), "wildcard"),
        ("", prefix("/any"), "any"),
        ("", PathMatch::Default, "default"),
    ])
    .await;
    for (host, path, backend) in [
        ("a.test", "/api", "exact"),
        ("A.Test.:8080", "/api?x=/v2", "exact"),
        ("a.test", "/api/", "api"),
        ("a.test", "/api/v22", "api"),
        ("a.test", "/api/v2/x", "v2"),
        ("a.test", "/caf%C3%a9/x", "unicode"),
        ("a.test", "/apis", "default"),
        ("a.test", "/API", "default"),
        ("a.test", "/any", "default"),
        ("b.test", "/x", "b-default"),
        ("c.test", "/any", "wildcard"),
        ("x.c.test", "/any", "any"),
        ("test", "/", "default"),
        ("[::1]:80", "/any/x", "any"),
    ] {
        assert_eq!(
            outcome(&fixture, host, path).await,
            format!("{backend} {path}"),
            "{host}"
        );
    }
    assert_eq!(outcome(&fixture, "a.test", "http://b.test/b?q").await, "b /b?q");
    assert!(!fixture.proxy.metrics().into_text().contains("duplicate"));
}

#[tokio::test]
async fn no_spelling_of_a_path_reaches_a_backend_under_another_route() {
    let (fixture, _backends) = serving(&[
        ("", prefix("/"), "root"),
        ("", prefix("/public"), "public"),
        ("", prefix("/admin"), "admin"),
    ])
    .await;
    for (path, expected) in [
        ("/public/../admin?a=/../b", "admin /admin?a=/../b"),
        ("/public/%2e%2E/admin/", "admin /admin/"),
        ("//%61dmin", "admin /admin"),
        ("/admin/../../public/./x", "public /public/x"),
        (
            "/public/group%2Fproject;v=1",
            "public /public/group%2Fproject;v=1",
        ),
        ("/public/..%2fadmin", "400"),
        ("/public/..;/admin", "400"),
        ("/public/..\\admin", "400"),
        ("/admin%2Fusers", "400"),
        ("/admin;x/users", "400"),
        ("/.%2fadmin", "400"),
        ("/public/%zz", "400"),
        ("/;a%2Fb/admin", "400"),
        (
            "/public/https://a.test/%7E/./b",
            "public /public/https://a.test/%7E/./b",
        ),
    ] {
        assert_eq!(outcome(&fixture, "app.test", path).await, expected, "{path}");
    }
}

#[tokio::test]
async fn updates_apply_to_open_connections_and_keep_counters_and_pools() {
    let one = Backend::describing("one").await;
    let two = Backend::describing("two").await;
    let fixture = Fixture::new(&[one.address]);
    let mut client = fixture.client(false).await;
    assert_eq!(client.fetch(request("GET")).await.0, 200);

    let web = route("", prefix("/"), "web");
    fixture
        .proxy
        .set_table(table([web.clone(), route("other.test", prefix("/"), "later")]));
    fixture
        .proxy
        .set_backends("web", group(&[one.address], &[two.address]));
    assert!(client.fetch(request("GET")).await.1.starts_with("one "));
    assert_eq!((one.accepted(), fixture.report().requests), (1, 2));

    assert_eq!(fixture.get("other.test", "/").await.0, 503);
    fixture.proxy.set_backends("later", group(&[two.address], &[]));
    assert_eq!(fixture.get("other.test", "/").await.0, 200);
    fixture.proxy.remove_backends("web");
    assert_eq!(client.fetch(request("GET")).await.0, 503);
    fixture.proxy.set_backends("web", group(&[two.address], &[]));
    assert!(client.fetch(request("GET")).await.1.starts_with("two "));
    fixture.proxy.set_table(table([]));
    assert_eq!(client.fetch(request("GET")).await.0, 404);
}

#[tokio::test]
async fn reports_and_metrics_count_each_route() {
    let backend = Backend::describing("web").await;
    let fixture = Fixture::new(&[backend.address]);
    let routes: [Route; 3] = [
        route("*.test", prefix("/"), "web"),
        route("empty.example", PathMatch::Default, "empty"),
        route("", PathMatch::Exact("/\"\\\n".into()), "web"),
    ];
    fixture.proxy.set_table(table(routes));
    for host in ["a.test", "b.test", "empty.example", "unknown.example"] {
        fixture.get(host, "/").await;
    }
    eventually(|| fixture.report().in_flight == 0).await;

    let report = serde_json::to_value(fixture.proxy.report()).unwrap();
    let median = &report[0]["latencyP50"];
    let slowest = &report[0]["latencyP99"];
    assert!(median.as_u64().unwrap() <= slowest.as_u64().unwrap());
    let expected = serde_json::json!({
        "ingress": "shop/front", "host": "*.test", "path": "/", "pathType": "Prefix", "service": "shop/web",
        "requests": 2, "errors": 0, "inFlight": 0, "latencyP50": median, "latencyP99": slowest,
        "recentErrors": 0, "recentResponses": 2,
    });
    assert_eq!(report[0], expected);
    assert_eq!(
        (&report[1]["path"], &report[1]["errors"]),
        (&"".into(), &1.into())
    );

    let metrics = fixture.proxy.metrics().into_text();
    let labels = r#"ingress="shop/front",host="*.test",path="/",path_type="Prefix",service="shop/web""#;
    for line in [
        &format!("skiff_ingress_requests_total{{{labels},code=\"2xx\"}} 2\n"),
        &format!("skiff_ingress_request_duration_seconds_bucket{{{labels},le=\"+Inf\"}} 2\n"),
        "skiff_ingress_unrouted_requests_total 1\n",
        r#"path="/\"\\\n",path_type="Exact""#,
    ] {
        assert!(metrics.contains(line), "{line} in {metrics}");
    }
}

#[tokio::test]
async fn a_host_with_one_route_gets_every_valid_path_unchanged() {
    let (fixture, _backends) = serving(&[("", prefix("/"), "web")]).await;
    for path in ["//a//b", "/a%2F..%2Fb", "/a/../b", "/a%7Eb", "/a/..;/b"] {
        assert_eq!(outcome(&fixture, "app.test", path).await, format!("web {path}"));
    }
    for path in ["/..%2Fa", "/a%00", "/%zz"] {
        assert_eq!(outcome(&fixture, "app.test", path).await, "400", "{path}");
    }
    assert_eq!(
        outcome(&fixture, "app.test", "/`?q={a=\"b\"}").await,
        "web /%60?q={a=%22b%22}"
    );
}

#[tokio::test]
async fn an_edit_of_one_route_leaves_the_others() {
    let routes = [
        ("a.test", prefix("/"), "one"),
        ("b.test", prefix("/"), "two"),
        ("a.test", prefix("/x"), "two"),
    ];
    let (fixture, _backends) = serving(&routes).await;
    let mut table = table(routes.map(|(host, path, name)| route(host, path, name)));
    fixture.proxy.set_table(table.clone());
    table.routes[2] = route("a.test", prefix("/y"), "two").into();
    fixture.proxy.set_table(table);
    let mut client = fixture.client(false).await;
    for (host, path, name) in [
        ("a.test", "/x", "one"),
        ("a.test", "/y", "two"),
        ("b.test", "/", "two"),
    ] {
        let (_, seen) = client
            .fetch(http::Request::get(format!("http://{host}{path}")))
            .await;
        assert!(
            seen.starts_with(name) && seen.contains(&format!("host=\"{host}\"")),
            "{seen}"
        );
    }
}
