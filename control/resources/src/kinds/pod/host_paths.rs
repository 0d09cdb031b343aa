//! Warnings about hostPaths that belong to programs which a skiff node does not have.

use std::path::Path as FilePath;

use serde_json::Value;

use crate::{validate::Path, value::text};

const CNI: [&str; 4] = [
    "/etc/cni",
    "/opt/cni",
    "/var/lib/cni",
    "/var/lib/rancher/k3s/agent/etc/cni",
];

/// The sockets, settings and image stores of container runtimes. `/var/lib/docker` and its `containers` are
/// not listed: log collectors mount them just in case, and work without them.
const RUNTIMES: [(&str, &str); 13] = [
    ("/etc/containerd", "containerd"),
    ("/run/containerd", "containerd"),
    ("/run/k3s/containerd", "containerd"),
    ("/var/lib/containerd", "containerd"),
    ("/run/nri", "NRI plugins"),
    ("/etc/crio", "CRI-O"),
    ("/run/crio", "CRI-O"),
    ("/var/lib/containers/storage", "CRI-O"),
    ("/run/cri-dockerd.sock", "Docker"),
    ("/run/docker.sock", "Docker"),
    ("/run/dockershim.sock", "Docker"),
    ("/var/lib/docker/image", "Docker"),
    ("/var/lib/docker/overlay2", "Docker"),
];

/// Checks the `hostPath` of a pod's volume or of a PersistentVolume's spec.
pub(crate) fn warn(found: &mut Vec<String>, path: &Path<'_>, source: &Value) {
    let reason = reason(text(source, "hostPath.path"));
    found.extend(reason.map(|reason| format!("{path}.hostPath.path: {reason}")));
}

fn reason(path: &str) -> Option<String> {
    let in_run = path.strip_prefix("/var").filter(|rest| rest.starts_with("/run/"));
    let path = FilePath::new(in_run.unwrap_or(path));
    if CNI.iter().any(|dir| path.starts_with(dir)) {
        return Some("skiff has its own pod network, and never calls CNI plugins".into());
    }
    if path.starts_with("/var/lib/kubelet/pod-resources") {
        return Some("skiff does not serve the kubelet's PodResources API".into());
    }
    let (_, runtime) = RUNTIMES.iter().find(|(dir, _)| path.starts_with(dir))?;
    Some(format!(
        "skiff does not use {runtime}, so this path gives no access to the node's containers or images"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_match_by_whole_components() {
        for (path, named) in [
            ("/etc/cni/net.d/", "CNI"),
            ("/run//containerd/containerd.sock", "containerd"),
            ("/var/run/crio/crio.sock", "CRI-O"),
            ("/var/lib/kubelet/pod-resources", "PodResources"),
            ("/var/run/docker.sock", "Docker"),
        ] {
            assert!(reason(path).is_some_and(|text| text.contains(named)), "{path}");
        }
        for path in [
            "",
            "/",
            "/var/run",
            "/opt/cnissue",
            "/var/opt/cni",
            "/var/lib/docker/containers",
        ] {
            assert_eq!(reason(path), None, "{path}");
        }
    }
}
