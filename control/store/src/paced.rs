//! Writing a checkpoint while clients write too.
//!
//! The log's fsyncs wait behind whatever the disk was given before: behind a whole checkpoint, if that is fsynced at its end only. So it goes
//! to the disk in steps, with pauses that are the log's. But the log can't be dropped before the checkpoint is done, so there is a schedule,
//! as in PostgreSQL (`checkpoint_completion_target`): done when the log has grown by an allowance. Behind it, steps are longer and there are no
//! pauses. Where nobody writes, as at a shutdown, the rest goes at once after a few steps.

use std::{
    io::{self, Write},
    sync::atomic::{AtomicU64, Ordering},
    time::{Duration, Instant},
};

/// What the disk is given at once: about a millisecond of an SSD's time.
const STEP_BYTES: u64 = 256 << 10;
/// A pause is so many times as long as its step took, up to the longest.
const PAUSE_STEPS: u32 = 4;
const LONGEST_PAUSE: Duration = Duration::from_millis(10);
/// Steps without an applied entry that show that nobody writes. One does not: writers may be waiting for the disk.
const QUIET_STEPS: u32 = 8;

/// By when a checkpoint is to be done.
#[derive(Clone, Copy)]
pub(crate) struct Schedule {
    /// About how long it is.
    pub bytes: u64,
    /// Bytes of entries that may be applied meanwhile.
    pub allowance: u64,
}

/// Flushes `out` in steps; flushing it must put what it has on the disk.
pub(crate) struct Paced<'a, W> {
    out: W,
    schedule: Schedule,
    written: u64,
    flushed: u64,
    /// Bytes of all entries that were applied: now, at the beginning, and at the last look.
    applied: &'a AtomicU64,
    first: u64,
    seen: u64,
    quiet_steps: u32,
}

impl<'a, W: Write> Paced<'a, W> {
    pub fn new(out: W, applied: &'a AtomicU64, schedule: Schedule) -> Self {
        let first = applied.load(Ordering::Relaxed);
        Self {
            out,
            schedule,
            written: 0,
            flushed: 0,
            applied,
            first,
            seen: first,
            quiet_steps: 0,
        }
    }

    /// Whether somebody writes, and there is the time to let them go first.
    fn gives_way(&mut self) -> bool {
        let applied = self.applied.load(Ordering::Relaxed);
        if std::mem::replace(&mut self.seen, applied) < applied {
            self.quiet_steps = 0;
        }
        let done = self.written as f64 / self.schedule.bytes as f64;
        let due = (applied - self.first) as f64 / self.schedule.allowance as f64;
        self.quiet_steps < QUIET_STEPS && done >= due
    }
}

impl<W: Write> Write for Paced<'_, W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.written - self.flushed >= STEP_BYTES && self.gives_way() {
            let begun = Instant::now();
            self.flush()?;
            self.quiet_steps += 1;
            if self.gives_way() {
                std::thread::sleep(LONGEST_PAUSE.min(PAUSE_STEPS * begun.elapsed()));
            }
        }
        let written = self.out.write(bytes)?;
        self.written += written as u64;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.flushed = self.written;
        self.out.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many steps are on the disk after each, when so much is applied before it; one is on schedule.
    fn flushed<const N: usize>(more: [u64; N]) -> [usize; N] {
        let step = vec![0; STEP_BYTES as usize];
        let applied = AtomicU64::new(7);
        let schedule = Schedule {
            bytes: 16 * STEP_BYTES,
            allowance: 16,
        };
        let out = io::BufWriter::with_capacity(100 * step.len(), Vec::new());
        let mut paced = Paced::new(out, &applied, schedule);
        more.map(|more| {
            applied.fetch_add(more, Ordering::Relaxed);
            paced.write_all(&step).unwrap();
            paced.out.get_ref().len() / step.len()
        })
    }

    #[test]
    fn nothing_piles_up_while_writers_wait_for_the_disk() {
        assert_eq!(flushed([0, 1, 0, 0, 0, 1]), [0, 1, 2, 3, 4, 5]);
    }

    #[test]
    fn a_checkpoint_that_is_late_takes_longer_steps_until_it_has_caught_up() {
        assert_eq!(flushed([0, 1, 3, 0, 0, 1]), [0, 1, 1, 1, 4, 5]);
    }

    #[test]
    fn there_are_no_steps_for_as_long_as_nobody_writes() {
        let more = [0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1];
        assert_eq!(flushed(more), [0, 1, 2, 3, 4, 5, 6, 7, 8, 8, 8, 11]);
    }
}
