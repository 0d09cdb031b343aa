//! Runs one test in a child process, and removes its containers, its pod and its directory however that
//! process ends.

use std::{
    ffi::OsString,
    fs,
    os::fd::AsFd,
    panic::{AssertUnwindSafe, catch_unwind},
    path::Path,
};

use anyhow::{anyhow, ensure};
use nix::{
    sched::CloneFlags,
    sys::{
        signal::{SigSet, Signal, kill},
        signalfd::{SfdFlags, SignalFd},
    },
};
use rustix::{
    event::{PollFd, PollFlags, poll},
    process::{WaitId, WaitIdOptions, pidfd_send_signal, waitid},
};
use skiff_runtime::{spawner::Spawner, supervisor::Pod};
use skiff_sys::{
    idmap::{IdRange, write_id_maps},
    process::{Child, Forked, clone3},
};

use crate::{
    Outcome, Test,
    oci::{bundle, detached, state},
    spawner::{BINARY_TEST, LAUNCHED_EARLY},
    world::{World, alive, eventually},
};

pub const TESTS: &[Test] = &[
    ("oci_container_of_a_failed_test_is_removed", failed_container),
    ("pod_of_a_failed_test_is_removed", failed_pod),
];

/// The exit codes of a test.
pub const PASSED: i32 = 0;
pub const FAILED: i32 = 1;
pub const SKIPPED: i32 = 77;

/// Runs the test that the arguments `MODE NAME` choose, and returns its exit code.
pub fn run_one(all: &[Test], args: &[OsString]) -> i32 {
    let rootless = args[0] == "rootless";
    let (name, test) = all
        .iter()
        .find(|(name, _)| args[1] == *name)
        .expect("a known test");
    // The agent launches its spawner before it enters its user namespace, and the protection of the binary
    // depends on that.
    if *name == BINARY_TEST {
        LAUNCHED_EARLY.set(Some(Spawner::launch().expect("launch a spawner")));
    }
    if rootless && !name.starts_with("oci") {
        return in_user_namespace(|| run_and_clean_up(test, rootless));
    }
    run_and_clean_up(test, rootless)
}

/// Blocks SIGTERM, which `timeout` sends to all processes of the harness at the deadline, and returns that
/// signal as a set.
fn survive_deadline() -> SigSet {
    let deadline = SigSet::from(Signal::SIGTERM);
    deadline.thread_block().expect("block SIGTERM");
    deadline
}

/// Runs `test` in a child, kills that child on SIGTERM, and cleans up after it. Returns the test's exit code.
fn run_and_clean_up(test: impl FnOnce(&World) -> Outcome, rootless: bool) -> i32 {
    let deadline = survive_deadline();
    let world = World::new(rootless);
    let child = fork(CloneFlags::empty(), || {
        deadline.thread_unblock().expect("unblock SIGTERM");
        let code = run_test(test, &world);
        // A container that shares the test's own mount namespace can be deleted completely only from there.
        if code == FAILED {
            delete_containers(&world);
        }
        code
    });
    let signals = SignalFd::with_flags(&deadline, SfdFlags::SFD_CLOEXEC).expect("a signalfd");
    let mut events = [
        PollFd::new(&child.pidfd, PollFlags::IN),
        PollFd::new(&signals, PollFlags::IN),
    ];
    poll(&mut events, None).expect("wait for the test");
    if !events[1].revents().is_empty() {
        signals.read_signal().expect("take the signal");
        println!("the test did not end before its deadline");
        // A test that has started a session of its own does not get the signal of `timeout`.
        let _ = pidfd_send_signal(&child.pidfd, rustix::process::Signal::KILL);
    }
    let code = exit_code(&child);
    if code == FAILED {
        delete_containers(&world);
    }
    stop_pods(&world);
    code
}

/// Runs `test` in this process, prints why it was skipped or has failed, and returns its exit code.
fn run_test(test: impl FnOnce(&World) -> Outcome, world: &World) -> i32 {
    // Tests compare the modes of files, and the umask of a Debian or Ubuntu user is 002.
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o022));
    // Unwinding any further would delete the directory, and with it the state that names the containers.
    match catch_unwind(AssertUnwindSafe(|| test(world))) {
        Ok(Ok(None)) => PASSED,
        Ok(Ok(Some(reason))) => {
            println!("{reason}");
            SKIPPED
        }
        Ok(Err(error)) => {
            println!("{error:?}");
            FAILED
        }
        Err(_) => FAILED,
    }
}

/// Deletes the containers of a failed test. Their processes would fail every later test that looks for
/// leftovers.
fn delete_containers(world: &World) {
    let containers = fs::read_dir(world.dir.path().join("state"));
    for container in containers.into_iter().flatten().flatten() {
        let _ = world
            .oci(&["delete", "--force"])
            .arg(container.file_name())
            .status();
    }
}

/// Stops the pods that a test has left running, and removes their directories.
fn stop_pods(world: &World) {
    let pods = fs::read_dir(world.dir.path().join("run/pods"));
    for dir in pods.into_iter().flatten().flatten() {
        let _ = Pod::adopt(&dir.path()).and_then(|pod| pod.stop());
        let _ = skiff_runtime::supervisor::clean(&dir.path());
    }
}

