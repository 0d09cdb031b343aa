//! Breaks a cluster in one way after another, and repairs it only with the commands that its errors print.

use std::{fs, path::PathBuf};

use anyhow::{Context as _, Result, ensure};
use skiff_tests::{Background, Host, Lan, User};

use crate::has;

skiff_tests::cases! {
    ordinary: one_node_is_repaired_as_advised,
        one_server_with_a_worker_is_repaired_as_advised,
        three_servers_are_repaired_as_advised;
}

/// A state in which a command fails.
struct Row {
    name: &'static str,
    /// Brings the state about, from that which the previous row has left.
    prepare: fn(&Host) -> Result<()>,
    /// The command that fails at first, and must succeed in the end.
    command: &'static str,
    /// For each time that the command fails, how many of the advised commands to run. Further ones are
    /// alternatives.
    steps: &'static [usize],
}

const ONE_NODE: &[Row] = &[
    Row {
        name: "closed to the network",
        prepare: |_| Ok(()),
        command: "token",
        steps: &[2],
    },
    Row {
        name: "running with other settings",
        prepare: |_| Ok(()),
        command: "up --max-pods 9",
        steps: &[1],
    },
    Row {
        name: "the end of the log is corrupt",
        prepare: |host| stop(host).and_then(|()| corrupt_log(host, 1)),
        command: "up",
        steps: &[1],
    },
    Row {
        name: "the store is gone",
        prepare: |host| stop(host).and_then(|()| Ok(fs::rename(store(host, 1), host.home().join("store"))?)),
        command: "up",
        steps: &[2],
    },
    Row {
        name: "a restore finds a cluster",
        prepare: stop,
        command: "restore BACKUP",
        steps: &[1],
    },
    Row {
        name: "a reset was interrupted",
        prepare: |host| {
            let mark = host.data_dir().join("server.resetting");
            fs::create_dir(&mark)?;
            host.user().own(&mark)
        },
        command: "status",
        steps: &[1, 2],
    },
    Row {
        name: "a restore has failed",
        prepare: |host| stop(host).and_then(|()| fail_restore(host)),
        command: "up",
        steps: &[1],
    },
];

const SERVER_AND_WORKER: &[Row] = &[
    Row {
        name: "the end of the log is corrupt",
        prepare: |host| stop(host).and_then(|()| corrupt_log(host, 1)),
        command: "up",
        steps: &[1],
    },
    Row {
        name: "a restore finds a cluster",
        prepare: stop,
        command: "restore BACKUP",
        steps: &[1],
    },
    Row {
        name: "the worker is asked",
        prepare: |_| Ok(()),
        command: "--data-dir DATA/nodes/node-2 --run-dir RUN/n2 status",
        steps: &[1],
    },
];

const THREE_SERVERS: &[Row] = &[
    Row {
        name: "the first store is corrupt",
        prepare: |host| stop(host).and_then(|()| corrupt_log(host, 1)),
        command: "up",
        steps: &[1],
    },
    Row {
        name: "two stores are corrupt",
        prepare: |host| {
            stop(host)?;
            corrupt_checkpoint(host, 1)?;
            corrupt_checkpoint(host, 3)
        },
        command: "up",
        // Each of the two is reset, and then the quorum is missing.
        steps: &[1, 1, 2],
    },
    Row {
        name: "a restore finds the running cluster",
        prepare: |_| Ok(()),
        command: "restore BACKUP",
        steps: &[4],
    },
    Row {
        name: "stopped",
        prepare: |_| Ok(()),
        command: "node heal",
        steps: &[1],
    },
];

fn one_node_is_repaired_as_advised(user: User) -> Result<()> {
    check(user, "--local-only", ONE_NODE)
}

fn one_server_with_a_worker_is_repaired_as_advised(user: User) -> Result<()> {
    check(user, "--nodes 2", SERVER_AND_WORKER)
}

fn three_servers_are_repaired_as_advised(user: User) -> Result<()> {
    check(user, "--servers 3", THREE_SERVERS)
}

