//! The flags that protect a cluster of `skiff up`, which an upgrade must keep in force.

use std::{fs, net::TcpStream};

use anyhow::{Context, Result, ensure};
use skiff_tests::{API_PORT, Host, Lan, User, eventually};

use super::{Releases, workload::Workload};
use crate::{development::laptop::listens_only_on_loopback, has};

skiff_tests::cases! {
    ordinary: protective_flags_stay_in_force_after_an_upgrade_and_a_restart,
        an_upgrade_closes_a_cluster_unless_another_machine_has_joined;
}

const AUDIT_POLICY: &str = r#"{"apiVersion": "audit.k8s.io/v1", "kind": "Policy",
    "rules": [{"level": "Metadata", "verbs": ["get"], "resources": [{"group": "", "resources": ["configmaps"]}]}]}"#;

fn protective_flags_stay_in_force_after_an_upgrade_and_a_restart(user: User) -> Result<()> {
    let releases = Releases::copy()?;
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    host.install(&releases.old)?;
    host.up([host.node_options(), protective_flags(&host)?].concat())
        .succeeds()?;
    let workload = Workload::start(&host, &[host.name()])?;
    check_protections(&host, "before-the-upgrade")?;

    host.install(&releases.new)?;
    host.skiff("up").succeeds()?;
    workload.check()?;
    check_protections(&host, "after-the-upgrade")?;

    host.down().succeeds()?;
    host.skiff("up").succeeds()?;
    check_protections(&host, "after-a-restart")
}

fn an_upgrade_closes_a_cluster_unless_another_machine_has_joined(user: User) -> Result<()> {
    let releases = Releases::copy()?;
    let lan = Lan::new()?;
    let [alone, server, worker] = [lan.host(user)?, lan.host(user)?, lan.host(user)?];
    for host in [&alone, &server, &worker] {
        host.install(&releases.old)?;
    }
    if alone.skiff("up --help").succeeds()?.contains("--lan") {
        skiff_test_skip::unavailable("`skiff up` of the older release is closed already");
        return Ok(());
    }
    alone.up(alone.node_options()).succeeds()?;
    server.up(server.node_options()).succeeds()?;
    worker.join(&server, "")?;
    server.wait_nodes_ready(&[&worker])?;
    let workload = Workload::start(&alone, &[alone.name()])?;
    let upgrade = |host: &Host, notice: &str| {
        host.install(&releases.new)?;
        let output = host.skiff("up");
        has(&output.stderr, &[notice])?;
        output.succeeds()
    };

    upgrade(&alone, "up --lan")?;
    workload.check()?;
    eventually("the ports to close", || listens_only_on_loopback(&alone, ""))?;
    let again = alone.skiff("up");
    ensure!(again.code == 0 && !again.stderr.contains("--lan"), "{again}");

    server.down().succeeds()?;
    upgrade(&server, "another machine has joined")?;
    let api = (server.address(), API_PORT);
    Ok(lan.switch().inside(|| TcpStream::connect(api)).map(drop)?)
}

/// Returns the flags of `skiff up`, and writes the file that they name.
fn protective_flags(host: &Host) -> Result<Vec<String>> {
    let home = host.home();
    let policy = home.join("audit-policy.json");
    fs::write(&policy, AUDIT_POLICY)?;
    host.user().own(&policy)?;
    Ok(vec![
        "--local-only".into(),
        format!("--audit-policy-file={}", policy.display()),
        format!("--audit-log-path={}/audit.log", home.display()),
    ])
}

/// Checks that the protections are in force. `step` names the ConfigMap that this asks for.
fn check_protections(host: &Host, step: &str) -> Result<()> {
    listens_only_on_loopback(host, "").with_context(|| format!("--local-only {step}"))?;
    host.kubectl(["get", "configmap", step, "--ignore-not-found"])
        .succeeds()?;
    eventually(&format!("an audit event {step}"), || {
        has(&fs::read_to_string(host.home().join("audit.log"))?, &[step])
    })
}
