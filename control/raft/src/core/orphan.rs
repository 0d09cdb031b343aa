//! Who knows that nobody leads does not wait for the timeout: it campaigns after a few ticks, a random number, unless somebody leads by then.
//!
//! - **The leader's process has ended.** Raft takes silence for the end of a leader, and has to be patient with it. A machine whose
//!   process has ended says so at once: it closes what that held open and refuses new connections. A follower that is told so
//!   forgets its leader, so that it votes for others before the timeout has passed.
//! - **The votes were split.** Two that campaign at the same time vote for themselves and refuse each other; when the third member is
//!   the one that is gone, neither can win, and both hear it from the other's refusal.
//! - **A candidate knows less than a voter.** The voter refuses, and is the one who could win.
//!
//! It may be wrong about a process: a leader that lives after all is followed again at its next heartbeat, or loses an election that
//! need not have been. Nothing is lost or read stale: reads ask a majority, and do not count on the old leader's time.

use raft::{INVALID_ID, StateRole, eraftpb::MessageType};
use rand::RngExt;

use super::Core;
use crate::{core::LogDisk, machine::StateMachine};

/// Ticks before one campaigns, at most. Two that draw the same one mostly still differ by the time between their ticks.
const LONGEST: usize = 6;

/// A member that knows that nobody leads.
pub(super) struct Orphan {
    /// The term that has no leader.
    term: u64,
    /// Ticks until it campaigns.
    patience: usize,
}

impl<S: StateMachine, D: LogDisk> Core<S, D> {
    /// The process of a member has ended.
    pub(super) fn ended(&mut self, member: u64) {
        let raft = &mut self.raw.raft;
        // Whoever takes in a snapshot takes no part in elections.
        if raft.state != StateRole::Follower || raft.leader_id != member || self.restoring.is_some() {
            return;
        }
        let term = raft.term;
        tracing::info!(member, term, "the leader's process has exited");
        raft.become_follower(term, INVALID_ID);
        self.campaign_soon();
    }

    fn campaign_soon(&mut self) {
        self.orphan = Some(Orphan {
            term: self.raw.raft.term,
            patience: self.random.random_range(1..=LONGEST),
        });
    }

    /// After Raft has taken a message: an election of this term that it shows to lead to nothing is followed by the next one.
    pub(super) fn note_failed_election(&mut self, kind: MessageType, term: u64, refused: bool) {
        let raft = &self.raw.raft;
        let failed = match kind {
            MessageType::MsgRequestVoteResponse => refused,
            // Who has no leader and did not vote either knows more than the candidate.
            MessageType::MsgRequestVote => raft.state == StateRole::Follower && raft.vote == INVALID_ID,
            _ => false,
        };
        // Where votes take long, two elections in a row would get into each other's way.
        if failed
            && raft.term == term
            && raft.leader_id == INVALID_ID
            && self.orphan.is_none()
            && self.restoring.is_none()
            && self.pace.is_quick()
        {
            self.campaign_soon();
        }
    }

    /// A tick without a leader: campaigns when it is time.
    pub(super) fn succeed(&mut self) {
        let Some(mut orphan) = self.orphan.take() else {
            return;
        };
        let raft = &self.raw.raft;
        if (raft.term, raft.leader_id) != (orphan.term, INVALID_ID) {
            return;
        }
        orphan.patience -= 1;
        if orphan.patience > 0 {
            self.orphan = Some(orphan);
        } else if raft.promotable()
            && let Err(error) = self.raw.campaign()
        {
            tracing::debug!(%error, "no campaign");
        }
    }
}
