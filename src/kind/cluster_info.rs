//! kubeadm's ConfigMap `kube-public/cluster-info`, from which the agents of multi-cluster tools learn how to
//! reach a cluster.

use anyhow::{Context as _, Result};
use futures::future::try_join_all;
use http::{Request, header};
use serde_json::{Value, json};

use crate::{kubeconfig, local_nodes::objects, paths::Paths, topology};

const NAME: &str = "cluster-info";
const NAMESPACE: &str = "kube-public";
/// The name of kubeadm's Role and RoleBinding, which let anyone read the ConfigMap.
const READER: &str = "kubeadm:bootstrap-signer-clusterinfo";
const RBAC: &str = "rbac.authorization.k8s.io";

/// Applies the ConfigMap and its permissions. The requests go at once, so that they share log writes.
pub fn publish(cluster: &Paths) -> Result<()> {
    let config = kubeconfig::export_public(cluster, &topology::network::internal_url(cluster)?)?;
    let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "data": {"kubeconfig": config}});
    let role = json!({"apiVersion": format!("{RBAC}/v1"), "kind": "Role",
        "rules": [{"apiGroups": [""], "resources": ["configmaps"], "resourceNames": [NAME], "verbs": ["get"]}]});
    let binding = json!({"apiVersion": format!("{RBAC}/v1"), "kind": "RoleBinding",
        "roleRef": {"apiGroup": RBAC, "kind": "Role", "name": READER},
        "subjects": [{"apiGroup": RBAC, "kind": "User", "name": "system:anonymous"}]});
    let rbac = format!("/apis/{RBAC}/v1");
    objects::with_client(cluster, async |client| {
        let applies = [
            apply(client, "/api/v1", "configmaps", NAME, map.clone()),
            apply(client, &rbac, "roles", READER, role.clone()),
            apply(client, &rbac, "rolebindings", READER, binding.clone()),
        ];
        try_join_all(applies).await.map(drop)
    })
    .with_context(|| format!("create the ConfigMap {NAMESPACE}/{NAME}"))
}

async fn apply(
    client: &kube::Client,
    api: &str,
    resource: &str,
    name: &str,
    mut object: Value,
) -> Result<()> {
    object["metadata"] = json!({"name": name});
    let path = format!("{api}/namespaces/{NAMESPACE}/{resource}/{name}?fieldManager=kubeadm&force=true");
    let request = Request::patch(path).header(header::CONTENT_TYPE, "application/apply-patch+yaml");
    let request = request.body(serde_json::to_vec(&object)?)?;
    client.request_text(request).await?;
    Ok(())
}
