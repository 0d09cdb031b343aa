//! The containers of a pod and the processes started in them.

mod creation;
mod pause;

use std::{
    collections::BTreeMap,
    io,
    os::fd::{AsFd, OwnedFd},
    time::{SystemTime, UNIX_EPOCH},
};

use oci_spec::runtime::LinuxResources;
use rustix::{
    event::epoll::EventFlags,
    process::{WaitOptions, WaitStatus},
};
use skiff_support::AtomicFile;
use skiff_sys::process::{Child, pidfd_signal};

use super::{
    ContainerState, Event, Exec, Exit, Redirect, Sandbox,
    output::duplicate,
    protocol::{self, STATE, StreamKinds},
    server::Poll,
    task::{Stdin, Task, streams},
};
use crate::{
    cgroup::Cgroup,
    container::{self, exec, hooks},
    error::{Context, invalid},
    state::{PodState, SavedContainer},
};
use pause::Pause;

/// Directory in the pod's run directory where overlays are mounted, in the containers' mount namespaces only.
pub(super) const MOUNTPOINT: &str = "rootfs";

/// Reads of one stream before others have their turn.
const ROUNDS: usize = 4;

/// Bytes read from a stream at once.
const CHUNK: usize = 16 * 1024;

/// A process started in a container.
struct ExecProcess {
    child: Child,
    console: Option<OwnedFd>,
    container: String,
}

/// The containers and exec processes of a pod.
pub(super) struct Tasks<'a> {
    sandbox: &'a Sandbox,
    redirect: Option<Redirect>,
    /// The pod's user namespace, if it has one.
    users: Option<OwnedFd>,
    pid: u32,
    start_time: u64,
    cgroup: Option<Cgroup>,
    pause: Option<Pause>,
    tasks: BTreeMap<String, Task>,
    execs: BTreeMap<u64, ExecProcess>,
    next_exec: u64,
    events: Vec<Event>,
    buffer: Vec<u8>,
    /// Whether a container is missing from the state file.
    unsaved: bool,
}

fn now() -> i64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, |d| d.as_nanos() as i64)
}

fn not_found(id: &str) -> io::Error {
    io::Error::new(
        io::ErrorKind::NotFound,
        format!("no container {id:?} in this pod"),
    )
}

impl<'a> Tasks<'a> {
    /// Creates the pod's cgroup and, when asked for, its shared PID namespace.
    pub fn new(
        sandbox: &'a Sandbox,
        redirect: Option<Redirect>,
        users: Option<OwnedFd>,
        pid: u32,
        start_time: u64,
    ) -> io::Result<Self> {
        let cgroup = sandbox.cgroup.as_deref().map(Cgroup::create).transpose()?;
        let mut tasks = Tasks {
            sandbox,
            redirect,
            users,
            pid,
            start_time,
            cgroup,
            pause: None,
            tasks: BTreeMap::new(),
            execs: BTreeMap::new(),
            next_exec: 1,
            events: Vec::new(),
            buffer: Vec::new(),
            unsaved: false,
        };
        if let Err(e) = tasks.prepare() {
            if let Some(cgroup) = &tasks.cgroup {
                let _ = cgroup.remove(|| ());
            }
            return Err(e);
        }
        Ok(tasks)
    }

    fn prepare(&mut self) -> io::Result<()> {
        if let Some(cgroup) = &self.cgroup {
            let mut resources = match &self.sandbox.resources {
                Some(json) => {
                    serde_json::from_value(json.clone()).context(|| "read the pod's resources".into())?
                }
                None => LinuxResources::default(),
            };
            // No device filter here: it would apply to containers in addition to their own.
            resources.set_devices(None);
            cgroup.enable_for_children();
            cgroup.apply(&resources, None)?;
        }
        if self.sandbox.shared_pid && !self.sandbox.host_pid {
            self.pause = Some(pause::start(
                &self.sandbox.dir.join(MOUNTPOINT),
                self.users.as_ref(),
            )?);
        }
        self.save()
    }

    /// Frees buffers that are not needed while idle.
    pub fn shrink(&mut self) {
        self.buffer = Vec::new();
    }

    /// Events since the last call.
    pub fn take_events(&mut self) -> Vec<Event> {
        std::mem::take(&mut self.events)
    }

    pub fn list(&self) -> Vec<ContainerState> {
        self.tasks.values().map(|t| t.state.clone()).collect()
    }

    fn get(&mut self, id: &str) -> io::Result<&mut Task> {
        self.tasks.get_mut(id).ok_or_else(|| not_found(id))
    }

    fn save(&mut self) -> io::Result<()> {
        let state = PodState {
            version: PodState::VERSION,
            protocol: protocol::VERSION,
            pid: self.pid,
            start_time: self.start_time,
            sandbox: self.sandbox.clone(),
            redirect: self.redirect.clone(),
            cgroup: self.cgroup.clone(),
            pause: self.pause.as_ref().map(|p| (p.child.pid, p.start_time)),
            containers: self
                .tasks
                .values()
                .map(|t| SavedContainer {
                    state: t.state.clone(),
                    start_time: t.start_time,
                    cgroup: t.cgroup.clone(),
                })
                .collect(),
        };
        let path = self.sandbox.dir.join(STATE);
        let file = AtomicFile::new(&path).private().volatile();
        file.write(serde_json::to_vec(&state)?)
            .context(|| format!("write {path:?}"))?;
        self.unsaved = false;
        Ok(())
    }

