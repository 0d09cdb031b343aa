//! An ordinary user for tests that root runs. The runtime's kernel tests, which are below this package,
//! include this module too, so it uses only the standard library, `nix` and `anyhow`.

use std::{fs, path::Path, process::Command, sync::OnceLock};

use anyhow::{Context, Result, ensure};

/// The user that is created when root runs the tests on a machine without an ordinary user, and removed at
/// the end.
const TEST_USER: &str = "skiff-test";

/// Returns the first user with a home directory and a subordinate ID range, or a new one.
pub fn name() -> Option<String> {
    static NAME: OnceLock<Option<String>> = OnceLock::new();
    let name = NAME.get_or_init(|| {
        let ranges = fs::read_to_string("/etc/subuid").unwrap_or_default();
        let names = ranges.lines().filter_map(|line| line.split(':').next());
        // Other tests create and remove users with this prefix meanwhile.
        let known = names.filter(|name| !name.starts_with("skiff")).find(|name| {
            nix::unistd::User::from_name(name).is_ok_and(|user| user.is_some_and(|user| !user.uid.is_root()))
        });
        known.map(str::to_owned).or_else(|| make_user().ok())
    });
    name.clone()
}

/// Every process that needs the user holds a shared lock on this file; removing the user waits for the last
/// of them.
const LOCK: &str = "/run/lock/skiff-test-user";

/// Test binaries run beside each other, and the one that creates the user holds this lock meanwhile.
const CREATION_LOCK: &str = "/run/lock/skiff-test-user-creation";

/// Creates the user, or reuses the one that a killed test run left.
fn make_user() -> Result<String> {
    static HELD: OnceLock<fs::File> = OnceLock::new();
    let lock = fs::File::create(LOCK).with_context(|| format!("make {LOCK}"))?;
    lock.lock_shared()?;
    let creation = fs::File::create(CREATION_LOCK).with_context(|| format!("make {CREATION_LOCK}"))?;
    creation.lock()?;
    add_user()?;
    creation.unlock()?;
    let _ = HELD.set(lock);
    // This process outlives every test, so a detached one removes the user once the lock is free.
    Command::new("setsid")
        .args(["flock", LOCK])
        .arg(program("userdel"))
        .args(["--remove", TEST_USER])
        .stdout(std::process::Stdio::null())
        .stderr(std::process::Stdio::null())
        .spawn()?;
    Ok(TEST_USER.into())
}

/// Creates the user, or its missing parts.
fn add_user() -> Result<()> {
    if nix::unistd::User::from_name(TEST_USER)?.is_none() {
        let made = Command::new(program("useradd"))
            .args([
                "--create-home",
                "--shell",
                "/bin/sh",
                "--comment",
                "made by the tests of skiff",
                TEST_USER,
            ])
            .status()
            .context("run useradd")?;
        ensure!(made.success(), "useradd failed");
    }
    let ranges = fs::read_to_string("/etc/subuid").unwrap_or_default();
    if !ranges
        .lines()
        .any(|line| line.starts_with(&format!("{TEST_USER}:")))
    {
        let given = Command::new(program("usermod"))
            .args([
                "--add-subuids",
                "1000000-1065535",
                "--add-subgids",
                "1000000-1065535",
                TEST_USER,
            ])
            .status()?;
        ensure!(given.success(), "usermod failed");
    }
    Ok(())
}

/// Finds an administrative program, which Debian keeps outside some users' PATH.
fn program(name: &str) -> String {
    let path = format!("/usr/sbin/{name}");
    if Path::new(&path).exists() {
        path
    } else {
        name.to_owned()
    }
}
