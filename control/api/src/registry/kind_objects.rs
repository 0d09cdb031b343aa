//! The objects that scripts expect in a kind cluster: the workloads of the
//! [system pods](skiff_protocol::names::system_pod), the Corefile and the StorageClass `standard`. As in
//! kind, they are created once, so a script can replace or delete them.

use bytes::Bytes;
use futures::future::try_join_all;
use serde_json::{Value, json};
use skiff_protocol::names::{
    class_alias, cluster_dns,
    system_pod::{COREFILE_MAP, Part},
};
use skiff_resources::class_alias::resolve;
use skiff_store::Op;

use super::{Registry, bootstrap, default_class};
use crate::{keyspace, status::Status, storage::plain};

/// Exists once the objects have been created. Its value is the version of that step.
const CREATED: Bytes = Bytes::from_static(b"/skiff/bootstrap/kind-objects");

/// Creates the objects in a kind cluster, unless an earlier start has done so.
pub(super) async fn ensure(registry: &Registry) -> Result<(), Status> {
    let Some(domain) = &registry.profile().kind_domain else {
        return Ok(());
    };
    if registry.store().get(&CREATED).is_some() {
        return Ok(());
    }
    let namespace = json!({"apiVersion": "v1", "kind": "Namespace",
        "metadata": {"name": Part::Provisioner.namespace()}});
    let mut first = vec![namespace, corefile(domain)];
    first.extend(stand_in_class(registry)?);
    // Each step needs the objects of the one before it.
    for objects in [
        first,
        Part::OF_AGENT.map(account).into(),
        Part::OF_AGENT.map(workload).into(),
    ] {
        let creates = objects
            .into_iter()
            .map(|object| bootstrap::ensure(registry, object));
        try_join_all(creates).await?;
    }
    keyspace::commit(registry.store(), None, Op::Put(CREATED, plain("1"))).await?;
    Ok(())
}

/// Returns the class `standard` for a cluster in which that name has been an alias. It has the settings of
/// the class that stood in, which the existing volumes of that name therefore keep. The default class stays.
fn stand_in_class(registry: &Registry) -> Result<Option<Value>, Status> {
    let resource = registry.built_in("storage.k8s.io", "storageclasses")?;
    let classes = registry.all_or_error(resource, "")?;
    let Some(source) = resolve(default_class::OF_KIND, &classes) else {
        return Ok(None);
    };
    let mut class = Value::clone(source);
    let mut annotations = class["metadata"]["annotations"]
        .as_object()
        .cloned()
        .unwrap_or_default();
    annotations.retain(|key, _| key != class_alias::ANNOTATION && !key.ends_with("/is-default-class"));
    class["metadata"] = json!({"name": default_class::OF_KIND, "annotations": annotations});
    Ok(Some(class))
}

/// Returns the ConfigMap with the lines and the indentation at which scripts aim their edits.
fn corefile(domain: &str) -> Value {
    let text = format!(
        ".:53 {{
    errors
    health {{
       lameduck 5s
    }}
    ready
    kubernetes {domain} in-addr.arpa ip6.arpa {{
       pods insecure
       fallthrough in-addr.arpa ip6.arpa
       ttl 30
    }}
    prometheus :9153
    forward . /etc/resolv.conf {{
       max_concurrent 1000
    }}
    cache 30
    loop
    reload
    loadbalance
}}
"
    );
    json!({"apiVersion": "v1", "kind": "ConfigMap",
        "metadata": {"name": COREFILE_MAP, "namespace": Part::Dns.namespace()}, "data": {"Corefile": text}})
}

fn account_name(part: Part) -> &'static str {
    match part {
        Part::Provisioner => "local-path-provisioner-service-account",
        _ => part.name(),
    }
}

fn account(part: Part) -> Value {
    json!({"apiVersion": "v1", "kind": "ServiceAccount",
        "metadata": {"name": account_name(part), "namespace": part.namespace()}})
}

/// Returns the DaemonSet or Deployment of an agent's part.
fn workload(part: Part) -> Value {
    let name = part.name();
    let (key, value) = cluster_dns::LABEL;
    let (selector, replicas) = match part {
        Part::Dns => (json!({key: value}), Some(2)),
        Part::Provisioner => (json!({"app": name}), Some(1)),
        Part::Network => (json!({"app": name}), None),
        _ => (json!({"k8s-app": name}), None),
    };
    let mut labels = selector.clone();
    let mut container = name;
    if part == Part::Network {
        labels["k8s-app"] = name.into();
        labels["tier"] = "node".into();
        container = "kindnet-cni";
    }
    let control_plane = json!({"key": skiff_protocol::names::node::CONTROL_PLANE, "effect": "NoSchedule"});
    let (kind, priority, toleration) = match replicas {
        Some(_) => ("Deployment", "system-cluster-critical", control_plane),
        None => ("DaemonSet", "system-node-critical", json!({"operator": "Exists"})),
    };
    let pod = json!({
        "containers": [{"name": container, "image": part.image()}],
        "hostNetwork": true,
        "priorityClassName": priority,
        "serviceAccountName": account_name(part),
        "terminationGracePeriodSeconds": 0,
        "tolerations": [toleration],
    });
    let mut workload = json!({"apiVersion": "apps/v1", "kind": kind,
        "metadata": {"name": name, "namespace": part.namespace(), "labels": labels},
        "spec": {"selector": {"matchLabels": selector}, "template": {"metadata": {"labels": labels}, "spec": pod}}});
    if let Some(replicas) = replicas {
        workload["spec"]["replicas"] = replicas.into();
    }
    workload
}
