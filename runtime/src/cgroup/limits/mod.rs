//! Translates OCI resources into the files of cgroup v1 and v2.

mod v1;

use std::{collections::HashMap, fs, io, path::Path};

use libcgroups::common::{CgroupManager, ControllerOpt};
use oci_spec::runtime::{LinuxMemory, LinuxNetwork, LinuxRdma, LinuxResources};

use super::{Cgroup, Version, enable, systemd};
use crate::error::{Context, invalid};

/// Returns a note on limits that v2 lacks. They are ignored, as in runc.
fn unknown_to_v2(resources: &LinuxResources) -> Option<String> {
    let memory = resources.memory().unwrap_or_default();
    let cpu = resources.cpu().clone().unwrap_or_default();
    let ignored: Vec<&str> = [
        (memory.swappiness().is_some(), "memory.swappiness"),
        (
            memory.kernel_tcp().is_some_and(|limit| limit > 0),
            "memory.kernelTCP",
        ),
        (
            memory.disable_oom_killer() == Some(true),
            "memory.disableOOMKiller",
        ),
        (
            cpu.realtime_period().is_some_and(|time| time > 0),
            "cpu.realtimePeriod",
        ),
        (
            cpu.realtime_runtime().is_some_and(|time| time > 0),
            "cpu.realtimeRuntime",
        ),
        (resources.network().is_some(), "network"),
    ]
    .into_iter()
    .filter_map(|(asked, name)| asked.then_some(name))
    .collect();
    (!ignored.is_empty()).then(|| format!("not known to cgroup v2 and ignored: {}", ignored.join(", ")))
}

/// Returns the v2 memory files and their values; -1 is `max`. v2 counts swap separately. (`libcgroups` can
/// express neither zero swap nor a swap limit alone.)
fn memory_files(memory: &LinuxMemory) -> io::Result<Vec<(&'static str, i64)>> {
    let given = [memory.limit(), memory.swap(), memory.reservation()];
    let [limit, both, reservation] = given.map(Option::unwrap_or_default);
    let swap = match (limit, both) {
        (-1, 0) | (_, -1) => Some(-1),
        (_, 0) => None,
        (-1, both) => Some(both),
        (0, _) => return Err(invalid("unable to set swap limit without memory limit")),
        (limit, both) if both < limit => {
            return Err(invalid("memory+swap limit should be >= memory limit"));
        }
        (limit, both) => Some(both - limit),
    };
    let nonzero = |value: i64| (value != 0).then_some(value);
    let files = [
        ("memory.swap.max", swap),
        ("memory.max", nonzero(limit)),
        ("memory.low", nonzero(reservation)),
    ];
    Ok(files
        .into_iter()
        .filter_map(|(file, value)| Some((file, value?)))
        .collect())
}

/// Rejects leaf weights rather than ignoring them silently.
fn refuse_leaf_weights(resources: &LinuxResources) -> io::Result<()> {
    let Some(io) = resources.block_io() else {
        return Ok(());
    };
    let devices = io.weight_device().iter().flatten();
    let mut weights = devices
        .map(|device| device.leaf_weight())
        .chain([io.leaf_weight()]);
    if weights.any(|weight| weight.is_some_and(|weight| weight > 0)) {
        return Err(io::Error::other(
            "block I/O leaf weights are not available: Linux 5.0 removed them",
        ));
    }
    Ok(())
}

impl Cgroup {
    /// Enables the controllers of a v2 cgroup (a pod's) for its children, best effort.
    pub fn enable_for_children(&self) {
        if self.version == Version::V2 {
            // A limit whose controller is missing is reported when a child sets it.
            let _ = enable(&self.directories[0].1);
        }
    }

