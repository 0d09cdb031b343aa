//! Cgroups: detection, one cgroup per pod and per container, limits, and complete removal.
//!
//! Directories, membership and removal are implemented here, because they need `CLONE_INTO_CGROUP` and
//! waiting without sleeping. `libcgroups` translates OCI resources into the v2 files.

mod bus;
mod delegate;
mod devices;
pub(crate) mod files;
mod freeze;
pub(crate) mod hierarchy;
mod limits;
mod oom;
mod remove;
pub(crate) mod stats;
mod systemd;
mod vacate;

use std::{
    fs, io,
    os::fd::OwnedFd,
    path::{Path, PathBuf},
    sync::OnceLock,
};

use oci_spec::runtime::Spec;
use rustix::fs::{Access, OFlags, StatVfsMountFlags};
use serde::{Deserialize, Serialize};
use skiff_sys::file::read;

use self::hierarchy::Hierarchy;
use crate::error::{Context, invalid};

/// Name of the parent of all our cgroups when the root of a hierarchy is writable.
const TOP: &str = "skiff";

/// Name of the cgroup that holds the agent and its supervisors in a delegated v2 subtree, whose inner cgroups
/// may hold no processes.
const AGENT_LEAF: &str = "skiff-agent";

/// The cgroup version in use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Version {
    /// No usable cgroups.
    None,
    /// One hierarchy per controller (also on hybrid hosts, whose v2 hierarchy has no controllers).
    V1,
    /// The unified hierarchy.
    V2,
}

/// The cgroup support that is available to this process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Available {
    /// The cgroup version.
    pub version: Version,
    /// Controllers that can enforce limits, by their kernel names (`cpu`, `memory`, `pids`, …).
    pub controllers: Vec<String>,
    /// A human-readable reason why some or all controllers are missing.
    pub reason: Option<String>,
}

impl Available {
    /// Whether limits of this controller are enforced.
    pub fn has(&self, controller: &str) -> bool {
        self.controllers.iter().any(|c| c == controller)
    }
}

/// The locations under which our cgroups are created.
#[derive(Clone, Debug)]
struct Base {
    available: Available,
    /// v1: one per controller; v2: one.
    locations: Vec<BaseLocation>,
    /// v1: this process's membership in all hierarchies, including those that limit nothing.
    own: Vec<Hierarchy>,
}

#[derive(Clone, Debug)]
struct BaseLocation {
    /// First controller of the hierarchy, `""` for v2.
    controller: String,
    mount: PathBuf,
    /// The parent of our cgroups, relative to the mount.
    prefix: PathBuf,
}

/// The directory at which a cgroup path starts.
#[derive(Clone, Copy, PartialEq)]
enum Origin {
    Root,
    Base,
}

static BASE: OnceLock<Base> = OnceLock::new();

/// Detects the base once per process. On v2 it also prepares the subtree: moves our own processes to a leaf
/// and enables the controllers.
fn base() -> &'static Base {
    BASE.get_or_init(|| find(Intent::Use).unwrap_or_else(|error| Base::none(error.to_string())))
}

/// Whether detection may change the cgroups.
#[derive(Clone, Copy, PartialEq)]
enum Intent {
    Use,
    Inspect,
}

impl Base {
    fn none(reason: String) -> Self {
        Self {
            available: Available {
                version: Version::None,
                controllers: Vec::new(),
                reason: Some(reason),
            },
            locations: Vec::new(),
            own: Vec::new(),
        }
    }
}

/// Makes this process and its children do without cgroups, unless it has looked for them already.
pub(crate) fn disable() {
    BASE.get_or_init(|| Base::none("cgroups are switched off".into()));
}

/// Predicts [`cgroups_available`] without moving a process or enabling a controller.
pub fn cgroups_offered() -> Available {
    let base = find(Intent::Inspect).unwrap_or_else(|error| Base::none(error.to_string()));
    base.available
}

/// Returns the cgroup support that is available to this process. The first call may move the process into a
/// leaf of its delegated cgroup.
pub fn cgroups_available() -> Available {
    base().available.clone()
}

fn find(intent: Intent) -> io::Result<Base> {
    let own = hierarchy::own()?;
    match unified(&own) {
        Some(v2) => find_v2(v2, intent),
        None => find_v1(own),
    }
}

