//! Eviction signals and thresholds, in the syntax of the kubelet's `--eviction-hard`.

use std::{fmt, path::Path, str::FromStr};

use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use skiff_pod::pressure::Condition;
use skiff_pod_spec::quantity;
use skiff_replication::Floor;
use skiff_traffic::{DiskFloor, DiskSpace};

/// A measured quantity, in the order in which shortages are dealt with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Signal {
    Memory,
    NodeBytes,
    NodeInodes,
    ImageBytes,
    ImageInodes,
    Pids,
}

impl Signal {
    const ALL: [Self; 6] = [
        Self::Memory,
        Self::NodeBytes,
        Self::NodeInodes,
        Self::ImageBytes,
        Self::ImageInodes,
        Self::Pids,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::Memory => "memory.available",
            Self::NodeBytes => "nodefs.available",
            Self::NodeInodes => "nodefs.inodesFree",
            Self::ImageBytes => "imagefs.available",
            Self::ImageInodes => "imagefs.inodesFree",
            Self::Pids => "pid.available",
        }
    }

    /// Returns the resource name that messages use and that pods request.
    pub fn resource(self) -> &'static str {
        match self {
            Self::Memory => "memory",
            Self::NodeBytes | Self::ImageBytes => "ephemeral-storage",
            Self::NodeInodes | Self::ImageInodes => "inodes",
            Self::Pids => "pids",
        }
    }

    pub fn condition(self) -> Condition {
        match self {
            Self::Memory => Condition::Memory,
            Self::Pids => Condition::Pid,
            _ => Condition::Disk,
        }
    }

    /// Returns whether the signal is in bytes rather than a count.
    pub fn is_bytes(self) -> bool {
        matches!(self, Self::Memory | Self::NodeBytes | Self::ImageBytes)
    }

    /// Formats an amount as a Kubernetes quantity.
    pub fn format(self, amount: u64) -> String {
        if self.is_bytes() {
            quantity::binary(amount)
        } else {
            amount.to_string()
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Level {
    Amount(u64),
    Percent(f64),
    /// The smaller of 5 % and this amount: a share alone would waste tens of gigabytes of a large disk.
    Default(u64),
}

/// The level below which a signal means pressure.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Threshold {
    pub signal: Signal,
    level: Level,
}

impl Threshold {
    /// Returns the level in the signal's unit.
    pub fn amount(self, capacity: u64) -> u64 {
        match self.level {
            Level::Amount(amount) => amount,
            Level::Percent(percent) => (capacity as f64 * percent / 100.0) as u64,
            Level::Default(most) => most.min(capacity / 20),
        }
    }

    /// Returns the usage below which a pod is left alone. On a shared machine the cause of a full disk is
    /// often no pod at all, so the defaults spare pods whose eviction would free next to nothing. Explicit
    /// thresholds spare none, like the kubelet's.
    pub fn negligible_usage(self) -> u64 {
        match (self.level, self.signal) {
            (Level::Default(_), Signal::NodeBytes | Signal::ImageBytes) => 1 << 20,
            (Level::Default(_), Signal::NodeInodes | Signal::ImageInodes) => 200,
            _ => 0,
        }
    }
}

/// Hard eviction thresholds, such as `memory.available<500Mi,nodefs.available<10%`. Signals that a parsed
/// text does not name have no threshold.
#[derive(Clone, Debug, PartialEq)]
pub struct Thresholds(Vec<Threshold>);

impl Thresholds {
    pub(super) fn iter(&self) -> impl Iterator<Item = Threshold> {
        self.0.iter().copied()
    }

    /// Returns the levels for the filesystem of the data directory.
    pub(crate) fn floor(&self, data_dir: &Path) -> Floor {
        // A filesystem that cannot be measured causes no eviction either, so there is no level to keep.
        let Ok(disk) = nix::sys::statvfs::statvfs(data_dir) else {
            return Floor::default();
        };
        let capacity = disk.blocks().saturating_mul(disk.fragment_size());
        let DiskSpace { bytes, inodes } = self.for_size(DiskSpace {
            bytes: capacity,
            inodes: disk.files(),
        });
        Floor {
            capacity,
            bytes,
            inodes,
        }
    }

    /// Returns the signals with their levels, except the default levels that the kubelet's syntax cannot
    /// express.
    pub(crate) fn levels(&self) -> impl Iterator<Item = (&'static str, String)> {
        self.iter().filter_map(|Threshold { signal, level }| match level {
            Level::Amount(amount) => Some((signal.name(), signal.format(amount))),
            Level::Percent(percent) => Some((signal.name(), format!("{percent}%"))),
            Level::Default(_) => None,
        })
    }
}

impl DiskFloor for Thresholds {
    fn for_size(&self, size: DiskSpace) -> DiskSpace {
        let level = |signals: [Signal; 2], capacity| {
            let named = self
                .iter()
                .filter(|threshold| signals.contains(&threshold.signal));
            named
                .map(|threshold| threshold.amount(capacity))
                .max()
                .unwrap_or(0)
        };
        DiskSpace {
            bytes: level([Signal::NodeBytes, Signal::ImageBytes], size.bytes),
            inodes: level([Signal::NodeInodes, Signal::ImageInodes], size.inodes),
        }
    }
}

impl Default for Thresholds {
    fn default() -> Self {
        let threshold = |signal| Threshold {
            signal,
            level: match signal {
                Signal::Memory => Level::Amount(100 << 20),
                Signal::NodeBytes | Signal::ImageBytes => Level::Default(1 << 30),
                Signal::NodeInodes | Signal::ImageInodes => Level::Default(10_000),
                Signal::Pids => Level::Default(500),
            },
        };
        Self(Signal::ALL.map(threshold).into())
    }
}

/// The word that stands for [`Thresholds::default`], which the kubelet's syntax cannot express.
const DEFAULT: &str = "default";

impl fmt::Display for Thresholds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self == Self::default() {
            return f.write_str(DEFAULT);
        }
        let each = self.levels().map(|(signal, level)| format!("{signal}<{level}"));
        f.write_str(&each.collect::<Vec<_>>().join(","))
    }
}

