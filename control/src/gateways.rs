//! Connects the resolver of the Gateway API to the store and to this member's nodes.

use std::sync::Arc;

use futures::StreamExt as _;
use skiff_api::Server;
use skiff_controllers::{Metrics, resolve_gateways, supervise_loop};
use skiff_gateway::Resolutions;
use skiff_protocol::ports::NodePortRange;

use crate::controllers::ControllerApi;

/// Returns a receiver of the resolved Gateways, and the future that keeps them current.
pub(crate) fn start(
    server: &Server,
    is_enabled: bool,
    pool: Option<&skiff_controllers::Pool>,
    node_ports: NodePortRange,
    metrics: Metrics,
) -> (Resolutions, impl Future<Output = ()> + Send + use<>) {
    let (output, resolutions) = tokio::sync::watch::channel(None);
    let for_nodes = resolutions.clone();
    server.set_gateway_feed(move || skiff_gateway::feed(for_nodes.clone()).boxed());
    let api = ControllerApi::new(server.registry(), server.extensions(), "gateway-controller");
    let has_pool = pool.is_some();
    let resolving = async move {
        if is_enabled {
            let api = Arc::new(api);
            let resolve = || resolve_gateways(api.clone(), has_pool, node_ports, output.clone());
            return supervise_loop("gateway-resolver", metrics, resolve).await;
        }
        // The empty resolution makes nodes that have served Gateways close their listeners.
        output.send_replace(Some(Arc::default()));
        std::future::pending().await
    };
    (resolutions, resolving)
}
