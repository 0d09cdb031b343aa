//! Returns freed memory to the kernel after a burst of work. glibc keeps it otherwise, in the holes between
//! live allocations.

use std::time::Duration;

use nix::time::{ClockId, clock_gettime};
use skiff_control::Registry;

const INTERVAL: Duration = Duration::from_secs(5);
/// The least CPU time within one interval that counts as a burst.
const BURST: Duration = Duration::from_millis(250);
/// The CPU time within one interval from which a process trades memory for a faster allocator.
const BUSY: Duration = Duration::from_secs(1);
/// The least memory that compressing the history must free for a trim to follow.
const TRIM_BYTES: usize = 4 << 20;

/// Trims the heap whenever a burst has ended. Trimming locks the allocator, so it is not done under load. A
/// server passes its `registry`, whose history is compressed while it is quiet.
///
/// The process switches to mimalloc once it has been busy, which turns huge pages off for it and for its
/// later children. Containers keep their huge pages, because they descend from the spawner, which an agent
/// launches before it calls this function.
///
/// Unmaps the binary once as well, because most code that ran at the start never runs again. The rest faults
/// back in from the page cache.
pub async fn trim_after_bursts(registry: Option<Registry>) {
    let cpu_time = || clock_gettime(ClockId::CLOCK_PROCESS_CPUTIME_ID).map_or(Duration::ZERO, Duration::from);
    let mut before = cpu_time();
    let mut bursts = BurstDetector::default();
    tokio::time::sleep(INTERVAL).await;
    // The task fails only when the runtime is shutting down.
    let _ = tokio::task::spawn_blocking(release_startup_memory).await;
    loop {
        let used = cpu_time().saturating_sub(before);
        if used >= BUSY {
            skiff_allocator::use_mimalloc();
        }
        let has_ended = bursts.has_ended(used);
        if has_ended
            || (used < BURST
                && registry
                    .as_ref()
                    .is_some_and(|registry| registry.store().can_pack_history()))
        {
            let registry = registry.clone();
            // It fails only when the runtime is shutting down.
            let _ = tokio::task::spawn_blocking(move || release(registry.as_ref(), has_ended)).await;
        }
        before = cpu_time();
        tokio::time::sleep(INTERVAL).await;
    }
}

fn release(registry: Option<&Registry>, is_after_burst: bool) {
    let freed = registry.map_or(0, |registry| registry.store().pack_history());
    if is_after_burst || freed >= TRIM_BYTES {
        if let Some(registry) = registry {
            registry.forget_parsed();
        }
        skiff_sys::process::trim_heap();
        skiff_allocator::purge();
    }
}

/// Releases the code and the heap that only the start of the process needed.
fn release_startup_memory() {
    // A failure only costs memory.
    let _ = skiff_sys::process::forget_unused_pages();
    skiff_sys::process::trim_heap();
}

#[derive(Default)]
struct BurstDetector {
    /// The busiest interval since the last trim.
    peak: Duration,
}

impl BurstDetector {
    /// Takes the CPU time of an interval. A burst has ended when that is under a third of its peak.
    fn has_ended(&mut self, used: Duration) -> bool {
        let has_ended = self.peak >= BURST && used < self.peak / 3;
        self.peak = if has_ended { used } else { self.peak.max(used) };
        has_ended
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_heap_is_trimmed_once_after_a_burst_and_neither_idle_nor_under_steady_load() {
        let mut bursts = BurstDetector::default();
        let intervals = [20, 1, 4000, 3000, 4000, 30, 1, 20];
        let trims = intervals.map(|millis| bursts.has_ended(Duration::from_millis(millis)));
        assert_eq!(trims, [false, false, false, false, false, true, false, false]);
    }
}
