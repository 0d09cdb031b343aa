//! The two ways to start a spawner, and how much of its owner each passes on to pods.

use std::{fs, os::fd::AsFd};

use anyhow::{Context, ensure};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use serde_json::json;
use skiff_runtime::{
    spawner::Spawner,
    supervisor::{Pod, Sandbox},
};

use crate::{Outcome, Test, memory::writable_memory, world::World};

pub const BINARY_TEST: &str = "spawner_launched_keeps_the_binary_from_being_written";

thread_local! {
    /// The spawner of [`BINARY_TEST`], which the harness launches outside the test's user namespace.
    pub static LAUNCHED_EARLY: std::cell::Cell<Option<skiff_runtime::spawner::Launched>> = const { std::cell::Cell::new(None) };
}

pub const TESTS: &[Test] = &[
    ("spawner_forked_hides_the_arguments_of_its_owner", forked),
    (
        "spawner_launched_has_no_memory_or_environment_of_its_owner",
        launched,
    ),
    (
        "spawner_launched_keeps_only_the_descriptors_it_is_to_hold",
        descriptors,
    ),
    (BINARY_TEST, binary),
];

fn shared_pid_pod(world: &World, spawner: &Spawner) -> anyhow::Result<Pod> {
    Ok(spawner.create_pod(&Sandbox {
        shared_pid: true,
        ..world.sandbox()
    })?)
}

/// Runs a script with `CAP_SYS_PTRACE` and returns its output.
fn trace(world: &World, pod: &Pod, script: &str) -> anyhow::Result<String> {
    let mut container = world.shell("tracer", script);
    let process = container.spec.process_mut().as_mut().context("a process")?;
    let set = ["CAP_SYS_PTRACE", "CAP_DAC_OVERRIDE", "CAP_FOWNER"];
    process.set_capabilities(serde_json::from_value(
        json!({"bounding": set, "permitted": set, "effective": set}),
    )?);
    Ok(world.run(pod, &container)?.1)
}

fn forked(world: &World) -> Outcome {
    let spawner = Spawner::start()?;
    let pod = shared_pid_pod(world, &spawner)?;
    let (_, log) = world.run(&pod, &world.shell("a", "tr '\\0' '|' </proc/1/cmdline"))?;
    ensure!(log == "pause|\n", "{log:?}");
    // A process on its way to exec has its supervisor's command line.
    let waiting = pod.create(&world.shell("b", "true"))?;
    let cmdline = fs::read_to_string(format!("/proc/{}/cmdline", waiting.pid))?;
    ensure!(cmdline == "skiff-pod\0", "{cmdline:?}");
    pod.stop()?;
    Ok(None)
}

fn launched(world: &World) -> Outcome {
    let secret = format!("secret-on-the-heap-of-{}", std::process::id());
    for (spawner, is_copy) in [(Spawner::start()?, true), (Spawner::launch()?.join(&[])?, false)] {
        let pod = shared_pid_pod(world, &spawner)?;
        // Everything of ours that the pod can see is a fork of the supervisor. The mark is in our
        // environment.
        let memory = writable_memory(pod.pid().try_into()?)?;
        for needle in [&secret, &world.mark] {
            let found = memory.contains(needle);
            ensure!(found == is_copy, "{needle}: found {found}, forked {is_copy}");
        }
        pod.stop()?;
    }
    Ok(None)
}

fn descriptors(_: &World) -> Outcome {
    // Neither pipe is close-on-exec.
    let (leaked, leaked_end) = rustix::pipe::pipe()?;
    let (held, held_end) = rustix::pipe::pipe()?;
    let spawner = Spawner::launch()?.join(&[held_end.as_fd()])?;
    drop((leaked_end, held_end));
    let is_closed = |pipe, tv_sec| {
        let timeout = Timespec { tv_sec, tv_nsec: 0 };
        poll(&mut [PollFd::new(pipe, PollFlags::IN)], Some(&timeout)).map(|ready| ready == 1)
    };
    ensure!(is_closed(&leaked, 0)?, "the spawner kept an inherited descriptor");
    ensure!(!is_closed(&held, 0)?, "the spawner closed the descriptor to hold");
    drop(spawner);
    ensure!(is_closed(&held, 10)?, "the spawner outlives its owner");
    Ok(None)
}

fn binary(world: &World) -> Outcome {
    let launched = LAUNCHED_EARLY.take().expect("the harness has launched a spawner");
    let spawner = launched.join(&[])?;
    let pod = shared_pid_pod(world, &spawner)?;
    // Neither command would change the file if it succeeded.
    let script = "true >>/proc/1/exe && echo opened; chmod u+x /proc/1/exe && echo changed; echo done";
    let log = trace(world, &pod, script)?;
    ensure!(
        log.contains("done") && !log.contains("opened") && !log.contains("changed"),
        "{log}"
    );
    pod.stop()?;
    Ok(None)
}
