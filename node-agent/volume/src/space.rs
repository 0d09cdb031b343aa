//! Limits the space that the files made from API objects take for each pod. The agent writes them to disk or
//! to a tmpfs, so no limit of the pod's own covers them.

use std::collections::HashMap;

use parking_lot::Mutex;

use crate::error::Error;

/// The limit for all volumes of a pod. An update needs as much again until it is complete.
pub(crate) const MAX_BYTES: usize = 64 << 20;
const BLOCK_BYTES: usize = 4096;

/// Returns the space for a file, with a block for each directory in its path.
pub(crate) fn file_bytes(path: &str, len: usize) -> usize {
    let directories = path.bytes().filter(|byte| *byte == b'/').count();
    (path.len() + len).next_multiple_of(BLOCK_BYTES) + directories * BLOCK_BYTES
}

/// The space of each volume, by the pod's UID and the volume's name. A volume that cannot be updated keeps
/// its files, and so its space.
#[derive(Debug, Default)]
pub(crate) struct Space(Mutex<HashMap<String, HashMap<String, usize>>>);

impl Space {
    /// Reserves the space for a volume's next files. `size` gets the most that they may take.
    pub fn reserve(
        &self,
        pod_uid: &str,
        volume: &str,
        size: impl FnOnce(usize) -> Result<usize, Error>,
    ) -> Result<usize, Error> {
        let room = |volumes: &HashMap<String, usize>| {
            MAX_BYTES - volumes.values().sum::<usize>() + volumes.get(volume).unwrap_or(&0)
        };
        // The lock is not held during `size`, because all pods share it.
        let at_most = self.0.lock().get(pod_uid).map_or(MAX_BYTES, room);
        let bytes = size(at_most)?;
        let mut pods = self.0.lock();
        let volumes = pods.entry(pod_uid.to_owned()).or_default();
        if bytes > room(volumes) {
            return Err(Error::TooManyBytes);
        }
        let reserved = volumes.entry(volume.to_owned()).or_default();
        *reserved = bytes.max(*reserved);
        Ok(bytes)
    }

    /// Frees the space of a volume's earlier files, once those for which `bytes` were reserved are written.
    pub fn settle(&self, pod_uid: &str, volume: &str, bytes: usize) {
        let mut pods = self.0.lock();
        if let Some(reserved) = pods.get_mut(pod_uid).and_then(|volumes| volumes.get_mut(volume)) {
            *reserved = bytes.min(*reserved);
        }
    }

    pub fn forget(&self, pod_uid: &str) {
        self.0.lock().remove(pod_uid);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_keeps_its_space_until_smaller_files_are_written() {
        let space = Space::default();
        let fits = |pod, volume, mib: usize| space.reserve(pod, volume, |_| Ok(mib << 20)).is_ok();
        assert!(fits("red", "a", 40) && fits("red", "a", 60) && !fits("red", "b", 5));
        assert!(fits("blue", "b", 64));
        assert!(fits("red", "a", 1) && !fits("red", "b", 5));
        space.settle("red", "a", 1 << 20);
        assert!(fits("red", "b", 63) && !fits("red", "a", 2));
        space.forget("red");
        assert!(fits("red", "c", 64));
    }

    #[test]
    fn an_empty_file_and_each_directory_take_a_block() {
        assert_eq!([file_bytes("a", 0), file_bytes("a/b/c", 4096)], [4096, 4 * 4096]);
    }
}
