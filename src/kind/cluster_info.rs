//! kubeadm's ConfigMap `kube-public/cluster-info`, from which the agents of multi-cluster tools learn how to
//! reach a cluster.

use anyhow::{Context as _, Result};
use futures::future::try_join_all;
use serde_json::json;

use crate::{kubeconfig, local_nodes::objects, paths::Paths, requests::apply, topology};

const NAME: &str = "cluster-info";
const NAMESPACE: &str = "kube-public";
/// The name of kubeadm's Role and RoleBinding, which let anyone read the ConfigMap.
const READER: &str = "kubeadm:bootstrap-signer-clusterinfo";
const RBAC: &str = "rbac.authorization.k8s.io";
const QUERY: &str = "fieldManager=kubeadm&force=true";

/// Applies the ConfigMap and its permissions. The requests go at once, so that they share log writes.
pub fn publish(cluster: &Paths) -> Result<()> {
    let config = kubeconfig::export_public(cluster, &topology::network::internal_url(cluster)?)?;
    let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "data": {"kubeconfig": config}});
    let role = json!({"apiVersion": format!("{RBAC}/v1"), "kind": "Role",
        "rules": [{"apiGroups": [""], "resources": ["configmaps"], "resourceNames": [NAME], "verbs": ["get"]}]});
    let binding = json!({"apiVersion": format!("{RBAC}/v1"), "kind": "RoleBinding",
        "roleRef": {"apiGroup": RBAC, "kind": "Role", "name": READER},
        "subjects": [{"apiGroup": RBAC, "kind": "User", "name": "system:anonymous"}]});
    let maps = format!("/api/v1/namespaces/{NAMESPACE}/configmaps");
    let roles = format!("/apis/{RBAC}/v1/namespaces/{NAMESPACE}/roles");
    let bindings = format!("/apis/{RBAC}/v1/namespaces/{NAMESPACE}/rolebindings");
    objects::with_client(cluster, async |client| {
        let applies = [
            apply(client, &maps, NAME, QUERY, map.clone()),
            apply(client, &roles, READER, QUERY, role.clone()),
            apply(client, &bindings, READER, QUERY, binding.clone()),
        ];
        try_join_all(applies).await.map(drop)
    })
    .with_context(|| format!("create the ConfigMap {NAMESPACE}/{NAME}"))
}