/// Why a text is not a list of thresholds.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ThresholdError {
    /// An entry has no `<`.
    #[error("{0:?} is not SIGNAL<QUANTITY or SIGNAL<PERCENT% (quote the < in a shell)")]
    Syntax(String),
    /// The signal is unknown.
    #[error("unknown eviction signal {0:?}; use one of {all}", all = Signal::ALL.map(Signal::name).join(", "))]
    Signal(String),
    /// The level is malformed or out of range.
    #[error("{0:?} is neither a positive quantity nor a percentage from 0% to 100%")]
    Level(String),
    /// A signal occurs twice.
    #[error("{0} has more than one threshold")]
    Repeated(&'static str),
}

impl FromStr for Thresholds {
    type Err = ThresholdError;

    fn from_str(text: &str) -> Result<Self, ThresholdError> {
        if text == DEFAULT {
            return Ok(Self::default());
        }
        let entries = text.split(',').map(str::trim).filter(|entry| !entry.is_empty());
        let mut all = entries.map(parse).collect::<Result<Vec<_>, _>>()?;
        all.sort_by_key(|threshold| threshold.signal);
        if let Some(pair) = all.windows(2).find(|pair| pair[0].signal == pair[1].signal) {
            return Err(ThresholdError::Repeated(pair[0].signal.name()));
        }
        // Both 0% and 100% disable a signal in the kubelet.
        all.retain(|threshold| ![Level::Percent(0.0), Level::Percent(100.0)].contains(&threshold.level));
        Ok(Self(all))
    }
}

fn parse(entry: &str) -> Result<Threshold, ThresholdError> {
    let (name, value) = entry
        .split_once('<')
        .ok_or_else(|| ThresholdError::Syntax(entry.into()))?;
    let name = name.trim();
    let value = value.trim();
    let signal = Signal::ALL.into_iter().find(|signal| signal.name() == name);
    let level = match value.strip_suffix('%') {
        Some(percent) => (percent.parse().ok())
            .filter(|percent| (0.0..=100.0).contains(percent))
            .map(Level::Percent),
        None => quantity::value(&Quantity(value.into()))
            .filter(|amount| *amount > 0)
            .map(|amount| Level::Amount(amount.unsigned_abs())),
    };
    Ok(Threshold {
        signal: signal.ok_or_else(|| ThresholdError::Signal(name.into()))?,
        level: level.ok_or_else(|| ThresholdError::Level(value.into()))?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thresholds_parse_and_print_in_the_kubelets_syntax() {
        for (text, printed) in [
            (
                "nodefs.available<7.5%, memory.available<0.5Gi",
                "memory.available<512Mi,nodefs.available<7.5%",
            ),
            (
                "pid.available<1Ki,imagefs.available<100%,nodefs.inodesFree<0%",
                "pid.available<1024",
            ),
            ("", ""),
            ("default", "default"),
        ] {
            let parsed: Thresholds = text.parse().unwrap();
            assert_eq!(parsed.to_string(), printed);
            assert_eq!(printed.parse(), Ok(parsed));
        }
    }

    #[test]
    fn bad_thresholds_are_named() {
        for (text, message) in [
            ("memory.available", "is not SIGNAL<QUANTITY"),
            ("memory.available>1Gi", "is not SIGNAL<QUANTITY"),
            ("memory<1Gi", "use one of memory.available, "),
            ("memory.available<-1", "\"-1\" is neither"),
            ("memory.available<101%", "\"101%\" is neither"),
            ("memory.available<NaN%", "is neither"),
            ("memory.available<1GB", "is neither"),
            ("pid.available<1,pid.available<2", "more than one"),
        ] {
            let error = text.parse::<Thresholds>().unwrap_err().to_string();
            assert!(error.contains(message), "{text}: {error}");
        }
    }

    #[test]
    fn the_floor_of_a_disk_is_its_highest_threshold() {
        let size = DiskSpace {
            bytes: 100 << 30,
            inodes: 1000,
        };
        for (text, bytes, inodes) in [
            ("default", 1 << 30, 50),
            ("nodefs.available<10%,imagefs.available<2Gi", 10 << 30, 0),
            (
                "nodefs.available<1%,imagefs.available<2Gi,nodefs.inodesFree<20%",
                2 << 30,
                200,
            ),
            ("memory.available<1Gi", 0, 0),
        ] {
            let floor = text.parse::<Thresholds>().unwrap().for_size(size);
            assert_eq!(floor, DiskSpace { bytes, inodes }, "{text}");
        }
    }

    #[test]
    fn the_default_keeps_a_gibibyte_of_a_large_disk_and_a_twentieth_of_a_small_one() {
        let disk = Thresholds::default()
            .iter()
            .find(|one| one.signal == Signal::NodeBytes)
            .unwrap();
        assert_eq!(disk.amount(1 << 40), 1 << 30);
        assert_eq!(disk.amount(400 << 20), 20 << 20);
    }
}
