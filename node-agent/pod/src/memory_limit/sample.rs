//! Measures the memory that a cgroup would be charged for, and that the kernel could not reclaim without
//! swap. A container is killed on this figure, so every doubt lowers it. Source: Linux,
//! Documentation/filesystems/proc.rst.

use std::{
    collections::HashMap,
    fs::File,
    io::{self, BufRead, BufReader},
    os::unix::fs::MetadataExt as _,
    path::Path,
};

use nix::sys::statfs::{TMPFS_MAGIC, statfs};

use crate::processes::{Process, proc_bytes, read_file};

/// The names in `smaps` of shared memory that is no file of a volume or of an image.
const SHARED_MEMORY: [&str; 4] = ["/dev/zero (deleted)", "/memfd:", "/SYSV", "[anon_shmem:"];

/// The processes of one container, with the kernel's counters of their memory.
#[derive(Debug)]
pub(super) struct Usage(Vec<(Process, Counters)>);

/// Bytes that are cheap to read, but in which a shared page counts once for each process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Counters {
    anonymous: u64,
    shared: u64,
    swapped: u64,
}

impl Counters {
    /// Returns `None` for a process that has exited.
    fn read(pid: u32) -> Option<Self> {
        let status = read_file(pid, "status").ok()?;
        Some(Self {
            anonymous: proc_bytes(&status, "RssAnon")?,
            shared: proc_bytes(&status, "RssShmem").unwrap_or(0),
            swapped: proc_bytes(&status, "VmSwap").unwrap_or(0),
        })
    }
}

impl Usage {
    /// Reads the counters of the processes that still exist. Blocks.
    pub fn read(processes: &[Process]) -> Self {
        let read = |process: &Process| Some((*process, Counters::read(process.pid)?));
        Self(processes.iter().filter_map(read).collect())
    }

    /// Returns a number of bytes that the usage does not exceed.
    pub fn upper_bound(&self) -> u64 {
        let all = self.0.iter();
        all.map(|(_, own)| own.anonymous + own.shared + own.swapped).sum()
    }

    /// Returns the usage in bytes, for which the kernel walks the page tables. Blocks.
    pub fn measure(&self) -> u64 {
        let by_pid: HashMap<u32, Counters> = self.0.iter().map(|(one, own)| (one.pid, *own)).collect();
        // A child of vfork(2) shows all memory of its parent as its own.
        let is_parents = |process: &Process, own: &Counters| {
            by_pid.get(&process.parent).is_some_and(|parents| {
                skiff_sys::process::share_memory(process.parent, process.pid).unwrap_or(own == parents)
            })
        };
        let distinct = self.0.iter().filter(|(process, own)| !is_parents(process, own));
        let first_pass: Vec<_> = distinct
            .map(|(process, own)| (process.pid, own, proportional(process.pid, own)))
            .collect();
        // If a process exits during a pass, its share of a page is counted again for those that are read
        // after it. The second pass finds it gone.
        let mut sum = 0;
        let mut largest_hidden = 0;
        for (pid, own, first) in first_pass {
            if let (Ok(first), Ok(second)) = (first, proportional(pid, own)) {
                sum += first.min(second);
            } else if let Some(now) = Counters::read(pid) {
                // An AppArmor profile or the kernel's configuration hides the mappings.
                largest_hidden = largest_hidden.max(now.anonymous);
            }
        }
        sum.max(largest_hidden)
    }
}

/// Returns the bytes of a process, with each page divided among the processes that map it.
fn proportional(pid: u32, counters: &Counters) -> io::Result<u64> {
    let private = anonymous(&read_file(pid, "smaps_rollup")?);
    if counters.shared == 0 {
        return Ok(private);
    }
    Ok(private + shared(BufReader::new(File::open(format!("/proc/{pid}/smaps"))?))?)
}

/// Returns the anonymous memory in `smaps_rollup`. The kernel may drop the pages that an allocator has
/// returned with `MADV_FREE`, so they do not count.
fn anonymous(rollup: &str) -> u64 {
    let bytes = |name| proc_bytes(rollup, name).unwrap_or(0);
    bytes("Pss_Anon").saturating_sub(bytes("LazyFree")) + bytes("SwapPss")
}

