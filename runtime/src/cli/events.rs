//! The `events` command: resource usage and OOM kills as JSON lines.

use std::{
    io::{self, Write},
    os::fd::AsFd,
    time::Instant,
};

use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    process::{Pid, PidfdFlags},
};
use serde::Serialize;
use serde_json::Value;

use super::{args, pause, store::Store};
use crate::error::invalid;

pub(super) fn events(store: &Store, args: &args::Events) -> io::Result<i32> {
    let interval = skiff_support::duration::parse(&args.interval)
        .filter(|d| !d.is_zero())
        .ok_or_else(|| invalid("duration interval must be greater than 0"))?;
    let (entry, saved) = store.get(&args.id)?;
    let not_running = || {
        io::Error::new(
            io::ErrorKind::NotFound,
            format!("container with id {} is not running", args.id),
        )
    };
    if entry.status(&saved) == "stopped" {
        return Err(not_running());
    }
    let cgroup = pause::cgroup(&saved)?;
    if args.stats {
        print("stats", &args.id, Some(cgroup.stats()))?;
        return Ok(0);
    }
    let pid = Pid::from_raw(saved.pid as i32).ok_or_else(not_running)?;
    let process = rustix::process::pidfd_open(pid, PidfdFlags::empty()).map_err(|_| not_running())?;
    if entry.status(&saved) == "stopped" {
        return Err(not_running());
    }
    // A cgroup without the memory controller has no OOM events, but still has statistics.
    let mut oom = cgroup.watch_oom().ok();
    let mut next = Instant::now() + interval;
    loop {
        let left = next.saturating_duration_since(Instant::now());
        let timeout = Timespec::try_from(left).map_err(io::Error::other)?;
        let mut polled = vec![PollFd::from_borrowed_fd(process.as_fd(), PollFlags::IN)];
        if let Some(oom) = &oom {
            let (fd, flags) = oom.polled();
            polled.push(PollFd::from_borrowed_fd(fd, flags));
        }
        let ready = match poll(&mut polled, Some(&timeout)) {
            Err(rustix::io::Errno::INTR) => continue,
            done => done?,
        };
        let is_ready = |at: usize| polled.get(at).is_some_and(|p| !p.revents().is_empty());
        let ended = is_ready(0);
        let killed = is_ready(1);
        if killed && oom.as_mut().is_some_and(|oom| oom.has_new_kills()) {
            print("oom", &args.id, None)?;
        }
        if ended {
            return Ok(0);
        }
        if ready == 0 {
            print("stats", &args.id, Some(cgroup.stats()))?;
            next = Instant::now() + interval;
        }
    }
}

fn print(kind: &str, id: &str, data: Option<Value>) -> io::Result<()> {
    /// An event, with its fields in runc's order.
    #[derive(Serialize)]
    struct Event<'a> {
        r#type: &'a str,
        id: &'a str,
        #[serde(skip_serializing_if = "Option::is_none")]
        data: Option<Value>,
    }
    let event = Event {
        r#type: kind,
        id,
        data,
    };
    let mut out = io::stdout().lock();
    writeln!(out, "{}", serde_json::to_string(&event)?)?;
    out.flush()
}
