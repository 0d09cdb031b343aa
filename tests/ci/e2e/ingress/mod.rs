//! The built-in Ingress, and the modes of the Service proxy.

mod acme;
mod annotations;
mod front_door;
pub mod gateway;
mod pebble;
mod policies;
mod proxy_mode;

use std::{
    fs,
    net::{SocketAddr, TcpListener, TcpStream},
    sync::atomic::{AtomicBool, Ordering},
};

use anyhow::{Result, ensure};
use rustix::process::Signal;
use serde_json::{Value, json};
use skiff_tests::{Host, Lan, Namespace, User, eventually, web_deployment};

use crate::{has, same};

skiff_tests::cases! {
    root:
        the_built_in_class_yields_to_other_controllers_and_can_be_disabled;
    ordinary:
        two_nodes_serve_ingresses_while_any_exists;
}

const HTTP: u16 = 8080;
const HTTPS: u16 = 8443;

fn service(name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name},
        "spec": {"selector": {"app": name}, "ports": [{"name": "http", "port": 80, "targetPort": "http"}]}})
}

/// Returns the peer of a policy that selects the built-in Ingress and Gateway.
pub fn controller() -> Value {
    json!({"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "kube-system"}},
        "podSelector": {"matchLabels": {"app.kubernetes.io/name": "skiff-ingress"}}})
}

/// Returns the policy `only`, which isolates all pods of its namespace from all but these peers.
fn admitting(peers: &[Value]) -> Value {
    let rules = Vec::from_iter(peers.iter().map(|peer| json!({"from": [peer]})));
    json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "only"},
        "spec": {"podSelector": {}, "policyTypes": ["Ingress"], "ingress": rules}})
}

/// One replica on a node, and its Service.
fn web(server: &Host, name: &str, node: &Host) -> Result<[Value; 2]> {
    let mut deployment = web_deployment(name, &server.image("v1")?, 1);
    deployment["spec"]["template"]["spec"]["nodeName"] = json!(node.name());
    Ok([deployment, service(name)])
}

/// `curl --include` from a host to a port of a node, under the name in `url`. Fails if there is no response.
fn curl(from: &Host, node: &Host, url: &str, options: &[&str]) -> Result<String> {
    let port = if url.starts_with("https") { HTTPS } else { HTTP };
    let to = format!("::{}:{port}", node.address());
    let words = [
        "-sSi",
        "--noproxy",
        "*",
        "--max-time",
        "10",
        "--connect-to",
        &to,
        url,
    ];
    from.run("curl", [&words, options].concat().as_slice())?
        .succeeds()
}

fn listens(host: &Host, port: u16) -> bool {
    let address = SocketAddr::from((host.address(), port));
    host.link().netns().inside(|| TcpStream::connect(address).is_ok())
}

/// The `ADDRESS:PORT,PORT,` of each entry in the status of an Ingress.
fn addresses(ns: &Namespace<'_>, name: &str) -> Result<String> {
    let path = "jsonpath={range .status.loadBalancer.ingress[*]}{.ip}:{range .ports[*]}{.port},{end}{end}";
    ns.kubectl(["get", "ingress", name, "-o", path]).succeeds()
}

/// The reason and count of each event of an Ingress, sorted.
fn events(ns: &Namespace<'_>, name: &str) -> Result<Vec<String>> {
    let columns = "custom-columns=TYPE:.type,REASON:.reason,COUNT:.count";
    let table = ns
        .kubectl(format!(
            "get events --no-headers --field-selector involvedObject.name={name} -o {columns}"
        ))
        .succeeds()?;
    let mut lines: Vec<String> = table
        .lines()
        .map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "))
        .collect();
    lines.sort();
    Ok(lines)
}

