//! Warnings about objects that need root, in a cluster whose nodes are all rootless, and about
//! `hostUsers: false`, with which a pod does not start on a rootless node.
//!
//! A user namespace can mount tmpfs, binds and FUSE, but no network filesystem or disk, and its capabilities
//! do not count in the host's network namespace. Source: user_namespaces(7).

use std::sync::Arc;

use serde_json::Value;
use skiff_formats::json::{flag, get, has, list, text};
use skiff_objects::containers;
use skiff_protocol::{names::node_feature::ROOTLESS, privileges::root_only_use};
use skiff_resources::Resource;

use super::attributes::Attributes;
use crate::storage::Storage;

const NFS: &str = "mounting NFS";
const DISKS: &str = "mounting disks";
const BLOCK: &str = "a raw block volume";

/// CSI drivers that are known to need root: the end of the driver's name, the end of its image's repository,
/// and the reason. A pod's spec cannot tell, because drivers that work rootless ask for the same mounts and
/// privileges.
const DRIVERS: [(&str, &str, &str); 14] = [
    ("nfs.csi.k8s.io", "/nfsplugin", NFS),
    ("smb.csi.k8s.io", "/smbplugin", "mounting SMB"),
    ("iscsi.csi.k8s.io", "/iscsiplugin", DISKS),
    ("driver.longhorn.io", "/longhorn-manager", DISKS),
    (".csi.ceph.com", "/cephcsi", "mounting Ceph volumes"),
    (".csi.ceph.com", "rook/ceph", "mounting Ceph volumes"),
    ("csi.san.synology.com", "/synology-csi", DISKS),
    ("linstor.csi.linbit.com", "/piraeus-csi", DISKS),
    ("local.csi.openebs.io", "openebs/lvm-driver", DISKS),
    ("zfs.csi.openebs.io", "openebs/zfs-driver", DISKS),
    // The image of democratic-csi is not listed, because it also has a driver for directories.
    ("democratic-csi.nfs", "", NFS),
    ("democratic-csi.smb", "", "mounting SMB"),
    ("democratic-csi.iscsi", "", DISKS),
    ("topolvm.io", "/topolvm-with-sidecar", DISKS),
];

/// The most fields that are collected, which is more than a response shows.
const MAX_NEEDS: usize = 100;

/// Returns the warnings for a write. An update does not repeat the warnings of the stored object.
pub(super) fn warnings(attributes: &Attributes<'_>, object: &Value) -> Vec<String> {
    let resource = attributes.resource;
    // Controllers read no warnings, and each pod of a DaemonSet would cost a list of all nodes.
    if resource.custom.is_some() || !list(object, "metadata.ownerReferences").is_empty() {
        return Vec::new();
    }
    let mut found = root_warnings(attributes, object);
    let Some(path) = resource.pod_spec() else {
        return found;
    };
    let old = attributes.old.and_then(|old| get(old, path));
    if let Some(spec) = get(object, path)
        && asks_for_own_users(spec)
        && !old.is_some_and(asks_for_own_users)
        && may_run_rootless(attributes.storage, spec)
    {
        found.push(format!(
            "{path}.hostUsers: the pod will not start on a rootless node, which cannot give it a user namespace of its own; \
             remove the field, or select a node that runs as root"
        ));
    }
    found
}

/// Returns whether a pod's spec has `hostUsers: false`.
pub(super) fn asks_for_own_users(spec: &Value) -> bool {
    spec["hostUsers"] == false
}

/// Returns whether a rootless node could run a pod with this spec. The answer is yes if a Node that
/// could run it cannot be read.
pub(super) fn may_run_rootless(storage: &Storage, spec: &Value) -> bool {
    match storage.try_peek("", "nodes", "", text(spec, "nodeName")) {
        Ok(Some(named)) => is_rootless(&named),
        Ok(None) => all_nodes(storage).is_none_or(|nodes| nodes.iter().any(|node| is_rootless(node))),
        Err(_) => true,
    }
}

