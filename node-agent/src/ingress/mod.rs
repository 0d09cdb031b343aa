//! The built-in Ingress controller of this node.

use std::sync::Arc;

use tokio_util::sync::CancellationToken;

use crate::{agent::Agent, relay::Ways};

/// Where the built-in Ingress listens.
#[derive(Clone, Debug, Default)]
pub struct IngressConfig {}

/// The controller's state, for reports.
#[derive(Default)]
pub(crate) struct State {}

impl State {
    /// Returns the JSON of the node's `/ingress` path.
    pub fn report(&self) -> serde_json::Value {
        serde_json::json!({ "listeners": { "http": null, "https": null }, "routes": [] })
    }

    /// Returns the route metrics in Prometheus text format.
    pub fn metrics(&self) -> String {
        String::new()
    }
}

/// Starts the controller once the pod network is up.
pub(crate) fn start(_agent: Arc<Agent>, _ways: Arc<Ways>, _stop: CancellationToken) {}