fn two_nodes_serve_ingresses_while_any_exists(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let near = lan.host(user)?;
    let far = lan.host(user)?;
    near.up(near.node_options()).succeeds()?;
    far.join(&near, "")?;
    let nodes = [&near, &far];
    near.wait_nodes_ready(&nodes)?;
    let ns = near.namespace()?;
    ns.apply(&[web(&near, "near", &near)?, web(&near, "far", &far)?].concat())?;
    ns.apply(&[admitting(&[controller()])])?;
    ns.wait_rolled_out("near")?;
    ns.wait_rolled_out("far")?;
    ensure!(
        nodes
            .iter()
            .all(|node| !listens(node, HTTP) && !listens(node, HTTPS))
    );

    let squatter = far
        .link()
        .netns()
        .inside(|| TcpListener::bind(("0.0.0.0", HTTPS)))?;
    ns.kubectl("create ingress shop --rule shop.test/*=near:http,tls=shop --rule shop.test/index.html=far:80 --rule *.wild.test/*=far:80").succeeds()?;
    eventually("the port in use to be reported", || {
        has(
            &near.skiff("status").succeeds()?,
            &["Ingress: cannot listen on port 8443"],
        )?;
        has(
            &events(&ns, "shop")?.join("\n"),
            &["FailedToListen", "SecretNotFound"],
        )
    })?;
    drop(squatter);
    let expected = nodes
        .map(|node| format!("{}:{HTTP},{HTTPS},", node.address()))
        .concat();
    eventually("the addresses", || same(&addresses(&ns, "shop")?, &expected))?;
    has(
        &near.skiff("status").succeeds()?,
        &[&format!(
            "Ingress: http://{0}:8080, https://{0}:8443",
            far.address()
        )],
    )?;

    ns.kubectl("create ingress broken --rule broken.test/*=absent:80 --rule shop.test/*=far:80")
        .succeeds()?;
    let expected = ["Warning RouteConflict 1", "Warning ServiceNotFound 1"].map(str::to_owned);
    eventually("one event for each fault", || {
        same(&events(&ns, "broken")?[..], &expected)
    })?;
    for node in nodes {
        for (url, answer) in [
            ("http://shop.test/", "Hello from near-"),
            ("http://shop.test/index.html", "Hello from far-"),
            ("http://a.wild.test/", "Hello from far-"),
            ("http://other.test/", "HTTP/1.1 404"),
            ("http://broken.test/", "HTTP/1.1 503"),
        ] {
            eventually(url, || has(&curl(&near, node, url, &[])?, &[answer]))?;
        }
    }
    let report = near
        .kubectl(format!("get --raw /api/v1/nodes/{}/proxy/ingress", far.name()))
        .succeeds()?;
    has(
        &report,
        &[":8443\"", &format!("\"{}/shop\"", ns.name()), "\"requests\":"],
    )?;

    certificates_reload(&ns, &near, &far)?;
    nodes_read_no_other_secrets(&ns, &far)?;
    a_rolling_update_fails_no_request(&ns, &near, &far)?;
    same(&events(&ns, "broken")?[..], &expected)?;

    ns.kubectl("delete ingress --all").succeeds()?;
    eventually("the listeners to close", || {
        ensure!(
            nodes
                .iter()
                .all(|node| !listens(node, HTTP) && !listens(node, HTTPS))
        );
        ensure!(!near.skiff("status").succeeds()?.contains("Ingress"));
        Ok(())
    })
}

fn secret(name: &str, kind: &str, certificate: &str, key: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "type": kind,
        "stringData": {"tls.crt": certificate, "tls.key": key}})
}

fn certificates_reload(ns: &Namespace<'_>, near: &Host, far: &Host) -> Result<()> {
    let file = near.home().join("shop.crt");
    let trusted = ["--cacert", &file.to_string_lossy()];
    let get = |node| {
        has(
            &curl(near, node, "https://shop.test/", &trusted)?,
            &["HTTP/2 200", "Hello from near-"],
        )
    };
    for _ in 0..2 {
        let key = rcgen::generate_simple_self_signed(["shop.test".to_owned()])?;
        fs::write(&file, key.cert.pem())?;
        ensure!(get(far).is_err(), "a certificate that no node has was accepted");
        ns.apply(&[secret(
            "shop",
            "kubernetes.io/tls",
            &key.cert.pem(),
            &key.signing_key.serialize_pem(),
        )])?;
        eventually("the new certificate", || get(near).and_then(|()| get(far)))?;
    }
    ns.apply(&[secret("shop", "kubernetes.io/tls", "no certificate", "no key")])?;
    eventually("the event", || {
        has(&events(ns, "shop")?.join("\n"), &["InvalidCertificate"])
    })?;
    get(far)?;

    // A client that connects while the agent restarts waits for the next one.
    let agents = near.processes_with(skiff_tests::Role::Agent);
    agents.iter().for_each(|agent| agent.kill());
    eventually("the agent to end", || {
        same(agents.iter().any(|agent| agent.is_alive()), false)
    })?;
    has(
        &curl(near, near, "http://a.wild.test/", &[])?,
        &["Hello from far-"],
    )
}

