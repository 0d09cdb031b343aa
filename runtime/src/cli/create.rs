//! The `create` and `run` commands.

use std::{
    fs, io,
    os::fd::OwnedFd,
    path::{Path, PathBuf},
    sync::Arc,
};

use oci_spec::runtime::{Linux, LinuxDeviceCgroup, LinuxNamespaceType, LinuxResources, Mount, Spec};
use rustix::fs::{Mode, OFlags};
use skiff_sys::{path::symlink_free_directory, process::Child};

use super::{
    args::{Args, Create, Run},
    config, console, foreground,
    lifecycle::{self, Gate},
    readiness::Readiness,
    shared_mounts::SharedMounts,
    store::{self, Entry, SavedState, Store},
};
use crate::{
    cgroup::Cgroup,
    container::{Join, Plan, Stdio, create as creation, exec, keyring},
    error::{Context, Stage, invalid},
    state::Draft,
    supervisor::RootFs,
};

/// Warning for a container whose processes cannot all be found.
const UNTRACKED: &str = "the container has no cgroup and no private pid namespace, so kill and delete reach only its \
                     init process; add a pid namespace to config.json, or run in a delegated cgroup";

/// A container that waits for its start.
struct CreatedContainer {
    entry: Entry,
    saved: SavedState,
    spec: Arc<Spec>,
    child: Child,
    /// The connection on which the container waits, unless it listens at a gate for other commands.
    gate: Gate,
    watch: Option<foreground::Watch>,
    console: Option<OwnedFd>,
}

pub(super) const UNUSED_CONSOLE_SOCKET: &str =
    "cannot use console socket if runc will not detach or allocate tty";

pub(super) fn create(store: &Store, args: &Create, all: &Args) -> io::Result<i32> {
    let made = make(store, args, all, StartMode::Create)?;
    drop(made.console);
    Ok(0)
}

pub(super) fn run(store: &Store, args: &Run, all: &Args) -> io::Result<i32> {
    if !args.detach && args.create.console_socket.is_some() {
        return Err(invalid(UNUSED_CONSOLE_SOCKET));
    }
    let start_mode = if args.detach {
        StartMode::RunDetached
    } else {
        StartMode::Run
    };
    let mut made = make(store, &args.create, all, start_mode)?;
    // From here on, signals are forwarded to the container.
    let watch = match made.watch.take() {
        None if !args.detach => Some(foreground::Watch::new()?),
        watch => watch,
    };

    super::step(all, || "starting the container".into());
    let relay = match lifecycle::begin(&made.entry, &made.saved, &made.spec, made.gate) {
        Ok(relay) => relay,
        Err(e) => {
            creation::kill_and_reap(&made.child);
            // The failure to start is the error to report, and `delete` removes what is left.
            let _ = lifecycle::clear(&made.entry, &made.saved, Some(&made.spec));
            if Stage::from_error(&e) == Some(Stage::Exec) {
                return Err(e);
            }
            return Err(e).context(|| "unable to start container process".into());
        }
    };
    let Some(watch) = watch else {
        if let Some(relay) = relay {
            relay.wait(&made.child.pidfd)?;
        }
        return Ok(0);
    };
    let code = watch.wait(&made.child, made.console.take(), relay);
    if let Ok(code) = &code {
        super::step(all, || format!("init process exited with status {code}"));
    }
    if !args.keep {
        match lifecycle::clear(&made.entry, &made.saved, Some(&made.spec)) {
            Ok(()) => super::step(all, || "deleted the container".into()),
            // As in runc, this failure does not replace the process's exit code, which callers need.
            Err(e) => super::log_message(all, "warning", &super::words(&e.to_string())),
        }
    }
    code
}

/// Selects when a container starts and where its terminal goes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum StartMode {
    /// Later, by another command; its terminal goes to the console socket.
    Create,
    /// At once; its terminal goes to the console socket.
    RunDetached,
    /// The container starts at once, with this process in the foreground.
    Run,
}

