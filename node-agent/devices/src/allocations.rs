//! The allocations, as they are kept on disk.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};
use skiff_support::AtomicFile;

use crate::plugin::api::Response;

const VERSION: u32 = 1;

/// A failure to read or write the allocations.
#[derive(Debug, thiserror::Error)]
pub enum AllocationFileError {
    /// The file is unreadable or corrupt.
    #[error("read the device allocations in {0:?} (to discard them, run {down} and remove the file)", down = skiff_support::remedy!("down"))]
    Read(PathBuf, #[source] io::Error),
    /// The file has an unknown version.
    #[error("{0:?} was written by a newer skiff; use that version, or run {down} and remove the file", down = skiff_support::remedy!("down"))]
    Newer(PathBuf),
    /// A write has failed, and the file keeps its previous content.
    #[error("write {0:?}")]
    Write(PathBuf, #[source] io::Error),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Allocations {
    version: u32,
    /// Every resource that this node has offered, with its capacity while a plugin is responsible for it.
    pub resources: BTreeMap<String, Option<usize>>,
    /// By pod UID.
    pub pods: BTreeMap<String, Vec<Allocation>>,
}

/// The devices of one resource that one container has.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Allocation {
    pub container: String,
    pub resource: String,
    pub devices: HeldDevices,
    /// The plugin's response, while the pod's sandbox lasts.
    pub response: Option<PluginAllocation>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct PluginAllocation {
    pub message: Response,
    /// Whether the container can restart only while the plugin is registered.
    pub needs_pre_start: bool,
}

/// Canonical paths of device nodes. They identify a device under all its names, also after its CDI file has
/// changed.
pub(crate) type Nodes = BTreeSet<PathBuf>;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum HeldDevices {
    /// The nodes of each CDI device, and the index of the share that the container holds.
    Cdi(Vec<(Nodes, u16)>),
    Plugin {
        ids: Vec<String>,
        nodes: Nodes,
    },
}

impl Default for Allocations {
    fn default() -> Self {
        Self {
            version: VERSION,
            resources: BTreeMap::new(),
            pods: BTreeMap::new(),
        }
    }
}

impl Allocations {
    pub fn load(path: &Path) -> Result<Self, AllocationFileError> {
        let failed = |error| AllocationFileError::Read(path.to_owned(), error);
        let bytes = match std::fs::read(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Self::default()),
            read => read.map_err(failed)?,
        };
        let value: serde_json::Value =
            serde_json::from_slice(&bytes).map_err(|error| failed(error.into()))?;
        if value["version"].as_u64() > Some(VERSION.into()) {
            return Err(AllocationFileError::Newer(path.to_owned()));
        }
        serde_json::from_value(value).map_err(|error| failed(error.into()))
    }

    pub fn store(&self, path: &Path) -> Result<(), AllocationFileError> {
        let write = || AtomicFile::new(path).private().write(serde_json::to_vec(self)?);
        write().map_err(|error| AllocationFileError::Write(path.to_owned(), error))
    }

    /// Returns all allocations, each with its pod's UID.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &Allocation)> {
        self.pods
            .iter()
            .flat_map(|(uid, all)| all.iter().map(move |allocation| (uid.as_str(), allocation)))
    }

    /// Records an allocation in place of the container's previous one.
    pub fn record(&mut self, uid: &str, allocation: Allocation) {
        let all = self.pods.entry(uid.to_owned()).or_default();
        all.retain(|old| (&old.container, &old.resource) != (&allocation.container, &allocation.resource));
        all.push(allocation);
    }
}
