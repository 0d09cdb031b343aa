//! Handles a machine whose node name has gone to another machine.
//!
//! ```text
//! 401 NodeDisplaced ─► displaced.json ─► addresses released, pods stopped ─► exit, which closes all ports
//! a start with the same key ─► removes what is left of pods ─► idles, so that no service manager restarts it
//! ```
//! Volumes and images stay. The file concerns one key, so a join with a new key makes the machine a node
//! again.

use std::{fs, io, path::Path, time::Duration};

use anyhow::Context as _;
use futures::future::join_all;
use kube::Client;
use serde::{Deserialize, Serialize};
use skiff_pod::{PodWorker, Pods, model::Sandbox};
use skiff_support::{
    AtomicFile,
    versioned::{Format, FormatError},
};
use skiff_tasks::Tasks;
use skiff_traffic::Traffic;
use tokio::{
    signal::unix::{SignalKind, signal},
    sync::Notify,
    time::{sleep, timeout},
};
use tracing::{error, warn};

use crate::{Config, Handover, Stage};

/// The reason in the server's 401 answer to a displaced node. No other refusal is definite.
const REASON: &str = "NodeDisplaced";
const FILE: &str = "displaced.json";
const FORMAT: Format = Format {
    version: 1,
    remedy: "remove it, and the agent asks the server again",
};
/// The shortest time between two requests to the server, and the timeout of each.
const ASK_INTERVAL: Duration = Duration::from_secs(1);
const ASK_TIMEOUT: Duration = Duration::from_secs(15);
/// The longest grace period. It is short, because the same pods may already run on the other machine.
const MAX_GRACE: Duration = Duration::from_secs(10);
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(30);

/// The record that a key has lost its node name. Its text is the explanation for the user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error(
    "another machine has taken the node name {node}, so this machine runs no pods; its volumes are kept. To use it again, \
     stop the agent and join under another name with --node-name, or, once that name is free again, remove node.kubeconfig \
     from the data directory and join with a new key"
)]
pub struct Displaced {
    /// The name that was lost.
    pub node: String,
    key: String,
}

impl Displaced {
    /// Reads the record in the agent's data directory; `None` unless it concerns `key`.
    ///
    /// # Errors
    /// Fails if the file cannot be read, or is corrupt or newer. The caller must not run pods then.
    pub fn read(data_dir: &Path, key: &str) -> Result<Option<Self>, FormatError> {
        let record: Option<Self> = FORMAT.read(&data_dir.join(FILE))?;
        Ok(record.filter(|record| record.key == key))
    }

    fn write(&self, data_dir: &Path) -> io::Result<()> {
        AtomicFile::new(&data_dir.join(FILE)).write(FORMAT.encode(self))
    }

    /// Removes what an interrupted agent left of its pods, then idles until a signal. Must be called before
    /// any thread is started.
    pub(crate) fn idle(
        &self,
        config: &Config,
        lock: fs::File,
        mut handover: Handover,
        reached: &dyn Fn(Stage) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        handover.retain(&[]);
        // A failure is only logged, because an exit would lead to another attempt every few seconds.
        if let Err(error) = crate::clean(config, crate::Stopping::Final) {
            warn!(
                error = format!("{error:#}"),
                "failed to remove this node's pods; run `skiff down`"
            );
        }
        // The cleanup has removed the lock file, unless it failed.
        drop(lock);
        let _lock = crate::lock_run_dir(&config.run_dir)?;
        error!("{self}");
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.context("start the async runtime")?.block_on(async {
            let end = end_signal()?;
            reached(Stage::Running)?;
            end.await;
            Ok(())
        })
    }
}

/// Returns a future that waits for any of the signals that end an agent.
fn end_signal() -> io::Result<impl Future<Output = ()>> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut power_off = signal(SignalKind::from_raw(libc::SIGPWR))?;
    Ok(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
            _ = power_off.recv() => {}
        }
    })
}

