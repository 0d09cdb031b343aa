//! The resident memory of processes, for a pod that has no cgroup.

use skiff_pod::processes::{Process, proc_bytes, read_file};

use super::snapshot::Memory;

/// Returns the resident bytes of processes. Blocks.
pub(crate) fn resident_bytes(processes: &[Process]) -> u64 {
    memory(processes).working_set
}

/// Adds up the resident memory of processes. Blocks.
pub(super) fn memory(processes: &[Process]) -> Memory {
    let mut sum = Memory::default();
    for Process { pid, .. } in processes {
        let read = |file: &str, all, anonymous| {
            let text = read_file(*pid, file).ok()?;
            Some((proc_bytes(&text, all)?, proc_bytes(&text, anonymous).unwrap_or(0)))
        };
        // Pss counts pages that forked processes share once, but needs ptrace access.
        let found = read("smaps_rollup", "Pss", "Pss_Anon").or_else(|| read("status", "VmRSS", "RssAnon"));
        let (resident, anonymous) = found.unwrap_or_default();
        sum += Memory {
            usage: resident,
            working_set: resident,
            rss: anonymous,
            cache: resident.saturating_sub(anonymous),
        };
    }
    sum
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_process_has_resident_memory() {
        let own = Process {
            pid: std::process::id(),
            ..Process::default()
        };
        assert!(resident_bytes(&[own]) > 1 << 20);
    }
}
