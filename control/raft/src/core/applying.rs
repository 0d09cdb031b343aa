//! Handles Raft's output: committed entries, membership changes and leadership changes.

use std::sync::atomic::Ordering;

use raft::{
    RawNode, StateRole, Storage,
    eraftpb::{ConfChange, ConfChangeV2, ConfState, Entry, EntryType},
};

use super::{Core, LogDisk, PendingProposal};
use crate::{
    decoding::decode,
    group::{Error, Leadership},
    machine::StateMachine,
};

/// The ticks for which a proposal of an earlier term waits to be returned.
const RETURN_TICKS: u32 = 4;

impl<S: StateMachine, D: LogDisk> Core<S, D> {
    pub(super) fn apply(&mut self, entries: Vec<Entry>) -> Result<(), String> {
        let mut answers = Vec::new();
        let mut changed = Vec::new();
        let any = !entries.is_empty();
        for entry in entries {
            self.applied.index = entry.index;
            self.applied.term = entry.term;
            self.log_bytes += (entry.data.len() + entry.context.len() + 64) as u64;
            let id = self.own_id(&entry.context);
            match entry.get_entry_type() {
                // Raft's own entry at the start of a term.
                EntryType::EntryNormal if entry.data.is_empty() => {}
                EntryType::EntryNormal => {
                    let output = self.machine.apply(entry.index, entry.term, entry.data)?;
                    if let Some(proposed) = id.and_then(|id| self.proposed.remove(&id)) {
                        answers.push((proposed.answer, output));
                    }
                }
                EntryType::EntryConfChange | EntryType::EntryConfChangeV2 => {
                    self.apply_change(&entry)?;
                    changed.extend(
                        id.and_then(|id| self.changes.remove(&id))
                            .map(|change| change.answer),
                    );
                }
            }
        }
        if any {
            self.shared.applied.store(self.applied.index, Ordering::Release);
            self.raw.advance_apply_to(self.applied.index);
        }
        self.publish_leadership();
        if self.alone() {
            // A group of one has no ticks, which would otherwise publish the progress.
            *self.shared.progress.lock() = self.progress_of_members();
        }
        for (answer, output) in answers {
            answer.send(Ok(output)).ok();
        }
        for answer in changed {
            answer.send(Ok(())).ok();
        }
        self.fail_lost_proposals();
        let applied = self.applied.index;
        for (_, answers) in self.reads_indexed.extract_if(.., |(index, _)| *index <= applied) {
            for answer in answers {
                answer.send(Ok(())).ok();
            }
        }
        if any {
            self.machine.end_batch();
        }
        Ok(())
    }

    /// Fails the proposals of terms before that of the last applied entry, without waiting for their timeout.
    /// The log is ordered by term, so such a proposal is lost, unless it was in transit to a leader and is
    /// proposed there later. A former leader that is still connected gets a moment to return it.
    pub(super) fn fail_lost_proposals(&mut self) {
        let term = self.applied.term;
        let reason =
            || Error::Unavailable("the leader changed; the request may or may not have been applied".into());
        let has_ticks = !self.alone();
        let is_lost = |proposed: &PendingProposal<S::Output>| {
            let may_return = proposed.leader != self.member && proposed.doubted.is_none() && has_ticks;
            proposed.term < term && (!may_return || proposed.ticks_behind > RETURN_TICKS)
        };
        for (_, lost) in self.proposed.extract_if(.., |_, proposed| is_lost(proposed)) {
            lost.answer.send(Err(reason())).ok();
        }
        for (_, lost) in self.changes.extract_if(.., |_, change| change.term < term) {
            lost.answer.send(Err(reason())).ok();
        }
    }

    pub(super) fn tick_lost_proposals(&mut self) {
        for proposed in self.proposed.values_mut() {
            proposed.ticks_behind += u32::from(proposed.term < self.applied.term);
        }
        self.fail_lost_proposals();
    }

    pub(super) fn apply_change(&mut self, entry: &Entry) -> Result<(), String> {
        // Reads need a ReadIndex round once another member could lead.
        self.shared.solo.store(false, Ordering::Release);
        let members = change_members(&mut self.raw, entry)?;
        match members {
            Ok(members) => {
                tracing::info!(voters = ?members.voters, learners = ?members.learners, "members changed");
                let votes = members.voters.contains(&self.member);
                let learns = members.learners.contains(&self.member);
                self.raw.mut_store().set_members(members);
                // A leader that has removed itself steps down: raft 0.7 would use its own progress, which is
                // gone, at the next acknowledgement. Any removed member also forgets its leader: it does not
                // campaign, so it would never notice the loss.
                let raft = &mut self.raw.raft;
                if !votes && (raft.state == StateRole::Leader || !learns) {
                    raft.become_follower(raft.term, raft::INVALID_ID);
                }
                self.publish_members();
            }
            // Every member rejects the change alike, so it has no effect.
            Err(error) => tracing::warn!(%error, "membership change rejected"),
        }
        Ok(())
    }

    pub(super) fn leadership(&self) -> Leadership {
        let raft = &self.raw.raft;
        Leadership {
            term: raft.term,
            is_leader: raft.state == StateRole::Leader && self.applied.term == raft.term,
            leader: (raft.leader_id != raft::INVALID_ID).then_some(raft.leader_id),
        }
    }

    pub(super) fn publish_leadership(&mut self) {
        let now = self.leadership();
        self.shared
            .solo
            .store(now.is_leader && self.alone(), Ordering::Release);
        self.shared.leadership.send_if_modified(|last| {
            let changed = *last != now;
            if changed {
                tracing::info!(
                    term = now.term,
                    leader = now.leader,
                    is_leader = now.is_leader,
                    "leadership changed"
                );
                *last = now.clone();
            }
            changed
        });
    }
}

/// Applies a membership change entry. `Ok(Err(_))` means that every member rejects the change, and it has no
/// effect.
pub(crate) fn change_members<T: Storage>(
    raw: &mut RawNode<T>,
    entry: &Entry,
) -> Result<raft::Result<ConfState>, String> {
    let damaged = |error: protobuf::ProtobufError| format!("entry {}: {error}", entry.index);
    Ok(if entry.get_entry_type() == EntryType::EntryConfChange {
        let change: ConfChange = decode(&entry.data).map_err(damaged)?;
        raw.apply_conf_change(&change)
    } else {
        let change: ConfChangeV2 = decode(&entry.data).map_err(damaged)?;
        raw.apply_conf_change(&change)
    })
}
