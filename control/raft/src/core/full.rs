//! Handles a full disk, on which proposals would wait in the log indefinitely.

use std::sync::atomic::Ordering;

use raft::StateRole;

use super::{Core, LogDisk};
use crate::{
    group::{Error, NO_SPACE},
    machine::StateMachine,
};

impl<S: StateMachine, D: LogDisk> Core<S, D> {
    /// Fails all pending proposals without waiting for their timeout, because there is no telling when space
    /// will be freed.
    pub(super) fn give_up_on_a_full_disk(&mut self) {
        let reason = format!("{NO_SPACE}; the write may still be applied once space is freed");
        self.fail_all_proposals(&Error::Unavailable(reason));
    }

    /// Fails the reads that wait for entries which this member has no space for.
    pub(super) fn refuse_reads_beyond_a_full_disk(&mut self) {
        if !self.shared.full.load(Ordering::Relaxed) {
            return;
        }
        let persisted = self.raw.raft.raft_log.persisted;
        let stuck = self.reads_indexed.extract_if(.., |(index, _)| *index > persisted);
        for answer in stuck.flat_map(|(_, answers)| answers) {
            answer.send(Err(Error::Unavailable(NO_SPACE.into()))).ok();
        }
    }

    /// Transfers leadership away from a full disk. A leader that cannot write applies nothing, which stalls
    /// everything that runs on the leader although the other members could go on. The transfer waits until a
    /// majority has persisted the entries that this member has no space for: earlier, no member could be
    /// elected, and reads would have no leader.
    pub(super) fn hand_over_from_a_full_disk(&mut self) {
        let raft = &self.raw.raft;
        let committed = raft.raft_log.committed;
        let persisted = raft.raft_log.persisted;
        if !self.shared.full.load(Ordering::Relaxed)
            || raft.state != StateRole::Leader
            || raft.lead_transferee.is_some()
            || committed <= persisted
        {
            return;
        }
        let voters = &self.raw.store().members().voters;
        let has_space = raft.prs().iter().filter(|(id, progress)| {
            **id != self.member && progress.matched >= committed && voters.contains(id)
        });
        if let Some(to) = has_space.map(|(id, _)| *id).min() {
            tracing::info!(to, "transferring leadership: this member's disk is full");
            self.raw.transfer_leader(to);
        }
    }
}
