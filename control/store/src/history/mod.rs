//! The recent changes, oldest first, shared by all watchers and by reads at older revisions.
//!
//! Invariant: every change with a revision in `(floor, now]` is here. So the state at any revision
//! `r >= floor` can be rebuilt by undoing the changes after `r`, and a watcher that has seen everything up to
//! `r >= floor` misses nothing.

mod block;

use std::{
    collections::{HashMap, VecDeque},
    num::NonZeroU64,
    ops::DerefMut,
};

use bytes::Bytes;

use block::{Block, PackedEvents};

use crate::{Entry, Event, Revision};

/// The memory that an event takes in addition to its bytes.
const EVENT_OVERHEAD: usize = 224;
/// The default number of events in a block.
pub(crate) const BLOCK_EVENTS: NonZeroU64 = NonZeroU64::new(128).unwrap();
/// A number of events in a block with which the short histories of tests have many blocks.
#[cfg(test)]
pub(crate) const FEW_BLOCK_EVENTS: NonZeroU64 = NonZeroU64::new(4).unwrap();

pub(crate) struct History {
    /// The blocks, oldest first. No block is empty, and each but the first starts at a number that is a
    /// multiple of `block_events`.
    blocks: VecDeque<Block>,
    /// The number of events in a full block.
    block_events: u64,
    /// The number of the oldest event. Events are numbered in order, from 0.
    first: u64,
    next: u64,
    bytes: usize,
    /// The oldest revision that can be read or watched from.
    pub floor: Revision,
}

impl History {
    pub fn new(floor: Revision, block_events: NonZeroU64) -> Self {
        Self {
            blocks: VecDeque::new(),
            block_events: block_events.get(),
            first: 0,
            next: 0,
            bytes: 0,
            floor,
        }
    }

    pub fn push(&mut self, event: Event) {
        self.bytes += weight(&event);
        match self.blocks.back_mut() {
            Some(block) if !self.next.is_multiple_of(self.block_events) => {
                block.last = event.revision;
                block.events_mut().push_back(event);
            }
            _ => self.blocks.push_back(Block::new(event)),
        }
        self.next += 1;
    }

    /// Returns the number that the next event will have.
    pub fn next_number(&self) -> u64 {
        self.next
    }

    /// Returns the event with this number, if it is retained.
    pub fn get(&self, number: u64) -> Option<&Event> {
        let at = number.checked_sub(self.first)?.min(number % self.block_events);
        let block = self
            .blocks
            .get((number / self.block_events - self.first / self.block_events) as usize)?;
        block.events().get(at as usize)
    }

    /// Drops the oldest whole revisions until the bounds hold. `forgotten` gets each dropped change, with its
    /// number.
    pub fn trim(
        &mut self,
        now: Revision,
        revisions: u64,
        bytes: usize,
        mut forgotten: impl FnMut(&Event, u64),
    ) {
        while (self.bytes > bytes || now - self.floor > revisions)
            && let Some(oldest) = self.get(self.first).map(|event| event.revision)
        {
            while let Some(block) = self.blocks.front_mut()
                && let Some(event) = block.events_mut().pop_front_if(|event| event.revision == oldest)
            {
                self.blocks.pop_front_if(|block| block.events().is_empty());
                self.bytes -= weight(&event);
                forgotten(&event, self.first);
                self.first += 1;
            }
            self.floor = oldest;
        }
    }

    /// The changes with a revision greater than `revision`, in order.
    pub fn after(&self, revision: Revision) -> impl Iterator<Item = &Event> {
        self.under(revision, b"")
    }

    /// Returns the changes with a revision greater than `revision` to the keys with `prefix`, in order.
    pub fn under(&self, revision: Revision, prefix: &[u8]) -> impl Iterator<Item = &Event> {
        let events = self.blocks_under(revision, prefix).flat_map(Block::events);
        events.filter(move |event| event.revision > revision && event.entry.key.starts_with(prefix))
    }

    /// Unpacks the next block that [`under`](Self::under) would unpack. Returns the revision to go on from,
    /// if there was such a block.
    pub fn unpack_next(&self, revision: Revision, prefix: &[u8]) -> Option<Revision> {
        let block = self
            .blocks_under(revision, prefix)
            .find(|block| block.is_released())?;
        block.events().back().map(|event| event.revision)
    }

    fn blocks_under(&self, revision: Revision, prefix: &[u8]) -> impl Iterator<Item = &Block> {
        let from = self.blocks.partition_point(|block| block.last <= revision);
        self.blocks
            .range(from..)
            .filter(move |block| block.may_have(prefix))
    }

