//! A tenant's Ingress stays in its namespace, and access rules fail closed.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use k8s_openapi::api::networking::v1::Ingress;
use kube::api::PostParams;
use serde_json::{Value, json};
use skiff_tests::{Host, Lan, Namespace, Output, Role, User, eventually, web_deployment};

use crate::{has, same};

skiff_tests::cases! {
    ordinary:
        the_first_namespace_to_claim_a_host_keeps_it,
        routes_with_an_access_rule_answer_403,
        many_secret_names_cost_no_descriptors;
}

const RECORD: &str = "skiff.dev/late-claims";

fn start(lan: &Lan, user: User) -> Result<Host> {
    let host = lan.host(user)?;
    host.up(host.node_options()).succeeds()?;
    Ok(host)
}

/// Returns a namespace with the Service `web`, whose pod answers `Hello from NAME-…`.
fn tenant<'a>(host: &'a Host, name: &str) -> Result<Namespace<'a>> {
    let ns = host.namespace()?;
    let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "web"},
        "spec": {"selector": {"app": name}, "ports": [{"port": 80, "targetPort": "http"}]}});
    ns.apply(&[web_deployment(name, &host.image("v1")?, 1), service])?;
    ns.wait_rolled_out(name)?;
    Ok(ns)
}

/// Returns an Ingress with a rule for each `HOST/PREFIX`.
fn ingress(name: &str, urls: &[&str]) -> Value {
    let rule = |url: &&str| {
        let (host, path) = url.split_at(url.find('/').expect("a path"));
        let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
        json!({"host": host, "http": {"paths": [{"path": path, "pathType": "Prefix", "backend": backend}]}})
    };
    json!({"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": {"name": name},
        "spec": {"ingressClassName": "skiff", "rules": urls.iter().map(rule).collect::<Vec<_>>()}})
}

fn with_tls(mut ingress: Value, hosts: &[&str]) -> Value {
    ingress["spec"]["tls"] = json!([{"hosts": hosts, "secretName": "site"}]);
    ingress
}

fn annotated(mut ingress: Value, key: &str, value: &str) -> Value {
    ingress["metadata"]["annotations"][key] = json!(value);
    ingress
}

fn send(ns: &Namespace<'_>, command: &str, object: &Value) -> Output {
    ns.kubectl_with_input(format!("{command} -f -"), object.to_string())
}

/// Gives the Secret `site` a new certificate for `blue.test`, and returns the file with which curl trusts it.
fn rotate(host: &Host, ns: &Namespace<'_>) -> Result<String> {
    let key = rcgen::generate_simple_self_signed(["blue.test".to_owned()])?;
    ns.apply(&[json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "site"}, "type": "kubernetes.io/tls",
        "stringData": {"tls.crt": key.cert.pem(), "tls.key": key.signing_key.serialize_pem()}})])?;
    let file = host.home().join(format!("{}.crt", ns.name()));
    fs::write(&file, key.cert.pem())?;
    Ok(file.to_string_lossy().into_owned())
}

/// Returns the head and body of a response. With `trusted`, the request uses HTTPS.
fn get(host: &Host, url: &str, trusted: Option<&str>) -> Result<String> {
    let (scheme, port) = trusted.map_or(("http", 8080), |_| ("https", 8443));
    let trust = trusted.map(|file| format!("--cacert {file}")).unwrap_or_default();
    let to = format!("--connect-to ::{}:{port}", host.address());
    let words = format!("-sSi --noproxy * --max-time 10 {to} {trust} {scheme}://{url}");
    host.run("curl", words)?.succeeds()
}

fn wait_for(host: &Host, url: &str, answer: &str) -> Result<()> {
    eventually(url, || has(&get(host, url, None)?, &[answer]))
}

fn wait_for_event(ns: &Namespace<'_>, name: &str, parts: &[&str]) -> Result<()> {
    let list = format!("get events --field-selector involvedObject.name={name}");
    eventually("an event", || has(&ns.kubectl(list.clone()).succeeds()?, parts))
}

