//! Tells the operator if the servers run a release that is too old for this agent.

use std::{sync::Arc, time::Duration};

use k8s_openapi::api::core::v1::ObjectReference;
use skiff_protocol::{
    events::Severity,
    release::{self, TooOld},
};

use crate::{NodeContext, retry};

/// Asks the first server that answers for its release. The agent goes on either way, because a node that
/// stopped reporting would have its pods evicted.
pub(crate) async fn check(context: Arc<NodeContext>) {
    let mut backoff = retry::backoff(Duration::from_secs(30));
    let version = loop {
        match context.client.apiserver_version().await {
            Ok(version) => break version.git_version,
            Err(_) => tokio::time::sleep(backoff.next_jittered()).await,
        }
    };
    if release::is_old_server(&version) {
        let message = TooOld(format!("the server of node {}", context.name)).to_string();
        tracing::error!("{message}");
        let node = ObjectReference {
            kind: Some("Node".into()),
            name: Some(context.name.clone()),
            uid: Some(context.name.clone()),
            ..ObjectReference::default()
        };
        context
            .events
            .record(node, Severity::Warning, release::REASON, message);
    }
}