/// The v2 hierarchy of a host that has no other.
fn unified(own: &[Hierarchy]) -> Option<&Hierarchy> {
    own.iter()
        .find(|h| h.is_v2() && h.mount == Path::new(hierarchy::TOP))
}

/// Whether this host has only the unified hierarchy.
pub(crate) fn is_unified() -> io::Result<bool> {
    Ok(unified(&hierarchy::own()?).is_some())
}

fn add(pid: u32, dir: &Path) -> io::Result<()> {
    let file = dir.join("cgroup.procs");
    fs::write(&file, pid.to_string())
        .context(|| format!("error adding pid {pid} to cgroups: write {}", file.display()))
}

fn writable(dir: &Path) -> bool {
    files::may(dir, Access::WRITE_OK) && files::open(&dir.join("cgroup.procs"), OFlags::WRONLY).is_ok()
}

/// Whether this controller (`""` for v2) can limit containers. Named v1 hierarchies belong to service
/// managers.
fn can_limit(controller: &str) -> bool {
    !matches!(controller, "perf_event" | "misc") && !controller.contains('=')
}

/// Whether containers get their own cgroups in this v1 hierarchy. Containers get one wherever there is a
/// controller, even one that limits nothing, and in `name=systemd` if systemd runs, which would otherwise
/// treat a container as part of the service that created it. Without systemd, named hierarchies are unused.
fn is_ours(hierarchy: &Hierarchy, systemd_runs: impl FnOnce() -> bool) -> bool {
    match hierarchy.controllers.first().map(String::as_str) {
        None => false,
        Some("name=systemd") => systemd_runs(),
        Some(name) => !name.starts_with("name="),
    }
}

fn find_v1(own: Vec<Hierarchy>) -> io::Result<Base> {
    let mut locations = Vec::new();
    let mut controllers = Vec::new();
    let ours: Vec<_> = own.iter().filter(|h| is_ours(h, systemd::runs)).collect();
    // Root can write to all hierarchies or to none, so one check suffices.
    let is_host_root = rustix::process::geteuid().is_root()
        && ours
            .first()
            .is_some_and(|h| files::may(&h.mount, Access::WRITE_OK))
        && skiff_sys::idmap::in_first_namespace();
    for h in ours {
        if !is_host_root && !writable(&h.mount) {
            continue;
        }
        locations.push(BaseLocation {
            controller: h.controllers[0].clone(),
            mount: h.mount.clone(),
            prefix: TOP.into(),
        });
        controllers.extend(h.controllers.iter().filter(|name| can_limit(name)).cloned());
    }
    if controllers.is_empty() {
        let kind = if own.iter().any(|h| !h.is_v2()) {
            "cgroup v1"
        } else {
            "no usable cgroup file system"
        };
        return Err(io::Error::other(format!(
            "limits cannot be enforced: this host has {kind}, which this user may not write to; boot with \
             systemd.unified_cgroup_hierarchy=1 (cgroup v2) and delegate a cgroup to the user"
        )));
    }
    Ok(Base {
        available: Available {
            version: Version::V1,
            controllers,
            reason: None,
        },
        locations,
        own,
    })
}

