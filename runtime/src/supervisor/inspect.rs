//! Locates the processes and cgroups of a running pod, for measurements.

use std::{
    io,
    path::{Path, PathBuf},
};

use super::saved::{self, StateFile};
use crate::{Version, cgroup::Cgroup};

/// The directories with the statistics of one cgroup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CgroupDirs {
    /// One directory per controller.
    V1 {
        /// Throttling.
        cpu: PathBuf,
        /// CPU usage.
        cpuacct: PathBuf,
        /// Memory usage.
        memory: PathBuf,
    },
    /// The directory in the unified hierarchy.
    V2(PathBuf),
}

/// A pod as its supervisor last saved it.
#[derive(Clone, Debug)]
pub struct Inspection {
    /// The pod's cgroup.
    pub cgroup: Option<CgroupDirs>,
    /// The containers that have not exited.
    pub containers: Vec<InspectedContainer>,
}

/// A container of an [`Inspection`].
#[derive(Clone, Debug)]
pub struct InspectedContainer {
    /// As given at creation.
    pub id: String,
    /// Host pid of the container's first process.
    pub pid: u32,
    /// The container's cgroup.
    pub cgroup: Option<CgroupDirs>,
}

/// Reads the state file in a pod's run directory, so a busy supervisor does not delay it. `None`: there is no
/// state.
///
/// # Errors
/// As [`check`](super::check).
pub fn inspect(dir: &Path) -> io::Result<Option<Inspection>> {
    let StateFile::State(state) = saved::read(dir)? else {
        return Ok(None);
    };
    let running = state
        .containers
        .into_iter()
        .filter(|saved| saved.state.exit.is_none());
    let containers = running.map(|saved| InspectedContainer {
        id: saved.state.id,
        pid: saved.state.pid,
        cgroup: saved.cgroup.as_ref().and_then(dirs),
    });
    Ok(Some(Inspection {
        cgroup: state.cgroup.as_ref().and_then(dirs),
        containers: containers.collect(),
    }))
}

fn dirs(cgroup: &Cgroup) -> Option<CgroupDirs> {
    let dir = |controller| cgroup.directory(controller).map(Path::to_owned);
    Some(match cgroup.version {
        Version::V2 => CgroupDirs::V2(dir("")?),
        _ => CgroupDirs::V1 {
            cpu: dir("cpu")?,
            cpuacct: dir("cpuacct")?,
            memory: dir("memory")?,
        },
    })
}
