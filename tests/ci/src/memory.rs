//! Reads the memory of another process. The runtime's kernel tests, which are below this package, include
//! this module too, so it uses only the standard library, `rustix` and `anyhow`.

use std::{
    fs,
    os::unix::fs::FileExt,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

const STOP_TIMEOUT: Duration = Duration::from_secs(20);

/// Returns the writable memory of a process with one thread, which includes its arguments and environment.
/// The process is stopped meanwhile: a supervisor shrinks its heap when it becomes idle, and reading a range
/// that is no longer mapped fails.
///
/// # Errors
/// If the process has exited, or the caller may not trace it.
pub fn writable_memory(pid: i32) -> Result<String> {
    let pid = Pid::from_raw(pid).context("a process ID")?;
    let process = pidfd_open(pid, PidfdFlags::empty())?;
    pidfd_send_signal(&process, Signal::STOP)?;
    let memory = wait_until_stopped(pid).and_then(|()| read(pid));
    pidfd_send_signal(&process, Signal::CONT)?;
    memory
}

fn wait_until_stopped(pid: Pid) -> Result<()> {
    let end = Instant::now() + STOP_TIMEOUT;
    while !fs::read_to_string(format!("/proc/{pid}/status"))?.contains("\nState:\tT") {
        ensure!(Instant::now() < end, "{pid} did not stop");
        std::thread::sleep(Duration::from_millis(2));
    }
    Ok(())
}

fn read(pid: Pid) -> Result<String> {
    let file = fs::File::open(format!("/proc/{pid}/mem"))?;
    let mut text = String::new();
    for line in fs::read_to_string(format!("/proc/{pid}/maps"))?.lines() {
        let Some((range, _)) = line.split_once(" rw") else {
            continue;
        };
        let (start, end) = range.split_once('-').context("an address range")?;
        let start = u64::from_str_radix(start, 16)?;
        let end = u64::from_str_radix(end, 16)?;
        let mut bytes = vec![0; usize::try_from(end - start)?];
        file.read_exact_at(&mut bytes, start)
            .with_context(|| format!("reading {line}"))?;
        text.push_str(&String::from_utf8_lossy(&bytes));
    }
    Ok(text)
}