    /// Sets limits and returns notes on those that could not be applied. `filters` is the cache file of
    /// loaded device filters ([`super::devices`]).
    pub fn apply(&self, resources: &LinuxResources, filters: Option<&Path>) -> io::Result<Vec<String>> {
        if self.version == Version::V1 && resources.unified().as_ref().is_some_and(|u| !u.is_empty()) {
            return Err(invalid("invalid configuration: cannot use unified on cgroup v1"));
        }
        let mut files = resources.unified().iter().flat_map(|files| files.keys());
        if let Some(path) = files.find(|file| file.contains('/')) {
            return Err(invalid(format!(
                "unified resource {path:?} must be a file name (no slashes)"
            )));
        }
        let mut resources = resources.clone();
        let mut notes = Vec::new();
        if let Some(memory) = resources.memory_mut()
            && memory.kernel().is_some()
        {
            // As with runc: newer kernels have no such limit, and the specification advises against it.
            memory.set_kernel(None);
            notes.push("kernel memory settings are ignored".to_owned());
        }
        if resources.network().as_ref() == Some(&LinuxNetwork::default()) {
            resources.set_network(None);
        }
        let devices = resources.devices().clone();
        resources.set_devices(None);
        let rdma = resources.rdma().clone();
        resources.set_rdma(None);
        refuse_leaf_weights(&resources)?;
        if self.version == Version::V2 {
            notes.extend(unknown_to_v2(&resources));
        }
        if resources != LinuxResources::default() {
            self.check_usage(&resources)?;
            self.limit(&resources)?;
        }
        if let Some(rdma) = rdma {
            self.limit_rdma(&rdma)?;
        }
        if let Some(devices) = devices {
            notes.extend(self.limit_devices(&devices, filters)?);
        }
        Ok(notes)
    }

    fn limit(&self, resources: &LinuxResources) -> io::Result<()> {
        let (Some(unit), Version::V2) = (&self.unit, self.version) else {
            return self.write_limits(resources);
        };
        let dir = &self.directories[0].1;
        let before = systemd::limits(dir);
        self.write_limits(resources)?;
        unit.sync_limits(&before, dir)
    }

    fn write_limits(&self, resources: &LinuxResources) -> io::Result<()> {
        let done = match self.version {
            Version::None => Ok(()),
            Version::V1 => self.limit_v1(resources),
            Version::V2 => self.limit_v2(resources),
        };
        done.context(|| format!("set limits of cgroup {}", self.path.display()))
    }

    fn limit_v2(&self, resources: &LinuxResources) -> io::Result<()> {
        let mut resources = resources.clone();
        if let Some(memory) = resources.memory() {
            self.limit_memory(memory)?;
        }
        resources.set_memory(None);
        if let Some(io) = resources.block_io_mut()
            && let Some(weight) = io.weight().filter(|weight| *weight > 0)
        {
            self.set_io_weight(weight)?;
            io.set_weight(None);
        }
        if let Some(cpu) = resources.cpu_mut() {
            cpu.set_realtime_period(None).set_realtime_runtime(None);
            // As in runc, 0 means unset.
            cpu.set_quota(cpu.quota().filter(|quota| *quota != 0));
            cpu.set_period(cpu.period().filter(|period| *period != 0));
        }
        if let Some(pids) = resources.pids_mut()
            && pids.limit() == 0
        {
            // No limit, as on v1. `skiff oci` has replaced it by 1 where the configuration's version makes it
            // a limit.
            pids.set_limit(-1);
        }
        let rest = ControllerOpt {
            resources: &resources,
            disable_oom_killer: false,
            oom_score_adj: None,
            freezer_state: None,
        };
        let mount = self.mount_of(&self.directories[0].1).to_owned();
        libcgroups::v2::manager::Manager::new(mount, self.path.clone())
            .and_then(|manager| manager.apply(&rest))
            .map_err(|e| io::Error::other(e.to_string()))
    }

    fn limit_memory(&self, memory: &LinuxMemory) -> io::Result<()> {
        for (file, value) in memory_files(memory)? {
            let text = match value {
                -1 => "max".to_owned(),
                _ => value.to_string(),
            };
            // A kernel without swap has no file for it, and nothing to limit.
            let without_swap = |e: &io::Error| {
                e.kind() == io::ErrorKind::NotFound && file == "memory.swap.max" && value <= 0
            };
            if let Err(e) = self.write(file, &text)
                && !without_swap(&e)
            {
                return Err(e);
            }
        }
        Ok(())
    }