/// Adds up the mappings of [`SHARED_MEMORY`] in `smaps`. `Pss_Shmem` would include the programs of an image
/// that is stored on a tmpfs.
fn shared(smaps: impl BufRead) -> io::Result<u64> {
    let mut sum = 0;
    let mut is_counted = false;
    for line in smaps.split(b'\n') {
        let line = line?;
        let line = String::from_utf8_lossy(&line);
        let columns: Vec<&str> = line.splitn(6, ' ').collect();
        if columns[0].ends_with(':') {
            if is_counted {
                sum += proc_bytes(&line, "Pss").unwrap_or(0);
            }
        } else if let [_, permissions, _, _, _, name] = columns[..] {
            let is_memory = SHARED_MEMORY
                .iter()
                .any(|kind| name.trim_start().starts_with(kind));
            // The written pages of a private mapping are anonymous, and counted already.
            is_counted = is_memory && permissions.ends_with('s');
        } else {
            is_counted = false;
        }
    }
    Ok(sum)
}

/// Returns the bytes in use on the tmpfs that is mounted at `path`, or zero if there is none. Blocks.
pub(super) fn tmpfs_bytes(path: &Path) -> u64 {
    let used = || {
        let is_mounted = path.metadata().ok()?.dev() != path.parent()?.metadata().ok()?.dev();
        let found = statfs(path).ok()?;
        if !is_mounted || found.filesystem_type() != TMPFS_MAGIC {
            return None;
        }
        Some(found.blocks().saturating_sub(found.blocks_free()) * found.block_size().unsigned_abs())
    };
    used().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_cache_and_freed_pages_do_not_count() {
        let rollup = "Rss: 900 kB\nPss: 700 kB\nPss_Anon: 100 kB\nPss_File: 550 kB\nPss_Shmem: 50 kB\n\
                      Anonymous: 300 kB\nLazyFree: 30 kB\nSwap: 8 kB\nSwapPss: 4 kB\n";
        assert_eq!(anonymous(rollup), 74 << 10);
    }

    #[test]
    fn shared_memory_counts_but_mapped_files_do_not() {
        let mappings = [
            ("rw-s", "/dev/zero (deleted)", 1),
            ("rw-s", "/memfd:pool (deleted)", 2),
            ("rw-p", "/memfd:pool (deleted)", 4),
            ("rw-s", "/dev/shm/file", 8),
            ("r-xp", "/bin/program", 16),
            ("rw-s", "/SYSV00000000 (deleted)", 32),
            ("rw-p", "", 64),
        ];
        let smaps = mappings.map(|(permissions, name, kib)| {
            format!("10-20 {permissions} 00000000 00:01 7     {name}\nRss: 999 kB\nPss:   {kib} kB\nPss_Dirty: 999 kB\n")
        });
        assert_eq!(shared(smaps.concat().as_bytes()).unwrap(), 35 << 10);
    }

    #[test]
    fn a_child_in_the_address_space_of_its_parent_adds_nothing() {
        let held = std::hint::black_box(vec![1_u8; 64 << 20]);
        // `/proc` and kcmp(2) treat a thread as they treat a child of vfork(2).
        let measure = || {
            let parent = Process {
                pid: std::process::id(),
                ..Process::default()
            };
            let child = Process {
                pid: rustix::thread::gettid().as_raw_nonzero().get().unsigned_abs(),
                parent: parent.pid,
                ..Process::default()
            };
            let usage = Usage::read(&[parent, child]);
            (usage.upper_bound(), usage.measure())
        };
        let (bound, measured) = std::thread::spawn(measure).join().unwrap();
        // Other tests may fork, and their children then share the pages.
        assert!(bound >= 128 << 20 && measured >= 8 << 20, "{bound} {measured}");
        assert!(measured < bound / 4 * 3, "{bound} {measured}");
        drop(held);
    }

    #[test]
    fn a_directory_that_is_no_mount_point_holds_no_memory() {
        let dir = tempfile::tempdir_in("/dev/shm").unwrap();
        std::fs::write(dir.path().join("file"), [1; 4096]).unwrap();
        assert_eq!(tmpfs_bytes(dir.path()), 0);
    }
}
