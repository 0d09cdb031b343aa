//! Waits for a node to become ready.

use std::time::{Duration, SystemTime};

use anyhow::{Result, anyhow, bail};
use futures::TryStreamExt as _;
use k8s_openapi::api::core::v1::Node;
use kube::{
    Api,
    runtime::{WatchStreamExt as _, watcher},
};
use skiff_objects::Conditions as _;

use crate::{executor, monitor, paths::Paths};

/// Returns the time of the last report of a node that is ready.
pub fn last_heartbeat(node: &Node) -> Option<SystemTime> {
    let ready = node.condition("Ready")?;
    let time = ready.last_heartbeat_time.as_ref()?;
    node.is_ready().then(|| time.0.into())
}

/// Whether a node reports Ready, and has done so after `since`.
fn is_ready_since(node: &Node, since: Option<SystemTime>) -> bool {
    match since {
        // API timestamps have whole seconds.
        Some(since) => last_heartbeat(node).is_some_and(|time| time + Duration::from_secs(1) > since),
        None => node.is_ready(),
    }
}

/// Watches the node until it is ready. Reports from before `since` do not count: they came from a previous
/// agent.
pub async fn wait_for_node(
    client: kube::Client,
    name: &str,
    since: Option<SystemTime>,
    timeout: Duration,
) -> Result<()> {
    let nodes: Api<Node> = Api::all(client);
    let config = watcher::Config::default().fields(&format!("metadata.name={name}"));
    let mut last = anyhow!("it has not registered");
    let ready = async {
        let mut events = std::pin::pin!(watcher(nodes, config).default_backoff().applied_objects());
        while let Some(node) = events.try_next().await.transpose() {
            match node {
                Ok(node) if is_ready_since(&node, since) => return,
                Ok(node) if node.is_ready() => {
                    last = anyhow!("its agent has not reported since it was started");
                }
                Ok(node) => {
                    let message = node.condition("Ready").and_then(|ready| ready.message.clone());
                    last = anyhow!(message.unwrap_or("it has no Ready condition".into()));
                }
                Err(error) => last = error.into(),
            }
        }
    };
    tokio::time::timeout(timeout, ready).await.map_err(|_| last)
}

/// Waits until the node with the directories `own` is ready, as [`wait_for_node`] does. The error quotes its
/// log.
pub fn wait_for_local_node(
    cluster: &Paths,
    own: &Paths,
    node: &str,
    since: Option<SystemTime>,
    timeout: Duration,
) -> Result<()> {
    let waited = executor::local_runtime()?.block_on(async {
        wait_for_node(crate::kubeconfig::client(cluster).await?, node, since, timeout).await
    });
    if let Err(error) = waited {
        bail!(
            "node {node} is not ready: {}\nEnd of the agent's log: {}\nLogs: {}",
            crate::output::error_chain(&error),
            monitor::last_line(own, "agent"),
            own.logs().display()
        );
    }
    Ok(())
}

/// Waits for the next second if the previous agent has reported in the current one. API timestamps have whole
/// seconds, so that report would pass for the new agent's.
pub fn outwait_last_heartbeat(paths: &Paths) {
    let since_epoch = |time: SystemTime| time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    // An agent that left no record may have reported for as long as it logged. Without a log, none has run.
    let logged = |_| monitor::log_file(paths, "agent").metadata()?.modified();
    let reported = skiff_node_agent::last_heartbeat(&paths.data.join("agent")).or_else(logged);
    let now = since_epoch(SystemTime::now());
    if reported.is_ok_and(|reported| since_epoch(reported).as_secs() == now.as_secs()) {
        std::thread::sleep(Duration::from_secs(now.as_secs() + 1) - now);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_node_is_ready_by_the_word_of_the_agent_that_runs() {
        let conditions =
            json!([{"type": "Ready", "status": "True", "lastHeartbeatTime": "1970-01-01T00:00:10Z"}]);
        let node: Node = serde_json::from_value(json!({"status": {"conditions": conditions}})).unwrap();
        let at = |milliseconds| Some(SystemTime::UNIX_EPOCH + Duration::from_millis(milliseconds));
        assert!(is_ready_since(&node, None));
        assert!(is_ready_since(&node, at(9_000)) && is_ready_since(&node, at(10_999)));
        assert!(!is_ready_since(&node, at(11_000)));
        assert!(!is_ready_since(&Node::default(), None));
    }
}