    /// Sets the v2 block I/O weight (`libcgroups` computes it with too few bits). Without BFQ the scale
    /// differs: 10 to 1000 maps to 1 to 10000.
    fn set_io_weight(&self, weight: u16) -> io::Result<()> {
        match self.write("io.bfq.weight", &weight.to_string()) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => {
                let wide = 1 + u64::from(weight.saturating_sub(10)) * 9999 / 990;
                self.write("io.weight", &wide.to_string())
            }
            done => done,
        }
    }

    /// Writes to an existing v2 file.
    fn write(&self, file: &str, text: &str) -> io::Result<()> {
        let path = self.directories[0].1.join(file);
        super::files::write(&path, text).context(|| format!("write {text:?} to {path:?}"))
    }

    /// Sets the RDMA limits; `libcgroups` does not support this controller.
    fn limit_rdma(&self, limits: &HashMap<String, LinuxRdma>) -> io::Result<()> {
        for (device, limit) in limits {
            let path = self
                .directory("rdma")
                .map(|dir| dir.join("rdma.max"))
                .filter(|path| path.exists())
                .ok_or_else(|| io::Error::other("the rdma controller is not available"))?;
            let mut line = device.clone();
            for (key, value) in [
                ("hca_handle", limit.hca_handles()),
                ("hca_object", limit.hca_objects()),
            ] {
                if let Some(value) = value {
                    line.push_str(&format!(" {key}={value}"));
                }
            }
            fs::write(&path, &line).context(|| format!("write {line:?} to {path:?}"))?;
        }
        Ok(())
    }

    /// With `checkBeforeUpdate`, rejects a memory limit below the current usage instead of letting processes
    /// be killed.
    fn check_usage(&self, resources: &LinuxResources) -> io::Result<()> {
        let Some(memory) = resources.memory() else {
            return Ok(());
        };
        let (Some(limit), Some(true)) = (memory.limit(), memory.check_before_update()) else {
            return Ok(());
        };
        let usage = self.memory_usage();
        if limit >= 0 && usage[0] > limit.unsigned_abs() {
            return Err(in_use(&limit.to_string(), usage));
        }
        Ok(())
    }

    /// Returns the current and the peak memory usage in bytes.
    fn memory_usage(&self) -> [u64; 2] {
        let files = match self.version {
            Version::V2 => ["memory.current", "memory.peak"],
            _ => ["memory.usage_in_bytes", "memory.max_usage_in_bytes"],
        };
        files.map(|file| {
            let path = self.directory("memory").map(|dir| dir.join(file));
            path.map_or(0, |path| super::stats::number(&path))
        })
    }
}