fn find_v2(v2: &Hierarchy, intent: Intent) -> io::Result<Base> {
    let place = |prefix: PathBuf| BaseLocation {
        controller: String::new(),
        mount: v2.mount.clone(),
        prefix,
    };
    if writable(&v2.mount) {
        // Our parent cgroup is created together with its first child.
        if intent == Intent::Use && !files::is_whole_v2() {
            vacate::vacate(&v2.mount)?;
        }
        let enabled = controllers_below(&v2.mount, intent)?;
        return Ok(Base {
            available: v2_available(&v2.mount, &enabled),
            locations: vec![place(TOP.into())],
            own: Vec::new(),
        });
    }
    if rustix::fs::statvfs(&v2.mount)?
        .f_flag
        .contains(StatVfsMountFlags::RDONLY)
    {
        return Err(io::Error::other(format!(
            "limits cannot be enforced: {} is read-only",
            v2.mount.display()
        )));
    }
    // If this process is already in the leaf (one of our processes started the agent), the subtree is its
    // parent.
    let path = if v2.path.ends_with(AGENT_LEAF) {
        v2.path.parent().unwrap_or(&v2.path).to_owned()
    } else {
        v2.path.clone()
    };
    let group = v2.mount.join(&path);
    if !writable(&group) {
        return Err(io::Error::other(format!(
            "limits cannot be enforced: cgroup {} is not delegated to this user; start it with `systemd-run --user \
             --scope -p Delegate=yes`",
            group.display()
        )));
    }
    // An inner cgroup with processes cannot enable controllers, and we must not move foreign processes.
    let own = std::process::id().to_string();
    // If the list cannot be read, only this process moves, and the kernel refuses the controllers while
    // others remain.
    let members = read(group.join("cgroup.procs")).unwrap_or_default();
    let others: Vec<_> = members.split_whitespace().filter(|pid| *pid != own).collect();
    if !others.is_empty() {
        return Err(io::Error::other(format!(
            "limits cannot be enforced: processes {} share cgroup {}; start it in a scope of its own with \
             `systemd-run --user --scope -p Delegate=yes`",
            others.join(", "),
            group.display()
        )));
    }
    if intent == Intent::Use {
        let leaf = group.join(AGENT_LEAF);
        make(&leaf)?;
        fs::write(leaf.join("cgroup.procs"), "0").context(|| format!("move into {leaf:?}"))?;
    }
    let available = v2_available(&group, &controllers_below(&group, intent)?);
    if available.controllers.is_empty() {
        return Err(io::Error::other(format!(
            "limits cannot be enforced: cgroup {} has no controllers delegated",
            group.display()
        )));
    }
    Ok(Base {
        available,
        locations: vec![place(path)],
        own: Vec::new(),
    })
}

fn v2_available(group: &Path, enabled: &str) -> Available {
    let controllers: Vec<String> = enabled.split_whitespace().map(str::to_owned).collect();
    let missing: Vec<_> = ["cpu", "memory", "pids"]
        .into_iter()
        .filter(|c| !controllers.iter().any(|e| e == c))
        .collect();
    let reason = (!missing.is_empty()).then(|| {
        format!(
            "controllers {} are not delegated to {}",
            missing.join(", "),
            group.display()
        )
    });
    Available {
        version: Version::V2,
        controllers,
        reason,
    }
}

/// Returns the controllers that the children of a v2 cgroup get. An inspection enables none.
fn controllers_below(group: &Path, intent: Intent) -> io::Result<String> {
    let offered = group.join("cgroup.controllers");
    match intent {
        Intent::Use => enable(group),
        Intent::Inspect => files::read(&offered).context(|| format!("read {offered:?}")),
    }
}

/// Enables every controller of a v2 cgroup for its children, one at a time so that a rejected one does not
/// block the others. Returns the enabled controllers.
fn enable(group: &Path) -> io::Result<String> {
    let file = group.join("cgroup.subtree_control");
    let enabled = || files::read(&file).context(|| format!("read {file:?}"));
    let before = enabled()?;
    // A controller that cannot be listed or enabled is absent from the result, which shows what is in force.
    let controllers = files::read(&group.join("cgroup.controllers")).unwrap_or_default();
    let mut missing = controllers
        .split_whitespace()
        .filter(|controller| !before.split_whitespace().any(|e| e == *controller))
        .peekable();
    if missing.peek().is_none() {
        return Ok(before);
    }
    for controller in missing {
        let _ = fs::write(&file, format!("+{controller}"));
    }
    enabled()
}

/// Whether a path has only plain names, and so stays below the directory that it is joined to.
pub(crate) fn only_descends(path: &Path) -> bool {
    path.components()
        .all(|part| matches!(part, std::path::Component::Normal(_)))
}

/// Creates a directory; returns whether it is new.
fn make(dir: &Path) -> io::Result<bool> {
    match files::make_directory(dir) {
        Err(e) if e.kind() == io::ErrorKind::AlreadyExists => Ok(false),
        done => done.context(|| format!("create cgroup {dir:?}")).map(|()| true),
    }
}

