//! Cgroups managed by systemd: a transient scope per container (`--systemd-cgroup`).
//!
//! On v2 the container runs in the scope itself, and systemd is informed of its limits. On v1 it runs in a
//! child cgroup, which systemd leaves alone: on every reload, systemd would reset the scope's own device
//! rules to allow everything.

use std::{
    collections::HashMap,
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use serde::{Deserialize, Serialize};
use skiff_sys::{file::read, idmap::in_first_namespace};

use super::{
    Cgroup, Version,
    bus::{Manager, Properties, Value},
    hierarchy::TOP,
};
use crate::error::{Context, invalid};

/// The container's cgroup in its scope, on v1.
const V1_CHILD_CGROUP: &str = "container";

/// The scope of a container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Unit {
    slice: String,
    name: String,
    /// Whether the system manager owns the unit, rather than the user's manager.
    pub system: bool,
    /// Unit properties that the configuration requests.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    asked: Vec<(String, Value)>,
}

impl Cgroup {
    /// Returns the cgroup of the unit that `path` (`slice:prefix:name`) names; systemd creates it with its
    /// first process.
    ///
    /// # Errors
    /// If the path or a property is malformed, or systemd is not running; on v1, also for any user but root.
    pub(super) fn in_systemd_scope(
        path: &str,
        id: &str,
        annotations: Option<&HashMap<String, String>>,
    ) -> io::Result<Self> {
        let top = Path::new(TOP);
        let is_v2 = top.join("cgroup.controllers").exists();
        let system = uses_system_manager();
        // A user's manager has no controllers of v1.
        if !runs() || !(is_v2 || system) {
            return Err(invalid(
                "systemd cgroup flag passed, but systemd support for managing cgroups is not available",
            ));
        }
        // As with runc.
        let path = if path.is_empty() {
            format!(":skiff:{id}")
        } else {
            path.to_owned()
        };
        let parts: Vec<&str> = path.split(':').collect();
        let [slice, prefix, name] = parts[..] else {
            return Err(invalid(format!(
                "expected cgroupsPath to be of format \"slice:prefix:name\" for systemd cgroups, got {path:?} instead"
            )));
        };
        let slice = match slice {
            "" if system => "system.slice",
            "" => "user.slice",
            slice => slice,
        };
        let expanded = expand(slice)?;
        let above = if system {
            String::new()
        } else {
            Manager::connect(system)
                .and_then(|mut manager| manager.control_group())
                .context(|| "query the cgroup of the systemd user instance".into())?
        };
        let name = format!("{prefix}-{name}.scope");
        let relative = Path::new(above.trim_start_matches('/'))
            .join(expanded)
            .join(&name);
        let mut unit = Unit {
            slice: slice.to_owned(),
            name,
            system,
            asked: annotated_properties(annotations)?,
        };
        let keep = relative.components().count().saturating_sub(1);
        if is_v2 {
            return Ok(Cgroup {
                version: Version::V2,
                directories: vec![(String::new(), top.join(&relative))],
                keep,
                path: relative,
                unit: Some(unit),
            });
        }
        // systemd's default limit for a scope would apply in addition to the container's own.
        unit.asked
            .insert(0, ("TasksMax".to_owned(), Value::Number(u64::MAX)));
        Ok(Cgroup {
            keep,
            unit: Some(unit),
            ..Self::plan(
                &relative.join(V1_CHILD_CGROUP).to_string_lossy(),
                super::Origin::Root,
            )?
        })
    }

    /// Moves a process into the cgroup of `unit`, starting the unit if necessary.
    pub(super) fn attach_by_systemd(&self, unit: &Unit, pid: u32) -> io::Result<()> {
        if self.version == Version::V2 {
            return unit.attach(pid, self.directories[0].1.exists());
        }
        let exists = Path::new(TOP).join("systemd").join(&self.path).exists();
        unit.attach(pid, exists)?;
        if !exists {
            self.make_directories()?;
        }
        self.attach_by_files(pid)
    }
}

/// Whether this system was booted with systemd. Source: sd_booted(3).
pub(super) fn runs() -> bool {
    Path::new("/run/systemd/system").is_dir()
}