    /// Saves state whose write was deferred until after the reply.
    pub fn save_later(&mut self) {
        if self.unsaved {
            // If the save fails, the next change saves the state.
            let _ = self.save();
        }
    }

    /// Starts a created container. The state saved at its creation is sufficient for cleanup.
    pub fn start(&mut self, poll: &mut Poll, id: &str) -> io::Result<ContainerState> {
        let bundle = self.sandbox.dir.clone();
        let task = self.get(id)?;
        let Some(gate) = task.gate.take() else {
            return Err(invalid(format!("container {id:?} has been started already")));
        };
        if task.state.exit.is_some() {
            return Err(invalid(format!(
                "container {id:?} has exited before it was started"
            )));
        }
        let started_at = now();
        let agent = task.agent.take();
        let agent = agent.as_ref().map(|agent| (agent, task.state.pid));
        let started = if task.started_at_once {
            container::started(&gate, agent)
        } else {
            container::start(&gate, agent)
        };
        if let Err(e) = started {
            // Its process ends with the error; the caller removes the container.
            self.reap(poll);
            return Err(e);
        }
        let task = self.get(id)?;
        task.state.started_at = started_at;
        if let Some(all) = &task.spec_hooks {
            let state = hooks::state(id, "running", Some(task.state.pid), &bundle, &task.annotations);
            // Source: runtime-spec, "poststart": the container is killed when one fails.
            if let Err(e) = hooks::run("poststart", all.poststart(), &state) {
                if let Some(child) = &task.child {
                    let _ = pidfd_signal(child.pidfd.as_fd(), libc::SIGKILL);
                }
                return Err(e);
            }
        }
        Ok(task.state.clone())
    }

    pub fn kill(&mut self, id: &str, number: i32, all: bool) -> io::Result<()> {
        let task = self.get(id)?;
        if all && let Some(cgroup) = &task.cgroup {
            cgroup.signal(number);
            return Ok(());
        }
        let Some(child) = &task.child else {
            return Err(io::Error::new(
                io::ErrorKind::NotFound,
                format!("container {id:?} has exited"),
            ));
        };
        pidfd_signal(child.pidfd.as_fd(), number)
            .context(|| format!("send signal {number} to container {id:?}"))?;
        if all {
            // Without a cgroup, we know only the exec processes. The kernel kills the rest with the first process of their PID
            // namespace.
            self.signal_execs(id, number);
        }
        Ok(())
    }

    /// Sends a signal to every exec process of a container, best effort.
    fn signal_execs(&self, id: &str, number: i32) {
        for exec in self.execs.values().filter(|e| e.container == id) {
            let _ = pidfd_signal(exec.child.pidfd.as_fd(), number);
        }
    }

    /// Removes a container, killing it first.
    pub fn remove(&mut self, poll: &mut Poll, id: &str) -> io::Result<()> {
        if !self.tasks.contains_key(id) {
            return Ok(());
        }
        self.end(poll, id);
        if let Some(cgroup) = self.get(id)?.cgroup.clone() {
            // Other containers may exit meanwhile, and `wait` reports each exit only once.
            cgroup.remove(|| self.reap(poll))?;
        }
        let mut task = self.tasks.remove(id).expect("looked up above");
        task.close(poll);
        if let Some(all) = &task.spec_hooks {
            let state = hooks::state(id, "stopped", None, &self.sandbox.dir, &task.annotations);
            let _ = hooks::run("poststop", all.poststop(), &state);
        }
        // A full disk must not keep a pod from stopping. A stale entry only names a process and a cgroup that are gone.
        let _ = self.save();
        Ok(())
    }

    /// Kills a container's processes and waits for its first one.
    fn end(&mut self, poll: &mut Poll, id: &str) {
        self.signal_execs(id, libc::SIGKILL);
        let Some(task) = self.tasks.get(id) else { return };
        let Some(child) = &task.child else { return };
        let _ = pidfd_signal(child.pidfd.as_fd(), libc::SIGKILL);
        self.wait_until(poll, |tasks| {
            tasks.tasks.get(id).is_none_or(|t| t.child.is_none())
        });
    }

    /// Reaps all children until `done`. The first process of a PID namespace exits only after the others are reaped, and exec
    /// processes are our children. Use it only for conditions that SIGKILL guarantees.
    fn wait_until(&mut self, poll: &mut Poll, done: impl Fn(&Self) -> bool) {
        while !done(self) {
            match rustix::process::wait(WaitOptions::empty()) {
                Ok(Some((pid, status))) => self.ended(poll, pid.as_raw_nonzero().get() as u32, status),
                Ok(None) | Err(rustix::io::Errno::INTR) => (),
                Err(_) => return,
            }
        }
    }

