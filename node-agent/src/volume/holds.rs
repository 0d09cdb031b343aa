//! Records which pods use which PersistentVolumes, as directories `<run>/pods/<uid>/holds/<volume>`. They outlast the agent, and
//! the command line sees them too. A held volume is neither deleted nor replaced.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use crate::pod::cleanup::entries;

const HOLDS: &str = "holds";

/// One pod's use of one volume.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Hold(PathBuf);

impl Hold {
    /// Names the hold of the pod with this run directory, without taking it.
    pub fn new(pod_dir: &Path, volume: &str) -> Self {
        Self(pod_dir.join(HOLDS).join(volume))
    }

    /// Returns the holds on a volume, given the agent's run directory.
    pub fn all(run_dir: &Path, volume: &str) -> Vec<Self> {
        let pods = entries(&run_dir.join("pods"));
        let holds = pods.iter().map(|pod_dir| Self::new(pod_dir, volume));
        holds.filter(|hold| hold.0.exists()).collect()
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Takes the hold. The caller holds the store's lock.
    pub fn take(&self) -> io::Result<()> {
        fs::create_dir_all(&self.0)
    }

    /// Records that the files were given to this group for this pod.
    pub fn set_group(&self, gid: u32) -> io::Result<()> {
        fs::create_dir_all(self.0.join(gid.to_string()))
    }

    /// Returns the group of [`Hold::set_group`].
    pub fn group(&self) -> Option<u32> {
        entries(&self.0).first()?.file_name()?.to_str()?.parse().ok()
    }
}

/// Releases all holds of a pod.
pub(super) fn release(pod_dir: &Path) -> io::Result<()> {
    skiff_sys::tree::remove(pod_dir.join(HOLDS))
}
