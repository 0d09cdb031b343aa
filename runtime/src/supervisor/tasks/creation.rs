//! Creates a container in the pod's namespaces.

use std::{collections::BTreeMap, io, os::fd::AsFd, path::Path, sync::Arc};

use oci_spec::runtime::LinuxNamespaceType;
use rustix::{
    event::epoll::EventFlags,
    fs::{Mode, OFlags},
};
use skiff_sys::pty::open_peer;

use super::{MOUNTPOINT, Tasks};
use crate::{
    cgroup::Cgroup,
    container::{self, Join, Plan, create, exec, schedule::Domain},
    error::{Context, invalid},
    rootfs::prepared,
    seccomp::Filter,
    supervisor::{
        Container, ContainerState,
        log::Log,
        output::{Channel, Stream},
        server::{Poll, Source},
        task::{Stdin, Task, streams},
        users,
    },
};

/// The moment at which a new container executes its program.
#[derive(Clone, Copy, PartialEq)]
enum Start {
    OnRequest,
    AtOnce,
}

impl Tasks<'_> {
    pub fn create(&mut self, poll: &mut Poll, container: Container) -> io::Result<ContainerState> {
        self.make(poll, container, Start::OnRequest)
    }

    /// Creates a container up to its gate, or with [`Start::AtOnce`] lets it pass the gate as soon as it is
    /// ready.
    fn make(&mut self, poll: &mut Poll, container: Container, start: Start) -> io::Result<ContainerState> {
        let Container {
            id,
            mut spec,
            rootfs,
            log,
            log_max_bytes,
            log_files,
            stdin,
            stdin_once,
            cgroup,
            labels,
        } = container;
        if self.tasks.contains_key(&id) {
            return Err(io::Error::new(
                io::ErrorKind::AlreadyExists,
                format!("container {id:?} exists"),
            ));
        }
        if let Some(users) = &self.users {
            users::adopt(&mut spec, users);
        }
        let process = spec
            .process()
            .as_ref()
            .ok_or_else(|| invalid("the configuration has no process"))?;
        let terminal = process.terminal().unwrap_or(false);
        let log = log.map(|path| Log::open(&path, log_max_bytes, log_files));
        let log = log.transpose()?;
        let seccomp = Filter::for_spec(&spec, self.node().map(|dir| dir.join("seccomp")).as_deref())?;
        let domain = Domain::from_spec(&spec);
        let keyring = container::keyring::unique_name(&id)?;
        let stdin = if stdin { Stdin::Pipe } else { Stdin::Null };
        let (stdio, ours) = streams(process, stdin, self.sandbox.users)?;
        let mountpoint = self.sandbox.dir.join(MOUNTPOINT);

        let prepared_root = match (&self.users, self.sandbox.users) {
            (Some(users), Some(first)) => Some(prepared::root(&rootfs, &mountpoint, users, first, &spec)?),
            _ => None,
        };
        let mut plan = Plan {
            id: id.clone(),
            bundle: self.sandbox.dir.clone(),
            rootfs,
            prepared_root,
            mountpoint,
            new: libc::CLONE_NEWNS as u64,
            join: Vec::new(),
            cgroup: None,
            resources: None,
            device_filters: self.node().map(|dir| dir.join("device-filters")),
            seccomp: seccomp.clone(),
            stdio,
            die_with_parent: true,
            no_pivot: false,
            keyring: Some(keyring.clone()),
            preserve_fds: 0,
            prepared_mounts: Default::default(),
            gate: None,
            spec: Arc::new(spec),
        };
        self.namespaces(&mut plan)?;
        let spec_hooks = plan.spec.hooks().clone().map(Box::new);
        let annotations = plan.spec.annotations().clone();
        plan.resources = plan.spec.linux().as_ref().and_then(|l| l.resources().clone());
        plan.cgroup = cgroup.as_deref().map(Cgroup::ours).transpose()?;
        let cgroup = plan.cgroup.clone();
        let created = match create::create(plan, |_| start == Start::AtOnce) {
            Ok(created) => created,
            Err(e) => {
                if let Some(cgroup) = &cgroup {
                    // The failure to create is the error to report. The cgroup goes with the pod's at the
                    // latest.
                    let _ = cgroup.remove(|| ());
                }
                return Err(e);
            }
        };
        let start_time = exec::start_time(created.child.pid)?;
        let state = ContainerState {
            id: id.clone(),
            pid: created.child.pid,
            started_at: 0,
            exit: None,
            labels,
            notes: created.notes,
        };
        let mut task = Task {
            state: state.clone(),
            start_time,
            child: Some(created.child),
            gate: Some(created.gate),
            started_at_once: created.started,
            cgroup,
            mount_namespace: created.mount_namespace,
            seccomp,
            keyring,
            domain,
            spec_hooks,
            annotations,
            terminal,
            // The container runs also if the supervisor cannot hold the terminal's other end.
            console: created
                .console
                .as_ref()
                .and_then(|master| open_peer(master.as_fd()).ok()),
            streams: Vec::new(),
            stdin: ours.stdin,
            stdin_once,
            log,
            sinks: Vec::new(),
            inputs: BTreeMap::new(),
            typed: Vec::new(),
        };
        let stdout = created.console.or(ours.stdout);
        for (fd, channel) in [(stdout, Channel::Stdout), (ours.stderr, Channel::Stderr)] {
            if let Some(fd) = fd {
                let stream = Stream::new(fd, channel)?;
                let token = poll.add(&stream.fd, Source::Output(id.clone()), EventFlags::IN)?;
                task.streams.push((token, stream));
            }
        }
        // Cleanup finds processes in the pod's cgroup, so the caller need not wait for the save. Outside that
        // cgroup, only processes that ran no set-user-ID program die with us.
        let is_found = match (&self.cgroup, &task.cgroup) {
            (Some(pod), Some(own)) => pod.holds(own),
            _ => false,
        };
        self.tasks.insert(id, task);
        self.unsaved = true;
        if !is_found && let Err(e) = self.save() {
            // The first failure is the error to report. What is left goes with the pod.
            let _ = self.remove(poll, &state.id);
            return Err(e);
        }
        Ok(state)
    }

    /// Returns the directory that all pods of the node share: `<run dir>` for `<run dir>/pods/<uid>`.
    fn node(&self) -> Option<&Path> {
        self.sandbox.dir.parent()?.parent()
    }

    /// Selects a container's namespaces from the pod's settings and its own list.
    fn namespaces(&self, plan: &mut Plan) -> io::Result<()> {
        let listed = plan
            .spec
            .linux()
            .as_ref()
            .and_then(|l| l.namespaces().clone())
            .unwrap_or_default();
        let mut own_pid = !self.sandbox.shared_pid && !self.sandbox.host_pid;
        for ns in &listed {
            let Some(path) = ns.path() else {
                // The other namespaces are the pod's, which are ours. The process creates its cgroup and time
                // namespaces itself.
                if ns.typ() == LinuxNamespaceType::User {
                    plan.new |= libc::CLONE_NEWUSER as u64;
                }
                continue;
            };
            let fd = rustix::fs::open(path, OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty())
                .context(|| format!("open the namespace {path:?}"))?;
            if ns.typ() == LinuxNamespaceType::Pid {
                own_pid = false;
            }
            plan.join.push(Join { kind: ns.typ(), fd });
        }
        if own_pid {
            plan.new |= libc::CLONE_NEWPID as u64;
        }
        if let Some(pause) = &self.pause
            && !plan.join.iter().any(|j| j.kind == LinuxNamespaceType::Pid)
        {
            plan.join.push(Join {
                kind: LinuxNamespaceType::Pid,
                fd: pause.namespace.try_clone()?,
            });
        }
        Ok(())
    }

    /// Creates and starts a container, and removes it if the start fails.
    pub fn run(&mut self, poll: &mut Poll, container: Container) -> io::Result<ContainerState> {
        let id = container.id.clone();
        // Before the start there is nothing to do, unless a hook runs then.
        let start = match container.spec.hooks() {
            None => Start::AtOnce,
            Some(_) => Start::OnRequest,
        };
        self.make(poll, container, start)?;
        let started = self.start(poll, &id);
        if started.is_err() {
            // The first failure is the error to report. What is left goes with the pod.
            let _ = self.remove(poll, &id);
        }
        started
    }
}
