//! Writing a checkpoint while clients write too.
//!
//! The log's fsyncs wait behind whatever the disk was given before: behind a whole checkpoint, if that is fsynced at its end only. So it goes
//! to the disk in steps, with pauses that are the log's. Not where nobody writes, as at a shutdown; and no longer once the log has
//! grown by an allowance, since it can't be dropped before the checkpoint is done.

use std::{
    io::{self, Write},
    sync::atomic::{AtomicU64, Ordering},
    time::{Duration, Instant},
};

/// What the disk is given at once: about a millisecond of an SSD's time.
const STEP_BYTES: usize = 256 << 10;
/// A pause is so many times as long as its step took, up to the longest.
const PAUSE_STEPS: u32 = 4;
const LONGEST_PAUSE: Duration = Duration::from_millis(10);

/// Flushes `out` in steps; flushing it must put what it has on the disk.
pub(crate) struct Paced<'a, W> {
    out: W,
    unflushed: usize,
    /// Bytes of all entries that were applied; how many at the last step, and up to how many there are steps.
    applied: &'a AtomicU64,
    seen: u64,
    allowed: u64,
}

impl<'a, W: Write> Paced<'a, W> {
    /// `allowance`: bytes by which `applied` may grow before the rest is written at once.
    pub fn new(out: W, applied: &'a AtomicU64, allowance: u64) -> Self {
        let seen = applied.load(Ordering::Relaxed);
        Self {
            out,
            unflushed: 0,
            applied,
            seen,
            allowed: seen.saturating_add(allowance),
        }
    }
}

impl<W: Write> Write for Paced<'_, W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let applied = self.applied.load(Ordering::Relaxed);
        if self.unflushed >= STEP_BYTES && self.seen < applied && applied <= self.allowed {
            let begun = Instant::now();
            self.flush()?;
            self.seen = applied;
            std::thread::sleep(LONGEST_PAUSE.min(PAUSE_STEPS * begun.elapsed()));
        }
        let written = self.out.write(bytes)?;
        self.unflushed += written;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.unflushed = 0;
        self.out.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_are_flushed_only_while_entries_are_applied_and_within_the_allowance() {
        let applied = AtomicU64::new(7);
        let out = io::BufWriter::with_capacity(100 * STEP_BYTES, Vec::new());
        let mut paced = Paced::new(out, &applied, 3);
        let flushed = [0, 0, 0, 1, 1, 1, 0, 0, 1].map(|more| {
            applied.fetch_add(more, Ordering::Relaxed);
            paced.write_all(&vec![0; STEP_BYTES / 2]).unwrap();
            paced.out.get_ref().len() / (STEP_BYTES / 2)
        });
        assert_eq!(flushed, [0, 0, 0, 3, 3, 5, 5, 5, 5]);
    }
}
