//! Ends the agent when a part of it has died. Otherwise the lease would still be renewed, and keep a dead
//! node Ready. The monitor or systemd starts a new agent, which adopts the pods.

use std::{
    backtrace::{Backtrace, BacktraceStatus},
    sync::OnceLock,
    time::Duration,
};

use skiff_netns_proxy::succession::{self, Phase};
use skiff_tasks::Tasks;
use tracing::error;

use crate::log;

/// The name of the threads of the runtime that ends when the process retires.
pub(crate) const CONTROL_THREAD: &str = "agent";
/// `EX_SOFTWARE` of sysexits.h.
const EXIT_CODE: i32 = 70;
/// How long logging may delay the exit.
const LOG_TIMEOUT: Duration = Duration::from_secs(2);

/// The exit code of an agent that is ending anyway.
static ENDING: OnceLock<i32> = OnceLock::new();

/// Makes a panic on any thread end the process, before it unwinds and so even if it would be caught.
///
/// The spawner and the supervisors do catch panics. They are not affected, because the spawner is a new
/// execution of the binary.
pub(crate) fn exit_on_panic() {
    std::panic::set_hook(Box::new(|panic| {
        let thread = std::thread::current();
        // A task that comes back from a blocking call finds its runtime gone, which must not end the drain.
        if succession::phase() >= Phase::Retired && thread.name() == Some(CONTROL_THREAD) {
            return;
        }
        exit(|| {
            let backtrace =
                Some(Backtrace::capture()).filter(|trace| trace.status() == BacktraceStatus::Captured);
            error!(
                thread = thread.name(),
                location = panic.location().map(tracing::field::display),
                panic = panic.payload_as_str(),
                backtrace = backtrace.map(tracing::field::display),
                "the agent panicked and exits; pods keep running"
            );
        })
    }));
}

/// Records that the agent is ending with `code`. Tasks that fail while the runtime shuts down no longer
/// change that.
pub(crate) fn ending_with(code: i32) {
    let _ = ENDING.set(code);
}

/// Ends the process if an essential task returns. Cancelling it is harmless.
pub(crate) async fn exit_with_essential(tasks: Tasks) {
    let task = tasks.essential_ended().await;
    // The thread of the API connection ends when the runtime shuts down, which is no failure.
    if succession::phase() >= Phase::Retired || ENDING.get().is_some() {
        return;
    }
    exit(|| {
        error!(
            task,
            "an essential task has ended, so the agent exits; pods keep running"
        )
    });
}

/// Exits without destructors or exit handlers, which could wait for a hung thread.
fn exit(report: impl FnOnce()) -> ! {
    let code = ENDING.get().copied().unwrap_or(EXIT_CODE);
    // Another thread enforces the exit, because this one may have panicked inside the logger while holding
    // its lock.
    let _ = std::thread::Builder::new().spawn(move || {
        std::thread::sleep(LOG_TIMEOUT);
        skiff_sys::process::exit(code)
    });
    report();
    log::flush();
    skiff_sys::process::exit(code)
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    const FAULT: &str = "SKIFF_TEST_FAULT";

    /// Simulates an agent with a hung thread, which only the fault can end.
    fn run_with(fault: &str) {
        log::start_writer().unwrap();
        tracing::subscriber::set_global_default(
            tracing_subscriber::fmt().with_writer(|| log::LogWriter).finish(),
        )
        .unwrap();
        exit_on_panic();
        let runtime = tokio::runtime::Runtime::new().unwrap();
        runtime.spawn_blocking(|| std::thread::sleep(Duration::MAX));
        match fault {
            "task" => {
                runtime.spawn(async { panic!("on purpose") });
            }
            "blocking" => {
                runtime.spawn_blocking(|| panic!("on purpose"));
            }
            "thread" => {
                std::thread::spawn(|| panic!("on purpose"));
            }
            "essential" => runtime.block_on(async {
                let tasks = Tasks::default();
                tasks.spawn_essential("on purpose", async {});
                exit_with_essential(tasks).await;
            }),
            "essential while ending" => runtime.block_on(async {
                let tasks = Tasks::default();
                ending_with(0);
                tasks.spawn_essential("on purpose", async {});
                exit_with_essential(tasks).await;
                skiff_sys::process::exit(0);
            }),
            "stuck log" => {
                std::mem::forget(std::io::stderr().lock());
                runtime.spawn(async { panic!("on purpose") });
            }
            _ => {
                ending_with(0);
                runtime.spawn(async { panic!("on purpose") });
            }
        }
        std::thread::sleep(Duration::from_secs(60));
        skiff_sys::process::exit(1);
    }

    #[test]
    fn a_dead_part_ends_the_process() {
        if let Ok(fault) = std::env::var(FAULT) {
            return run_with(&fault);
        }
        for (fault, code) in [
            ("task", 70),
            ("blocking", 70),
            ("thread", 70),
            ("essential", 70),
            ("stuck log", 70),
            ("ending", 0),
            ("essential while ending", 0),
        ] {
            let mut child = Command::new(std::env::current_exe().unwrap());
            child.args(["--exact", "fatal::tests::a_dead_part_ends_the_process"]);
            let output = child.env(FAULT, fault).output().unwrap();
            let log = String::from_utf8_lossy(&output.stderr);
            assert_eq!(output.status.code(), Some(code), "{fault}: {log}");
            let is_logged = !matches!(fault, "stuck log" | "essential while ending");
            assert_eq!(log.contains("on purpose"), is_logged, "{fault}: {log}");
        }
    }
}
