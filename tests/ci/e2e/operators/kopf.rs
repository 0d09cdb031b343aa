//! A kopf operator with its own webhooks reconciles while the Raft leader is killed.

use std::{fs, process::Command};

use anyhow::{Context, Result};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use k8s_openapi::api::core::v1::ConfigMap;
use rustix::process::Signal;
use serde_json::{Value, json};
use skiff_tests::{Host, Lan, Namespace, Output, User, eventually, need, run};

use super::{KOPF, apply, explained, kopf_image};
use crate::{has, members::agents::members, same};

skiff_tests::cases! {
    ordinary: an_operator_with_webhooks_reconciles_while_the_leader_is_killed;
}

const NAMES: [&str; 5] = ["w0", "w1", "w2", "w3", "w4"];

fn an_operator_with_webhooks_reconciles_while_the_leader_is_killed(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let image = kopf_image(KOPF, &[])?;
    let servers = members(&lan, user)?;
    // The node's tunnel, which carries the webhook calls, ends at the server that will be killed.
    let [leader, survivor, _] = leader_first(&servers)?;
    let node = lan.host(user)?;
    node.join(leader, "")?;
    survivor.wait_nodes_ready(&[&node])?;
    image.import(&node, "localhost/kopf:v1")?;
    let ns = survivor.namespace()?;
    let outcome = install(&ns).and_then(|()| exercise(&servers, &ns));
    explained(&ns, outcome).with_context(|| node.last_words())
}

fn leader_first(servers: &[Host; 3]) -> Result<[&Host; 3]> {
    eventually("a leader", || {
        let list: Value =
            serde_json::from_str(&servers[0].kubectl("get --raw /skiff/v1/members").succeeds()?)?;
        let members = list["members"].as_array().context("members")?;
        same(
            members.iter().filter(|member| member["role"] == "voter").count(),
            3,
        )?;
        let leader = members.iter().find(|member| member["leader"] == true);
        let address = leader
            .and_then(|leader| leader["address"].as_str())
            .context("no leader")?;
        let mut sorted = servers.each_ref();
        sorted.sort_by_key(|server| !server.url().ends_with(address));
        Ok(sorted)
    })
}

/// Starts the operator with a self-signed RSA certificate.
fn install(ns: &Namespace<'_>) -> Result<()> {
    let home = ns.cluster().home();
    let request = format!(
        "req -x509 -newkey rsa:2048 -nodes -keyout tls.key -out tls.crt -subj /CN=operator -addext subjectAltName=DNS:operator.{}.svc",
        ns.name()
    );
    run(Command::new(need("openssl")?)
        .args(request.split(' '))
        .current_dir(&home))?
    .succeeds()?;
    fs::write(home.join("widgets.py"), include_str!("widgets.py"))?;
    ns.kubectl("create secret tls tls --cert=tls.crt --key=tls.key")
        .succeeds()?;
    ns.kubectl("create configmap code --from-file=widgets.py")
        .succeeds()?;
    let bundle = STANDARD.encode(fs::read(home.join("tls.crt"))?);
    apply(ns, &include_str!("widgets.yaml").replace("$CA_BUNDLE", &bundle))?;
    ns.wait_ready("operator").map(drop)
}

fn widget(name: &str, size: u32) -> Value {
    json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": name}, "spec": {"size": size}})
}

fn dry_run(server: &Host, ns: &Namespace<'_>, widget: &Value) -> Output {
    let words = format!(
        "-n {} create --dry-run=server -f - -o jsonpath={{.spec}}",
        ns.name()
    );
    server.kubectl_with_input(words, widget.to_string())
}

/// Checks that a server calls the mutating, the validating and the conversion webhook.
fn ensure_webhooks_run(server: &Host, ns: &Namespace<'_>) -> Result<()> {
    // The operator registers its webhooks after it has become ready, and the node may be changing servers.
    eventually("the webhooks", || {
        let old = json!({"apiVersion": "example.com/v1beta1", "kind": "Widget", "metadata": {"name": "old"}, "spec": {"count": 0}});
        let admitted = dry_run(server, ns, &old);
        has(&admitted.stderr, &["Warning: the widget is empty"])?;
        has(&admitted.succeeds()?, &[r#""count":0"#, r#""creator":""#])
    })?;
    has(
        &dry_run(server, ns, &widget("unlucky", 13)).fails(1)?,
        &[r#"admission webhook "check.widgets.example.com" denied the request: 13 is unlucky"#],
    )
}

fn wait_reconciled(ns: &Namespace<'_>, size: u32) -> Result<()> {
    for name in NAMES {
        ns.wait::<ConfigMap>(name, "to have the widget's size", |child| {
            child.and_then(|child| child.data.as_ref()?.get("size")) == Some(&size.to_string())
        })?;
    }
    eventually("the widgets' status", || {
        let sizes = ns
            .kubectl("get widgets -o jsonpath={.items[*].status.size}")
            .succeeds()?;
        same(sizes, NAMES.map(|_| size.to_string()).join(" "))
    })
}

fn exercise(servers: &[Host; 3], ns: &Namespace<'_>) -> Result<()> {
    let resize = |size| ns.apply(&NAMES.map(|name| widget(name, size)));
    for server in servers {
        ensure_webhooks_run(server, ns)?;
    }
    resize(1)?;
    wait_reconciled(ns, 1)?;

    // The operator is at work on these changes when the leader dies.
    let [leader, second, third] = leader_first(servers)?;
    resize(2)?;
    leader.end("server", Signal::KILL)?;
    if leader.data_dir() == ns.cluster().data_dir() {
        // Leadership has moved to the server that this test talks to.
        leader.serve("")?;
    }
    for server in [second, third] {
        ensure_webhooks_run(server, ns)?;
    }
    wait_reconciled(ns, 2)?;
    resize(3)?;
    wait_reconciled(ns, 3)?;

    let shrunk = resize(1).err().context("a widget has shrunk")?;
    has(&shrunk.to_string(), &["widgets cannot shrink"])?;
    let counts = ns.kubectl("get widgets.v1beta1.example.com -o jsonpath={.items[*].spec.count}");
    same(counts.succeeds()?.as_str(), "3 3 3 3 3")?;

    // The operator's finalizer runs, and the new leader collects the children.
    ns.kubectl("delete widgets --all --timeout=60s").succeeds()?;
    let log = ns.kubectl("logs operator").succeeds()?;
    for name in NAMES {
        has(&log, &[&format!("finalized {name}")])?;
        ns.wait_gone::<ConfigMap>(name)?;
    }
    Ok(())
}
