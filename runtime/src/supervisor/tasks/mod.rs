//! The containers of a pod: their saved state, start, limits and removal. The child modules add creation,
//! execs, streams and exits.

mod creation;
mod execs;
mod exits;
mod leftovers;
mod pause;
mod session;
mod streams;

use std::{
    collections::BTreeMap,
    io,
    os::fd::{AsFd, OwnedFd},
};

use oci_spec::runtime::LinuxResources;
use skiff_support::AtomicFile;
use skiff_sys::process::pidfd_signal;

use self::{execs::ExecProcess, pause::Pause};
use super::{
    ContainerState, Event, Redirect, Sandbox,
    protocol::{self, Hello, STATE},
    server::Poll,
    task::Task,
};
use crate::{
    cgroup::Cgroup,
    container::{self, hooks},
    error::{Context, invalid},
    state::{PodState, SavedContainer},
};

/// Directory in the pod's run directory where overlays are mounted, in the containers' mount namespaces only.
pub(super) const MOUNTPOINT: &str = "rootfs";

/// Bytes read from a stream at once.
const CHUNK: usize = 16 * 1024;

/// The containers and exec processes of a pod.
pub(super) struct Tasks<'a> {
    sandbox: &'a Sandbox,
    redirect: Option<Redirect>,
    /// The pod's user namespace, if it has one.
    users: Option<OwnedFd>,
    /// The supervisor's identity.
    pub hello: Hello,
    cgroup: Option<Cgroup>,
    pause: Option<Pause>,
    tasks: BTreeMap<String, Task>,
    execs: BTreeMap<u64, ExecProcess>,
    next_exec: u64,
    events: Vec<Event>,
    buffer: Vec<u8>,
    /// Whether the state file lacks a change.
    unsaved: bool,
}

fn now() -> i64 {
    jiff::Timestamp::now().as_nanosecond() as i64
}

fn not_found(id: &str) -> io::Error {
    io::Error::new(
        io::ErrorKind::NotFound,
        format!("no container {id:?} in this pod"),
    )
}

impl<'a> Tasks<'a> {
    /// Creates the pod's cgroup and, when asked for, its shared PID namespace.
    pub fn new(sandbox: &'a Sandbox, redirect: Option<Redirect>, users: Option<OwnedFd>) -> io::Result<Self> {
        let pid = std::process::id();
        let hello = Hello {
            pid,
            start_time: container::exec::start_time(pid)?,
            protocol: protocol::VERSION,
        };
        let cgroup = sandbox.cgroup.as_deref().map(Cgroup::ours).transpose()?;
        cgroup.iter().try_for_each(Cgroup::make)?;
        let mut tasks = Tasks {
            sandbox,
            redirect,
            users,
            hello,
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
                // The failure to prepare the pod is the error to report.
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

    pub fn is_any_running(&self) -> bool {
        self.tasks.values().any(|task| task.child.is_some())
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
            pid: self.hello.pid,
            start_time: self.hello.start_time,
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
        let started = if task.started_at_once {
            container::started(&gate, None)
        } else {
            container::start(&gate, None)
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
                    crate::container::kill_if_running(&child.pidfd);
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
            // Without a cgroup, we know only the exec processes. The kernel kills the rest with the first
            // process of their PID namespace.
            self.signal_execs(id, number);
        }
        Ok(())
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
            // Source: runtime-spec, "poststop": the lifecycle continues if a hook fails.
            let _ = hooks::run("poststop", all.poststop(), &state);
        }
        // The save can wait, because a stale entry only names a process and a cgroup that are gone.
        self.unsaved = true;
        Ok(())
    }

    /// Kills a container's processes and waits for its first one.
    fn end(&mut self, poll: &mut Poll, id: &str) {
        self.signal_execs(id, libc::SIGKILL);
        let Some(task) = self.tasks.get(id) else { return };
        let Some(child) = &task.child else { return };
        crate::container::kill_if_running(&child.pidfd);
        self.wait_until(poll, |tasks| {
            tasks.tasks.get(id).is_none_or(|t| t.child.is_none())
        });
    }

    pub fn update(&mut self, id: &str, resources: serde_json::Value) -> io::Result<()> {
        let cgroup = self.get(id)?.cgroup.clone();
        change_limits(cgroup.as_ref(), &format!("container {id:?}"), resources)
    }

    pub fn update_pod(&mut self, resources: serde_json::Value) -> io::Result<()> {
        change_limits(self.cgroup.as_ref(), "the pod", resources)
    }

    pub fn stop(&mut self, poll: &mut Poll) -> io::Result<()> {
        let ids: Vec<String> = self.tasks.keys().cloned().collect();
        let mut result = Ok(());
        for id in ids {
            result = result.and(self.remove(poll, &id));
        }
        if self.sandbox.host_pid && self.cgroup.is_none() {
            // A daemon may have left its container's mount namespace.
            leftovers::kill_all();
        }
        if let Some(pause) = &self.pause {
            crate::container::kill_if_running(&pause.child.pidfd);
            self.wait_until(poll, |tasks| tasks.pause.is_none());
        }
        if let Some(cgroup) = self.cgroup.clone() {
            match cgroup.remove(|| self.reap(poll)) {
                Ok(()) => self.cgroup = None,
                failed => result = result.and(failed),
            }
        }
        result
    }
}

fn change_limits(cgroup: Option<&Cgroup>, owner: &str, resources: serde_json::Value) -> io::Result<()> {
    let resources: LinuxResources =
        serde_json::from_value(resources).context(|| "read the resources".into())?;
    match cgroup {
        Some(cgroup) => cgroup.apply(&resources, None).map(drop),
        None => Err(io::Error::new(
            io::ErrorKind::Unsupported,
            format!("{owner} has no cgroup"),
        )),
    }
}
