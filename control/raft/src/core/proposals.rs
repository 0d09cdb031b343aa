//! Feeds Raft with proposals, membership changes and reads.
//!
//! A proposal carries an ID, made of a random number for this run and a counter, so that the member that
//! proposed it can answer, even a follower. Proposals are not deduplicated, so one that may have been lost is
//! failed and not sent again.

use bytes::{BufMut, Bytes, BytesMut};
use raft::{
    StateRole,
    eraftpb::{ConfChangeV2, Message, MessageType},
};

use super::{Core, LogDisk, Now, PendingProposal, STEP_BYTES, isolation::LEADER_SILENCE_TICKS};
use crate::{
    group::{Answer, Error},
    machine::StateMachine,
};

impl<S: StateMachine, D: LogDisk> Core<S, D> {
    pub(super) fn id(&mut self) -> (u64, Bytes) {
        self.next_id += 1;
        (self.next_id, self.context(self.next_id))
    }

    pub(super) fn context(&self, id: u64) -> Bytes {
        let mut context = BytesMut::with_capacity(16);
        context.put_u64_le(self.incarnation);
        context.put_u64_le(id);
        context.freeze()
    }

    /// The id in a context, if this run of this member made it.
    pub(super) fn own_id(&self, context: &[u8]) -> Option<u64> {
        let (incarnation, id) = context.split_first_chunk::<8>()?;
        if u64::from_le_bytes(*incarnation) != self.incarnation {
            return None;
        }
        id.try_into().ok().map(u64::from_le_bytes)
    }

    pub(super) fn propose(&mut self) {
        while !self.unproposed.is_empty() {
            let raft = &self.raw.raft;
            if raft.leader_id == raft::INVALID_ID || raft.lead_transferee.is_some() {
                return;
            }
            // The leader is handing over, and would return these too.
            if self.returned_in == Some(raft.term) {
                return;
            }
            // A proposal sent to a dead leader is lost, so keep it for the next one.
            if raft.leader_id != self.member
                && self.pace.ticks_since_leader(raft.term) >= LEADER_SILENCE_TICKS
            {
                return;
            }
            let mut message = Message {
                from: self.member,
                ..Default::default()
            };
            message.set_msg_type(MessageType::MsgPropose);
            let mut bytes = 0;
            let mut ids = Vec::new();
            while bytes < STEP_BYTES
                && let Some(entry) = self.unproposed.pop_front()
            {
                bytes += entry.data.len();
                ids.extend(self.own_id(&entry.context));
                message.entries.push(entry);
            }
            let term = self.raw.raft.term;
            let leader = self.raw.raft.leader_id;
            for id in &ids {
                if let Some(proposed) = self.proposed.get_mut(id) {
                    proposed.term = term;
                    proposed.leader = leader;
                }
            }
            if let Err(error) = self.raw.step(message) {
                for id in ids {
                    if let Some(proposed) = self.proposed.remove(&id) {
                        let reason = Error::Unavailable(format!("not proposed: {error}"));
                        proposed.answer.send(Err(reason)).ok();
                    }
                }
            }
        }
    }

    pub(super) fn takes_proposals(&self) -> bool {
        self.raw.raft.state == StateRole::Leader && self.raw.raft.lead_transferee.is_none()
    }

    /// Returns proposals that this member cannot append to the member that sent them. Raft would drop them,
    /// and each handover would fail the writes that cross it.
    pub(super) fn send_back(&mut self, mut message: Message) {
        message.to = message.from;
        message.from = self.member;
        message.reject = true;
        self.send(vec![message]);
    }

    /// Queues returned proposals again. No log has them, so none can be applied twice.
    pub(super) fn take_back(&mut self, mut message: Message) {
        for entry in message.take_entries().into_iter().rev() {
            if let Some(proposed) = self
                .own_id(&entry.context)
                .and_then(|id| self.proposed.get_mut(&id))
            {
                self.returned_in = Some(proposed.term);
                proposed.term = u64::MAX;
                proposed.leader = raft::INVALID_ID;
                proposed.doubted = None;
                proposed.ticks_behind = 0;
                self.unproposed.push_front(entry);
            }
        }
    }

