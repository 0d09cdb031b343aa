//! The container's first process, from the clone to the exec.

use std::{
    fs,
    io::{self, Write},
    os::fd::{AsFd, AsRawFd, OwnedFd},
    path::Path,
};

use nix::sched::CloneFlags;
use oci_spec::runtime::{Capability, Hooks, Linux, LinuxNamespaceType, Mount, Process, User};
use rustix::event::{PollFd, PollFlags, Timespec};

use super::{
    FromChild, Groups, Join, Plan, Stdio, ToChild, exec, hooks, keyring, network, privileges,
    process::{self, Dev},
    schedule,
};
use crate::{
    cgroup::{self, hierarchy},
    error::{Context, Failure, invalid},
    rootfs::{self, Cgroups, EnterOptions, Root},
    supervisor::RootFs,
    wire,
};

/// The conditions under which the new process was cloned.
#[derive(Clone, Copy, Debug)]
pub(super) struct CloneInfo {
    /// Whether the process was cloned into its cgroup.
    pub in_cgroup: bool,
    /// Whether the creator creates the network namespace concurrently, and sends it.
    pub awaits_network: bool,
}

/// Runs in the new process and never returns.
pub(super) fn run(plan: &Plan, clone_info: CloneInfo, socket: OwnedFd) -> ! {
    let guarded = std::panic::AssertUnwindSafe(|| set_up(plan, clone_info, &socket));
    let error = match std::panic::catch_unwind(guarded) {
        Err(_) => io::Error::other("the container's init process panicked during setup"),
        Ok(Err(e)) => e,
        Ok(Ok(program)) => {
            // From here on, errors go to the process that starts us.
            let starter = match &plan.gate {
                None => socket,
                Some(gate) => {
                    // Wait until later commands can find us; until then we exit with the creator.
                    if !matches!(wire::receive::<ToChild>(&socket), Ok((ToChild::Kept, _))) {
                        skiff_sys::process::exit(1);
                    }
                    drop(socket);
                    match accept(gate) {
                        Ok(starter) => starter,
                        Err(_) => skiff_sys::process::exit(1),
                    }
                }
            };
            let error = begin(plan, program, &starter);
            // If the starter is gone, the exit code is all that can be reported.
            let _ = wire::send(&starter, &FromChild::Failed(Failure::from(error)), &[]);
            skiff_sys::process::exit(1)
        }
    };
    // If the creator is gone, the exit code is all that can be reported.
    let _ = wire::send(&socket, &FromChild::Failed(Failure::from(error)), &[]);
    skiff_sys::process::exit(1)
}

/// Waits for a client that sends `Start`. A client that disconnects without a message is ignored.
fn accept(gate: &OwnedFd) -> io::Result<OwnedFd> {
    loop {
        let starter = match rustix::net::accept_with(gate, rustix::net::SocketFlags::CLOEXEC) {
            Err(rustix::io::Errno::INTR | rustix::io::Errno::CONNABORTED) => continue,
            done => done?,
        };
        match wire::receive::<ToChild>(&starter) {
            Ok((ToChild::Start, _)) => return Ok(starter),
            Ok((ToChild::Show, _)) => {
                // A failure concerns only the command that has asked, which sees the socket close.
                let _ = show_namespaces(&starter);
            }
            _ => (),
        }
    }
}

fn show_namespaces(to: &OwnedFd) -> io::Result<()> {
    // A kernel may lack one.
    let open = |(kind, _): &(&str, _)| fs::File::open(format!("/proc/self/ns/{kind}")).ok();
    let open: Vec<_> = exec::NAMESPACES.iter().filter_map(open).collect();
    let fds: Vec<_> = open.iter().map(AsFd::as_fd).collect();
    wire::send(to, &(), &fds)
}

