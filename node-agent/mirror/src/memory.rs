//! Bounds the memory that all passes of the process together spend on names and hard links.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use crate::{Error, error::Result};

/// The budget in units, which is enough for one pass over the largest tree.
const MAX_UNITS: usize = 144;
/// The size of a unit. Only whole units count, so one tenant's huge tree does not fail the passes over
/// ordinary ones.
const UNIT_BYTES: usize = 1 << 20;
static UNITS: AtomicUsize = AtomicUsize::new(0);

/// A share of the budget, which is returned when it is dropped.
#[derive(Default)]
pub struct Share(usize);

impl Share {
    pub fn grow_to(&mut self, bytes: usize) -> Result<()> {
        let more = (bytes / UNIT_BYTES).saturating_sub(self.0);
        if more > 0 {
            let taken = UNITS.try_update(Relaxed, Relaxed, |used| {
                Some(used + more).filter(|used| *used <= MAX_UNITS)
            });
            taken.map_err(|_| Error::NoMemory)?;
            self.0 += more;
        }
        Ok(())
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        UNITS.fetch_sub(self.0, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_share_delays_only_other_large_ones() {
        let mut first = Share::default();
        let mut second = Share::default();
        first.grow_to(MAX_UNITS * UNIT_BYTES).unwrap();
        second.grow_to(UNIT_BYTES - 1).unwrap();
        assert!(!second.grow_to(UNIT_BYTES).unwrap_err().is_permanent());
        drop(first);
        second.grow_to(UNIT_BYTES).unwrap();
    }
}
