//! Reaps the supervisor's children, and records and reports their exits.

use std::os::fd::AsFd;

use rustix::process::{WaitOptions, WaitStatus};

use super::{CHUNK, Tasks, leftovers, now};
use crate::supervisor::{Event, Exit, server::Poll};

impl Tasks<'_> {
    pub fn reap(&mut self, poll: &mut Poll) {
        // The wait fails if no child is left.
        while let Ok(Some((pid, status))) = rustix::process::wait(WaitOptions::NOHANG) {
            self.ended(poll, pid.as_raw_nonzero().get() as u32, status);
        }
    }

    /// Reaps all children until `done`. The first process of a PID namespace exits only after the others are
    /// reaped, and exec processes are our children. Use it only for conditions that SIGKILL guarantees.
    pub(super) fn wait_until(&mut self, poll: &mut Poll, done: impl Fn(&Self) -> bool) {
        while !done(self) {
            match rustix::process::wait(WaitOptions::empty()) {
                Ok(Some((pid, status))) => self.ended(poll, pid.as_raw_nonzero().get() as u32, status),
                Ok(None) | Err(rustix::io::Errno::INTR) => (),
                Err(_) => return,
            }
        }
    }

    fn ended(&mut self, poll: &mut Poll, pid: u32, status: WaitStatus) {
        if let Some((&number, _)) = self.execs.iter().find(|(_, e)| e.child.pid == pid) {
            let oom_killed = false;
            let exit = exit(status, oom_killed);
            self.execs.remove(&number);
            self.events.push(Event::ExecExited { exec: number, exit });
            return;
        }
        if self.pause.as_ref().is_some_and(|pause| pause.child.pid == pid) {
            self.pause = None;
            return;
        }
        // Anything else is an orphan of the host's PID namespace.
        let Some((_, task)) = self
            .tasks
            .iter_mut()
            .find(|(_, t)| t.child.as_ref().is_some_and(|c| c.pid == pid))
        else {
            return;
        };
        task.console = None;
        // Drain the container's last output before reporting the exit.
        self.buffer.resize(CHUNK, 0);
        let tokens: Vec<u64> = task.streams.iter().map(|(token, _)| *token).collect();
        for token in tokens {
            task.read(poll, token, &mut self.buffer, 64);
        }
        let oom = task.cgroup.as_ref().is_some_and(|c| c.oom_kills() > 0);
        task.child = None;
        task.gate = None;
        task.stdin = None;
        task.state.pid = 0;
        task.state.exit = Some(exit(status, oom));
        // Close readers that have received everything; the others are closed once they catch up.
        task.sinks.retain(|sink| {
            if !sink.is_behind() {
                poll.remove(sink.fd.as_fd(), sink.token);
            }
            sink.is_behind()
        });
        let inputs: Vec<u64> = task.inputs.keys().copied().collect();
        for token in inputs {
            task.drop_input(poll, token);
        }
        // With a PID namespace of its own the kernel has killed the rest already.
        if let Some(cgroup) = &task.cgroup {
            cgroup.kill();
        }
        if let Some(namespace) = task.mount_namespace.take() {
            leftovers::kill_in(&namespace);
        }
        self.events.push(Event::Exited(task.state.clone()));
        // Clients have the exit from the event. If the save fails, the next change saves the state.
        let _ = self.save();
    }
}

fn exit(status: WaitStatus, oom_killed: bool) -> Exit {
    Exit {
        code: crate::container::exit_code(status),
        signal: status.terminating_signal(),
        oom_killed,
        finished_at: now(),
    }
}
