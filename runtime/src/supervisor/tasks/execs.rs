//! Starts and signals additional processes in a pod's running containers.

use std::{
    io,
    os::fd::{AsFd, OwnedFd},
};

use skiff_sys::process::{Child, pidfd_signal};

use super::{Tasks, session};
use crate::{
    container::{self, exec},
    error::invalid,
    supervisor::{
        Exec,
        protocol::StreamKinds,
        task::{Stdin, streams},
    },
};

/// A process started in a container.
pub(super) struct ExecProcess {
    pub child: Child,
    pub console: Option<OwnedFd>,
    container: String,
}

impl Tasks<'_> {
    /// Runs a process in a container.
    pub fn exec(&mut self, request: Exec) -> io::Result<(u64, u32, StreamKinds, Vec<OwnedFd>)> {
        let Exec { container, process } = request;
        let owner = self.sandbox.users;
        let task = self.get(&container)?;
        if task.child.is_none() || task.gate.is_some() {
            return Err(invalid(format!("container {container:?} is not running")));
        }
        let (stdio, ours) = streams(&process, Stdin::Pipe, owner)?;
        let running = exec::exec(exec::Request {
            exact_cgroup: false,
            domain: task.domain.clone(),
            target: task.state.pid,
            target_started: task.start_time,
            namespaces: Vec::new(),
            process,
            cgroup: task.cgroup.clone(),
            seccomp: task.seccomp.clone(),
            stdio,
            die_with_parent: true,
            keyring: Some(task.keyring.clone()),
            preserve_fds: 0,
            groups: container::Groups::from_annotations(&task.annotations),
            agent: None,
        })?;
        // An exec has no state in which to keep notes; its deviations show in its behaviour.
        let _ = running.notes;
        let number = self.next_exec;
        self.next_exec += 1;
        let console = running.console.as_ref().map(OwnedFd::try_clone).transpose()?;
        let pid = running.child.pid;
        self.execs.insert(
            number,
            ExecProcess {
                child: running.child,
                console,
                container,
            },
        );
        let kinds = StreamKinds {
            stdin: ours.stdin.is_some(),
            stdout: running.console.is_some() || ours.stdout.is_some(),
            stderr: ours.stderr.is_some(),
        };
        let fds = [ours.stdin, running.console.or(ours.stdout), ours.stderr]
            .into_iter()
            .flatten()
            .collect();
        Ok((number, pid, kinds, fds))
    }

    /// Sends a signal to a process started by [`Tasks::exec`]. SIGKILL also ends its session, because the
    /// process cannot pass that signal on.
    pub fn kill_exec(&mut self, exec: u64, number: i32) -> io::Result<()> {
        let exec = self
            .execs
            .get(&exec)
            .ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "no such exec"))?;
        if number == libc::SIGKILL {
            session::kill(exec.child.pid);
        }
        pidfd_signal(exec.child.pidfd.as_fd(), number)
    }

    /// Sends a signal to every exec process of a container, best effort.
    pub(super) fn signal_execs(&self, id: &str, number: i32) {
        for exec in self.execs.values().filter(|e| e.container == id) {
            let _ = pidfd_signal(exec.child.pidfd.as_fd(), number);
        }
    }
}