fn the_first_namespace_to_claim_a_host_keeps_it(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let host = start(&lan, user)?;
    let red = tenant(&host, "red")?;
    let blue = tenant(&host, "blue")?;
    rotate(&host, &red)?;
    let trusted = rotate(&host, &blue)?;
    let mut parked = ingress("parked", &["blue.test/"]);
    parked["spec"]["ingressClassName"] = Value::Null;
    let parked = annotated(parked, "kubernetes.io/ingress.class", "other");
    red.apply(&[ingress("old", &["red.test/"]), parked])?;
    let site = with_tls(ingress("site", &["blue.test/", "*.blue.test/"]), &["blue.test"]);
    blue.apply(std::slice::from_ref(&site))?;
    let record = |ns: &Namespace<'_>, name: &str| -> Result<Option<String>> {
        let annotations = ns.get::<Ingress>(name)?.metadata.annotations;
        Ok(annotations.unwrap_or_default().remove(RECORD))
    };
    same(record(&red, "old")?, None)?;

    // A node applies the writes in order, so a new host that answers shows that it has seen all before.
    let mut markers = (0..).map(|number| format!("marker{number}"));
    let mut blue_keeps_its_hosts = || {
        let name = markers.next().context("a name")?;
        let url = format!("{name}.example/");
        red.apply(&[ingress(&name, &[&url])])?;
        wait_for(&host, &url, "Hello from red-")?;
        for url in ["blue.test/", "blue.test/index.html", "www.blue.test/"] {
            has(&get(&host, url, None)?, &["Hello from blue-"])
                .with_context(|| format!("at {name}:\n{}", blue.kubectl("get pods,events").stdout))?;
        }
        has(&get(&host, "blue.test/", Some(&trusted))?, &["Hello from blue-"])
    };
    eventually("the certificate", || {
        has(&get(&host, "blue.test/", Some(&trusted))?, &["Hello from blue-"])
    })?;

    let urls = ["blue.test/", "blue.test/index.html", "www.blue.test/", "*.test/"];
    let edited = with_tls(ingress("old", &urls), &["blue.test", "*.test"]);
    red.apply(std::slice::from_ref(&edited))?;
    blue_keeps_its_hosts()?;
    wait_for_event(&red, "old", &["RouteConflict", "CertificateConflict"])?;

    let recorded = record(&red, "old")?;
    ensure!(recorded.is_some());
    let unset = json!({"metadata": {"annotations": {RECORD: null}}});
    for subresource in ["", "--subresource status"] {
        red.kubectl(format!("patch ingress old --type merge {subresource} -p {unset}"))
            .succeeds()?;
        same(&record(&red, "old")?, &recorded)?;
    }
    for command in ["replace", "apply --server-side --force-conflicts"] {
        send(&red, command, &annotated(edited.clone(), RECORD, "0=0")).succeeds()?;
        same(&record(&red, "old")?, &recorded)?;
    }
    let switch = json!({"metadata": {"annotations": {"kubernetes.io/ingress.class": "skiff"}}});
    red.kubectl(format!(
        "patch ingress parked --type merge --subresource status -p {switch}"
    ))
    .succeeds()?;
    blue_keeps_its_hosts()?;

    // Blue has a record too, because the parked Ingress was there first. No way of writing changes it.
    let recorded = record(&blue, "site")?;
    ensure!(recorded.is_some());
    let version = || {
        blue.kubectl("get ingress site -o jsonpath={.metadata.resourceVersion}")
            .succeeds()
    };
    eventually("the address", || {
        has(
            &blue.kubectl("get ingress site").succeeds()?,
            &[&host.address().to_string()],
        )
    })?;
    for command in ["replace", "apply", "apply --server-side"] {
        // Server-side apply takes the fields over from the client-side one in a second write.
        send(&blue, command, &site).succeeds()?;
        send(&blue, command, &site).succeeds()?;
        let before = version()?;
        send(&blue, command, &site).succeeds()?;
        same((version()?, &record(&blue, "site")?), (before, &recorded)).context(command)?;
    }
    send(&blue, "diff --server-side", &site).succeeds()?;
    blue.kubectl("patch ingress site --type json -p [{\"op\":\"replace\",\"path\":\"/spec/rules/0/http/paths/0/pathType\",\"value\":\"Exact\"}]").succeeds()?;
    send(&blue, "replace", &site).succeeds()?;
    blue_keeps_its_hosts()?;

    // A second Ingress of the owner takes over ahead of the claims that wait.
    let mut renamed = site.clone();
    renamed["metadata"]["name"] = json!("renamed");
    blue.apply(&[renamed])?;
    blue.kubectl("delete ingress site").succeeds()?;
    blue_keeps_its_hosts()?;

    host.restart_agents()?;
    blue_keeps_its_hosts()?;

    blue.kubectl(format!(
        "annotate ingress renamed skiff.dev/shared-with={}",
        red.name()
    ))
    .succeeds()?;
    wait_for(&host, "www.blue.test/", "Hello from red-")
}

