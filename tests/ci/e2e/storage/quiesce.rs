//! Pods pause for snapshots and exports, and always run again.

use std::{
    fs,
    path::PathBuf,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail, ensure};
use kube::ResourceExt as _;
use rustix::process::Signal;
use serde_json::{Value, json};
use skiff_tests::{Background, Cluster, Namespace, Output, Role, User, deadline, eventually, run, shell_pod};

use super::cluster_backups::DESCEND;
use crate::{has, same};

skiff_tests::cases! {
    own: a_pod_is_still_for_a_snapshot_and_never_stays_paused;
    ordinary: the_post_hook_runs_whatever_ends_the_pause,
        a_cluster_backup_and_an_export_have_the_files_of_one_instant;
}

/// Appends to `first` and then to `last`. The large file between them keeps changing, so that a copy takes a
/// while.
const WRITER: &str = "busybox yes | head -c 2000000 >/a/large; while :; do echo >>/a/first; echo >>/a/large; echo >>/a/last; done";

/// The pod `db`, with the claims `a` and `b`.
struct Subject<'c> {
    ns: Namespace<'c>,
    data: PathBuf,
    journal: PathBuf,
}

fn data_of(ns: &Namespace<'_>, claim: &str) -> Result<PathBuf> {
    let volume = ns
        .kubectl(["get", "pvc", claim, "-o", "jsonpath={.spec.volumeName}"])
        .succeeds()?;
    Ok(ns
        .cluster()
        .data_dir()
        .join(format!("agent/volumes/{volume}/data")))
}

fn size(file: &PathBuf) -> u64 {
    fs::metadata(file).map_or(0, |file| file.len())
}

impl<'c> Subject<'c> {
    fn start(cluster: &'c Cluster, edit: impl FnOnce(&mut Value)) -> Result<Self> {
        let ns = cluster.namespace()?;
        let mut pod = shell_pod("db", &cluster.image("v1")?, "trap exit TERM; sleep 1000 & wait");
        let spec = &mut pod["spec"];
        let names = ["a", "b"];
        spec["volumes"] =
            json!(names.map(|name| json!({"name": name, "persistentVolumeClaim": {"claimName": name}})));
        spec["containers"][0]["volumeMounts"] =
            json!(names.map(|name| json!({"name": name, "mountPath": format!("/{name}")})));
        edit(spec);
        let [a, b] = names.map(|name| {
            json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name},
                "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}})
        });
        ns.apply(&[a, b, pod])?;
        let uid = ns.wait_ready("db")?.uid().context("no UID")?;
        let journal = cluster.run_dir().join(format!("agent/pods/{uid}/resume.json"));
        Ok(Self {
            data: data_of(&ns, "a")?,
            journal,
            ns,
        })
    }

    fn snapshot(&self, words: &str) -> Output {
        self.ns
            .cluster()
            .skiff(format!("volume snapshot {}/{words}", self.ns.name()).as_str())
    }

    fn expect_refusal(&self, name: &str, flags: &str, parts: &[&str]) -> Result<()> {
        let error = self
            .snapshot(&format!("a {name} {flags}"))
            .succeeds()
            .err()
            .context("it succeeded")?;
        has(&format!("{error:#}"), parts)?;
        self.delete(name)
    }

    fn delete(&self, claim: &str) -> Result<()> {
        self.ns
            .kubectl(["delete", "pvc", claim, "--ignore-not-found"])
            .succeeds()
            .map(drop)
    }

    fn signal(&self, roles: &[Role], signal: Signal) {
        let processes = self.ns.cluster().processes();
        for role in roles {
            processes
                .iter()
                .filter(|one| one.role == *role)
                .for_each(|one| one.signal(signal));
        }
    }

    fn expect_writes(&self) -> Result<()> {
        let file = self.data.join("last");
        let before = size(&file);
        eventually("writes", || same(size(&file) > before + 1, true))
    }

    fn expect_consistent(&self, snapshot: &str) -> Result<()> {
        let data = eventually(
            "the snapshot",
            || Ok(data_of(&self.ns, snapshot)?.canonicalize()?),
        )?;
        let first = size(&data.join("first"));
        let last = size(&data.join("last"));
        ensure!(
            last > 0 && (last..=last + 1).contains(&first),
            "{snapshot} has {first} and {last}"
        );
        Ok(())
    }

    /// Takes snapshots until the agent gets SIGSTOP in the middle of one, and returns its name.
    fn catch_pause(&self, prefix: &str, flags: &str) -> Result<String> {
        let agent = self
            .ns
            .cluster()
            .processes_with(Role::Agent)
            .pop()
            .context("no agent")?;
        let start = Instant::now();
        for name in (0..10).map(|attempt| format!("{prefix}-{attempt}")) {
            agent.signal(Signal::STOP);
            self.snapshot(&format!("a {name} --no-wait {flags}")).succeeds()?;
            let uid = self
                .ns
                .kubectl(["get", "pvc", &name, "-o", "jsonpath={.metadata.uid}"])
                .succeeds()?;
            let copy = self.data.join(format!("../../pvc-{uid}/data"));
            agent.signal(Signal::CONT);
            while size(&self.journal) == 0 && !copy.exists() && start.elapsed() < deadline() {
                thread::sleep(Duration::from_millis(1));
            }
            agent.signal(Signal::STOP);
            while size(&self.journal) > 0 {
                let before = size(&self.data.join("last"));
                thread::sleep(Duration::from_millis(100));
                if size(&self.data.join("last")) == before && size(&self.journal) > 0 {
                    return Ok(name);
                }
            }
        }
        bail!("no pause was caught")
    }
}