    pub fn update(&mut self, id: &str, resources: serde_json::Value) -> io::Result<()> {
        let cgroup = self.get(id)?.cgroup.clone();
        change_limits(cgroup.as_ref(), &format!("container {id:?}"), resources)
    }

    pub fn update_pod(&mut self, resources: serde_json::Value) -> io::Result<()> {
        change_limits(self.cgroup.as_ref(), "the pod", resources)
    }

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
            groups: container::Groups::of(&task.annotations),
            agent: None,
        })?;
        // An exec has no state in which to keep notes; its deviations show in its behaviour.
        let _ = running.notes;
        let number = self.next_exec;
        self.next_exec += 1;
        let console = running.console.as_ref().map(duplicate).transpose()?;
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

    /// Sends a signal to a process started by [`Tasks::exec`].
    pub fn kill_exec(&mut self, exec: u64, number: i32) -> io::Result<()> {
        let exec = self
            .execs
            .get(&exec)
            .ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "no such exec"))?;
        pidfd_signal(exec.child.pidfd.as_fd(), number)
    }

    pub fn attach(&mut self, poll: &mut Poll, id: &str) -> io::Result<(StreamKinds, Vec<OwnedFd>)> {
        self.get(id)?.attach(poll)
    }

    /// Sets the size of a terminal.
    pub fn resize(&mut self, id: &str, exec: Option<u64>, columns: u16, rows: u16) -> io::Result<()> {
        let size = rustix::termios::Winsize {
            ws_col: columns,
            ws_row: rows,
            ws_xpixel: 0,
            ws_ypixel: 0,
        };
        let terminal = match exec {
            Some(number) => self.execs.get(&number).and_then(|e| e.console.as_ref()),
            None => {
                let task = self.tasks.get(id).ok_or_else(|| not_found(id))?;
                if task.terminal {
                    task.streams.first().map(|(_, stream)| &stream.fd)
                } else {
                    None
                }
            }
        };
        let terminal = terminal.ok_or_else(|| invalid("the process has no terminal"))?;
        Ok(rustix::termios::tcsetwinsize(terminal, size)?)
    }

    /// Handles a readable stream.
    pub fn output(&mut self, poll: &mut Poll, id: &str, token: u64, flags: EventFlags) {
        let Some(task) = self.tasks.get_mut(id) else {
            return;
        };
        if flags.contains(EventFlags::OUT) {
            task.flush_input(poll);
        }
        if flags.intersects(EventFlags::IN | EventFlags::HUP | EventFlags::ERR) {
            self.buffer.resize(CHUNK, 0);
            task.read(poll, token, &mut self.buffer, ROUNDS);
        }
    }

    pub fn sink(&mut self, poll: &mut Poll, id: &str, token: u64, flags: EventFlags) {
        if let Some(task) = self.tasks.get_mut(id) {
            task.sink(poll, token, flags);
        }
    }

    pub fn input(&mut self, poll: &mut Poll, id: &str, token: u64) {
        if let Some(task) = self.tasks.get_mut(id) {
            task.input(poll, token);
        }
    }

    pub fn reap(&mut self, poll: &mut Poll) {
        while let Ok(Some((pid, status))) = rustix::process::wait(WaitOptions::NOHANG) {
            self.ended(poll, pid.as_raw_nonzero().get() as u32, status);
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
        self.events.push(Event::Exited(task.state.clone()));
        let _ = self.save();
    }

    pub fn stop(&mut self, poll: &mut Poll) -> io::Result<()> {
        let ids: Vec<String> = self.tasks.keys().cloned().collect();
        let mut first_error = None;
        for id in ids {
            if let Err(e) = self.remove(poll, &id) {
                first_error.get_or_insert(e);
            }
        }
        if let Some(pause) = &self.pause {
            let _ = pidfd_signal(pause.child.pidfd.as_fd(), libc::SIGKILL);
            self.wait_until(poll, |tasks| tasks.pause.is_none());
        }
        if let Some(cgroup) = self.cgroup.clone() {
            match cgroup.remove(|| self.reap(poll)) {
                Ok(()) => self.cgroup = None,
                Err(e) => {
                    first_error.get_or_insert(e);
                }
            }
        }
        first_error.map_or(Ok(()), Err)
    }
}

fn exit(status: WaitStatus, oom_killed: bool) -> Exit {
    let signal = status.terminating_signal();
    let code = status.exit_status().or(signal.map(|s| 128 + s)).unwrap_or(255);
    Exit {
        code,
        signal,
        oom_killed,
        finished_at: now(),
    }
}

fn change_limits(cgroup: Option<&Cgroup>, of: &str, resources: serde_json::Value) -> io::Result<()> {
    let resources: LinuxResources =
        serde_json::from_value(resources).context(|| "read the resources".into())?;
    match cgroup {
        Some(cgroup) => cgroup.apply(&resources, None).map(drop),
        None => Err(io::Error::new(
            io::ErrorKind::Unsupported,
            format!("{of} has no cgroup"),
        )),
    }
}
