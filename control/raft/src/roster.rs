//! The membership, and each member's replication progress.

use raft::{StateRole, eraftpb::ConfState};

use crate::{
    core::{Core, LogDisk},
    machine::StateMachine,
};

/// The members of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    /// The members that vote and count towards a quorum.
    pub voters: Vec<u64>,
    /// The members that receive the log but do not count towards a quorum yet.
    pub learners: Vec<u64>,
}

impl Members {
    /// Whether this member is the only one.
    pub fn is_only(&self, member: u64) -> bool {
        self.voters == [member] && self.learners.is_empty()
    }

    /// Returns all members, voters first.
    pub fn all(&self) -> impl Iterator<Item = u64> + '_ {
        self.voters.iter().chain(&self.learners).copied()
    }
}

impl From<&ConfState> for Members {
    fn from(state: &ConfState) -> Self {
        let sorted = |lists: [&Vec<u64>; 2]| {
            let mut ids: Vec<u64> = lists.into_iter().flatten().copied().collect();
            ids.sort_unstable();
            ids.dedup();
            ids
        };
        Self {
            voters: sorted([&state.voters, &state.voters_outgoing]),
            learners: sorted([&state.learners, &state.learners_next]),
        }
    }
}

/// A member's replication progress, as its leader knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// The member's id.
    pub member: u64,
    /// Index of the last entry it is known to have on disk.
    pub matched: u64,
}

impl<S: StateMachine, D: LogDisk> Core<S, D> {
    /// Returns the progress of all members. Empty unless this member leads.
    pub(crate) fn progress_of_members(&self) -> Vec<Progress> {
        if self.raw.raft.state != StateRole::Leader {
            return Vec::new();
        }
        let all = self.raw.raft.prs().iter();
        all.map(|(&member, progress)| Progress {
            member,
            matched: progress.matched,
        })
        .collect()
    }
}
