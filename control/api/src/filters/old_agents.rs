//! Refuses the agents whose release is too old to run beside this one.
//!
//! Such an agent sends no `User-Agent`, but neither may a script that uses a node's certificate. The evidence
//! is therefore the request for a tunnel, which only an agent makes, and repeats for as long as it runs.

use http::header::USER_AGENT;
use serde_json::json;
use skiff_auth::authn::Origin;
use skiff_protocol::release::{self, TooOld};

use crate::{
    RequestContext,
    app::App,
    handlers::{health, join, stream::tunnel_node},
    request::Call,
    status::Status,
    storage::meta,
};

/// Refuses an authorized request if it comes from such an agent.
pub(super) async fn check(app: &App, call: &Call) -> Result<(), Status> {
    let Some(node) = &call.certificate.node else {
        return Ok(());
    };
    let user_agent = call.request.headers().get(USER_AGENT);
    let user_agent = user_agent.map(|value| value.to_str().unwrap_or_default());
    if node.origin == Origin::External || !release::is_old_agent(user_agent) {
        return Ok(());
    }
    let is_tunnel = tunnel_node(&call.info).is_some();
    let key = &call.certificate.key;
    if !is_tunnel && (!app.old_peers.contains(key) || keeps_node_alive(call, &node.name)) {
        return Ok(());
    }
    let refusal = Status::from(TooOld(format!("the agent of node {}", node.name)));
    if is_tunnel && app.old_peers.record(key) {
        tracing::warn!("{refusal}");
        if let Err(error) = Box::pin(record_event(app, &node.name, &refusal.message)).await {
            tracing::debug!(%error, "recording the refusal failed");
        }
    }
    Err(refusal)
}

/// Whether a request serves the node's lease or certificate. Without a lease, the node's pods would be
/// evicted while they go on running, because the agent could not learn of it.
fn keeps_node_alive(call: &Call, node: &str) -> bool {
    let info = &call.info;
    let reads_own_node = info.verb == "get" && &*info.resource == "nodes" && *info.name == *node;
    reads_own_node || &*info.resource == "leases" || health::is_health(&info.path) || join::is_renewal(info)
}

async fn record_event(app: &App, node: &str, message: &str) -> Result<(), Status> {
    let now = meta::rfc3339(meta::now());
    let event = json!({
        "apiVersion": "v1", "kind": "Event", "metadata": {"generateName": "release-too-old-"},
        "involvedObject": {"apiVersion": "v1", "kind": "Node", "name": node, "uid": node},
        "type": "Warning", "reason": release::REASON, "message": message,
        "source": {"component": "kube-apiserver"}, "count": 1, "firstTimestamp": now, "lastTimestamp": now,
    });
    let events = app.registry.built_in("", "events")?;
    let context = RequestContext::server();
    app.registry.create(&context, events, "default", event).await?;
    Ok(())
}