/// Starts a cluster with these flags, and takes it through the rows. No repair may lose its Secret, nor,
/// unless it restores the backup, an object that is newer than that.
fn check(user: User, flags: &str, rows: &[Row]) -> Result<()> {
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    host.up(flags).succeeds()?;
    host.kubectl("create secret generic old --from-literal a=b")
        .succeeds()?;
    host.skiff(fill(&host, "backup BACKUP")).succeeds()?;
    host.kubectl("create configmap new").succeeds()?;
    // The damage to the end of the log hits this write, if no later one follows.
    host.kubectl("create configmap last").succeeds()?;
    let mut is_restored = false;
    for row in rows {
        let commands = follow(&host, row).context(row.name)?;
        is_restored |= commands.iter().any(|command| command.contains("restore "));
        if !is_restored {
            host.kubectl("get configmap new").succeeds().context(row.name)?;
        }
    }
    has(
        &host.kubectl("get secret old -o jsonpath={.data.a}").succeeds()?,
        &["Yg=="],
    )?;
    let members = host.skiff("server list").succeeds()?;
    let servers = if flags.contains("--servers 3") { 3 } else { 1 };
    ensure!(members.matches("voter").count() == servers, "{members}");
    Ok(())
}

/// Runs the row's command, and what its errors advise. Returns all commands that have succeeded.
fn follow(host: &Host, row: &Row) -> Result<Vec<String>> {
    (row.prepare)(host)?;
    let mut commands = Vec::new();
    for count in row.steps {
        let error = host.skiff(fill(host, row.command)).fails(1)?;
        let quoted = error.split('`').skip(1).step_by(2);
        let advised: Vec<_> = quoted.filter_map(|text| text.strip_prefix("skiff ")).collect();
        let chosen = advised.get(..*count);
        for words in chosen.with_context(|| format!("{count} commands were expected in\n{error}"))? {
            run_advised(host, &fill(host, words))
                .with_context(|| format!("follow the advice of\n{error}"))?;
            commands.push((*words).to_owned());
        }
    }
    host.skiff(fill(host, row.command)).succeeds()?;
    commands.push(row.command.to_owned());
    Ok(commands)
}

/// Runs an advised command, and confirms it if it asks.
fn run_advised(host: &Host, words: &str) -> Result<()> {
    let output = host.skiff(words);
    if output.code == 0 || !output.stderr.contains("--yes") {
        return output.succeeds().map(drop);
    }
    let confirmed = format!("{words} --yes");
    if !words.ends_with("--recover") || host.data_dir().join("nodes").exists() {
        return host.skiff(confirmed).succeeds().map(drop);
    }
    // The recovered server of a single node goes on to serve in the foreground.
    let mut server = Background::start(&mut host.skiff_command(confirmed)?)?;
    server.line(|line| line.contains("serving"))?;
    server.interrupt();
    server.end().map(drop)
}

/// Replaces the placeholders of a command.
fn fill(host: &Host, words: &str) -> String {
    let paths = [
        ("BACKUP", host.home().join("backup")),
        ("DATA", host.data_dir()),
        ("RUN", host.run_dir()),
    ];
    let filled = words.split(' ').map(|word| {
        let found = paths
            .iter()
            .find_map(|(name, path)| Some((path, word.strip_prefix(name)?)));
        found.map_or(word.to_owned(), |(path, rest)| {
            format!("{}{rest}", path.display())
        })
    });
    Vec::from_iter(filled).join(" ")
}

fn stop(host: &Host) -> Result<()> {
    host.down().succeeds().map(drop)
}

fn store(host: &Host, node: u8) -> PathBuf {
    match node {
        1 => host.data_dir().join("store"),
        _ => host.data_dir().join(format!("nodes/node-{node}/store")),
    }
}

/// Flips a bit in the last record of a node's log.
fn corrupt_log(host: &Host, node: u8) -> Result<()> {
    let files = fs::read_dir(store(host, node).join("log"))?.flatten();
    let segments = files
        .map(|file| file.path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "raftlog"));
    let newest = segments.max().context("no log")?;
    let mut data = fs::read(&newest)?;
    *data
        .iter_mut()
        .rfind(|byte| **byte != 0)
        .context("an empty log")? ^= 0x10;
    Ok(fs::write(newest, data)?)
}

fn corrupt_checkpoint(host: &Host, node: u8) -> Result<()> {
    let file = store(host, node).join("checkpoint");
    fs::write(&file, "no checkpoint")?;
    host.user().own(&file)
}

/// Makes a restore fail at its last write, and removes the cause.
fn fail_restore(host: &Host) -> Result<()> {
    host.skiff("server reset --yes").succeeds()?;
    let store = store(host, 1);
    let obstacle = store.join("checkpoint.tmp");
    fs::create_dir_all(&obstacle)?;
    fs::write(store.join("LOCK"), "")?;
    host.user().own(&store)?;
    host.user().own(&store.join("LOCK"))?;
    has(
        &host.skiff(fill(host, "restore BACKUP")).fails(1)?,
        &["checkpoint"],
    )?;
    Ok(fs::remove_dir(obstacle)?)
}
