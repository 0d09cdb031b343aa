//! kube-proxy's health port, where a load balancer asks whether to send this node the clients of node ports.
//! The port opens once every Service has been applied.

use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;
use parking_lot::Mutex;
use serde_json::json;
use tracing::info;

use super::health::{self, Listeners};
use crate::{context::Context, ports::own::PROXY_HEALTH_PORT};

/// The taint with which the cluster autoscaler announces that it will remove a node.
const REMOVAL_TAINT: &str = "ToBeDeletedByClusterAutoscaler";
const NOT_FOUND: &str = "HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\nConnection: close\r\n\r\n";

#[derive(Default)]
pub(super) struct ProxyHealth {
    last_update: Arc<Mutex<Timestamp>>,
    listeners: Option<Listeners>,
    has_failed: bool,
}

impl ProxyHealth {
    /// Records that Services have been applied, and opens the port unless it is open.
    pub async fn note_update(&mut self, context: &Context) {
        *self.last_update.lock() = Timestamp::now();
        if self.listeners.is_some() {
            return;
        }
        let last_update = Arc::clone(&self.last_update);
        let node = context.node.object.subscribe();
        let respond = move |path: &str| answer(path, *last_update.lock(), node.borrow().as_deref());
        let addresses = &context.config.node_port_addresses;
        match health::open(addresses, PROXY_HEALTH_PORT, "", Arc::new(respond)).await {
            Ok(listeners) => self.listeners = Some(listeners),
            // This is usual for all clusters of a machine but one.
            Err((address, error)) if !self.has_failed => {
                self.has_failed = true;
                info!(%address, %error, "the proxy's health port is not available");
            }
            Err(_) => {}
        }
    }
}

fn answer(path: &str, last_update: Timestamp, node: Option<&Node>) -> String {
    let mut body = json!({"lastUpdated": last_update.to_string(), "currentTime": Timestamp::now().to_string(), "healthy": true});
    match path {
        "/livez" => health::response(true, "", &body),
        "/healthz" => {
            let is_eligible = !node.is_some_and(is_leaving);
            body["nodeEligible"] = is_eligible.into();
            health::response(is_eligible, "", &body)
        }
        _ => NOT_FOUND.to_owned(),
    }
}

/// Whether a node is about to be removed, so that load balancers should drain it.
fn is_leaving(node: &Node) -> bool {
    let mut taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
    node.metadata.deletion_timestamp.is_some() || taints.any(|taint| taint.key == REMOVAL_TAINT)
}