/// Extracts unit properties from the annotations, as runc does.
fn annotated_properties(annotations: Option<&HashMap<String, String>>) -> io::Result<Vec<(String, Value)>> {
    let all = annotations.into_iter().flatten();
    all.filter_map(|(key, text)| Some((key.strip_prefix("org.systemd.property.")?, text)))
        .map(|(name, text)| {
            let in_seconds = name.strip_suffix("Sec").filter(|rest| !rest.ends_with('U'));
            let read = match in_seconds {
                // systemd itself counts microseconds.
                Some(rest) => seconds(text).map(|value| (format!("{rest}USec"), value)),
                None => value(text).map(|value| (name.to_owned(), value)),
            };
            let is_name = name.len() > 2 && name.bytes().all(|b| b.is_ascii_alphabetic());
            match read {
                Some(property) if is_name => Ok(property),
                _ => Err(invalid(format!(
                    "annotation org.systemd.property.{name}={text} cannot be parsed"
                ))),
            }
        })
        .collect()
}

/// Parses the subset of GVariant's text format that scopes need: `true`, `5`, `uint64 5`, `'text'`,
/// `['text', 'text']`.
fn value(text: &str) -> Option<Value> {
    let quoted = |text: &str| {
        let text = text.trim();
        let inner = [text.strip_prefix('\''), text.strip_prefix('"')]
            .into_iter()
            .flatten()
            .next()?;
        let inner = inner.strip_suffix(text.chars().next()?)?;
        (!inner.contains(['\'', '"', '\\'])).then(|| inner.to_owned())
    };
    let text = text.trim();
    if let Some(list) = text.strip_prefix('[').and_then(|text| text.strip_suffix(']')) {
        return list
            .split(',')
            .map(quoted)
            .collect::<Option<_>>()
            .map(Value::Texts);
    }
    match text.strip_prefix("uint64 ") {
        Some(number) => number.trim().parse().ok().map(Value::Number),
        None => quoted(text)
            .map(Value::Text)
            .or_else(|| text.parse().ok().map(Value::Flag))
            .or_else(|| text.parse().ok().map(Value::Signed)),
    }
}

fn seconds(text: &str) -> Option<Value> {
    let number = text.trim().trim_start_matches("uint64 ");
    let seconds = Duration::try_from_secs_f64(number.trim().parse().ok()?).ok()?;
    Some(Value::Number(seconds.as_micros().try_into().ok()?))
}

/// Whether to use the system manager. We are root of a user namespace both under a rootless engine and on a
/// system that runs entirely in one; only the former has a user manager.
fn uses_system_manager() -> bool {
    let has_user_manager =
        || std::env::var_os("XDG_RUNTIME_DIR").is_some_and(|dir| Path::new(&dir).join("systemd").is_dir());
    rustix::process::geteuid().is_root() && (in_first_namespace() || !has_user_manager())
}

/// Expands a slice name into its path: `a-b.slice` is `a.slice/a-b.slice`.
fn expand(slice: &str) -> io::Result<PathBuf> {
    let wrong = || invalid(format!("invalid slice name: {slice}"));
    let name = slice
        .strip_suffix(".slice")
        .filter(|name| !name.contains('/'))
        .ok_or_else(wrong)?;
    let mut path = PathBuf::new();
    if name == "-" {
        return Ok(path);
    }
    let mut prefix = String::new();
    for part in name.split('-') {
        if part.is_empty() {
            return Err(wrong());
        }
        path.push(format!("{prefix}{part}.slice"));
        prefix.push_str(part);
        prefix.push('-');
    }
    Ok(path)
}

impl Unit {
    fn manager(&self) -> io::Result<Manager> {
        Manager::connect(self.system)
    }