fn make(store: &Store, args: &Create, all: &Args, start_mode: StartMode) -> io::Result<CreatedContainer> {
    let detached = start_mode != StartMode::Run;
    let started_later = start_mode == StartMode::Create;
    let keep = keep_descriptors(args.preserve_fds)?;
    let bundle = symlink_free_directory(&args.bundle)
        .map_or_else(|| args.bundle.canonicalize(), Ok)
        .context(|| format!("open the bundle {:?}", args.bundle))?;
    let mut warnings = Vec::new();
    let spec = config::load(&bundle.join(&args.config), &mut warnings);
    // Before any error, which they may explain.
    super::warn(all, &warnings);
    let mut spec = spec?;
    let mut notes = Vec::new();
    super::step(all, || format!("loaded {:?}", bundle.join(&args.config)));
    check_terminal(&spec, args, detached)?;
    if keep.listening > 0
        && let Some(process) = spec.process_mut()
    {
        // The listening sockets are announced as sd_listen_fds(3) expects.
        let env = process.env_mut().get_or_insert_default();
        env.extend([
            format!("LISTEN_FDS={}", keep.listening),
            "LISTEN_PID=1".to_owned(),
        ]);
    }
    let cgroup = match Cgroup::from_spec(&args.id, &spec, &store.cgroup_name(&args.id), all.by_systemd()) {
        _ if all.cgroup_manager == "disabled" => None,
        Err(e) if e.kind() == io::ErrorKind::Unsupported => {
            check_cgroup_not_required(&spec).map_err(|refused| invalid(format!("{refused} ({e})")))?;
            notes.push(e.to_string());
            None
        }
        done => Some(done?),
    };
    if cgroup.is_none() && !lifecycle::has_own_pid_namespace(&spec) {
        super::log_message(all, "warning", UNTRACKED);
    }
    let keyring = keyring::unique_name(&args.id)?;
    let entry = store.make(&args.id)?;
    super::step(all, || format!("created state directory {:?}", entry.dir()));
    let readiness = Readiness::wanted(entry.dir());
    let mut prepare = || {
        cgroup.iter().try_for_each(check_vacant)?;
        readiness
            .iter()
            .try_for_each(|readiness| readiness.prepare(&mut spec))
    };
    if let Err(e) = prepare() {
        entry.remove()?;
        return Err(e);
    }
    let spec = Arc::<Spec>::from(spec);
    let request = CreateRequest {
        entry: &entry,
        bundle: &bundle,
        cgroup,
        keyring,
        args,
        all,
        preserve_fds: keep.count,
        started_later,
        // The container can start by itself if nothing has to happen between its creation and its start.
        at_once: start_mode == StartMode::Run
            // Steps would be logged after the container's own output.
            && !all.debug
            && spec.hooks().is_none()
            && args.pid_file.is_none()
            && args.pidfd_socket.is_none()
            && readiness.is_none(),
    };
    let mut watch = None;
    let made = request.make(&spec, &mut notes, &mut watch);
    super::notes(all, &notes);
    match made {
        Ok((saved, created)) => Ok(CreatedContainer {
            entry,
            saved,
            spec,
            child: created.child,
            gate: if created.started {
                Gate::Passed(created.gate)
            } else {
                Gate::Connected(created.gate)
            },
            watch,
            console: created.console,
        }),
        Err(e) => {
            // The failure to create is the error to report, so those of the clean-up are ignored.
            if let Some(cgroup) = &request.cgroup {
                let _ = cgroup.remove(|| ());
            }
            let _ = entry.remove();
            lifecycle::poststop(&args.id, &bundle, &spec);
            Err(e)
        }
    }
}

/// Attributes a mount error to the container's init, as runc does.
fn attribute_to_init(error: io::Error) -> io::Error {
    if Stage::from_error(&error) == Some(Stage::Mount) {
        Err::<(), _>(error)
            .context(|| "error during container init".into())
            .unwrap_err()
    } else {
        error
    }
}

fn check_terminal(spec: &Spec, args: &Create, detached: bool) -> io::Result<()> {
    let terminal = spec
        .process()
        .as_ref()
        .is_some_and(|p| p.terminal().unwrap_or(false));
    if terminal && detached && args.console_socket.is_none() {
        return Err(invalid(
            "cannot allocate tty if runc will detach without setting console socket: use --console-socket",
        ));
    }
    if !terminal && args.console_socket.is_some() {
        return Err(invalid(UNUSED_CONSOLE_SOCKET));
    }
    if terminal && !detached {
        console::check_own()?;
    }
    Ok(())
}

