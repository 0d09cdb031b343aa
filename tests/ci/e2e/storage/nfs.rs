//! NFS without a server, and the warnings about all else that needs root. `tests/release-checks/vm/nfs` has
//! the real mounts.

use anyhow::{Result, ensure};
use serde_json::json;
use skiff_tests::{Cluster, User, eventually, shell_pod};

use crate::{has, same};

skiff_tests::cases! {
    shared:
        a_pod_is_told_why_its_export_is_not_mounted,
        only_a_rootless_cluster_warns_about_what_needs_root;
}

fn a_pod_is_told_why_its_export_is_not_mounted(cluster: &Cluster) -> Result<()> {
    let ns = cluster.namespace()?;
    let mut pod = shell_pod("p", &cluster.image("v1")?, "true");
    pod["spec"]["volumes"] = json!([{"name": "v", "nfs": {"server": "--version", "path": "/"}}]);
    pod["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "v", "mountPath": "/v"}]);
    ns.apply(&[pod])?;
    let reason = match cluster.user() {
        User::Root => "neither a host name nor an IP address",
        User::Ordinary => "a rootless node cannot mount NFS",
    };
    eventually("an event", || {
        has(&ns.kubectl("get events").succeeds()?, &[reason])
    })?;
    ns.kubectl("delete pod p").succeeds().map(drop)
}

fn only_a_rootless_cluster_warns_about_what_needs_root(cluster: &Cluster) -> Result<()> {
    let nfs = json!({"server": "localhost", "path": "/"});
    let container = json!({"name": "c", "image": "localhost:1/nfsplugin:v4", "securityContext": {"capabilities": {"add": ["NET_RAW"]}}});
    let pod = json!({"hostNetwork": true, "restartPolicy": "Never", "containers": [container], "volumes": [{"name": "v", "nfs": nfs}]});
    let mut harmless = json!({"containers": [container], "volumes": [{"name": "v", "csi": {"driver": "hostpath.csi.k8s.io"}}]});
    harmless["containers"][0]["image"] = json!("localhost:1/hostpathplugin");
    let volume = json!({"nfs": nfs, "volumeMode": "Block", "accessModes": ["ReadWriteMany"], "capacity": {"storage": "1"}});
    let metadata = json!({"name": "dry"});
    let list = json!({"apiVersion": "v1", "kind": "List", "items": [
        {"apiVersion": "batch/v1", "kind": "Job", "metadata": metadata, "spec": {"template": {"spec": pod}}},
        {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": harmless},
        {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": metadata, "spec": volume},
        {"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": metadata, "provisioner": "rook.rbd.csi.ceph.com"},
    ]});
    let output = cluster
        .namespace()?
        .kubectl_with_input("create --dry-run=server -f -", list.to_string());
    ensure!(output.code == 0, "{output:?}");
    let expected: &[&str] = match cluster.user() {
        User::Root => &[],
        User::Ordinary => &[
            "spec.template.spec.volumes[0].nfs: mounting NFS needs root",
            "containers[0].image: mounting NFS",
            "capabilities.add: a raw socket",
            "spec.nfs: mounting NFS",
            "spec.volumeMode: a raw block volume",
            "provisioner: mounting Ceph",
        ],
    };
    has(&output.stderr, expected)?;
    same(output.stderr.matches("skiff").count(), expected.len())
}
