//! The data and run directories, and the files in them.

mod contents;
pub mod named;
pub mod names;
mod run_dir;

use std::{
    ffi::OsString,
    os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt},
    path::{Path, PathBuf},
};

use anyhow::{Context, Result, ensure};
pub use skiff_support::absence::if_present;

pub use self::contents::{IN_DATA, IN_RUN, check_own, is_marked, is_unfinished, remove};
use self::run_dir::RunDirLocator;
use crate::output::shell_word;

/// The two directories that hold all of skiff's files.
#[derive(Clone, Debug)]
pub struct Paths {
    /// Persistent state: `<data>/{pki,store,agent,logs}`.
    pub data: PathBuf,
    /// Runtime state: sockets, PIDs, pods.
    pub run: PathBuf,
    /// The cluster's name, if it was selected by name.
    name: Option<String>,
}

/// The maximum length of a Unix socket's path (unix(7)), minus the part that is appended to the run
/// directory.
const MAX_RUN_DIR_BYTES: usize =
    107 - "/agent/pods/00000000-0000-0000-0000-000000000000/supervisor.sock".len();

impl Paths {
    /// Takes the directories from the options, else from XDG, or for root the system's. The data directory
    /// determines the default run directory.
    pub fn resolve(data: Option<PathBuf>, run: Option<PathBuf>) -> Result<Self> {
        let default = if nix::unistd::getuid().is_root() {
            Some("/var/lib/skiff".into())
        } else {
            xdg_dir("XDG_DATA_HOME", ".local/share").map(|dir| dir.join("skiff"))
        };
        let absolute = |dir: PathBuf| std::path::absolute(&dir).with_context(|| format!("resolve {dir:?}"));
        let data = absolute(
            data.or(default.clone())
                .context("HOME is not set; give --data-dir")?,
        )?;
        let is_default = default.is_some_and(|default| is_same(&default, &data));
        let run = locator().find(&data, is_default, run.map(absolute).transpose()?);
        let paths = Self::new(data, run);
        paths.check_run_dir_length()?;
        Ok(paths)
    }

    pub fn new(data: PathBuf, run: PathBuf) -> Self {
        Self {
            data,
            run,
            name: None,
        }
    }

    /// Returns the cluster's name, if it was selected by name.
    pub fn name(&self) -> Option<&str> {
        self.name.as_deref()
    }

    /// Returns the cluster's name for `kind`, if `kind create` has made it.
    pub fn kind_name(&self) -> Result<Option<String>> {
        read_if_present(&self.data.join(names::KIND))
    }

    pub fn check_run_dir_length(&self) -> Result<()> {
        ensure!(
            self.run.as_os_str().len() <= MAX_RUN_DIR_BYTES,
            "the run directory {:?} is too long for Unix sockets: at most {MAX_RUN_DIR_BYTES} bytes, give a shorter --run-dir",
            self.run
        );
        Ok(())
    }

    /// Returns the directories of a named cluster. `self` has those of the unnamed cluster.
    pub fn named(&self, name: &str, run: Option<PathBuf>) -> Result<Self> {
        Ok(Self {
            name: Some(name.to_owned()),
            ..Self::resolve(Some(named::data_dir(&self.data, name)), run)?
        })
    }

    /// Returns these directories as selected by name, if they are those of a named cluster.
    pub fn with_name_of_dir(self) -> Self {
        let name = named::base(&self.data).and(self.data.file_name());
        let name = name.and_then(|name| name.to_str()).map(str::to_owned);
        Self { name, ..self }
    }

    /// Fails if either directory is paired with another directory or used in the other role, or if another
    /// user created the run directory.
    pub fn check_pair(&self) -> Result<()> {
        self.check_run_dir_owner()?;
        contents::check_roles(&self.data, &self.run)?;
        locator().check(self)
    }

    /// Refuses a foreign owner: any user can create a default run directory in `/tmp`, and fill it with
    /// records and links that commands would act on.
    fn check_run_dir_owner(&self) -> Result<()> {
        let uid = nix::unistd::getuid().as_raw();
        // A directory that cannot be inspected does not exist yet, or cannot be used by this user at all.
        let trusted = [0, uid, self.data.metadata().map_or(uid, |found| found.uid())];
        let link_and_target = [self.run.symlink_metadata(), self.run.metadata()];
        for found in link_and_target.into_iter().flatten() {
            ensure!(
                trusted.contains(&found.uid()),
                "{:?} belongs to user {}, not to you (user {uid}): give another --run-dir",
                self.run,
                found.uid()
            );
        }
        Ok(())
    }

