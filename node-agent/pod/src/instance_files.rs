//! Removes container instances that have exited, and their files.

use std::{collections::BTreeSet, path::Path, sync::Arc};

use skiff_host_paths::log_links;
use skiff_pod_spec::PodDirs;
use skiff_tasks::offload::on_path;
use skiff_volume::entries;
use tracing::{Instrument as _, debug, warn};

use crate::{container::declared_volumes, handle::Handle, model};

/// Removes an instance that has ended from the supervisor, and [prunes](prune) the container's files.
/// Idempotent.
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
        on_path(&lane, move || prune(&dirs, &name, attempt)).await;
    };
    tokio::spawn(task.in_current_span());
}

/// Removes the files of all instances of a container up to `ended`. Of that one and the previous one, the
/// logs and the termination message stay. Blocks.
///
/// The instances are found on disk, so that those go too whose end no agent has seen.
fn prune(dirs: &PodDirs, name: &str, ended: u32) {
    let found = [dirs.containers().join(name), dirs.logs.join(name)].map(|dir| entries(&dir));
    let attempts = BTreeSet::from_iter(found.iter().flatten().filter_map(|path| attempt_of(path)));
    for &attempt in attempts.range(..=ended) {
        if ended - attempt > 1 {
            discard_instance(dirs, name, attempt);
        } else {
            for part in ["upper", "work", declared_volumes::DIR] {
                discard(&dirs.instance(name, attempt).join(part));
            }
        }
    }
}

/// Returns the attempt that the directory or a log of an instance is named after.
fn attempt_of(path: &Path) -> Option<u32> {
    path.file_name()?.to_str()?.split('.').next()?.parse().ok()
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

#[cfg(test)]
mod tests {
    use std::fs;

    use proptest::prelude::*;
    use skiff_pod_spec::NodeDirs;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(16))]

        #[test]
        fn no_history_of_missed_ends_leaves_the_files_of_old_instances(
            is_seen in prop::collection::vec(any::<bool>(), 2..12),
        ) {
            let root = tempfile::tempdir().unwrap();
            let node = NodeDirs { data: root.path().join("data"), run: root.path().join("run") };
            let pod = serde_json::json!({"metadata": {"namespace": "n", "name": "p", "uid": "u"}});
            let dirs = node.pod(&serde_json::from_value(pod).unwrap());
            fs::create_dir_all(dirs.logs.join("c")).unwrap();
            let start = |attempt| {
                fs::create_dir_all(dirs.instance("c", attempt).join("upper")).unwrap();
                link_log(&dirs, "u", "c", attempt);
                fs::write(dirs.log("c", attempt).with_added_extension("1"), "").unwrap();
            };
            let mut running = 0;
            for is_seen in is_seen {
                start(running);
                if is_seen {
                    prune(&dirs, "c", running);
                }
                running += 1;
            }
            start(running);
            prune(&dirs, "c", running - 1);

            let attempts = |dir: &Path| BTreeSet::from_iter(entries(dir).iter().map(|path| attempt_of(path)));
            let kept = BTreeSet::from_iter((running - 2..=running).map(Some));
            prop_assert_eq!(&attempts(&dirs.containers().join("c")), &kept);
            prop_assert_eq!(&attempts(&dirs.logs.join("c")), &kept);
            prop_assert_eq!(entries(&node.data.join(log_links::DIR)).len(), kept.len());
            for attempt in 0..=running {
                prop_assert_eq!(dirs.instance("c", attempt).join("upper").exists(), attempt == running);
            }
        }
    }
}
