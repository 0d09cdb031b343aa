//! Where things are.

mod contents;
mod run_dir;

use std::{
    fs::File,
    os::unix::fs::{DirBuilderExt, MetadataExt},
    path::{Path, PathBuf},
};

use anyhow::{Context, Result, ensure};

pub use self::contents::{IN_DATA, IN_RUN, check_own, is_marked, is_mount_point, remove};
use self::run_dir::Places;

/// The two directories everything is under.
#[derive(Clone, Debug)]
pub struct Paths {
    /// State that survives the machine: `<data>/{pki,store,agent,logs}`.
    pub data: PathBuf,
    /// State of what runs: sockets, process ids, pods.
    pub run: PathBuf,
}

/// Longest path of a Unix socket (unix(7)), less what is appended to the run directory.
const LONGEST_RUN_DIR: usize = 107 - "/agent/pods/00000000-0000-0000-0000-000000000000/supervisor.sock".len();

impl Paths {
    /// From the options, else the XDG directories, else (root) the system's. The data directory determines the default run directory.
    pub fn resolve(data: Option<PathBuf>, run: Option<PathBuf>) -> Result<Self> {
        let default = match nix::unistd::getuid().is_root() {
            true => Some("/var/lib/skiff".into()),
            false => xdg_dir("XDG_DATA_HOME", ".local/share").map(|dir| dir.join("skiff")),
        };
        let absolute = |dir: PathBuf| std::path::absolute(&dir).with_context(|| format!("resolve {dir:?}"));
        let data = absolute(
            data.or(default.clone())
                .context("HOME is not set; give --data-dir")?,
        )?;
        let is_default = default.is_some_and(|default| is_same(&default, &data));
        let run = places().find(&data, is_default, run.map(absolute).transpose()?);
        let paths = Self { data, run };
        ensure!(
            paths.run.as_os_str().len() <= LONGEST_RUN_DIR,
            "the run directory {:?} is too long for Unix sockets: at most {LONGEST_RUN_DIR} bytes, give a shorter --run-dir",
            paths.run
        );
        Ok(paths)
    }

    /// Fails if one of the two directories is in use with another partner or in the other role, or if a stranger made the run directory.
    pub fn check_pair(&self) -> Result<()> {
        self.check_run_dir_owner()?;
        contents::check_roles(&self.data, &self.run)?;
        places().check(self)
    }

    /// Anyone can create a default run directory in `/tmp`, and fill it with records and links that commands would act on.
    fn check_run_dir_owner(&self) -> Result<()> {
        let uid = nix::unistd::getuid().as_raw();
        let trusted = [0, uid, self.data.metadata().map_or(uid, |found| found.uid())];
        for found in [self.run.symlink_metadata(), self.run.metadata()]
            .into_iter()
            .flatten()
        {
            ensure!(
                trusted.contains(&found.uid()),
                "{:?} belongs to user {}, not to you (user {uid}): give another --run-dir",
                self.run,
                found.uid()
            );
        }
        Ok(())
    }

    /// Makes sure that the run directory stays out of a stranger's hands while its entries are removed.
    pub fn secure_run_dir(&self) -> Result<()> {
        // Where this user cannot create it, it exists or holds nothing.
        let _ = std::fs::DirBuilder::new().mode(0o700).create(&self.run);
        self.check_run_dir_owner()
    }

    /// Fails unless the run directory shows all pods of this node, and keeps it so until the result is dropped.
    pub fn pin_run_dir(&self) -> Result<File> {
        places().pin(self)
    }

    /// Whether the agent's data is within its run directory, which `skiff down` empties.
    pub fn is_data_in_run_dir(&self) -> bool {
        real(&self.data.join("agent")).starts_with(real(&self.run.join("agent")))
    }

    /// Creates both, 0700, and records them as a pair. Refuses directories of somebody else, and those with files that skiff would
    /// take for its own.
    pub fn create(&self) -> Result<()> {
        contents::check_usable(&self.data, IN_DATA)?;
        contents::check_usable(&self.run, IN_RUN)?;
        ensure!(
            !self.is_data_in_run_dir() || is_marked(&self.data),
            "`skiff down` would delete the data in {:?} with the run directory: give a separate --run-dir",
            self.data
        );
        for dir in [&self.data, &self.run, &self.logs()] {
            std::fs::DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(dir)
                .with_context(|| format!("create {dir:?}"))?;
            let owner = std::fs::metadata(dir)
                .with_context(|| format!("inspect {dir:?}"))?
                .uid();
            let uid = nix::unistd::getuid().as_raw();
            ensure!(
                owner == uid,
                "{dir:?} belongs to user {owner}, not to you (user {uid})"
            );
        }
        places().claim(self)
    }

