//! The owner's look into the backup repositories, which comes before its first pod.

use skiff_protocol::volume::{Id, Lineage, Status};

use crate::inventory::Backups;

/// The circumstances under which the repositories are inspected. Any change of them calls for a new
/// inspection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InspectionKey {
    epoch: u64,
    repository: Option<String>,
    survey: Option<Id>,
    basis: Option<Lineage>,
    is_missing: bool,
}

impl InspectionKey {
    /// Returns the present occasion. A volume needs no inspection while it is being filled, nor if it has its
    /// files, no repository, and has never been through a restore.
    pub(crate) fn new(status: &Status, has_volume: bool) -> Option<Self> {
        let placement = &status.placement;
        let occasion = Self {
            epoch: placement.epoch,
            repository: placement.settings.backup_repository.clone(),
            survey: placement.survey,
            basis: placement.basis.clone(),
            is_missing: !has_volume && !status.is_unused,
        };
        // A volume without a placement has no worker that could inspect.
        let is_placed = *placement != Default::default();
        let has_reason = occasion.repository.is_some() || occasion.survey.is_some() || occasion.is_missing;
        (is_placed && has_reason && placement.fill.is_none()).then_some(occasion)
    }
}

/// The result of an inspection. It is kept only in memory, because a disk can return to an earlier state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Inspection {
    /// The occasion on which the inspection began.
    pub occasion: InspectionKey,
    /// The latest backups.
    pub backups: Backups,
}
