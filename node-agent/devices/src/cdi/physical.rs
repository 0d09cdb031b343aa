//! Finds the physical devices among CDI entries, which also have aliases, groups such as `all`, and
//! partitioned GPUs.

use std::collections::{BTreeMap, BTreeSet};

use rustix::fs::{Access, access};

use super::{Entry, is_resource_name};
use crate::{access_remedy, allocations::Nodes};

/// A device that can be allocated independently of the others.
#[derive(Clone, Debug)]
pub(crate) struct PhysicalDevice {
    pub kind: String,
    /// The device's name, followed by its aliases.
    pub names: Vec<String>,
    /// The device's nodes, or its qualified name if it has no node.
    pub nodes: Nodes,
    /// The nodes that no other device has. `/dev/kfd` and the GPU of a partition are shared, and so are not
    /// listed.
    own: Nodes,
    /// The reason for which containers cannot use the device, if there is one.
    pub defect: Option<String>,
}

impl PhysicalDevice {
    pub fn qualified_name(&self) -> String {
        format!("{}={}", self.kind, self.names[0])
    }

    /// Returns whether a container with these nodes can use the device.
    pub fn is_among(&self, nodes: &Nodes) -> bool {
        !self.own.is_disjoint(nodes)
    }

    /// Returns whether a plugin's ID names the device. NVIDIA's plugin appends `::N` for time slices.
    pub fn has_id(&self, id: &str) -> bool {
        self.names.iter().any(|name| id.split("::").next() == Some(name))
    }

    fn is_mig(&self) -> bool {
        self.nodes
            .iter()
            .any(|node| node.parent().is_some_and(|dir| dir.ends_with("nvidia-caps")))
    }

    /// Returns whether this entry consists of other devices.
    fn is_group(&self, all: &[Self]) -> bool {
        let others = || all.iter().filter(|other| other.nodes != self.nodes);
        let overlaps = |other: &Self| !other.nodes.is_disjoint(&self.nodes);
        let parts = others().filter(|other| other.nodes.is_subset(&self.nodes));
        (self.names == ["all"]
            && others().any(|other| other.kind == self.kind || other.nodes.is_subset(&self.nodes)))
            || (!self.is_mig()
                && others().any(|other| other.is_mig() && other.names != ["all"] && overlaps(other)))
            || parts.flat_map(|part| &part.nodes).collect::<BTreeSet<_>>().len() == self.nodes.len()
    }

    fn own_nodes(&self, all: &[Self]) -> Nodes {
        let is_own = |node: &&_| {
            all.iter()
                .filter(|one| one.nodes.contains::<std::path::PathBuf>(node))
                .count()
                == 1
        };
        self.nodes.iter().filter(is_own).cloned().collect()
    }

    /// Returns why containers cannot use the device, if they cannot.
    fn find_defect(&self, entry: &Entry, rootless: bool) -> Option<String> {
        if let Some(field) = entry.edits.unsupported().or(entry.common.unsupported()) {
            return Some(format!("skiff does not support {field}"));
        }
        let mut nodes = entry.edits.device_nodes.iter().chain(&entry.common.device_nodes);
        if let Some(node) = nodes.find(|node| (rootless || !node.is_complete()) && !node.on_host().exists()) {
            return Some(format!("{:?} does not exist", node.on_host()));
        }
        for edits in [&entry.edits, &entry.common] {
            let hooks = edits
                .hooks
                .iter()
                .filter(|hook| hook.hook_name != "startContainer");
            let mut files = edits
                .mounts
                .iter()
                .map(|mount| &mount.host_path)
                .chain(hooks.map(|hook| &hook.path));
            if let Some(file) = files.find(|file| file.is_absolute() && !file.exists()) {
                return Some(format!("{file:?} does not exist; generate the CDI file again"));
            }
        }
        // One node that can be opened is enough, because computing on a GPU does not need its display node.
        let is_closed = rootless
            && !entry.edits.device_nodes.is_empty()
            && self.own.iter().all(|node| access(node, Access::READ_OK).is_err());
        if !is_closed {
            return None;
        }
        let node = self.own.last()?;
        Some(match node.metadata() {
            Ok(device) => format!(
                "the node's user may not open {node:?}; {}",
                access_remedy(node, &device)
            ),
            Err(error) => format!("cannot inspect {node:?}: {error}"),
        })
    }
}

/// Returns whether a kind is generated for a plugin's or an operator's own use.
fn is_internal(kind: &str) -> bool {
    kind.starts_with("k8s.") || kind.starts_with("management.") || kind.contains(".k8s.io/")
}

/// Returns the physical devices among `entries`, and adds the reasons for unusable ones to `problems`.
/// Blocks.
pub(super) fn find(
    entries: &BTreeMap<String, Entry>,
    rootless: bool,
    problems: &mut BTreeSet<String>,
) -> Vec<PhysicalDevice> {
    let mut named: Vec<_> = entries
        .iter()
        .filter_map(|(name, entry)| Some((name.split_once('=')?, entry)))
        .collect();
    named.retain(|((kind, _), _)| !is_internal(kind));
    named.sort_by_key(|((kind, name), _)| (kind.len(), *kind, *name == "all", name.len()));
    let mut all: Vec<PhysicalDevice> = Vec::new();
    for ((kind, name), entry) in named {
        if !is_resource_name(kind) {
            problems.insert(format!(
                "The CDI kind {kind} is not offered: it is not a valid resource name"
            ));
            continue;
        }
        let mut nodes = entry.edits.nodes();
        if nodes.is_empty() {
            nodes.insert(format!("{kind}={name}").into());
        }
        match all.iter_mut().find(|known| known.nodes == nodes) {
            Some(known) if known.kind == kind => known.names.push(name.to_owned()),
            Some(known) => {
                problems.insert(format!(
                    "Devices of the CDI kind {kind} are already offered as {}",
                    known.kind
                ));
            }
            None => all.push(PhysicalDevice {
                kind: kind.to_owned(),
                names: vec![name.to_owned()],
                nodes,
                own: Nodes::new(),
                defect: None,
            }),
        }
    }
    let mut found: Vec<_> = all
        .iter()
        .filter(|device| !device.is_group(&all))
        .cloned()
        .collect();
    // An entry without a node of its own is a subset of other devices, such as the render node of a card.
    while let Some(at) = found
        .iter()
        .position(|device| device.own_nodes(&found).is_empty())
    {
        found.remove(at);
    }
    let finish = |device: &PhysicalDevice| {
        let mut device = PhysicalDevice {
            own: device.own_nodes(&found),
            ..device.clone()
        };
        let name = device.qualified_name();
        if let Some(defect) = device.find_defect(&entries[&name], rootless) {
            problems.insert(format!("The device {name} is not allocatable: {defect}"));
            device.defect = Some(defect);
        }
        device
    };
    found.iter().map(finish).collect()
}
