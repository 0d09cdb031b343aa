//! Container creation on the side of the creator: the supervisor or `skiff oci create`.

use std::{
    io,
    os::fd::{AsFd, BorrowedFd, OwnedFd},
    time::Duration,
};

use oci_spec::runtime::{LinuxIdMapping, LinuxNamespaceType, Mount};
use rustix::net::sockopt::{Timeout, set_socket_timeout};
use skiff_sys::{
    idmap::{IdRange, write_id_maps},
    process::{Child, Forked},
};

use super::{
    Agent, FromChild, Plan, ToChild,
    fork::{fork_after, make_child, prefer_cgroup},
    hooks, init,
    net_devices::MovedDevices,
    network,
};
use crate::{cgroup::Cgroup, error::Context, rootfs, wire};

/// How long a new process may take to become ready (a bind mount's file server may not answer).
const READY_TIMEOUT: Duration = Duration::from_secs(120);

/// A process that waits for its start.
#[derive(Debug)]
pub(crate) struct WaitingProcess {
    pub child: Child,
    /// The process's gate, for [`super::start`]; of no use when the plan had a gate of its own.
    pub gate: OwnedFd,
    /// The master of its terminal.
    pub console: Option<OwnedFd>,
    /// The process's mount namespace, if that is the only way to find the container's other processes.
    pub mount_namespace: Option<OwnedFd>,
    /// Notes on deviations from the configuration.
    pub notes: Vec<String>,
    /// Whether the process has already been told to start; [`super::started`] waits for the exec.
    pub started: bool,
}

/// Creates a container up to the exec of its process. `meanwhile` is called while the process sets up its
/// mounts, and returns whether the process should start as soon as it is ready, without a start message.
///
/// # Errors
/// Any failure in the creator or the new process. Only the cgroup is left behind.
pub(crate) fn create(mut plan: Plan, meanwhile: impl FnOnce(&Child) -> bool) -> io::Result<WaitingProcess> {
    plan.prepared_mounts = rootfs::prepared::mounts(&plan.spec, &plan.bundle, &plan.rootfs)?;
    // The many directories of v1 are created while the child sets up its mounts.
    let clone_target = match &plan.cgroup {
        Some(cgroup) if cgroup.is_clone_target() => {
            cgroup.make()?;
            cgroup.clone_target()?
        }
        _ => None,
    };
    let (ours, theirs) = wire::pair()?;
    let home = network::OriginalNetns::for_plan(&plan);
    if home.is_some() {
        plan.new &= !(libc::CLONE_NEWNET as u64);
    }
    let (forked, is_cloned_into_cgroup) = prefer_cgroup(clone_target, |cgroup| make(&plan, cgroup))?;
    let Forked::Parent(child) = forked else {
        drop(ours);
        let clone_info = init::CloneInfo {
            in_cgroup: is_cloned_into_cgroup,
            awaits_network: home.is_some(),
        };
        init::run(&plan, clone_info, theirs)
    };
    drop(theirs);
    let mut given = None;
    let mut created = WaitingProcess {
        child,
        gate: ours,
        console: None,
        mount_namespace: None,
        notes: Vec::new(),
        started: false,
    };
    let prepared = prepare(
        &plan,
        &created.child,
        &created.gate,
        is_cloned_into_cgroup,
        home,
        &mut given,
    )
    .and_then(|deviations| {
        created.started = meanwhile(&created.child);
        if created.started {
            send_to_child(&created.gate, &ToChild::Start, &[])?;
        }
        ready(&plan, &mut created)?;
        created.notes.extend(deviations);
        Ok(())
    });
    if let Err(e) = prepared {
        // Take the devices back before the kill, while their namespace still exists.
        if let Some(given) = &mut given {
            given.move_back();
        }
        kill_and_reap(&created.child);
        return Err(e);
    }
    Ok(created)
}

/// Tells a process with its own gate that it may outlive its creator, because other commands can find it.
pub(crate) fn keep(created: &WaitingProcess) -> io::Result<()> {
    wire::send(&created.gate, &ToChild::Kept, &[])
}

/// Kills and reaps a child that is not wanted any more.
pub(crate) fn kill_and_reap(child: &Child) {
    super::kill_if_running(&child.pidfd);
    reap(child);
}

/// Waits for a child to exit.
pub(super) fn reap(child: &Child) {
    // The wait fails if the child has been reaped already.
    let _ = rustix::process::waitid(
        rustix::process::WaitId::PidFd(child.pidfd.as_fd()),
        rustix::process::WaitIdOptions::EXITED,
    );
}