/// Returns when a server has said that this node is displaced. `unauthorized` is notified of each 401.
pub(crate) async fn confirmed(client: &Client, unauthorized: &Notify) {
    loop {
        unauthorized.notified().await;
        // The version is requested, because the server answers that itself. Other answers may come from a
        // webhook or an aggregated API.
        let answer = timeout(ASK_TIMEOUT, client.apiserver_version()).await;
        if matches!(answer, Ok(Err(kube::Error::Api(status))) if status.code == 401 && status.reason == REASON)
        {
            return;
        }
        sleep(ASK_INTERVAL).await;
    }
}

/// Records the displacement, stops the tasks, and removes the pods and their network. Returns the error to
/// exit with.
pub(crate) async fn leave(config: &Config, pods: &Pods, traffic: &Traffic, tasks: &Tasks) -> anyhow::Error {
    let displaced = Displaced {
        node: config.node_name.clone(),
        key: config.key.clone(),
    };
    error!(
        node = displaced.node,
        "another machine has taken this node's name; stopping all pods"
    );
    let end = end_signal();
    let record = displaced.clone();
    let dir = config.data_dir.clone();
    // The write is awaited last, so that the pods stop even if the disk hangs.
    let written = tokio::task::spawn_blocking(move || record.write(&dir));
    pods.begin_shutdown();
    tasks.stop();
    join_all(pods.workers().iter().map(remove)).await;
    traffic.leave().await;
    if let Ok(Err(error)) = written.await {
        // Without the record each restart would end here again.
        error!(%error, "failed to write {FILE}; idling. {displaced}");
        if let Ok(end) = end {
            end.await;
        }
    }
    displaced.into()
}

async fn remove(worker: &PodWorker) {
    worker.terminate();
    let stopped = worker.state.wait_for(|view| view.sandbox == Sandbox::Removed);
    let _ = timeout(MAX_GRACE, stopped).await;
    // The removal kills the containers that still run, and unmounts the volumes.
    worker.remove();
    if timeout(REMOVAL_TIMEOUT, worker.ended()).await.is_err() {
        warn!("a pod was not removed in time; the next start or `skiff down` removes it");
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use http::{Request, Response};
    use kube::client::Body;
    use serde_json::json;

    use super::*;

    #[test]
    fn the_record_concerns_one_key_and_an_unreadable_one_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(Displaced::read(dir.path(), "a").unwrap(), None);
        let text = r#"{"version":1,"node":"n","key":"a"}"#;
        let record: Displaced = serde_json::from_str(text).unwrap();
        record.write(dir.path()).unwrap();
        assert_eq!(fs::read_to_string(dir.path().join(FILE)).unwrap(), text);
        assert_eq!(Displaced::read(dir.path(), "a").unwrap(), Some(record));
        assert_eq!(Displaced::read(dir.path(), "b").unwrap(), None);
        for text in ["", &text.replace('1', "2")] {
            fs::write(dir.path().join(FILE), text).unwrap();
            assert!(Displaced::read(dir.path(), "a").is_err());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_definite_answer_counts() {
        for (code, reason, counts) in [
            (401, REASON, true),
            (401, "Unauthorized", false),
            (403, "Forbidden", false),
            (503, "ServiceUnavailable", false),
        ] {
            let service = tower::service_fn(move |_: Request<Body>| async move {
                let status = json!({"kind": "Status", "status": "Failure", "code": code, "reason": reason, "message": ""});
                let body = Body::from(status.to_string().into_bytes());
                Ok::<_, Infallible>(Response::builder().status(code as u16).body(body).unwrap())
            });
            let client = Client::new(service, "default");
            let unauthorized = Notify::new();
            unauthorized.notify_one();
            let outcome = timeout(4 * ASK_TIMEOUT, confirmed(&client, &unauthorized)).await;
            assert_eq!(outcome.is_ok(), counts, "{code} {reason}");
        }
    }
}
