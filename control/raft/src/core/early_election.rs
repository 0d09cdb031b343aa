//! Early elections. A member that knows there is no leader campaigns after a few random ticks instead of the
//! election timeout, unless a leader appears first.
//!
//! - **The leader's process has exited.** Raft infers a dead leader from silence, which takes time. The host
//!   of an exited process reports it at once: it closes the process's connections and refuses new ones. A
//!   follower that sees this forgets its leader, so that it grants votes before the timeout has passed.
//! - **The vote was split.** Two simultaneous candidates vote for themselves and reject each other. If the
//!   third member is the one that is gone, neither can win, and both learn that from the rejection.
//! - **A candidate's log is behind a voter's.** The voter rejects it, and could win itself.
//!
//! The guess about a process may be wrong: a live leader is then followed again at its next heartbeat, or
//! loses an unnecessary election. No write is lost and no read is stale: reads ask a majority, and do not
//! rely on a leader lease.

use raft::{INVALID_ID, StateRole, eraftpb::MessageType};
use rand::RngExt;

use super::Core;
use crate::{core::LogDisk, machine::StateMachine};

/// The longest delay before an early campaign. Two members that draw the same delay usually still differ by
/// the phase of their ticks.
const MAX_DELAY_TICKS: usize = 6;

pub(super) struct EarlyElection {
    /// The term that has no leader.
    term: u64,
    /// Ticks until it campaigns.
    ticks_left: usize,
}

impl<S: StateMachine, D: LogDisk> Core<S, D> {
    /// Forgets the leader and schedules an early campaign, if `member`, whose process has exited, was the
    /// leader.
    pub(super) fn ended(&mut self, member: u64) {
        let raft = &mut self.raw.raft;
        // A member that is restoring a snapshot takes no part in elections.
        if raft.state != StateRole::Follower || raft.leader_id != member || self.restoring.is_some() {
            return;
        }
        let term = raft.term;
        tracing::info!(leader = member, term, "the leader's process has exited");
        raft.become_follower(term, INVALID_ID);
        self.campaign_soon();
    }

    fn campaign_soon(&mut self) {
        self.early_election = Some(EarlyElection {
            term: self.raw.raft.term,
            ticks_left: self.random.random_range(1..=MAX_DELAY_TICKS),
        });
    }

    /// Schedules a campaign if the message that Raft has just stepped shows that this term's election will
    /// fail.
    pub(super) fn note_failed_election(&mut self, kind: MessageType, term: u64, refused: bool) {
        let raft = &self.raw.raft;
        let failed = match kind {
            MessageType::MsgRequestVoteResponse => refused,
            // A follower with no leader that still did not vote has a newer log than the candidate.
            MessageType::MsgRequestVote => raft.state == StateRole::Follower && raft.vote == INVALID_ID,
            _ => false,
        };
        // When votes are slow, consecutive elections would interfere with each other.
        if failed
            && raft.term == term
            && raft.leader_id == INVALID_ID
            && self.early_election.is_none()
            && self.restoring.is_none()
            && self.pace.is_quick()
        {
            self.campaign_soon();
        }
    }

    /// Counts down the delay of the early campaign while there is no leader, and campaigns at zero.
    pub(super) fn tick_early_election(&mut self) {
        let Some(mut early_election) = self.early_election.take() else {
            return;
        };
        let raft = &self.raw.raft;
        if (raft.term, raft.leader_id) != (early_election.term, INVALID_ID) {
            return;
        }
        early_election.ticks_left -= 1;
        if early_election.ticks_left > 0 {
            self.early_election = Some(early_election);
        } else if raft.promotable()
            && let Err(error) = self.raw.campaign()
        {
            tracing::debug!(%error, "no campaign");
        }
    }
}