/// One cgroup of ours, in every hierarchy that is used.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Cgroup {
    pub version: Version,
    /// Controller (`""` for v2) and directory.
    directories: Vec<(String, PathBuf)>,
    /// The cgroup's path, relative to the mount point of each hierarchy.
    path: PathBuf,
    /// Number of leading components of `path` that must not be removed.
    keep: usize,
    /// The systemd unit, if systemd creates the cgroup.
    #[serde(default)]
    unit: Option<systemd::Unit>,
}

impl Cgroup {
    /// Returns the cgroup `relative` under our base; it need not exist. Uses only hierarchies that can limit
    /// something, because each one adds 5% to a start.
    ///
    /// # Errors
    /// `Unsupported` when no cgroup may be used, with the reason.
    pub fn ours(relative: &str) -> io::Result<Self> {
        Self::plan(relative, Origin::Base).map(Self::limiting)
    }

    fn limiting(mut self) -> Self {
        self.directories.retain(|(controller, _)| can_limit(controller));
        self
    }

    /// Returns the cgroup at `path`, which need not exist. An absolute path starts at the root of the
    /// hierarchies if that is writable (its parents are then never removed); any other path starts at our
    /// base.
    ///
    /// # Errors
    /// As [`Cgroup::ours`].
    pub fn at(path: &str) -> io::Result<Self> {
        match path.strip_prefix('/') {
            Some(below) => Self::plan(below, Origin::Root),
            None => Self::plan(path, Origin::Base),
        }
    }

    /// Returns the cgroup that a configuration requests, managed by systemd or by us. `name` is the default.
    ///
    /// # Errors
    /// As [`Cgroup::ours`].
    pub fn from_spec(id: &str, spec: &Spec, name: &str, by_systemd: bool) -> io::Result<Self> {
        let path = spec.linux().as_ref().and_then(|l| l.cgroups_path().as_ref());
        let path = path.map(|path| path.to_string_lossy()).unwrap_or_default();
        match &*path {
            path if by_systemd => Self::in_systemd_scope(path, id, spec.annotations().as_ref()),
            // The default lies directly under the root, to avoid creating and removing a parent each time.
            "" => Self::at(&format!("/{name}")),
            path => Self::at(path),
        }
    }

    /// Whether limits can be set only once the cgroup has a process.
    pub fn needs_process(&self) -> bool {
        self.unit.is_some()
    }

    fn plan(relative: &str, origin: Origin) -> io::Result<Self> {
        let from_top = origin == Origin::Root;
        let relative = Path::new(relative.trim_start_matches('/'));
        // An empty path would name the root cgroup, and thus every process on the machine.
        if relative.as_os_str().is_empty() || !only_descends(relative) {
            return Err(invalid(format!(
                "invalid cgroup path {relative:?}: it must be below the root cgroup, without \"..\""
            )));
        }
        if from_top && let Some(cgroup) = Self::delegated(relative)? {
            return Ok(cgroup);
        }
        let base = base();
        let Some(first) = base.locations.first() else {
            let reason = base.available.reason.as_deref().unwrap_or("no cgroups");
            return Err(io::Error::new(io::ErrorKind::Unsupported, reason));
        };
        // With only a delegated subtree, an absolute path starts at that subtree too.
        let ours = first.prefix == Path::new(TOP);
        let prefix = if from_top && ours {
            Path::new("")
        } else {
            first.prefix.as_path()
        };
        let path = prefix.join(relative);
        let keep = if from_top {
            path.components().count().saturating_sub(1)
        } else if ours {
            0
        } else {
            prefix.components().count()
        };
        let directories = base
            .locations
            .iter()
            .map(|place| (place.controller.clone(), place.mount.join(&path)))
            .collect();
        Ok(Cgroup {
            version: base.available.version,
            directories,
            path,
            keep,
            unit: None,
        })
    }

