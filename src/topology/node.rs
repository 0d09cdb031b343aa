//! A node's name and directories.

use std::{fmt, path::Path, str::FromStr};

use anyhow::Result;
use serde::{Deserialize, Serialize};
use skiff_node_agent::lan::Attachment;

use super::Layout;
use crate::{
    paths::{IN_DATA, Paths, check_own, entries, exists, is_marked, list, names},
    process::{self, Process},
};

/// The directory, within the cluster's data directory, that holds the data directories of all nodes but the
/// first.
pub const DIR: &str = "nodes";

/// The number of a node, from 1 to 99. It prints as the name that commands take. Its Node has that name too,
/// unless a profile gives another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct NodeId(pub u8);

impl NodeId {
    pub const FIRST: Self = Self(1);
    pub const LAST: Self = Self(99);

    /// Returns the node whose data directory has this name.
    fn from_dir(dir: &Path) -> Option<Self> {
        let name = dir.file_name()?.to_str()?;
        name.parse()
            .ok()
            .filter(|id: &Self| id.to_string() == name && *id != Self::FIRST)
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "node-{}", self.0)
    }
}

impl FromStr for NodeId {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let id = text.strip_prefix("node-").unwrap_or(text).parse().map(Self).ok();
        id.filter(|id| (Self::FIRST..=Self::LAST).contains(id))
            .ok_or("expected a node such as node-2, or its number")
    }
}

pub struct Node {
    pub id: NodeId,
    pub paths: Paths,
}

impl Node {
    pub fn new(cluster: &Paths, id: NodeId) -> Self {
        let paths = match id {
            NodeId::FIRST => cluster.clone(),
            // The run directory's name is short, because it holds Unix sockets.
            _ => Paths::new(
                cluster.data.join(DIR).join(id.to_string()),
                cluster.run.join(format!("n{}", id.0)),
            ),
        };
        Self { id, paths }
    }

    /// Finds all nodes but the first by their directories. This also works if the layout is corrupt or a
    /// purge has kept their volumes.
    pub fn others(cluster: &Paths) -> Vec<Self> {
        // A node's directory has no mark yet, or none any more, if its start or its purge was interrupted.
        let is_node =
            |dir: &Path| is_marked(dir) || (Layout::exists(&cluster.data) && check_own(dir, IN_DATA).is_ok());
        let dirs = entries(&cluster.data.join(DIR))
            .map(|entry| entry.path())
            .filter(|dir| !dir.is_symlink() && dir.is_dir() && is_node(dir));
        let mut ids: Vec<_> = dirs.filter_map(|dir| NodeId::from_dir(&dir)).collect();
        ids.sort();
        ids.into_iter().map(|id| Self::new(cluster, id)).collect()
    }

    /// Fails if [`Self::others`] would miss a node, or one of its processes, because a file cannot be read.
    pub fn check_readable(cluster: &Paths) -> Result<()> {
        for entry in list(&cluster.data.join(DIR))? {
            if let Some(id) = NodeId::from_dir(&entry.path()) {
                let node = Self::new(cluster, id);
                list(&node.paths.data)?;
                process::check_readable(&node.paths.run)?;
            }
        }
        Ok(())
    }

    /// Returns the first node and [`Self::others`].
    pub fn all(cluster: &Paths) -> Vec<Self> {
        [Self::new(cluster, NodeId::FIRST)]
            .into_iter()
            .chain(Self::others(cluster))
            .collect()
    }

    /// Returns the start of a command for the node's directories, in a process that acts on the cluster.
    pub fn program(&self) -> String {
        match self.id {
            NodeId::FIRST => skiff_support::remedy::program().to_owned(),
            _ => self.paths.program(),
        }
    }

    pub fn process(&self, role: &str) -> Option<Process> {
        Process::load(&process::file(&self.paths.run, role))
    }

    /// Whether nothing but volumes is left of the node. False if that cannot be told.
    pub fn is_purged(&self) -> bool {
        [self.paths.node_kubeconfig(), self.paths.ca_key()]
            .iter()
            .all(|path| matches!(exists(path), Ok(false)))
    }

    pub fn is_running(&self) -> bool {
        process::ROLES.iter().any(|role| self.process(role).is_some())
    }
}

/// Returns the data directory of the cluster, if `data` is that of one of its further nodes.
pub fn cluster_of(data: &Path) -> Option<&Path> {
    let cluster = data.parent().filter(|dir| dir.ends_with(DIR))?.parent()?;
    (NodeId::from_dir(data).is_some() && Layout::exists(cluster)).then_some(cluster)
}

/// Returns the local node with this data directory, and the data directory of its cluster.
pub(super) fn locate(data: &Path) -> Option<(NodeId, &Path)> {
    if Layout::exists(data) {
        Some((NodeId::FIRST, data))
    } else {
        NodeId::from_dir(data).zip(cluster_of(data))
    }
}

/// Returns the local node with these directories, and those of its cluster.
pub fn owner_of(node: &Paths) -> Result<Option<(NodeId, Paths)>> {
    match locate(&node.data) {
        None => Ok(None),
        Some((NodeId::FIRST, _)) => Ok(Some((NodeId::FIRST, node.clone()))),
        Some((id, data)) => {
            // Unless a flag gives it, the run directory of a stopped node is not below that of its cluster.
            let is_below = node.run.ends_with(format!("n{}", id.0));
            let run = if is_below { node.run.parent() } else { None };
            let cluster = Paths::resolve(Some(data.to_owned()), run.map(Path::to_owned))?;
            Ok(Some((id, cluster.with_name_of_dir())))
        }
    }
}

/// Returns how the node with these directories attaches to the switch, if it is one of several local nodes.
pub fn attachment(node: &Paths) -> Option<Attachment> {
    let (id, cluster) = locate(&node.data)?;
    let run = match id {
        NodeId::FIRST => &*node.run,
        _ => node.run.parent()?,
    };
    // No node starts without a readable layout, and the commands that stop one need no host name.
    let layout = Layout::read(cluster);
    let host_name = layout.as_ref().map_or(id.to_string(), |layout| layout.name(id));
    Some(Attachment {
        socket: run.join(names::SWITCH_SOCKET),
        number: id.0,
        host_name,
        aliases: layout.as_ref().ok().and_then(Layout::aliases),
        has_own_loopback: layout.is_ok_and(|layout| !layout.profiles.is_empty()),
    })
}
