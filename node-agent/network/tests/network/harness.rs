//! Runs each test in a process of its own, with namespaces of its own, made before any thread starts.

use std::{
    env, fs,
    future::Future,
    path::Path,
    pin::Pin,
    process::{Command, ExitCode, Stdio},
    time::{Duration, Instant},
};

use nix::{
    mount::{MsFlags, mount},
    sched::{CloneFlags, unshare},
    unistd::{getgid, getuid},
};

/// Name of the test a child is to run.
const CHOSEN: &str = "SKIFF_NETWORK_TEST";

/// Starts the line with which a child tells the harness why it skipped its test.
const UNAVAILABLE: &str = "unavailable: ";

/// Marks the running test as skipped, in CI too, for a kernel feature that is missing.
pub fn unavailable(reason: impl std::fmt::Display) {
    println!("{UNAVAILABLE}{reason}");
}

/// A test's body.
pub type Body = fn() -> Pin<Box<dyn Future<Output = anyhow::Result<()>>>>;

/// A test's requirements besides namespaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// Nothing; it gets a user namespace of its own.
    Nothing,
    /// Root, without a user namespace of its own.
    Root,
    /// The program pasta, and a TUN device that it can open.
    Pasta,
    /// The program nft.
    Nft,
    /// Root and the program nft.
    RootAndNft,
}

impl Need {
    fn is_root(self) -> bool {
        matches!(self, Self::Root | Self::RootAndNft)
    }
}

/// A test and its needs.
pub struct Test {
    /// A sentence.
    pub name: &'static str,
    /// Its requirements of the machine.
    pub need: Need,
    /// Runs in a process and namespaces of its own.
    pub body: Body,
}

/// Runs all tests whose name contains an argument, or all.
pub fn run(tests: &[Test]) -> ExitCode {
    if let Ok(chosen) = env::var(CHOSEN) {
        return child(tests, &chosen);
    }
    let filters: Vec<String> = env::args()
        .skip(1)
        .filter(|word| !word.starts_with('-'))
        .collect();
    let selected = tests.iter().filter(|test| {
        filters.is_empty() || filters.iter().any(|filter| test.name.contains(filter.as_str()))
    });
    let mut failed = 0;
    let mut skipped = 0;
    let mut count = 0;
    for test in selected {
        count += 1;
        if let Some(reason) = unmet(test) {
            if skiff_test_skip::is_ci() {
                println!(
                    "test {} ... FAILED: cannot skip with CI=true: {reason}",
                    test.name
                );
                failed += 1;
            } else {
                skiff_test_skip::report(test.name, reason);
                skipped += 1;
            }
            continue;
        }
        let started = Instant::now();
        // Removed here: mounts a failed test leaves in it are gone with its process.
        let dir = tempfile::tempdir().unwrap();
        let outcome = Command::new(env::current_exe().unwrap())
            .env(CHOSEN, test.name)
            .env("TMPDIR", dir.path())
            .env("RUST_LIB_BACKTRACE", "0")
            .stdin(Stdio::null())
            .output()
            .unwrap();
        let passed = outcome.status.success();
        let said = String::from_utf8_lossy(&outcome.stdout);
        if passed && let Some(reason) = said.lines().find_map(|line| line.strip_prefix(UNAVAILABLE)) {
            skiff_test_skip::report(test.name, reason);
            skipped += 1;
            continue;
        }
        println!(
            "test {} ... {} ({:.1?})",
            test.name,
            if passed { "ok" } else { "FAILED" },
            started.elapsed()
        );
        if !passed || env::var_os("SHOW_OUTPUT").is_some() {
            failed += usize::from(!passed);
            print!(
                "{}{}",
                String::from_utf8_lossy(&outcome.stdout),
                String::from_utf8_lossy(&outcome.stderr)
            );
        }
    }
    println!("{count} tests, {failed} failed, {skipped} skipped");
    if failed == 0 {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

/// Why a test cannot run on this machine.
fn unmet(test: &Test) -> Option<&'static str> {
    match test.need {
        need if need.is_root() && !getuid().is_root() => return Some("needs root"),
        Need::Nft | Need::RootAndNft if Command::new("nft").arg("--version").output().is_err() => {
            return Some("needs nft (package nftables)");
        }
        Need::Pasta if Command::new("pasta").arg("--version").output().is_err() => {
            return Some("needs pasta (package passt)");
        }
        Need::Pasta
            if fs::File::options()
                .read(true)
                .write(true)
                .open("/dev/net/tun")
                .is_err() =>
        {
            return Some("needs a /dev/net/tun that it can open");
        }
        _ => {}
    }
    let allowed = fs::read_to_string("/proc/sys/user/max_user_namespaces").unwrap_or_default();
    if !test.need.is_root() && allowed.trim() == "0" {
        return Some("needs user namespaces (user.max_user_namespaces is 0)");
    }
    None
}

fn child(tests: &[Test], chosen: &str) -> ExitCode {
    let test = tests.iter().find(|test| test.name == chosen).expect("known test");
    isolate(test.need.is_root());
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .unwrap();
    let outcome = runtime.block_on(async {
        tokio::time::timeout(Duration::from_secs(60), (test.body)())
            .await
            .unwrap_or_else(|_| Err(anyhow::anyhow!("test takes too long")))
    });
    runtime.shutdown_timeout(Duration::from_secs(1));
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error:#}");
            ExitCode::FAILURE
        }
    }
}

/// Moves this process, single-threaded yet, into namespaces of its own.
fn isolate(as_root: bool) {
    let uid = getuid();
    let gid = getgid();
    let mut flags = CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWNS;
    if !as_root {
        flags |= CloneFlags::CLONE_NEWUSER;
    }
    unshare(flags).expect("namespaces for the test");
    if !as_root {
        fs::write("/proc/self/setgroups", "deny").unwrap();
        fs::write("/proc/self/uid_map", format!("0 {uid} 1")).unwrap();
        fs::write("/proc/self/gid_map", format!("0 {gid} 1")).unwrap();
    }
    mount(
        None::<&str>,
        Path::new("/"),
        None::<&str>,
        MsFlags::MS_REC | MsFlags::MS_PRIVATE,
        None::<&str>,
    )
    .expect("private mounts");
}
