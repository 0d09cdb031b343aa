//! The layout of a pod's files on the node.

use std::path::PathBuf;

use k8s_openapi::api::core::v1::Pod;

use crate::pod;

/// Directory in the pod's run directory that its containers have as `/dev/shm`.
pub const SHM: &str = "shm";

/// The directory in a pod's data directory with the bind mounts of its sub-paths.
pub const SUBPATHS: &str = "subpaths";

/// The directory in a pod's data directory with the volumes that are deleted with the pod.
pub const SCRATCH: &str = "volumes";

/// The agent's directories.
#[derive(Clone, Debug)]
pub struct NodeDirs {
    /// The data directory: images, pod volumes and logs.
    pub data: PathBuf,
    /// The run directory: sockets and the state of running pods.
    pub run: PathBuf,
}

impl NodeDirs {
    /// Returns the directories of a pod.
    pub fn pod(&self, pod: &Pod) -> PodDirs {
        let uid = pod::uid(pod);
        let logs = format!("{}_{}_{uid}", pod::namespace(pod), pod::name(pod));
        PodDirs {
            data: self.data.join("pods").join(uid),
            run: self.run.join("pods").join(uid),
            logs: self.data.join("logs").join(logs),
        }
    }
}

/// The directories of a pod on this node.
#[derive(Clone, Debug)]
pub struct PodDirs {
    /// `<data>/pods/<uid>`.
    pub data: PathBuf,
    /// `<run>/pods/<uid>`: the supervisor's directory.
    pub run: PathBuf,
    /// `<data>/logs/<namespace>_<name>_<uid>`.
    pub logs: PathBuf,
}

impl PodDirs {
    /// Returns the directory of all containers.
    pub fn containers(&self) -> PathBuf {
        self.data.join("containers")
    }

    /// Directory of one instance.
    pub fn instance(&self, container: &str, attempt: u32) -> PathBuf {
        self.containers().join(container).join(attempt.to_string())
    }

    /// Log of one instance.
    pub fn log(&self, container: &str, attempt: u32) -> PathBuf {
        self.logs.join(container).join(format!("{attempt}.log"))
    }

    /// Termination message of one instance.
    pub fn termination(&self, container: &str, attempt: u32) -> PathBuf {
        self.instance(container, attempt).join("termination-log")
    }

    /// `/dev/shm` of the pod.
    pub fn shm(&self) -> PathBuf {
        self.run.join(SHM)
    }
}
