//! Buffers for streams between nodes. A stream holds one only while it has bytes that their destination has
//! not taken.

use std::{
    cell::RefCell,
    ops::Range,
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
};

/// The sizes of the first batches in use and of further ones. Large batches save system calls and wake-ups,
/// and their number is limited because a stream whose reader has stopped keeps its batches.
const LARGE_BYTES: usize = 256 * 1024;
const LARGE_BATCHES: usize = 64;
const SMALL_BYTES: usize = 64 * 1024;
/// The unused buffers that a thread keeps: one for each direction of a stream.
const MAX_SPARE: usize = 2;

static IN_USE: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    static SPARE: RefCell<Vec<Box<[u8]>>> = const { RefCell::new(Vec::new()) };
}

/// A queue of bytes with a fixed capacity of at least 64 KiB.
pub struct Batch {
    buffer: Box<[u8]>,
    queued: Range<usize>,
}

impl Batch {
    /// Returns an empty batch, with a buffer that this thread has used before if possible.
    pub fn take() -> Self {
        let size = if IN_USE.fetch_add(1, Relaxed) < LARGE_BATCHES {
            LARGE_BYTES
        } else {
            SMALL_BYTES
        };
        let spare = SPARE
            .with_borrow_mut(Vec::pop)
            .filter(|spare| spare.len() == size);
        Self {
            buffer: spare.unwrap_or_else(|| vec![0; size].into()),
            queued: 0..0,
        }
    }

    /// Returns the queued bytes.
    pub fn bytes(&mut self) -> &mut [u8] {
        &mut self.buffer[self.queued.clone()]
    }

    /// Whether no bytes are queued.
    pub fn is_empty(&self) -> bool {
        self.queued.is_empty()
    }

    /// Moves the queued bytes to the front, and returns the space behind them. That space holds old data of
    /// other streams.
    pub fn room(&mut self) -> &mut [u8] {
        if self.queued.start > 0 {
            self.buffer.copy_within(self.queued.clone(), 0);
            self.queued = 0..self.queued.len();
        }
        &mut self.buffer[self.queued.end..]
    }

    /// Queues the first `count` bytes of [`Self::room`], all of which the caller must have written.
    pub fn commit(&mut self, count: usize) {
        self.queued.end += count;
    }

    /// Removes the first `count` queued bytes.
    pub fn consume(&mut self, count: usize) {
        self.queued.start += count;
    }
}

impl Drop for Batch {
    fn drop(&mut self) {
        IN_USE.fetch_sub(1, Relaxed);
        // The list is gone if the thread is ending.
        let _ = SPARE.try_with(|spare| {
            let mut spare = spare.borrow_mut();
            if spare.len() < MAX_SPARE {
                spare.push(std::mem::take(&mut self.buffer));
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_few_batches_are_large_and_a_thread_keeps_two() {
        let mut held = Vec::from_iter((0..3 * LARGE_BATCHES).map(|_| Batch::take()));
        for batch in &mut held[LARGE_BATCHES..] {
            assert_eq!(batch.room().len(), SMALL_BYTES);
        }
        drop(held);
        assert_eq!(SPARE.with_borrow(Vec::len), MAX_SPARE);
    }

    #[test]
    fn consumed_bytes_become_room_and_a_reused_batch_is_empty() {
        let mut batch = Batch::take();
        let capacity = batch.room().len();
        batch.room()[..5].copy_from_slice(b"hello");
        batch.commit(5);
        batch.consume(3);
        assert_eq!(batch.room().len(), capacity - 2);
        assert_eq!(batch.bytes(), b"lo");
        drop(batch);
        assert!(Batch::take().is_empty());
    }
}