    /// Keeps other users from taking over the run directory while its entries are removed.
    pub fn secure_run_dir(&self) -> Result<()> {
        // If this user cannot create the directory, it either exists already or holds nothing.
        let _ = std::fs::DirBuilder::new().mode(0o700).create(&self.run);
        self.check_run_dir_owner()
    }

    /// Fails unless the run directory shows all pods of this node. The cluster's lock keeps it so.
    pub fn pin_run_dir(&self) -> Result<()> {
        locator().pin(self)
    }

    /// Whether [`Self::create`] has recorded the pair, or cannot. Recording it needs the cluster's exclusive
    /// lock.
    pub fn is_paired(&self) -> bool {
        self.run.to_str().is_none() || run_dir::recorded(&self.data).as_ref() == Some(&self.run)
    }

    /// Returns the UIDs of the pods that may be running. A pod that is stopped has no containers.
    pub fn started_pods(&self) -> Result<Vec<OsString>> {
        let mut started = Vec::new();
        for pod in list(&self.data.join("agent/pods"))? {
            // A directory that cannot be inspected may have containers.
            if !matches!(exists(&pod.path().join("containers")), Ok(false)) {
                started.push(pod.file_name());
            }
        }
        Ok(started)
    }

    /// Whether there are [started pods](Self::started_pods). True if they cannot be listed.
    pub fn may_have_started_pods(&self) -> bool {
        !self.started_pods().is_ok_and(|pods| pods.is_empty())
    }

    /// Whether the agent's data is within its run directory, which `skiff down` empties.
    pub fn is_data_in_run_dir(&self) -> bool {
        real(&self.data.join("agent")).starts_with(real(&self.run.join("agent")))
    }

    /// Creates both directories with mode 0700, and records them as a pair. Refuses another user's
    /// directories, and those with files that skiff would mistake for its own.
    pub fn create(&self) -> Result<()> {
        self.check_creatable()?;
        for dir in [&self.data, &self.run, &self.logs()] {
            create_private_dir(dir).with_context(|| format!("create {dir:?}"))?;
            // Another user may have created the directory since the check.
            check_owner(dir)?;
            skiff_support::inheritance::clear(dir)
                .with_context(|| format!("remove the default ACL and the setgid bit of {dir:?}"))?;
        }
        // Whoever can read the data directory can hold the cluster's lock. Some file systems have no modes.
        let found = self.data.metadata();
        let mode = found.with_context(|| format!("inspect {:?}", self.data))?.mode();
        if mode & 0o044 != 0 {
            let _ = std::fs::set_permissions(&self.data, PermissionsExt::from_mode(mode & 0o7733));
        }
        locator().claim(self)
    }

    /// Removes the temporary files of killed commands. Their home is the data directory, or until that exists
    /// its nearest ancestor. Those of the run directory's records are removed too.
    pub fn sweep(&self) {
        let home = self.data.ancestors().find(|dir| dir.exists());
        for dir in home.into_iter().chain([&*self.run]) {
            skiff_support::temporary::sweep(dir);
        }
    }

    /// Fails where [`Self::create`] would. Writes nothing.
    pub fn check_creatable(&self) -> Result<()> {
        contents::check_usable(&self.data, IN_DATA)?;
        contents::check_usable(&self.run, IN_RUN)?;
        ensure!(
            !self.is_data_in_run_dir() || is_marked(&self.data),
            "stopping the cluster would delete the data in {:?} with the run directory: give a separate --run-dir",
            self.data
        );
        for (dir, flag) in [(&self.data, "--data-dir"), (&self.run, "--run-dir")] {
            if dir.is_dir() {
                check_owner(dir)?;
            }
            check_writable(dir).map_err(|error| anyhow::anyhow!("{error:#}; choose another {flag}"))?;
        }
        Ok(())
    }

