//! Translates OCI resources into the files of cgroup v1.
//!
//! `libcgroups` would rewrite the device rules on every update, and scan all mounts once per controller.

use std::{borrow::Cow, io};

use oci_spec::runtime::{LinuxBlockIo, LinuxCpu, LinuxMemory, LinuxResources};
use rustix::fs::Access;

use super::super::{Cgroup, files};
use crate::error::{Context, invalid};

/// File names, each prefixed with its controller, and their values.
struct Settings(Vec<(Cow<'static, str>, String)>);

impl Settings {
    fn add(&mut self, file: impl Into<Cow<'static, str>>, value: Option<impl ToString>) {
        self.0.extend(value.map(|value| (file.into(), value.to_string())));
    }

    /// Translates `resources`. `weight` is the block I/O weight file, if an I/O scheduler provides one.
    fn new(resources: &LinuxResources, weight: Option<&'static str>) -> io::Result<Self> {
        let mut all = Self(Vec::new());
        if let Some(memory) = resources.memory() {
            all.memory(memory)?;
        }
        if let Some(cpu) = resources.cpu() {
            all.cpu(cpu);
        }
        if let Some(pids) = resources.pids() {
            let limit = Some(pids.limit()).filter(|limit| *limit > 0);
            all.add(
                "pids.max",
                Some(limit.map_or_else(|| "max".into(), |limit| limit.to_string())),
            );
        }
        for pages in resources.hugepage_limits().iter().flatten() {
            let size = pages.page_size();
            if !size.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
                return Err(invalid(format!("{size:?} is not a huge page size")));
            }
            for counted in ["", ".rsvd"] {
                let file = format!("hugetlb.{size}{counted}.limit_in_bytes");
                all.add(file, Some(pages.limit()));
            }
        }
        if let Some(io) = resources.block_io() {
            all.block_io(io, weight)?;
        }
        if let Some(network) = resources.network() {
            all.add("net_cls.classid", network.class_id());
            for priority in network.priorities().iter().flatten() {
                // The kernel takes one at a time.
                let line = format!("{} {}", priority.name(), priority.priority());
                all.add("net_prio.ifpriomap", Some(line));
            }
        }
        Ok(all)
    }

    fn memory(&mut self, memory: &LinuxMemory) -> io::Result<()> {
        if let Some(swappiness) = memory.swappiness().filter(|percent| *percent > 100) {
            return Err(invalid(format!(
                "invalid memory swappiness value: {swappiness} (valid range is 0-100)"
            )));
        }
        let limit = memory.limit().filter(|limit| *limit != 0);
        let swap = memory.swap().filter(|limit| *limit != 0);
        self.add("memory.limit_in_bytes", limit);
        // Unlimited memory implies unlimited swap.
        self.add(
            "memory.memsw.limit_in_bytes",
            swap.or(limit.filter(|limit| *limit == -1)),
        );
        let reservation = memory.reservation().filter(|limit| *limit != 0);
        self.add("memory.soft_limit_in_bytes", reservation);
        self.add("memory.kmem.tcp.limit_in_bytes", memory.kernel_tcp());
        self.add("memory.oom_control", memory.disable_oom_killer().map(u8::from));
        self.add("memory.swappiness", memory.swappiness());
        Ok(())
    }

    fn cpu(&mut self, cpu: &LinuxCpu) {
        // As in runc, 0 means unset.
        let nonzero = |number: Option<u64>| number.filter(|number| *number != 0);
        let signed = |number: Option<i64>| number.filter(|number| *number != 0);
        self.add("cpu.idle", cpu.idle());
        self.add("cpu.shares", nonzero(cpu.shares()));
        self.add("cpu.cfs_period_us", nonzero(cpu.period()));
        self.add("cpu.cfs_quota_us", signed(cpu.quota()));
        self.add("cpu.cfs_burst_us", cpu.burst());
        self.add("cpu.rt_period_us", nonzero(cpu.realtime_period()));
        self.add("cpu.rt_runtime_us", signed(cpu.realtime_runtime()));
        let list = |list: &Option<String>| list.clone().filter(|list| !list.is_empty());
        self.add("cpuset.cpus", list(cpu.cpus()));
        self.add("cpuset.mems", list(cpu.mems()));
    }

    fn block_io(&mut self, io: &LinuxBlockIo, weight: Option<&'static str>) -> io::Result<()> {
        let all = io.weight().filter(|weight| *weight != 0);
        let devices = io.weight_device().iter().flatten();
        let each: Vec<String> = devices
            .filter_map(|device| {
                Some(format!(
                    "{}:{} {}",
                    device.major(),
                    device.minor(),
                    device.weight()?
                ))
            })
            .collect();
        if all.is_some() || !each.is_empty() {
            let file = weight.ok_or_else(|| {
                io::Error::other("block I/O weights are not available: no I/O scheduler supports them")
            })?;
            self.add(file, all);
            for line in each {
                self.add(format!("{file}_device"), Some(line));
            }
        }
        for (file, rates) in [
            ("read_bps", io.throttle_read_bps_device()),
            ("write_bps", io.throttle_write_bps_device()),
            ("read_iops", io.throttle_read_iops_device()),
            ("write_iops", io.throttle_write_iops_device()),
        ] {
            for rate in rates.iter().flatten() {
                let line = format!("{}:{} {}", rate.major(), rate.minor(), rate.rate());
                self.add(format!("blkio.throttle.{file}_device"), Some(line));
            }
        }
        Ok(())
    }
}

impl Cgroup {
    /// Writes the limits, and retries rejected ones once after the rest. Interdependent limits may need
    /// either order: the kernel rejects a period that exceeds the parent's share with the old quota, and a
    /// memory limit above the old memory+swap limit.
    pub(super) fn limit_v1(&self, resources: &LinuxResources) -> io::Result<()> {
        let mut weights = ["blkio.weight", "blkio.bfq.weight"].into_iter();
        let weight = weights.find(|file| {
            let path = self.directory("blkio").map(|dir| dir.join(file));
            path.is_some_and(|path| files::may(&path, Access::EXISTS))
        });
        let mut settings = Settings::new(resources, weight)?.0;
        settings.retain(|(file, value)| self.set(file, value).is_err());
        for (file, value) in &settings {
            self.set(file, value)?;
        }
        Ok(())
    }

    fn set(&self, file: &str, value: &str) -> io::Result<()> {
        let controller = file.split('.').next().unwrap_or(file);
        let dir = self.directory(controller);
        let path = dir.map(|dir| dir.join(file)).ok_or_else(|| {
            io::Error::other(format!(
                "cannot set {file}: the {controller} controller is not available"
            ))
        })?;
        // A kernel without swap accounting or hugetlb reservation accounting lacks the file.
        let dispensable = file.contains(".rsvd.") || (file.contains(".memsw.") && value == "-1");
        match files::write(&path, value) {
            Err(e) if e.kind() == io::ErrorKind::NotFound && dispensable => Ok(()),
            Err(e) if e.raw_os_error() == Some(libc::EBUSY) && file == "memory.limit_in_bytes" => {
                Err(super::in_use(value, self.memory_usage()))
            }
            done => done.context(|| format!("write {value:?} to {}", path.display())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(resources: serde_json::Value) -> Vec<(String, String)> {
        let resources = serde_json::from_value(resources).unwrap();
        let all = Settings::new(&resources, Some("blkio.bfq.weight")).unwrap().0;
        all.into_iter()
            .map(|(file, value)| (file.into_owned(), value))
            .collect()
    }

    fn set(file: &str, value: &str) -> (String, String) {
        (file.into(), value.into())
    }

    #[test]
    fn all_memory_is_all_swap() {
        let memory = |text: &str| {
            settings(serde_json::json!({"memory": serde_json::from_str::<serde_json::Value>(text).unwrap()}))
        };
        let limit = "memory.limit_in_bytes";
        let both = "memory.memsw.limit_in_bytes";
        assert_eq!(memory(r#"{"limit": -1}"#), [set(limit, "-1"), set(both, "-1")]);
        assert_eq!(memory(r#"{"limit": 5, "swap": 0}"#), [set(limit, "5")]);
        assert_eq!(memory(r#"{"swap": 9}"#), [set(both, "9")]);
    }

    #[test]
    fn each_interface_and_each_device_has_a_line() {
        let devices = serde_json::json!([{"major": 8, "minor": 0, "weight": 20}, {"major": 8, "minor": 16, "weight": 30}]);
        let priorities = serde_json::json!([{"name": "a", "priority": 1}, {"name": "b", "priority": 2}]);
        let asked = serde_json::json!({
            "blockIO": {"weight": 10, "weightDevice": devices}, "network": {"classID": 7, "priorities": priorities},
        });
        let device = "blkio.bfq.weight_device";
        let expected = [
            set("blkio.bfq.weight", "10"),
            set(device, "8:0 20"),
            set(device, "8:16 30"),
            set("net_cls.classid", "7"),
            set("net_prio.ifpriomap", "a 1"),
            set("net_prio.ifpriomap", "b 2"),
        ];
        assert_eq!(settings(asked), expected);
    }

    #[test]
    fn a_page_size_is_no_path() {
        let asked = serde_json::json!({"hugepageLimits": [{"pageSize": "/../../x", "limit": 1}]});
        assert!(Settings::new(&serde_json::from_value(asked).unwrap(), None).is_err());
    }
}
