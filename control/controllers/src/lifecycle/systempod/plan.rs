//! Builds a mirror pod, and the status of a system pod.

use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use k8s_openapi::{
    api::core::v1::{
        Container, ContainerState, ContainerStateRunning, ContainerStatus, HostIP, Node, Pod, PodIP,
    },
    apimachinery::pkg::apis::meta::v1::Time,
};
use serde_json::{Value, json};
use skiff_objects::{Conditions as _, NodeFacts as _, PodFacts as _};
use skiff_protocol::names::system_pod::Part;

use crate::machinery::{Object, pods};

pub(super) fn mirror_name(part: Part, node: &str) -> String {
    format!("{}-{node}", part.name())
}

/// Returns the pod of a server's part, with kubeadm's labels. `kubectl drain` skips it for its annotation.
pub(super) fn mirror(part: Part, node: &Node) -> Value {
    json!({
        "metadata": {
            "name": mirror_name(part, node.name()),
            "namespace": part.namespace(),
            "labels": {"component": part.name(), "tier": "control-plane"},
            "annotations": {"kubernetes.io/config.mirror": part.name()},
            "ownerReferences": [
                {"apiVersion": "v1", "kind": "Node", "name": node.name(), "uid": node.uid(), "controller": true},
            ],
        },
        "spec": {
            "nodeName": node.name(),
            "containers": [{"name": part.name(), "image": part.image()}],
            "hostNetwork": true,
            "automountServiceAccountToken": false,
            "priorityClassName": "system-node-critical",
            "terminationGracePeriodSeconds": 0,
            "tolerations": [{"operator": "Exists", "effect": "NoExecute"}],
        },
    })
}

/// Returns the pod with its next status. A Node is ready only while its agent's network, proxy and DNS are
/// up, so its condition is that of these parts.
#[expect(clippy::disallowed_fields, reason = "it writes the phase")]
pub(super) fn with_status(
    pod: &Pod,
    node: &Node,
    real_range: Option<Ipv4Net>,
    is_server_down: bool,
    now: &Time,
) -> Pod {
    let mut new = pod.clone();
    if pod.has_ended() {
        return new;
    }
    let obstacle = if is_server_down {
        Some("ServerNotRunning")
    } else if !node.is_ready() {
        Some("NodeNotReady")
    } else {
        None
    };
    let status = new.status.get_or_insert_default();
    let started_at = status.start_time.get_or_insert_with(|| now.clone()).clone();
    let running = |container: &Container| ContainerStatus {
        name: container.name.clone(),
        image: container.image.clone().unwrap_or_default(),
        ready: obstacle.is_none(),
        started: Some(true),
        state: Some(ContainerState {
            running: Some(ContainerStateRunning {
                started_at: Some(started_at.clone()),
            }),
            ..ContainerState::default()
        }),
        last_state: Some(ContainerState::default()),
        ..ContainerStatus::default()
    };
    status.phase = Some("Running".into());
    status.observed_generation = pod.metadata.generation;
    status.container_statuses = Some(pod.init_and_main_containers().map(running).collect());
    let internal = node.node_addresses("InternalIP");
    let ips = Vec::from_iter(internal.map(|address| real_address(address, real_range)));
    if let Some(first) = ips.first() {
        status.host_ip = Some(first.clone());
        status.pod_ip = Some(first.clone());
        status.host_ips = Some(ips.iter().cloned().map(|ip| HostIP { ip }).collect());
        status.pod_ips = Some(ips.into_iter().map(|ip| PodIP { ip }).collect());
    }
    for name in ["PodScheduled", "PodReadyToStartContainers", "Initialized"] {
        pods::set_condition(status, name, None, now);
    }
    for name in ["ContainersReady", "Ready"] {
        pods::set_condition(status, name, obstacle, now);
    }
    new
}

/// Returns the address that a node's `hostNetwork` pods have. The published one is on loopback, so no
/// EndpointSlice could name it.
fn real_address(published: &str, real_range: Option<Ipv4Net>) -> String {
    match (published.parse::<Ipv4Addr>(), real_range) {
        (Ok(address), Some(range)) => (range.network() | (address & range.hostmask())).to_string(),
        _ => published.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_is_ready_only_while_its_node_and_its_server_are() {
        let node = |ready: &str| -> Node {
            let status = json!({"conditions": [{"type": "Ready", "status": ready}],
                "addresses": [{"type": "InternalIP", "address": "127.243.7.102"}]});
            serde_json::from_value(json!({"metadata": {"name": "n"}, "status": status})).unwrap()
        };
        let mut pod: Pod = serde_json::from_value(mirror(Part::Etcd, &node("True"))).unwrap();
        assert_eq!(super::super::part_of(&pod), Some(Part::Etcd));
        let range = "10.243.0.0/24".parse().ok();
        for (ready, is_server_down, is_ready) in [
            ("False", false, false),
            ("True", false, true),
            ("True", true, false),
            ("True", false, true),
            ("Unknown", false, false),
        ] {
            let step = |pod: &Pod, now| with_status(pod, &node(ready), range, is_server_down, &Time(now));
            pod = step(&pod, jiff::Timestamp::UNIX_EPOCH);
            assert_eq!(pod.is_ready(), is_ready);
            assert_eq!(step(&pod, jiff::Timestamp::MAX), pod);
        }
        assert_eq!(pod.status.unwrap().pod_ip.unwrap(), "10.243.0.102");
    }
}
