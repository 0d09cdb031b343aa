//! Tests of conflicts between namespaces.

use skiff_protocol::ingress::claims::{ANNOTATION, Claim, Record, SHARED_WITH_ANNOTATION};

use super::*;

/// The rank of a claim that was made in 2033.
const LATE: i64 = 2_000_000_000;

/// Returns an Ingress of 2010 whose claims on `host` and `path` are all late.
fn edited(key: &str, host: &str, path: &str, spec: Value) -> Source {
    let mut record = Record::default();
    for claim in [
        Claim::Host(host),
        Claim::Prefix(host, path),
        Claim::Exact(host, path),
        Claim::DefaultBackend(host),
        Claim::DefaultCertificate,
    ] {
        record.insert(claim, LATE);
    }
    annotated(key, 2010, json!({ANNOTATION: record.to_string()}), spec)
}

fn intruder(host: &str, path: &str) -> Source {
    edited("a/old", host, path, site(host, path))
}

#[test]
fn a_late_claim_gets_only_requests_that_the_first_namespace_does_not_route() {
    for (held, claimed, is_served) in [
        (("b.test", "/"), ("b.test", "/"), false),
        (("b.test", "/"), ("b.test", "/login"), false),
        (("b.test", "/shop"), ("b.test", "/shop/cart"), false),
        (("b.test", "/shop"), ("b.test", "//%73hop/x/../cart"), false),
        (("b.test", "/shop"), ("b.test", "/;parameter"), false),
        (("*.b.test", "/shop"), ("www.b.test", "/other"), false),
        (("*.b.test", "/"), ("*.b.test", "/login"), false),
        (("", "/"), ("", "/login"), false),
        (("b.test", "/shop"), ("b.test", "/shopping"), true),
        (("b.test", "/shop"), ("b.test", "/"), true),
        (("www.b.test", "/"), ("*.b.test", "/"), true),
        (("", "/"), ("a.test", "/"), true),
    ] {
        let first = ingress("b/site", 2020, site(held.0, held.1));
        let plan = plan(&[intruder(claimed.0, claimed.1), first], &[]);
        let owners: Vec<&str> = plan.table.routes.iter().map(|route| &*route.owner).collect();
        let (routes, events): (&[&str], &[&str]) = if is_served {
            (&["b/site", "a/old"], &[])
        } else {
            (&["b/site"], &["a/old RouteConflict"])
        };
        assert_eq!(owners, routes, "{held:?} {claimed:?}");
        assert_eq!(problems(&plan), events, "{held:?} {claimed:?}");
    }
}

#[test]
fn default_backends_and_hosts_that_only_tls_names_are_protected() {
    let web = backend("web", json!(80));
    let tls = json!([{"secretName": "s", "hosts": ["b.test"]}]);
    for spec in [
        json!({"rules": [{"host": "b.test"}], "defaultBackend": web}),
        json!({"defaultBackend": web, "tls": tls}),
        json!({"rules": site("*.test", "/")["rules"], "tls": tls}),
    ] {
        let plan = plan(&[intruder("b.test", "/x"), ingress("b/site", 2020, spec)], &[]);
        assert_eq!(problems(&plan), ["a/old RouteConflict"]);
        assert!(plan.table.routes.iter().all(|route| route.owner == "b/site"));
    }
    let default = json!({"defaultBackend": web});
    let both = [
        edited("a/old", "", "", default.clone()),
        ingress("b/site", 2020, default),
    ];
    assert_eq!(routes(&plan(&both, &[])), ["b/site  Default b/web:80"]);
}

#[test]
fn the_owner_of_a_host_takes_back_a_path_that_a_guest_had_first() {
    let mut guest = Record::default();
    guest.insert(Claim::Host("b.test"), LATE - 1);
    guest.insert(Claim::Prefix("b.test", "/new"), LATE - 1);
    let all = [
        annotated(
            "a/guest",
            2010,
            json!({ANNOTATION: guest.to_string()}),
            site("b.test", "/new"),
        ),
        edited("b/more", "b.test", "/new", site("b.test", "/new")),
        ingress("b/site", 2020, site("b.test", "/shop")),
    ];
    assert_eq!(problems(&plan(&all, &[])), ["a/guest RouteConflict"]);
}

