//! The chart in `examples/postgres`, installed by Helm on two rootless nodes, loses no committed row.

use std::{collections::BTreeSet, path::Path};

use anyhow::{Context, Result, ensure};
use kube::ResourceExt;
use rustix::process::Signal;
use serde_json::{Value, json};
use skiff_tests::{Host, ImageArchive, Lan, Namespace, Role, UnmetNeed, User, eventually, need, pod, run};

use crate::{has, same};

skiff_tests::cases! {
    ordinary: committed_rows_survive_every_restart_and_reach_the_backup;
}

const CHART: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/postgres");
pub const IMAGE: &str = "localhost/postgres:v1";

pub fn image() -> Result<ImageArchive> {
    // Only `pg_ctlcluster` is in `PATH` where the package is installed, and only `postgres` where it is
    // unpacked.
    need("pg_ctlcluster")
        .or_else(|_| need("postgres"))
        .map_err(|_| UnmetNeed("the package postgresql is not installed".into()))?;
    ImageArchive::build(&Path::new(CHART).join("build-image.sh"), &[])
}

/// Runs `helm VERB db CHART OPTIONS` and waits for the release.
pub fn helm(server: &Host, ns: &Namespace<'_>, verb: &str, options: &[&str]) -> Result<()> {
    let mut command = server.link().netns().command("helm");
    command
        .args([
            verb,
            "db",
            CHART,
            "--wait",
            "--timeout=90s",
            "--namespace",
            ns.name(),
        ])
        .args(options)
        .env("KUBECONFIG", server.kubeconfig())
        .env("HOME", server.home());
    run(&mut command)?.succeeds().map(drop)
}

/// Returns a pod that inserts rows without end, and appends the id of each committed row to
/// `/backups/committed`.
fn writer() -> Value {
    let script = r#"while :; do psql -qtAc "INSERT INTO notes (body) VALUES ('row') RETURNING id" >/tmp/id && cat /tmp/id >>/backups/committed; sleep 0.1; done"#;
    pod(
        "writer",
        json!({
            "terminationGracePeriodSeconds": 0,
            "securityContext": {"fsGroup": 999},
            "containers": [{"name": "writer", "image": IMAGE, "command": ["sh", "-c", script],
                "env": [{"name": "PGHOST", "value": "db"}, {"name": "PGUSER", "value": "postgres"},
                    {"name": "PGDATABASE", "value": "app"}, {"name": "PGCONNECT_TIMEOUT", "value": "2"},
                    {"name": "PGPASSWORD", "valueFrom": {"secretKeyRef": {"name": "db", "key": "password"}}}],
                "volumeMounts": [{"name": "backups", "mountPath": "/backups"}]}],
            "volumes": [{"name": "backups", "persistentVolumeClaim": {"claimName": "db-backups"}}],
        }),
    )
}

fn in_writer(ns: &Namespace<'_>, script: &str) -> Result<String> {
    ns.exec("writer", None, &["sh", "-ec", script])
}

fn ids(ns: &Namespace<'_>, script: &str) -> Result<BTreeSet<u64>> {
    in_writer(ns, script)?
        .lines()
        .map(|id| id.parse().with_context(|| format!("id {id:?}")))
        .collect()
}

fn committed(ns: &Namespace<'_>) -> Result<BTreeSet<u64>> {
    ids(ns, "touch /backups/committed; cat /backups/committed")
}

fn ensure_stored(ns: &Namespace<'_>, database: &str, committed: &BTreeSet<u64>) -> Result<()> {
    let stored = ids(ns, &format!("psql -tAc 'SELECT id FROM notes' {database}"))?;
    let lost: Vec<_> = committed.difference(&stored).collect();
    ensure!(lost.is_empty(), "{database} lacks the committed rows {lost:?}");
    Ok(())
}

/// Waits until the writer commits again, and checks that the database has every row committed so far.
fn ensure_survived(ns: &Namespace<'_>, what: &str) -> Result<BTreeSet<u64>> {
    let before = eventually("the writer", || committed(ns)).context(what.to_owned())?;
    let all = eventually("new commits", || {
        let now = committed(ns)?;
        // One commit may have been in flight.
        ensure!(now.len() > before.len() + 1, "there are still {} rows", now.len());
        Ok(now)
    });
    let all = all.and_then(|all| ensure_stored(ns, "app", &all).map(|()| all));
    all.context(what.to_owned())
}