/// Runs from the start message to the exec. Returns only on failure.
fn begin(plan: &Plan, program: process::Program, starter: &OwnedFd) -> io::Error {
    if plan.gate.is_none() {
        match wire::receive::<ToChild>(starter) {
            Ok((ToChild::Start, _)) => (),
            // The creator is gone, so no start will ever come.
            _ => skiff_sys::process::exit(1),
        }
    }
    // Hooks in the container may do no more than its processes.
    if let Err(e) = program.confine(starter.as_fd()) {
        return e;
    }
    if let Some(all) = plan.spec.hooks() {
        let state = plan.state("created", std::process::id());
        let hooks = hooks::inside(all.start_container(), &program.environment());
        if let Err(e) = hooks::run("startContainer", &hooks, &state) {
            return e;
        }
    }
    program.execute()
}

fn expect(socket: &OwnedFd, message: &ToChild) -> io::Result<()> {
    let (got, _) = wire::receive::<ToChild>(socket)?;
    if got == *message {
        Ok(())
    } else {
        Err(invalid(format!("expected {message:?}, got {got:?}")))
    }
}

/// Takes the new process from the clone to the point where it waits for its start. The order of the steps is
/// security-relevant. So is the lifetime of descriptors: the last step closes them by number, so all that the
/// steps open must be dropped before it.
fn set_up(plan: &Plan, clone_info: CloneInfo, socket: &OwnedFd) -> io::Result<process::Program> {
    if plan.new & libc::CLONE_NEWUSER as u64 != 0 {
        expect(socket, &ToChild::Mapped)?;
    }
    enter_namespaces(plan)?;
    if plan.is_tracked_by_mount_namespace() {
        let namespace = super::open_namespace("self", "mnt")?;
        wire::send(socket, &FromChild::MountNamespace, &[namespace.as_fd()])?;
    }
    let process = plan.spec.process().as_ref();
    let process = process.ok_or_else(|| invalid("the configuration has no process"))?;
    let mut notes = Vec::new();
    process::early(process, &mut notes)?;
    let setup = Setup {
        plan,
        clone_info,
        socket,
        process,
        linux: &super::linux(&plan.spec),
        mounts: plan.spec.mounts().as_deref().unwrap_or_default(),
        groups: Groups::from_annotations(plan.spec.annotations()),
    };

    let mut early_root = None;
    if plan.has_user_namespace() {
        early_root = setup.mount_root_early()?;
        become_root(Some(process.user()), setup.groups)?;
    }
    // The call fails only in a group leader, which a new child is not.
    let _ = rustix::process::setsid();
    if let Some(name) = &plan.keyring {
        keyring::join(name, &mut notes)?;
    }
    if plan.has_namespace(LinuxNamespaceType::Uts) {
        setup.set_host_and_domain_name()?;
    }

    let mut root = match early_root {
        Some(root) => root,
        None => setup.mount_root()?,
    };
    if clone_info.awaits_network {
        root.enter_network_with(|| setup.enter_network());
    } else {
        setup.enter_network()?;
    }
    root.join_cgroup_with(|| setup.join_cgroup());
    setup.populate_root(&mut root)?;
    // Entering the network namespace and the cgroup must precede anything that the container runs.
    root.enter_network()?;
    root.join_cgroup()?;

    // The limits must apply before the hooks or, without hooks, before the program.
    if let Some(hooks) = plan.spec.hooks() {
        setup.wait_for_limits()?;
        setup.run_create_hooks(hooks, &root)?;
    }
    let console = setup.open_console(&mut root)?;
    setup.hide_paths(&mut root, HidePhase::Late)?;
    notes.extend(setup.enter_root(root)?);

    if plan.spec.hooks().is_none() {
        setup.wait_for_limits()?;
    }
    process::streams(&plan.stdio, console.as_ref(), process.user().uid(), setup.dev())?;
    drop(console);
    schedule::Domain::from_spec(&plan.spec).enter()?;
    setup.prepare_program(notes)
}

/// The inputs of the steps of [`set_up`], which follow in the order of their first use.
struct Setup<'a> {
    plan: &'a Plan,
    clone_info: CloneInfo,
    /// The connection to the creator.
    socket: &'a OwnedFd,
    process: &'a Process,
    linux: &'a Linux,
    mounts: &'a [Mount],
    groups: Groups,
}

