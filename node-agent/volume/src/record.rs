//! The saved record of one volume of one pod: `<data>/pods/<uid>/records/<volume>.json`.
//!
//! The record is written before the set-up begins, and deleted with the pod's directory after the teardown.
//! It holds no path, so a copy of the data directory never leads to the original's mounts.
//!
//! The work of the plugins does not outlast a reboot, and `remove::unmount_all` finds it without a record. So
//! records are not synced, and one that cannot be written or read is only logged: a full disk must not take
//! the volumes from a running pod. The work of CSI drivers does outlast a reboot, so `skiff-csi` has strict
//! records of its own.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};
use skiff_support::AtomicFile;
use skiff_support::versioned::{Format, FormatError};
use tracing::warn;

use crate::{error::Error, fs::entries};

const DIR: &str = "records";
const EXTENSION: &str = "json";
const FORMAT: Format = Format {
    version: 1,
    remedy: "the agent replaces it",
};

/// The facts that a volume's teardown needs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    version: u32,
    /// The name of the plugin that set the volume up.
    pub plugin: String,
    /// The plugin's own name for the storage, such as that of a PersistentVolume.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub handle: Option<String>,
    /// The pod's namespace, whose share a teardown uses. It is empty in the records of 0.3.0 and earlier.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub namespace: String,
}

impl Record {
    pub fn new(plugin: &str, handle: Option<&str>) -> Self {
        Self {
            version: FORMAT.version,
            plugin: plugin.to_owned(),
            handle: handle.map(str::to_owned),
            namespace: String::new(),
        }
    }

    /// Writes the record of `volume`, unless the saved one covers it. So a repeated set-up keeps the handle,
    /// and needs no disk space. Blocks.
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
        if let Err(error) = write() {
            warn!(?path, %error, "failed to save the record of a volume");
        }
        Ok(())
    }

    /// Reads the records of a pod, by the names of their volumes. Blocks.
    pub fn all(pod_dir: &Path) -> BTreeMap<String, Result<Self, Error>> {
        let record = |path: PathBuf| {
            path.extension().filter(|extension| *extension == EXTENSION)?;
            Some((path.file_stem()?.to_str()?.to_owned(), read(&path).transpose()?))
        };
        entries(&pod_dir.join(DIR))
            .into_iter()
            .filter_map(record)
            .collect()
    }
}

/// Returns the file of a volume's record.
pub(crate) fn path(pod_dir: &Path, volume: &str) -> PathBuf {
    pod_dir.join(DIR).join(volume).with_added_extension(EXTENSION)
}

/// Reads one record. One that is torn or unreadable counts as absent; one of a newer release is an error.
fn read(path: &Path) -> Result<Option<Record>, Error> {
    match FORMAT.read(path) {
        Ok(record) => Ok(record),
        Err(error @ FormatError::Unsupported { .. }) => Err(Error::NewerRecord(error)),
        Err(error) => {
            warn!(error = %skiff_support::chain(&error), "ignoring the record of a volume");
            Ok(None)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all(pod_dir: &Path) -> Vec<(String, Record)> {
        let records = Record::all(pod_dir).into_iter();
        records.map(|(name, record)| (name, record.unwrap())).collect()
    }

    #[test]
    fn a_record_that_cannot_be_written_does_not_fail_the_set_up() {
        let pod = tempfile::tempdir().unwrap();
        fs::write(pod.path().join(DIR), "not a directory").unwrap();
        Record::new("emptyDir", None).save(pod.path(), "data").unwrap();
        assert_eq!(all(pod.path()), []);
    }

    #[test]
    fn version_1_is_written_and_read() {
        let pod = tempfile::tempdir().unwrap();
        let record = Record::new("claim", Some("pv-1"));
        record.save(pod.path(), "data").unwrap();
        let text = fs::read_to_string(pod.path().join("records/data.json")).unwrap();
        assert_eq!(text, r#"{"version":1,"plugin":"claim","handle":"pv-1"}"#);
        assert_eq!(all(pod.path()), [("data".to_owned(), record)]);
    }

    #[test]
    fn a_repeated_set_up_keeps_the_handle() {
        let pod = tempfile::tempdir().unwrap();
        for handle in [None, Some("pv-1"), None] {
            Record::new("claim", handle).save(pod.path(), "data").unwrap();
        }
        assert_eq!(all(pod.path())[0].1.handle.as_deref(), Some("pv-1"));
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
        assert_eq!(all(pod.path()), []);
        Record::new("emptyDir", None).save(pod.path(), "data").unwrap();
        assert_eq!(all(pod.path()).len(), 1);
    }
}