    /// On v2, resolves an absolute path in a subtree that was delegated to the user: its nearest existing
    /// parent is writable, although the root is not.
    fn delegated(path: &Path) -> io::Result<Option<Self>> {
        let top = Path::new(hierarchy::TOP);
        if !files::may(&top.join("cgroup.controllers"), Access::EXISTS) || writable(top) {
            return Ok(None);
        }
        let dir = top.join(path);
        let parent = dir.ancestors().skip(1).find(|parent| parent.exists());
        if !parent.is_some_and(|p| p.starts_with(top) && writable(p)) {
            return Ok(None);
        }
        Ok(Some(Cgroup {
            version: Version::V2,
            directories: vec![(String::new(), dir)],
            path: path.to_owned(),
            keep: path.components().count() - 1,
            unit: None,
        }))
    }

    /// Creates the cgroup's directories and their missing ancestors.
    ///
    /// # Errors
    /// Any error from the kernel.
    pub fn make(&self) -> io::Result<()> {
        if self.unit.is_some() {
            return Ok(());
        }
        self.make_directories()
    }

    fn make_directories(&self) -> io::Result<()> {
        for (controller, dir) in &self.directories {
            let mount = self.mount_of(dir);
            // Retry: a parent may be removed with its last container between two steps.
            let mut tries = 0;
            loop {
                match make_below(mount, &self.path, controller) {
                    Err(e) if e.kind() == io::ErrorKind::NotFound && tries < 100 => tries += 1,
                    done => break done?,
                }
            }
        }
        Ok(())
    }

