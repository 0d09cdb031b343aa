//! Removes the files of pods. A failure, such as an unknown mount below a volume, is reported as an event and
//! retried until it clears: the data behind a mount is never deleted, and nothing leaks silently.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use k8s_openapi::api::core::v1::{Node, Pod};
use kube::Api;
use skiff_support::Backoff;
use skiff_support::chain;
use skiff_tasks::offload::blocking;
use skiff_volume::{self as volume, entries};
use tracing::{debug, warn};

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

/// The directories of pods that existed when the agent started.
#[derive(Debug, Default)]
pub(crate) struct Leftovers {
    run: Vec<PathBuf>,
    /// Data and logs.
    data: Vec<PathBuf>,
    /// The UIDs of the pods that hold devices.
    holders: Vec<String>,
    /// The UIDs of the pods with CSI volumes, which outlast the directories.
    published: BTreeSet<String>,
}

impl Leftovers {
    pub fn list(context: &Context) -> Self {
        let dirs = &context.config.dirs;
        let run = match supervisors::pod_dirs(&dirs.run) {
            Ok(run) => run,
            // No pod's data may be removed unless its supervisor can be found and stopped first.
            Err(error) => {
                warn!(%error, "cannot look for the files of deleted pods");
                return Self::default();
            }
        };
        let data = &dirs.data;
        let mut logs = entries(&data.join("logs"));
        // Pods that mount /var/log/pods may have directories of their own there.
        logs.retain(|dir| {
            dir.file_name()
                .unwrap_or_default()
                .to_string_lossy()
                .split('_')
                .count()
                == 3
        });
        Self {
            holders: context.devices.holders(),
            run,
            data: [entries(&data.join("pods")), logs].concat(),
            published: context.volumes.csi().pods(),
        }
    }

    /// Stops and removes the pods whose uid is not in `known`: they were deleted while no agent ran.
    pub async fn remove_unknown(mut self, context: Arc<Context>, known: BTreeSet<String>) {
        let is_orphan = |path: &PathBuf| uid_of(path).is_some_and(|uid| !known.contains(uid));
        self.run.retain(is_orphan);
        self.data.retain(is_orphan);
        self.holders.retain(|uid| !known.contains(uid));
        // Each pod with CSI volumes is removed on its own, so that another pod's failure cannot keep a volume
        // attached.
        let mut groups = Vec::new();
        for uid in std::mem::take(&mut self.published).difference(&known) {
            let is_own = |path: &mut PathBuf| uid_of(path) == Some(uid);
            groups.push(Self {
                run: self.run.extract_if(.., is_own).collect(),
                data: self.data.extract_if(.., is_own).collect(),
                holders: self.holders.extract_if(.., |holder| holder == uid).collect(),
                published: [uid.clone()].into(),
            });
        }
        let mut removals = Vec::new();
        for group in groups.iter().chain([&self]) {
            removals.push(retry(&context, None, || group.remove(&context)));
        }
        futures::future::join_all(removals).await;
    }

    async fn remove(&self, context: &Context) -> Result<(), volume::Error> {
        let run = self.run.clone();
        let stop = move || run.iter().try_for_each(|dir| supervisors::stop(dir));
        blocking(stop).await.map_err(volume::Error::Remove)?;
        for uid in &self.holders {
            context.devices.release(uid).await;
        }
        debug!(leftovers = ?self, "remove the files of deleted pods");
        volume::remove(&context.config.dirs, &[&self.data[..], &self.run].concat()).await?;
        for uid in &self.published {
            context.volumes.unpublish(uid).await?;
        }
        Ok(())
    }
}

/// Returns the UID in the name of a pod's data, run or log directory.
fn uid_of(dir: &Path) -> Option<&str> {
    dir.file_name()?.to_str()?.rsplit('_').next()
}
