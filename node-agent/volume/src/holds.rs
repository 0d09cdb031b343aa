//! Records which pods use which PersistentVolumes, as directories `<run>/pods/<uid>/holds/<volume>`. They
//! outlast the agent, and the command line sees them too. A held volume is neither deleted nor replaced.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use crate::fs::list;

const HOLDS: &str = "holds";

/// One pod's use of one volume.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct VolumeUse(PathBuf);

impl VolumeUse {
    /// Names the hold of the pod with this run directory, without taking it.
    pub fn new(pod_dir: &Path, volume: &str) -> Self {
        Self(pod_dir.join(HOLDS).join(volume))
    }

    /// Returns the holds on a volume, given the agent's run directory. Only a missing directory counts as no
    /// hold.
    pub fn all(run_dir: &Path, volume: &str) -> io::Result<Vec<Self>> {
        let pods = match fs::read_dir(run_dir.join("pods")) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            pods => pods?,
        };
        let mut holds = Vec::new();
        for pod in pods {
            let hold = Self::new(&pod?.path(), volume);
            match hold.0.try_exists() {
                // The entry is a stray file among the pods' directories.
                Err(error) if error.kind() == io::ErrorKind::NotADirectory => {}
                Err(error) => return Err(error),
                Ok(true) => holds.push(hold),
                Ok(false) => {}
            }
        }
        Ok(holds)
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    pub fn pod_uid(&self) -> String {
        self.0
            .iter()
            .nth_back(2)
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned()
    }

    /// Takes the hold. The caller holds the store's lock.
    pub fn take(&self) -> io::Result<()> {
        fs::create_dir_all(&self.0)
    }

    /// Records that the files were given to this group for this pod.
    pub fn set_group(&self, gid: u32) -> io::Result<()> {
        fs::create_dir_all(self.0.join(gid.to_string()))
    }

    /// Returns the group of [`VolumeUse::set_group`].
    pub fn group(&self) -> io::Result<Option<u32>> {
        let gid = |path: &PathBuf| path.file_name()?.to_str()?.parse().ok();
        Ok(list(&self.0)?.first().and_then(gid))
    }
}

/// Releases the hold of the pod with this run directory on a volume. A name that is no file name holds
/// nothing.
pub(super) fn release(pod_dir: &Path, volume: &str) -> io::Result<()> {
    match Path::new(volume).file_name() {
        Some(name) if name == volume => skiff_sys::tree::remove(VolumeUse::new(pod_dir, volume).0),
        _ => Ok(()),
    }
}

/// Releases all holds of a pod.
pub(super) fn release_all(pod_dir: &Path) -> io::Result<()> {
    skiff_sys::tree::remove(pod_dir.join(HOLDS))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_that_cannot_be_read_does_not_count_as_absent() {
        let pod = tempfile::tempdir().unwrap();
        let hold = VolumeUse::new(pod.path(), "pv");
        assert_eq!(hold.group().unwrap(), None);
        hold.set_group(7).unwrap();
        assert_eq!(hold.group().unwrap(), Some(7));
        let broken = VolumeUse::new(pod.path(), "loop");
        std::os::unix::fs::symlink(broken.path(), broken.path()).unwrap();
        broken.group().unwrap_err();
    }
}