    /// Returns the base directory: the data directory of the unnamed cluster beside this one.
    pub fn base(&self) -> &Path {
        let base = self.name().and(named::base(&self.data));
        base.unwrap_or(&self.data)
    }

    /// Returns the flags that select these directories, each after a space. With `is_base_implied`, a command
    /// finds the base directory by itself. Call this outside a user namespace, in which the defaults would be
    /// root's.
    pub fn flags(&self, is_base_implied: bool) -> String {
        let flag = |name: &str, dir: &Path| format!(" --{name} {}", shell_word(&dir.to_string_lossy()));
        let mut flags = String::new();
        if !is_base_implied {
            flags.push_str(&flag("data-dir", self.base()));
        }
        let mut run = std::env::var_os("SKIFF_RUN_DIR");
        if let Some(name) = &self.name {
            flags.push_str(&format!(" --name {}", shell_word(name)));
            // The variable applies only to the unnamed cluster.
            run = None;
        }
        // If the default cannot be resolved, the flag is spelled out.
        let paired = Self::resolve(Some(self.data.clone()), run.map(PathBuf::from)).ok();
        if paired.is_none_or(|paired| paired.run != self.run) {
            flags.push_str(&flag("run-dir", &self.run));
        }
        flags
    }

    /// Returns the start of a command for these directories, if they are not those of this process's cluster.
    pub fn program(&self) -> String {
        format!("skiff{}", self.flags(false))
    }

    /// Whether the data directory holds a server or a node, and not only images or volumes.
    pub fn has_cluster(&self) -> bool {
        self.ca_key().exists() || self.data.join("store").exists() || self.node_kubeconfig().exists()
    }

    /// Whether this machine has a server that has started at least once.
    pub fn is_server(&self) -> bool {
        self.admin_kubeconfig().exists() && !self.is_node_only()
    }

    /// Whether this machine has joined a cluster as a node, and has no server of it.
    pub fn is_node_only(&self) -> bool {
        // A server that has lost its key is still a server, and so is the first of several local nodes.
        let has = |name| self.data.join(name).exists();
        let is_server = self.ca_key().exists() || has("store") || has(names::LAYOUT);
        self.node_kubeconfig().exists() && !is_server
    }

    /// The cluster's CA key, which only servers have.
    pub fn ca_key(&self) -> PathBuf {
        self.pki().join("ca.key")
    }

    /// The lock file of the server that uses the data directory.
    pub fn server_lock(&self) -> PathBuf {
        self.data.join("server.lock")
    }

    /// Keys and certificates.
    pub fn pki(&self) -> PathBuf {
        self.data.join("pki")
    }

    /// The directory for the history of scheduled backups, and by default for the backups. Unlike snapshots,
    /// backups contain keys.
    pub fn scheduled_backups(&self) -> PathBuf {
        self.data.join("scheduled-backups")
    }

    /// The directory for automatic snapshots.
    pub fn snapshots(&self) -> PathBuf {
        self.data.join("snapshots")
    }

    /// Logs of server and agent.
    pub fn logs(&self) -> PathBuf {
        self.data.join("logs")
    }

    /// The administrator's kubeconfig.
    pub fn admin_kubeconfig(&self) -> PathBuf {
        self.data.join("kubeconfig")
    }

    /// The file with the port of the agent's API forwarder; locked by the agent that uses the data directory.
    pub fn forwarder(&self) -> PathBuf {
        self.data.join("forwarder")
    }

    /// The agent's kubeconfig.
    pub fn node_kubeconfig(&self) -> PathBuf {
        self.data.join("node.kubeconfig")
    }
}

/// Whether a path exists. Unlike [`Path::exists`], this fails if it cannot tell, so use it wherever absence
/// permits a deletion or an overwrite. The other suits a message, or a step that would meet the same error.
pub fn exists(path: &Path) -> Result<bool> {
    let found = if_present(path.metadata()).with_context(|| format!("inspect {path:?}"))?;
    Ok(found.is_some())
}

/// Returns the text of a file; `None` if it does not exist.
pub fn read_if_present(file: &Path) -> Result<Option<String>> {
    if_present(std::fs::read_to_string(file)).with_context(|| format!("read {file:?}"))
}

/// Creates a directory and its missing parents, for this user only.
pub fn create_private_dir(dir: &Path) -> std::io::Result<()> {
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)
}

