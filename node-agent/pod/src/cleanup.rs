//! Removes the files of pods. A failure, such as an unknown mount below a volume, is reported as an event and
//! retried until it clears: the data behind a mount is never deleted, and nothing leaks silently.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use k8s_openapi::api::core::v1::{Node, Pod};
use kube::Api;
use skiff_pod_spec::NodeDirs;
use skiff_support::Backoff;
use skiff_support::chain;
use skiff_tasks::offload::blocking;
use skiff_volume::{self as volume, entries};
use tracing::{Instrument as _, debug, info_span, warn};

use crate::{context::Context, supervisors};

/// The reason of the event.
const FAILED_CLEANUP: &str = "FailedCleanup";

const FIRST_RETRY: Duration = Duration::from_millis(100);
const LONGEST_RETRY: Duration = Duration::from_secs(30);

/// Runs `work` until it succeeds. Each failure is an event on `pod`, or without one on the Node.
pub(crate) async fn retry<F: Future<Output = Result<(), volume::Error>>>(
    context: &Context,
    pod: Option<&Pod>,
    work: impl Fn() -> F,
) {
    let mut backoff = Backoff::new(FIRST_RETRY, LONGEST_RETRY);
    while let Err(error) = work().await {
        let error = chain(&error);
        warn!(%error, "failed to remove the files of a pod");
        let message = format!("Cannot remove pod files, will retry: {error}");
        match pod {
            Some(pod) => context.node.events.warn_pod(pod, FAILED_CLEANUP, message),
            None => {
                let nodes: Api<Node> = Api::all(context.node.client.clone());
                // The failure is in the log already, and the next one tries the event again.
                if let Ok(node) = nodes.get(&context.node.name).await {
                    context.node.events.warn_node(&node, FAILED_CLEANUP, message);
                }
            }
        }
        tokio::time::sleep(backoff.next_delay()).await;
    }
}

/// The files of the pods that the agent found at its start, by UID. An entry stays until the worker of its
/// pod has removed all of it, or until the pod is known to be gone without a worker.
#[derive(Debug, Default)]
pub(crate) struct Leftovers(BTreeMap<String, PodFiles>);

/// The directories of one pod. Its devices, addresses and CSI volumes are found by its UID.
#[derive(Debug, Default)]
struct PodFiles {
    run: Option<PathBuf>,
    /// Data and logs.
    data: Vec<PathBuf>,
}

impl Leftovers {
    /// Lists the pods of which this node has anything.
    pub fn list(context: &Context) -> Self {
        let holders = context.devices.holders().into_iter();
        let listed = Self::find(&context.config.dirs, holders.chain(context.volumes.csi().pods()));
        // No pod's data may be removed unless its supervisor can be found and stopped first.
        listed.unwrap_or_else(|error| {
            warn!(%error, "cannot look for the files of deleted pods");
            Self::default()
        })
    }

    /// Lists the pods that have a directory, and adds the `holders` of things that outlast the directories.
    fn find(dirs: &NodeDirs, holders: impl Iterator<Item = String>) -> io::Result<Self> {
        let mut pods = BTreeMap::from_iter(holders.map(|uid| (uid, PodFiles::default())));
        for dir in supervisors::pod_dirs(&dirs.run)? {
            if let Some(uid) = uid_of(&dir) {
                pods.entry(uid).or_default().run = Some(dir);
            }
        }
        let mut logs = entries(&dirs.data.join("logs"));
        // Pods that mount /var/log/pods, and a kind node's user, may have directories of their own there.
        logs.retain(|dir| {
            let name = dir.file_name().unwrap_or_default().to_string_lossy();
            matches!(Vec::from_iter(name.split('_'))[..], [_, _, uid] if uuid::Uuid::try_parse(uid).is_ok())
        });
        for dir in [entries(&dirs.data.join("pods")), logs].concat() {
            if let Some(uid) = uid_of(&dir) {
                pods.entry(uid).or_default().data.push(dir);
            }
        }
        Ok(Self(pods))
    }

    /// Forgets a pod whose worker has removed it.
    pub fn forget(&mut self, uid: &str) {
        self.0.remove(uid);
    }

    /// Stops and removes the pods whose UID `is_gone`. Each has a task of its own, so that the failure of one
    /// keeps no other's volumes or devices.
    pub fn remove(&mut self, context: &Arc<Context>, is_gone: impl Fn(&str) -> bool) {
        for (uid, files) in self.0.extract_if(.., |uid, _| is_gone(uid)) {
            let context = Arc::clone(context);
            let span = info_span!("cleanup", uid);
            let task = async move { retry(&context, None, || files.remove(&context, &uid)).await };
            tokio::spawn(task.instrument(span));
        }
    }
}

impl PodFiles {
    async fn remove(&self, context: &Context, uid: &str) -> Result<(), volume::Error> {
        debug!(files = ?self, "remove the files of a deleted pod");
        if let Some(dir) = self.run.clone() {
            let stopped = blocking(move || supervisors::stop(&dir));
            stopped.await.map_err(volume::Error::Remove)?;
        }
        context.devices.release(uid).await;
        context.traffic.free_addresses(uid).await;
        volume::remove(&context.config.dirs, &[&self.data, self.run.as_slice()].concat()).await?;
        context.volumes.unpublish(uid).await
    }
}

/// Returns the UID in the name of a pod's data, run or log directory.
fn uid_of(dir: &Path) -> Option<String> {
    Some(dir.file_name()?.to_str()?.rsplit('_').next()?.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_is_found_by_whatever_an_interrupted_removal_has_left() {
        let root = tempfile::tempdir().unwrap();
        let at = |path: &str| root.path().join(path);
        let dirs = NodeDirs {
            data: at("data"),
            run: at("run"),
        };
        std::fs::create_dir_all(at("data/logs/notes_of_mine")).unwrap();
        let text = |uid: u8| uuid::Uuid::from_u128(uid.into()).to_string();
        // Each bit of a pod's UID stands for one thing that is left of it.
        let parts = |uid: u8| {
            let all =
                ["data/pods/", "data/logs/n_p_", "run/pods/"].map(|start| start.to_owned() + &text(uid));
            let left = all.iter().enumerate().filter(|(bit, _)| uid >> bit & 1 == 1);
            Vec::from_iter(left.map(|(_, path)| at(path)))
        };
        for dir in (1..16).flat_map(parts) {
            std::fs::create_dir_all(dir).unwrap();
        }
        let Leftovers(mut found) = Leftovers::find(&dirs, (8..16).map(text)).unwrap();
        for uid in 1..16 {
            let files = found.remove(&text(uid)).unwrap();
            assert_eq!([&files.data, files.run.as_slice()].concat(), parts(uid));
        }
        assert!(found.is_empty(), "{found:?}");
    }
}
