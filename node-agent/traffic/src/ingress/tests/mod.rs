//! Tests of the translation.

mod access;
mod annotations;
mod budget;
mod claims;
mod compiler;
mod growth;
mod isolation;
mod middlewares;
mod shards;

use std::collections::BTreeMap;

use skiff_ingress::{BackendProtocol, Certificate, Host};
use skiff_netns_proxy::Backend;

use super::{
    certificate::NamedCertificate,
    secrets::SecretState,
    translate::{Plan, translate},
    *,
};
use crate::services::subscription::ResolvedService;

fn ingress(key: &str, year: u32, spec: Value) -> Source {
    annotated(key, year, json!({}), spec)
}

fn annotated(key: &str, year: u32, annotations: Value, spec: Value) -> Source {
    let (namespace, name) = key.split_once('/').unwrap();
    let metadata = json!({"namespace": namespace, "name": name, "uid": key, "annotations": annotations,
        "creationTimestamp": format!("{year}-01-01T00:00:00Z")});
    Source::new(serde_json::from_value(json!({"metadata": metadata, "spec": spec})).unwrap())
}

fn backend(service: &str, port: Value) -> Value {
    let field = if port.is_string() { "name" } else { "number" };
    json!({"service": {"name": service, "port": {field: port}}})
}

fn rule(host: &str, paths: &[(&str, &str, Value)]) -> Value {
    let paths = paths
        .iter()
        .map(|(kind, path, backend)| json!({"pathType": kind, "path": path, "backend": backend}));
    json!({"host": host, "http": {"paths": paths.collect::<Vec<_>>()}})
}

/// Returns the spec of one prefix to the Service `web`.
fn site(host: &str, path: &str) -> Value {
    json!({"rules": [rule(host, &[("Prefix", path, backend("web", json!(80)))])]})
}

fn services() -> Services {
    let port = |port: Value, address: &str| {
        let backend = Backend {
            address: address.parse().unwrap(),
            terminating: false,
        };
        let protocol = BackendProtocol::from_app_protocol(port["appProtocol"].as_str());
        let group = skiff_ingress::BackendGroup {
            protocol,
            backends: vec![backend],
            service: None,
        };
        (serde_json::from_value(port).unwrap(), group)
    };
    let web = || {
        ResolvedService::Ports(vec![
            port(json!({"name": "http", "port": 80}), "10.1.0.2:8080"),
            port(
                json!({"name": "rpc", "port": 81, "appProtocol": "kubernetes.io/h2c"}),
                "10.1.0.2:9090",
            ),
            port(
                json!({"name": "tls", "port": 443, "appProtocol": "https"}),
                "10.1.0.2:8443",
            ),
        ])
    };
    let alias = serde_json::from_value(json!({"name": "ui", "port": 80, "targetPort": 5000})).unwrap();
    let all = [
        ("a/web", web()),
        ("b/web", web()),
        (
            "a/guarded",
            ResolvedService::Restricted("konghq.com/plugins".into()),
        ),
        ("a/gone", ResolvedService::Missing),
        (
            "a/alias",
            ResolvedService::ExternalName("nas.example.test".into(), vec![alias]),
        ),
    ];
    all.map(|(name, service)| (name.to_owned(), Arc::new(service)))
        .into()
}

fn certificate(host: &str) -> Certificate {
    let key = rcgen::generate_simple_self_signed([host.to_owned()]).unwrap();
    Certificate::from_pem(
        key.cert.pem().as_bytes(),
        key.signing_key.serialize_pem().as_bytes(),
    )
    .unwrap()
}

fn classes() -> class::Classes {
    let nginx = json!({"metadata": {"annotations": {"skiff.dev/defaults": "ingress-nginx"}}});
    [(
        "nginx".to_owned(),
        class::summarize(serde_json::from_value(nginx).unwrap()),
    )]
    .into()
}