/// Clones the child into its namespaces. Two kinds are joined before the clone: a user namespace, which must
/// own the new ones, and a PID namespace, which only a child can enter. Namespaces over which the user
/// namespace may have no privilege are joined even earlier.
fn make(plan: &Plan, cgroup: Option<BorrowedFd<'_>>) -> io::Result<Forked> {
    let find = |kind| plan.join.iter().find(|j| j.kind == kind);
    let early = [find(LinuxNamespaceType::User), find(LinuxNamespaceType::Pid)];
    let others = || {
        let later = |kind| {
            use LinuxNamespaceType::{Mount, Pid, User};
            matches!(kind, Mount | Pid | User)
        };
        let all = if plan.has_user_namespace() {
            &plan.join[..]
        } else {
            &[]
        };
        all.iter().filter(move |join| !later(join.kind))
    };
    if early.iter().all(Option::is_none) && others().next().is_none() {
        return make_child(plan.new, cgroup);
    }
    let enter = || {
        for join in others() {
            // An unprivileged user may join only from inside the user namespace, where the child retries.
            let _ = rustix::thread::move_into_link_name_space(join.fd.as_fd(), None);
        }
        for join in early.iter().flatten() {
            rustix::thread::move_into_link_name_space(join.fd.as_fd(), None)
                .context(|| format!("join the {} namespace", join.kind))?;
        }
        Ok(())
    };
    fork_after(plan.spec.process().as_ref(), enter, plan.new, cgroup)
}

/// Does the setup that only the creator can do. Returns notes on deviations from the configuration.
fn prepare(
    plan: &Plan,
    child: &Child,
    socket: &OwnedFd,
    cloned_into_cgroup: bool,
    home: Option<network::OriginalNetns>,
    given: &mut Option<MovedDevices>,
) -> io::Result<Vec<String>> {
    set_socket_timeout(socket, Timeout::Recv, Some(READY_TIMEOUT))?;
    if plan.new & libc::CLONE_NEWUSER as u64 != 0 {
        let linux = plan.spec.linux().as_ref();
        let uids = ranges(linux.and_then(|l| l.uid_mappings().as_deref()));
        let gids = ranges(linux.and_then(|l| l.gid_mappings().as_deref()));
        write_id_maps(child.pid, &uids, &gids)
            .context(|| "write the id maps of the user namespace".into())?;
        send_to_child(socket, &ToChild::Mapped, &[])?;
    }
    if let Some(home) = home {
        send_to_child(socket, &ToChild::Network, &[home.make(cloned_into_cgroup)?])?;
    }
    if let Some(devices) = plan.spec.linux().as_ref().and_then(|l| l.net_devices().as_ref())
        && !devices.is_empty()
    {
        *given = Some(MovedDevices::move_into(devices, network_namespace(plan, child)?)?);
    }
    let (tasks_files, deviations) = match &plan.cgroup {
        Some(cgroup) => {
            let settled = place_in_cgroup(cgroup, plan, child, socket, cloned_into_cgroup)?;
            if let Some(owner) = cgroup_owner(plan, child)? {
                cgroup.delegate(owner)?;
            }
            settled
        }
        None => Default::default(),
    };
    send_to_child(socket, &ToChild::Go, &tasks_files)?;
    Ok(deviations)
}

/// Returns the UID, in our namespace, that should own the container's cgroup. As in runc, that is the
/// container's user if it has user and cgroup namespaces and a writable cgroup mount.
fn cgroup_owner(plan: &Plan, child: &Child) -> io::Result<Option<u32>> {
    let writable = |mount: &Mount| {
        let options = mount.options().iter().flatten();
        matches!(mount.typ().as_deref(), Some("cgroup" | "cgroup2"))
            && options.clone().all(|word| !matches!(word.as_str(), "ro" | "rro"))
    };
    if !plan.has_user_namespace()
        || !plan.wants(LinuxNamespaceType::Cgroup)
        || !plan.spec.mounts().iter().flatten().any(writable)
        || !rustix::process::geteuid().is_root()
    {
        return Ok(None);
    }
    let user = plan
        .spec
        .process()
        .as_ref()
        .map_or(0, |process| process.user().uid());
    let path = format!("/proc/{}/uid_map", child.pid);
    let map = std::fs::read_to_string(&path).context(|| format!("read {path}"))?;
    let owner = map.lines().find_map(|line| {
        let mut numbers = line.split_whitespace().map(str::parse::<u32>);
        let (Some(Ok(inside)), Some(Ok(outside)), Some(Ok(size))) =
            (numbers.next(), numbers.next(), numbers.next())
        else {
            return None;
        };
        user.checked_sub(inside)
            .filter(|offset| *offset < size)
            .map(|offset| outside + offset)
    });
    Ok(owner)
}