    /// Marks the proposals sent to `member` as possibly lost, after messages to it were dropped.
    pub(super) fn mark_possibly_lost(&mut self, now: Now, member: u64) {
        for proposed in self.proposed.values_mut() {
            if proposed.leader == member {
                proposed.doubted.get_or_insert(now);
            }
        }
    }

    /// Fails the proposals that have been in doubt for `leader_wait`. A proposal that did arrive is applied
    /// soon, and a new leader reveals a loss; but nothing reveals it while the leader that never saw the
    /// proposal stays.
    pub(super) fn fail_doubted_proposals(&mut self, now: Now) {
        let timeout = self.leader_wait;
        let is_lost = |proposed: &PendingProposal<S::Output>| {
            let since = proposed.doubted;
            since.is_some_and(|since| now.saturating_sub(since) > timeout)
        };
        // A dead leader's connection breaks before the election begins, so this timeout expires before that
        // of `give_up_without_leader`.
        let reason = match self.raw.raft.leader_id {
            raft::INVALID_ID => "the cluster has no leader; it may or may not have happened",
            _ => "the connection to the leader broke; it may or may not have happened",
        };
        for (_, lost) in self.proposed.extract_if(.., |_, proposed| is_lost(proposed)) {
            lost.answer.send(Err(Error::Unavailable(reason.into()))).ok();
        }
    }

    /// Fails the waiting requests when there has been no leader for too long.
    pub(super) fn give_up_without_leader(&mut self, now: Now) {
        if self.raw.raft.leader_id != raft::INVALID_ID {
            self.leaderless_since = None;
            return;
        }
        let since = *self.leaderless_since.get_or_insert(now);
        if now - since <= self.leader_wait {
            return;
        }
        let refused = || Error::Unavailable("the cluster has no leader".into());
        self.unproposed.clear();
        self.fail_all_proposals(&refused());
        let asked = self.reads_asked.drain(..).flat_map(|(_, _, answers)| answers);
        for answer in asked.chain(self.reads.drain(..)) {
            answer.send(Err(refused())).ok();
        }
    }

    pub(super) fn fail_all_proposals(&mut self, error: &Error) {
        for (_, proposed) in std::mem::take(&mut self.proposed) {
            proposed.answer.send(Err(error.clone())).ok();
        }
    }

    pub(super) fn change(&mut self, change: &ConfChangeV2, answer: Answer<()>) {
        if self.raw.raft.has_pending_conf() {
            let reason = Error::Unavailable("another membership change is in progress".into());
            answer.send(Err(reason)).ok();
            return;
        }
        let (id, context) = self.id();
        match self.raw.propose_conf_change(context.to_vec(), change.clone()) {
            Ok(()) => {
                let raft = &self.raw.raft;
                let change = PendingProposal {
                    term: raft.term,
                    leader: raft.leader_id,
                    doubted: None,
                    ticks_behind: 0,
                    answer,
                };
                self.changes.insert(id, change);
            }
            Err(error) => {
                let reason = Error::Unavailable(format!("not proposed: {error}"));
                answer.send(Err(reason)).ok();
            }
        }
    }

    pub(super) fn ask_reads(&mut self, now: Now) {
        if self.reads.is_empty() {
            return;
        }
        if self.alone() {
            // A group of one needs no ReadIndex round: no other member can have acknowledged anything.
            if self.leadership().is_leader {
                for answer in self.reads.drain(..) {
                    answer.send(Ok(())).ok();
                }
            }
            return;
        }
        let (id, context) = self.id();
        self.raw.read_index(context.to_vec());
        self.reads_asked.push((id, now, std::mem::take(&mut self.reads)));
    }
}