    /// Returns the entry at `revision` of each key with the prefix that has changed since.
    pub fn undo(&self, revision: Revision, prefix: &[u8]) -> HashMap<&Bytes, Option<&Entry>> {
        let mut then = HashMap::new();
        for event in self.under(revision, prefix) {
            then.entry(&event.entry.key).or_insert(event.previous.as_ref());
        }
        then
    }

    /// The newest events that weigh at most `bytes`, in order, and the floor that they allow.
    pub fn tail(&self, bytes: usize) -> (Revision, Vec<Event>) {
        let mut weighs = 0;
        let mut floor = self.floor;
        for event in self.blocks.iter().flat_map(Block::events).rev() {
            weighs += weight(event);
            if weighs > bytes {
                floor = event.revision;
                break;
            }
        }
        // A partially included revision is dropped entirely.
        (floor, self.after(floor).cloned().collect())
    }

    /// Whether [`pack`] has work to do.
    pub fn can_pack(&self) -> bool {
        self.blocks.iter().skip(1).rev().skip(1).any(Block::can_pack)
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

/// Compresses all blocks but the first and the last, which still change. Returns the weight of the freed
/// events.
///
/// The compressing and freeing happen without the lock, so some blocks of a history that moves on may be
/// missed.
pub(crate) fn pack<Guard: DerefMut<Target = History>>(lock: impl Fn() -> Guard) -> usize {
    let count = lock().blocks.len();
    let mut freed = 0;
    for at in 1..count.saturating_sub(1) {
        let untried = lock().blocks.get(at).and_then(Block::untried).cloned();
        if let Some(events) = untried {
            let packed = PackedEvents::pack(&events);
            if let Some(block) = lock().blocks.get_mut(at) {
                block.set_packed(&events, packed);
            }
        }
        let released = lock().blocks.get_mut(at).and_then(Block::release);
        freed += released.iter().flatten().map(weight).sum::<usize>();
    }
    freed
}

/// Counts the previous value too: it lives as long as the event does.
pub(crate) fn weight(event: &Event) -> usize {
    let previous = event.previous.as_ref().map_or(0, |entry| entry.value.len());
    event.entry.key.len() + event.entry.value.len() + previous + EVENT_OVERHEAD
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    /// Returns the event with this number. Three events share a revision, so that transactions span blocks.
    fn event(number: u64) -> Event {
        let revision = 2 + number / 3;
        let entry = |mod_revision| Entry {
            key: format!("/a/{}", number % 3).into(),
            value: format!("{mod_revision:>1000}").into(),
            create_revision: 1,
            mod_revision,
        };
        Event {
            revision,
            entry: entry(revision),
            previous: Some(entry(revision - 1)),
            deleted: number.is_multiple_of(5),
        }
    }

    #[test]
    fn a_packed_history_is_read_and_trimmed_like_any_other() {
        let history = RefCell::new(History::new(1, FEW_BLOCK_EVENTS));
        (0..60).for_each(|number| history.borrow_mut().push(event(number)));
        let packed = || {
            assert!(history.borrow().can_pack());
            assert!(pack(|| history.borrow_mut()) > 0);
            assert!(!history.borrow().can_pack());
            history.borrow_mut()
        };
        for (prefix, count) in [("/", 60), ("/a", 60), ("/a/", 60), ("/a/1", 20)] {
            assert_eq!(packed().under(1, prefix.as_bytes()).count(), count);
        }
        assert_eq!(packed().unpack_next(1, b"/b/"), None);
        assert_eq!(history.borrow().unpack_next(1, b"/a/"), Some(event(7).revision));
        for first in (3..30).step_by(3) {
            let mut forgotten = Vec::new();
            packed().trim(21, 20 - first / 3, usize::MAX, |event, number| {
                forgotten.push((event.clone(), number))
            });
            assert!(
                forgotten
                    .into_iter()
                    .eq((first - 3..first).map(|number| (event(number), number)))
            );
            for number in 0..70 {
                assert_eq!(
                    history.borrow().get(number).cloned(),
                    (first..60).contains(&number).then(|| event(number))
                );
            }
            assert!(
                packed()
                    .after(event(first).revision)
                    .cloned()
                    .eq((first + 3..60).map(event))
            );
            assert_eq!(
                packed().tail(10 * weight(&event(0))),
                (18, (51..60).map(event).collect())
            );
        }
    }

    #[test]
    fn a_history_with_the_default_blocks_is_packed_and_read() {
        let history = RefCell::new(History::new(1, BLOCK_EVENTS));
        let count = 4 * BLOCK_EVENTS.get();
        (0..count).for_each(|number| history.borrow_mut().push(event(number)));
        assert!(pack(|| history.borrow_mut()) > 0);
        for number in 0..count {
            assert_eq!(history.borrow().get(number), Some(&event(number)));
        }
    }
}
