//! Checkpoints, which allow log compaction, and snapshots, which replace the log of a member that is far
//! behind.

use std::{sync::atomic::Ordering, time::Duration};

use raft::{
    Storage as _,
    eraftpb::{Message, Snapshot},
};
use skiff_support::chain;

use super::{Checkpointing, Core, LogDisk, Now, Output, Task};
use crate::{
    log::{decode_members, encode_members},
    machine::{Position, StateMachine},
    storage::SnapshotSlot,
};

/// The delay before a failed checkpoint is retried.
const CHECKPOINT_PAUSE: Duration = Duration::from_secs(10);

impl<S: StateMachine, D: LogDisk> Core<S, D> {
    /// Starts restoring the received snapshot of the `Ready` with this number. Once the snapshot is on disk,
    /// in order with the other writes, the writer reports `last` and sends `messages`.
    pub(super) fn restore(
        &mut self,
        now: Now,
        snapshot: &Snapshot,
        number: u64,
        last: u64,
        messages: Vec<Message>,
    ) {
        let meta = snapshot.get_metadata();
        let members = meta.get_conf_state().clone();
        let at = Position {
            index: meta.index,
            term: meta.term,
            members: encode_members(&members),
        };
        let bytes = snapshot.data.len();
        tracing::info!(index = at.index, bytes, "installing a snapshot");
        let job = self.machine.receive(at.clone(), snapshot.data.clone());
        self.raw.mut_store().reset(at.clone(), members);
        self.in_flight.push_back((last, now));
        self.outputs.push(Output::Log(Task::Restore {
            number: last,
            job: Some(job),
            base: at.clone(),
            hard: self.raw.store().hard().clone(),
            messages,
        }));
        self.restoring = Some((number, at));
    }

    /// Makes the persisted snapshot the current state. Raft must learn that its `Ready` is persisted before
    /// it learns that the snapshot is applied.
    pub(super) fn install(&mut self, persisted: u64) {
        if let Some((_, at)) = self.restoring.take_if(|(number, _)| *number <= persisted) {
            self.machine.install(&at);
            self.machine.end_batch();
            self.applied = at;
            self.shared.applied.store(self.applied.index, Ordering::Release);
            self.log_bytes = 0;
            self.raw.advance_apply_to(self.applied.index);
            self.publish_members();
            self.publish_leadership();
            self.fail_lost_proposals();
        }
    }

    pub(super) fn here(&self) -> Position {
        Position {
            members: encode_members(self.raw.store().members()),
            ..self.applied.clone()
        }
    }

    pub(super) fn begin_checkpoint(&mut self, now: Now) {
        if self.checkpointing.is_some()
            || self.restoring.is_some()
            || !self.machine.checkpoint_due(self.log_bytes)
            || now < self.checkpoint_after
        {
            return;
        }
        let at = self.here();
        self.outputs
            .push(Output::Checkpoint(self.machine.checkpoint(at.clone())));
        self.checkpointing = Some(Checkpointing {
            at,
            bytes: self.log_bytes,
        });
    }

    pub(super) fn checkpoint_done(&mut self, now: Now, result: std::io::Result<()>) {
        let Some(Checkpointing { at, bytes }) = self.checkpointing.take() else {
            return;
        };
        if let Err(error) = result {
            tracing::error!(%error, "checkpoint failed; keeping the log and retrying");
            self.checkpoint_after = now + CHECKPOINT_PAUSE;
            return;
        }
        self.shared.checkpoints.fetch_add(1, Ordering::Relaxed);
        // Drop a snapshot that is no longer being sent; a follower that still needs one asks again.
        let store = self.raw.store();
        let sent = match &*store.snapshot.borrow() {
            SnapshotSlot::Ready(snapshot) => Some(snapshot.get_metadata().index),
            _ => None,
        };
        if sent.is_some() {
            store.snapshot.take();
        }
        // A received snapshot may have superseded the checkpoint meanwhile.
        if at.index <= store.base().index {
            return;
        }
        self.log_bytes = self.log_bytes.saturating_sub(bytes);
        // Slightly lagging members should get entries, not a snapshot, so the entries cached for them stay on
        // disk too. A member that was sent a snapshot since the last checkpoint needs the entries after it.
        let index = at
            .index
            .min(store.first_cached() - 1)
            .min(sent.unwrap_or(u64::MAX));
        // If the term cannot be read, the log is kept until the next checkpoint.
        if index > store.base().index
            && let Ok(term) = store.term(index)
        {
            // The membership at that index is not needed: it is read from the checkpoint.
            let base = Position { index, term, ..at };
            self.raw.mut_store().compacted(base.clone());
            self.outputs.push(Output::Log(Task::Compact(base)));
        }
    }

    pub(super) fn begin_snapshot(&mut self) {
        // Do not snapshot a state that is about to be replaced; start after the restore.
        if self.restoring.is_some() || !matches!(*self.raw.store().snapshot.borrow(), SnapshotSlot::Wanted) {
            return;
        }
        let at = self.here();
        self.outputs
            .push(Output::Snapshot(self.machine.snapshot(at.clone())));
        self.snapshotting = Some(at);
        *self.raw.store().snapshot.borrow_mut() = SnapshotSlot::Making;
    }

    pub(super) fn snapshot_made(&mut self, result: std::io::Result<Vec<u8>>) {
        let Some(at) = self.snapshotting.take() else {
            return;
        };
        let made = result.map_err(|error| error.to_string()).and_then(|data| {
            let mut snapshot = Snapshot {
                data: data.into(),
                ..Default::default()
            };
            let meta = snapshot.mut_metadata();
            meta.index = at.index;
            meta.term = at.term;
            meta.set_conf_state(decode_members(&at.members).map_err(|error| chain(&error))?);
            Ok(snapshot)
        });
        *self.raw.store().snapshot.borrow_mut() = match made {
            Ok(snapshot) => SnapshotSlot::Ready(snapshot),
            Err(error) => {
                tracing::error!(error, "failed to create a snapshot");
                SnapshotSlot::Empty
            }
        };
    }
}