/// Serves the child's requests until it is ready, and adds what it sends to `created`.
fn ready(plan: &Plan, created: &mut WaitingProcess) -> io::Result<()> {
    let child = &created.child;
    let socket = &created.gate;
    loop {
        let (message, fds) = wire::receive::<FromChild>(socket).map_err(|e| match e.kind() {
            io::ErrorKind::UnexpectedEof => {
                io::Error::other("the container's init process died during setup")
            }
            io::ErrorKind::WouldBlock => io::Error::new(
                io::ErrorKind::TimedOut,
                format!("the container was not ready in {READY_TIMEOUT:?}"),
            ),
            _ => e,
        })?;
        match message {
            FromChild::NeedHooks => {
                // All mounts are done, and hooks may take arbitrarily long.
                set_socket_timeout(socket, Timeout::Recv, None)?;
                if let Some(all) = plan.spec.hooks() {
                    let state = plan.state("creating", child.pid);
                    #[allow(deprecated, reason = "prestart hooks must still run")]
                    hooks::run("prestart", all.prestart(), &state)?;
                    hooks::run("createRuntime", all.create_runtime(), &state)?;
                }
                wire::send(socket, &ToChild::HooksDone, &[])?;
            }
            FromChild::NeedMount(at) => {
                let tree = rootfs::prepared::late(&plan.spec, &plan.bundle, at, child.pid)?;
                let answer = fds
                    .first()
                    .ok_or_else(|| io::Error::other("the mount request has no reply socket"))?;
                wire::send(answer, &(), &[tree.as_fd()])?;
            }
            FromChild::Console => created.console = fds.into_iter().next(),
            FromChild::MountNamespace => created.mount_namespace = fds.into_iter().next(),
            FromChild::Ready(notes) => {
                created.notes = notes;
                return Ok(());
            }
            FromChild::Failed(failure) => return Err(failure.into()),
            FromChild::Listener => {
                let agent = Agent::from_spec(&plan.spec, || plan.state("creating", child.pid));
                let (Some(agent), Some(listener)) = (agent, fds.first()) else {
                    return Err(io::Error::other("there is no seccomp agent"));
                };
                agent.send_listener(child.pid, listener)?;
            }
        }
    }
}

/// Prepares the cgroup and moves the child in, unless it was cloned into it or moves itself. Returns the
/// files that it needs to move itself, and notes on deviations from the configuration.
fn place_in_cgroup(
    cgroup: &Cgroup,
    plan: &Plan,
    child: &Child,
    socket: &OwnedFd,
    is_cloned_into_cgroup: bool,
) -> io::Result<(Vec<OwnedFd>, Vec<String>)> {
    if !cgroup.is_clone_target() {
        cgroup.make()?;
    }
    let mut deviations = Vec::new();
    if !cgroup.needs_process() {
        deviations = limit(cgroup, plan)?;
    }
    let tasks_files = cgroup.tasks_files()?;
    if tasks_files.is_empty()
        && !is_cloned_into_cgroup
        && let Err(e) = cgroup.attach(child.pid)
    {
        return Err(reason(socket).unwrap_or(e));
    }
    if cgroup.needs_process() {
        deviations = limit(cgroup, plan)?;
    }
    Ok((tasks_files, deviations))
}

/// Sets the limits of a container. Returns notes on deviations from the configuration.
fn limit(cgroup: &Cgroup, plan: &Plan) -> io::Result<Vec<String>> {
    match &plan.resources {
        Some(resources) => cgroup.apply(resources, plan.device_filters.as_deref()),
        None => Ok(Vec::new()),
    }
}

/// The network namespace that the child has, or is about to join.
fn network_namespace(plan: &Plan, child: &Child) -> io::Result<OwnedFd> {
    match plan.join.iter().find(|j| j.kind == LinuxNamespaceType::Network) {
        Some(join) => Ok(join.fd.try_clone()?),
        None => super::open_namespace(child.pid, "net"),
    }
}

/// Returns the child's own error, if that is why it could not be moved: it sets up its mounts concurrently
/// and may have exited.
fn reason(socket: &OwnedFd) -> Option<io::Error> {
    let soon = rustix::event::Timespec {
        tv_sec: 0,
        tv_nsec: 100_000_000,
    };
    let flags = rustix::event::PollFlags::IN;
    if rustix::event::poll(&mut [rustix::event::PollFd::new(socket, flags)], Some(&soon)).ok()? == 0 {
        return None;
    }
    match wire::receive::<FromChild>(socket) {
        Ok((FromChild::Failed(failure), _)) => Some(failure.into()),
        _ => None,
    }
}

/// Sends a message to the child. A child that has failed and exited has left its error in the socket, which
/// is read next.
fn send_to_child(socket: &OwnedFd, message: &ToChild, fds: &[OwnedFd]) -> io::Result<()> {
    let fds: Vec<_> = fds.iter().map(AsFd::as_fd).collect();
    match wire::send(socket, message, &fds) {
        Err(e) if e.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        done => done,
    }
}

/// Converts OCI id mappings to the kernel's ranges.
pub(crate) fn ranges(mappings: Option<&[LinuxIdMapping]>) -> Vec<IdRange> {
    mappings
        .unwrap_or_default()
        .iter()
        .map(|m| IdRange {
            inside: m.container_id(),
            outside: m.host_id(),
            size: m.size(),
        })
        .collect()
}