/// The moment at which a path is masked or made read-only.
#[derive(Clone, Copy, PartialEq)]
enum HidePhase {
    /// Before the mounts below `/sys`, which wait for the creator.
    Early,
    /// After the hooks and the terminal.
    Late,
}

impl Setup<'_> {
    /// Mounts the root before the switch to the user namespace's root, if its path may be accessible only to
    /// the host's root.
    fn mount_root_early(&self) -> io::Result<Option<Root<'_>>> {
        let plan = self.plan;
        if let Some(tree) = &plan.prepared_root {
            Root::mount_prepared(tree, &plan.mountpoint).map(Some)
        } else if matches!(plan.rootfs, RootFs::Dir(_)) && !plan.shares_mounts() {
            Root::mount(&plan.rootfs, &plan.mountpoint, Some(&plan.spec)).map(Some)
        } else {
            Ok(None)
        }
    }

    fn set_host_and_domain_name(&self) -> io::Result<()> {
        if let Some(name) = self.plan.spec.hostname() {
            nix::unistd::sethostname(name).context(|| format!("set the host name {name:?}"))?;
        }
        if let Some(name) = self.plan.spec.domainname() {
            rustix::system::setdomainname(name.as_bytes())
                .context(|| format!("set the domain name {name:?}"))?;
        }
        Ok(())
    }

    fn mount_root(&self) -> io::Result<Root<'_>> {
        match &self.plan.rootfs {
            RootFs::Dir(dir) if self.plan.shares_mounts() => {
                end_with_creator(self.socket)?;
                Root::mount_shared(dir)
            }
            rootfs => Root::mount(rootfs, &self.plan.mountpoint, Some(&self.plan.spec)),
        }
    }

    /// Enters the network namespace if the creator sends one, brings loopback up, and sets all sysctls.
    fn enter_network(&self) -> io::Result<()> {
        let is_loopback_down = if self.clone_info.awaits_network {
            let (ToChild::Network, fds) = wire::receive::<ToChild>(self.socket)? else {
                return Err(invalid("expected Network"));
            };
            let namespace = fds.first().ok_or_else(|| invalid("no network namespace"))?;
            network::enter(namespace).context(|| "enter the network namespace".into())?;
            // The creator has brought loopback up, unless it has many v1 directories to create.
            !self.clone_info.in_cgroup
        } else {
            self.plan.new & libc::CLONE_NEWNET as u64 != 0
        };
        if is_loopback_down {
            network::loopback_up()?;
        }
        for (key, value) in self.linux.sysctl().iter().flatten() {
            set_sysctl(key, value)?;
        }
        Ok(())
    }

    /// Moves into the cgroup and creates the cgroup namespace. Call it as late as possible: the kernel memory
    /// for later mounts is charged to the new cgroup, which takes time.
    fn join_cgroup(&self) -> io::Result<Cgroups> {
        if !self.clone_info.in_cgroup {
            let (ToChild::Go, tasks_files) = wire::receive::<ToChild>(self.socket)? else {
                return Err(invalid("expected Go"));
            };
            cgroup::enter(&tasks_files)?;
        }
        // Read the host's paths before a cgroup namespace makes our cgroup the root. Only a cgroup mount
        // needs them.
        let is_cgroup = |mount: &Mount| matches!(mount.typ().as_deref(), Some("cgroup" | "cgroup2"));
        let seen = match &self.plan.cgroup {
            _ if !self.mounts.iter().any(is_cgroup) => Ok(Vec::new()),
            Some(cgroup) => cgroup.predicted_membership(),
            None => hierarchy::own(),
        };
        // The clone cannot create the cgroup namespace, because its root would be the creator's cgroup.
        let own_namespace = self.plan.wants(LinuxNamespaceType::Cgroup);
        if own_namespace {
            nix::sched::unshare(CloneFlags::CLONE_NEWCGROUP)
                .context(|| "unshare the cgroup namespace".into())?;
        }
        Ok(Cgroups {
            hierarchies: seen.unwrap_or_default(),
            own_namespace,
            stays_readonly: !privileges::may_have(self.process, Capability::SysAdmin),
        })
    }

    /// Performs the mounts, and creates the devices and the working directory.
    fn populate_root(&self, root: &mut Root<'_>) -> io::Result<()> {
        let plan = self.plan;
        let mounts = self.mounts;
        let mut prepared = |at: usize| match plan.prepared_mounts.get(&at) {
            Some(Some(tree)) => tree.try_clone().map(Some),
            Some(None) => ask_for_mount(self.socket, at).map(Some),
            None => Ok(None),
        };
        let label = self.linux.mount_label().as_deref();
        let late = rootfs::mounts::below_sys(mounts);
        root.mounts(mounts, 0..late, &plan.bundle, label, &mut prepared)?;
        if self.dev() == Dev::Own {
            root.devices(self.linux.devices().as_deref().unwrap_or_default())?;
        }
        self.hide_paths(root, HidePhase::Early)?;
        root.mounts(mounts, late..mounts.len(), &plan.bundle, label, &mut prepared)?;
        if self.process.cwd() != Path::new("/") {
            root.make_directory(self.process.cwd());
        }
        Ok(())
    }

    fn dev(&self) -> Dev {
        if rootfs::mounts::bind_dev(self.mounts) {
            Dev::Bound
        } else {
            Dev::Own
        }
    }

    /// Applies the masked and read-only paths that belong to `phase`.
    fn hide_paths(&self, root: &mut Root<'_>, phase: HidePhase) -> io::Result<()> {
        // Hooks in the container run before any path is masked.
        let is_early = |path: &str| self.plan.spec.hooks().is_none() && path.starts_with("/proc/");
        let is_due = |path: &&String| match phase {
            HidePhase::Early => is_early(path),
            HidePhase::Late => !is_early(path),
        };
        let masked = self.linux.masked_paths().iter().flatten();
        let readonly = self.linux.readonly_paths().iter().flatten();
        root.hide(masked.filter(is_due), readonly.filter(is_due))
    }

    /// Waits for the cgroup's limits, which the creator may still be setting if this process was cloned into
    /// the cgroup. Then uses all CPUs that they allow.
    fn wait_for_limits(&self) -> io::Result<()> {
        if self.clone_info.in_cgroup {
            expect(self.socket, &ToChild::Go)?;
        }
        schedule::all_processors()
    }

    /// Has the creator run the `prestart` and `createRuntime` hooks, then runs the `createContainer` hooks in
    /// `root`.
    fn run_create_hooks(&self, all: &Hooks, root: &Root<'_>) -> io::Result<()> {
        wire::send(self.socket, &FromChild::NeedHooks, &[])?;
        expect(self.socket, &ToChild::HooksDone)?;
        let state = self.plan.state("creating", std::process::id());
        rustix::process::fchdir(root.as_fd()).context(|| "enter the root file system".into())?;
        let environment = self.process.env().as_deref().unwrap_or_default();
        let hooks = hooks::inside(all.create_container(), environment);
        hooks::run("createContainer", &hooks, &state)
    }

    /// Opens the terminal, if the process has one. Sends its master to the creator and closes it; returns its
    /// slave.
    fn open_console(&self, root: &mut Root<'_>) -> io::Result<Option<OwnedFd>> {
        let Stdio::Terminal { size, relayed } = self.plan.stdio else {
            return Ok(None);
        };
        let (master, slave) = process::terminal(root.as_fd(), size, relayed, self.process.user().uid())?;
        wire::send(self.socket, &FromChild::Console, &[master.as_fd()])?;
        let path = format!("/proc/self/fd/{}", slave.as_raw_fd());
        // In a shared `/dev`, the bind would replace the host's console for good.
        if !rootfs::mounts::shares_dev(self.mounts) {
            root.console(Path::new(&path))
                .context(|| "bind the terminal to /dev/console".into())?;
        }
        Ok(Some(slave))
    }

    /// Makes `root` this process's `/`, and closes its descriptors. Returns its notes.
    fn enter_root(&self, root: Root<'_>) -> io::Result<Vec<String>> {
        let readonly = self.plan.spec.root().as_ref().and_then(|root| root.readonly());
        root.enter(EnterOptions {
            readonly: readonly.unwrap_or(false),
            propagation: self.linux.rootfs_propagation().as_deref(),
            no_pivot: self.plan.no_pivot,
        })
    }

    /// Closes the remaining descriptors, takes the process's credentials, and reports to the creator that it
    /// is ready.
    fn prepare_program(&self, mut notes: Vec<String>) -> io::Result<process::Program> {
        let plan = self.plan;
        let setting = process::PrepareOptions {
            seccomp: plan.seccomp.as_ref(),
            die_with_parent: plan.die_with_parent,
            preserve_fds: plan.preserve_fds,
            groups: self.groups,
            creator: self.socket.as_fd(),
            gate: plan.gate.as_ref().map(AsFd::as_fd),
        };
        let mut program = process::prepare(self.process, &setting, &mut notes)?;
        if plan.shares_mounts() && !plan.die_with_parent {
            rustix::process::set_parent_process_death_signal(None)?;
        }
        if plan.gate.is_some() {
            // A process that waits at a gate for long must react to termination signals.
            skiff_sys::process::end_by_signals();
        }
        program.attach_agent(self.socket.as_fd())?;
        wire::send(self.socket, &FromChild::Ready(notes), &[])?;
        Ok(program)
    }
}