fn a_pod_is_still_for_a_snapshot_and_never_stays_paused(user: User) -> Result<()> {
    let cluster = Cluster::start(user)?;
    let db = Subject::start(&cluster, |spec| {
        spec["shareProcessNamespace"] = json!(true);
        spec["securityContext"] = json!({"runAsUser": 1000});
    })?;
    // This writer is the orphan of an exec, so it descends from no container's first process.
    let orphan = format!("({WRITER}) >/dev/null 2>&1 &");
    db.ns
        .kubectl(["exec", "db", "--", "sh", "-c", &orphan])
        .succeeds()?;
    db.expect_writes()?;

    // If the agent hangs, the limit ends the pause, and the copy is taken again. The other volume waits for
    // its turn.
    let name = db.catch_pause("hung", "--max-pause 1s")?;
    db.snapshot("b other --no-wait").succeeds()?;
    db.expect_writes()?;
    db.signal(&[Role::Agent], Signal::CONT);
    db.expect_consistent(&name)?;
    eventually("the other snapshot", || {
        Ok(data_of(&db.ns, "other")?.canonicalize()?)
    })?;

    // Here the agent is killed, and no monitor replaces it.
    let name = db.catch_pause("killed", "--max-pause 10m")?;
    db.signal(&[Role::Monitor], Signal::STOP);
    db.signal(&[Role::Agent], Signal::KILL);
    let resumed = db.expect_writes();
    db.signal(&[Role::Monitor], Signal::CONT);
    resumed?;
    db.expect_consistent(&name)?;

    // Without the watchdog, the next agent or `skiff down` resumes the pod.
    let name = db.catch_pause("both", "--max-pause 10m")?;
    db.signal(&[Role::Watchdog, Role::Agent], Signal::KILL);
    db.expect_consistent(&name)?;
    db.expect_writes()?;
    db.catch_pause("down", "--max-pause 10m")?;
    db.signal(&[Role::Watchdog, Role::Monitor, Role::Agent], Signal::KILL);
    cluster.down().succeeds()?;
    same(cluster.processes(), Vec::new())
}

fn the_post_hook_runs_whatever_ends_the_pause(user: User) -> Result<()> {
    let cluster = Cluster::start(user)?;
    let db = Subject::start(&cluster, |spec| {
        let probe = json!({"exec": {"command": ["sh", "-c", "[ ! -e /a/locked ]"]}, "periodSeconds": 1, "timeoutSeconds": 30, "failureThreshold": 1});
        spec["containers"][0]["livenessProbe"] = probe;
    })?;
    let annotate = |object: &str, hook: &str, script: &str| {
        let annotation = format!("skiff.dev/quiesce-{hook}={}", json!(["sh", "-c", script]));
        db.ns
            .kubectl(["annotate", "--overwrite", object, &annotation])
            .succeeds()
    };
    let is_locked = |wanted| eventually("the lock", || same(db.data.join("locked").exists(), wanted));
    let posts = || size(&db.data.join("posts"));
    db.ns
        .kubectl("annotate pvc a skiff.dev/quiesce=hook skiff.dev/max-pause=10m")
        .succeeds()?;
    db.expect_refusal("refused", "", &["the pod's annotation skiff.dev/quiesce-pre"])?;

    // The post hook fails the first time.
    let script = |text: &str| annotate("pod/db", "pre", &format!("touch /a/locked; {text}"));
    annotate(
        "pod/db",
        "post",
        "! mkdir /a/tried || exit 1; rm /a/locked; echo >>/a/posts",
    )?;
    script("exit 3")?;
    db.expect_refusal("failed", "", &["quiesce-pre exited with 3"])?;
    ensure!(posts() > 0, "no post hook after a failure");

    // A probe or an exec during this pause would see the lock.
    script("touch /a/slow; sleep 1.2")?;
    db.snapshot("a first --no-wait").succeeds()?;
    eventually("the pre hook", || same(db.data.join("slow").exists(), true))?;
    db.ns
        .kubectl(["exec", "db", "--", "sh", "-c", "[ ! -e /a/locked ]"])
        .succeeds()?;
    eventually("the snapshot", || {
        same(data_of(&db.ns, "first")?.join("locked").exists(), true)
    })?;

    script("sleep 1000")?;
    db.snapshot("a second --no-wait").succeeds()?;
    let ends: [&dyn Fn() -> Result<()>; 3] = [
        &|| {
            db.signal(&[Role::Agent], Signal::KILL);
            Ok(())
        },
        &|| cluster.restart_agents(),
        &|| db.ns.kubectl("delete pod db").succeeds().map(drop),
    ];
    for end in ends {
        is_locked(true)?;
        let before = posts();
        end()?;
        eventually("the post hook", || same(posts(), before + 1))?;
    }
    is_locked(false)
}

