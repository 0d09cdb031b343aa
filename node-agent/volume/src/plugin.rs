//! Passes each volume to the module for its kind, which saved records call its *plugin*.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use futures::FutureExt as _;
use k8s_openapi::api::core::v1::{Pod, Volume};
use skiff_objects::PodFacts as _;
use skiff_pod_spec::{PodDirs, dirs::SCRATCH};
use skiff_tasks::offload;
use tokio_util::sync::CancellationToken;

use crate::{
    bind::Propagation,
    claim,
    context::Context,
    csi, emptydir,
    error::Error,
    fs::unmount,
    hostpath, image, nfs, payload, projected,
    record::{self, Record},
};

/// The plugin of PersistentVolumeClaims and generic ephemeral volumes.
pub(super) const CLAIM: &str = "claim";

/// One volume of one pod.
pub(super) struct Request<'a> {
    pub context: &'a Arc<Context>,
    pub pod: &'a Arc<Pod>,
    pub dirs: &'a PodDirs,
    pub volume: &'a Volume,
    /// Shared by the volumes of the pod.
    pub fields: &'a crate::files::Fields,
    /// Cancelled when the pod has ended.
    pub leaving: &'a CancellationToken,
}

impl Request<'_> {
    /// Returns the directory for a volume whose files are deleted with the pod. Persistent data must never be
    /// stored there.
    pub fn scratch_dir(&self) -> PathBuf {
        self.dirs.data.join(SCRATCH).join(&self.volume.name)
    }

    /// Returns whether a container mounts the volume as `Bidirectional`.
    pub fn is_bidirectional(&self) -> bool {
        self.pod
            .init_and_main_containers()
            .flat_map(|container| container.volume_mounts.iter().flatten())
            .any(|mount| {
                mount.name == self.volume.name && Propagation::from_mount(mount) == Propagation::Bidirectional
            })
    }

    /// Runs file operations in the pod's own directories, after those that came before.
    pub async fn on_pod_dir<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        offload::on_path(&self.dirs.data, work).await
    }

    /// Saves the volume's record. A plugin that needs a `handle` for its teardown saves it before the step
    /// that is to be undone.
    pub async fn save_record(&self, plugin: &str, handle: Option<&str>) -> Result<(), Error> {
        let dir = self.dirs.data.clone();
        let name = self.volume.name.clone();
        let mut record = Record::new(plugin, handle);
        record.namespace = skiff_pod_spec::pod::namespace(self.pod).to_owned();
        self.on_pod_dir(move || record.save(&dir, &name)).await
    }

    /// Runs file operations on a path of the host. Gives up if its filesystem hangs, or the pod ends.
    pub async fn on_host_path<T: Send + 'static>(
        &self,
        path: &Path,
        work: impl FnOnce(&Path) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let owned = path.to_owned();
        let namespace = skiff_pod_spec::pod::namespace(self.pod);
        let done = offload::on_host_path(namespace, path, move || work(&owned));
        self.leaving
            .run_until_cancelled(done)
            .await
            .ok_or(Error::PodEnded)??
    }
}

/// A volume that containers can bind.
#[derive(Clone, Debug)]
pub(super) struct ReadyVolume {
    pub path: PathBuf,
    pub read_only: bool,
    /// The options, such as `noexec`, that every bind mount of the volume gets.
    pub restrictions: Vec<&'static str>,
    /// A supplementary group for all containers of the pod.
    pub group: Option<u32>,
    pub origin: Origin,
}

/// The way in which a pod has come by the files of a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    /// The node or a driver has provided them.
    Provided,
    /// The pod names a path of the host.
    HostPath,
    /// The pod's claim is bound to a volume that names a path of the host.
    ClaimedHostPath,
}

impl ReadyVolume {
    pub fn new(path: PathBuf, read_only: bool) -> Self {
        Self {
            path,
            read_only,
            restrictions: Vec::new(),
            group: None,
            origin: Origin::Provided,
        }
    }
}

/// One volume of a pod that has stopped. The Pod object may be gone.
pub(super) struct Teardown<'a> {
    /// The pod's data directory.
    pub data_dir: &'a Path,
    /// The pod's run directory.
    pub run_dir: &'a Path,
    /// The volume's name in the pod.
    pub name: &'a str,
    pub record: &'a Record,
}

/// Records a volume, and prepares it. Runs again after a failure, and for running pods after each start of
/// the agent. Plugins do their file operations through [`Request::on_pod_dir`] or [`Request::on_host_path`].
pub(super) async fn set_up(request: &Request<'_>) -> Result<ReadyVolume, Error> {
    let volume = request.volume;
    // The futures are boxed, so that no volume pays for the size of another kind's.
    let (plugin, ready) = if payload::is_payload(volume) {
        // The teardown finds a mount at the scratch directory without a record.
        return projected::set_up(request).boxed().await;
    } else if volume.empty_dir.is_some() {
        ("emptyDir", emptydir::set_up(request).boxed())
    } else if volume.host_path.is_some() {
        ("hostPath", hostpath::set_up(request).boxed())
    } else if volume.persistent_volume_claim.is_some() || volume.ephemeral.is_some() {
        (CLAIM, claim::set_up(request).boxed())
    } else if volume.image.is_some() {
        ("image", image::set_up(request).boxed())
    } else if volume.nfs.is_some() {
        ("nfs", nfs::set_up(request).boxed())
    } else if volume.csi.is_some() {
        ("csi", csi::set_up(request).boxed())
    } else {
        return Err(unsupported(volume));
    };
    request.save_record(plugin, None).await?;
    ready.await
}

/// Undoes [`set_up`], also one that failed or was interrupted at any step. Idempotent.
///
/// # Errors
/// After an error, the caller keeps the record and the pod's directory, reports the error and tries again.
pub(super) async fn tear_down(volume: &Teardown<'_>) -> Result<(), Error> {
    match volume.record.plugin.as_str() {
        "emptyDir" | "image" | "projected" => {
            let dir = volume.data_dir.join(SCRATCH).join(volume.name);
            offload::blocking(move || unmount(&dir))
                .await
                .map_err(Error::Remove)
        }
        // The pod's directories hold nothing of these. `Volumes::unpublish` releases a CSI volume.
        "hostPath" | "csi" => Ok(()),
        "nfs" => nfs::release(volume).boxed().await,
        CLAIM => claim::tear_down(volume).boxed().await,
        unknown => Err(Error::UnknownPlugin {
            record: record::path(volume.data_dir, volume.name),
            plugin: unknown.into(),
        }),
    }
}

/// Builds the error for a pod's volume or a PersistentVolume's spec with a source that no plugin serves.
pub(super) fn unsupported(source: &impl serde::Serialize) -> Error {
    /// The objects in a PersistentVolume's spec that are not its source.
    const OTHERS: [&str; 3] = ["capacity", "claimRef", "nodeAffinity"];
    let fields = serde_json::to_value(source).unwrap_or_default();
    let mut fields = fields.as_object().into_iter().flatten();
    let found = fields.find(|(name, value)| value.is_object() && !OTHERS.contains(&name.as_str()));
    Error::UnsupportedKind(found.map_or("such", |(name, _)| name).into())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_unsupported_source_is_named() {
        let spec = json!({"capacity": {"storage": "1Gi"}, "claimRef": {}, "iscsi": {"lun": 0}});
        assert_eq!(
            unsupported(&spec).to_string(),
            "iscsi volumes are not supported by skiff"
        );
    }
}
