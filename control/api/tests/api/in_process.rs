//! The real controllers, beside a server of `support`.

/// The adapter by which a member's controllers use the registry.
#[path = "../../../src/controllers.rs"]
mod controller_api;

use std::sync::Arc;

use controller_api::ControllerApi;
use skiff_controllers::{Api, Config};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::support::{Client, Cluster, eventually};

#[expect(
    clippy::disallowed_methods,
    reason = "a test needs no supervision of its tasks"
)]
pub fn start_controllers(cluster: &Cluster) -> DropGuard {
    let (ca, root_ca) = tokio::sync::watch::channel("CA".to_owned());
    let config = Config {
        scope: skiff_controllers::Scope::Cluster,
        metrics: Default::default(),
        root_ca,
        certificate_authority: None,
        pod_cidr: "10.244.0.0/16".into(),
        node_cidr_mask_size: 24,
        node_grace_seconds: 40,
        gateways: tokio::sync::watch::channel(None).1,
        has_gateway: false,
        has_load_balancer: true,
        load_balancer_pool: None,
        has_autoscaler: true,
        system_pods: None,
    };
    let registry = cluster.server.registry();
    let stop = CancellationToken::new();
    let extensions = cluster.server.extensions();
    let guard = stop.clone().drop_guard();
    tokio::spawn(async move {
        let _ca = ca;
        let api = move |name| -> Arc<dyn Api> {
            Arc::new(ControllerApi::new(registry.clone(), extensions.clone(), name))
        };
        skiff_controllers::run(api, config, stop).await;
    });
    guard
}

pub async fn answers(client: &Client, path: &str, code: u16) -> anyhow::Result<()> {
    eventually(&format!("{path} answers {code}"), async || {
        Ok(client.get(path).await?.code == code)
    })
    .await
}