fn plan(ingresses: &[Source], secrets: &[(&str, SecretState)]) -> Plan {
    let secrets: BTreeMap<_, _> = secrets
        .iter()
        .map(|(key, loaded)| ((*key).to_owned(), loaded.clone()))
        .collect();
    let inputs = Inputs {
        services: &services(),
        secrets: &secrets,
        classes: &classes(),
        cluster_domain: "cluster.local",
    };
    translate(&ingresses.iter().collect::<Vec<_>>(), inputs)
}

fn group(route: &skiff_ingress::Route) -> &str {
    route
        .rule
        .backends
        .first()
        .map_or("", |backend| &backend.upstream.group)
}

fn routes(plan: &Plan) -> Vec<String> {
    let routes = plan.table.routes.iter();
    routes
        .map(|route| format!("{} {} {:?} {}", route.owner, route.host, route.path, group(route)))
        .collect()
}

fn problems(plan: &Plan) -> Vec<String> {
    let problems = plan.problems.iter();
    problems
        .map(|problem| format!("{}/{} {}", problem.namespace, problem.name, problem.reason))
        .collect()
}

#[test]
fn ports_resolve_by_name_or_number_and_a_default_backend_covers_the_hosts_of_its_ingress() {
    let paths = [
        ("Exact", "/x", backend("web", json!("http"))),
        ("ImplementationSpecific", "", backend("web", json!(81))),
    ];
    let default = backend("web", json!(80));
    let plan = plan(
        &[
            ingress(
                "a/site",
                2020,
                json!({"rules": [rule("*.test", &paths), {"host": "*.test"}], "defaultBackend": default}),
            ),
            ingress("b/rest", 2021, json!({"defaultBackend": default})),
        ],
        &[],
    );
    assert_eq!(
        routes(&plan),
        [
            r#"a/site *.test Exact("/x") a/web:80"#,
            r#"a/site *.test Prefix("/") a/web:81"#,
            "a/site *.test Default a/web:80",
            "b/rest  Default b/web:80",
        ]
    );
    let mut groups = Groups::default();
    groups.observe(services());
    groups.replace([&plan].into_iter());
    let due = groups.take_due();
    let (_, rpc) = due.iter().find(|(name, _)| *name == "a/web:81").unwrap();
    assert_eq!(
        (rpc.protocol, rpc.backends[0].address.port()),
        (BackendProtocol::H2c, 9090)
    );
    assert_eq!(problems(&plan), [""; 0]);
}

#[test]
fn a_broken_backend_is_reported_and_keeps_its_route_without_backends() {
    let paths = [
        ("Prefix", "/1", backend("gone", json!(80))),
        ("Prefix", "/2", backend("web", json!("admin"))),
        ("Prefix", "/3", backend("alias", json!("admin"))),
        ("Prefix", "/4", backend("web", json!(443))),
        (
            "Prefix",
            "/5",
            json!({"resource": {"kind": "Bucket", "name": "b"}}),
        ),
        ("Prefix", "/6", backend("web", json!(80))),
    ];
    let plan = plan(
        &[ingress(
            "a/site",
            2020,
            json!({"rules": [rule("a.test", &paths)]}),
        )],
        &[],
    );
    let groups: Vec<&str> = plan.table.routes.iter().map(|route| group(route)).collect();
    assert_eq!(groups, ["", "", "", "", "", "a/web:80"]);
    let reasons: Vec<&str> = plan.problems.iter().map(|problem| problem.reason).collect();
    let unsupported = "UnsupportedBackend";
    assert_eq!(
        reasons,
        [
            "PortNotFound",
            "PortNotFound",
            "ServiceNotFound",
            unsupported,
            unsupported
        ]
    );
}

#[test]
fn an_external_name_is_dialled_at_its_target_port_or_at_a_number_that_it_does_not_list() {
    for (port, dialled) in [(json!("ui"), 5000), (json!(80), 5000), (json!(81), 81)] {
        let spec = json!({"defaultBackend": backend("alias", port)});
        let plan = plan(&[ingress("a/site", 2020, spec)], &[]);
        let external = &plan.externals[group(&plan.table.routes[0])];
        assert_eq!(
            (&*external.namespace, &*external.host, external.port),
            ("a", "nas.example.test", dialled)
        );
        assert!(plan.groups.is_empty() && plan.problems.is_empty());
    }
}

