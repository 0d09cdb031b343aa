//! Traefik routes requests by an IngressRoute.
//!
//! `SKIFF_TRAEFIK_BIN` is its binary. `SKIFF_TRAEFIK_CRDS` may name a manifest of its own CRDs, in place of
//! schemaless ones.

use std::{fs, process::Command};

use anyhow::Result;
use serde_json::{Value, json};
use skiff_tests::{Lan, Namespace, User, eventually, run, web_deployment, web_service};

use super::{KOPF, apply, explained, kopf_image, requested};
use crate::{has, same};

skiff_tests::cases! {
    ordinary: requests_follow_an_ingress_route;
}

/// Traefik starts only when it can list all of these.
const KINDS: [(&str, &str); 10] = [
    ("IngressRoute", "ingressroutes"),
    ("IngressRouteTCP", "ingressroutetcps"),
    ("IngressRouteUDP", "ingressrouteudps"),
    ("Middleware", "middlewares"),
    ("MiddlewareTCP", "middlewaretcps"),
    ("ServersTransport", "serverstransports"),
    ("ServersTransportTCP", "serverstransporttcps"),
    ("TLSOption", "tlsoptions"),
    ("TLSStore", "tlsstores"),
    ("TraefikService", "traefikservices"),
];

fn schemaless_definition((kind, plural): (&str, &str)) -> Value {
    let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": format!("{plural}.traefik.io")},
        "spec": {"group": "traefik.io", "scope": "Namespaced", "names": {"kind": kind, "plural": plural},
            "versions": [{"name": "v1alpha1", "served": true, "storage": true, "schema": schema}]},
    })
}

fn requests_follow_an_ingress_route(user: User) -> Result<()> {
    let Some(binary) = requested("SKIFF_TRAEFIK_BIN") else {
        return Ok(());
    };
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    host.up(host.node_options()).succeeds()?;
    let ns = host.namespace()?;
    match std::env::var_os("SKIFF_TRAEFIK_CRDS") {
        Some(path) => ns.kubectl_with_input("create -f -", fs::read(path)?).succeeds()?,
        None => ns.apply(&KINDS.map(schemaless_definition))?,
    };
    ns.kubectl("wait --for=condition=Established crd --all")
        .succeeds()?;

    // In a child, so that no fork of this process holds the copy open for writing (ETXTBSY).
    let copy = host.home().join("traefik");
    run(Command::new("install").arg(binary).arg(&copy))?.succeeds()?;
    let image = host.image("v1")?;
    // Any image with a dynamic linker will do.
    kopf_image(KOPF, &[])?.import(&host, "localhost/base:v1")?;
    let manifest = include_str!("traefik.yaml");
    apply(&ns, &manifest.replace("$BINARY", &copy.to_string_lossy()))?;
    ns.apply(&["traefik", "blue", "green"].map(web_service))?;
    ns.apply(&["blue", "green"].map(|name| web_deployment(name, &image, 1)))?;
    let url = format!("http://{}/shop/", ns.node_address("traefik")?);
    let get = |name: &str| {
        let header = format!("Host: {name}");
        host.run(
            "curl",
            ["-sS", "--noproxy", "*", "--max-time", "5", "-H", &header, &url],
        )?
        .succeeds()
    };
    explained(&ns, exercise(&ns, get))
}

fn exercise(ns: &Namespace<'_>, get: impl Fn(&str) -> Result<String>) -> Result<()> {
    const NOT_FOUND: &str = "404 page not found\n";
    eventually("the route", || has(&get("shop.test")?, &["Hello from blue-"]))?;
    same(get("other.test")?.as_str(), NOT_FOUND)?;

    let patch = r#"[{"op":"replace","path":"/spec/routes/0/services/0/name","value":"green"}]"#;
    ns.kubectl(["patch", "ingressroute", "shop", "--type=json", "-p", patch])
        .succeeds()?;
    eventually("the changed route", || {
        has(&get("shop.test")?, &["Hello from green-"])
    })?;

    ns.kubectl("delete ingressroute shop").succeeds()?;
    eventually("the route to go", || same(get("shop.test")?.as_str(), NOT_FOUND))
}
