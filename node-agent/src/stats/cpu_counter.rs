//! Cumulative CPU time of containers that have no cgroup.
//!
//! A sum over the living processes is no counter. The time of a process that exits moves to its parent only
//! if the parent is in the container and waits for it. Otherwise it vanishes, as with an exec or a parent
//! that ignores SIGCHLD. So this counter adds up increases instead.

use std::collections::HashMap;

use skiff_pod::processes::Process;

use super::host::NS_PER_TICK;

/// The CPU time of one container.
#[derive(Debug, Default)]
pub(super) struct CpuCounter {
    ticks: u64,
    /// The previous sample, by pid and start time.
    seen: HashMap<(u32, u64), Process>,
    /// Time of processes that exited before the previous sample, which no parent had taken over by then. A
    /// pass over `/proc` is not atomic, so it may still turn up in this one.
    unclaimed: u64,
}

impl CpuCounter {
    /// Takes the container's present processes, and returns the nanoseconds used since the previous call.
    pub fn advance(&mut self, processes: &[Process]) -> u64 {
        let key = |process: &Process| (process.pid, process.start_time);
        let mut own = 0;
        let mut reaped = 0;
        for process in processes {
            let before = self.seen.remove(&key(process)).unwrap_or_default();
            own += process.cpu.saturating_sub(before.cpu);
            reaped += process.reaped_cpu.saturating_sub(before.reaped_cpu);
        }
        // Time that was counted while a process lived must not count again in its parent.
        let exited: u64 = self.seen.values().map(|gone| gone.cpu + gone.reaped_cpu).sum();
        let increase = own + reaped.saturating_sub(exited + self.unclaimed);
        self.unclaimed = exited.saturating_sub(reaped.saturating_sub(self.unclaimed));
        self.seen = processes.iter().map(|process| (key(process), *process)).collect();
        self.ticks += increase;
        increase * NS_PER_TICK
    }

    pub fn total_ns(&self) -> u64 {
        self.ticks * NS_PER_TICK
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the total ticks after each sample of (pid, own ticks, ticks of reaped children).
    fn totals(samples: &[&[(u32, u64, u64)]]) -> Vec<u64> {
        let mut cpu_counter = CpuCounter::default();
        let process = |&(pid, cpu, reaped_cpu): &(u32, u64, u64)| Process {
            pid,
            cpu,
            reaped_cpu,
            ..Process::default()
        };
        let total = |sample: &&[_]| {
            cpu_counter.advance(&sample.iter().map(process).collect::<Vec<_>>());
            cpu_counter.ticks
        };
        samples.iter().map(total).collect()
    }

    #[test]
    fn a_reaped_child_counts_once_even_if_it_was_never_seen() {
        assert_eq!(
            totals(&[&[(1, 1, 0), (2, 50, 0)], &[(1, 2, 60)], &[(1, 2, 90)]]),
            [51, 62, 92]
        );
    }

    #[test]
    fn a_process_reaped_elsewhere_keeps_its_time_and_hides_no_other() {
        assert_eq!(
            totals(&[&[(1, 1, 0), (2, 50, 0)], &[(1, 5, 0)], &[(1, 9, 0)], &[(1, 9, 3)]]),
            [51, 55, 59, 62]
        );
    }

    #[test]
    fn a_child_reaped_during_a_pass_causes_no_spike() {
        assert_eq!(
            totals(&[&[(1, 0, 0), (2, 500, 0)], &[(1, 0, 0)], &[(1, 0, 503)]]),
            [500, 500, 503]
        );
    }
}