/// Asks the creator for a mount whose source is already mounted here. The reply comes on a separate socket,
/// because earlier messages may be queued on the main one.
fn ask_for_mount(creator: &OwnedFd, at: usize) -> io::Result<OwnedFd> {
    let (ours, theirs) = wire::pair()?;
    wire::send(creator, &FromChild::NeedMount(at), &[theirs.as_fd()])?;
    drop(theirs);
    wire::receive_fd(&ours)
}

/// Makes this process die with its creator. In a shared mount namespace, anything that it mounted afterwards
/// would never be found.
fn end_with_creator(creator: &OwnedFd) -> io::Result<()> {
    rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::KILL))?;
    // The creator may already be gone.
    let mut end = [PollFd::new(creator, PollFlags::empty())];
    let now = Timespec::default();
    if rustix::event::poll(&mut end, Some(&now))? > 0 && end[0].revents().contains(PollFlags::HUP) {
        skiff_sys::process::exit(1);
    }
    Ok(())
}

impl Plan {
    /// Whether the configuration asks for a new namespace of this kind.
    pub(super) fn wants(&self, kind: LinuxNamespaceType) -> bool {
        super::has_new_namespace(&super::linux(&self.spec), kind)
    }

    /// Whether the container has a new or joined user namespace other than the creator's.
    pub(super) fn has_user_namespace(&self) -> bool {
        self.has_namespace(LinuxNamespaceType::User)
    }