#[test]
fn the_older_ingress_keeps_a_path_and_the_younger_one_its_other_paths() {
    let web = || backend("web", json!(80));
    let younger = [("Prefix", "/shop/", web()), ("Exact", "/shop", web())];
    let plan = plan(
        &[
            ingress(
                "b/old",
                2020,
                json!({"rules": [rule("a.test", &[("Prefix", "/shop", web())])]}),
            ),
            ingress("a/new", 2021, json!({"rules": [rule("a.test", &younger)]})),
        ],
        &[],
    );
    assert_eq!(
        routes(&plan),
        [
            r#"b/old a.test Prefix("/shop") b/web:80"#,
            r#"a/new a.test Exact("/shop") a/web:80"#
        ]
    );
    assert_eq!(problems(&plan), ["a/new RouteConflict"]);
}

#[test]
fn a_namespace_cannot_replace_the_certificate_of_an_older_ingress_of_another() {
    let site = |key, year, host: &str, secret: &str| {
        ingress(
            key,
            year,
            json!({"rules": [{"host": host}], "tls": [{"secretName": secret}]}),
        )
    };
    let plain = certificate("plain.test");
    let wild = certificate("*.wild.test");
    let any = certificate("x.wild.test");
    let plan = plan(
        &[
            site("a/plain", 2020, "plain.test", ""),
            site("a/wild", 2020, "*.wild.test", "wild"),
            site("b/1", 2021, "plain.test", "any"),
            site("b/2", 2021, "*.wild.test", "wild"),
            site("b/3", 2021, "x.wild.test", "any"),
            site("a/completes", 2022, "plain.test", "plain"),
            site("a/repeats", 2022, "*.wild.test", "wild"),
            site("a/differs", 2022, "*.wild.test", "plain"),
        ],
        &[
            ("a/plain", SecretState::Valid(plain.clone().into())),
            ("a/wild", SecretState::Valid(wild.clone().into())),
            ("b/wild", SecretState::Valid(any.clone().into())),
            ("b/any", SecretState::Valid(any.into())),
        ],
    );
    let served: Vec<_> = plan
        .table
        .certificates
        .iter()
        .map(|(host, certificate)| (host.to_string(), certificate))
        .collect();
    assert_eq!(
        served,
        [
            ("*.wild.test".to_owned(), &wild),
            ("plain.test".to_owned(), &plain)
        ]
    );
    assert_eq!(
        problems(&plan),
        ["a/differs", "b/1", "b/2", "b/3"].map(|key| format!("{key} CertificateConflict"))
    );
}

#[test]
fn an_unusable_secret_is_reported_and_its_previous_certificate_stays() {
    let tls = ["missing", "broken", "unread", "other"]
        .map(|name| json!({"secretName": name, "hosts": [format!("{name}.test")]}));
    let broken = SecretState::Invalid {
        error: "no key".into(),
        previous: Some(certificate("broken.test").into()),
    };
    let plan = plan(
        &[ingress("a/site", 2020, json!({"tls": tls}))],
        &[
            ("a/missing", SecretState::Missing),
            ("a/broken", broken),
            ("a/other", SecretState::Valid(certificate("else.test").into())),
        ],
    );
    let hosts: Vec<String> = plan
        .table
        .certificates
        .iter()
        .map(|(host, _)| host.to_string())
        .collect();
    assert_eq!(hosts, ["broken.test", "other.test"]);
    assert_eq!(
        problems(&plan),
        ["CertificateMismatch", "InvalidCertificate", "SecretNotFound"]
            .map(|reason| format!("a/site {reason}"))
    );
}

