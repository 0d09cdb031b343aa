//! One volume during a pass: as it was read, and as it is to be written.

use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use skiff_protocol::volume::{Failure, Handover, Id, InvalidRecord, SURVEY, Status, Task};
use skiff_resources::local_volume::{CREATED, DRAIN};
use skiff_volume_plan::{controller, summary::age};

use super::nodes::readiness;
use crate::{
    machinery::{Caches, Object, Severity},
    storage::{
        record::{self, COPIES_FINALIZER, FailedHandover, Notes},
        volume::matching,
    },
};

/// The type, reason and message of an event.
pub type Event = (Severity, &'static str, String);

/// A provisioned volume.
pub struct Volume {
    pub stored: Arc<PersistentVolume>,
    pub claim: Option<Arc<PersistentVolumeClaim>>,
    /// The pods that name the claim, in any state.
    pub pods: Vec<Arc<Pod>>,
    pub status: Status,
    pub notes: Notes,
    /// The value of [`DRAIN`].
    pub drain: Option<String>,
    /// Whether the volume keeps [`COPIES_FINALIZER`].
    pub awaits_copies: bool,
    /// The events to record once the volume is written.
    pub events: Vec<Event>,
    /// The events to record even if the write fails.
    pub warnings: Vec<Event>,
}

impl Volume {
    /// Reads a volume and finds its claim, but not its pods.
    pub fn read(stored: Arc<PersistentVolume>, caches: &Caches) -> Result<Self, InvalidRecord> {
        let claim = matching::referenced_claim(caches, &stored)
            .filter(|claim| ["", stored.name()].contains(&matching::volume_name(claim)));
        let annotations = stored.annotations();
        let mut status = Status::from_annotations(record::owner(&stored), annotations)?;
        status.note_nodes(|name| readiness(caches, name));
        Ok(Self {
            claim,
            pods: Vec::new(),
            status,
            notes: record::notes(annotations),
            drain: annotations.get(DRAIN).cloned(),
            awaits_copies: true,
            events: Vec::new(),
            warnings: Vec::new(),
            stored,
        })
    }

    /// Returns the object to write. `None` if its new owner has just been deleted.
    pub fn updated(&self, caches: &Caches) -> Option<PersistentVolume> {
        let mut new = (*self.stored).clone();
        let is_switch = self.status.owner != record::owner(&new);
        if is_switch {
            record::pin(&mut new, &*caches.nodes.get("", &self.status.owner)?)?;
        }
        record::store(&mut new, &self.status, &self.notes);
        let annotations = new.metadata.annotations.get_or_insert_default();
        if !self.status.is_unused || is_switch {
            // An existing value is kept, because it is the agent's serial number.
            annotations.entry(CREATED.into()).or_insert_with(|| "true".into());
        }
        if !self.status.is_surveying {
            annotations.remove(SURVEY);
        }
        annotations.remove(DRAIN);
        annotations.extend(self.drain.clone().map(|value| (DRAIN.into(), value)));
        if !self.awaits_copies || (record::is_placed(&new) && !new.is_terminating()) {
            new.set_finalizer(COPIES_FINALIZER, self.awaits_copies);
        }
        Some(new)
    }

    pub fn claim_name(&self) -> &str {
        self.claim.as_ref().map_or("", |claim| claim.name())
    }

    /// Whether the volume has a claim that is not being deleted.
    pub fn is_claimed(&self) -> bool {
        self.claim.as_ref().is_some_and(|claim| !claim.is_terminating())
    }

    /// See [`matching::is_ephemeral`].
    pub fn is_ephemeral(&self) -> bool {
        self.claim.as_deref().is_some_and(matching::is_ephemeral)
    }

    pub fn handover(&self) -> Option<&Handover> {
        self.status.placement.handover.as_ref()
    }

    /// Returns the handover, unless it is a failover.
    pub fn moving(&self) -> Option<&Handover> {
        self.handover().filter(|handover| handover.standby.is_none())
    }

    /// Returns the owner's failure at this task and ID.
    pub fn failure(&self, task: Task, id: Id) -> Option<&Failure> {
        let failure = self.status.owner_report()?.failures.get(&task)?;
        (failure.id == id).then_some(failure)
    }

    pub fn announce(&mut self, reason: &'static str, message: String) {
        self.events.push((Severity::Normal, reason, message));
    }

    /// Like [`Self::announce`], for a warning.
    pub fn alert(&mut self, reason: &'static str, message: String) {
        self.events.push((Severity::Warning, reason, message));
    }

    /// Abandons the handover, if there is one.
    pub fn cancel(&mut self, now: Timestamp, reason: &str) {
        self.apply_transition(now, |status| controller::cancel(status, reason).ok());
    }

    /// Applies a transition to the status, and records the handover or fill that it ends.
    pub fn apply_transition<T>(&mut self, now: Timestamp, transition: impl FnOnce(&mut Status) -> T) -> T {
        let before = self.status.placement.clone();
        let result = transition(&mut self.status);
        if before.epoch != self.status.placement.epoch {
            self.notes.switched = Some(now);
            self.notes.setback = None;
            self.drain = None;
        }
        if let Some(fill) = &before.fill
            && self.status.placement.fill.is_none()
        {
            self.status.is_unused = false;
            if let Some(installed) = self.status.installed()
                && installed.id == fill.id
            {
                self.note_fill(installed.seal.time, record::fill_source(&before).is_some());
                // The answer to the request only said that the recovery had begun.
                if self.notes.recovery == Some(fill.id)
                    && let Some(answer) = self.status.placement.answer.as_mut().filter(|it| it.is_success)
                {
                    answer.message = format!(
                        "The volume was recovered on node {} from its backup",
                        self.status.owner
                    );
                }
            } else if let Some(answer) = &self.status.placement.answer {
                self.alert("VolumeRecoveryCancelled", answer.message.clone());
            }
        }
        if let Some(ended) = before
            .handover
            .filter(|ended| self.handover().is_none_or(|current| current.id != ended.id))
        {
            self.note_outcome(ended, now);
        }
        result
    }

    fn note_fill(&mut self, time: Timestamp, is_clone: bool) {
        let mut message = format!(
            "The volume is ready on node {}, with the data of {time:.3}",
            self.status.owner
        );
        if is_clone && let Some(millis) = self.status.owner_report().and_then(|report| report.pause_millis) {
            message += &format!("; the source's pods were paused for {millis} ms");
        }
        let reason = if self.status.placement.is_snapshot {
            "SnapshotTaken"
        } else {
            "VolumeFilled"
        };
        self.announce(reason, message);
    }

    fn note_outcome(&mut self, ended: Handover, now: Timestamp) {
        self.notes.destination = None;
        let Some(answer) = self.status.placement.answer.clone() else {
            return;
        };
        let (kind, reason) = match (answer.is_success, ended.standby) {
            (true, None) => (Severity::Normal, "VolumeMoved"),
            (true, Some(_)) => (Severity::Warning, "VolumeFailedOver"),
            (false, None) => (Severity::Warning, "VolumeMoveCancelled"),
            (false, Some(_)) => (Severity::Warning, "VolumeFailoverCancelled"),
        };
        let age = answer
            .data_time
            .map(|time| format!(", which is {} old", age(time, now)));
        self.events
            .push((kind, reason, answer.message + &age.unwrap_or_default()));
        if !answer.is_success {
            let count = self
                .notes
                .setback
                .as_ref()
                .map_or(1, |setback| setback.count.saturating_add(1));
            self.notes.setback = Some(FailedHandover {
                count,
                time: now,
                node: ended.to,
            });
        }
    }
}
