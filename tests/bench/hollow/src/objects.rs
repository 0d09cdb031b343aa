//! Request bodies, with the fields and about the sizes of the agent's.

use std::net::Ipv4Addr;

use jiff::Timestamp;
use rand::distr::{Alphanumeric, SampleString as _};
use serde_json::{Value, json};

use crate::{node::Node, pod::Pod};

/// Type, status, reason and message.
const NODE_CONDITIONS: [[&str; 4]; 7] = [
    [
        "MemoryPressure",
        "False",
        "KubeletHasSufficientMemory",
        "kubelet has sufficient memory available",
    ],
    [
        "DiskPressure",
        "False",
        "KubeletHasNoDiskPressure",
        "kubelet has no disk pressure",
    ],
    [
        "PIDPressure",
        "False",
        "KubeletHasSufficientPID",
        "kubelet has sufficient PID available",
    ],
    [
        "CgroupLimits",
        "True",
        "LimitsEnforced",
        "limits of cpu, memory and pids are enforced",
    ],
    ["Ready", "True", "KubeletReady", "kubelet is posting ready status"],
    [
        "NodeEgress",
        "True",
        "Simulated",
        "connections of pods leave through sockets of the agent",
    ],
    [
        "NodeTunnel",
        "True",
        "Simulated",
        "WireGuard tunnel by a TUN device",
    ],
];
const IMAGES: usize = 5;

/// Returns the time in whole seconds.
pub fn now() -> String {
    format!("{:.0}", Timestamp::now())
}

/// Returns 64 random hexadecimal digits.
fn digest() -> String {
    format!("{:032x}{:032x}", rand::random::<u128>(), rand::random::<u128>())
}

/// Returns the Node to register.
pub fn node(node: &Node, since: &str) -> Value {
    json!({
        "apiVersion": "v1",
        "kind": "Node",
        "metadata": {
            "name": node.name,
            "labels": {
                "kubernetes.io/hostname": node.name,
                "kubernetes.io/os": "linux",
                "kubernetes.io/arch": "amd64",
                "beta.kubernetes.io/os": "linux",
                "beta.kubernetes.io/arch": "amd64",
            },
            "annotations": {
                "skiff.dev/key": digest(),
                "skiff.dev/volume-dir": "/var/lib/skiff/agent/volumes",
                "skiff.dev/volume-protocol": "1",
                "skiff/rootless": "true",
                "volumes.kubernetes.io/controller-managed-attach-detach": "true",
            },
        },
        "status": node_status(node, since),
    })
}

fn node_status(node: &Node, since: &str) -> Value {
    let heartbeat = now();
    let conditions = NODE_CONDITIONS.map(|[kind, status, reason, message]| {
        json!({
            "type": kind, "status": status, "reason": reason, "message": message,
            "lastHeartbeatTime": heartbeat, "lastTransitionTime": since,
        })
    });
    let images: [_; IMAGES] = std::array::from_fn(|number| {
        let name = format!("bench.test/image-{number}");
        json!({"names": [format!("{name}@sha256:{number:064x}"), format!("{name}:v1")], "sizeBytes": 50_000_000})
    });
    let resources =
        json!({"cpu": "32", "memory": "134217728Ki", "ephemeral-storage": "536870912Ki", "pods": "250"});
    let handlers = ["", "crun", "nvidia", "runc", "skiff"]
        .map(|name| json!({"name": name, "features": {"recursiveReadOnlyMounts": true}}));
    let machine = format!("{:032x}", node.address().to_bits());
    json!({
        "addresses": [{"type": "InternalIP", "address": node.address()}, {"type": "Hostname", "address": node.name}],
        "capacity": resources,
        "allocatable": resources,
        "conditions": conditions,
        "daemonEndpoints": {"kubeletEndpoint": {"Port": 0}},
        "declaredFeatures": ["InPlacePodLevelResourcesVerticalScaling"],
        "images": images,
        "runtimeHandlers": handlers,
        "nodeInfo": {
            "architecture": "amd64", "operatingSystem": "linux", "osImage": "hollow", "kernelVersion": "6.1.0",
            "bootID": machine, "machineID": machine, "systemUUID": machine,
            "containerRuntimeVersion": "skiff://hollow", "kubeletVersion": "v1.34.0+hollow", "kubeProxyVersion": "",
        },
    })
}

