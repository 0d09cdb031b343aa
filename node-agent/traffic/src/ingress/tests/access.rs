//! Tests of the access rules that cannot be honoured.

use super::*;

fn restricted(key: &str, year: u32, name: &str, spec: Value) -> Source {
    let annotation = format!("nginx.ingress.kubernetes.io/{name}");
    annotated(key, year, json!({annotation: "x"}), spec)
}

/// Returns the status and condition of each route, sorted.
fn statuses(ingresses: &[Source]) -> Vec<String> {
    let describe = |route: &Arc<skiff_ingress::Route>| {
        let is_closed = route.rule.guards.as_ref().is_some_and(|guards| guards.is_closed);
        assert_eq!(is_closed, group(route).is_empty());
        let status = if is_closed { 403 } else { 200 };
        format!("{status} {} {:?}", route.host, route.path).replace('"', "")
    };
    let mut all: Vec<_> = plan(ingresses, &[]).table.routes.iter().map(describe).collect();
    all.sort();
    all
}

#[test]
fn restricted_routes_stay_in_the_table_without_backends_and_the_event_names_the_annotation() {
    let mut spec = site("a.test", "/admin");
    spec["defaultBackend"] = backend("web", json!(80));
    let all = [restricted("a/admin", 2020, "auth-url", spec)];
    assert_eq!(
        statuses(&all),
        ["403 a.test Default", "403 a.test Prefix(/admin)"]
    );
    let plan = plan(&all, &[]);
    assert!(plan.groups.is_empty());
    assert_eq!(problems(&plan), ["a/admin UnsupportedAccessRule"]);
    assert!(
        plan.problems
            .first()
            .unwrap()
            .message
            .contains("nginx.ingress.kubernetes.io/auth-url")
    );
}

#[test]
fn the_same_path_in_another_ingress_of_the_namespace_does_not_open_a_route() {
    for (path, year) in [("/admin", 2019), ("/admin/", 2021), ("/%61dmin", 2019)] {
        let all = [
            ingress("a/open", year, site("a.test", path)),
            restricted("a/admin", 2020, "auth-url", site("a.test", "/admin")),
        ];
        let statuses = statuses(&all);
        assert!(
            statuses.len() == 1 && statuses[0].starts_with("403"),
            "{statuses:?}"
        );
    }
}

#[test]
fn another_namespace_closes_only_its_own_routes() {
    for name in ["auth-url", "auth-tls-secret"] {
        let all = [
            ingress("b/site", 2020, site("b.test", "/")),
            restricted("a/same", 2021, name, site("b.test", "/")),
            restricted("a/pattern", 2021, name, site("b.test", "/x.*")),
            restricted("a/empty", 2021, name, json!({"rules": [{"host": "b.test"}]})),
        ];
        assert_eq!(
            statuses(&all),
            ["200 b.test Prefix(/)", "403 b.test Prefix(/x.*)"]
        );
    }
}

#[test]
fn a_rule_for_a_host_closes_the_paths_of_other_ingresses() {
    for (name, spec) in [
        ("auth-tls-secret", site("a.test", "/x")),
        ("auth-url", json!({"rules": [{"host": "a.test"}]})),
    ] {
        let all = [
            restricted("a/host", 2020, name, spec),
            ingress("a/path", 2021, site("a.test", "/a")),
            ingress("b/path", 2021, site("a.test", "/b")),
            ingress("a/other", 2021, site("other.test", "/")),
        ];
        let mut open = statuses(&all);
        open.retain(|route| route.starts_with("200"));
        assert_eq!(open, ["200 other.test Prefix(/)"]);
    }
}

#[test]
fn a_restricted_pattern_does_not_fall_through_to_a_broader_route() {
    let all = [
        ingress("a/site", 2020, site("a.test", "/")),
        restricted("a/admin", 2021, "auth-url", site("a.test", "/admin(/|$)(.*)")),
    ];
    assert_eq!(
        statuses(&all),
        [
            "200 a.test Prefix(/)",
            "403 a.test Prefix(/admin(/|$)(.*))",
            "403 a.test Prefix(/admin)"
        ]
    );
}

#[test]
fn a_restricted_ingress_that_is_too_large_closes_other_routes_to_its_services() {
    let rules = vec![site("a.test", "/admin")["rules"][0].clone(); 1001];
    let all = [
        ingress("a/site", 2020, site("a.test", "/")),
        ingress("b/site", 2020, site("b.test", "/")),
        restricted("a/admin", 2021, "auth-url", json!({"rules": rules})),
    ];
    assert_eq!(statuses(&all), ["200 b.test Prefix(/)", "403 a.test Prefix(/)"]);
}

#[test]
fn an_access_rule_of_a_service_closes_the_routes_to_it() {
    let all = [ingress(
        "a/site",
        2020,
        json!({"defaultBackend": backend("guarded", json!(80))}),
    )];
    assert_eq!(statuses(&all), ["403  Default"]);
    assert_eq!(problems(&plan(&all, &[])), ["a/site UnsupportedAccessRule"]);
}
