//! A node's credentials belong to one machine.

use std::{
    fs,
    time::{Duration, SystemTime},
};

use anyhow::{Context as _, Result, ensure};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use rcgen::{CertificateParams, DnType, Issuer, KeyPair};
use rustix::process::Signal;
use serde_json::json;
use skiff_tests::{Host, Lan, Output, Role, User, eventually, node_is_ready, shell_pod};

use crate::{has, same};

skiff_tests::cases! {
    ordinary:
        a_displaced_machine_stops_its_pods_keeps_its_volume_and_returns_under_another_name,
        a_join_closes_the_old_keys_watches_on_every_server_before_it_registers,
        a_deleted_node_comes_back_until_it_is_revoked,
        an_expired_certificate_only_renews_itself_until_it_is_revoked_or_replaced,
        a_node_beside_a_server_does_not_take_the_name_of_another_machine,
        a_successor_keeps_its_name_when_an_older_backup_is_restored;
}

const NAME: &str = "store";
const DISPLACED: &str = "another machine has taken the node name store";

/// Returns the command line of an agent that joins with a token.
fn joining(host: &Host, server: &Host, name: &str) -> Result<String> {
    Ok(format!(
        "agent --join {} --token {} --node-name {name} --insecure-registry {}",
        server.url(),
        server.skiff("token").succeeds()?.trim(),
        host.registry()?.address()
    ))
}

/// Waits until the Node is ready at the address of `host`.
fn wait_held_by(server: &Host, name: &str, host: &Host) -> Result<()> {
    let address = json!(host.address());
    let held = server.wait_node(name, "to be ready on its machine", |node| {
        node_is_ready(node) && json!(node.status)["addresses"][0]["address"] == address
    });
    held.map(drop).with_context(|| host.last_words())
}

fn join(host: &Host, server: &Host, name: &str) -> Result<()> {
    host.start(joining(host, server, name)?)?;
    wait_held_by(server, name, host)
}

/// Returns kubectl's arguments for a request to `server` with the credentials of the node on `host`.
fn as_node(host: &Host, server: &Host, words: &str) -> String {
    let kubeconfig = host.data_dir().join("node.kubeconfig");
    format!(
        "--kubeconfig {} --server {} {words}",
        kubeconfig.display(),
        server.url()
    )
}

fn list_nodes(host: &Host, server: &Host) -> Output {
    host.kubectl(as_node(host, server, "get --raw /api/v1/nodes"))
}

fn key(server: &Host) -> Result<String> {
    let path = r"jsonpath={.metadata.annotations.skiff\.dev/key}";
    server.kubectl(["get", "node", NAME, "-o", path]).succeeds()
}