/// Returns the path itself if it exists, or else its nearest ancestor that does.
pub fn nearest_existing(path: &Path) -> &Path {
    path.ancestors().find(|it| it.exists()).unwrap_or(Path::new("."))
}

/// Returns the entries of a directory; none if it does not exist.
pub fn list(dir: &Path) -> Result<Vec<std::fs::DirEntry>> {
    let listed = if_present(std::fs::read_dir(dir).and_then(Iterator::collect));
    Ok(listed
        .with_context(|| format!("list {dir:?}"))?
        .unwrap_or_default())
}

/// Removes a socket or a record that is no longer in use. A failure is ignored: the file is usually missing,
/// a stale record names no running process, and a socket that stays fails the next bind.
pub fn remove_stale(path: &Path) {
    let _ = std::fs::remove_file(path);
}

/// Returns the readable entries of a directory; none if the directory cannot be read. Use [`list`] where a
/// missed entry could lead to a deletion.
pub fn entries(dir: &Path) -> impl Iterator<Item = std::fs::DirEntry> + use<> {
    std::fs::read_dir(dir).into_iter().flatten().flatten()
}

/// Returns the files of this name in the directories of `PATH`, in its order.
pub fn find_programs(name: &str) -> Vec<PathBuf> {
    let path = std::env::var_os("PATH");
    let candidates = path
        .iter()
        .flat_map(std::env::split_paths)
        .map(|dir| dir.join(name));
    candidates.filter(|program| program.is_file()).collect()
}

/// Returns the first executable in `PATH` with this name that is not a link of `skiff kind link`.
pub fn find_real_program(name: &str) -> Option<PathBuf> {
    let is_executable = |program: &Path| nix::unistd::access(program, nix::unistd::AccessFlags::X_OK).is_ok();
    let mut programs = find_programs(name).into_iter();
    programs.find(|program| is_executable(program) && !is_skiff(program))
}

/// Whether a program is this one, or a link to another release of it.
pub fn is_skiff(program: &Path) -> bool {
    let target = real(program);
    let name = target.file_name().unwrap_or_default();
    is_same(program, "/proc/self/exe".as_ref()) || name.as_encoded_bytes().starts_with(b"skiff")
}

/// Returns an XDG base directory: the variable's value, or `default` in the home directory.
pub fn xdg_dir(variable: &str, default: &str) -> Option<PathBuf> {
    let dir = |name| non_empty_variable(name).map(PathBuf::from);
    dir(variable).or_else(|| Some(dir("HOME")?.join(default)))
}

/// Returns the value of an environment variable. An empty one counts as not set.
pub fn non_empty_variable(name: &str) -> Option<OsString> {
    std::env::var_os(name).filter(|value| !value.is_empty())
}

/// Returns the paths in an environment variable such as `KUBECONFIG`, without the empty ones.
pub fn paths_in_variable(name: &str) -> Vec<PathBuf> {
    let list = std::env::var_os(name).unwrap_or_default();
    Vec::from_iter(std::env::split_paths(&list).filter(|path| !path.as_os_str().is_empty()))
}

/// Returns this user's runtime directory, which lasts until a reboot. After `su` or `sudo -u` and in cron
/// jobs the environment names none, or another user's; the cluster must be found from there too.
pub fn runtime_dir() -> Option<PathBuf> {
    let uid = nix::unistd::getuid().as_raw();
    let named = std::env::var_os("XDG_RUNTIME_DIR").map(PathBuf::from);
    own_directory(named.into_iter().chain([format!("/run/user/{uid}").into()]), uid)
}

/// Returns the candidates for the run directory. The user's runtime directory exists only during sessions: a
/// cluster that was started without it, for example at boot, continues in `/tmp` and must be found there.
fn locator() -> RunDirLocator {
    let uid = nix::unistd::getuid().as_raw();
    let mut defaults = vec!["/run/skiff".into()];
    if uid != 0 {
        defaults = Vec::from_iter(runtime_dir().map(|dir| dir.join("skiff")));
        defaults.push(format!("/tmp/skiff-{uid}").into());
    }
    RunDirLocator { uid, defaults }
}

