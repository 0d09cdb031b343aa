//! Harness for the tests that need a real kernel or several parts together.
//!
//! The main path starts at [`Cluster::start`] in `cluster.rs`, which runs `skiff up` with its own directories and ports. Dropping
//! the cluster runs `skiff down --purge`, and fails the test if anything is left on the machine. [`Lan::new`] creates a network
//! whose hosts run their own clusters, servers or agents. [`Registry::shared`] serves the test images. [`cases!`] turns plain
//! functions into `#[test]` functions, for root and for an ordinary user.
//!
//! The program under test is `$SKIFF_BIN`, or `target/debug/skiff`. A test declares further requirements with [`need`]: an unmet
//! one skips the test with the reason, or fails it if `CI=true` is set. `SKIFF_TEST_KEEP=1` leaves clusters running for
//! inspection.

mod background;
mod browser;
mod case;
mod clock;
mod cluster;
mod command;
mod disk;
mod image;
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
mod user;

pub use background::Background;
pub use browser::Browser;
pub use case::{Outcome, own, plain, shared};
pub use clock::Clock;
pub use cluster::Cluster;
pub use command::{Output, run, run_with_input};
pub use disk::{Disk, DiskKind};
pub use image::ImageArchive;
pub use kubectl::{Words, kubectl_versions};
pub use lan::{API_PORT, Direction, Host, Lan, Link, node_is_ready};
pub use members::Members;
pub use memory::writable_memory;
pub use namespace::Namespace;
pub use need::{UnmetNeed, need, need_disk, need_root};
pub use netns::Netns;
pub use objects::{container_status, has_condition, is_ready, pod, shell_pod, web_deployment, web_service};
pub use process::{Process, Role};
pub use registry::Registry;
pub use user::{User, skiff_binary, target_dir};

use std::time::{Duration, Instant};

/// Timeout for anything that a test expects to happen. It is generous, because it costs time only when a test fails.
pub const DEADLINE: Duration = Duration::from_secs(60);

/// Polls every 20 ms until `ask` succeeds. For conditions that cannot be watched, such as an open port;
/// wait for objects with [`Namespace::wait`].
///
/// # Errors
/// The last error, if there was no success within [`DEADLINE`].
pub fn eventually<T>(what: &str, mut ask: impl FnMut() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let end = Instant::now() + DEADLINE;
    loop {
        match ask() {
            Ok(answer) => return Ok(answer),
            Err(error) if Instant::now() > end => return Err(error.context(format!("waited for {what}"))),
            Err(_) => std::thread::sleep(Duration::from_millis(20)),
        }
    }
}

/// Turns functions into tests. `shared:` ones take a [`&Cluster`](Cluster) that concurrent tests share, and `own:` ones the
/// [`User`] to start a cluster as; both run as root and as an ordinary user. `root:` and `ordinary:` ones take a [`User`] too,
/// and run only as that one. `plain:` ones take nothing.
#[macro_export]
macro_rules! cases {
    (@each $user:expr, $call:ident: $($name:ident)*) => {
        $(#[test] fn $name() { $crate::$call($user, stringify!($name), super::$name); })*
    };
    (
        $(shared: $($shared:ident),* $(,)?;)?
        $(own: $($own:ident),* $(,)?;)?
        $(root: $($root:ident),* $(,)?;)?
        $(ordinary: $($ordinary:ident),* $(,)?;)?
        $(plain: $($plain:ident),* $(,)?;)?
    ) => {
        mod as_root {
            $($crate::cases!(@each $crate::User::Root, shared: $($shared)*);)?
            $($crate::cases!(@each $crate::User::Root, own: $($own)*);)?
            $($crate::cases!(@each $crate::User::Root, own: $($root)*);)?
        }
        mod as_an_ordinary_user {
            $($crate::cases!(@each $crate::User::Ordinary, shared: $($shared)*);)?
            $($crate::cases!(@each $crate::User::Ordinary, own: $($own)*);)?
            $($crate::cases!(@each $crate::User::Ordinary, own: $($ordinary)*);)?
        }
        mod without_a_cluster {
            $($(#[test] fn $plain() { $crate::plain(stringify!($plain), super::$plain); })*)?
        }
    };
}
