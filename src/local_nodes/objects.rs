//! Changes the API objects of a node whose processes have ended, so that the cluster need not wait for its
//! timeouts.

use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use jiff::Timestamp;
use k8s_openapi::{
    api::core::v1::{Node, Pod, Toleration},
    apimachinery::pkg::apis::meta::v1::Time,
};
use kube::{
    Api, Client, ResourceExt as _,
    api::{DeleteParams, ListParams, Patch, PatchParams, Preconditions},
    runtime::wait::await_condition,
};
use serde_json::json;
use skiff_objects::PodFacts as _;
use skiff_protocol::placement;

use crate::{executor, kubeconfig, paths::Paths};

const API_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_millis(200);
const UNREACHABLE: &str = "node.kubernetes.io/unreachable";

/// Repeats idempotent requests until they succeed, because the servers may be electing a leader. Starts no
/// thread, which would keep the process from entering a user namespace.
pub fn with_client<T>(cluster: &Paths, work: impl AsyncFn(&Client) -> Result<T>) -> Result<T> {
    executor::local_runtime()?.block_on(async {
        let client = kubeconfig::client(cluster).await?;
        let mut last = anyhow!("the API server does not answer");
        let attempts = async {
            loop {
                match work(&client).await {
                    Ok(answer) => return answer,
                    Err(error) => last = error,
                }
                tokio::time::sleep(RETRY_DELAY).await;
            }
        };
        tokio::time::timeout(API_TIMEOUT, attempts)
            .await
            .map_err(|_| last)
    })
}

/// Deletes a Node and its pods. The control plane would keep the pods for a while, in case they still run.
pub async fn delete(client: &Client, name: &str) -> Result<()> {
    let nodes = Api::<Node>::all(client.clone());
    unless_gone(nodes.delete(name, &DeleteParams::default()).await)?;
    delete_pods(client, name, |_| true).await
}

/// Marks the Nodes unreachable, and deletes the pods that would eventually be evicted from them. An agent's
/// next report makes its Node ready again. The out-of-service taint is not used, because a node that starts
/// without a quorum could not remove it.
pub async fn evict(client: &Client, names: &[String]) -> Result<()> {
    let nodes = Api::<Node>::all(client.clone());
    let unknown = Patch::Strategic(json!({"status": {"conditions": [{
        "type": "Ready",
        "status": "Unknown",
        "reason": "NodeStatusUnknown",
        "message": "Killed by `skiff node kill --evict`.",
        "lastTransitionTime": Time(Timestamp::now()),
    }]}}));
    // All nodes are tainted first, or a replacement pod could be scheduled to one of them.
    for name in names {
        unless_gone(nodes.patch_status(name, &PatchParams::default(), &unknown).await)?;
        let tainted = await_condition(nodes.clone(), name, |node: Option<&Node>| {
            node.is_none_or(is_unreachable)
        });
        tainted.await.with_context(|| format!("watch {name}"))?;
    }
    for name in names {
        delete_pods(client, name, is_evictable).await?;
    }
    Ok(())
}

fn is_unreachable(node: &Node) -> bool {
    let mut taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
    taints.any(|taint| taint.key == UNREACHABLE)
}

/// Whether a pod is evicted from an unreachable node sooner or later. A DaemonSet's pod is not.
fn is_evictable(pod: &Pod) -> bool {
    let tolerations = pod.spec.iter().flat_map(|spec| spec.tolerations.iter().flatten());
    let matching = tolerations.filter(|it| tolerates_unreachable(it));
    let limits: Vec<_> = matching.map(|it| it.toleration_seconds).collect();
    pod.metadata.deletion_timestamp.is_some() || limits.is_empty() || limits.iter().any(Option::is_some)
}

fn tolerates_unreachable(toleration: &Toleration) -> bool {
    let toleration = placement::Toleration {
        key: toleration.key.as_deref().unwrap_or_default(),
        operator: toleration.operator.as_deref().unwrap_or_default(),
        value: toleration.value.as_deref().unwrap_or_default(),
        effect: toleration.effect.as_deref().unwrap_or_default(),
    };
    toleration.tolerates(placement::Taint {
        key: UNREACHABLE,
        value: "",
        effect: "NoExecute",
    })
}

async fn delete_pods(client: &Client, node: &str, is_due: fn(&Pod) -> bool) -> Result<()> {
    let bound = ListParams::default().fields(&format!("spec.nodeName={node}"));
    let found = Api::<Pod>::all(client.clone()).list(&bound).await?;
    for pod in found.into_iter().filter(is_due) {
        let pods = Api::<Pod>::namespaced(client.clone(), &pod.namespace().unwrap_or_default());
        // The UID guards against deleting a replacement of the same name on another node.
        let name = pod.name_any();
        let uid = pod.uid();
        // A Job keeps its finalizer on a pod until the pod has ended, which no agent will report.
        if !pod.finalizers().is_empty() && !pod.has_ended() {
            let disrupted =
                json!({"type": "DisruptionTarget", "status": "True", "reason": "DeletionByTaintManager"});
            let failed =
                json!({"metadata": {"uid": uid}, "status": {"phase": "Failed", "conditions": [disrupted]}});
            unless_gone(
                pods.patch_status(&name, &PatchParams::default(), &Patch::Strategic(failed))
                    .await,
            )?;
        }
        let same = Preconditions {
            uid,
            resource_version: None,
        };
        let now = DeleteParams::default().grace_period(0).preconditions(same);
        unless_gone(pods.delete(&name, &now).await)?;
    }
    Ok(())
}

fn unless_gone<T>(answer: kube::Result<T>) -> kube::Result<()> {
    match answer {
        Err(kube::Error::Api(status)) if [404, 409].contains(&status.code) => Ok(()),
        other => other.map(drop),
    }
}