#[test]
fn entries_without_hosts_share_the_rules_and_a_renamed_secret_leaves_no_gap() {
    let site = |second: &str| {
        let tls = json!([{"secretName": "one"}, {"secretName": second}]);
        [ingress(
            "a/site",
            2020,
            json!({"rules": [{"host": "one.test"}, {"host": "two.test"}], "tls": tls}),
        )]
    };
    let one = certificate("one.test");
    let two = certificate("two.test");
    let secrets = [
        ("a/one", SecretState::Valid(one.clone().into())),
        ("a/two", SecretState::Valid(two.clone().into())),
    ];
    let before = plan(&site("two"), &secrets);
    let expected = [(Host::parse("one.test"), one), (Host::parse("two.test"), two)];
    assert_eq!(before.table.certificates, expected);
    assert_eq!(problems(&before), [""; 0]);
    let mut renamed = plan(&site("unread"), &secrets);
    renamed.bridge_certificates(&before.table.certificates);
    assert_eq!(renamed.table.certificates, expected);
}

#[test]
fn a_wildcard_certificate_covers_one_label() {
    let named = NamedCertificate::from(certificate("*.Shop.test"));
    let hosts = [
        "a.shop.test",
        "*.shop.test",
        "",
        "shop.test",
        "a.b.shop.test",
        "*.b.shop.test",
    ];
    assert_eq!(
        hosts.map(|host| named.is_valid_for(&Host::parse(host))),
        [true, true, true, false, false, false]
    );
}

#[test]
fn an_ingress_over_a_limit_gets_one_event_and_no_routes_or_watches() {
    let web = || backend("web", json!(80));
    let specs = |extra: usize| {
        let items = 1000 + extra;
        let tls = json!({"secretName": "s"});
        [
            json!({"defaultBackend": web(), "rules": vec![json!({"host": "a.test"}); items]}),
            json!({"rules": [rule("a.test", &vec![("Prefix", "/", web()); items])]}),
            json!({"defaultBackend": web(), "tls": vec![tls; 100 + extra]}),
            json!({"defaultBackend": web(), "tls": [{"secretName": "s", "hosts": vec!["a.test"; items]}]}),
        ]
    };
    for spec in specs(0) {
        let source = ingress("a/site", 2020, spec);
        assert!(source.secrets().count() <= 1);
        let plan = plan(&[source], &[]);
        let served = plan.table.routes.iter().filter(|route| !group(route).is_empty());
        assert_eq!((served.count(), plan.problems.len()), (1, 0));
    }
    for spec in specs(1) {
        let source = ingress("a/site", 2020, spec);
        assert_eq!(source.secrets().count() + source.services("").count(), 0);
        let other = ingress("b/rest", 2021, json!({"defaultBackend": web()}));
        let plan = plan(&[source, other], &[]);
        assert_eq!(routes(&plan), ["b/rest  Default b/web:80"]);
        assert_eq!(problems(&plan), ["a/site TooLarge"]);
    }
}

#[test]
fn a_secret_gets_one_event_for_all_its_hosts() {
    let rules = ["1.test", "2.test", "3.test"].map(|host| json!({"host": host}));
    let spec = json!({"rules": rules, "tls": [{"secretName": "one"}, {"secretName": "two"}]});
    let loaded = SecretState::Valid(certificate("else.test").into());
    let plan = plan(
        &[ingress("a/site", 2020, spec)],
        &[("a/one", loaded.clone()), ("a/two", loaded)],
    );
    assert_eq!(plan.table.certificates.len(), 3);
    assert_eq!(
        problems(&plan),
        ["a/site CertificateConflict", "a/site CertificateMismatch"]
    );
}

#[test]
fn an_ingress_gets_a_bounded_number_of_events() {
    let paths = (0..100).map(|port| ("Prefix", "/", backend("web", json!(1000 + port))));
    let spec = json!({"rules": [rule("a.test", &paths.collect::<Vec<_>>())]});
    let plan = plan(&[ingress("a/site", 2020, spec)], &[]);
    assert_eq!(problems(&plan), ["a/site PortNotFound"; 10]);
}
