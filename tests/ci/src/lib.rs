//! Harness for the tests that need a real kernel or several parts together.
//!
//! The main path starts at [`Cluster::start`] in `cluster.rs`, which runs `skiff up` with its own directories
//! and ports. Dropping the cluster runs `skiff down --purge`, and fails the test if anything is left on the
//! machine. [`Lan::new`] creates a network whose hosts run their own clusters, servers or agents.
//! [`Registry::shared`] serves the test images. [`cases!`] turns plain functions into tests, for root and for
//! an ordinary user, and [`run_cases`] runs them.
//!
//! The program under test is `$SKIFF_BIN`, or `target/debug/skiff`. A test declares further requirements
//! with [`need`]: an unmet one skips the test with the reason, or fails it if `CI=true` is set.
//! `SKIFF_TEST_KEEP=1` leaves clusters running for inspection.

mod background;
mod browser;
mod case;
mod clock;
mod cluster;
mod command;
mod create;
mod disk;
mod drop_failure;
mod exec;
mod harness;
mod image;
mod inject;
mod kept;
mod kubectl;
mod lan;
mod leftovers;
mod members;
mod memory;
mod namespace;
mod need;
mod netns;
mod objects;
mod process;
mod registry;
mod restart;
mod selection;
mod user;

pub use background::Background;
pub use browser::Browser;
pub use case::{Body, Case, Outcome};
pub use clock::Clock;
pub use cluster::Cluster;
pub use command::{Output, run, run_with_input};
pub use disk::{Disk, DiskKind};
pub use harness::run_cases;
pub use image::ImageArchive;
pub use inject::{Effect, Fault, Operation, Trace, inject};
#[doc(hidden)]
pub use inventory::submit;
pub use kubectl::{Words, kubectl_versions};
pub use lan::{API_PORT, Direction, Host, Lan, Link, node_is_ready};
pub use members::Members;
pub use memory::writable_memory;
pub use namespace::Namespace;
pub use need::{UnmetNeed, need, need_disk, need_grpc_python, need_root};
pub use netns::Netns;
pub use objects::{container_status, has_condition, is_ready, pod, shell_pod, web_deployment, web_service};
pub use process::{Process, Role};
pub use registry::Registry;
pub use selection::Selection;
pub use user::{User, skiff_binary, target_dir};

use std::time::{Duration, Instant};

/// Returns the timeout for anything that a test expects to happen. It is generous, because it costs time only
/// when a test fails. An emulated guest needs more, and sets `SKIFF_TEST_DEADLINE` in seconds.
///
/// # Panics
/// If that variable is not a number.
pub fn deadline() -> Duration {
    let parse = |text: String| text.parse().expect("SKIFF_TEST_DEADLINE is a number of seconds");
    Duration::from_secs(std::env::var("SKIFF_TEST_DEADLINE").map_or(60, parse))
}

/// Polls until `ask` succeeds. For conditions that cannot be watched, such as an open port; wait for objects
/// with [`Namespace::wait`].
///
/// Many polls start a process, which takes CPU time from the cluster under test. The pause is therefore a
/// quarter of the time waited so far, and at least as long as the last poll took, up to a second.
///
/// # Errors
/// The last error, if there was no success within the [`deadline`].
pub fn eventually<T>(what: &str, ask: impl FnMut() -> anyhow::Result<T>) -> anyhow::Result<T> {
    eventually_after(Duration::ZERO, what, ask)
}

/// Polls as [`eventually`] does, for a change that skiff makes only when a timer of `period` fires. The
/// deadline starts after that period, so the test passes whatever the timer's phase is.
///
/// # Errors
/// The last error, if there was no success within the period and the [`deadline`].
pub fn eventually_after<T>(
    period: Duration,
    what: &str,
    mut ask: impl FnMut() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    const SHORTEST_PAUSE: Duration = Duration::from_millis(20);
    const LONGEST_PAUSE: Duration = Duration::from_secs(1);
    let begun = Instant::now();
    loop {
        let asked = Instant::now();
        match ask() {
            Ok(answer) => return Ok(answer),
            Err(error) if begun.elapsed() > period + deadline() => {
                return Err(error.context(format!("waited for {what}")));
            }
            Err(_) => {
                let pause = asked.elapsed().max(begun.elapsed() / 4);
                std::thread::sleep(pause.clamp(SHORTEST_PAUSE, LONGEST_PAUSE));
            }
        }
    }
}
