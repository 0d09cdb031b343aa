//! Retires the copies of a deleted volume, and bounds the list of retired copies.

use skiff_protocol::names::local_volume::FINALIZER;
use skiff_protocol::volume::{Cause, Id, Retired};
use skiff_volume_plan::controller;

use super::{nodes::NODE_ABSENCE_LIMIT, pass::Pass};
use crate::{
    machinery::Object,
    storage::record::{self, COPIES_FINALIZER},
};

/// The most former owners that are remembered in case they return. A forgotten owner keeps its data, and
/// still cannot mount it.
const MAX_FORMER_OWNERS: usize = 8;

impl Pass<'_> {
    pub fn clean_up(&mut self, index: usize) {
        // A machine whose Node was deleted may register again in a moment, and then removes its copy.
        let volume = &mut self.volumes[index];
        let retired = &mut volume.status.placement.retired;
        retired.retain(|Retired { node, cause, .. }| {
            let is_deleted = *cause == Cause::Unneeded && self.caches.nodes.get("", node).is_none();
            !is_deleted
                || !self
                    .timers
                    .has_lasted(format!("{node} is deleted"), NODE_ABSENCE_LIMIT)
        });
        let has_node = |retired: &Retired| self.caches.nodes.get("", &retired.node).is_some();
        let may_linger = |retired: &Retired| retired.cause == Cause::Fenced || !has_node(retired);
        let excess = retired
            .iter()
            .filter(|retired| may_linger(retired))
            .count()
            .saturating_sub(MAX_FORMER_OWNERS);
        retired
            .extract_if(.., |retired| may_linger(retired))
            .take(excess)
            .for_each(drop);

        let stored = volume.stored.clone();
        if !stored.is_terminating() {
            return;
        }
        if record::is_due(&stored) && volume.status.placement.fill.is_some() {
            volume.status.placement.fill = None;
            volume.status.is_unused = false;
        }
        // The provisioner removes both finalizers at once when the data is to stay. So `COPIES_FINALIZER`
        // alone proves that the owner has deleted its data.
        if stored.has_finalizer(FINALIZER) || !stored.has_finalizer(COPIES_FINALIZER) {
            return;
        }
        if !record::is_due(&stored) {
            volume.awaits_copies = false;
            return;
        }
        volume.cancel(self.now, "it was deleted");
        controller::set_standby(&mut volume.status, None, Id::default());
        let mut waiting = volume.status.placement.retired.clone();
        waiting.retain(|retired| {
            retired.cause != Cause::Fenced && !self.is_gone(&retired.node, NODE_ABSENCE_LIMIT)
        });
        self.volumes[index].awaits_copies = !waiting.is_empty();
    }
}
