//! Pairs a data directory with its run directory, so that no command acts on the processes and pods of
//! another cluster.
//!
//! `<data>/run-dir.json` names the run directory, and `<run>/owner.json` the data directory. Releases up to
//! 0.2.0 wrote neither, so running processes and pods are the better evidence wherever there are any.

use std::{
    fs::{self, File},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, Result, bail, ensure};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use skiff_support::{remedy, versioned::Format};

use super::{MAX_RUN_DIR_BYTES, Paths, entries, if_present, is_same, list, real};
use crate::process::{self, Process};

pub(super) const RECORD: &str = "run-dir.json";
pub(super) const OWNER: &str = "owner.json";
const FORMAT: Format = Format {
    version: 1,
    remedy: "delete it",
};
const LOCK_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Serialize, Deserialize)]
struct Record {
    run_dir: PathBuf,
}

#[derive(Serialize, Deserialize)]
struct Owner {
    data_dir: PathBuf,
    /// The command that claimed the directory, which may not have started anything yet.
    claimant: Option<Process>,
}

/// The state of a run directory, as seen from one data directory.
#[derive(Debug, PartialEq, Eq)]
enum Usage {
    /// The data directory's processes or pods run there.
    Active,
    /// The data directory was the last to use the run directory, and nothing runs there.
    Idle,
    /// Nothing runs there, and the data directory was not the last to use it.
    Free,
    /// Another cluster runs there. Holds that cluster's data directory, if it is known.
    Taken(Option<PathBuf>),
}

/// Finds and claims a user's run directories.
pub(super) struct RunDirLocator {
    pub uid: u32,
    /// The run directories of the default data directory, the preferred one first. Never empty.
    pub defaults: Vec<PathBuf>,
}

impl RunDirLocator {
    /// Returns the run directory of `data`. `is_default` says whether that is the default data directory.
    pub fn find(&self, data: &Path, is_default: bool, given: Option<PathBuf>) -> PathBuf {
        if let Some(given) = given {
            // The recorded spelling of the path is preferred, because the names of the host's links and
            // firewall tables depend on it.
            return recorded(data).filter(|run| is_same(run, &given)).unwrap_or(given);
        }
        let known = self.known(data);
        let with = |wanted| known.iter().find(|(_, usage)| *usage == wanted);
        match with(Usage::Active).or(with(Usage::Idle)) {
            Some((run, _)) => run.clone(),
            None if is_default => self.defaults[0].clone(),
            None => self.derived(data),
        }
    }

    /// Returns the first default that is short enough with a hash of `data` added.
    fn derived(&self, data: &Path) -> PathBuf {
        let hash = Sha256::digest(real(data).as_os_str().as_encoded_bytes());
        let mut run = PathBuf::new();
        for default in &self.defaults {
            run.clone_from(default);
            run.as_mut_os_string()
                .push(format!("-{}", hex::encode(&hash[..6])));
            if run.as_os_str().len() <= MAX_RUN_DIR_BYTES {
                break;
            }
        }
        run
    }

    /// Returns the user's own run directories that `data` may be using.
    fn known(&self, data: &Path) -> Vec<(PathBuf, Usage)> {
        let all = recorded(data).into_iter().chain(self.defaults.iter().cloned());
        let own = all.filter(|run| fs::metadata(run).is_ok_and(|found| found.uid() == self.uid));
        own.map(|run| (run.clone(), usage(&run, data))).collect()
    }

    /// Fails if either directory is in use together with a different one.
    pub fn check(&self, Paths { data, run, .. }: &Paths) -> Result<()> {
        match usage(run, data) {
            Usage::Active => return Ok(()),
            Usage::Taken(Some(other)) => bail!(
                "the run directory {run:?} is in use by the cluster in {other:?}, not {data:?}: pass that --data-dir, or another \
                 --run-dir"
            ),
            Usage::Taken(None) => bail!(
                "the run directory {run:?} is in use by another cluster than that in {data:?}: pass its --data-dir, or another \
                 --run-dir"
            ),
            Usage::Idle | Usage::Free => {}
        }
        if let Some((other, _)) = self.known(data).iter().find(|(_, usage)| *usage == Usage::Active) {
            bail!(
                "{data:?} is in use with the run directory {other:?}, not {run:?}: pass that --run-dir, or none"
            );
        }
        Ok(())
    }

