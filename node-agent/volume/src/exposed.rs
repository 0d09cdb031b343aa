//! Shows the volumes of all pods in `/var/lib/kubelet/pods/<uid>/volumes/<plugin>/<name>`, where backup tools
//! read them. The bind mounts are made only once a pod mounts that directory.

use std::{
    collections::HashMap,
    fs, io,
    path::{Path, PathBuf},
};

use k8s_openapi::api::core::v1::Volume;
use parking_lot::Mutex;
use rustix::mount::MountPropagationFlags;
use skiff_host_paths::{HostPaths, is_above_kubelet_paths};
use skiff_pod_spec::{dirs::SCRATCH, pod};
use skiff_sys::mount_point::is_mount_point;
use skiff_tasks::offload::on_path;
use tracing::warn;

use crate::{
    fs::{attach, clone_tree, entries, list, remove_if_empty, unmount},
    plugin::Request,
    record::Record,
};

const PLUGINS: [&str; 7] = [
    "empty-dir",
    "configmap",
    "secret",
    "projected",
    "downward-api",
    "nfs",
    "local-volume",
];

/// The volumes that wait to be shown, by pod UID. `None` once a pod has mounted the directory, from when on
/// volumes are shown at once.
pub(crate) struct ExposedVolumes(Mutex<Option<HashMap<String, Vec<Entry>>>>);

#[derive(PartialEq)]
struct Entry {
    pod_dir: PathBuf,
    plugin: &'static str,
    /// The volume's name in the pod.
    name: String,
    is_claim: bool,
    source: PathBuf,
}

impl Default for ExposedVolumes {
    fn default() -> Self {
        Self(Mutex::new(Some(HashMap::new())))
    }
}

impl ExposedVolumes {
    /// Shows a volume that is ready at `path`, now or later. If that volume contains the kubelet's `pods`
    /// directory, shows all waiting volumes too.
    pub async fn add(&self, request: &Request<'_>, path: &Path) {
        let kubelet = request.context.config.paths.kubelet();
        let is_above = is_above_kubelet_paths(path);
        if path == kubelet || request.volume.host_path.is_some() && path.starts_with(kubelet.join("pods")) {
            // These tasks are not awaited, because another pod's volume may hang.
            for entry in self.0.lock().take().unwrap_or_default().into_values().flatten() {
                tokio::spawn(entry.show());
            }
            let pods = request.context.config.dirs.data.join("pods");
            for pod_dir in request.on_pod_dir(move || entries(&pods)).await {
                self.add_pod(&pod_dir).await;
            }
        }
        let is_claim = request.volume.persistent_volume_claim.is_some() || request.volume.ephemeral.is_some();
        let plugin = match plugin(request.volume) {
            Some(plugin) => plugin,
            None if !is_claim || is_above || path.starts_with(&kubelet) || kubelet.starts_with(path) => {
                return;
            }
            None if path == request.scratch_dir() => "nfs",
            None => "local-volume",
        };
        let entry = Entry {
            pod_dir: request.dirs.data.clone(),
            plugin,
            name: request.volume.name.clone(),
            is_claim,
            source: path.to_owned(),
        };
        if let Some(waiting) = &mut *self.0.lock() {
            let own = waiting.entry(pod::uid(request.pod).to_owned()).or_default();
            own.retain(|other| *other != entry);
            own.push(entry);
            return;
        }
        entry.show().await;
    }

    /// Creates the directory of a pod, also of one without volumes. Velero refuses to start if one is
    /// missing.
    pub async fn add_pod(&self, pod_dir: &Path) {
        if self.0.lock().is_some() {
            return;
        }
        let dir = kubelet_dir(pod_dir);
        let pod_dir = pod_dir.to_owned();
        let lane = dir.clone();
        let create = move || {
            if !pod_dir.try_exists()? {
                return Ok(());
            }
            fs::create_dir_all(dir)
        };
        if let Err(error) = on_path(&lane, create).await {
            warn!(%error, dir = ?lane, "failed to show a pod in the kubelet's directory");
        }
    }

    pub fn forget(&self, pod_uid: &str) {
        if let Some(waiting) = &mut *self.0.lock() {
            waiting.remove(pod_uid);
        }
    }
}

fn plugin(volume: &Volume) -> Option<&'static str> {
    let kinds = [
        volume.empty_dir.is_some(),
        volume.config_map.is_some(),
        volume.secret.is_some(),
        volume.projected.is_some(),
        volume.downward_api.is_some(),
        volume.nfs.is_some(),
    ];
    PLUGINS
        .into_iter()
        .zip(kinds)
        .find_map(|(name, is)| is.then_some(name))
}

impl Entry {
    async fn show(self) {
        let source = self.source.clone();
        let lane = kubelet_dir(&self.pod_dir);
        // The clone runs outside the pod's lane, which the pod's teardown needs.
        let clone = move || {
            // An NFS export is not inspected, because a stat would keep its thread while the server is down.
            // A source that cannot be inspected is not shown.
            if self.plugin != "nfs" && !source.is_dir() {
                return None;
            }
            Some(clone_tree(&source, Some(MountPropagationFlags::PRIVATE)))
        };
        let shown = match skiff_tasks::offload::on_host_path("", &self.source, clone).await {
            Ok(Some(tree)) => on_path(&lane, move || self.attach(&tree?)).await,
            Ok(None) => Ok(()),
            Err(error) => Err(io::Error::other(error)),
        };
        if let Err(error) = shown {
            warn!(%error, dir = ?lane, "failed to show a volume in the kubelet's directory");
        }
    }

    fn attach(&self, tree: &std::os::fd::OwnedFd) -> io::Result<()> {
        let handle = match Record::all(&self.pod_dir).remove(&self.name) {
            Some(Ok(record)) if self.is_claim => record.handle,
            Some(Ok(_)) => None,
            None if !self.is_claim && self.pod_dir.join(SCRATCH).join(&self.name).try_exists()? => None,
            // A pod that has ended has neither records nor a scratch directory.
            _ => return Ok(()),
        };
        let at = plugin_dir(&self.pod_dir, self.plugin).join(handle.as_ref().unwrap_or(&self.name));
        if is_mount_point(&at)? {
            return Ok(());
        }
        attach(tree, &at)
    }
}

/// Returns the counterpart of `<data>/pods/<uid>` in the kubelet's directory.
fn kubelet_dir(pod_dir: &Path) -> PathBuf {
    let data = pod_dir.ancestors().nth(2).unwrap_or(pod_dir);
    HostPaths::new(data)
        .kubelet()
        .join("pods")
        .join(pod_dir.file_name().unwrap_or_default())
}

fn plugin_dir(pod_dir: &Path, plugin: &str) -> PathBuf {
    kubelet_dir(pod_dir).join(format!("volumes/kubernetes.io~{plugin}"))
}

/// Unmounts the shown volumes of the pod with this data directory. Removes only empty directories.
pub(crate) async fn hide(pod_dir: &Path) -> io::Result<()> {
    let dir = kubelet_dir(pod_dir);
    let pod_dir = pod_dir.to_owned();
    on_path(&dir.clone(), move || {
        if matches!(dir.try_exists(), Ok(false)) {
            return Ok(());
        }
        for plugin in PLUGINS {
            for volume in list(&plugin_dir(&pod_dir, plugin))? {
                unmount(&volume)?;
                remove_if_empty(&volume);
            }
        }
        let plugins = ["volumes", "volumeDevices"]
            .map(|kind| entries(&dir.join(kind)))
            .concat();
        for path in [plugins, entries(&dir), vec![dir]].concat() {
            remove_if_empty(&path);
        }
        Ok(())
    })
    .await
}
