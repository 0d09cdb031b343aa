//! Lets a server that `skiff server reset` has emptied take its place in the control plane again. It joins as
//! a new member, because Raft relies on a member to remember its log and its votes.

use anyhow::{Result, ensure};
use skiff_control::members::identity::Identity;
use skiff_support::remedy;

use super::{remove::find_member, start::is_member};
use crate::{
    members,
    paths::{Paths, exists},
    server_state,
    topology::{Layout, Node},
};

/// Refuses to start `nodes` if a reset or a restore is unfinished, or if the servers that were reset cannot
/// join again.
pub fn check(cluster: &Paths, layout: &Layout, nodes: &[Node]) -> Result<()> {
    server_state::check_finished(cluster)?;
    for node in nodes {
        server_state::check_reset_finished(&node.paths, &node.program())?;
    }
    let (kept, others): (Vec<_>, Vec<_>) = layout.server_nodes(cluster).into_iter().partition(is_member);
    ensure!(
        !kept.is_empty(),
        "no server of this cluster has its state since the reset: run {}. Or start over with {}",
        remedy!("restore BACKUP"),
        crate::output::purge_advice()
    );
    let mut reset = Vec::new();
    for node in others {
        if awaits_removal(&node)? {
            reset.push(layout.name(node.id));
        }
    }
    if reset.is_empty() {
        return Ok(());
    }
    let known = Identity::load(&kept[0].paths.data)?.map_or(Vec::new(), |known| known.members);
    let lost = known.iter().filter(|member| reset.contains(&member.name)).count();
    ensure!(
        lost < kept.len(),
        "too many servers were reset for the others to have a quorum: run {}, and then {}",
        remedy!("down"),
        remedy!("server --recover")
    );
    Ok(())
}

/// Removes the member that `node` was before its reset, through the running `server`.
pub fn remove_former_member(server: &Node, node: &Node, name: &str) -> Result<()> {
    if awaits_removal(node)?
        && let Some(id) = find_member(&server.paths, name)?
    {
        members::remove(&server.paths, id)?;
    }
    Ok(())
}

/// Whether a server was reset, and has not begun to join since. Once it has, the member with its name is the
/// new one.
fn awaits_removal(node: &Node) -> Result<bool> {
    Ok(server_state::is_waiting(&node.paths) && !exists(&node.paths.data.join("pki.joining"))?)
}