/// File descriptors from 3 up that the process inherits.
#[derive(Clone, Copy)]
struct InheritedFds {
    count: u32,
    /// The number of inherited file descriptors that came from socket activation.
    listening: u32,
}

fn keep_descriptors(preserve: u32) -> io::Result<InheritedFds> {
    let number = |name: &str| std::env::var(name).ok()?.parse::<u32>().ok();
    let listening = match (number("LISTEN_PID"), number("LISTEN_FDS")) {
        // The listening sockets are meant for another process.
        (Some(pid), _) if pid != std::process::id() => 0,
        (_, count) => count.unwrap_or(0),
    };
    let count = clamp_to_open_fds(listening.saturating_add(preserve))?;
    Ok(InheritedFds { count, listening })
}

/// Clamps `count` inherited file descriptors, from 3 up, to the last open one, because the request may far
/// exceed what any process has. As in crun, asking for more is not an error. Call it before opening anything.
pub(super) fn clamp_to_open_fds(count: u32) -> io::Result<u32> {
    if count == 0 {
        return Ok(0);
    }
    let open = skiff_sys::file::names("/proc/self/fd")?;
    let numbers = open.iter().filter_map(|name| name.to_str()?.parse::<u32>().ok());
    Ok(count.min(numbers.max().unwrap_or(0).saturating_sub(2)))
}

struct CreateRequest<'a> {
    entry: &'a Entry,
    bundle: &'a Path,
    cgroup: Option<Cgroup>,
    keyring: String,
    args: &'a Create,
    all: &'a Args,
    preserve_fds: u32,
    /// Another command starts it, not this one.
    started_later: bool,
    /// Whether the container starts as soon as it is ready, without waiting for a start message.
    at_once: bool,
}

