//! `skiff upgrade`, from a machine that has only a kubeconfig.

use std::{
    fs::{self, File},
    os::unix::net::UnixDatagram,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context as _, Result, ensure};
use rustix::process::Signal;
use skiff_tests::{Background, Host, Lan, Role, User, eventually, run, skiff_binary};
use tempfile::TempDir;

use super::Releases;
use crate::{
    has,
    members::writers::Writers,
    nodes::restart::{
        Site,
        load::{Kind, Place, during},
        path,
    },
    same,
};

skiff_tests::cases! {
    ordinary: three_machines_are_upgraded_under_load_and_through_kills,
        two_servers_get_the_steps_for_an_earlier_release_and_are_then_upgraded_with_consent;
}

const DONE: &str = "Every server and node runs this binary.";
const OPERATIONS: &str = "/skiff/v1/admin/upgrade";

/// Two binaries that differ in their last byte. They lack the symbols, which are half of the bytes to send.
struct Builds {
    old: PathBuf,
    new: PathBuf,
    _dir: TempDir,
}

impl Builds {
    fn make() -> Result<Self> {
        let dir = TempDir::with_prefix_in("skiff-builds-", "/tmp")?;
        let script = r#"strip -o old "$0" && cp old new && echo >>new && chmod 755 . old new"#;
        run(Command::new("sh")
            .args(["-ec", script])
            .arg(skiff_binary())
            .current_dir(&dir))?
        .succeeds()?;
        Ok(Self {
            old: dir.path().join("old"),
            new: dir.path().join("new"),
            _dir: dir,
        })
    }
}

fn program_dir(host: &Host) -> PathBuf {
    host.home().with_file_name("")
}

fn has_program(host: &Host, binary: &Path) -> Result<()> {
    same(
        program_dir(host).join("skiff").metadata()?.len(),
        binary.metadata()?.len(),
    )
}

fn runs(host: &Host, role: Role, binary: &Path) -> Result<()> {
    for daemon in host.processes_with(role) {
        let running = fs::metadata(format!("/proc/{}/exe", daemon.pid))?;
        same(running.len(), binary.metadata()?.len())?;
    }
    Ok(())
}

/// Starts a machine's server and node under a monitor, after joining `first` if that is given.
fn up(host: &Host, first: Option<&Host>, options: &str) -> Result<()> {
    if let Some(first) = first {
        join(host, first, "")?;
        host.end("server", Signal::TERM)?;
    }
    host.up(format!("{} {options}", host.node_options().join(" ")))
        .succeeds()?;
    Ok(())
}

fn join(host: &Host, first: &Host, options: &str) -> Result<()> {
    let token = first.skiff("token --server").succeeds()?;
    host.serve(format!(
        "--join {} --token {} {options}",
        first.url(),
        token.trim()
    ))
}

/// Gives the laptop a kubeconfig, and returns the arguments that upgrade its cluster.
fn upgrade_words(laptop: &Host, first: &Host, binary: &Path) -> Result<String> {
    let kubeconfig = laptop.home().join("config");
    fs::write(
        &kubeconfig,
        first.skiff(["kubeconfig", "--server", &first.url()]).succeeds()?,
    )?;
    Ok(format!(
        "--kubeconfig {} upgrade {}",
        kubeconfig.display(),
        binary.display()
    ))
}

/// Checks that a binary needs both `cluster-admin` and the permission of the machine's owner.
fn a_binary_needs_both_permissions(first: &Host, closed: &Host) -> Result<()> {
    let write = |target: &str, options: &str| {
        let words = format!("create --raw {OPERATIONS}/{target}/write-0 -f - {options}");
        first.kubectl_with_input(words, "bytes").fails(1)
    };
    for target in ["servers/3", &format!("nodes/{}", closed.name())] {
        eventually("the refusal", || has(&write(target, "")?, &["--allow-upgrades"]))?;
    }
    first
        .kubectl("create clusterrole paths --verb * --non-resource-url *")
        .succeeds()?;
    first
        .kubectl("create clusterrolebinding paths --clusterrole paths --user almost")
        .succeeds()?;
    eventually("the refusal", || {
        has(&write("servers/1", "--as almost")?, &["cluster-admin"])
    })?;
    let relayed = first.kubectl_with_input("create --raw /skiff/v1/raft/upgrade/status -f -", "");
    has(&relayed.fails(1)?, &["only cluster members"])
}