    /// How `skiff` is called for these directories: plainly where it finds them by itself.
    pub fn command(&self) -> String {
        let named = |variable| std::env::var_os(variable).map(PathBuf::from);
        let plain = Self::resolve(named("SKIFF_DATA_DIR"), named("SKIFF_RUN_DIR")).ok();
        let mut command = "skiff".to_owned();
        if plain.as_ref().is_none_or(|plain| plain.data != self.data) {
            command.push_str(&format!(" --data-dir {}", self.data.display()));
        }
        let paired = Self::resolve(Some(self.data.clone()), named("SKIFF_RUN_DIR")).ok();
        if paired.is_none_or(|paired| paired.run != self.run) {
            command.push_str(&format!(" --run-dir {}", self.run.display()));
        }
        command
    }

    /// Whether this machine has joined a cluster as a node, and has no server of it.
    pub fn is_node_only(&self) -> bool {
        // A server that has lost its key is one still.
        let is_server = self.ca_key().exists() || self.data.join("store").exists();
        self.node_kubeconfig().exists() && !is_server
    }

    /// The key of the cluster's CA: whoever has it is a server.
    pub fn ca_key(&self) -> PathBuf {
        self.pki().join("ca.key")
    }

    /// Locked by the server that works on the data directory.
    pub fn server_lock(&self) -> PathBuf {
        self.data.join("server.lock")
    }

    /// Keys and certificates.
    pub fn pki(&self) -> PathBuf {
        self.data.join("pki")
    }

    /// Logs of server and agent.
    pub fn logs(&self) -> PathBuf {
        self.data.join("logs")
    }

    /// The administrator's kubeconfig.
    pub fn admin_kubeconfig(&self) -> PathBuf {
        self.data.join("kubeconfig")
    }

    /// Port of the agent's forwarder to the API servers; locked by the agent that works on the data directory.
    pub fn forwarder(&self) -> PathBuf {
        self.data.join("forwarder")
    }

    /// The agent's kubeconfig.
    pub fn node_kubeconfig(&self) -> PathBuf {
        self.data.join("node.kubeconfig")
    }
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

/// Returns an XDG base directory: the variable's value, or `default` in the home directory.
pub fn xdg_dir(variable: &str, default: &str) -> Option<PathBuf> {
    let named = |variable| {
        std::env::var_os(variable)
            .filter(|value| !value.is_empty())
            .map(PathBuf::from)
    };
    named(variable).or_else(|| Some(named("HOME")?.join(default)))
}

/// The directory of this user for what lives as long as the machine is up. After `su`, `sudo -u` and in cron's jobs the environment does
/// not name it, or names somebody else's; a cluster must be found from there too.
pub fn runtime_dir() -> Option<PathBuf> {
    let uid = nix::unistd::getuid().as_raw();
    let named = std::env::var_os("XDG_RUNTIME_DIR").map(PathBuf::from);
    own_directory(named.into_iter().chain([format!("/run/user/{uid}").into()]), uid)
}

/// The directory of the user's sessions is there only while there are any: a cluster that was started without it, at boot perhaps, goes on
/// in `/tmp`, and must be found there.
fn places() -> Places {
    let uid = nix::unistd::getuid().as_raw();
    let defaults = match uid {
        0 => vec!["/run/skiff".into()],
        _ => {
            let sessions = runtime_dir().map(|dir| dir.join("skiff"));
            sessions
                .into_iter()
                .chain([format!("/tmp/skiff-{uid}").into()])
                .collect()
        }
    };
    Places { uid, defaults }
}

/// Resolves the links in as much of a path as exists.
fn real(path: &Path) -> PathBuf {
    match (path.canonicalize(), path.parent(), path.file_name()) {
        (Ok(real), ..) => real,
        (_, Some(parent), Some(name)) => real(parent).join(name),
        _ => path.to_owned(),
    }
}

/// Whether two paths lead to one directory, or would once it exists.
fn is_same(one: &Path, other: &Path) -> bool {
    match (one.metadata(), other.metadata()) {
        (Ok(one), Ok(other)) => (one.dev(), one.ino()) == (other.dev(), other.ino()),
        _ => real(one) == real(other),
    }
}

fn own_directory(mut candidates: impl Iterator<Item = PathBuf>, uid: u32) -> Option<PathBuf> {
    candidates.find(|dir| std::fs::metadata(dir).is_ok_and(|found| found.is_dir() && found.uid() == uid))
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
    fn other_directories_than_the_usual_ones_are_in_the_command() {
        let plain = Paths::resolve(None, None).unwrap();
        assert_eq!(plain.command(), "skiff");
        let with =
            |run: Option<&str>| Paths::resolve(Some("/elsewhere".into()), run.map(Into::into)).unwrap();
        assert_eq!(with(None).command(), "skiff --data-dir /elsewhere");
        assert_eq!(
            with(Some("/r")).command(),
            "skiff --data-dir /elsewhere --run-dir /r"
        );
    }

    #[test]
    fn a_run_directory_too_long_for_sockets_is_refused_with_the_limit() {
        let long = PathBuf::from(format!("/tmp/{}", "x".repeat(100)));
        let error = Paths::resolve(Some("/tmp/d".into()), Some(long))
            .unwrap_err()
            .to_string();
        assert!(error.contains("at most"), "{error}");
    }
}