impl CreateRequest<'_> {
    /// Creates the container. Each step that leaves something behind is recorded before it is taken. A
    /// container that starts by itself comes with its signal watcher, because signals may arrive before its
    /// state is published.
    fn make(
        &self,
        spec: &Arc<Spec>,
        notes: &mut Vec<String>,
        watch: &mut Option<foreground::Watch>,
    ) -> io::Result<(SavedState, creation::WaitingProcess)> {
        let linux = crate::container::linux(spec);
        let rootfs = self.rootfs(spec)?;
        let (new, join) = namespaces(&linux)?;
        let seccomp = self.entry.seccomp_filter(spec)?;
        if let Some(filter) = &seccomp {
            super::step(self.all, || format!("seccomp filter flags: {}", filter.flags()));
        }
        // Before the cgroup: `delete --force` finds the cgroup by it, whatever happens to us from here on.
        self.entry.save_first_config(spec)?;
        let is_relayed = self.args.console_socket.is_none();
        let terminal = spec
            .process()
            .as_ref()
            .and_then(|process| Stdio::terminal(process, is_relayed));
        let mut plan = Plan {
            id: self.entry.id.clone(),
            spec: Arc::clone(spec),
            bundle: self.bundle.to_owned(),
            rootfs: RootFs::Dir(rootfs.clone()),
            prepared_root: None,
            mountpoint: rootfs.clone(),
            new,
            join,
            cgroup: self.cgroup.clone(),
            resources: Some(resources(&linux)),
            device_filters: Some(self.entry.device_filters()),
            seccomp,
            stdio: terminal.unwrap_or(Stdio::Inherit),
            die_with_parent: false,
            no_pivot: self.args.no_pivot,
            keyring: (!self.args.no_new_keyring).then(|| self.keyring.clone()),
            preserve_fds: self.preserve_fds,
            prepared_mounts: Default::default(),
            gate: if self.started_later {
                Some(self.entry.make_gate()?)
            } else {
                None
            },
        };
        strip_rootfs_prefix(&mut plan.spec, &rootfs);
        let shared = SharedMounts::from_spec(spec, &rootfs)?;
        if let Some(shared) = &shared {
            self.entry.save_shared(shared)?;
        }
        let at_once = self.at_once && shared.is_none();
        if at_once {
            // From here on, signals are forwarded to the container.
            *watch = Some(foreground::Watch::new()?);
        }
        let mut draft = None;
        let created = creation::create(plan, |child| {
            super::step(self.all, || format!("forked init process {}", child.pid));
            // The state must not be published before the container is ready, but it can be drafted already. A
            // failure here may mean that the new process has failed, which is reported next.
            if shared.is_none() {
                draft = self.draft(&rootfs, None, child).ok();
            }
            at_once && draft.is_some()
        })
        .map_err(attribute_to_init)
        .context(|| "unable to start container process".into());
        if created.is_err()
            && let Some(shared) = &shared
        {
            // The failure to create is the error to report.
            let _ = shared.undo();
        }
        let mut created = created?;
        super::step(self.all, || "init process is ready to start".into());
        notes.append(&mut created.notes);
        let draft = match draft {
            Some(draft) => Ok(draft),
            None => self.draft(&rootfs, shared.as_ref(), &created.child),
        };
        let finished = draft.and_then(|(saved, draft)| {
            draft.publish()?;
            self.finish(&created)?;
            Ok(saved)
        });
        match finished {
            Ok(saved) => {
                super::step(self.all, || "saved container state".into());
                Ok((saved, created))
            }
            Err(e) => {
                creation::kill_and_reap(&created.child);
                if let Some(shared) = &shared {
                    // The failure to create is the error to report.
                    let _ = shared.undo();
                }
                Err(e)
            }
        }
    }

    fn rootfs(&self, spec: &Spec) -> io::Result<PathBuf> {
        let path = spec.root().as_ref().map(|r| r.path().clone()).unwrap_or_default();
        let path = self.bundle.join(path);
        if let Some(canonical) = symlink_free_directory(&path) {
            return Ok(canonical);
        }
        let path = path
            .canonicalize()
            .context(|| format!("invalid rootfs: {path:?}"))?;
        if !path.is_dir() {
            return Err(invalid(format!("invalid rootfs: {path:?} is not a directory")));
        }
        Ok(path)
    }

    /// Writes the container's state without publishing it.
    fn draft(
        &self,
        rootfs: &Path,
        shared: Option<&SharedMounts>,
        child: &Child,
    ) -> io::Result<(SavedState, Draft)> {
        let saved = SavedState {
            version: store::VERSION,
            oci_version: crate::OCI_VERSION.to_owned(),
            id: self.entry.id.clone(),
            pid: child.pid,
            start_time: exec::start_time(child.pid)?,
            bundle: self.bundle.to_owned(),
            rootfs: rootfs.to_owned(),
            created: jiff::Timestamp::now().to_string(),
            owner: rustix::process::geteuid().as_raw(),
            cgroup: self.cgroup.clone(),
            shared_mount: shared.map_or(Ok(None), SharedMounts::made)?,
            keyring: Some(self.keyring.clone()),
        };
        let draft = self.entry.draft(&saved)?;
        Ok((saved, draft))
    }

    /// Announces the new container wherever the caller requested.
    fn finish(&self, created: &creation::WaitingProcess) -> io::Result<()> {
        if self.started_later {
            creation::keep(created)?;
        }
        if let (Some(socket), Some(console)) = (&self.args.console_socket, &created.console) {
            console::send(socket, console)?;
        }
        if let Some(socket) = &self.args.pidfd_socket {
            console::send_pidfd(socket, &created.child)?;
        }
        if let Some(path) = &self.args.pid_file {
            crate::state::write_pid_file(path, created.child.pid)?;
        }
        Ok(())
    }
}

/// Strips the rootfs path from mount destinations that start with it, as runc does.
fn strip_rootfs_prefix(spec: &mut Arc<Spec>, rootfs: &Path) {
    let below = |mount: &Mount| mount.destination().strip_prefix(rootfs).map(PathBuf::from).ok();
    if rootfs == Path::new("/") || !spec.mounts().iter().flatten().any(|m| below(m).is_some()) {
        return;
    }
    for mount in Arc::make_mut(spec).mounts_mut().iter_mut().flatten() {
        if let Some(below) = below(mount) {
            mount.set_destination(Path::new("/").join(below));
        }
    }
}