/// Takes the lock that `skiff down` holds on another machine, and checks that no second server stops.
fn an_announced_stop_keeps_the_others_running(
    first: &Host,
    second: &Host,
    upgrade: &str,
    laptop: &Host,
) -> Result<()> {
    let record = File::open(second.run_dir().join("server.foreground.json"))?;
    record.lock_shared()?;
    has(&first.down().fails(1)?, &["this loses the quorum"])?;
    let refusal = laptop.skiff(format!("{upgrade} --timeout 0")).fails(1)?;
    // A child that another test is starting may share the descriptor for a moment.
    record.unlock()?;
    has(&refusal, &["member 2", "stopping"])
}

/// Makes the last server fail at its start, and checks that it goes back to the previous binary.
fn a_server_that_fails_goes_back(
    first: &Host,
    builds: &Builds,
    start: impl Fn() -> Result<Background>,
) -> Result<()> {
    let format = first.data_dir().join("store/FORMAT");
    let readable = fs::read(&format)?;
    fs::write(&format, "unreadable")?;
    let command = start()?;
    eventually("the previous binary", || {
        let log = fs::read_to_string(first.data_dir().join("logs/server.log"))?;
        has(&log, &["running the previous one"])
    })?;
    fs::write(&format, readable)?;
    let (code, text) = command.end()?;
    has(
        &text,
        &["the upgrade has stopped", "member 1", "its previous binary"],
    )?;
    same(code, 1)?;
    runs(first, Role::Server, &builds.old)
}

fn three_machines_are_upgraded_under_load_and_through_kills(user: User) -> Result<()> {
    let builds = Builds::make()?;
    let lan = Lan::new()?;
    let machines = [lan.host(user)?, lan.host(user)?, lan.host(user)?];
    let laptop = lan.host(user)?;
    for host in &machines {
        host.install(&builds.old)?;
        user.own(&program_dir(host))?;
    }
    // The second server has no node and no supervisor. The third machine accepts no binary.
    let [first, second, closed] = &machines;
    up(first, None, "--allow-upgrades")?;
    let config = second.home().join("config.yaml");
    fs::write(&config, "")?;
    join(
        second,
        first,
        &format!("--allow-upgrades --config {}", config.display()),
    )?;
    up(closed, Some(first), "")?;
    let notify = second.home().join("notify.sock");
    fs::remove_file(&notify)?;
    let _supervisor = UnixDatagram::bind(&notify)?;
    user.own(&notify)?;
    let upgrade = upgrade_words(&laptop, first, &builds.new)?;
    let start = || Background::start(&mut laptop.skiff_command(upgrade.as_str())?);

    a_binary_needs_both_permissions(first, closed)?;
    let plan = laptop.skiff(format!("{upgrade} --dry-run")).succeeds()?;
    let restarts = plan.split_once("Back up").context("a backup")?.1;
    let order = ["member 2", "member 3", "member 1", "node"].map(|part| restarts.find(part));
    ensure!(order[0].is_some() && order.is_sorted(), "{plan}");
    let backups = laptop.home().join(".local/state/skiff");
    ensure!(!backups.exists(), "the dry run has made a backup");
    an_announced_stop_keeps_the_others_running(first, second, &upgrade, &laptop)?;

    let ns = first.namespace()?;
    let here = Site::start(&ns, "here", first, first.name(), 30_001)?;
    let there = Site::start(&ns, "there", closed, closed.name(), 30_002)?;
    let outside = Place::in_netns(laptop.link().netns())?;
    let paths = [
        path("a pod on another node", Kind::Http, &here.place, there.pod),
        path("a NodePort", Kind::Http, &outside, (first.address(), 30_001)),
        path(
            "a NodePort across nodes",
            Kind::Http,
            &outside,
            (closed.address(), 30_001),
        ),
    ];
    let pods = || {
        ns.kubectl("get pods -o jsonpath={.items[*].status.containerStatuses[*].state}")
            .succeeds()
    };
    let pods_before = pods()?;
    let writers = Writers::start(&machines, &[0, 1, 2], "load")?;
    during(&paths, || {
        // Each run is killed at a later step than the one before.
        let kill_at = |text: &str| {
            let mut command = start()?;
            command.line(|line| line.contains(text))?;
            command.kill().map(drop)
        };
        kill_at("Install the new release on those machines")?;
        let mut command = start()?;
        command.line(|line| line.contains("Install the new release on those machines"))?;
        closed.install(&builds.new)?;
        command.line(|line| line.starts_with("saved"))?;
        command.kill()?;
        kill_at("sending to server")?;
        has_program(second, &builds.old)?;
        // A start would refuse this value, so the server must not end.
        fs::write(&config, "cluster-cidr: banana")?;
        second.install(&builds.new)?;
        let refusal = laptop.skiff(upgrade.as_str()).fails(1)?;
        has(&refusal, &["member 2", "would not start here", "banana"])?;
        fs::write(&config, "")?;
        second.install(&builds.old)?;
        kill_at("(member 2) runs")?;
        writers.more(5)?;
        // The owner's installation spares the test a second upload.
        first.install(&builds.new)?;
        a_server_that_fails_goes_back(first, &builds, start)?;
        kill_at("(member 1) runs")?;
        kill_at(&format!("node {} runs", first.name()))?;
        has(&laptop.skiff(upgrade.as_str()).succeeds()?, &[DONE])
    })?;
    writers.finish(&[0, 1, 2])?;
    same(pods()?, pods_before)?;

    let again = laptop.skiff(upgrade.as_str()).succeeds()?;
    ensure!(again.contains(DONE) && !again.contains("Plan"), "{again}");
    for host in &machines {
        has_program(host, &builds.new)?;
        runs(host, Role::Server, &builds.new)?;
        runs(host, Role::Agent, &builds.new)?;
        for entry in fs::read_dir(program_dir(host))? {
            let name = entry?.file_name();
            ensure!(!name.to_string_lossy().starts_with(".skiff"), "{name:?} is left");
        }
    }
    // The permission is the owner's, so a backup does not carry it to another machine.
    let backup = fs::read_dir(&backups)?.next().context("a backup")??.path();
    laptop.skiff(format!("restore {}", backup.display())).succeeds()?;
    let record = fs::read_to_string(laptop.data_dir().join("up.json"))?;
    ensure!(!record.contains("allow-upgrades"), "{record}");
    Ok(())
}

