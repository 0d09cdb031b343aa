//! The saved record of one volume of one pod: `<data>/pods/<uid>/records/<volume>.json`.
//!
//! It is written before the set-up begins, and deleted with the pod's directory after the teardown. It holds no path, so a copy of
//! the data directory never leads to the original's mounts. It is not synced: no mount or hold of the present plugins outlasts a reboot.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};
use skiff_atomic_file::AtomicFile;
use skiff_pod_network::versioned::{self, ReadError};
use tracing::warn;

use crate::error::Error;

const DIR: &str = "records";
const EXTENSION: &str = "json";
const VERSION: u64 = 1;

/// The facts that a volume's teardown needs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    version: u64,
    /// The name of the plugin that set the volume up.
    pub plugin: String,
    /// The plugin's own name for the storage, such as that of a PersistentVolume.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub handle: Option<String>,
}

impl Record {
    pub fn new(plugin: &str, handle: Option<&str>) -> Self {
        Self {
            version: VERSION,
            plugin: plugin.to_owned(),
            handle: handle.map(str::to_owned),
        }
    }

    /// Writes the record of `volume`, unless the saved one covers it. So a repeated set-up keeps the handle, and needs no disk
    /// space. Blocks.
    pub fn save(&self, pod_dir: &Path, volume: &str) -> Result<(), Error> {
        let path = path(pod_dir, volume);
        let covers = |saved: Self| saved.plugin == self.plugin && (self.handle.is_none() || saved == *self);
        if read(&path)?.is_some_and(covers) {
            return Ok(());
        }
        let write = || {
            fs::create_dir_all(pod_dir.join(DIR))?;
            AtomicFile::new(&path).unsynced().write(serde_json::to_vec(self)?)
        };
        write().map_err(Error::io("write", &path))
    }

    /// Reads the records of a pod, with the names of their volumes. Blocks.
    pub fn all(pod_dir: &Path) -> Result<Vec<(String, Self)>, Error> {
        let dir = pod_dir.join(DIR);
        let entries = match fs::read_dir(&dir) {
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::NotFound | io::ErrorKind::NotADirectory
                ) =>
            {
                return Ok(Vec::new());
            }
            entries => entries.map_err(Error::io("read", &dir))?,
        };
        let mut records = Vec::new();
        for entry in entries {
            let path = entry.map_err(Error::io("read", &dir))?.path();
            if path.extension().is_some_and(|extension| extension == EXTENSION)
                && let Some(volume) = path.file_stem().and_then(|stem| stem.to_str())
            {
                records.extend(read(&path)?.map(|record| (volume.to_owned(), record)));
            }
        }
        records.sort_by(|(a, _), (b, _)| a.cmp(b));
        Ok(records)
    }
}

fn path(pod_dir: &Path, volume: &str) -> PathBuf {
    pod_dir.join(DIR).join(volume).with_added_extension(EXTENSION)
}

/// Reads one record. One that a power loss has torn counts as absent; one of a newer release is an error.
fn read(path: &Path) -> Result<Option<Record>, Error> {
    match versioned::read(path, VERSION) {
        Err(error @ ReadError::Corrupt { .. }) => {
            warn!(%error, "ignoring the record of a volume");
            Ok(None)
        }
        read => read.map_err(Error::Record),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_1_is_written_and_read() {
        let pod = tempfile::tempdir().unwrap();
        let record = Record::new("claim", Some("pv-1"));
        record.save(pod.path(), "data").unwrap();
        let text = fs::read_to_string(pod.path().join("records/data.json")).unwrap();
        assert_eq!(text, r#"{"version":1,"plugin":"claim","handle":"pv-1"}"#);
        assert_eq!(Record::all(pod.path()).unwrap(), [("data".to_owned(), record)]);
    }

    #[test]
    fn a_repeated_set_up_keeps_the_handle() {
        let pod = tempfile::tempdir().unwrap();
        for handle in [None, Some("pv-1"), None] {
            Record::new("claim", handle).save(pod.path(), "data").unwrap();
        }
        assert_eq!(
            Record::all(pod.path()).unwrap()[0].1.handle.as_deref(),
            Some("pv-1")
        );
    }

    #[test]
    fn torn_and_unfinished_records_are_ignored_and_replaced() {
        let pod = tempfile::tempdir().unwrap();
        fs::create_dir(pod.path().join(DIR)).unwrap();
        fs::write(pod.path().join("records/data.json"), "").unwrap();
        fs::write(
            pod.path().join("records/other.json.tmp"),
            r#"{"version":1,"plugin":"image"}"#,
        )
        .unwrap();
        assert_eq!(Record::all(pod.path()).unwrap(), []);
        Record::new("emptyDir", None).save(pod.path(), "data").unwrap();
        assert_eq!(Record::all(pod.path()).unwrap().len(), 1);
    }
}