/// Resolves the links in as much of a path as exists.
pub fn real(path: &Path) -> PathBuf {
    match (path.canonicalize(), path.parent(), path.file_name()) {
        (Ok(real), ..) => real,
        (_, Some(parent), Some(name)) => real(parent).join(name),
        _ => path.to_owned(),
    }
}

/// Whether two paths lead to one directory, or would once it exists.
pub fn is_same(one: &Path, other: &Path) -> bool {
    match (one.metadata(), other.metadata()) {
        (Ok(one), Ok(other)) => (one.dev(), one.ino()) == (other.dev(), other.ino()),
        _ => real(one) == real(other),
    }
}

fn own_directory(mut candidates: impl Iterator<Item = PathBuf>, uid: u32) -> Option<PathBuf> {
    candidates.find(|dir| std::fs::metadata(dir).is_ok_and(|found| found.is_dir() && found.uid() == uid))
}

/// Fails unless a directory belongs to this user.
fn check_owner(dir: &Path) -> Result<()> {
    let owner = dir.metadata().with_context(|| format!("inspect {dir:?}"))?.uid();
    let uid = nix::unistd::getuid().as_raw();
    ensure!(
        owner == uid,
        "{dir:?} belongs to user {owner}, not to you (user {uid})"
    );
    Ok(())
}

/// Fails unless this user can write in a directory, or create it.
pub fn check_writable(dir: &Path) -> Result<()> {
    // An ancestor that cannot be inspected is below one that denies access.
    let nearest = nearest_existing(dir);
    ensure!(nearest.is_dir(), "{nearest:?} is not a directory");
    let access = nix::unistd::AccessFlags::W_OK | nix::unistd::AccessFlags::X_OK;
    nix::unistd::access(nearest, access).with_context(|| format!("cannot write to {nearest:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_runtime_directory_is_there_and_the_users_own() {
        let dir = tempfile::tempdir().unwrap();
        let uid = std::fs::metadata(dir.path()).unwrap().uid();
        let all = || ["/nowhere".into(), dir.path().to_owned()].into_iter();
        assert_eq!(own_directory(all(), uid).as_deref(), Some(dir.path()));
        assert_eq!(own_directory(all(), uid + 1), None);
    }

    #[test]
    fn a_server_without_its_key_is_no_node() {
        let dir = tempfile::tempdir().unwrap();
        let paths = Paths::resolve(Some(dir.path().into()), Some("/tmp/r".into())).unwrap();
        assert!(!paths.is_node_only());
        std::fs::write(paths.node_kubeconfig(), "").unwrap();
        assert!(paths.is_node_only());
        std::fs::create_dir(dir.path().join("store")).unwrap();
        assert!(!paths.is_node_only());
    }

    #[test]
    fn the_flags_select_the_directories_and_are_quoted_for_a_shell() {
        let at =
            |data: &str, run: Option<&str>| Paths::resolve(Some(data.into()), run.map(Into::into)).unwrap();
        assert_eq!(at("/x", None).flags(true), "");
        assert_eq!(at("/my data", None).program(), "skiff --data-dir '/my data'");
        assert_eq!(at("/x", Some("/r")).program(), "skiff --data-dir /x --run-dir /r");
        assert_eq!(
            at("/x/clusters/a", None).program(),
            "skiff --data-dir /x/clusters/a"
        );
        let named = at("/x", None).named("a", None).unwrap();
        assert_eq!(named.program(), "skiff --data-dir /x --name a");
        assert_eq!(named.flags(true), " --name a");
    }

    #[test]
    fn a_run_directory_too_long_for_sockets_is_refused_with_the_limit() {
        let long = PathBuf::from(format!("/tmp/{}", "x".repeat(100)));
        let error = Paths::resolve(Some("/tmp/d".into()), Some(long))
            .unwrap_err()
            .to_string();
        assert!(error.contains("at most"), "{error}");
    }

    #[test]
    fn a_path_that_cannot_be_inspected_is_not_absent() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("entry");
        assert!(!exists(&path).unwrap() && list(&path).unwrap().is_empty());
        // Not even root can follow a link to itself.
        std::os::unix::fs::symlink(&path, &path).unwrap();
        assert!(exists(&path).is_err() && list(&path).is_err());
    }
}
