//! The record of a running command of `skiff exec`, by which the next agent takes its network over. The
//! record is an empty file, whose name is also the command's UID in the pod network.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::MetadataExt as _,
    path::Path,
};

use skiff_sys::process::alive_since;
use skiff_traffic::COMMANDS_DIR;

/// Identifies a command's process and the network namespace that it was given.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CommandRecord {
    pub pid: u32,
    start_time: u64,
    /// The inode of the namespace.
    network: u64,
}

impl CommandRecord {
    /// Returns the record for a running process.
    pub fn new(pid: u32, network: u64) -> io::Result<Self> {
        let start_time = alive_since(pid).ok_or(io::ErrorKind::NotFound)?;
        Ok(Self {
            pid,
            start_time,
            network,
        })
    }

    /// Returns the saved records, including those of processes that have exited.
    pub fn all(run_dir: &Path) -> Vec<Self> {
        let names = skiff_sys::file::names(run_dir.join(COMMANDS_DIR)).unwrap_or_else(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                tracing::warn!(%error, "cannot list the commands of `skiff exec`; they lose the pod network");
            }
            Vec::new()
        });
        names
            .iter()
            .filter_map(|name| Self::parse(name.to_str()?))
            .collect()
    }

    fn parse(uid: &str) -> Option<Self> {
        let ["exec", pid, start_time, network] = Vec::from_iter(uid.split('-'))[..] else {
            return None;
        };
        Some(Self {
            pid: pid.parse().ok()?,
            start_time: start_time.parse().ok()?,
            network: network.parse().ok()?,
        })
    }

    pub fn uid(self) -> String {
        format!("exec-{}-{}-{}", self.pid, self.start_time, self.network)
    }

    pub fn save(self, run_dir: &Path) -> io::Result<()> {
        let dir = run_dir.join(COMMANDS_DIR);
        fs::create_dir_all(&dir)?;
        fs::write(dir.join(self.uid()), "")
    }

    /// Removes the record. The next agent removes one that stays, because its process has exited by then.
    pub fn remove(self, run_dir: &Path) {
        let _ = fs::remove_file(run_dir.join(COMMANDS_DIR).join(self.uid()));
    }

    /// Opens the command's network namespace.
    ///
    /// # Errors
    /// `NotFound` if the process has exited, or is in another namespace now. That could be the host's, which
    /// must never be attached.
    pub fn network(self) -> io::Result<File> {
        let file = File::open(format!("/proc/{}/ns/net", self.pid))?;
        if file.metadata()?.ino() != self.network || alive_since(self.pid) != Some(self.start_time) {
            return Err(io::ErrorKind::NotFound.into());
        }
        Ok(file)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_leads_only_to_the_namespace_that_its_process_was_given() {
        let dir = tempfile::tempdir().unwrap();
        let own = fs::metadata("/proc/self/ns/net").unwrap().ino();
        let record = CommandRecord::new(std::process::id(), own).unwrap();
        record.save(dir.path()).unwrap();
        assert_eq!(CommandRecord::all(dir.path()), [record]);
        record.network().unwrap();
        assert!(
            CommandRecord {
                network: own + 1,
                ..record
            }
            .network()
            .is_err()
        );
        assert!(
            CommandRecord {
                start_time: 0,
                ..record
            }
            .network()
            .is_err()
        );
        record.remove(dir.path());
        assert_eq!(CommandRecord::all(dir.path()), []);
    }
}