fn two_servers_get_the_steps_for_an_earlier_release_and_are_then_upgraded_with_consent(
    user: User,
) -> Result<()> {
    let releases = Releases::copy()?;
    let builds = Builds::make()?;
    let lan = Lan::new()?;
    let machines = [lan.host(user)?, lan.host(user)?];
    let laptop = lan.host(user)?;
    let [first, second] = &machines;
    for host in &machines {
        host.install(&releases.old)?;
        user.own(&program_dir(host))?;
    }
    up(first, None, "")?;
    up(second, Some(first), "")?;
    first.kubectl("create configmap kept").succeeds()?;
    let upgrade = upgrade_words(&laptop, first, &builds.new)?;
    let lacks_the_command = run(Command::new(&releases.old).args(["upgrade", "--help"]))?
        .succeeds()
        .is_err();
    for host in [second, first] {
        if lacks_the_command {
            let output = laptop.skiff(upgrade.as_str());
            has(&output.stdout, &["It runs 0.5.0 or earlier", host.name()])?;
            has(&output.fails(1)?, &["take the remaining steps"])?;
            ensure!(
                !laptop.home().join(".local/state/skiff").exists(),
                "a backup was begun"
            );
        }
        host.install(&builds.old)?;
        up(host, None, "--yes")?;
    }
    for host in &machines {
        host.skiff("down --yes").succeeds()?;
        up(host, None, "--allow-upgrades")?;
    }

    let refusal = laptop.skiff(upgrade.as_str());
    has(&refusal.stdout, &["the API is unavailable while one restarts"])?;
    has(&refusal.fails(1)?, &["--yes"])?;
    machines
        .iter()
        .try_for_each(|host| has_program(host, &builds.old))?;
    has(&laptop.skiff(format!("{upgrade} --yes")).succeeds()?, &[DONE])?;
    for host in &machines {
        runs(host, Role::Server, &builds.new)?;
        runs(host, Role::Agent, &builds.new)?;
        host.kubectl("get configmap kept").succeeds()?;
    }
    Ok(())
}
