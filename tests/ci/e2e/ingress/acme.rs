//! Automatic certificates, from a CA that really validates.

use std::fs;

use anyhow::{Context as _, Result};
use rustix::process::Signal;
use serde_json::{Value, json};
use skiff_tests::{Host, Lan, User, eventually};

use super::{HTTP, curl, gateway, pebble::Pebble};
use crate::{has, same};

skiff_tests::cases! {
    ordinary:
        only_the_owner_of_a_host_gets_a_certificate_within_its_limits,
        a_restored_cluster_orders_nothing_until_it_is_confirmed,
        a_new_leader_completes_a_pending_renewal;
}

fn ask(server: &Host, namespace: &str, name: &str) -> Result<()> {
    let words = format!(
        "-n {namespace} create ingress {name} --rule {name}.test/*=web:80,tls={name} --annotation skiff.dev/acme=true"
    );
    server.kubectl(words).succeeds().map(drop)
}

fn wait_event(server: &Host, namespace: &str, name: &str, parts: &[&str]) -> Result<()> {
    let words = format!("-n {namespace} get events --field-selector involvedObject.name={name}");
    eventually("an event", || {
        has(&server.kubectl(words.as_str()).succeeds()?, parts)
    })
}

fn secret(server: &Host, name: &str) -> Result<String> {
    server
        .kubectl(format!("get secret {name} -o jsonpath={{.data}}"))
        .succeeds()
}

/// Stops the CA, and returns the number of orders that it got.
fn orders(pebble: Pebble) -> Result<usize> {
    Ok(pebble.process.kill()?.matches("Added order").count())
}