/// Returns all Nodes, or `None` if one of them cannot be read.
fn all_nodes(storage: &Storage) -> Option<Vec<Arc<Value>>> {
    storage.all_or_error(storage.built_in("", "nodes").ok()?, "").ok()
}

fn is_rootless(node: &Value) -> bool {
    node["metadata"]["annotations"][ROOTLESS] == "true"
}

fn root_warnings(attributes: &Attributes<'_>, object: &Value) -> Vec<String> {
    let resource = attributes.resource;
    let mut needs = RootRequirements::new(resource, object).0;
    if let Some(old) = attributes.old {
        let known = RootRequirements::new(resource, old).0;
        needs.retain(|need| !known.contains(need));
    }
    if needs.is_empty() || !are_all_rootless(attributes.storage) {
        return Vec::new();
    }
    let describe =
        |(field, what)| format!("{field}: {what} needs root, but skiff runs rootless on every node");
    needs.into_iter().map(describe).collect()
}

fn are_all_rootless(storage: &Storage) -> bool {
    all_nodes(storage).is_some_and(|nodes| !nodes.is_empty() && nodes.iter().all(|node| is_rootless(node)))
}

/// The fields of an object that need root, each with its reason.
#[derive(Default)]
struct RootRequirements(Vec<(String, &'static str)>);

impl RootRequirements {
    fn new(resource: &Resource, object: &Value) -> Self {
        let mut needs = Self::default();
        match (&*resource.plural, resource.pod_spec()) {
            ("csidrivers", _) => needs.driver("", object, "metadata.name"),
            ("storageclasses", _) => needs.driver("", object, "provisioner"),
            ("persistentvolumes" | "persistentvolumeclaims", _) => needs.volume("spec.", &object["spec"]),
            (_, Some(path)) => needs.pod(object, path),
            _ => {}
        }
        needs
    }

    fn add(&mut self, prefix: &str, field: &str, reason: Option<&'static str>) {
        if let Some(reason) = reason
            && self.0.len() < MAX_NEEDS
        {
            self.0.push((format!("{prefix}{field}"), reason));
        }
    }

    fn driver(&mut self, prefix: &str, owner: &Value, field: &str) {
        let known = DRIVERS
            .iter()
            .find(|(name, ..)| text(owner, field).ends_with(name));
        self.add(prefix, field, known.map(|(.., reason)| *reason));
    }

    fn volume(&mut self, prefix: &str, volume: &Value) {
        self.add(prefix, "nfs", has(volume, "nfs").then_some(NFS));
        self.add(
            prefix,
            "volumeMode",
            (volume["volumeMode"] == "Block").then_some(BLOCK),
        );
        let is_huge = text(volume, "emptyDir.medium").starts_with("HugePages");
        self.add(
            prefix,
            "emptyDir.medium",
            is_huge.then_some("mounting huge pages"),
        );
        self.driver(prefix, volume, "csi.driver");
    }

    fn pod(&mut self, object: &Value, path: &str) {
        let Some(spec) = get(object, path) else { return };
        for (i, volume) in list(spec, "volumes").iter().enumerate() {
            self.volume(&format!("{path}.volumes[{i}]."), volume);
        }
        for field in containers::LISTS {
            for (i, container) in list(spec, field).iter().enumerate() {
                self.container(
                    &format!("{path}.{field}[{i}]."),
                    container,
                    flag(spec, "hostNetwork"),
                );
            }
        }
    }

    fn container(&mut self, prefix: &str, container: &Value, host_network: bool) {
        const ADDED: &str = "securityContext.capabilities.add";
        let is_image = |end| {
            text(container, "image")
                .split([':', '@'])
                .any(|part| part.ends_with(end))
        };
        let known = DRIVERS
            .iter()
            .find(|(_, image, _)| !image.is_empty() && is_image(*image));
        self.add(prefix, "image", known.map(|(.., reason)| *reason));
        self.add(
            prefix,
            "volumeDevices",
            list(container, "volumeDevices").first().map(|_| BLOCK),
        );
        for capability in list(container, ADDED) {
            let reason = root_only_use(text(capability, ""), host_network);
            self.add(prefix, ADDED, reason);
        }
    }
}
