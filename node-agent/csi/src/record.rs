//! The steps that a driver may have taken for one volume: `<data>/csi/<SHA-256 of the unique name>.json`.
//!
//! The record is synced, holds no secret, and is all that the teardown needs. `vol_data.json` is written only
//! for other programs.

use std::{
    fs::{self, File},
    io::{self, ErrorKind},
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};
use skiff_host_paths::HostPaths;
use skiff_plugins::Client;
use skiff_support::AtomicFile;
use skiff_support::absence::list;
use skiff_support::versioned::Format;
use skiff_tasks::offload::on_path;

use crate::{
    driver,
    error::Error,
    layout::{Place, digest, ignore},
};

const DIR: &str = "csi";
const FORMAT: Format = Format {
    version: 1,
    remedy: "unmount the volume and remove the file",
};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Record {
    /// The agent's data directory.
    #[serde(skip)]
    data_dir: PathBuf,
    version: u32,
    pub driver: String,
    pub handle: String,
    /// The driver's socket, for `skiff down`. Relative if it is in the data directory.
    socket: PathBuf,
    /// Whether the volume belongs in the Node's `volumesInUse`.
    pub is_attached: bool,
    pub staging: Option<Staging>,
    pub targets: Vec<Target>,
    /// The targets whose set-up has finished, `fsGroup` included. An entry counts only while its target is
    /// mounted.
    pub ready: Vec<Target>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Staging {
    Filesystem,
    /// A raw block volume, with the name of its PersistentVolume.
    Block(String),
}

/// One publication of a volume.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Target {
    /// The pod's UID.
    pub pod: String,
    /// The name of the PersistentVolume, or of the pod's inline volume.
    pub name: String,
    pub is_block: bool,
}

/// Returns the name of a volume in the Node's status.
pub(crate) fn unique_name(driver: &str, handle: &str) -> String {
    format!("kubernetes.io/csi/{driver}^{handle}")
}

pub(crate) fn path(data_dir: &Path, unique_name: &str) -> PathBuf {
    data_dir
        .join(DIR)
        .join(digest(&[unique_name]))
        .with_extension("json")
}

impl Record {
    pub fn new(data_dir: &Path, driver: &str, handle: &str) -> Self {
        Self {
            data_dir: data_dir.to_owned(),
            version: FORMAT.version,
            driver: driver.to_owned(),
            handle: handle.to_owned(),
            ..Self::default()
        }
    }

    /// Returns all records, and the files that cannot be read, or their directory if that cannot be listed.
    /// Blocks.
    pub fn all(data_dir: &Path) -> (Vec<Self>, Vec<PathBuf>) {
        let mut records = Vec::new();
        let mut unreadable = Vec::new();
        let dir = data_dir.join(DIR);
        let mut paths = match list(&dir) {
            Ok(paths) => paths,
            Err(error) => {
                Error::io("list", &dir)(error).log("failed to read the records of CSI volumes");
                return (records, vec![dir]);
            }
        };
        paths.retain(|path| path.extension() == Some("json".as_ref()));
        for path in paths {
            match Self::read(data_dir, &path) {
                Ok(record) => records.extend(record),
                Err(error) => {
                    error.log("failed to read the record of a CSI volume");
                    unreadable.push(path);
                }
            }
        }
        (records, unreadable)
    }

    fn read(data_dir: &Path, path: &Path) -> Result<Option<Self>, Error> {
        let record = FORMAT.read(path).map_err(Error::Record)?;
        Ok(record.map(|record| Self {
            data_dir: data_dir.to_owned(),
            ..record
        }))
    }

    /// Changes the record, in memory only once it is on disk. A file that cannot be read is not replaced.
    pub async fn update(&mut self, change: impl FnOnce(&mut Self)) -> Result<(), Error> {
        let mut next = self.clone();
        change(&mut next);
        if next != *self {
            *self = next.save().await?;
        }
        Ok(())
    }

    async fn save(self) -> Result<Self, Error> {
        let path = path(&self.data_dir, &unique_name(&self.driver, &self.handle));
        on_path(&path.clone(), move || {
            Self::read(&self.data_dir, &path)?;
            self.write(&path).map_err(Error::io("write", path))?;
            Ok(self)
        })
        .await
    }

    fn write(&self, path: &Path) -> io::Result<()> {
        if self.staging.is_none() && self.targets.is_empty() {
            return ignore(ErrorKind::NotFound, fs::remove_file(path));
        }
        fs::create_dir_all(self.data_dir.join(DIR))?;
        AtomicFile::new(path).write(serde_json::to_vec(self)?)?;
        File::open(&self.data_dir)?.sync_all()
    }

