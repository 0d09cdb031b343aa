//! The annotations of ingress-nginx that depend on other objects, and the flags of the proxy.

use anyhow::Result;
use serde_json::json;
use skiff_tests::{Lan, User, eventually};

use super::{admitting, controller, curl, events, web};
use crate::{has, same};

const MIDDLEWARE_CRDS: &str = include_str!("../../../../examples/traefik-middleware-crds.yaml");

skiff_tests::cases! {
    ordinary:
        a_class_named_nginx_serves_charts_and_access_rules_follow_their_objects;
}

fn a_class_named_nginx_serves_charts_and_access_rules_follow_their_objects(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    host.up(format!(
        "{} --ingress-access-log --ingress-response-timeout 5m",
        host.node_options().join(" ")
    ))
    .succeeds()?;
    let ns = host.namespace()?;
    let sso = host.namespace()?;
    sso.apply(&[admitting(&[controller()])])?;
    sso.apply(&web(&host, "sso", &host)?)?;
    ns.apply(&web(&host, "web", &host)?)?;
    ns.apply(&[json!({"apiVersion": "networking.k8s.io/v1", "kind": "IngressClass", "spec": {"controller": "skiff.dev/ingress"},
        "metadata": {"name": "nginx", "annotations": {"skiff.dev/defaults": "ingress-nginx"}}})])?;
    ns.apply(&[
        json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "alias"},
        "spec": {"type": "ExternalName", "externalName": format!("sso.{}.svc.cluster.local", sso.name())}}),
    ])?;
    let auth_url = format!("auth-url=http://sso.{}.svc.cluster.local/", sso.name());
    for (name, rule, annotations) in [
        ("tls", "/*=web:80,tls", ""),
        ("rewrite", "/app/(.+)=web:80", "rewrite-target=/$1 limit-rps=many"),
        ("basic", "/*=web:80", "auth-type=basic auth-secret=users"),
        ("external", "/*=web:80", &auth_url),
        ("alias", "/*=alias:80", ""),
        (
            "grpc",
            "/*=web:80",
            "backend-protocol=GRPC proxy-request-buffering=off",
        ),
    ] {
        let flags: String = annotations
            .split_whitespace()
            .map(|one| format!(" --annotation nginx.ingress.kubernetes.io/{one}"))
            .collect();
        let created = ns.kubectl(format!(
            "create ingress {name} --class nginx --rule {name}.test{rule}{flags}"
        ));
        same((created.code, created.stderr.contains("annotation")), (0, false))?;
    }
    let expect = |url: &str, options: &[&str], parts: &[&str]| {
        eventually(url, || has(&curl(&host, &host, url, options)?, parts))
    };
    expect(
        "http://tls.test:8080/a?b",
        &[],
        &["308", "Location: https://tls.test:8443/a?b"],
    )?;
    expect("https://tls.test/", &["--insecure"], &["Hello from web-"])?;
    expect("http://rewrite.test/APP/index.html", &[], &["Hello from web-"])?;

    expect("http://grpc.test/", &[], &["HTTP/1.1 502"])?;
    eventually("the reason for the 502", || {
        has(
            &ns.kubectl("describe ingress grpc").succeeds()?,
            &["BackendStreamFailed"],
        )
    })?;

    let sign_in = |password, answer| {
        expect(
            "http://basic.test/",
            &["--user", &format!("ann:{password}")],
            &[answer],
        )
    };
    sign_in("old", "HTTP/1.1 503")?;
    for (password, other) in [("old", "new"), ("new", "old")] {
        ns.apply(&[
            json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "users"},
            "stringData": {"auth": format!("ann:{{PLAIN}}{password}")}}),
        ])?;
        sign_in(password, "Hello from web-")?;
        sign_in(other, "HTTP/1.1 401")?;
    }
    ns.kubectl("delete secret users").succeeds()?;
    sign_in("new", "HTTP/1.1 503")?;

    // A policy that admits the controller admits neither the auth-url nor the ExternalName of another
    // namespace.
    sso.kubectl("create ingress sso --rule sso.test/*=sso:80")
        .succeeds()?;
    expect("http://sso.test/", &[], &["Hello from sso-"])?;
    eventually("the event", || {
        has(&events(&ns, "rewrite")?.concat(), &["InvalidAnnotation"])
    })?;
    has(
        &curl(&host, &host, "http://external.test/", &[])?,
        &["HTTP/1.1 500"],
    )?;
    let auth_calls =
        json!({"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "skiff.auth-url"}}});
    sso.apply(&[admitting(&[controller(), auth_calls])])?;
    expect("http://external.test/", &[], &["Hello from web-"])?;
    expect("http://alias.test/", &[], &["HTTP/1.1 502"])?;
    sso.kubectl("delete networkpolicy only").succeeds()?;
    expect("http://alias.test/", &[], &["Hello from sso-"])?;

    ns.apply(&[
        json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "closed"},
        "spec": {"podSelector": {}, "policyTypes": ["Egress"]}}),
    ])?;
    expect("http://external.test/", &[], &["HTTP/1.1 500"])?;
    eventually("the rule that the auth-url needs", || {
        has(
            &ns.kubectl("describe ingress external").succeeds()?,
            &["UnusableAuthServer", "to NetworkPolicy closed"],
        )
    })?;
    ns.kubectl("delete networkpolicy closed").succeeds()?;

    let annotate = |id: &str| {
        let annotation = format!("traefik.ingress.kubernetes.io/router.middlewares={id}@kubernetescrd");
        sso.kubectl(format!("annotate --overwrite ingress sso {annotation}"))
            .stderr
    };
    has(
        &annotate("default-https"),
        &["403", "traefik-middleware-crds.yaml"],
    )?;
    expect("http://sso.test/", &[], &["HTTP/1.1 403"])?;
    ns.kubectl_with_input("create -f -", MIDDLEWARE_CRDS).succeeds()?;
    ns.kubectl("wait --for condition=Established crd/middlewares.traefik.io")
        .succeeds()?;
    let middleware = |spec| {
        ns.apply(&[json!({"apiVersion": "traefik.io/v1alpha1", "kind": "Middleware", "metadata": {"name": "https"}, "spec": spec})])
    };
    middleware(json!({"redirectScheme": {"scheme": "https", "permanent": true}}))?;
    same(&*annotate(&format!("{}-https", ns.name())), "")?;
    expect(
        "http://sso.test:8080/a",
        &[],
        &["301", "Location: https://sso.test:8443/a"],
    )?;
    expect("https://sso.test/", &["--insecure"], &["Hello from sso-"])?;
    middleware(json!({"basicAuth": {"secret": "users"}}))?;
    expect("https://sso.test/", &["--insecure"], &["HTTP/2 403"])?;

    eventually("the access log", || {
        let log = std::fs::read_to_string(host.data_dir().join("agent/access.log"))?;
        has(&log, &[r#""path":"/APP/index.html""#, r#""status":401"#])
    })
}