/// Starts a child in new namespaces, which exits with the result of `body`.
fn fork(namespaces: CloneFlags, body: impl FnOnce() -> i32) -> Child {
    match clone3(namespaces.bits() as u64, None).expect("create a process") {
        Forked::Child => std::process::exit(body()),
        Forked::Parent(child) => {
            // The spawner exits when the last copy of its socket is closed.
            drop(LAUNCHED_EARLY.take());
            child
        }
    }
}

/// Waits for a child, and returns [`FAILED`] unless it has passed or was skipped.
fn exit_code(child: &Child) -> i32 {
    let status = waitid(WaitId::PidFd(child.pidfd.as_fd()), WaitIdOptions::EXITED);
    let status = status.expect("wait for the child").expect("an exit status");
    if let Some(signal) = status.terminating_signal() {
        println!("the test was killed by signal {signal}");
    }
    match status.exit_status() {
        Some(code @ (PASSED | SKIPPED)) => code,
        _ => FAILED,
    }
}

/// Runs `body` in a user namespace like the agent's: we are user 0, and the other ids come from /etc/subuid.
fn in_user_namespace(body: impl FnOnce() -> i32) -> i32 {
    survive_deadline();
    let users = id_ranges("/etc/subuid", nix::unistd::getuid().as_raw());
    let groups = id_ranges("/etc/subgid", nix::unistd::getgid().as_raw());
    let (go_read, go_write) = nix::unistd::pipe().expect("a pipe");
    let mut go_write = Some(go_write);
    let child = fork(CloneFlags::CLONE_NEWUSER | CloneFlags::CLONE_NEWNS, || {
        // Without its own copy of the write end, the child notices if the parent dies before it has written
        // the maps.
        go_write = None;
        match nix::unistd::read(&go_read, &mut [0]) {
            Ok(1) => body(),
            _ => FAILED,
        }
    });
    write_id_maps(child.pid, &users, &groups).expect("write the id maps");
    nix::unistd::write(go_write.expect("the parent's end"), b"x").expect("let the child go");
    exit_code(&child)
}

/// Maps id 0 to `own`, and the following ids to this user's range in `file`.
fn id_ranges(file: &str, own: u32) -> [IdRange; 2] {
    let user = nix::unistd::User::from_uid(nix::unistd::getuid());
    let name = user.expect("look up the user").expect("a user").name;
    let text = fs::read_to_string(file).expect("a file of subordinate ids");
    let (first, size) = text
        .lines()
        .find_map(|line| line.strip_prefix(&format!("{name}:"))?.split_once(':'))
        .expect("a range for this user");
    [
        IdRange {
            inside: 0,
            outside: own,
            size: 1,
        },
        IdRange {
            inside: 1,
            outside: first.parse().expect("the first id of the range"),
            size: size.parse().expect("the size of the range"),
        },
    ]
}

/// Ends a test in each way that fails it, after `start` has left a process running, whose pid it returns.
fn leaves_nothing_however_it_fails(world: &World, start: fn(&World) -> anyhow::Result<u32>) -> Outcome {
    fn hang_until_deadline() -> Outcome {
        kill(nix::unistd::getppid(), Signal::SIGTERM)?;
        loop {
            nix::unistd::pause();
        }
    }
    let endings: [fn() -> Outcome; 4] = [
        || Err(anyhow!("this error is expected")),
        || panic!("this panic is expected"),
        || Ok(kill(nix::unistd::getpid(), Signal::SIGKILL).map(|()| None)?),
        hang_until_deadline,
    ];
    for (number, ending) in endings.into_iter().enumerate() {
        let note = world.dir.path().join(format!("started-{number}"));
        let test = |inner: &World| {
            fs::write(&note, format!("{} {}", start(inner)?, inner.dir.path().display()))?;
            ending()
        };
        ensure!(
            run_and_clean_up(test, world.rootless) == FAILED,
            "ending {number}"
        );
        let note = fs::read_to_string(note)?;
        let (pid, dir) = note.split_once(' ').expect("a pid and a directory");
        let pid = pid.parse()?;
        eventually(&format!("process {pid} has ended after ending {number}"), || {
            (!alive(pid)).then_some(())
        })?;
        ensure!(!Path::new(dir).exists(), "ending {number} has left {dir}");
    }
    Ok(None)
}

fn failed_container(world: &World) -> Outcome {
    leaves_nothing_however_it_fails(world, |world| {
        let bundle = bundle(world, &["sleep", "1000"], |_| ())?;
        detached(&mut world.oci(&["run", "--detach", "--bundle", &bundle, "a"]))?;
        Ok(serde_json::from_value(state(world, "a")?["pid"].take())?)
    })
}

fn failed_pod(world: &World) -> Outcome {
    leaves_nothing_however_it_fails(world, |world| {
        let pod = Spawner::start()?.create_pod(&world.sandbox())?;
        let container = pod.create(&world.container("a", &["sleep", "1000"]))?;
        pod.start("a")?;
        Ok(container.pid)
    })
}
