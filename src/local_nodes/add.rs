//! Gives `skiff node add` its node. A mark in the run directory names that node until its first start has
//! succeeded, so that a retry continues with it instead of adding another.

use std::fs;

use anyhow::{Context as _, Result};
use skiff_support::AtomicFile;

use crate::{
    paths::{Paths, names, read_if_present},
    topology::{Layout, Node, NodeId},
};

/// Returns the node of an interrupted addition with this role, or else records a new one.
pub fn begin(cluster: &Paths, layout: &mut Layout, is_server: bool) -> Result<NodeId> {
    if let Some(id) = unfinished(cluster)?
        && let Some(member) = layout.members.get(&id)
        && member.is_server == is_server
        && !member.is_leaving
    {
        eprintln!("skiff: finishing the addition of {id}; run the command again to add another node");
        return Ok(id);
    }
    let id = layout.add(cluster, is_server)?;
    let mark = cluster.run.join(names::ADDED_NODE);
    let written = AtomicFile::new(&mark).unsynced().write(id.0.to_string());
    written.with_context(|| format!("write {mark:?}"))?;
    layout.save(cluster)?;
    Ok(id)
}

/// Removes the mark if its node is among those that have started.
pub(super) fn finish(cluster: &Paths, started: &[Node]) -> Result<()> {
    if unfinished(cluster)?.is_some_and(|id| started.iter().any(|node| node.id == id)) {
        let mark = cluster.run.join(names::ADDED_NODE);
        fs::remove_file(&mark).with_context(|| format!("remove {mark:?}"))?;
    }
    Ok(())
}

fn unfinished(cluster: &Paths) -> Result<Option<NodeId>> {
    let text = read_if_present(&cluster.run.join(names::ADDED_NODE))?;
    // A power loss may leave the mark empty, and the next `skiff up` starts all nodes anyway.
    Ok(text.and_then(|text| text.parse().ok()).map(NodeId))
}
