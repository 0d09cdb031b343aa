//! The ConfigMap `extension-apiserver-authentication`, from which extension API servers learn how to
//! authenticate requests.

use std::time::Duration;

use serde_json::{Value, json};
use skiff_resources::Part;

use super::{context, headers, is_leader};
use crate::{
    Join,
    front_proxy::CLIENT_NAME,
    registry::{Registry, Target},
    status::Status,
};

const NAMESPACE: &str = "kube-system";
const NAME: &str = "extension-apiserver-authentication";
const INTERVAL: Duration = Duration::from_secs(5);
/// Bounds the wait for an admission webhook or a quorum.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Keeps the ConfigMap current, until the future is dropped.
pub(crate) async fn keep(registry: &Registry, join: Option<&dyn Join>) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        once(registry, join).await;
    }
}

/// Creates or corrects the ConfigMap if this server is the leader. `join` has the cluster's client CAs.
pub(crate) async fn once(registry: &Registry, join: Option<&dyn Join>) {
    if !is_leader(registry) {
        return;
    }
    let client_ca = join.map_or_else(|| registry.profile().client_ca.clone(), |join| join.authorities());
    let data = data(&client_ca, &registry.front_proxy().authorities);
    let written = tokio::time::timeout(TIMEOUT, write(registry, data)).await;
    if let Err(error) = written.unwrap_or_else(|_| Err(Status::unavailable("timed out"))) {
        tracing::warn!(%error, name = NAME, "publishing a ConfigMap failed");
    }
}

fn data(client_ca: &str, front_proxy_ca: &str) -> Value {
    let list = |item: &str| json!([item]).to_string();
    let mut data = json!({
        "requestheader-client-ca-file": front_proxy_ca,
        "requestheader-allowed-names": list(CLIENT_NAME),
        "requestheader-username-headers": list(headers::USER),
        "requestheader-uid-headers": list(headers::UID),
        "requestheader-group-headers": list(headers::GROUP),
        "requestheader-extra-headers-prefix": list(headers::EXTRA_PREFIX),
    });
    if !client_ca.is_empty() {
        data["client-ca-file"] = client_ca.into();
    }
    data
}

async fn write(registry: &Registry, data: Value) -> Result<(), Status> {
    let resource = registry.built_in("", "configmaps")?;
    let Some(live) = registry.try_peek("", "configmaps", NAMESPACE, NAME)? else {
        let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": NAME, "namespace": NAMESPACE}, "data": data});
        return registry
            .create(&context(), resource, NAMESPACE, object)
            .await
            .map(drop);
    };
    if live["data"] == data {
        return Ok(());
    }
    let mut new = (*live).clone();
    new["data"] = data;
    let target = Target::new(resource, NAMESPACE, NAME);
    registry
        .update(&context(), &target, Part::Main, new)
        .await
        .map(drop)
}