fn nodes_read_no_other_secrets(ns: &Namespace<'_>, node: &Host) -> Result<()> {
    ns.apply(&[
        secret("password", "Opaque", "", ""),
        secret("unnamed", "kubernetes.io/tls", "", ""),
        secret("foreign", "kubernetes.io/tls", "", ""),
    ])?;
    ns.kubectl("create ingress opaque --rule opaque.test/*=near:80,tls=password")
        .succeeds()?;
    ns.kubectl("create ingress foreign --class other --rule foreign.test/*=near:80,tls=foreign")
        .succeeds()?;
    let get = |what: String| {
        ns.kubectl(format!(
            "get secrets -o name --as system:node:{} --as-group system:nodes {what}",
            node.name()
        ))
    };
    let typed = |name: &str| {
        get(format!(
            "--field-selector metadata.name={name},type=kubernetes.io/tls"
        ))
    };
    same(typed("shop").succeeds()?.trim(), "secret/shop")?;
    same(typed("password").succeeds()?.trim(), "")?;
    let opaque = get("--field-selector metadata.name=password,type=Opaque".into());
    same(opaque.succeeds()?.trim(), "secret/password")?;
    let untyped = get("--field-selector metadata.name=password".into());
    for denied in [
        typed("unnamed"),
        typed("foreign"),
        untyped,
        get("password".into()),
        get(String::new()),
    ] {
        has(&denied.fails(1)?, &["Forbidden"])?;
    }
    Ok(())
}

fn a_rolling_update_fails_no_request(ns: &Namespace<'_>, near: &Host, far: &Host) -> Result<()> {
    let is_done = AtomicBool::new(false);
    let load = |node| {
        let mut answers = String::new();
        while !is_done.load(Ordering::Relaxed) {
            // Twenty requests on one connection.
            answers = curl(near, node, "http://a.wild.test/?[1-20]", &[])?;
            ensure!(answers.matches("HTTP/1.1 200").count() == 20, "{answers}");
        }
        has(&answers, &["Bye from far-"])
    };
    let update = || {
        let old = ns.pods("app=far")?;
        ns.kubectl(format!("set image deployment/far web={}", near.image("v2")?))
            .succeeds()?;
        old.iter()
            .try_for_each(|pod| ns.wait_gone::<k8s_openapi::api::core::v1::Pod>(pod))
    };
    std::thread::scope(|scope| {
        let clients = [near, far].map(|node| scope.spawn(move || load(node)));
        let updated = update();
        is_done.store(true, Ordering::Relaxed);
        clients
            .into_iter()
            .try_for_each(|client| client.join().expect("the client does not panic"))?;
        updated
    })
}

fn the_built_in_class_yields_to_other_controllers_and_can_be_disabled(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let server = lan.host(user)?;
    let node = lan.host(user)?;
    server.serve("")?;
    node.join(&server, "--ingress-https-port 9443")?;
    let ns = server.namespace()?;
    let create = |name: &str, options: &str| {
        ns.kubectl(format!("create ingress {name} --rule {name}.test/*=web:80 {options} -o jsonpath={{.spec.ingressClassName}}")).succeeds()
    };
    let restart = |options: &str| {
        server
            .end("server", Signal::TERM)
            .and_then(|()| server.serve(options))
    };
    let served = format!("{}:80,9443,", node.address());

    same(create("first", "")?.as_str(), "skiff")?;
    create("legacy", "--annotation kubernetes.io/ingress.class=skiff")?;
    eventually("the addresses", || same(&addresses(&ns, "legacy")?, &served))?;
    ensure!(listens(&node, 80) && listens(&node, 9443));

    restart("--disable ingress")?;
    eventually("the Ingress to be off", || {
        same(
            server.kubectl("get ingressclasses -o name").succeeds()?.as_str(),
            "",
        )?;
        same(
            (listens(&node, 80), addresses(&ns, "first")?.as_str()),
            (false, ""),
        )
    })?;
    same(create("classless", "")?.as_str(), "")?;

    // As after an upgrade: another controller may be serving the Ingress without a class.
    restart("--forget-flags")?;
    eventually("the addresses", || same(&addresses(&ns, "first")?, &served))?;
    let routes = || {
        server
            .kubectl(format!("get --raw /api/v1/nodes/{}/proxy/ingress", node.name()))
            .succeeds()
    };
    let report = eventually("the report", routes)?;
    ensure!(
        report.contains("legacy.test") && !report.contains("classless.test"),
        "{report}"
    );
    same(addresses(&ns, "classless")?.as_str(), "")?;
    same(create("later", "")?.as_str(), "")?;

    const DEFAULT: &str = "ingressclass.kubernetes.io/is-default-class";
    server
        .kubectl(format!("annotate --overwrite ingressclass skiff {DEFAULT}=true"))
        .succeeds()?;
    eventually("the default class to serve it", || {
        has(&routes()?, &["classless.test"])
    })?;
    ns.apply(&[json!({"apiVersion": "networking.k8s.io/v1", "kind": "IngressClass",
        "metadata": {"name": "traefik", "annotations": {DEFAULT: "true"}}, "spec": {"controller": "traefik.io/ingress-controller"}})])?;
    same(create("last", "")?.as_str(), "traefik")?;
    eventually("the other default class to take it", || {
        same(routes()?.contains("classless.test"), false)
    })
}