fn routes_with_an_access_rule_answer_403(user: User) -> Result<()> {
    const RULE: &str = "nginx.ingress.kubernetes.io/auth-snippet";
    const OTHER: &str = "nginx.ingress.kubernetes.io/proxy-max-temp-file-size";
    let lan = Lan::new()?;
    let host = start(&lan, user)?;
    let blue = tenant(&host, "blue")?;
    let red = host.namespace()?;
    let open = annotated(
        ingress("open", &["blue.test/", "blue.test/index.html"]),
        OTHER,
        "1m",
    );
    has(
        &send(&blue, "create", &open).stderr,
        &["Warning", OTHER, "ignored"],
    )?;
    wait_for(&host, "blue.test/index.html", "Hello from blue-")?;

    red.apply(&[annotated(
        ingress("closer", &["blue.test/", "red.test/"]),
        RULE,
        "http://sso",
    )])?;
    let mut admin = annotated(ingress("admin", &["blue.test/index.html"]), RULE, "http://sso");
    for command in ["apply --server-side", "replace"] {
        has(&send(&blue, command, &admin).stderr, &["Warning", RULE, "403"])?;
        // `replace` reads the version first, so it would conflict with the controller's write of the status.
        eventually("the address", || {
            has(
                &blue.kubectl("get ingress admin").succeeds()?,
                &[&host.address().to_string()],
            )
        })?;
    }
    wait_for(&host, "blue.test/index.html", "HTTP/1.1 403")?;
    has(&get(&host, "red.test/", None)?, &["HTTP/1.1 403"])?;
    has(&get(&host, "blue.test/", None)?, &["Hello from blue-"])?;
    wait_for_event(&blue, "admin", &["UnsupportedAccessRule", RULE])?;

    admin["spec"]["ingressClassName"] = json!("other");
    let replaced = send(&blue, "replace", &admin);
    // The only warning is that about the class, and none is about the access rule.
    same((replaced.code, replaced.stderr.lines().count()), (0, 1))?;
    has(&replaced.stderr, &["IngressClass \"other\" does not exist"])?;
    wait_for(&host, "blue.test/index.html", "Hello from blue-")?;
    blue.kubectl("annotate service web konghq.com/plugins=key-auth")
        .succeeds()?;
    wait_for(&host, "blue.test/", "HTTP/1.1 403")
}

fn many_secret_names_cost_no_descriptors(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let host = start(&lan, user)?;
    let blue = host.namespace()?;
    let red = host.namespace()?;
    blue.apply(&[with_tls(ingress("site", &["blue.test/"]), &["blue.test"])])?;
    let rotation_takes_effect = || {
        let trusted = rotate(&host, &blue)?;
        eventually("the new certificate", || get(&host, "blue.test/", Some(&trusted)))
    };
    rotation_takes_effect()?;
    let descriptors = |role| -> Result<usize> {
        let process = host.processes_with(role).pop().context("a process")?;
        Ok(fs::read_dir(format!("/proc/{}/fd", process.pid))?.count())
    };
    let before = [descriptors(Role::Agent)?, descriptors(Role::Server)?];

    for number in 0..5 {
        let mut many = ingress(&format!("many{number}"), &["red.test/"]);
        let entry =
            |index| json!({"hosts": [format!("h{index}.test")], "secretName": format!("s{number}-{index}")});
        many["spec"]["tls"] = (0..100).map(entry).collect();
        let api = red.api::<Ingress>();
        let many = serde_json::from_value(many)?;
        host.block_on(api.create(&PostParams::default(), &many))?;
    }
    rotation_takes_effect()?;
    wait_for_event(&red, "many4", &["SecretNotFound"])?;
    let after = [descriptors(Role::Agent)?, descriptors(Role::Server)?];
    ensure!(
        after[0] < before[0] + 50 && after[1] < before[1] + 50,
        "{before:?} {after:?}"
    );
    rotation_takes_effect()?;

    let stream = "get --raw /apis/internal.skiff.dev/v1/secretchanges?watch=true --as someone";
    has(&host.kubectl(stream).fails(1)?, &["Forbidden"])
}