/// Returns a status report of a node that has been Ready since `since`.
pub fn node_status_patch(node: &Node, since: &str) -> Value {
    let mut status = node_status(node, since);
    if let Some(addresses) = status["addresses"].as_array_mut() {
        addresses.push(json!({"$patch": "replace"}));
    }
    json!({"status": status})
}

/// Returns the annotations that the agent adds once its network is up.
pub fn tunnel_patch(node: &Node) -> Value {
    let endpoint = format!("{}:51820", node.address());
    json!({"metadata": {"annotations": {
        "skiff.dev/tunnel-key": format!("{}A=", Alphanumeric.sample_string(&mut rand::rng(), 42)),
        "skiff.dev/tunnel-endpoint": endpoint,
        "skiff.dev/relay-endpoint": endpoint,
        "skiff.dev/authority": digest(),
        "skiff.dev/load-balancers": "",
        "skiff.dev/lowest-port": "1024",
    }}})
}

/// Returns the spec of a Lease that is renewed now.
pub fn lease_spec(node: &Node) -> Value {
    json!({"holderIdentity": node.name, "leaseDurationSeconds": 40, "renewTime": format!("{:.6}", Timestamp::now())})
}

/// Returns a Normal event.
pub fn event(node: &Node, about: &Value, reason: &str, message: &str) -> Value {
    let subject = about["name"].as_str().unwrap_or_default();
    let at = now();
    json!({
        "apiVersion": "v1",
        "kind": "Event",
        "metadata": {"name": format!("{subject}.{:x}{:04x}", Timestamp::now().as_nanosecond(), rand::random::<u16>())},
        "involvedObject": about,
        "type": "Normal", "reason": reason, "message": message,
        "firstTimestamp": at, "lastTimestamp": at, "count": 1,
        "source": {"component": "kubelet", "host": node.name},
        "reportingComponent": "kubelet", "reportingInstance": node.name,
    })
}

/// Returns the request for a ServiceAccount token that is bound to `pod`.
pub fn token_request(pod: &Pod) -> Value {
    let bound =
        json!({"apiVersion": "v1", "kind": "Pod", "name": pod.metadata.name, "uid": pod.metadata.uid});
    json!({
        "apiVersion": "authentication.k8s.io/v1",
        "kind": "TokenRequest",
        "spec": {"expirationSeconds": 3607, "boundObjectRef": bound},
    })
}

/// The points in its life at which the agent reports a pod's status.
#[derive(Clone, Copy, PartialEq)]
pub enum Stage {
    Running,
    /// Still running, but the deletion has raised its generation.
    Terminating,
    Exited,
}

/// Returns the status patch of a pod whose containers started at `since`.
pub fn pod_status_patch(node: &Node, pod: &Pod, address: Ipv4Addr, since: &str, stage: Stage) -> Value {
    let is_running = stage != Stage::Exited;
    let generation = if stage == Stage::Running { 1 } else { 2 };
    let (phase, ready, changed) = if is_running {
        ("Running", "True", since.to_owned())
    } else {
        ("Succeeded", "False", now())
    };
    let conditions = [
        ("PodReadyToStartContainers", ready, &*changed),
        ("Initialized", "True", since),
        ("Ready", ready, &changed),
        ("ContainersReady", ready, &changed),
        ("PodScheduled", "True", since),
    ]
    .map(|(kind, status, at)| json!({"type": kind, "status": status, "lastTransitionTime": at, "observedGeneration": generation}));
    let containers = pod.spec.containers.iter().map(|container| {
        let id = format!("skiff://{:0<64}", format!("{}{}", pod.metadata.uid, container.name));
        let state = if is_running {
            json!({"running": {"startedAt": since}})
        } else {
            json!({"terminated": {
                "exitCode": 0, "reason": "Completed", "startedAt": since, "finishedAt": changed, "containerID": id,
            }})
        };
        json!({
            "name": container.name, "image": container.image, "imageID": format!("{}@sha256:{:064x}", container.image, 0),
            "containerID": id, "ready": is_running, "started": is_running, "restartCount": 0, "state": state,
            "lastState": {}, "volumeMounts": container.volume_mounts,
        })
    });
    json!({
        "metadata": {"uid": pod.metadata.uid},
        "status": {
            "phase": phase, "conditions": conditions, "containerStatuses": containers.collect::<Vec<_>>(),
            "hostIP": node.address(), "hostIPs": [{"ip": node.address()}],
            "podIP": address, "podIPs": [{"ip": address}], "startTime": since, "observedGeneration": generation,
        },
    })
}