fn only_the_owner_of_a_host_gets_a_certificate_within_its_limits(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    let key = "k".repeat(64);
    let key_file = host.home().join("eab");
    fs::write(&key_file, format!("{key}\n"))?;
    let binding =
        format!(r#""externalAccountBindingRequired": true, "externalAccountMACKeys": {{"id": "{key}"}}"#);
    let pebble = Pebble::start(&lan, &host, &binding)?;
    let mut options = [host.node_options(), pebble.options.clone()].concat();
    options.extend(
        [
            "--acme-weekly-limit=2",
            "--acme-email=a@shop.test",
            "--acme-eab-key-id=id",
        ]
        .map(str::to_owned),
    );
    options.push(format!("--acme-eab-key-file={}", key_file.display()));
    host.up(options).succeeds()?;
    let dns = |action: &str| {
        let body = json!({"host": "lost.test", "addresses": [Lan::GATEWAY]}).to_string();
        let url = format!("http://127.0.0.1:8055/{action}");
        skiff_tests::run(
            lan.switch()
                .command("curl")
                .args(["-fsS", "--noproxy", "*", "-d", &body, &url]),
        )?
        .succeeds()
    };
    dns("add-a")?;

    host.kubectl("create namespace guest").succeeds()?;
    host.kubectl("create secret generic mine --from-literal a=b")
        .succeeds()?;
    for (namespace, name) in [
        ("default", "shop"),
        ("default", "mine"),
        ("guest", "shop"),
        ("guest", "lost"),
    ] {
        ask(&host, namespace, name)?;
    }
    wait_event(&host, "default", "shop", &["CertificateIssued"])?;
    wait_event(&host, "default", "mine", &["SecretNotManaged"])?;
    wait_event(
        &host,
        "guest",
        "shop",
        &["CertificateRefused", "it belongs to Ingress default/shop"],
    )?;
    wait_event(
        &host,
        "guest",
        "lost",
        &["OrderFailed", "could not validate lost.test", "next attempt at"],
    )?;
    eventually("HTTPS", || {
        curl(&host, &host, "https://shop.test/", &["--cacert", &pebble.root])
    })?;

    host.kubectl("delete secret shop --wait=false").succeeds()?;
    eventually("a second certificate", || secret(&host, "shop"))?;
    host.kubectl("delete secret shop --wait=false").succeeds()?;
    wait_event(
        &host,
        "default",
        "shop",
        &["OrderDelayed", "--acme-weekly-limit=2"],
    )?;
    dns("clear-a")?;
    host.kubectl("-n guest annotate ingress lost skiff.dev/acme-retry=1")
        .succeeds()?;
    wait_event(&host, "guest", "lost", &["CertificateIssued"])?;
    a_gateway_gets_a_free_host(&host, &pebble)?;
    same(secret(&host, "mine")?.as_str(), r#"{"a":"Yg=="}"#)?;
    same(orders(pebble)?, 5)
}

fn a_gateway_gets_a_free_host(host: &Host, pebble: &Pebble) -> Result<()> {
    let ns = host.namespace()?;
    ns.apply(&gateway::crds())?;
    eventually("the class", || ns.kubectl("get gatewayclass skiff").succeeds())?;
    let https = |name: &str| json!({"name": name, "protocol": "HTTPS", "port": 9443, "hostname": format!("{name}.test"), "tls": {"certificateRefs": [{"name": name}]}});
    let listeners = [
        https("edge"),
        https("shop"),
        json!({"name": "http", "protocol": "HTTP", "port": HTTP}),
    ];
    ns.apply(&[
        json!({"apiVersion": "gateway.networking.k8s.io/v1", "kind": "Gateway",
        "metadata": {"name": "edge", "annotations": {"skiff.dev/acme": "true"}},
        "spec": {"gatewayClassName": "skiff", "listeners": listeners}}),
    ])?;
    wait_event(
        host,
        ns.name(),
        "edge",
        &["CertificateIssued", "Ingress default/shop uses it too"],
    )?;
    let words = format!(
        "-sS --noproxy * --cacert {} --connect-to ::{}: https://edge.test:9443/",
        pebble.root,
        host.address()
    );
    eventually("the Gateway's certificate", || {
        host.run("curl", words.as_str())?.succeeds()
    })
    .map(drop)
}

fn a_restored_cluster_orders_nothing_until_it_is_confirmed(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    let pebble = Pebble::start(&lan, &host, r#""certificateValidityPeriod": 86400"#)?;
    host.up(host.node_options()).succeeds()?;
    ask(&host, "default", "shop")?;
    let state = host.home().join("state").display().to_string();
    host.skiff(["backup", &state]).succeeds()?;
    host.skiff("down --purge --yes").succeeds()?;
    host.skiff(["restore", &state]).succeeds()?;
    host.up([host.node_options(), pebble.options.clone()].concat())
        .succeeds()?;

    // The other controllers have done their work, so that of certificates would have begun.
    host.kubectl("create namespace later").succeeds()?;
    eventually("the controllers", || {
        host.kubectl("-n later get serviceaccount default").succeeds()
    })?;
    same(pebble.process.text().contains("accounts in memory"), false)?;
    host.skiff("server confirm-restore --yes").succeeds()?;
    wait_event(&host, "default", "shop", &["CertificateIssued"])?;
    same(orders(pebble)?, 1)
}

fn a_new_leader_completes_a_pending_renewal(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let [founder, second, third, node] =
        &[lan.host(user)?, lan.host(user)?, lan.host(user)?, lan.host(user)?];
    let mut pebble = Pebble::start(&lan, node, r#""certificateValidityPeriod": 6"#)?;
    founder.serve(pebble.options.clone())?;
    let token = founder.skiff("token --server").succeeds()?;
    let joining = vec![
        format!("--join={}", founder.url()),
        format!("--token={}", token.trim()),
    ];
    for server in [second, third] {
        server.serve([pebble.options.clone(), joining.clone()].concat())?;
    }
    node.join(second, "")?;
    ask(second, "default", "shop")?;
    pebble.process.line(|line| line.contains("Issued certificate"))?;

    // The validation of the renewal hangs at the stopped node until the leader is dead.
    node.signal("agent", Signal::STOP)?;
    pebble
        .process
        .line(|line| line.contains("Attempting to validate"))?;
    let placed = pebble.process.text().matches("Added order").count();
    let first = secret(second, "shop")?;
    let members: Value = serde_json::from_str(&second.kubectl("get --raw /skiff/v1/members").succeeds()?)?;
    let leading = members["members"]
        .as_array()
        .into_iter()
        .flatten()
        .find(|member| member["leader"] == true);
    let address = leading
        .and_then(|member| member["address"].as_str())
        .context("a leader")?;
    let mut servers = [founder, second, third];
    servers.sort_by_key(|server| server.url().ends_with(address));
    let [survivor, _, leader] = servers;
    leader.end("server", Signal::KILL)?;
    node.signal("agent", Signal::CONT)?;

    pebble.process.line(|line| line.contains("Issued certificate"))?;
    let log = pebble.process.text();
    same(
        ["Added order", "accounts in memory"].map(|text| log.matches(text).count()),
        [placed, 1],
    )?;
    eventually("the renewed certificate", || {
        same(secret(survivor, "shop")? == first, false)
    })?;
    pebble.process.kill()?;
    a_late_renewal_is_a_finding_until_the_ingress_is_deleted(survivor)
}

fn a_late_renewal_is_a_finding_until_the_ingress_is_deleted(server: &Host) -> Result<()> {
    let health = || server.kubectl("get --raw /skiff/v1/members/health").succeeds();
    eventually("the finding", || {
        has(&health()?, &["AcmeRenewalLate", "Secret default/shop"])
    })?;
    server.kubectl("delete ingress shop").succeeds()?;
    eventually("the end of the finding", || {
        same(health()?.contains("AcmeRenewalLate"), false)
    })
}
