//! Where things are.

use std::{
    os::unix::fs::{DirBuilderExt, MetadataExt},
    path::PathBuf,
};

use anyhow::{Context, Result, ensure};

use crate::process;

/// The two directories everything is under.
#[derive(Clone, Debug)]
pub struct Paths {
    /// State that survives the machine: `<data>/{pki,store,agent,logs}`.
    pub data: PathBuf,
    /// State of what runs: sockets, process ids, pods.
    pub run: PathBuf,
}

/// Everything skiff makes in the data directory, and in the run directory: what `skiff down` removes there. Other things in them are
/// not ours.
pub const IN_DATA: &[&str] = &[
    "agent",
    "cluster.json",
    "forwarder",
    "kubeconfig",
    "logs",
    "member.json",
    "node.kubeconfig",
    "pki",
    "pki.joining",
    "server.lock",
    "servers",
    "snapshots",
    "store",
];
/// See [`IN_DATA`].
pub const IN_RUN: &[&str] = &[
    "agent",
    "agent.foreground.json",
    "agent.json",
    "monitor.json",
    "notify.sock",
    crate::local_server::FILE,
    "server.foreground.json",
    "server.json",
];

/// Of what is below both, what nobody else makes: a directory without any of it is not ours.
pub const MARKS: &[&str] = &[
    "agent/images",
    "agent/lock",
    "cluster.json",
    "member.json",
    "monitor.json",
    "node.kubeconfig",
    "server.foreground.json",
    "server.json",
    "server.lock",
];

/// Longest path of a Unix socket (unix(7)), less what is appended to the run directory.
const LONGEST_RUN_DIR: usize = 107 - "/agent/pods/00000000-0000-0000-0000-000000000000/supervisor.sock".len();

impl Paths {
    /// From the options, else the XDG directories, else (root) the system's.
    pub fn resolve(data: Option<PathBuf>, run: Option<PathBuf>) -> Result<Self> {
        let uid = nix::unistd::getuid();
        let data = match data {
            Some(dir) => dir,
            None if uid.is_root() => "/var/lib/skiff".into(),
            None => xdg_dir("XDG_DATA_HOME", ".local/share")
                .context("HOME is not set; give --data-dir")?
                .join("skiff"),
        };
        let run = match run {
            Some(dir) => dir,
            None if uid.is_root() => "/run/skiff".into(),
            None => usual_run_dir(runtime_dir(), format!("/tmp/skiff-{uid}").into(), uid.as_raw()),
        };
        let absolute = |dir: PathBuf| std::path::absolute(&dir).with_context(|| format!("resolve {dir:?}"));
        let paths = Self {
            data: absolute(data)?,
            run: absolute(run)?,
        };
        ensure!(
            paths.run.as_os_str().len() <= LONGEST_RUN_DIR,
            "the run directory {:?} is too long for Unix sockets: at most {LONGEST_RUN_DIR} bytes, give a shorter --run-dir",
            paths.run
        );
        Ok(paths)
    }

    /// Creates both, 0700, and refuses directories of somebody else.
    pub fn create(&self) -> Result<()> {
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
        Ok(())
    }

    /// How `skiff` is called for these directories: plainly where it finds them by itself.
    pub fn command(&self) -> String {
        let named = |variable| std::env::var_os(variable).map(PathBuf::from);
        let plain = Self::resolve(named("SKIFF_DATA_DIR"), named("SKIFF_RUN_DIR")).ok();
        let mut command = "skiff".to_owned();
        if plain.as_ref().is_none_or(|plain| plain.data != self.data) {
            command.push_str(&format!(" --data-dir {}", self.data.display()));
        }
        if plain.is_none_or(|plain| plain.run != self.run) {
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
/// in the other place, and must be found there.
fn usual_run_dir(sessions: Option<PathBuf>, other: PathBuf, uid: u32) -> PathBuf {
    let is_used =
        || own_directory([other.clone()].into_iter(), uid).is_some_and(|dir| process::is_used(&dir));
    match sessions {
        Some(dir) if !is_used() => dir.join("skiff"),
        _ => other,
    }
}

fn own_directory(mut candidates: impl Iterator<Item = PathBuf>, uid: u32) -> Option<PathBuf> {
    candidates.find(|dir| std::fs::metadata(dir).is_ok_and(|found| found.is_dir() && found.uid() == uid))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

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
    fn a_cluster_that_was_started_without_a_session_is_found_from_one() {
        let dir = tempfile::tempdir().unwrap();
        let uid = std::fs::metadata(dir.path()).unwrap().uid();
        let found = |uid| usual_run_dir(Some("/sessions".into()), dir.path().into(), uid);
        assert_eq!(found(uid), Path::new("/sessions/skiff"));
        assert_eq!(usual_run_dir(None, dir.path().into(), uid), dir.path());
        let living = process::Process::current().unwrap();
        living.save(&process::file(dir.path(), "agent")).unwrap();
        assert_eq!(found(uid), dir.path());
        assert_eq!(found(uid + 1), Path::new("/sessions/skiff"));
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
        let data = Paths {
            data: "/elsewhere".into(),
            ..plain
        };
        assert_eq!(data.command(), "skiff --data-dir /elsewhere");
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
