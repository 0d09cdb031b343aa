//! The freezer of a pod's cgroup, which has its containers and execs, but not its supervisor.

use std::{
    fs,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};
use skiff_runtime::supervisor::{CgroupDirs, inspect};

use super::error::{Cause, Tick};

const HIERARCHIES: &str = "/sys/fs/cgroup";

/// The directory of the cgroup to freeze.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Freezer {
    V1(PathBuf),
    V2(PathBuf),
}

impl Freezer {
    /// Returns the freezer of the pod with this run directory.
    pub fn find(dir: &Path) -> Result<Self, Cause> {
        let pod = inspect(dir)?.ok_or(Cause::Changing)?;
        if pod.containers.iter().any(|container| container.cgroup.is_none()) {
            return Err(Cause::NoFreezer);
        }
        let freezer = match pod.cgroup.ok_or(Cause::NoFreezer)? {
            CgroupDirs::V2(dir) => Self::V2(dir),
            // A pod has the same path in every hierarchy.
            CgroupDirs::V1 { memory, .. } => {
                let below = memory.strip_prefix(HIERARCHIES).map_err(|_| Cause::NoFreezer)?;
                let mut dir = Path::new(HIERARCHIES).join("freezer");
                dir.extend(below.iter().skip(1));
                Self::V1(dir)
            }
        };
        if !freezer.control().0.exists() {
            return Err(Cause::NoFreezer);
        }
        Ok(freezer)
    }

    /// Returns the file to write, and the values that freeze and thaw.
    fn control(&self) -> (PathBuf, &str, &str) {
        match self {
            Self::V1(dir) => (dir.join("freezer.state"), "FROZEN", "THAWED"),
            Self::V2(dir) => (dir.join("cgroup.freeze"), "1", "0"),
        }
    }

    /// Returns whether this cgroup itself is set to freeze. Unlike `cgroup.events`, that does not flicker
    /// when a frozen process gets a signal.
    pub fn is_set(&self) -> Result<bool, Cause> {
        match self {
            Self::V1(dir) => has_line(&dir.join("freezer.self_freezing"), "1"),
            Self::V2(dir) => has_line(&dir.join("cgroup.freeze"), "1"),
        }
    }

    /// Freezes the cgroup, and returns once every thread is frozen.
    pub fn freeze(&self, tick: Tick<'_>) -> Result<(), Cause> {
        let (file, frozen, _) = self.control();
        loop {
            // The write is repeated, because cgroup v1 can miss a process that forks, and scans again at each
            // write.
            fs::write(&file, frozen).map_err(Cause::at(&file))?;
            let is_frozen = match self {
                Self::V1(_) => has_line(&file, frozen)?,
                Self::V2(dir) => is_tree_frozen(dir)?,
            };
            if is_frozen {
                return Ok(());
            }
            tick()?;
        }
    }

    pub fn thaw(&self) -> Result<(), Cause> {
        let (file, _, thawed) = self.control();
        match fs::write(&file, thawed) {
            Ok(()) => Ok(()),
            // A cgroup that is gone has nothing to thaw.
            Err(_) if matches!(file.try_exists(), Ok(false)) => Ok(()),
            Err(error) => Err(Cause::at(&file)(error)),
        }
    }
}

/// Returns whether a v2 cgroup and all its descendants are frozen. A cgroup can report `frozen` as soon as
/// its own processes are.
fn is_tree_frozen(top: &Path) -> Result<bool, Cause> {
    let mut dirs = vec![top.to_owned()];
    while let Some(dir) = dirs.pop() {
        if !has_line(&dir.join("cgroup.events"), "frozen 1")? {
            return Ok(false);
        }
        for entry in fs::read_dir(&dir).map_err(Cause::at(&dir))? {
            let entry = entry?;
            if entry.file_type()?.is_dir() {
                dirs.push(entry.path());
            }
        }
    }
    Ok(true)
}

fn has_line(file: &Path, wanted: &str) -> Result<bool, Cause> {
    let text = fs::read_to_string(file).map_err(Cause::at(file))?;
    Ok(text.lines().any(|line| line == wanted))
}