#[test]
fn a_shared_host_admits_longer_paths_and_names_but_not_the_same_path() {
    for (shared_with, host, path, count) in [
        ("c, a", "*.test", "/api", 2),
        ("*", "a.test", "/", 2),
        ("*", "*.test", "/", 1),
        ("c", "*.test", "/api", 1),
    ] {
        let first = annotated(
            "b/site",
            2020,
            json!({SHARED_WITH_ANNOTATION: shared_with}),
            site("*.test", "/"),
        );
        let plan = plan(&[intruder(host, path), first], &[]);
        assert_eq!(plan.table.routes.len(), count, "{shared_with} {host} {path}");
        assert_eq!(plan.table.routes[0].owner, "b/site");
    }
}

#[test]
fn ingresses_without_a_record_keep_their_paths_and_a_forged_rank_gains_nothing() {
    let mut forged = Record::default();
    forged.insert(Claim::Host("*.test"), 0);
    forged.insert(Claim::Prefix("*.test", "/"), 0);
    let all = [
        ingress("b/site", 2020, site("*.test", "/")),
        ingress("a/path", 2021, site("*.test", "/api")),
        ingress("a/name", 2021, site("a.test", "/")),
        annotated(
            "a/forged",
            2022,
            json!({ANNOTATION: forged.to_string()}),
            site("*.test", "/"),
        ),
    ];
    assert_eq!(problems(&plan(&all, &[])), ["a/forged RouteConflict"]);
}

#[test]
fn a_late_certificate_is_never_served_for_the_host_of_another_namespace() {
    let stolen = certificate("www.b.test");
    let secrets = [("a/s", SecretState::Valid(stolen.clone().into()))];
    let named =
        |host: &str| json!({"rules": [{"host": "a.test"}], "tls": [{"secretName": "s", "hosts": [host]}]});
    let implied = |host: &str| json!({"rules": [{"host": host}], "tls": [{"secretName": "s"}]});
    for (held, claimed, spec) in [
        ("www.b.test", "www.b.test", named("www.b.test")),
        ("www.b.test", "www.b.test", implied("www.b.test")),
        ("www.b.test", "*.b.test", named("*.b.test")),
        ("www.b.test", "", implied("")),
        ("*.b.test", "www.b.test", named("www.b.test")),
        ("*.b.test", "", implied("")),
    ] {
        let all = [
            edited("a/old", claimed, "/", spec),
            ingress("b/site", 2020, site(held, "/")),
        ];
        let plan = plan(&all, &secrets);
        // The certificate is chosen as the proxy does it.
        let served = ["www.b.test", "*.b.test", ""].into_iter().find_map(|name| {
            let mut certificates = plan.table.certificates.iter();
            certificates.find(|(host, _)| *host == Host::parse(name))
        });
        assert!(
            served.is_none_or(|(_, served)| *served != stolen),
            "{held} {claimed}"
        );
        assert!(
            problems(&plan).contains(&"a/old CertificateConflict".to_owned()),
            "{held} {claimed}"
        );
    }
}

#[test]
fn a_wildcard_with_only_a_certificate_leaves_the_routes_of_its_names_to_others() {
    let wild = certificate("*.test");
    let spec = json!({"rules": [{"host": "*.test"}], "tls": [{"secretName": "s"}]});
    let all = [intruder("a.test", "/"), ingress("b/tls", 2020, spec)];
    let plan = plan(&all, &[("b/s", SecretState::Valid(wild.clone().into()))]);
    assert_eq!(
        routes(&plan),
        [r#"a/old a.test Prefix("/") a/web:80"#, "b/tls *.test Reserved "]
    );
    assert_eq!(plan.table.certificates, [(Host::parse("*.test"), wild)]);
}
