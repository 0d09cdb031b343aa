//! Finds all nodes that have a copy of a volume, and tells the user when the owner's is not the newest.

use std::{collections::HashMap, time::Duration};

use skiff_protocol::volume::{INVENTORY_PENDING, NODE_LINEAGE, Placement};
use skiff_volume_plan::controller;

use super::pass::{Pass, WARNING_PERIOD};
use crate::{
    lifecycle::node::plan::ready,
    machinery::{Caches, Object, Severity},
    storage::record::inventory,
};

/// How long pods wait after a restore for a node that is ready but does not report, for example because its disk hangs.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Default)]
pub struct Inventories {
    /// The nodes that have a copy, by volume name.
    holders: HashMap<String, Vec<String>>,
    /// Whether a ready node has yet to take its inventory after the restore.
    is_pending: bool,
}

impl Inventories {
    /// Reads the entries for the volumes that `is_wanted` selects.
    pub fn read(caches: &Caches, is_wanted: impl Fn(&str) -> bool) -> Self {
        let mut all = Self::default();
        for node in caches.nodes.all() {
            for name in inventory(&node) {
                all.is_pending |= name == INVENTORY_PENDING && ready(&node) == Some("True");
                if is_wanted(name) {
                    all.holders
                        .entry(name.into())
                        .or_default()
                        .push(node.name().into());
                }
            }
        }
        all
    }
}

impl Pass<'_> {
    /// Whether a node's agent records lineages, and reports all its copies.
    pub fn knows_lineage(&self, name: &str) -> bool {
        self.caches
            .nodes
            .get("", name)
            .is_some_and(|node| node.annotations().contains_key(NODE_LINEAGE))
    }

    /// Forgets the copies on nodes that were deleted. A machine that registers again reports them again.
    pub fn forget_deleted_nodes(&mut self, index: usize) {
        let (nodes, status) = (&self.caches.nodes, &mut self.volumes[index].status);
        let target = status.placement.handover.as_ref().map(|handover| &handover.to);
        let is_kept =
            |node: &String| nodes.get("", node).is_some() || *node == status.owner || Some(node) == target;
        status
            .reports
            .retain(|node, report| report.copies.is_none() || is_kept(node));
        status.placement.holders.retain(is_kept);
    }

    /// Adds the nodes whose inventories name the volume to its holders, and ends a survey once all ready nodes have reported.
    pub fn survey(&mut self, index: usize) {
        let volume = &mut self.volumes[index];
        for node in self
            .inventories
            .holders
            .get(volume.stored.name())
            .into_iter()
            .flatten()
        {
            controller::add_holder(&mut volume.status, node);
        }
        let status = &self.volumes[index].status;
        let down = status
            .nodes()
            .into_iter()
            .filter(|node| !self.is_ready(node) || status.is_unreadable(node))
            .map(String::from)
            .collect();
        // The owner of a volume without a placement writes no report.
        let is_unreported = status.placement != Placement::default()
            && controller::unsurveyed(status).any(|node| self.is_ready(node) && self.knows_lineage(node));
        let is_surveying = status.is_surveying
            && (self.inventories.is_pending || is_unreported)
            && !self.timers.has_lasted("the survey".into(), SURVEY_TIMEOUT);
        let status = &mut self.volumes[index].status;
        (status.down, status.is_surveying) = (down, is_surveying);
    }

    pub fn warn_of_copies(&mut self, index: usize) {
        let volume = &mut self.volumes[index];
        let (status, claim) = (
            &volume.status,
            format!("{}/{}", self.namespace, volume.claim_name()),
        );
        // The timer's condition names only the copies, because the message has ages that change.
        let condition = || {
            let names = Vec::from_iter(
                status
                    .rivals(status.lineage().as_ref())
                    .iter()
                    .map(|rival| rival.name()),
            );
            format!("{} is disputed by {names:?}", volume.stored.name())
        };
        if let Some(problem) = skiff_volume_plan::summary::dispute(status, &claim, self.now)
            && !status.is_surveying
            && volume.is_claimed()
            && self.timers.every(condition(), WARNING_PERIOD)
        {
            volume.warnings.push((
                Severity::Warning,
                problem.reason,
                format!("The volume is not in use: {}", problem.message),
            ));
        }
        if let Some(problem) = skiff_volume_plan::summary::left_out(&self.volumes[index].status) {
            let message = format!("A copy is incomplete: {}", problem.message);
            self.warn(index, problem.reason, message);
        }
    }
}