    /// Whether the container lacks its own mount namespace.
    fn shares_mounts(&self) -> bool {
        !self.has_namespace(LinuxNamespaceType::Mount)
    }

    /// Whether the clone creates, or the process joins, a namespace of this kind. The enum's discriminants
    /// are the kernel's flags.
    fn has_namespace(&self, kind: LinuxNamespaceType) -> bool {
        self.new & kind as u64 != 0 || self.join.iter().any(|j| j.kind == kind)
    }
}

fn enter_namespaces(plan: &Plan) -> io::Result<()> {
    // User and PID namespaces were joined before the clone.
    let is_joined_early = |kind| matches!(kind, LinuxNamespaceType::User | LinuxNamespaceType::Pid);
    for join in plan.join.iter().filter(|j| !is_joined_early(j.kind)) {
        // Joined before we were in a user namespace that has no right over it.
        if plan.has_user_namespace() && is_ours(join)? {
            continue;
        }
        rustix::thread::move_into_link_name_space(join.fd.as_fd(), None)
            .context(|| format!("join the {} namespace", join.kind))?;
    }
    // Create the time namespace while we own our /proc files; after a user change they belong to the host's
    // root.
    if plan.wants(LinuxNamespaceType::Time) {
        time_namespace(&super::linux(&plan.spec))?;
    }
    Ok(())
}

