//! Removes the files of pods. A failure, such as an unknown mount below a volume, is reported as an event and retried until it
//! clears: the data behind a mount is never deleted, and nothing leaks silently.

use std::{
    collections::BTreeSet,
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use k8s_openapi::api::core::v1::{Node, Pod};
use kube::Api;
use tracing::{debug, warn};

use super::handle::blocking;
use crate::{Config, agent::Agent, clean, enter, volume};

/// The reason of the event.
const FAILED_CLEANUP: &str = "FailedCleanup";

const FIRST_RETRY: Duration = Duration::from_millis(100);
const LONGEST_RETRY: Duration = Duration::from_secs(30);

/// Runs `work` on a blocking thread until it succeeds. Each failure is an event on `pod`, or without one on the Node.
pub(crate) async fn retry(
    agent: &Agent,
    pod: Option<&Pod>,
    work: impl Fn() -> io::Result<()> + Clone + Send + 'static,
) {
    let mut delay = FIRST_RETRY;
    while let Err(error) = blocking(work.clone()).await {
        warn!(%error, "failed to remove the files of a pod");
        let message = format!("Cannot remove pod files, will retry: {error}");
        match pod {
            Some(pod) => agent.events.pod(pod, None, true, FAILED_CLEANUP, message),
            None => {
                let nodes: Api<Node> = Api::all(agent.client.clone());
                if let Ok(node) = nodes.get(&agent.config.node_name).await {
                    agent.events.node(&node, true, FAILED_CLEANUP, message);
                }
            }
        }
        tokio::time::sleep(delay).await;
        delay = (delay * 2).min(LONGEST_RETRY);
    }
}

/// The directories of pods that existed when the agent started.
#[derive(Debug, Default)]
pub(crate) struct Leftovers {
    run: Vec<PathBuf>,
    /// Data and logs.
    data: Vec<PathBuf>,
}

impl Leftovers {
    pub fn list(config: &Config) -> Self {
        let (run, data) = (&config.run_dir, &config.data_dir);
        Self {
            run: entries(&run.join("pods")),
            data: [entries(&data.join("pods")), entries(&data.join("logs"))].concat(),
        }
    }

    /// Stops and removes the pods whose uid is not in `known`: they were deleted while no agent ran.
    pub async fn remove_unknown(mut self, agent: Arc<Agent>, known: BTreeSet<String>) {
        let is_orphan = |path: &PathBuf| {
            let name = path.file_name().and_then(|name| name.to_str());
            name.is_some_and(|name| !known.contains(name.rsplit_once('_').map_or(name, |(_, uid)| uid)))
        };
        self.run.retain(is_orphan);
        self.data.retain(is_orphan);
        let orphans = Arc::new(self);
        retry(&agent, None, move || orphans.remove()).await;
    }

    fn remove(&self) -> io::Result<()> {
        for dir in &self.run {
            clean::stop(dir, enter::supervisor_pid(dir))?;
        }
        debug!(leftovers = ?self, "remove the files of deleted pods");
        volume::remove(self.data.iter().chain(&self.run))
    }
}

/// The paths in a directory; none if it cannot be read.
pub(crate) fn entries(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.map(|entry| entry.path()).collect()
}
