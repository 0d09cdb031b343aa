//! Deletes nodes with their data: one by `skiff node remove`, or all by `skiff down --purge`.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};

use super::{
    objects::{self, with_client},
    stop,
};
use crate::{
    members,
    node::volumes,
    output::{self, say},
    paths::{Paths, is_marked},
    teardown::{self, Consent, Policies, PurgeArgs},
    topology::{DIR, Layout, Node, NodeId, State},
};

const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(60);

/// Removes a node. Repeating it finishes an interrupted removal.
pub fn run(cluster: &Paths, mut layout: Layout, mut state: State, id: NodeId, yes: bool) -> Result<()> {
    let nodes = layout.select(cluster, &[id])?;
    let node = &nodes[0];
    ensure!(
        id != NodeId::FIRST,
        "{id} holds the cluster's kubeconfig and images, so it can be stopped but not removed"
    );
    let consent = ask(node, yes)?;
    let name = layout.name(id);
    let mut set_leaving = |is_leaving| {
        layout.members.entry(id).or_default().is_leaving = is_leaving;
        layout.save(cluster)
    };
    let member = find_member(cluster, &name)?;
    set_leaving(true)?;
    // The member is removed before it stops, because one of two servers is needed for the vote on its own
    // removal.
    if let Some(member) = member
        && let Err(error) = members::remove(cluster, member)
    {
        set_leaving(false)?;
        return Err(error);
    }
    stop::shut_down(cluster, &mut state, &nodes, SHUTDOWN_TIMEOUT)?;
    with_client(cluster, async |client| objects::delete(client, &name).await)
        .context("delete the Node and its pods")?;
    let skiff = node.paths.program();
    skiff_node_agent::map_ids()?;
    teardown::purge(&node.paths, &consent, &Policies::Elsewhere, &skiff)?;
    layout.members.remove(&id);
    layout.profiles.remove(&id);
    layout.save(cluster)?;
    say!("removed {id}");
    Ok(())
}

/// Asks for consent to delete a node's volumes. Unlike a purge, this never goes by reclaim policies, because
/// the claims live on.
fn ask(node: &Node, yes: bool) -> Result<Consent> {
    if yes {
        return Ok(Consent::All);
    }
    let volumes = volumes::visible(&volumes::store(&node.paths))?;
    if !volumes.is_empty() {
        eprintln!("{} holds these persistent volumes:", node.id);
        for found in &volumes {
            eprintln!("  {}", volumes::describe(found));
        }
        output::confirm_change("Delete them with the node?")?;
    }
    Ok(Consent::Listed(
        volumes.into_iter().map(|found| found.name).collect(),
    ))
}

/// Returns the ID of the node's server, if it is a member.
pub(super) fn find_member(cluster: &Paths, name: &str) -> Result<Option<u64>> {
    let answer = with_client(cluster, members::ask)?;
    Ok(members::find(&answer, name).and_then(|member| member["id"].as_u64()))
}

/// The part of `skiff down --purge` that handles the data of all nodes but the first.
pub struct Purge {
    /// The nodes, each with the consent to purge it and its `skiff` command.
    nodes: Vec<(Node, Consent, String)>,
}

impl Purge {
    /// Obtains the consent to a purge for each node. Changes nothing.
    pub fn prepare(cluster: &Paths, args: &PurgeArgs) -> Result<Self> {
        let mut nodes = Vec::new();
        for node in Node::others(cluster) {
            // Without a layout, only volumes that an earlier purge kept are this cluster's.
            if (Layout::exists(&cluster.data) || node.is_purged())
                && let Some(consent) = Consent::obtain(&node.paths, args)?
            {
                let skiff = node.paths.program();
                nodes.push((node, consent, skiff));
            }
        }
        Ok(Self { nodes })
    }

    /// Purges the nodes, which must be stopped. Returns whether any of their data is kept.
    pub fn finish(self, cluster: &Paths, policies: &Policies) -> Result<bool> {
        let mut keeps_data = false;
        for (node, consent, skiff) in &self.nodes {
            skiff_node_agent::map_ids()?;
            keeps_data |= teardown::purge(&node.paths, consent, policies, skiff)?;
        }
        // A first start that was killed has created the directory, but no layout.
        if !self.nodes.is_empty() || is_marked(&cluster.data) {
            // The directory stays while a node keeps data or volumes in it.
            let _ = std::fs::remove_dir(cluster.data.join(DIR));
        }
        Ok(keeps_data)
    }
}
