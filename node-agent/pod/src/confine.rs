//! Keeps the `hostNetwork` pods of a closed cluster off the machine's network.
//!
//! Such a pod binds its ports itself, and an ordinary user can filter neither the machine's packets nor a TCP
//! socket. The pod therefore gets a network namespace of its own, much as it gets that of a node's container
//! in kind. The API has made each of its declared ports a host port, which the proxy opens on loopback.
//!
//! The node's copy of the Pod is changed as it arrives, so all later steps see an ordinary pod.

use std::{fs, io, time::Duration};

use k8s_openapi::api::core::v1::{EnvVar, Pod};
use skiff_objects::PodFacts as _;
use skiff_support::Backoff;
use skiff_tasks::offload::on_path;
use tracing::warn;

use crate::{context::Context, model::View, offline, saved::SavedPod, supervisors};

const REASON: &str = "HostNetworkLimited";

/// The longest grace period of a pod that leaves the machine's network.
const GRACE_LIMIT: Duration = Duration::from_secs(90);

/// Confines a `hostNetwork` pod if the cluster is closed. A pod that has a worker, whose copy is `known`,
/// stays in the network that it is in, and so does a confined sandbox.
pub(crate) fn apply(context: &Context, pod: &mut Pod, known: Option<&Pod>) {
    if !pod.uses_host_network() {
        return;
    }
    let is_confined = match known {
        Some(known) => !known.uses_host_network(),
        None => match has_own_network(context, pod) {
            Ok(found) => found == Some(true) || context.config.is_closed,
            // In a closed cluster, `leave_host` looks again until it knows.
            Err(error) => {
                warn!(%error, "failed to find the network of a sandbox");
                context.config.is_closed
            }
        },
    };
    if is_confined {
        confine(pod, &context.node.name);
    }
}

/// Stops the sandbox of a confined pod if it is still in the machine's network. As with the kubelet, the
/// worker then creates another, or fails the pod if its `restartPolicy` is `Never`.
pub(crate) async fn leave_host(context: &Context, pod: &Pod, view: &View) {
    if !is_confined(pod, &context.node.name) {
        return;
    }
    let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(30));
    // The worker must not adopt such a sandbox, because attaching it would change the machine's network.
    while let Err(error) = stop_if_on_host(context, pod, view).await {
        warn!(%error, "failed to stop a sandbox in the machine's network");
        tokio::time::sleep(backoff.next_delay()).await;
    }
}

async fn stop_if_on_host(context: &Context, pod: &Pod, view: &View) -> io::Result<()> {
    if has_own_network(context, pod)? != Some(false) {
        return Ok(());
    }
    let saved = SavedPod {
        pod: pod.clone(),
        view: view.clone(),
    };
    offline::terminate(&context.config.dirs, &saved, GRACE_LIMIT).await;
    let dir = context.config.dirs.pod(pod).run;
    on_path(&dir.clone(), move || supervisors::stop(&dir)).await
}

/// Returns whether the pod's sandbox has another network namespace than the agent; `None` without a sandbox.
fn has_own_network(context: &Context, pod: &Pod) -> io::Result<Option<bool>> {
    let Some(pid) = supervisors::pid(&context.config.dirs.pod(pod).run)? else {
        return Ok(None);
    };
    let own = fs::read_link("/proc/thread-self/ns/net")?;
    Ok(Some(fs::read_link(format!("/proc/{pid}/ns/net"))? != own))
}

#[expect(clippy::disallowed_fields, reason = "it writes the field")]
fn confine(pod: &mut Pod, node_name: &str) {
    let Some(spec) = &mut pod.spec else { return };
    spec.host_network = Some(false);
    spec.hostname_override = Some(node_name.to_owned());
    // With `hostNetwork`, this policy means the node's resolver.
    if spec
        .dns_policy
        .as_deref()
        .is_none_or(|policy| policy == "ClusterFirst")
    {
        spec.dns_policy = Some("Default".into());
    }
    let containers = spec.init_containers.iter_mut().flatten();
    let containers = containers.chain(&mut spec.containers);
    containers
        .flat_map(|container| container.env.iter_mut().flatten())
        .for_each(name_own_address);
}

/// Makes a variable with the host's address name the pod's, because a `hostNetwork` pod may listen there.
fn name_own_address(variable: &mut EnvVar) {
    let source = variable.value_from.as_mut();
    if let Some(field) = source.and_then(|source| source.field_ref.as_mut())
        && field.field_path.starts_with("status.hostIP")
    {
        field.field_path = field.field_path.replace("hostIP", "podIP");
    }
}

/// Whether [`apply`] has confined this pod. A pod that only looks so gains nothing but probes of its own
/// loopback.
#[expect(clippy::disallowed_fields, reason = "an explicit `false` is part of the mark")]
pub(crate) fn is_confined(pod: &Pod, node_name: &str) -> bool {
    pod.spec.as_ref().is_some_and(|spec| {
        spec.host_network == Some(false) && spec.hostname_override.as_deref() == Some(node_name)
    })
}

/// Tells a confined pod how it differs.
pub(crate) fn report(context: &Context, pod: &Pod) {
    if is_confined(pod, &context.node.name) {
        let text = "The cluster is closed to the network, so this hostNetwork pod has a network namespace of its own, and only its \
                    declared ports answer on the machine's loopback. A cluster that is started with --lan gives it the machine's network.";
        context.node.events.warn_pod(pod, REASON, text.into());
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn confined(spec: &serde_json::Value) -> Pod {
        let mut pod: Pod = serde_json::from_value(json!({"spec": spec})).unwrap();
        assert!(!is_confined(&pod, "laptop"));
        confine(&mut pod, "laptop");
        assert!(is_confined(&pod, "laptop") && !pod.uses_host_network());
        pod
    }

    #[test]
    fn a_confined_pod_keeps_the_name_and_the_resolver_that_it_would_have_on_the_host() {
        for (asked, given) in [
            ("ClusterFirst", "Default"),
            ("ClusterFirstWithHostNet", "ClusterFirstWithHostNet"),
            ("None", "None"),
        ] {
            let pod = confined(&json!({"hostNetwork": true, "dnsPolicy": asked, "containers": []}));
            assert_eq!(crate::etc::hostname(&pod, "laptop", "cluster.local"), "laptop");
            assert_eq!(pod.spec.unwrap().dns_policy.unwrap(), given);
        }
    }

    #[test]
    fn a_confined_pod_can_listen_at_the_address_that_it_takes_for_the_hosts() {
        let from = |path: &str| json!({"name": "A", "valueFrom": {"fieldRef": {"fieldPath": path}}});
        let env = ["status.hostIP", "status.hostIPs", "spec.nodeName"].map(from);
        let pod = confined(&json!({"hostNetwork": true, "containers": [{"name": "a", "env": env}]}));
        assert_eq!(
            json!(pod.spec.unwrap().containers[0].env),
            json!(["status.podIP", "status.podIPs", "spec.nodeName"].map(from))
        );
    }
}