fn committed_rows_survive_every_restart_and_reach_the_backup(user: User) -> Result<()> {
    need("helm")?;
    let lan = Lan::new()?;
    let archive = image()?;
    let server = lan.host(user)?;
    let agent = lan.host(user)?;
    start(&server, &agent)?;
    archive.import(&server, IMAGE)?;
    archive.import(&agent, IMAGE)?;
    let ns = server.namespace()?;
    let outcome = exercise(&server, &agent, &ns);
    outcome.with_context(|| {
        let reports = [
            "get pods,pvc,jobs -o wide",
            "get events",
            "logs db-0 --tail=20",
            "logs writer --tail=5",
        ];
        let reports = reports.map(|words| ns.kubectl(words).to_string()).join("\n");
        format!("{reports}\n{}{}", server.last_words(), agent.last_words())
    })
}

pub fn start(server: &Host, agent: &Host) -> Result<()> {
    server.up(server.node_options()).succeeds()?;
    agent.join(server, "")?;
    server.wait_nodes_ready(&[server, agent])
}

fn exercise(server: &Host, agent: &Host, ns: &Namespace<'_>) -> Result<()> {
    let node = format!(r"--set=nodeSelector.kubernetes\.io/hostname={}", agent.name());
    helm(server, ns, "install", &[&node])?;
    has(
        &ns.kubectl("logs job/db-migrate").succeeds()?,
        &["applied 001-notes.sql", "applied 002-created-at.sql"],
    )?;
    ns.apply(&[writer()])?;
    ensure_survived(ns, "after the installation")?;

    ns.kubectl("delete pod db-0").succeeds()?;
    ensure_survived(ns, "after deleting the pod")?;

    // The monitor of `skiff up` restarts what it runs.
    let daemons = [Role::Server, Role::Agent]
        .map(|role| server.processes_with(role))
        .concat();
    same(daemons.len(), 2)?;
    daemons.iter().for_each(|process| process.kill());
    agent.end("agent", Signal::KILL)?;
    eventually("the server", || server.kubectl("get --raw /readyz").succeeds())?;
    agent.join(server, "")?;
    ensure_survived(ns, "after killing the server and both agents")?;

    let containers = agent.processes_with(Role::Container);
    let postmaster = containers
        .iter()
        .find(|process| process.command.contains("listen_addresses"));
    postmaster.context("PostgreSQL's process")?.kill();
    ensure_survived(ns, "after killing PostgreSQL")?;

    agent.end("agent", Signal::TERM)?;
    for host in [agent, server] {
        host.down().succeeds()?;
        same(host.processes(), Vec::new())?;
    }
    start(server, agent)?;
    let rows = ensure_survived(ns, "after down and up")?;

    let old = ns.wait_ready("db-0")?.uid();
    helm(
        server,
        ns,
        "upgrade",
        &[
            &node,
            "--set=settings.max_connections=50",
            "--set=backup.schedule=@every 2s",
        ],
    )?;
    ensure!(
        ns.wait_ready("db-0")?.uid() != old,
        "the upgrade has not replaced the pod"
    );
    same(
        ns.kubectl("logs job/db-migrate").succeeds()?.contains("applied"),
        false,
    )?;
    ensure_survived(ns, "after the upgrade")?;
    same(in_writer(ns, "psql -tAc 'SHOW max_connections'")?.trim(), "50")?;

    eventually("a scheduled backup", || {
        let time = ns
            .kubectl("get cronjob db-backup -o jsonpath={.status.lastSuccessfulTime}")
            .succeeds()?;
        ensure!(!time.is_empty(), "none has succeeded");
        Ok(())
    })?;
    in_writer(
        ns,
        r#"createdb restored; pg_restore --exit-on-error -d restored "$(ls /backups/*.dump | tail -n 1)""#,
    )?;
    ensure_stored(ns, "restored", &rows)
}