    /// Returns the mount point of the hierarchy that contains `dir`.
    fn mount_of<'a>(&self, dir: &'a Path) -> &'a Path {
        let depth = self.path.components().count();
        dir.ancestors().nth(depth).unwrap_or(dir)
    }

    /// Returns a child cgroup: `path` in every hierarchy, or `controller[,controller…]:path` in some v1
    /// hierarchies.
    pub fn below(&self, text: &str) -> io::Result<Self> {
        let (controllers, path) = match text.split_once(':') {
            Some((controllers, path)) => (Some(controllers), path),
            None => (None, text),
        };
        let relative = Path::new(path.trim_start_matches('/'));
        if !only_descends(relative) {
            return Err(invalid(format!(
                "bad sub cgroup path: {path} is not a sub cgroup path"
            )));
        }
        let mut below = self.clone();
        let mut known = false;
        for (controller, dir) in &mut below.directories {
            let chosen = controllers.is_none_or(|all| {
                all.split(',')
                    .any(|c| self.directory(c) == Some(dir.as_path()) || c == controller)
            });
            if chosen {
                known = true;
                dir.push(relative);
            }
        }
        if !known {
            return Err(invalid(format!("unknown controller in {text:?}")));
        }
        Ok(below)
    }

    /// Whether `other` is below this cgroup in every hierarchy.
    pub fn holds(&self, other: &Self) -> bool {
        other.path != self.path && other.path.starts_with(&self.path) && other.unit.is_none()
    }

    /// Opens the directory for `CLONE_INTO_CGROUP` (v2).
    pub fn clone_target(&self) -> io::Result<Option<OwnedFd>> {
        let dir = &self.directories[0].1;
        // Only systemd can move an unprivileged user's process from outside into one of its scopes.
        let by_systemd = self
            .unit
            .as_ref()
            .is_some_and(|unit| !unit.system || !dir.exists());
        if self.version != Version::V2 || by_systemd {
            return Ok(None);
        }
        let opened = files::open(dir, OFlags::PATH | OFlags::DIRECTORY);
        opened.context(|| format!("open cgroup {dir:?}")).map(Some)
    }

    /// Opens the files through which a process moves itself in with [`enter`]. Returns none if the process is
    /// cloned into the cgroup or must be moved by another process.
    ///
    /// To move another process, the kernel blocks every fork and exit on the machine and waits for all CPUs:
    /// 4 to 20 ms after an idle period. A thread that moves itself avoids that, and a single-threaded process
    /// moves with it. v2 offers this only in threaded cgroups. Source: Linux 5.7, cgroup_procs_write_start.
    pub fn tasks_files(&self) -> io::Result<Vec<OwnedFd>> {
        if !self.can_self_attach() {
            return Ok(Vec::new());
        }
        self.directories
            .iter()
            .map(|(_, dir)| {
                let file = dir.join("tasks");
                files::open(&file, OFlags::WRONLY).context(|| format!("open {file:?}"))
            })
            .collect()
    }

    /// Whether a process moves itself in through [`Cgroup::tasks_files`].
    fn can_self_attach(&self) -> bool {
        self.version == Version::V1 && self.unit.is_none()
    }

    /// Computes the membership of a process that has moved itself in through [`Cgroup::tasks_files`]. Asking
    /// the kernel would wait for every process that is creating cgroups.
    pub fn predicted_membership(&self) -> io::Result<Vec<Hierarchy>> {
        let Some(base) = BASE
            .get()
            .filter(|base| self.can_self_attach() && !base.own.is_empty())
        else {
            return hierarchy::own();
        };
        let inside = |outside: &Hierarchy| {
            let mut directories = self.directories.iter();
            let (_, own) =
                directories.find(|(controller, _)| Some(controller) == outside.controllers.first())?;
            Some(Hierarchy {
                path: own.strip_prefix(&outside.mount).ok()?.to_owned(),
                ..outside.clone()
            })
        };
        let all = base.own.iter().map(|h| inside(h).unwrap_or_else(|| h.clone()));
        Ok(all.collect())
    }

    /// Whether a process can be cloned into this cgroup once it exists.
    pub fn is_clone_target(&self) -> bool {
        self.version == Version::V2
    }

    /// Moves a process in.
    pub fn attach(&self, pid: u32) -> io::Result<()> {
        match &self.unit {
            Some(unit) => self.attach_by_systemd(unit, pid),
            None => self.attach_by_files(pid),
        }
    }

    fn attach_by_files(&self, pid: u32) -> io::Result<()> {
        self.directories.iter().try_for_each(|(_, dir)| add(pid, dir))
    }

    /// Moves a process to the current cgroup of the container's process `first` (v2). If that process has
    /// created child cgroups and enabled controllers, it has left the container's cgroup, which then accepts
    /// no processes.
    pub fn attach_beside(&self, pid: u32, first: u32) -> io::Result<()> {
        let membership = read(format!("/proc/{first}/cgroup"))
            .context(|| format!("read the cgroup of process {first}"))?;
        let path = membership.lines().find_map(|line| line.strip_prefix("0::/"));
        let dir = match (path, self.directories.first()) {
            (Some(path), Some((_, own))) if self.version == Version::V2 => self.mount_of(own).join(path),
            _ => return self.attach(pid),
        };
        add(pid, &dir)
    }

    /// The directory for one controller.
    pub fn directory(&self, controller: &str) -> Option<&Path> {
        // Several controllers may share a hierarchy, which is named after all of them: `cpu,cpuacct`.
        let serves = |dir: &Path| {
            let below = dir.strip_prefix(hierarchy::TOP).ok();
            let names = below.and_then(|below| below.iter().next()?.to_str());
            names.is_some_and(|names| names.split(',').any(|name| name == controller))
        };
        self.directories
            .iter()
            .find(|(c, dir)| c.is_empty() || c == controller || serves(dir))
            .map(|(_, dir)| dir.as_path())
    }

    /// Returns the number of OOM kills in this cgroup.
    pub fn oom_kills(&self) -> u64 {
        let file = if self.version == Version::V2 {
            "memory.events"
        } else {
            "memory.oom_control"
        };
        // The count only names the reason of an exit. A cgroup that is gone has none.
        let counts = self.directory("memory").map(|dir| stats::table(&dir.join(file)));
        counts
            .and_then(|counts| counts.get("oom_kill").copied())
            .unwrap_or(0)
    }

    /// Returns the PIDs in this cgroup and its descendants.
    pub fn pids(&self) -> Vec<u32> {
        let mut pids = Vec::new();
        // In a named hierarchy of v1 a service manager may have moved them.
        let mut directories = self.directories.iter();
        if let Some((_, dir)) = directories.find(|(controller, _)| !controller.contains('=')) {
            collect_pids(dir, &mut pids);
        }
        pids
    }
}

/// Moves the calling process, which must be single-threaded, into a cgroup through `tasks_files`. The caller
/// needs no permission of its own: the kernel checks the credentials of the process that opened the files.
pub(crate) fn enter(tasks_files: &[OwnedFd]) -> io::Result<()> {
    for tasks_file in tasks_files {
        rustix::io::write(tasks_file, b"0").context(|| "move into the cgroup".into())?;
    }
    Ok(())
}

