//! Finds all nodes that have a copy of a volume, and tells the user when the owner's is not the newest.

use std::{
    collections::{BTreeSet, HashMap},
    time::Duration,
};

use skiff_objects::Conditions as _;
use skiff_protocol::volume::{INVENTORY_PENDING, Orphan, Placement};
use skiff_volume_plan::{
    controller,
    inventory::{Inventory, Remedy, Sight, State},
    summary,
};

use super::{
    nodes::readiness,
    pass::{Pass, WARNING_PERIOD},
};
use crate::{
    machinery::{Caches, Object, Severity},
    storage::record::{inventory, is_disputed_by, new_id},
};

/// How long pods wait after a restore for a node that is ready but does not report, for example because its
/// disk hangs.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Default)]
pub struct Inventories {
    /// The nodes that have a copy, by volume name.
    holders: HashMap<String, Vec<String>>,
    /// The volumes of the namespace that nodes have although the cluster does not, with those nodes, by claim
    /// name.
    orphans: HashMap<String, Vec<(String, Orphan)>>,
    /// Whether a ready node has yet to take its inventory after the restore.
    is_pending: bool,
    /// The other nodes that have yet to take it.
    absent: BTreeSet<String>,
}

impl Inventories {
    /// Reads the entries for the claims of a namespace, and for the volumes that `is_wanted` selects.
    pub fn read(caches: &Caches, namespace: &str, is_wanted: impl Fn(&str) -> bool) -> Self {
        let mut all = Self::default();
        for node in caches.nodes.all() {
            for name in inventory(&node) {
                if name == INVENTORY_PENDING && node.is_ready() {
                    all.is_pending = true;
                } else if name == INVENTORY_PENDING {
                    all.absent.insert(node.name().into());
                }
                if is_wanted(name) {
                    all.holders
                        .entry(name.into())
                        .or_default()
                        .push(node.name().into());
                }
                if let Some(orphan) = Orphan::parse(name)
                    && let Some(claim) = orphan
                        .claim
                        .strip_prefix(namespace)
                        .and_then(|rest| rest.strip_prefix('/'))
                    && caches.volumes.get("", &orphan.predecessor.volume).is_none()
                {
                    let orphans = all.orphans.entry(claim.into()).or_default();
                    orphans.push((node.name().into(), orphan));
                }
            }
        }
        all
    }

    /// Returns the volumes of a claim's name that the cluster does not know, each with a node that has a
    /// directory of it.
    pub fn orphans(&self, claim: &str) -> &[(String, Orphan)] {
        self.orphans.get(claim).map_or(&[], Vec::as_slice)
    }
}

impl Pass<'_> {
    /// Forgets the copies on nodes that were deleted. A machine that registers again reports them again.
    pub fn forget_deleted_nodes(&mut self, index: usize) {
        let nodes = &self.caches.nodes;
        let status = &mut self.volumes[index].status;
        let target = status.placement.handover.as_ref().map(|handover| &handover.to);
        let is_kept =
            |node: &String| nodes.get("", node).is_some() || *node == status.owner || Some(node) == target;
        status
            .reports
            .retain(|node, report| report.copies.is_none() || is_kept(node));
        status.placement.holders.retain(is_kept);
    }

    /// Adds the nodes whose inventories name the volume or a later one of its claim to its holders, and ends
    /// a survey once all ready nodes have reported.
    pub fn survey(&mut self, index: usize) {
        let volume = &mut self.volumes[index];
        let holders = self
            .inventories
            .holders
            .get(volume.stored.name())
            .into_iter()
            .flatten();
        let later = self.inventories.orphans(volume.claim_name()).iter();
        let later = later.filter(|(_, orphan)| is_disputed_by(&volume.stored, &volume.status, orphan));
        for node in Vec::from_iter(holders.chain(later.map(|(node, _)| node))) {
            controller::add_holder(&mut volume.status, node, new_id());
        }
        volume.status.note_nodes(|name| readiness(self.caches, name));
        volume.status.unsurveyed.clone_from(&self.inventories.absent);
        let status = &self.volumes[index].status;
        // The owner of a volume without a placement writes no report.
        let is_unreported = status.placement != Placement::default()
            && controller::unsurveyed(status).any(|node| self.is_ready(node));
        let is_surveying = status.is_surveying
            && (self.inventories.is_pending || is_unreported)
            && !self.timers.has_lasted("the survey".into(), SURVEY_TIMEOUT);
        self.volumes[index].status.is_surveying = is_surveying;
    }

    /// Gives the claim an event for its verdict, and for the problems that no task reports.
    pub fn warn_of_copies(&mut self, index: usize) {
        let volume = &mut self.volumes[index];
        let claim = format!("{}/{}", self.namespace, volume.claim_name());
        let inventory = Inventory::new(&volume.status, Sight::Records);
        let verdict = inventory.verdict();
        // The timer's condition names only the copies, because the message has ages that change.
        let condition = || {
            let names = Vec::from_iter(verdict.conflicts.iter().map(|copy| copy.name()));
            format!("{} is {:?} beside {names:?}", volume.stored.name(), verdict.state)
        };
        // A node that is not ready has events of its own.
        let is_node_down =
            verdict.state == State::Unknown && !volume.status.is_unreadable(&volume.status.owner);
        if let Some(problem) = summary::advise(&inventory, &claim, self.now)
            && verdict.remedy != Remedy::Wait
            && !is_node_down
            && volume.is_claimed()
            && self.timers.is_reminder_due(condition(), WARNING_PERIOD)
        {
            let message = format!("The volume is not in use: {}", problem.message);
            volume.warnings.push((Severity::Warning, problem.reason, message));
        }
        let paused = summary::paused_retention(&volume.status, &claim);
        if let Some(problem) = summary::left_out(&volume.status) {
            let message = format!("A copy is incomplete: {}", problem.message);
            self.warn(index, problem.reason, message);
        }
        if let Some(problem) = paused
            && self.volumes[index].is_claimed()
        {
            let message = format!("The retention is paused: {}", problem.message);
            self.warn(index, problem.reason, message);
        }
    }
}
