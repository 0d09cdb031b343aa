//! Bounds the jobs that a node runs at once.

use skiff_protocol::volume::Origin;
use skiff_volume_plan::node::Job;
use tokio::sync::watch;

/// The class of a job. Each has its own slots, so hours of backups delay no other volume's standby copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SlotKind {
    Precopy,
    FinalCopy,
    Clone,
    Standby,
    /// Backups, restores and verifications.
    Backup,
    /// Inspections. Pods may wait for one, so it must not wait for a backup.
    Inspect,
}

impl SlotKind {
    pub fn for_job(job: &Job) -> Self {
        match job {
            Job::Precopy(..) => Self::Precopy,
            Job::FinalCopy(..) => Self::FinalCopy,
            Job::Fill(_, Origin::Volume(_)) => Self::Clone,
            Job::Standby(..) => Self::Standby,
            Job::Backup(_) | Job::Verify(_) | Job::Fill(_, Origin::Backup { .. }) => Self::Backup,
        }
    }

    /// Returns the number of slots of this kind. One namespace may take all but one.
    pub const fn limit(self) -> usize {
        match self {
            // Each backup is a process with its own index and buffers.
            Self::Backup => 2,
            _ => 4,
        }
    }
}

/// The kind and namespace of each running job.
#[derive(Clone, Default)]
pub(crate) struct Slots(watch::Sender<Vec<(SlotKind, String)>>);

/// A job's slot, which is freed when it is dropped.
pub(crate) struct Slot {
    pub kind: SlotKind,
    namespace: String,
    slots: Slots,
}

impl Slots {
    pub fn running(&self, kind: SlotKind) -> usize {
        self.0.borrow().iter().filter(|taken| taken.0 == kind).count()
    }

    pub fn try_take(&self, kind: SlotKind, namespace: &str) -> Option<Slot> {
        let is_taken = self.0.send_if_modified(|taken| {
            let same = taken.iter().filter(|taken| taken.0 == kind);
            let has_room = same.clone().count() < kind.limit()
                && same.filter(|taken| taken.1 == namespace).count() < kind.limit() - 1;
            if has_room {
                taken.push((kind, namespace.into()));
            }
            has_room
        });
        is_taken.then(|| Slot {
            kind,
            namespace: namespace.into(),
            slots: self.clone(),
        })
    }

    /// Waits for a slot of any of these kinds.
    pub async fn take(&self, wanted: &[(SlotKind, String)]) -> Slot {
        let mut changes = self.0.subscribe();
        loop {
            if let Some(slot) = wanted
                .iter()
                .find_map(|(kind, namespace)| self.try_take(*kind, namespace))
            {
                return slot;
            }
            changes.changed().await.ok();
        }
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let is_own = |taken: &(SlotKind, String)| taken.0 == self.kind && taken.1 == self.namespace;
        self.slots.0.send_modify(|taken| {
            if let Some(index) = taken.iter().position(is_own) {
                taken.remove(index);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_namespace_cannot_take_all_slots() {
        let slots = Slots::default();
        let take_all = |namespace| {
            Vec::from_iter(std::iter::from_fn(|| {
                slots.try_take(SlotKind::Standby, namespace)
            }))
        };
        let mut first = take_all("a");
        let second = take_all("b");
        assert_eq!((first.len(), second.len()), (3, 1));
        assert!(slots.try_take(SlotKind::Backup, "a").is_some());
        first.pop();
        assert_eq!(take_all("b").len(), 1);
    }
}
