//! Removes container instances that have exited, and their files.

use std::{path::Path, sync::Arc};

use skiff_host_paths::log_links;
use skiff_pod_spec::PodDirs;
use skiff_tasks::offload::on_path;
use tracing::{Instrument as _, debug, warn};

use crate::{container::declared_volumes, handle::Handle, model};

/// Removes an exited instance from the supervisor, with its writable layer and image volumes, which are never
/// read again.
pub(crate) fn remove(handle: Option<Arc<Handle>>, dirs: &PodDirs, name: &str, attempt: u32) {
    let id = model::instance_id(name, attempt);
    let dirs = dirs.clone();
    let name = name.to_owned();
    let task = async move {
        if let Some(handle) = handle
            && let Err(error) = handle.call(move |pod| pod.remove(&id)).await
        {
            debug!(%error, "remove a container that has ended");
        }
        let lane = dirs.containers().join(&name);
        let remove = move || {
            // The logs of this instance and the previous one stay.
            if let Some(old) = attempt.checked_sub(2) {
                discard_instance(&dirs, &name, old);
            }
            for part in ["upper", "work", declared_volumes::DIR] {
                discard(&dirs.instance(&name, attempt).join(part));
            }
        };
        on_path(&lane, remove).await;
    };
    tokio::spawn(task.in_current_span());
}

/// Links the log of an instance in `/var/log/containers`. As with a kubelet, a failure does not stop the
/// container. Blocks.
pub(crate) fn link_log(dirs: &PodDirs, pod_uid: &str, name: &str, attempt: u32) {
    let id = model::container_id(pod_uid, name, attempt);
    let id = id.rsplit('/').next().unwrap_or_default();
    if let Err(error) = log_links::add(&dirs.logs, name, &dirs.log(name, attempt), id) {
        warn!(%error, "failed to link the log of a container");
    }
}

/// Removes the logs and files of a superseded instance.
pub fn discard_instance(dirs: &PodDirs, name: &str, attempt: u32) {
    let path = dirs.log(name, attempt);
    log_links::remove(&dirs.logs, &path);
    discard(&path);
    for rotated in 1..10 {
        discard(&path.with_extension(format!("log.{rotated}")));
    }
    discard(&dirs.instance(name, attempt));
}

/// Removes files of an instance that has ended. A failure is only logged: the pod's teardown tries again and
/// reports it.
pub fn discard(path: &Path) {
    if let Err(error) = skiff_sys::tree::remove(path) {
        warn!(%error, "failed to remove the files of a container");
    }
}
