//! Measures the machine.

use std::{fs, path::Path};

use skiff_pod::processes::proc_bytes;
use skiff_pod_spec::{Capacity, huge_pages::Pool};
use tracing::warn;

/// Measures the CPUs, the memory, the swap, the huge pages and the filesystem of `data_dir`.
pub(crate) fn capacity(data_dir: &Path, pods: u32) -> Capacity {
    let cpus = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    // A node that cannot measure a resource offers none of it.
    let storage = match nix::sys::statvfs::statvfs(data_dir) {
        Ok(stat) => stat.blocks().saturating_mul(stat.fragment_size()),
        Err(error) => {
            warn!(?data_dir, %error, "cannot measure the node's storage");
            0
        }
    };
    let meminfo = fs::read_to_string("/proc/meminfo").unwrap_or_else(|error| {
        warn!(%error, "cannot measure the node's memory");
        String::new()
    });
    let memory = proc_bytes(&meminfo, "MemTotal").unwrap_or(0);
    let swap = proc_bytes(&meminfo, "SwapTotal").unwrap_or(0);
    // A kernel without huge pages lacks the directory.
    let pools = fs::read_dir("/sys/kernel/mm/hugepages")
        .into_iter()
        .flatten()
        .flatten();
    Capacity {
        cpu_milli: i64::try_from(cpus).unwrap_or(1) * 1000,
        memory: i64::try_from(memory).unwrap_or(i64::MAX),
        swap: i64::try_from(swap).unwrap_or(i64::MAX),
        huge_pages: pools.filter_map(|entry| pool(&entry.path())).collect(),
        storage: i64::try_from(storage).unwrap_or(i64::MAX),
        pods,
    }
}

/// Reads a pool of huge pages from its directory, such as `hugepages-2048kB`.
fn pool(dir: &Path) -> Option<Pool> {
    let name = dir.file_name()?.to_str()?;
    let kib: u64 = name
        .strip_prefix("hugepages-")?
        .strip_suffix("kB")?
        .parse()
        .ok()?;
    let pages: u64 = fs::read_to_string(dir.join("nr_hugepages"))
        .ok()?
        .trim()
        .parse()
        .ok()?;
    Some(Pool {
        page_size: kib * 1024,
        bytes: (pages * kib * 1024).try_into().ok()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_machine_has_memory_and_processors() {
        let capacity = capacity(Path::new("/"), 110);
        assert!(capacity.cpu_milli >= 1000 && capacity.memory > 0 && capacity.storage > 0);
    }
}
