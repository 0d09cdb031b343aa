//! The lineages that stand in for the history of data from releases up to 0.3.0, which recorded none.

use jiff::Timestamp;

use super::{END_OF_TIME, Generation, Lineage};
use crate::volume::Id;

/// The timeline of all data that releases up to 0.3.0 wrote. Its count is the time of a copy, in
/// milliseconds.
const UNRECORDED: Id = Id(0);
/// The timeline that follows [`UNRECORDED`] in a directory that pods may have used since the time of the
/// copy.
const UNVERIFIED: Id = Id(1);
/// The timeline that follows [`UNRECORDED`] in a standby copy from an owner that the control plane does not
/// know.
const LATER_OWNER: Id = Id(2);

impl Lineage {
    /// Returns the lineage of a standby copy or backup that an earlier release took at `time`.
    pub fn for_old_copy(time: Timestamp) -> Self {
        let count = u64::try_from(time.as_millisecond()).unwrap_or(0);
        Self {
            incarnation: UNRECORDED,
            forgotten: 0,
            timelines: vec![Generation(UNRECORDED, count.min(END_OF_TIME))],
        }
    }

    /// Returns the lineage of an earlier release's copy from a later epoch than the control plane knows. No
    /// volume continues it.
    pub fn for_old_copy_from_later_owner(time: Timestamp) -> Self {
        Self::for_old_copy(time).branched(LATER_OWNER)
    }

    /// Returns the lineage of an owner's volume that only earlier releases have used. It continues all their
    /// copies.
    pub fn for_old_volume() -> Self {
        Self::for_old_copy(Timestamp::MAX)
    }

    /// Returns the lineage of an earlier release's directory that is neither a complete copy nor the owner's
    /// volume. The directory had the data of `time`, and may have changed since.
    pub fn for_old_directory(time: Timestamp) -> Self {
        Self::for_old_copy(time).branched(UNVERIFIED)
    }

    /// Whether this is the result of [`Self::for_old_directory`].
    pub fn is_unverified(&self) -> bool {
        self.head().0 == UNVERIFIED
    }

    /// Whether this is the result of [`Self::for_old_copy`], of which only the time is known.
    pub fn is_unrecorded(&self) -> bool {
        self.head().0 == UNRECORDED
    }

    /// Returns the history with which this content continues in another volume, or `None` if only its time is
    /// known.
    ///
    /// The result covers no copy of an earlier release, because those are ordered by time only within one
    /// volume.
    pub fn in_other_volume(mut self) -> Option<Self> {
        let is_old = |generation: &Generation| [UNRECORDED, UNVERIFIED, LATER_OWNER].contains(&generation.0);
        if is_old(&self.head()) {
            return None;
        }
        for generation in self.timelines.iter_mut().filter(|generation| is_old(generation)) {
            generation.1 = 0;
        }
        Some(self)
    }
}