fn collect_pids(dir: &Path, pids: &mut Vec<u32>) {
    // A threaded cgroup cannot list its processes, and any cgroup may vanish during the walk. A process that
    // is missed here is safe, because the kernel refuses to remove a cgroup that has one.
    let procs = match files::read(&dir.join("cgroup.procs")) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return,
        procs => procs.unwrap_or_default(),
    };
    pids.extend(procs.lines().filter_map(|l| l.parse::<u32>().ok()));
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|t| t.is_dir()) {
            collect_pids(&entry.path(), pids);
        }
    }
}

/// Creates each component of `relative` below `dir`, whose controllers are already enabled. On v2, enables
/// them in the inner components too.
fn make_below(dir: &Path, relative: &Path, controller: &str) -> io::Result<()> {
    let mut at = dir.to_owned();
    for part in relative {
        if controller.is_empty() && at != dir {
            // A limit whose controller is missing is reported when it is set.
            let _ = enable(&at);
        }
        at.push(part);
        let is_new = make(&at)?;
        if controller == "cpuset" {
            inherit_cpuset(&at, is_new)?;
        }
    }
    Ok(())
}

/// Copies the parent's CPUs and memory nodes: a new v1 cpuset is empty and accepts no process without them.
fn inherit_cpuset(dir: &Path, is_new: bool) -> io::Result<()> {
    for file in ["cpuset.cpus", "cpuset.mems"] {
        let is_empty = || match files::read(&dir.join(file)) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(true),
            own => own
                .map(|own| own.trim().is_empty())
                .context(|| format!("read {file} of {dir:?}")),
        };
        if (is_new || is_empty()?)
            && let Some(parent) = dir.parent()
        {
            let value = files::read(&parent.join(file)).context(|| format!("read {file} of {parent:?}"))?;
            files::write(&dir.join(file), value.trim()).context(|| format!("write {file} of {dir:?}"))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_container_is_in_no_hierarchy_of_its_creator_that_somebody_looks_at() {
        let ours = |names: &[&str], systemd_runs| {
            let hierarchy = Hierarchy {
                mount: PathBuf::new(),
                controllers: names.iter().map(|name| (*name).to_owned()).collect(),
                path: PathBuf::new(),
            };
            is_ours(&hierarchy, || systemd_runs)
        };
        assert!(
            ours(&["cpu", "cpuacct"], false) && ours(&["perf_event"], false) && ours(&["name=systemd"], true)
        );
        assert!(!ours(&["name=systemd"], false) && !ours(&["name=openrc"], true) && !ours(&[], true));
    }

    #[test]
    fn a_path_that_leads_to_no_cgroup_of_its_own_is_refused_with_the_reason() {
        for path in ["/", "a/../..", "/.."] {
            let refused = Cgroup::at(path).unwrap_err().to_string();
            assert!(refused.contains("must be below the root cgroup"), "{refused}");
        }
    }

    #[test]
    fn controllers_that_share_a_hierarchy_are_found_by_each_name() {
        let at = |name: &str, mount: &str| (name.to_owned(), Path::new(hierarchy::TOP).join(mount).join("a"));
        let cgroup = Cgroup {
            version: Version::V1,
            directories: vec![
                at("cpu", "cpu,cpuacct"),
                at("cpuset", "cpuset"),
                at("memory", "memory"),
                at("perf_event", "perf_event"),
                at("name=systemd", "systemd"),
            ],
            path: "a".into(),
            keep: 0,
            unit: None,
        };
        let shared = Some(Path::new("/sys/fs/cgroup/cpu,cpuacct/a"));
        assert_eq!(cgroup.directory("cpuacct"), shared);
        assert_eq!(cgroup.directory("cpu"), shared);
        assert_eq!(
            cgroup.directory("cpuset"),
            Some(Path::new("/sys/fs/cgroup/cpuset/a"))
        );
        assert_eq!(cgroup.directory("pids"), None);
        assert_eq!(cgroup.directories.len(), 5);
        let limiting = cgroup.limiting();
        assert_eq!(limiting.directories.len(), 3);
        assert!(limiting.directory("memory").is_some());
    }
}