fn a_displaced_machine_stops_its_pods_keeps_its_volume_and_returns_under_another_name(
    user: User,
) -> Result<()> {
    let lan = Lan::new()?;
    let server = lan.host(user)?;
    let old = lan.host(user)?;
    let new = lan.host(user)?;
    server.serve("")?;
    join(&old, &server, NAME)?;
    let ns = server.namespace()?;
    let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data"},
        "spec": {"accessModes": ["ReadWriteOncePod"], "resources": {"requests": {"storage": "1Mi"}}}});
    let script = "trap 'echo stopped >>/data/file; exit' TERM; echo started >>/data/file; while :; do sleep 1 & wait; done";
    let mut pod = shell_pod("db", &server.image("v1")?, script);
    pod["spec"]["restartPolicy"] = json!("Always");
    pod["spec"]["terminationGracePeriodSeconds"] = json!(30);
    pod["spec"]["volumes"] = json!([{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]);
    pod["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "data", "mountPath": "/data"}]);
    ns.apply(&[claim, pod])?;
    ns.wait_ready("db")?;
    let volume = ns
        .kubectl("get pvc data -o jsonpath={.spec.volumeName}")
        .succeeds()?;
    let file = old.data_dir().join(format!("agent/volumes/{volume}/data/file"));
    let written = |text: &str| same(fs::read_to_string(&file)?.as_str(), text);
    eventually("the pod's first write", || written("started\n"))?;

    old.link().part_from(server.link())?;
    server.kubectl(["delete", "node", NAME]).succeeds()?;
    join(&new, &server, NAME)?;
    let successor = key(&server)?;
    old.link().rejoin()?;
    eventually("the old machine's agent to leave", || {
        has(&old.last_words(), &[DISPLACED, "volumes are kept"])?;
        ensure!(old.processes().is_empty(), "{:?}", old.processes());
        Ok(())
    })?;
    old.end("agent", Signal::TERM)?;
    written("started\nstopped\n")?;
    has(&old.skiff("status").fails(1)?, &[DISPLACED, "--node-name"])?;
    has(&list_nodes(&old, &server).fails(1)?, &[DISPLACED])?;
    same(key(&server)?, successor)?;

    // The name stays lost when it has no Node, whether or not the machine remembers that.
    new.end("agent", Signal::TERM)?;
    server.kubectl(["delete", "node", NAME]).succeeds()?;
    fs::remove_file(old.data_dir().join("agent/displaced.json"))?;
    let again = joining(&old, &server, NAME)?;
    has(
        &old.skiff(again.as_str()).fails(1)?,
        &["failed to rejoin", DISPLACED],
    )?;
    // The next start idles instead of exiting.
    fs::remove_file(old.home().join("agent.log"))?;
    old.start(again.as_str())?;
    eventually("the idle agent", || {
        has(
            &fs::read_to_string(old.home().join("agent.log"))?,
            &["ERROR", DISPLACED],
        )
    })?;
    same(old.processes_with(Role::Agent).len(), 1)?;
    same(old.processes().len(), 1)?;
    server.kubectl(["get", "node", NAME]).fails(1)?;
    old.end("agent", Signal::TERM)?;

    join(&old, &server, "spare")?;
    old.skiff("status").succeeds()?;
    written("started\nstopped\n")?;
    // The deletion is forced, because no node is left to remove the pod.
    ns.kubectl("delete pod db --force --ignore-not-found")
        .succeeds()
        .map(drop)
}

fn a_join_closes_the_old_keys_watches_on_every_server_before_it_registers(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let first = lan.host(user)?;
    let second = lan.host(user)?;
    let old = lan.host(user)?;
    let new = lan.host(user)?;
    first.serve("")?;
    let token = first.skiff("token --server").succeeds()?;
    second.serve(["--join", &first.url(), "--token", token.trim()])?;
    join(&old, &first, NAME)?;
    old.end("agent", Signal::TERM)?;
    let mut watches = Vec::new();
    for server in [&first, &second] {
        let mut watch =
            old.kubectl_in_background(as_node(&old, server, "get --raw /api/v1/nodes?watch=true"))?;
        watch.line(|line| line.contains("ADDED"))?;
        watches.push(watch);
    }
    first.kubectl(["delete", "node", NAME]).succeeds()?;
    for watch in &mut watches {
        watch.line(|line| line.contains("DELETED"))?;
    }
    // The flag is checked after the join, so this machine never creates its Node.
    let halfway = joining(&new, &first, NAME)? + " --cluster-cidr 10.1.0.0/16";
    has(&new.skiff(halfway).fails(1)?, &["the server has --cluster-cidr"])?;
    for (watch, server) in watches.into_iter().zip([&first, &second]) {
        watch.end()?;
        has(&list_nodes(&old, server).fails(1)?, &[DISPLACED])?;
        list_nodes(&new, server).succeeds()?;
    }
    Ok(())
}

fn a_deleted_node_comes_back_until_it_is_revoked(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let server = lan.host(user)?;
    let node = lan.host(user)?;
    server.serve("")?;
    join(&node, &server, NAME)?;
    let first = key(&server)?;
    let delete = || {
        node.end("agent", Signal::TERM)?;
        server.kubectl(["delete", "node", NAME]).succeeds()
    };
    delete()?;
    node.start(["agent", "--join", &server.url()])?;
    wait_held_by(&server, NAME, &node)?;
    same(&key(&server)?, &first)?;

    delete()?;
    has(
        &server.skiff("server revoke-node unknown").fails(1)?,
        &["not found"],
    )?;
    server.skiff(["server", "revoke-node", NAME]).succeeds()?;
    has(
        &list_nodes(&node, &server).fails(1)?,
        &["the certificate is refused"],
    )?;
    node.start(joining(&node, &server, NAME)?)?;
    eventually("the refusals", || {
        has(&node.last_words(), &["failed to register the node"])
    })?;
    has(
        &fs::read_to_string(node.home().join("agent.log"))?,
        &["key was revoked"],
    )?;
    // Without a successor, the node is not displaced.
    node.skiff("status").succeeds()?;
    node.end("agent", Signal::TERM)?;

    fs::remove_file(node.data_dir().join("node.kubeconfig"))?;
    join(&node, &server, NAME)?;
    ensure!(key(&server)? != first, "the revoked key is back");

    // The former name of a renamed machine does not revoke it.
    delete()?;
    join(&node, &server, "renamed")?;
    has(
        &server.skiff(["server", "revoke-node", NAME]).fails(1)?,
        &["is now node renamed"],
    )?;
    list_nodes(&node, &server).succeeds().map(drop)
}

fn a_node_beside_a_server_does_not_take_the_name_of_another_machine(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let server = lan.host(user)?;
    let worker = lan.host(user)?;
    server.serve("")?;
    let local = format!("agent --local-server --node-name {NAME}");
    server.start(local.as_str())?;
    wait_held_by(&server, NAME, &server)?;
    server.end("agent", Signal::TERM)?;
    server.kubectl(["delete", "node", NAME]).succeeds()?;
    join(&worker, &server, NAME)?;
    let successor = key(&server)?;
    has(&server.skiff(local.as_str()).fails(1)?, &[DISPLACED])?;

    // A new key gets the name once it is free.
    fs::remove_file(server.data_dir().join("node.kubeconfig"))?;
    server.start(local.as_str())?;
    eventually("the new key", || {
        has(
            &list_nodes(&server, &server).fails(1)?,
            &["registered for another key"],
        )
    })?;
    // A worker that is off keeps its name.
    worker.end("agent", Signal::TERM)?;
    let unknown = r#"{"status":{"conditions":[{"type":"Ready","status":"Unknown"}]}}"#;
    server
        .kubectl(["patch", "node", NAME, "--subresource=status", "-p", unknown])
        .succeeds()?;
    has(
        &list_nodes(&server, &server).fails(1)?,
        &["kubectl delete node store"],
    )?;
    same(key(&server)?, successor)?;
    server.kubectl(["delete", "node", NAME]).succeeds()?;
    wait_held_by(&server, NAME, &server)?;
    has(&list_nodes(&worker, &server).fails(1)?, &[DISPLACED])
}

fn a_successor_keeps_its_name_when_an_older_backup_is_restored(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let server = lan.host(user)?;
    let old = lan.host(user)?;
    let new = lan.host(user)?;
    server.serve("")?;
    join(&old, &server, NAME)?;
    let backup = server.home().join("backup").display().to_string();
    server.skiff(["backup", &backup]).succeeds()?;
    old.end("agent", Signal::TERM)?;
    server.kubectl(["delete", "node", NAME]).succeeds()?;
    join(&new, &server, NAME)?;
    let successor = key(&server)?;
    new.end("agent", Signal::TERM)?;

    server.end("server", Signal::TERM)?;
    skiff_sys::tree::remove(server.data_dir().join("store"))?;
    server.skiff(["restore", &backup]).succeeds()?;
    server.serve("")?;
    ensure!(key(&server)? != successor, "the backup has the successor");
    list_nodes(&old, &server).succeeds()?;
    join(&new, &server, NAME)?;
    same(key(&server)?, successor)?;
    has(&list_nodes(&old, &server).fails(1)?, &[DISPLACED])
}

/// Stops the agent, and gives it a certificate for its key that expired ten days ago.
fn switch_off_for_months(host: &Host, server: &Host) -> Result<()> {
    const DAY: Duration = Duration::from_secs(24 * 3600);
    host.end("agent", Signal::TERM)?;
    let path = host.data_dir().join("node.kubeconfig");
    let text = fs::read_to_string(&path)?;
    let field = |name: &str| {
        let mut words = text.split_whitespace().skip_while(|word| *word != name);
        words
            .nth(1)
            .map(str::to_owned)
            .context("a field of the kubeconfig")
    };
    let key = String::from_utf8(BASE64_STANDARD.decode(field("client-key-data:")?)?)?;
    let pki = |file: &str| fs::read_to_string(server.data_dir().join("pki").join(file));
    let issuer = Issuer::from_ca_cert_pem(&pki("ca.crt")?, KeyPair::from_pem(&pki("ca.key")?)?)?;
    let mut params = CertificateParams::default();
    let now = SystemTime::now();
    let subject = &mut params.distinguished_name;
    subject.push(DnType::CommonName, format!("system:node:{NAME}"));
    subject.push(DnType::OrganizationName, "system:nodes");
    params.use_authority_key_identifier_extension = true;
    params.not_before = (now - DAY * 101).into();
    params.not_after = (now - DAY * 10).into();
    let expired = params.signed_by(&KeyPair::from_pem(&key)?, &issuer)?.pem();
    let aged = text.replace(
        &field("client-certificate-data:")?,
        &BASE64_STANDARD.encode(expired),
    );
    Ok(fs::write(path, aged)?)
}

fn an_expired_certificate_only_renews_itself_until_it_is_revoked_or_replaced(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let server = lan.host(user)?;
    let old = lan.host(user)?;
    let new = lan.host(user)?;
    server.serve("")?;
    join(&old, &server, NAME)?;
    switch_off_for_months(&old, &server)?;
    for path in ["/api", "/api/v1/nodes", "/skiff/v1/members", "/skiff/v1/renew"] {
        let words = as_node(&old, &server, &format!("get --raw {path}"));
        has(&old.kubectl(words).fails(1)?, &["the certificate has expired"])?;
    }
    old.kubectl(as_node(&old, &server, "get --raw /readyz"))
        .succeeds()?;
    old.start("agent")?;
    eventually("the renewal", || list_nodes(&old, &server).succeeds())?;

    switch_off_for_months(&old, &server)?;
    server.skiff(["server", "revoke-node", NAME]).succeeds()?;
    old.start("agent")?;
    let logs = |parts: &[&str]| has(&fs::read_to_string(old.home().join("agent.log"))?, parts);
    eventually("the refusal", || {
        logs(&["failed to renew", "its key was revoked"])
    })?;

    server.kubectl(["delete", "node", NAME]).succeeds()?;
    join(&new, &server, NAME)?;
    eventually("the old machine to leave", || logs(&["volumes are kept"]))?;
    old.end("agent", Signal::TERM)
}