fn a_cluster_backup_and_an_export_have_the_files_of_one_instant(user: User) -> Result<()> {
    let cluster = Cluster::start(user)?;
    let db = Subject::start(&cluster, |_| {})?;
    let exec = |script: &str| db.ns.exec("db", None, &["sh", "-ec", script]);
    exec(&format!("({WRITER}) >/dev/null 2>&1 &"))?;
    db.expect_writes()?;
    let dir = db.data.parent().context("no parent")?;
    let name = dir.file_name().context("no name")?.display();
    let [state, archive] = ["state", "archive"].map(|name| cluster.home().join(name).display().to_string());
    let backup = format!("backup {state}");
    let export = format!("volume export {name} {archive}");
    let copies = || -> Result<usize> {
        let names = fs::read_dir(dir)?.flatten().map(|entry| entry.file_name());
        Ok(names
            .filter(|name| name.to_string_lossy().starts_with("export-"))
            .count())
    };
    let check = || {
        for (command, read) in [
            (&backup, format!("tar -xOf {state} volumes/{name}")),
            (&export, format!("cat {archive}")),
        ] {
            let output = cluster.skiff(command.as_str());
            same(output.stderr.as_str(), "")?;
            output.succeeds()?;
            let size = |file: &str| -> Result<u64> {
                let script = format!("{read} | tar -xO {file} | wc -c");
                Ok(run(user.command("sh")?.args(["-c", &script]))?
                    .succeeds()?
                    .trim()
                    .parse()?)
            };
            let [first, last] = [size("first")?, size("last")?];
            ensure!(
                last > 0 && (last..=last + 1).contains(&first),
                "{command} has {first} and {last}"
            );
        }
        same(copies()?, 0)
    };
    check()?;
    // No copy can hold this path, so the volume itself is read during the pause.
    exec(&format!("cd /a; {DESCEND}; descend 40 $(printf %0200d 0)"))?;
    check()?;
    skiff_sys::tree::remove(db.data.join("0".repeat(200)))?;

    // A command that is killed during the pause leaves neither the pods paused nor a copy.
    let annotate = |object: &str, annotation: &str| {
        db.ns
            .kubectl(["annotate", "--overwrite", object, annotation])
            .succeeds()
    };
    let hook = |key: &str, script: &str| {
        annotate(
            "pod/db",
            &format!("skiff.dev/quiesce-{key}={}", json!(["sh", "-c", script])),
        )
    };
    let is_locked = |wanted| eventually("the lock", || same(db.data.join("locked").exists(), wanted));
    annotate("pvc/a", "skiff.dev/max-pause=10m")?;
    annotate("pvc/a", "skiff.dev/quiesce=hook")?;
    hook("post", "rm -f /a/locked")?;
    hook("pre", "[ -e /a/hangs ] || exit 3; touch /a/locked; sleep 1000")?;
    eventually("the failing hook", || {
        has(
            &cluster.skiff(export.as_str()).fails(1)?,
            &["at one instant", "exited with 3"],
        )
    })?;
    // The tenant's hook does not keep the other volume from its backup.
    let output = cluster.skiff(backup.as_str());
    has(&output.stderr, &["/a may be inconsistent", "exited with 3"])?;
    has(&output.stdout, &["/a\n", "/b\n", "saved "])?;
    output.fails(1)?;
    exec("touch /a/hangs")?;
    let command = Background::start(&mut cluster.skiff_command(export.as_str())?)?;
    is_locked(true)?;
    same(copies()?, 1)?;
    command.kill()?;
    is_locked(false)?;
    eventually("the removal of the copy", || same(copies()?, 0))?;

    // The next agent removes the copy of one that is killed. Meanwhile nobody can pause the pod.
    let command = Background::start(&mut cluster.skiff_command(export.as_str())?)?;
    is_locked(true)?;
    db.signal(&[Role::Monitor], Signal::STOP);
    db.signal(&[Role::Agent], Signal::KILL);
    let ended = command.end();
    let refused = cluster.skiff(backup.as_str()).fails(1);
    db.signal(&[Role::Monitor], Signal::CONT);
    same(ended?.0, 1)?;
    has(&refused?, &["/a: a pod uses", "start the agent"])?;
    is_locked(false)?;
    eventually("the removal of the leftover", || same(copies()?, 0))
}