    pub fn client(&self) -> Client {
        Client::new(self.data_dir.join(&self.socket))
    }

    pub fn set_client(&mut self, client: &Client) {
        let socket = client.socket();
        self.socket = socket.strip_prefix(&self.data_dir).unwrap_or(socket).to_owned();
    }

    pub fn staging_place(&self) -> Option<Place> {
        self.staging.as_ref().map(|staging| self.place_of(staging))
    }

    pub fn place_of(&self, staging: &Staging) -> Place {
        let kubelet = HostPaths::new(&self.data_dir).kubelet();
        match staging {
            Staging::Filesystem => Place::staging(&kubelet, &self.driver, &self.handle),
            Staging::Block(name) => Place::block_staging(&kubelet, name),
        }
    }

    /// Returns the staging path for a request; empty if the driver does not stage.
    pub fn staging_path(&self) -> String {
        self.staging_place()
            .map(|place| place.for_driver())
            .unwrap_or_default()
    }

    pub fn place(&self, target: &Target) -> Place {
        let kubelet = HostPaths::new(&self.data_dir).kubelet();
        Place::target(&kubelet, &target.pod, &target.name, target.is_block)
    }

    pub async fn unpublish(&mut self, client: &Client, target: &Target) -> Result<(), Error> {
        let place = self.place(target);
        driver::undo(client, "/csi.v1.Node/NodeUnpublishVolume", &self.handle, &place).await?;
        self.remove_target(target).await
    }

    /// Removes the path and the entry of a target that is not published.
    pub async fn remove_target(&mut self, target: &Target) -> Result<(), Error> {
        remove(self.place(target)).await?;
        self.update(|record| {
            record.targets.retain(|other| other != target);
            record.ready.retain(|other| other != target);
        })
        .await
    }

    /// Unstages the volume, if it is staged and has no target.
    pub async fn unstage(&mut self, client: &Client) -> Result<(), Error> {
        if self.targets.is_empty()
            && let Some(place) = self.staging_place()
        {
            driver::undo(client, "/csi.v1.Node/NodeUnstageVolume", &self.handle, &place).await?;
            self.remove_staging(place).await?;
        }
        Ok(())
    }

    /// Removes the staging path and its entry, for a volume that is not staged.
    pub async fn remove_staging(&mut self, place: Place) -> Result<(), Error> {
        remove(place).await?;
        self.update(|record| record.staging = None).await
    }
}

async fn remove(place: Place) -> Result<(), Error> {
    on_path(&place.for_agent(), move || place.remove()).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn version_1_is_written_read_and_removed_with_its_last_step() {
        let dir = tempfile::tempdir().unwrap();
        let mut record = Record::new(dir.path(), "d", "h");
        let target = Target {
            pod: "uid".into(),
            name: "pv".into(),
            is_block: true,
        };
        record.set_client(&Client::new(dir.path().join("csi.sock")));
        record.staging = Some(Staging::Block("pv".into()));
        record
            .update(|record| record.targets.push(target.clone()))
            .await
            .unwrap();
        let file = path(dir.path(), "kubernetes.io/csi/d^h");
        let expected = concat!(
            r#"{"version":1,"driver":"d","handle":"h","socket":"csi.sock","isAttached":false,"#,
            r#""staging":{"block":"pv"},"targets":[{"pod":"uid","name":"pv","isBlock":true}],"ready":[]}"#
        );
        assert_eq!(fs::read_to_string(&file).unwrap(), expected);

        record.unpublish(&record.client(), &target).await.unwrap_err();
        assert_eq!(Record::all(dir.path()), (vec![record.clone()], vec![]));
        record.remove_target(&target).await.unwrap();
        assert!(file.exists());
        record
            .remove_staging(record.staging_place().unwrap())
            .await
            .unwrap();
        assert!(!file.exists());
    }

    #[tokio::test]
    async fn a_corrupt_or_newer_record_stays_and_stops_its_volume() {
        let dir = tempfile::tempdir().unwrap();
        let file = path(dir.path(), &unique_name("d", "h"));
        fs::create_dir(dir.path().join(DIR)).unwrap();
        for text in ["{", r#"{"version":2}"#] {
            fs::write(&file, text).unwrap();
            let mut record = Record::new(dir.path(), "d", "h");
            let staged = record
                .update(|record| record.staging = Some(Staging::Filesystem))
                .await;
            assert!(matches!(staged, Err(Error::Record(_))) && record.staging.is_none());
            assert_eq!(Record::all(dir.path()), (vec![], vec![file.clone()]));
        }
    }
}