    /// Moves a process into the scope, starting the scope if necessary.
    pub fn attach(&self, pid: u32, exists: bool) -> io::Result<()> {
        let yes = || Value::Flag(true);
        let done = self.manager().and_then(|mut manager| {
            if exists {
                return manager.attach(&self.name, pid);
            }
            let mut properties = vec![
                ("Slice", Value::Text(self.slice.clone())),
                ("PIDs", Value::Pids(vec![pid])),
                ("Delegate", yes()),
                ("DefaultDependencies", Value::Flag(false)),
                ("CPUAccounting", yes()),
                ("IOAccounting", yes()),
                ("MemoryAccounting", yes()),
                ("TasksAccounting", yes()),
                // Without this mode, the next container of this name would find the failed unit after an OOM
                // kill.
                ("CollectMode", Value::Text("inactive-or-failed".to_owned())),
            ];
            properties.extend(self.asked.iter().map(|(name, value)| (&**name, value.clone())));
            manager.start(&self.name, &properties)
        });
        done.context(|| format!("start a systemd unit for process {pid}: {}", self.name))
    }

    /// Sends systemd the limits of the cgroup in `dir` that differ from `before`, because systemd may rewrite
    /// all its settings for a controller at any time.
    pub fn sync_limits(&self, before: &Properties<'_>, dir: &Path) -> io::Result<()> {
        let mut changed = limits(dir);
        changed.retain(|now| !before.contains(now));
        if changed.is_empty() {
            return Ok(());
        }
        let group = dir.join("memory.oom.group");
        // The file is missing without the memory controller, and there is then no value to restore.
        let kills_all = read(&group).ok();
        // A systemd that does not know idle groups (before 252) refuses this, and leaves them alone.
        let (idle, changed): (Properties<'_>, _) = changed.into_iter().partition(|limit| *limit == IDLE);
        let applied = self.manager().and_then(|mut manager| {
            if !idle.is_empty() {
                let _ = manager.change(&self.name, &idle);
            }
            manager.change(&self.name, &changed)?;
            // systemd writes the files after it replies, but before it handles the next call.
            manager.control_group()
        });
        applied.context(|| format!("set the limits of systemd unit {}", self.name))?;
        // systemd overwrites `memory.oom.group` with the other files, and accepts no property for it at this
        // point.
        if let Some(kills_all) = kills_all
            && read(&group).is_ok_and(|now| now != kills_all)
        {
            std::fs::write(&group, &kills_all).context(|| format!("write {kills_all:?} to {group:?}"))?;
        }
        Ok(())
    }

    /// Stops the scope, unless systemd has already dropped it.
    pub fn stop(&self) {
        // Failures are ignored, because systemd collects an empty scope by itself.
        if let Ok(mut manager) = self.manager() {
            let _ = manager.stop(&self.name);
        }
    }
}

const IDLE: (&str, Value) = ("CPUWeight", Value::Number(0));

/// Reads the limits of a cgroup that have systemd properties. Source: systemd.resource-control(5),
/// org.freedesktop.systemd1(5).
pub(super) fn limits(dir: &Path) -> Properties<'static> {
    // The files of a controller that is not enabled are missing, and give no property.
    let text = |file: &str| Some(read(dir.join(file)).ok()?.trim().to_owned());
    let number = |text: &str| match text {
        "max" => Some(u64::MAX),
        text => text.parse().ok(),
    };
    let mut limits = Vec::new();
    for (file, name) in [
        ("memory.min", "MemoryMin"),
        ("memory.low", "MemoryLow"),
        ("memory.high", "MemoryHigh"),
        ("memory.max", "MemoryMax"),
        ("memory.swap.max", "MemorySwapMax"),
        ("pids.max", "TasksMax"),
        ("cpu.weight", "CPUWeight"),
    ] {
        limits.extend(text(file).and_then(|text| Some((name, Value::Number(number(&text)?)))));
    }
    if let Some(text) = text("io.weight")
        && let Some(weight) = text
            .lines()
            .find_map(|line| line.strip_prefix("default ")?.parse().ok())
    {
        limits.push(("IOWeight", Value::Number(weight)));
    }
    if let Some(text) = text("cpu.max")
        && let Some((quota, period)) = text.split_once(' ')
        && let (Some(quota), Some(period)) = (number(quota), number(period))
    {
        // systemd's quota is per second. Round it up, because the reverse conversion rounds down.
        let share = match quota {
            u64::MAX => quota,
            quota => (quota * 1_000_000).div_ceil(period.max(1)),
        };
        limits.push(("CPUQuotaPerSecUSec", Value::Number(share)));
        limits.push(("CPUQuotaPeriodUSec", Value::Number(period)));
    }
    for (file, name) in [
        ("cpuset.cpus", "AllowedCPUs"),
        ("cpuset.mems", "AllowedMemoryNodes"),
    ] {
        limits.extend(text(file).map(|text| (name, Value::Bytes(bits(&text)))));
    }
    limits
}