    /// Records the pair in both directories, which must exist. Of two clusters that race for the run
    /// directory, one fails.
    pub fn claim(&self, paths: &Paths) -> Result<()> {
        let Paths { data, run, .. } = paths;
        let is_recorded = recorded(data).as_ref() == Some(run);
        // The cluster's lock is on the data directory.
        let _run = if is_same(data, run) {
            None
        } else {
            Some(lock(run)?)
        };
        self.check(paths)?;
        let is_claimed = owner(run).is_some_and(|owner| {
            is_same(&owner.data_dir, data) && owner.claimant.is_some_and(Process::is_alive)
        });
        // JSON cannot hold a path that is not UTF-8. For such a path, processes and pods still identify the
        // owner.
        let data_dir = real(data);
        if !is_claimed && data_dir.to_str().is_some() {
            let claimant = Process::current();
            save(&run.join(OWNER), &Owner { data_dir, claimant })?;
        }
        if !is_recorded && run.to_str().is_some() {
            save(&data.join(RECORD), &Record { run_dir: run.clone() })?;
        }
        Ok(())
    }

    /// Fails unless the run directory shows all pods of the node. No other run directory can take its place
    /// while the caller holds the cluster's lock.
    pub fn pin(&self, paths: &Paths) -> Result<()> {
        let Paths { data, run, .. } = paths;
        self.check(paths)?;
        let has_pods = paths.may_have_started_pods();
        let forwarder = paths.forwarder();
        let opened = if_present(File::open(&forwarder)).with_context(|| format!("open {forwarder:?}"))?;
        let has_agent = opened.is_some_and(|file| file.try_lock_shared().is_err());
        let is_known = match usage(run, data) {
            _ if has_agent => process::is_running(run, "agent"),
            Usage::Active | Usage::Idle => !has_pods || run.join("agent/lock").exists(),
            _ => !has_pods,
        };
        ensure!(
            is_known,
            "cannot tell whether a pod uses the volume, because the node's pods are not in {run:?}: pass the --run-dir that it \
             was started with. After a reboot, start the node or run {} first",
            remedy!("down")
        );
        // The stale record is removed, or an agent could start with the recorded directory, for which it
        // takes no lock.
        if recorded(data).is_some_and(|recorded| recorded != *run) {
            let path = data.join(RECORD);
            fs::remove_file(&path).with_context(|| format!("remove {path:?}"))?;
        }
        Ok(())
    }
}

fn lock(dir: &Path) -> Result<File> {
    let locked = File::open(dir).and_then(|file| process::lock(file, LOCK_TIMEOUT));
    let locked = locked.with_context(|| format!("lock {dir:?}"))?;
    locked.with_context(|| format!("{dir:?} is locked by another command"))
}

/// Writes a record. A full disk is not an error, because a cluster must start then too.
fn save(path: &Path, record: &impl Serialize) -> Result<()> {
    match skiff_control::pki::write_private(path, &FORMAT.encode(record)) {
        Err(error) if skiff_support::error_chain::is_disk_full(&error) => Ok(()),
        saved => Ok(saved?),
    }
}

/// Returns the recorded run directory. The record is a hint, so one that cannot be read is ignored.
pub(super) fn recorded(data: &Path) -> Option<PathBuf> {
    Some(FORMAT.read::<Record>(&data.join(RECORD)).ok()??.run_dir)
}

/// Returns the recorded owner. The record is a hint: without it, processes and pods identify the owner.
fn owner(run: &Path) -> Option<Owner> {
    FORMAT.read(&run.join(OWNER)).ok()?
}

pub(super) fn has_owner(run: &Path) -> bool {
    owner(run).is_some()
}

fn usage(run: &Path, data: &Path) -> Usage {
    let running = process::ALL_ROLES
        .iter()
        .flat_map(|role| process::running(run, role));
    let running: Vec<_> = running.collect();
    match running.iter().find_map(|process| data_dir_of(*process)) {
        Some(found) if is_same(&found, data) => return Usage::Active,
        Some(found) => return Usage::Taken(Some(found)),
        None => {}
    }
    let dir = run.join("agent/pods");
    let pods = list(&dir);
    // Pods that cannot be listed may be running. A run directory that cannot even be searched is refused
    // later.
    let may_hide_pods = pods.is_err() && dir.is_dir();
    let pods = pods.unwrap_or_default();
    let has_pods = |data: &Path| {
        pods.iter()
            .any(|pod| data.join("agent/pods").join(pod.file_name()).exists())
    };
    let owner = owner(run);
    let is_own = match &owner {
        // The data directory may have been moved.
        Some(Owner { data_dir, .. }) => is_same(data_dir, data) || (has_pods(data) && !has_pods(data_dir)),
        None => has_pods(data),
    };
    let is_busy = may_hide_pods
        || !running.is_empty()
        || owner
            .as_ref()
            .is_some_and(|owner| owner.claimant.is_some_and(Process::is_alive))
        || pods
            .iter()
            .any(|pod| skiff_runtime::supervisor::is_listening(&pod.path()));
    match (is_own, is_busy) {
        (true, true) => Usage::Active,
        (true, false) => Usage::Idle,
        (false, true) => Usage::Taken(owner.map(|owner| owner.data_dir)),
        (false, false) => Usage::Free,
    }
}