/// Whether we are already in the namespace of `join`.
fn is_ours(join: &Join) -> io::Result<bool> {
    let ours = rustix::fs::stat(format!("/proc/self/ns/{}", join.kind))?;
    let theirs = rustix::fs::fstat(&join.fd)?;
    Ok((ours.st_dev, ours.st_ino) == (theirs.st_dev, theirs.st_ino))
}

/// Switches to root of a new user namespace, or to `user` if root is not mapped; until then our ids are
/// unmapped. Drops the supplementary groups unless `groups` keeps them.
pub(crate) fn become_root(user: Option<&User>, groups: Groups) -> io::Result<()> {
    use nix::unistd::{Gid, Uid, setgroups, setresgid, setresuid};
    let set_group = |gid: u32| setresgid(Gid::from_raw(gid), Gid::from_raw(gid), Gid::from_raw(gid));
    let set_user = |uid: u32| setresuid(Uid::from_raw(uid), Uid::from_raw(uid), Uid::from_raw(uid));
    // Without a mapping the kernel knows no such id.
    match (set_group(0), user) {
        (Err(nix::errno::Errno::EINVAL), Some(user)) => set_group(user.gid()),
        (done, _) => done,
    }
    .context(|| "become group 0 of the user namespace".into())?;
    match (set_user(0), user) {
        (Err(nix::errno::Errno::EINVAL), Some(user)) => set_user(user.uid()),
        (done, _) => done,
    }
    .context(|| "become user 0 of the user namespace".into())?;
    if groups == Groups::Keep {
        return Ok(());
    }
    match setgroups(&[]) {
        // setgroups is denied in namespaces made without privilege.
        Ok(()) | Err(nix::errno::Errno::EPERM) => Ok(()),
        Err(e) => Err(e).context(|| "drop additional groups".into()),
    }
}

/// Creates a time namespace and enters it. (Newer kernels do the latter at the exec; others, as 6.1, put only
/// children there.)
fn time_namespace(linux: &Linux) -> io::Result<()> {
    nix::sched::unshare(CloneFlags::from_bits_retain(libc::CLONE_NEWTIME))
        .context(|| "unshare the time namespace".into())?;
    let mut text = String::new();
    for (clock, offset) in linux.time_offsets().iter().flatten() {
        text.push_str(&format!(
            "{clock} {} {}\n",
            offset.secs().unwrap_or(0),
            offset.nanosecs().unwrap_or(0)
        ));
    }
    if !text.is_empty() {
        fs::write("/proc/self/timens_offsets", &text).context(|| format!("set time offsets {text:?}"))?;
    }
    let made = fs::File::open("/proc/self/ns/time_for_children")?;
    rustix::thread::move_into_link_name_space(made.as_fd(), None)
        .context(|| "enter the time namespace".into())
}

/// Sets one sysctl of the current namespaces; `key` with dots or slashes.
pub(crate) fn set_sysctl(key: &str, value: &str) -> io::Result<()> {
    // Of dot and slash, whichever comes first is the separator, and the other is swapped with it
    // (net/ipv4/conf/eth0.1/…, net.ipv4.conf.eth0/1.…).
    let path: String = match key.find(['.', '/']) {
        Some(at) if key.as_bytes()[at] == b'.' => key
            .chars()
            .map(|c| match c {
                '.' => '/',
                '/' => '.',
                c => c,
            })
            .collect(),
        _ => key.to_owned(),
    };
    if !cgroup::only_descends(path.as_ref()) {
        return Err(invalid(format!("sysctl {key:?}")));
    }
    write_sysctl(&Path::new("/proc/sys").join(path), value)
        .context(|| format!("set sysctl {key} to {value:?}"))
}

/// Writes a sysctl only if the file really is on procfs, whatever may be mounted at its path.
fn write_sysctl(path: &Path, value: &str) -> io::Result<()> {
    let mut file = fs::OpenOptions::new().write(true).open(path)?;
    if !crate::rootfs::procfs::is_procfs(&file)? {
        return Err(invalid(format!("{path:?} is not procfs")));
    }
    file.write_all(value.as_bytes())
}
