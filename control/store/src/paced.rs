//! Paces the writing of a checkpoint while clients write too.
//!
//! The log's fsyncs queue behind earlier I/O: behind a whole checkpoint, if that is fsynced only at its end.
//! So a checkpoint is synced in steps, with pauses for the log. But the log cannot be compacted before the
//! checkpoint is done, so there is a schedule, as in PostgreSQL (`checkpoint_completion_target`): finish by
//! the time the log has grown by an allowance. Behind schedule, steps are longer and there are no pauses.
//! Without writers, as at shutdown, the rest is written at once after a few steps.

use std::{
    io::{self, Write},
    sync::atomic::{AtomicU64, Ordering},
    time::{Duration, Instant},
};

/// Bytes synced per step: about a millisecond on an SSD.
const STEP_BYTES: u64 = 256 << 10;
/// The length of a pause, as a multiple of its step's duration, up to a maximum.
const PAUSE_STEPS: u32 = 4;
const LONGEST_PAUSE: Duration = Duration::from_millis(10);
/// Steps without an applied entry after which the store counts as idle. One is not enough: writers may be
/// waiting for the disk.
const QUIET_STEPS: u32 = 8;

/// The deadline of a checkpoint.
#[derive(Clone, Copy)]
pub(crate) struct Schedule {
    /// The checkpoint's estimated size.
    pub bytes: u64,
    /// Bytes of entries that may be applied meanwhile.
    pub allowance: u64,
}

/// A writer that flushes `out` in steps. Flushing `out` must sync its data to disk.
pub(crate) struct PacedWriter<'a, W> {
    out: W,
    schedule: Schedule,
    written: u64,
    flushed: u64,
    /// Total bytes of applied entries: now, at the start, and at the last check.
    applied: &'a AtomicU64,
    first: u64,
    seen: u64,
    quiet_steps: u32,
}

impl<'a, W: Write> PacedWriter<'a, W> {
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

    /// Whether clients are writing, and the schedule leaves time to yield to them.
    fn should_yield(&mut self) -> bool {
        let applied = self.applied.load(Ordering::Relaxed);
        if std::mem::replace(&mut self.seen, applied) < applied {
            self.quiet_steps = 0;
        }
        let done = self.written as f64 / self.schedule.bytes as f64;
        let due = (applied - self.first) as f64 / self.schedule.allowance as f64;
        self.quiet_steps < QUIET_STEPS && done >= due
    }
}

impl<W: Write> Write for PacedWriter<'_, W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.written - self.flushed >= STEP_BYTES && self.should_yield() {
            let begun = Instant::now();
            self.flush()?;
            self.quiet_steps += 1;
            if self.should_yield() {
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

    /// Returns how many steps are on disk after each step, given the bytes applied before that step. One byte
    /// per step is on schedule.
    fn flushed<const N: usize>(more: [u64; N]) -> [usize; N] {
        let step = vec![0; STEP_BYTES as usize];
        let applied = AtomicU64::new(7);
        let schedule = Schedule {
            bytes: 16 * STEP_BYTES,
            allowance: 16,
        };
        let out = io::BufWriter::with_capacity(100 * step.len(), Vec::new());
        let mut paced = PacedWriter::new(out, &applied, schedule);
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
