//! Detects that this member's messages are not getting through. Its proposals are then lost, and its clients
//! could use another member.
//!
//! A partition may be one-way. A leader that no majority answers detects it after the configured election
//! timeout; check-quorum makes it step down within twice that. A follower that receives from its leader but
//! cannot reach it detects it from the heartbeats: their commit index is capped at what the leader knows this
//! member to have, so it stalls below what this member has acknowledged. It waits for the same timeout,
//! because every acknowledgement is under way for a while, and each read causes a heartbeat.
//!
//! An isolated member refuses new writes and reads at once, until it has contact again. It continues with
//! everything else: this is about client latency, not safety. A leader that gets no responses may still reach
//! its followers, which then hold no election, so it asks each in turn to take over. A follower whose leader
//! is silent stops forwarding proposals and keeps them for the next leader.

use std::{cmp::Reverse, collections::BTreeMap, sync::atomic::Ordering, time::Duration};

use raft::{
    StateRole,
    eraftpb::{Message, MessageType},
};

use super::{Core, LogDisk, Now, Output};
use crate::{
    group::{Config, Error, NO_SPACE},
    machine::StateMachine,
};

/// Ticks of leader silence after which proposals are no longer forwarded to it: three heartbeats.
pub(super) const LEADER_SILENCE_TICKS: usize = 6;

/// Ticks that a follower gets to take over before the next one is asked.
const TAKEOVER_TICKS: u64 = 4;

/// Tracks whether this member's messages get through.
#[derive(Default)]
pub(super) struct IsolationDetector {
    /// Ticks without responses from a majority after which a leader considers itself isolated.
    timeout_ticks: u64,
    ticks: u64,
    /// The tick of each follower's last response, in the term `leads_in`.
    answered: BTreeMap<u64, u64>,
    leads_in: u64,
    leads_since: u64,
    /// The time for which heartbeats have shown that the leader lacks this member's responses.
    unheard_for: Duration,
    /// The value of `unheard_for` at which a follower considers itself isolated.
    timeout: Duration,
    heartbeat_interval: Duration,
    /// The commit index of the latest heartbeat.
    commit: u64,
    /// The arrival of the latest heartbeat.
    heartbeat_at: Now,
    is_isolated: bool,
    /// Ticks since this leader first asked a follower to take over.
    handing_over: u64,
}

impl IsolationDetector {
    pub(super) fn new(config: &Config) -> Self {
        Self {
            timeout_ticks: config.election_ticks as u64,
            timeout: config.tick * config.election_ticks as u32,
            heartbeat_interval: config.tick * config.heartbeat_ticks as u32,
            ..Self::default()
        }
    }

    fn is_recent(&self, tick: u64) -> bool {
        self.ticks - tick < self.timeout_ticks
    }
}

impl<S: StateMachine, D: LogDisk> Core<S, D> {
    /// Updates the isolation state from a received message, before Raft steps the message.
    pub(super) fn update_isolation(&mut self, now: Now, message: &Message) {
        let raft = &self.raw.raft;
        let isolation = &mut self.isolation;
        match message.get_msg_type() {
            MessageType::MsgAppendResponse | MessageType::MsgHeartbeatResponse
                if raft.state == StateRole::Leader && message.term == raft.term =>
            {
                isolation.answered.insert(message.from, isolation.ticks);
            }
            MessageType::MsgHeartbeat if message.term >= raft.term => {
                // The heartbeat's commit index also lags while this member's disk is slow, and under steady
                // writes while its link is. A full disk may never catch up, so its clients are sent elsewhere
                // too.
                let log = &raft.raft_log;
                let expected = if self.shared.full.load(Ordering::Relaxed) {
                    log.committed
                } else {
                    log.committed.min(log.persisted)
                };
                let has_advanced = std::mem::replace(&mut isolation.commit, message.commit) < message.commit;
                let gap = now.saturating_sub(std::mem::replace(&mut isolation.heartbeat_at, now));
                if message.commit < expected && !has_advanced {
                    // During a longer gap one of the two members was stalled, which says nothing about the
                    // link.
                    isolation.unheard_for += gap.min(isolation.heartbeat_interval);
                    isolation.is_isolated |= isolation.unheard_for >= isolation.timeout;
                } else {
                    isolation.unheard_for = Duration::ZERO;
                    isolation.is_isolated = false;
                }
            }
            _ => {}
        }
    }

    /// Checks, once per tick, whether a majority still answers this leader. Call it after Raft's tick.
    pub(super) fn tick_isolation(&mut self) {
        let raft = &self.raw.raft;
        let isolation = &mut self.isolation;
        isolation.ticks += 1;
        if raft.state != StateRole::Leader {
            return;
        }
        if isolation.leads_in != raft.term {
            (isolation.leads_in, isolation.leads_since) = (raft.term, isolation.ticks);
            isolation.answered.clear();
            isolation.unheard_for = Duration::ZERO;
        }
        let answers = |id: &u64| {
            let last = isolation.answered.get(id);
            *id == raft.id || last.is_some_and(|tick| isolation.is_recent(*tick))
        };
        let answering = raft.prs().iter().map(|(id, _)| *id).filter(answers).collect();
        let is_answered = raft.prs().has_quorum(&answering);
        isolation.is_isolated = !is_answered && !isolation.is_recent(isolation.leads_since);
    }

    /// Asks the followers of an isolated leader to take over, longest log first. Call it after
    /// [`tick_isolation`](Self::tick_isolation). Raft's own leader transfer does not work here: it waits for
    /// the transferee to confirm that it has caught up.
    pub(super) fn hand_over_if_isolated(&mut self) {
        let raft = &self.raw.raft;
        if raft.state != StateRole::Leader || !self.isolation.is_isolated {
            self.isolation.handing_over = 0;
            return;
        }
        let ticks = self.isolation.handing_over;
        self.isolation.handing_over += 1;
        let voters = &self.raw.store().members().voters;
        let mut transferees: Vec<_> = (raft.prs().iter())
            .filter(|(id, _)| **id != self.member && voters.contains(id))
            .map(|(id, progress)| (Reverse(progress.matched), *id))
            .collect();
        transferees.sort_unstable();
        let position = usize::try_from(ticks / TAKEOVER_TICKS).unwrap_or(usize::MAX);
        if ticks.is_multiple_of(TAKEOVER_TICKS)
            && let Some((_, transferee)) = transferees.get(position)
        {
            tracing::info!(transferee, "transferring leadership: no follower responds");
            let mut message = Message::default();
            message.set_msg_type(MessageType::MsgTimeoutNow);
            message.from = self.member;
            message.to = *transferee;
            message.term = raft.term;
            self.outputs.push(Output::Send(message));
        }
    }

    /// Fails the queued proposals and reads while this member is isolated.
    pub(super) fn refuse_if_isolated(&mut self) {
        if !self.isolation.is_isolated {
            return;
        }
        let reason = if self.shared.full.load(Ordering::Relaxed) {
            NO_SPACE
        } else {
            "no leader is reachable from this member, or the cluster has no quorum"
        };
        let refused = || Error::Unavailable(reason.into());
        for entry in std::mem::take(&mut self.unproposed) {
            if let Some(proposed) = self
                .own_id(&entry.context)
                .and_then(|id| self.proposed.remove(&id))
            {
                proposed.answer.send(Err(refused())).ok();
            }
        }
        for answer in self.reads.drain(..) {
            answer.send(Err(refused())).ok();
        }
    }
}