/// Builds runc's error for a limit below the current usage.
fn in_use(limit: &str, [usage, peak]: [u64; 2]) -> io::Error {
    io::Error::other(format!(
        "unable to set memory limit to {limit} (current usage: {usage}, peak usage: {peak})"
    ))
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;

    fn resources(json: serde_json::Value) -> LinuxResources {
        serde_json::from_value(json).unwrap()
    }

    fn nowhere(version: Version) -> Cgroup {
        Cgroup {
            version,
            directories: Vec::new(),
            path: PathBuf::new(),
            keep: 0,
            unit: None,
        }
    }

    #[test]
    fn what_v2_has_nothing_for_is_told() {
        let asked = resources(serde_json::json!({
            "memory": {"limit": 1 << 20, "swappiness": 0, "kernelTCP": 5, "disableOOMKiller": true},
            "cpu": {"shares": 5, "realtimePeriod": 5, "realtimeRuntime": 5}, "network": {"classID": 5},
        }));
        assert_eq!(
            unknown_to_v2(&asked).unwrap(),
            "not known to cgroup v2 and ignored: memory.swappiness, memory.kernelTCP, memory.disableOOMKiller, \
             cpu.realtimePeriod, cpu.realtimeRuntime, network"
        );
        let usual =
            serde_json::json!({"memory": {"limit": 1, "disableOOMKiller": false}, "cpu": {"quota": 5}});
        assert_eq!(unknown_to_v2(&resources(usual)), None);
    }

    #[test]
    fn memory_and_swap_are_apart_on_v2() {
        let files = |text: &str| memory_files(&serde_json::from_str(text).unwrap());
        let swap = "memory.swap.max";
        let max = "memory.max";
        let low = "memory.low";
        for (asked, expected) in [
            (r#"{"limit": 50, "swap": 90}"#, vec![(swap, 40), (max, 50)]),
            (r#"{"limit": 50, "swap": 50}"#, vec![(swap, 0), (max, 50)]),
            (r#"{"limit": 50, "reservation": 20}"#, vec![(max, 50), (low, 20)]),
            (r#"{"swap": -1}"#, vec![(swap, -1)]),
            (r#"{"limit": -1}"#, vec![(swap, -1), (max, -1)]),
            (r#"{"limit": -1, "swap": 90}"#, vec![(swap, 90), (max, -1)]),
        ] {
            assert_eq!(files(asked).unwrap(), expected, "{asked}");
        }
        for asked in [r#"{"swap": 90}"#, r#"{"limit": 50, "swap": 40}"#] {
            let refused = files(asked).unwrap_err().to_string();
            assert!(refused.contains("memory limit"), "{refused}");
        }
    }

    #[test]
    fn what_v2_has_no_word_for_does_not_stop_the_rest() {
        let mount = tempfile::tempdir().unwrap();
        let dir = mount.path().join("a");
        fs::create_dir(&dir).unwrap();
        for file in [
            "cgroup.controllers",
            "a/memory.max",
            "a/cpu.weight",
            "a/io.weight",
            "a/pids.max",
        ] {
            fs::write(mount.path().join(file), "").unwrap();
        }
        let cgroup = Cgroup {
            directories: vec![(String::new(), dir.clone())],
            path: "a".into(),
            ..nowhere(Version::V2)
        };
        // Without a file for swap.
        let asked = resources(serde_json::json!({
            "memory": {"limit": 1 << 20, "swap": 1 << 20}, "cpu": {"shares": 1024, "realtimePeriod": 5, "realtimeRuntime": 5},
            "blockIO": {"weight": 500}, "pids": {"limit": 0},
        }));
        cgroup.apply(&asked, None).unwrap();
        let read = |file: &str| fs::read_to_string(dir.join(file)).unwrap();
        let written = ["memory.max", "cpu.weight", "io.weight", "pids.max"].map(read);
        assert_eq!(written, ["1048576", "100", "4950", "max"]);
    }

    #[test]
    fn unified_files_lie_in_the_cgroup_itself() {
        let mount = tempfile::tempdir().unwrap();
        let dir = mount.path().join("a");
        fs::create_dir(&dir).unwrap();
        let other = mount.path().join("memory.max");
        for file in [&mount.path().join("cgroup.controllers"), &other] {
            fs::write(file, "").unwrap();
        }
        let cgroup = Cgroup {
            directories: vec![(String::new(), dir)],
            path: "a".into(),
            ..nowhere(Version::V2)
        };
        for file in [Path::new("../memory.max"), &other] {
            let asked = resources(serde_json::json!({"unified": {file.to_str().unwrap(): "5"}}));
            let refused = cgroup.apply(&asked, None).unwrap_err().to_string();
            assert!(refused.contains("no slashes"), "{refused}");
        }
        assert_eq!(fs::read_to_string(other).unwrap(), "");
    }

    #[test]
    fn huge_pages_are_limited_when_they_are_reserved_too() {
        let hierarchy = tempfile::tempdir().unwrap();
        let dir = hierarchy.path().join("a");
        fs::create_dir(&dir).unwrap();
        let cgroup = Cgroup {
            directories: vec![("hugetlb".into(), dir.clone())],
            path: "a".into(),
            ..nowhere(Version::V1)
        };
        let asked = resources(serde_json::json!({"hugepageLimits": [{"pageSize": "2MB", "limit": 4 << 20}]}));
        let files = ["hugetlb.2MB.limit_in_bytes", "hugetlb.2MB.rsvd.limit_in_bytes"];
        assert!(cgroup.apply(&asked, None).is_err());
        // Not every kernel has the second one.
        for file in files {
            fs::write(dir.join(file), "").unwrap();
            cgroup.apply(&asked, None).unwrap();
            assert_eq!(fs::read_to_string(dir.join(file)).unwrap(), "4194304");
        }
    }

    #[test]
    fn leaf_weights_are_refused() {
        for io in [
            serde_json::json!({"leafWeight": 10}),
            serde_json::json!({"weightDevice": [{"major": 8, "minor": 0, "leafWeight": 10}]}),
        ] {
            let asked = resources(serde_json::json!({"blockIO": io}));
            for version in [Version::V1, Version::V2] {
                let refused = nowhere(version).apply(&asked, None).unwrap_err();
                assert!(refused.to_string().contains("leaf weights"), "{refused}");
            }
        }
    }

    #[test]
    fn kernel_memory_is_told_and_ignored() {
        let asked = resources(serde_json::json!({"memory": {"kernel": 5}}));
        let told = nowhere(Version::None).apply(&asked, None).unwrap();
        assert_eq!(told, ["kernel memory settings are ignored"]);
    }
}