/// Converts a list like `0-2,8` to a bitmask, with 0 in the lowest bit of the first byte.
fn bits(list: &str) -> Vec<u8> {
    let mut bits = Vec::new();
    for one in super::stats::ranges(list).into_iter().map(usize::from) {
        bits.resize(bits.len().max(one / 8 + 1), 0);
        bits[one / 8] |= 1 << (one % 8);
    }
    bits
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slice_lies_below_those_its_name_begins_with() {
        assert_eq!(expand("system.slice").unwrap(), Path::new("system.slice"));
        assert_eq!(
            expand("a-b-c.slice").unwrap(),
            Path::new("a.slice/a-b.slice/a-b-c.slice")
        );
        assert_eq!(expand("-.slice").unwrap(), Path::new(""));
        for bad in ["", "x", "a/b.slice", "a--b.slice", ".slice"] {
            assert!(expand(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn annotations_are_properties_of_the_scope() {
        let read = |name: &str, text: &str| {
            let key = format!("org.systemd.property.{name}");
            annotated_properties(Some(&HashMap::from([(key, text.to_owned())])))
        };
        let texts = |texts: &[&str]| Value::Texts(texts.iter().map(|text| (*text).to_owned()).collect());
        for (name, text, becomes, value) in [
            (
                "TimeoutStopUSec",
                "uint64 5000000",
                "TimeoutStopUSec",
                Value::Number(5_000_000),
            ),
            (
                "TimeoutStopSec",
                "1.5",
                "TimeoutStopUSec",
                Value::Number(1_500_000),
            ),
            (
                "DefaultDependencies",
                "true",
                "DefaultDependencies",
                Value::Flag(true),
            ),
            ("KillSignal", "15", "KillSignal", Value::Signed(15)),
            (
                "CollectMode",
                "'inactive'",
                "CollectMode",
                Value::Text("inactive".into()),
            ),
            (
                "After",
                "['a.service', \"b.service\"]",
                "After",
                texts(&["a.service", "b.service"]),
            ),
        ] {
            assert_eq!(read(name, text).unwrap(), [(becomes.to_owned(), value)], "{name}");
        }
        for (name, text) in [
            ("X", "true"),
            ("Not-A-Name", "true"),
            ("After", "a.service"),
            ("After", "'a"),
        ] {
            assert!(read(name, text).is_err(), "{name}={text}");
        }
        assert_eq!(
            annotated_properties(Some(&HashMap::from([("other".into(), "x".into())]))).unwrap(),
            []
        );
    }

    #[test]
    fn systemd_is_told_what_the_files_say() {
        let dir = tempfile::tempdir().unwrap();
        for (file, text) in [
            ("memory.max", "67108864\n"),
            ("memory.high", "max\n"),
            ("cpu.max", "10001 30000\n"),
            ("cpu.weight", "0\n"),
            ("io.weight", "default 50\n8:0 70\n"),
            ("cpuset.cpus", "0-1,9\n"),
            ("cpuset.mems", "\n"),
        ] {
            std::fs::write(dir.path().join(file), text).unwrap();
        }
        let number = Value::Number;
        let expected = vec![
            ("MemoryHigh", number(u64::MAX)),
            ("MemoryMax", number(64 << 20)),
            IDLE,
            ("IOWeight", number(50)),
            ("CPUQuotaPerSecUSec", number(333_367)),
            ("CPUQuotaPeriodUSec", number(30_000)),
            ("AllowedCPUs", Value::Bytes(vec![3, 2])),
            ("AllowedMemoryNodes", Value::Bytes(vec![])),
        ];
        assert_eq!(limits(dir.path()), expected);
    }
}