/// Finds the data directory of a process: from the file that a server or an agent locks there, or else from
/// its arguments.
fn data_dir_of(process: Process) -> Option<PathBuf> {
    // Only the first descriptors are read: the lock files are opened early, and a server may have many
    // thousands of connections.
    let descriptors = entries(format!("/proc/{}/fd", process.pid()).as_ref());
    let locked = descriptors.take(1024).find_map(|entry| {
        let target = fs::read_link(entry.path()).ok()?;
        let name = target.file_name()?.to_str()?.trim_end_matches(" (deleted)");
        matches!(name, "server.lock" | "forwarder").then(|| target.parent().map(Path::to_owned))?
    });
    let given = || process.options("--data-dir").first().map(PathBuf::from);
    locked.or_else(|| given().filter(|dir| dir.is_absolute()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn locator(dir: &Path) -> RunDirLocator {
        RunDirLocator {
            uid: dir.metadata().unwrap().uid(),
            defaults: vec![dir.join("a"), dir.join("b")],
        }
    }

    fn created(data: PathBuf, run: PathBuf) -> Paths {
        for dir in [&data, &run] {
            fs::create_dir_all(dir).unwrap();
        }
        Paths::new(data, run)
    }

    #[test]
    fn each_data_directory_has_one_run_directory_however_it_is_spelled() {
        let dir = tempfile::tempdir_in("/tmp").unwrap();
        let mut locator = locator(dir.path());
        let at = |name: &str| dir.path().join(name);
        std::os::unix::fs::symlink(".", at("link")).unwrap();
        let run = locator.find(&at("data"), false, None);
        assert_eq!(locator.find(&at("link/data"), false, None), run);
        assert_ne!(locator.find(&at("other"), false, None), run);
        assert_eq!(locator.find(&at("data"), true, None), at("a"));
        locator.defaults[0] = at(&"x".repeat(20));
        assert!(locator.find(&at("data"), false, None).as_os_str().len() <= MAX_RUN_DIR_BYTES);

        // Another shell may have other defaults.
        locator.claim(&created(at("data"), run.clone())).unwrap();
        assert_eq!(locator.find(&at("data"), false, None), run);
    }

    #[test]
    fn a_directory_in_use_is_refused_with_another_partner() {
        let dir = tempfile::tempdir().unwrap();
        let locator = locator(dir.path());
        let at = |name: &str| dir.path().join(name);
        locator.claim(&created(at("data"), at("run"))).unwrap();
        for (data, run, advice) in [
            ("other", "run", "that --data-dir"),
            ("data", "other-run", "that --run-dir"),
        ] {
            let error = locator
                .claim(&created(at(data), at(run)))
                .unwrap_err()
                .to_string();
            assert!(error.contains(advice), "{error}");
        }
        let ended = Owner {
            data_dir: at("data"),
            claimant: None,
        };
        save(&at("run").join(OWNER), &ended).unwrap();
        locator.claim(&created(at("other"), at("run"))).unwrap();
        assert_ne!(locator.find(&at("data"), false, None), at("run"));
    }

    #[test]
    fn a_cluster_of_an_earlier_release_is_found_in_any_default_by_its_process_or_its_pods() {
        let dir = tempfile::tempdir().unwrap();
        let locator = locator(dir.path());
        let at = |name: &str| dir.path().join(name);
        let paths = created(at("data"), at("b"));
        let lock = File::create(paths.server_lock()).unwrap();
        let mut child = std::process::Command::new("sleep")
            .arg("1000")
            .stdin(lock)
            .spawn()
            .unwrap();
        let server = Process::find(child.id() as i32).unwrap();
        server.save(&process::file(&paths.run, "server")).unwrap();
        let found = locator.find(&paths.data, false, None);
        let other = usage(&paths.run, &at("other"));
        child.kill().unwrap();
        child.wait().unwrap();
        assert_eq!((found, other), (at("b"), Usage::Taken(Some(real(&paths.data)))));

        assert_ne!(locator.find(&paths.data, false, None), at("b"));
        created(at("data/agent/pods/uid"), at("b/agent/pods/uid"));
        assert_eq!(locator.find(&paths.data, false, None), at("b"));
        let elsewhere = created(at("data"), at("elsewhere"));
        fs::create_dir(at("data/agent/pods/uid/containers")).unwrap();
        let error = locator.pin(&elsewhere).unwrap_err().to_string();
        assert!(error.contains("cannot tell"), "{error}");
        // A pod that `skiff down` has stopped keeps its directory, without containers.
        fs::remove_dir(at("data/agent/pods/uid/containers")).unwrap();
        locator.pin(&elsewhere).unwrap();
    }
}