/// Returns a container's resources. As in runc, the device rules start by denying everything.
fn resources(linux: &Linux) -> LinuxResources {
    let mut resources = linux.resources().clone().unwrap_or_default();
    let mut none = LinuxDeviceCgroup::default();
    none.set_access(Some("rwm".to_owned()));
    let mut rules = vec![none];
    rules.extend(resources.devices().iter().flatten().cloned());
    resources.set_devices(Some(rules));
    resources
}

/// Without cgroups, accepts only a container that requests neither a cgroup path nor limits; the errors are
/// runc's. Device rules do not count, because a rootless container is denied those devices anyway.
fn check_cgroup_not_required(spec: &Spec) -> io::Result<()> {
    let linux = spec.linux().as_ref();
    let resources = linux.and_then(|l| l.resources().as_ref());
    let path = linux.and_then(|l| l.cgroups_path().as_ref());
    if resources.is_some_and(asks_for_limits) || path.is_some_and(|path| !path.as_os_str().is_empty()) {
        return Err(io::Error::new(
            io::ErrorKind::Unsupported,
            "unable to apply cgroup configuration: rootless needs no limits + no cgrouppath when no permission is granted for \
             cgroups: permission denied",
        ));
    }
    Ok(())
}

fn asks_for_limits(resources: &LinuxResources) -> bool {
    fn is_set<T: Default + PartialEq>(part: &Option<T>) -> bool {
        part.as_ref().is_some_and(|part| *part != T::default())
    }
    is_set(resources.memory())
        || is_set(resources.cpu())
        || resources.pids().as_ref().is_some_and(|pids| pids.limit() > 0)
        || is_set(resources.block_io())
        || is_set(resources.hugepage_limits())
        || is_set(resources.network())
        || is_set(resources.rdma())
        || is_set(resources.unified())
}

/// Checks that the cgroup is unused, because removing the container kills everything in it, and that it would
/// let processes run.
fn check_vacant(cgroup: &Cgroup) -> io::Result<()> {
    let others = cgroup.pids().len();
    if others > 0 {
        return Err(invalid(format!(
            "container's cgroup is not empty: {others} process(es) found"
        )));
    }
    if cgroup.frozen() {
        return Err(invalid("container's cgroup unexpectedly frozen"));
    }
    Ok(())
}

fn namespaces(linux: &Linux) -> io::Result<(u64, Vec<Join>)> {
    let mut new = 0;
    let mut join = Vec::new();
    let mut seen = Vec::new();
    for namespace in linux.namespaces().iter().flatten() {
        let kind = namespace.typ();
        if seen.contains(&kind) {
            return Err(invalid(format!("the {kind} namespace is listed twice")));
        }
        seen.push(kind);
        match namespace.path() {
            Some(path) => {
                join.push(Join {
                    kind,
                    fd: open_namespace(kind, path)?,
                });
            }
            // The process unshares the cgroup and time namespaces itself, because their content depends on
            // where it is by then.
            None if matches!(kind, LinuxNamespaceType::Cgroup | LinuxNamespaceType::Time) => (),
            // The enum's discriminants are the kernel's flags.
            None => new |= kind as u64,
        }
    }
    Ok((new, join))
}

/// Opens a namespace to join, which must be of the kind it is listed as.
fn open_namespace(kind: LinuxNamespaceType, path: &Path) -> io::Result<OwnedFd> {
    let fd = rustix::fs::open(path, OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty())
        .context(|| format!("open the {kind} namespace {path:?}"))?;
    // Source: config-linux.md, "namespaces": the runtime must refuse a path of another type.
    let name = fs::read_link(crate::rootfs::fd_path(&fd));
    let magic = rustix::fs::fstatfs(&fd)?.f_type;
    // If the name cannot be read, only the file system shows whether this is a namespace.
    let name = name.unwrap_or_default();
    let name = name.to_string_lossy();
    // A bind-mounted namespace shows its own path instead of a name like `net:[…]`.
    let other = name.contains(":[") && !name.starts_with(&format!("{kind}:["));
    if magic != libc::NSFS_MAGIC || other {
        return Err(invalid(format!("{path:?} is not a {kind} namespace")));
    }
    Ok(fd)
}
