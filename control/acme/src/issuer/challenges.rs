//! Makes the answers to challenges available to the nodes.

use std::time::Duration;

use serde_json::json;
use skiff_control_client::{Api, ApiError, ResourceName};
use skiff_formats::json::entries;
use skiff_objects::Conditions as _;
use skiff_protocol::gateway::{REPORT_ANNOTATION, Report};
use skiff_protocol::ingress::challenges::{CONFIG_MAP, NAMESPACE};
use skiff_protocol::names::ingress::LISTENERS;

use crate::{
    mirror::Mirror,
    objects::{annotation, core, find},
    plan::Request,
};

const CONFIG_MAPS: ResourceName<'static> = core("configmaps");
/// The longest wait for the nodes' ports. A node that never listens must not block the order, because DNS may
/// not point to it.
const LISTEN_TIMEOUT: Duration = Duration::from_secs(10);

/// Replaces the challenge answers of a namespace. Every node serves them when this returns.
pub async fn publish(api: &dyn Api, namespace: &str, answers: &str) -> Result<(), ApiError> {
    let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"namespace": NAMESPACE, "name": CONFIG_MAP}, "data": {namespace: answers}});
    match api.create(CONFIG_MAPS, map).await {
        Err(error) if error.code == 409 => set(api, namespace, Some(answers)).await,
        created => created.map(drop),
    }
}

pub async fn withdraw(api: &dyn Api, namespace: &str) -> Result<(), ApiError> {
    if namespaces(api).await?.iter().any(|name| name == namespace) {
        set(api, namespace, None).await?;
    }
    Ok(())
}

/// Returns the namespaces that have answers.
pub async fn namespaces(api: &dyn Api) -> Result<Vec<String>, ApiError> {
    let map = find(api, CONFIG_MAPS, NAMESPACE, CONFIG_MAP)
        .await?
        .unwrap_or_default();
    Ok(entries(&map, "data")
        .map(|(namespace, _)| namespace.to_owned())
        .collect())
}

async fn set(api: &dyn Api, namespace: &str, answers: Option<&str>) -> Result<(), ApiError> {
    let patch = json!({"data": {namespace: answers}});
    api.patch(CONFIG_MAPS, NAMESPACE, CONFIG_MAP, "", &patch)
        .await
        .map(drop)
}

/// Waits until every Ready node has opened the ports of a request, which may be as new as the request itself.
pub async fn wait_for_ports(api: &dyn Api, request: &Request) {
    let mut nodes = Mirror::new(api.watch(core("nodes"), |_| true), |node| {
        // A report that cannot be parsed lists no open port, so the order waits for that node.
        let report: Report = annotation(node, REPORT_ANNOTATION)
            .and_then(|json| serde_json::from_str(json).ok())
            .unwrap_or_default();
        node.is_ready()
            .then(|| (annotation(node, LISTENERS).is_some(), report))
    });
    let needs_ingress = request
        .applicants
        .iter()
        .any(|applicant| applicant.kind == "Ingress");
    let listens = |(has_ingress, report): &(bool, Report)| {
        let is_open = |port: &u16| report.open.iter().any(|socket| socket.port == *port);
        (*has_ingress || !needs_ingress) && request.gateway_ports.iter().all(is_open)
    };
    let all_listen = async {
        while !nodes.is_synced || !nodes.objects.values().all(listens) {
            nodes.changed().await;
        }
    };
    if tokio::time::timeout(LISTEN_TIMEOUT, all_listen).await.is_err() {
        tracing::debug!("validating an ACME order although a node has not opened its ports");
    }
}
