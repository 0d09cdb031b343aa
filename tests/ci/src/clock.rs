//! Fake clocks for servers and agents, which leave the machine's clock alone.
//!
//! The machine has one wall clock for all namespaces (time namespaces cover only the monotonic ones), and
//! other tests depend on it. libfaketime intercepts a program's calls to the C library and adds an offset
//! that it reads from a file. That needs no switch in the program under test and no privilege to set a clock,
//! and it applies to every library in the program, including TLS. Monotonic time is unaffected, as when a
//! real clock is set.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    sync::Arc,
};

use anyhow::{Context, Result};
use skiff_support::AtomicFile;

use crate::UnmetNeed;

/// A fake clock for the programs that are started with it.
#[derive(Clone, Debug)]
pub struct Clock {
    library: PathBuf,
    offset: PathBuf,
    _shm_cleanup: Arc<ShmCleanup>,
}

/// Removes the files in `/dev/shm` that programs under libfaketime share with their children, and leave
/// behind when killed.
#[derive(Debug)]
struct ShmCleanup;

impl Drop for ShmCleanup {
    fn drop(&mut self) {
        let files = fs::read_dir("/dev/shm").into_iter().flatten().flatten();
        for file in files.map(|file| file.path()) {
            let name = file.file_name().unwrap_or_default().to_string_lossy();
            let process = ["faketime_shm_", "sem.faketime_sem_"]
                .iter()
                .find_map(|kind| name.strip_prefix(kind));
            if process.is_some_and(|id| !Path::new("/proc").join(id).exists()) {
                let _ = fs::remove_file(&file);
            }
        }
    }
}

impl Clock {
    /// Creates a clock at the machine's time. `offset` is the file that stores its offset.
    ///
    /// # Errors
    /// [`UnmetNeed`] without libfaketime.
    pub fn new(offset: &Path) -> Result<Self> {
        let folders =
            ["x86_64-linux-gnu", "aarch64-linux-gnu", "."].map(|name| Path::new("/usr/lib").join(name));
        let library = folders
            .map(|folder| folder.join("faketime/libfaketimeMT.so.1"))
            .into_iter()
            .find(|file| file.is_file())
            .ok_or_else(|| UnmetNeed("libfaketime is not installed".into()))?;
        let clock = Self {
            library,
            offset: offset.into(),
            _shm_cleanup: Arc::new(ShmCleanup),
        };
        clock.set(0)?;
        Ok(clock)
    }

    /// Sets the clock `days` ahead, with effect after a short delay.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn set(&self, days: u32) -> Result<()> {
        // The file is replaced atomically, because it may be read at any moment.
        AtomicFile::new(&self.offset)
            .unsynced()
            .write(format!("+{days}d\n"))
            .context("set a clock")
    }

    /// Makes a command use this clock.
    pub fn apply_to(&self, command: &mut Command) {
        command
            .env("LD_PRELOAD", &self.library)
            .env("FAKETIME_TIMESTAMP_FILE", &self.offset)
            // Seconds.
            .env("FAKETIME_CACHE_DURATION", "1")
            .env("FAKETIME_DONT_FAKE_MONOTONIC", "1")
            .env("FAKETIME_DISABLE_SHM", "1")
            .env("NO_FAKE_STAT", "1");
    }
}
