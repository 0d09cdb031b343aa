//! Measures the signals and derives the Node's pressure conditions from them.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
    time::{Duration, Instant},
};

use skiff_pod::pressure::Condition;

use super::threshold::{Signal, Threshold, Thresholds};

/// Bounds of the delay between two measurements. The upper one is the kubelet's fixed interval.
const MIN_INTERVAL: Duration = Duration::from_millis(500);
pub(super) const MAX_INTERVAL: Duration = Duration::from_secs(10);

/// The fastest consumption per second that the interval allows for.
const BYTES_PER_SECOND: u64 = 1 << 30;
const ITEMS_PER_SECOND: u64 = 5000;

/// A signal's value beside its threshold, in the signal's unit.
#[derive(Clone, Copy, Debug)]
pub(super) struct Observation {
    pub threshold: Threshold,
    pub level: u64,
    pub available: u64,
}

/// Signals that are measured together.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Group {
    Disks,
    MemoryAndPids,
}

impl Observation {
    pub fn is_low(&self) -> bool {
        self.available < self.level
    }
}

/// Measures the signals of one group. Blocks for the disks. Signals that the system does not report are left
/// out, such as inodes on btrfs.
pub(super) fn observe(thresholds: &Thresholds, data_dir: &Path, group: Group) -> Vec<Observation> {
    let observe = |threshold: Threshold| {
        let (available, capacity) = measure(threshold.signal, data_dir)?;
        (capacity > 0).then(|| Observation {
            threshold,
            level: threshold.amount(capacity),
            available,
        })
    };
    let is_wanted = |threshold: &Threshold| match threshold.signal.condition() {
        Condition::Disk => group == Group::Disks,
        Condition::Memory | Condition::Pid => group == Group::MemoryAndPids,
    };
    thresholds.iter().filter(is_wanted).filter_map(observe).collect()
}

/// Returns the available amount and the capacity. A signal that cannot be read gives `None`, and evicts no
/// pod.
fn measure(signal: Signal, data_dir: &Path) -> Option<(u64, u64)> {
    let disk = |dir: &Path| {
        let disk = rustix::fs::statvfs(dir).ok()?;
        let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
        Some(if signal.is_bytes() {
            (bytes(disk.f_bavail), bytes(disk.f_blocks))
        } else {
            (disk.f_favail, disk.f_files)
        })
    };
    match signal {
        Signal::Memory => {
            let meminfo = fs::read_to_string("/proc/meminfo").ok()?;
            let bytes = |name| skiff_pod::processes::proc_bytes(&meminfo, name);
            bytes("MemAvailable").zip(bytes("MemTotal"))
        }
        Signal::NodeBytes | Signal::NodeInodes => disk(data_dir),
        Signal::ImageBytes | Signal::ImageInodes => disk(&data_dir.join("images")),
        Signal::Pids => {
            let sysctl = |name: &str| -> Option<u64> {
                let text = fs::read_to_string(Path::new("/proc/sys/kernel").join(name)).ok()?;
                text.trim().parse().ok()
            };
            let capacity = sysctl("pid_max")?.min(sysctl("threads-max")?);
            // The fourth field is "runnable/existing" threads. Source: proc_loadavg(5).
            let load = fs::read_to_string("/proc/loadavg").ok()?;
            let threads: u64 = load.split(['/', ' ']).nth(4)?.parse().ok()?;
            Some((capacity.saturating_sub(threads), capacity))
        }
    }
}

/// Returns the delay until the next measurement: short only while a signal is close to its threshold.
pub(super) fn interval(observations: &[Observation]) -> Duration {
    let until_low = observations.iter().map(|observation| {
        let rate = if observation.threshold.signal.is_bytes() {
            BYTES_PER_SECOND
        } else {
            ITEMS_PER_SECOND
        };
        Duration::from_secs(observation.available.saturating_sub(observation.level) / rate)
    });
    until_low.fold(MAX_INTERVAL, Duration::min).max(MIN_INTERVAL)
}

/// When each condition was last observed.
#[derive(Debug, Default)]
pub(super) struct History(BTreeMap<Condition, Instant>);

impl History {
    /// Records observations and returns the conditions to report. One ends a `transition` period after it was
    /// last observed.
    pub fn record(
        &mut self,
        observations: &[Observation],
        now: Instant,
        transition: Duration,
    ) -> BTreeSet<Condition> {
        self.0.retain(|_, seen| now.duration_since(*seen) < transition);
        let low = observations.iter().filter(|observation| observation.is_low());
        self.0
            .extend(low.map(|low| (low.threshold.signal.condition(), now)));
        self.0.keys().copied().collect()
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::node::eviction::Thresholds;

    pub fn observation(threshold: &str, available: u64) -> Observation {
        let threshold = threshold.parse::<Thresholds>().unwrap().iter().next().unwrap();
        Observation {
            threshold,
            level: threshold.amount(0),
            available,
        }
    }

    #[test]
    fn a_condition_outlasts_its_cause_by_the_transition_period() {
        let start = Instant::now();
        let mut history = History::default();
        let mut at = |seconds, available| {
            let now = start + Duration::from_secs(seconds);
            let observed = [observation("pid.available<100", available)];
            history
                .record(&observed, now, Duration::from_secs(30))
                .contains(&Condition::Pid)
        };
        assert!(!at(0, 100));
        assert!(at(1, 99));
        assert!(at(20, 99));
        assert!(at(49, 100));
        assert!(!at(50, 100));
    }

    #[test]
    fn signals_are_measured_more_often_near_a_threshold() {
        let with = |available| interval(&[observation("nodefs.available<1Gi", available)]);
        assert_eq!(with(100 << 30), MAX_INTERVAL);
        assert_eq!(with(4 << 30), Duration::from_secs(3));
        assert_eq!(with(0), MIN_INTERVAL);
    }

    #[test]
    fn the_machine_reports_memory_disk_and_pids() {
        for signal in [Signal::Memory, Signal::NodeBytes, Signal::Pids] {
            let (available, capacity) = measure(signal, Path::new("/")).unwrap();
            assert!(available < capacity, "{signal:?}: {available} of {capacity}");
        }
    }
}
