//! Keeps the data of a kind cluster of 0.5.0, whose pods had the host's own paths.
//!
//! The paths that such a node redirected are in its tree already. A path of the host becomes a mount of the
//! node when a pod from before the upgrade names it. A later pod only gets an event about the host's files.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::{Mutex, PoisonError},
    time::SystemTime,
};

use serde::{Deserialize, Serialize};
use skiff_support::{AtomicFile, absence::if_present, versioned::Format};

use crate::{
    Create, Error, HostPaths, Notice, entries, is_above_kubelet_paths, is_kernel_path, join,
    redirect::has_files,
    tree::Binding,
    view::{HOST, PARENTS},
};

const FILE: &str = "kept-host-paths.json";
const FORMAT: Format = Format {
    version: 1,
    remedy: "remove it, and copy the host's files that the node's pods need with `docker cp`",
};

/// The trees in which the node has its own system. The host's files there are not a cluster's data.
const SYSTEM_DIRS: [&str; 3] = ["/etc", "/run", "/usr"];

/// The directories of a node that has run pods. `skiff down` of 0.5.0 removed the second.
const TRACES_OF_PODS: [&str; 2] = ["mount-points", "pods"];

/// Serializes changes to the record.
static UPDATE: Mutex<()> = Mutex::new(());

#[derive(Serialize, Deserialize)]
struct Record {
    /// The time at which the node got its tree.
    upgraded: SystemTime,
    paths: Vec<PathBuf>,
}

impl HostPaths {
    /// Starts the record if the node has run pods without a tree.
    pub(crate) fn note_earlier_release(&self) -> Result<(), Error> {
        let mut has_run_pods = false;
        for dir in TRACES_OF_PODS.map(|name| self.data.join(name)) {
            has_run_pods |= dir.try_exists().map_err(Error::io("inspect", &dir))?;
        }
        if !has_run_pods || self.has_tree()? || self.record()?.is_some() {
            return Ok(());
        }
        // The links of a mirror led to the host's files.
        for entry in PARENTS
            .iter()
            .flat_map(|dir| entries(&join(&self.root(), dir.as_ref())))
        {
            let path = entry.path();
            if path.read_link().is_ok_and(|target| target.starts_with(HOST)) {
                fs::remove_file(&path).map_err(Error::io("remove", &path))?;
            }
        }
        self.save(&Record {
            upgraded: SystemTime::now(),
            paths: Vec::new(),
        })
    }

    /// Returns the paths of the host that the node keeps, and that the host still has.
    pub(crate) fn kept_paths(&self) -> Result<Vec<PathBuf>, Error> {
        let mut present = Vec::new();
        for path in self.record()?.into_iter().flat_map(|record| record.paths) {
            if path.try_exists().map_err(Error::io("inspect", &path))? {
                present.push(path);
            }
        }
        Ok(present)
    }

    /// Mounts a path of the host in a machine for good, if a pod that was created at this time has had it.
    ///
    /// # Errors
    /// Fails if the record cannot be read or written, or the path cannot be mounted.
    pub fn keep_for_earlier_pod(&self, path: &Path, created: SystemTime) -> Result<(), Error> {
        if !self.is_machine() {
            return Ok(());
        }
        let _lock = UPDATE.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(mut record) = self.record()? else {
            return Ok(());
        };
        let resolved = self
            .resolve(path, Create::Nothing)
            .map_err(Error::io("resolve", path))?;
        if created > record.upgraded || !self.hides_host_path(&record, &resolved)? {
            return Ok(());
        }
        // The next start mounts a path that is recorded, and this function is repeated for one that is not.
        self.bind(&resolved, &resolved, Binding::Writable)?;
        record.paths.push(resolved);
        self.save(&record)
    }

    /// Returns a notice if the host has files at a path of an upgraded node, and the node has none.
    pub(crate) fn earlier_files(&self, resolved: &Path) -> Result<Option<Notice>, Error> {
        let Some(record) = self.record()? else {
            return Ok(None);
        };
        let is_hidden = self.hides_host_path(&record, resolved)?
            && !has_files(&join(&self.root(), resolved), |_| false)
            && has_files(resolved, |_| false);
        Ok(is_hidden.then_some(Notice::LeftOnHost))
    }

    /// Returns whether the host has a path that may hold data, and that is no mount of the node.
    fn hides_host_path(&self, record: &Record, path: &Path) -> Result<bool, Error> {
        let is_system = SYSTEM_DIRS.iter().any(|dir| path.starts_with(dir))
            || is_kernel_path(path)
            || is_above_kubelet_paths(path)
            || self.split_kubelet_path(path).is_some();
        let is_mounted = record.paths.iter().any(|kept| path.starts_with(kept))
            || self.path_on_host(&join(&self.root(), path)).is_some();
        if is_system || is_mounted {
            return Ok(false);
        }
        match if_present(path.metadata()) {
            Ok(found) => Ok(found.is_some()),
            // No pod of this user has had a path that is closed to the user.
            Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied => Ok(false),
            Err(error) => Err(Error::io("inspect", path)(error)),
        }
    }

    fn record(&self) -> Result<Option<Record>, Error> {
        Ok(FORMAT.read(&self.data.join(FILE))?)
    }

    fn save(&self, record: &Record) -> Result<(), Error> {
        let file = self.data.join(FILE);
        AtomicFile::new(&file)
            .write(FORMAT.encode(record))
            .map_err(Error::io("write", &file))
    }
}
