//! Reads the statistics of a cgroup.
//!
//! `libcgroups` parses the single values. Its method for all statistics is of no use here: it fails as a
//! whole without the `hugetlb` and `io` controllers, which systemd does not delegate to users.

use std::{collections::HashMap, fs, path::Path};

use libcgroups::stats::parse_single_value;
use skiff_runtime::supervisor::CgroupDirs;

use super::snapshot::{Counters, Memory, Throttling};

/// Returns `None` if the cgroup is gone or has no memory controller. Blocks.
pub(super) fn read(dirs: &CgroupDirs) -> Option<Counters> {
    let value = |dir: &Path, file| parse_single_value(&dir.join(file)).ok();
    let (cpu, cpu_ns, throttled_ns, usage, memory, keys);
    match dirs {
        CgroupDirs::V2(dir) => {
            (cpu, memory) = (table(&dir.join("cpu.stat"))?, table(&dir.join("memory.stat"))?);
            cpu_ns = cpu.get("usage_usec")? * 1000;
            throttled_ns = cpu.get("throttled_usec").map(|micros| micros * 1000);
            usage = value(dir, "memory.current")?;
            keys = ["inactive_file", "anon", "file"];
        }
        CgroupDirs::V1 {
            cpu: cpu_dir,
            cpuacct,
            memory: dir,
        } => {
            // The file is missing without CONFIG_CFS_BANDWIDTH.
            cpu = table(&cpu_dir.join("cpu.stat")).unwrap_or_default();
            memory = table(&dir.join("memory.stat"))?;
            cpu_ns = value(cpuacct, "cpuacct.usage")?;
            throttled_ns = cpu.get("throttled_time").copied();
            usage = value(dir, "memory.usage_in_bytes")?;
            keys = ["total_inactive_file", "total_rss", "total_cache"];
        }
    }
    let [inactive_file, rss, cache] = keys.map(|key| memory.get(key).copied().unwrap_or(0));
    let throttling = || {
        Some(Throttling {
            periods: *cpu.get("nr_periods")?,
            throttled_periods: *cpu.get("nr_throttled")?,
            throttled_ns: throttled_ns?,
        })
    };
    Some(Counters {
        cpu_ns,
        throttling: throttling(),
        memory: Memory {
            usage,
            working_set: usage.saturating_sub(inactive_file),
            rss,
            cache,
        },
    })
}

/// Reads lines of a key and a number.
fn table(path: &Path) -> Option<HashMap<String, u64>> {
    let entry = |line: &str| {
        let (key, value) = line.split_once(' ')?;
        Some((key.to_owned(), value.parse().ok()?))
    };
    Some(fs::read_to_string(path).ok()?.lines().filter_map(entry).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    const EXPECTED: Counters = Counters {
        cpu_ns: 5000,
        throttling: Some(Throttling {
            periods: 9,
            throttled_periods: 2,
            throttled_ns: 7000,
        }),
        memory: Memory {
            usage: 1000,
            working_set: 900,
            rss: 600,
            cache: 300,
        },
    };

    fn fixture(files: &[(&str, &str)]) -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        for (name, text) in files {
            fs::write(dir.path().join(name), text).unwrap();
        }
        dir
    }

    #[test]
    fn v2_needs_only_the_memory_controller() {
        let dir = fixture(&[
            (
                "cpu.stat",
                "usage_usec 5\nuser_usec 3\nnr_periods 9\nnr_throttled 2\nthrottled_usec 7\n",
            ),
            ("memory.current", "1000\n"),
            (
                "memory.stat",
                "anon 600\nfile 300\nfile_mapped 1\ninactive_file 100\n",
            ),
        ]);
        let dirs = CgroupDirs::V2(dir.path().into());
        assert_eq!(read(&dirs), Some(EXPECTED));

        fs::write(dir.path().join("cpu.stat"), "usage_usec 5\n").unwrap();
        let without_cpu_controller = Counters {
            throttling: None,
            ..EXPECTED
        };
        assert_eq!(read(&dirs), Some(without_cpu_controller));

        fs::remove_file(dir.path().join("memory.current")).unwrap();
        assert_eq!(read(&dirs), None);
    }

    #[test]
    fn v1_includes_child_cgroups() {
        let cpu = fixture(&[("cpu.stat", "nr_periods 9\nnr_throttled 2\nthrottled_time 7000\n")]);
        let cpuacct = fixture(&[("cpuacct.usage", "5000\n")]);
        let memory = fixture(&[
            ("memory.usage_in_bytes", "1000\n"),
            (
                "memory.stat",
                "cache 0\nrss 0\ninactive_file 0\ntotal_cache 300\ntotal_rss 600\ntotal_inactive_file 100\n",
            ),
        ]);
        let dirs = CgroupDirs::V1 {
            cpu: cpu.path().into(),
            cpuacct: cpuacct.path().into(),
            memory: memory.path().into(),
        };
        assert_eq!(read(&dirs), Some(EXPECTED));
    }
}
