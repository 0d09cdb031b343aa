//! The lock that a command holds on its cluster, from before it reads the cluster's files until it is done.
//!
//! It is an flock(2) on the data directory itself. It therefore needs no disk space, leaves no file, and ends
//! with a killed command. A purge deletes the directory, so a command that gets the lock checks that the path
//! still leads to the directory that it has locked.
//!
//! `src/cli/locking.rs` decides the mode of each command. A local node uses the lock of its cluster. A server
//! or an agent gives the lock up once it has recorded its settings. From then on, `server.lock`, the file
//! `forwarder` and the store's `LOCK` keep a second one out.

use std::{
    collections::BTreeSet,
    fs::{self, File, TryLockError},
    io::{self, ErrorKind},
    os::{fd::AsFd as _, unix::fs::MetadataExt as _},
    path::{Path, PathBuf},
    process::Stdio,
};

use anyhow::{Context as _, Result};

use crate::{
    output::printable,
    paths::{create_private_dir, if_present},
};

/// How often to create a directory that other commands remove meanwhile. A dangling link uses up all
/// attempts.
const CREATE_ATTEMPTS: usize = 1000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// For a command that needs the cluster to stay as it is, and whose own writes have their own locks.
    Shared,
    /// For a command that starts, stops, creates or deletes a part of the cluster.
    Exclusive,
}

/// Holds the lock until it is dropped. No child process inherits it, unless it is [lent](Self::lend).
pub struct ClusterLock {
    data: PathBuf,
    /// The locked directory; `None` if this user can neither open nor create it, and so cannot change it.
    dir: Option<File>,
    /// The directories that were created for the lock, innermost first.
    created: Vec<PathBuf>,
}

impl ClusterLock {
    /// Locks the cluster with this data directory, which need not exist. If other commands hold the lock,
    /// names them on standard error and waits without a time limit.
    pub fn take(data: &Path, mode: Mode) -> Result<Self> {
        let mut lock = Self {
            data: data.to_owned(),
            dir: None,
            created: Vec::new(),
        };
        lock.acquire(mode).with_context(|| format!("lock {data:?}"))?;
        Ok(lock)
    }

    fn acquire(&mut self, mode: Mode) -> io::Result<()> {
        while let Some(dir) = self.open()? {
            let tried = match mode {
                Mode::Shared => dir.try_lock_shared(),
                Mode::Exclusive => dir.try_lock(),
            };
            match tried {
                Ok(()) => {}
                Err(TryLockError::Error(error)) => return Err(error),
                Err(TryLockError::WouldBlock) => {
                    eprintln!("skiff: {}", waiting_message(&dir));
                    match mode {
                        Mode::Shared => dir.lock_shared()?,
                        Mode::Exclusive => dir.lock()?,
                    }
                }
            }
            if is_at(&dir, &self.data)? {
                self.dir = Some(dir);
                break;
            }
        }
        Ok(())
    }

    /// Opens the data directory, after creating it if necessary. Returns `None` if the command is going to
    /// find it unusable too, and has a better message for that.
    fn open(&mut self) -> io::Result<Option<File>> {
        if let Some(lent) = lent(&self.data) {
            return Ok(Some(lent));
        }
        for _ in 0..CREATE_ATTEMPTS {
            match File::open(&self.data) {
                Ok(dir) => return Ok(Some(dir)),
                Err(error) => match error.kind() {
                    ErrorKind::NotFound => {}
                    ErrorKind::PermissionDenied | ErrorKind::NotADirectory => return Ok(None),
                    _ => return Err(error),
                },
            }
            let missing = self.data.ancestors().take_while(|dir| !dir.exists());
            let missing: Vec<_> = missing.map(Path::to_owned).collect();
            if missing.len() > self.created.len() {
                self.created = missing;
            }
            match create_private_dir(&self.data) {
                // A removal of the parent gives `NotFound`. If the directory existed for mkdir(2) and is gone
                // right afterwards, the error is `AlreadyExists`.
                Err(error) if !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::AlreadyExists) => {
                    break;
                }
                _ => {}
            }
        }
        Ok(None)
    }

    /// Returns the standard input with which a child command shares this lock instead of waiting for it.
    pub fn lend(&self) -> Result<Stdio> {
        match &self.dir {
            Some(dir) => Ok(dir.try_clone().context("pass on the cluster's lock")?.into()),
            None => Ok(Stdio::null()),
        }
    }
}

impl Drop for ClusterLock {
    /// Removes the directories that were created for the lock, unless they have been filled.
    fn drop(&mut self) {
        // After a purge, the path may lead to a directory that the next command has locked.
        let is_held = self
            .dir
            .as_ref()
            .is_some_and(|dir| matches!(is_at(dir, &self.data), Ok(true)));
        for dir in self.created.iter().filter(|dir| is_held || **dir != self.data) {
            // Only an empty directory is removed.
            let _ = fs::remove_dir(dir);
        }
    }
}

/// Returns standard input if it is the data directory, which the parent has [lent](ClusterLock::lend).
fn lent(data: &Path) -> Option<File> {
    let input = File::from(io::stdin().as_fd().try_clone_to_owned().ok()?);
    matches!(is_at(&input, data), Ok(true)).then_some(input)
}

/// Whether a path leads to an open directory.
fn is_at(dir: &File, path: &Path) -> io::Result<bool> {
    let open = dir.metadata()?;
    let found = if_present(path.metadata())?;
    Ok(found.is_some_and(|found| (found.dev(), found.ino()) == (open.dev(), open.ino())))
}

/// Returns the line that tells the user which commands hold the lock, so that one that hangs can be ended.
fn waiting_message(dir: &File) -> String {
    // A holder is left unnamed if it has just exited, or is in another PID namespace.
    let look = |_| {
        let locks = fs::read_to_string("/proc/locks").ok()?;
        let dir = dir.metadata().ok()?;
        let pids = BTreeSet::from_iter(holders(&locks, dir.dev(), dir.ino()));
        (!pids.is_empty()).then_some(pids)
    };
    // The table is no snapshot: any lock that is released or taken during the read skips or repeats a line.
    let pids = (0..5).find_map(look).unwrap_or_default();
    let describe = |pid: &u32| {
        let line = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
        let command = printable(&command_name(&String::from_utf8_lossy(&line)));
        Some(format!("`{command}` (process {pid})"))
    };
    let names: Vec<_> = pids.iter().filter_map(describe).collect();
    if names.is_empty() {
        "waiting for another command to finish with this cluster".to_owned()
    } else {
        format!(
            "waiting for {} to finish with this cluster; a command that hangs is safe to kill",
            names.join(" and ")
        )
    }
}

/// Returns the processes that hold an flock on a file. Source: proc_locks(5).
fn holders(locks: &str, device: u64, inode: u64) -> Vec<u32> {
    let of_inode = locks.lines().filter_map(|line| {
        // The line of a waiter has `->` in the second place.
        let [_, "FLOCK", _, _, pid, file, ..] = Vec::from_iter(line.split_whitespace())[..] else {
            return None;
        };
        Some((pid.parse::<u32>().ok()?, file.strip_suffix(&format!(":{inode}"))?))
    });
    let mut found: Vec<_> = of_inode.collect();
    let device = format!(
        "{:02x}:{:02x}",
        rustix::fs::major(device),
        rustix::fs::minor(device)
    );
    // On btrfs, stat(2) shows another device number than this table does.
    if found.iter().any(|(_, shown)| *shown == device) {
        found.retain(|(_, shown)| *shown == device);
    }
    found.into_iter().map(|(pid, _)| pid).collect()
}

/// Returns the program and the first words of a command line. Flags and their values are left out, because
/// one may be a token.
fn command_name(line: &str) -> String {
    let words: Vec<_> = line.split_terminator('\0').collect();
    let program = words.first().and_then(|path| path.rsplit('/').next());
    let is_value = |previous: &str| previous.starts_with('-') && !previous.contains('=');
    let operands = words
        .windows(2)
        .filter(|pair| !pair[1].starts_with('-') && !is_value(pair[0]))
        .map(|pair| pair[1]);
    Vec::from_iter(program.into_iter().chain(operands.take(2))).join(" ")
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;

    #[test]
    fn one_command_at_a_time_has_the_lock_although_each_purges_the_directory() {
        let base = tempfile::tempdir().unwrap();
        let data = base.path().join("clusters/a");
        let is_taken = AtomicBool::new(false);
        let work = || {
            for round in 0..200 {
                let lock = ClusterLock::take(&data, Mode::Exclusive).unwrap();
                assert!(lock.dir.is_some());
                assert!(!is_taken.swap(true, Ordering::SeqCst));
                std::thread::yield_now();
                is_taken.store(false, Ordering::SeqCst);
                if round % 2 == 0 {
                    fs::remove_dir(&data).unwrap();
                }
            }
        };
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(work);
            }
        });
    }

    #[test]
    fn the_lock_leaves_no_directory_behind_and_removes_none_of_the_user() {
        let base = tempfile::tempdir().unwrap();
        let data = base.path().join("clusters/a");
        drop(ClusterLock::take(&data, Mode::Exclusive).unwrap());
        drop(ClusterLock::take(base.path(), Mode::Exclusive).unwrap());
        assert_eq!(fs::read_dir(base.path()).unwrap().count(), 0);
        let lock = ClusterLock::take(&data, Mode::Exclusive).unwrap();
        fs::write(data.join("file"), "").unwrap();
        drop(lock);
        assert!(data.join("file").exists());
    }

    #[test]
    fn shared_holders_exclude_a_change_and_are_named() {
        let data = tempfile::tempdir().unwrap();
        let _locks = [(); 2].map(|()| ClusterLock::take(data.path(), Mode::Shared).unwrap());
        let dir = File::open(data.path()).unwrap();
        assert!(matches!(dir.try_lock(), Err(TryLockError::WouldBlock)));
        let message = waiting_message(&dir);
        assert!(
            message.contains(&format!("(process {})", std::process::id())),
            "{message}"
        );
    }

    #[test]
    fn a_waiter_or_the_holder_of_another_file_is_no_holder() {
        let locks = "1: FLOCK  ADVISORY  WRITE 7 08:01:42 0 EOF\n1: -> FLOCK  ADVISORY  WRITE 8 08:01:42 0 EOF\n\
                     2: FLOCK  ADVISORY  READ 9 08:02:42 0 EOF\n3: FLOCK  ADVISORY  READ 10 08:01:142 0 EOF\n";
        assert_eq!(holders(locks, rustix::fs::makedev(8, 1), 42), [7]);
    }

    #[test]
    fn the_name_of_a_command_has_no_value_of_a_flag() {
        let line = "/bin/skiff --name a install agent --token secret".replace(' ', "\0");
        assert_eq!(command_name(&line), "skiff install agent");
        assert_eq!(
            command_name("skiff\0agent\0--token\0a\0--token=b\0"),
            "skiff agent"
        );
    }
}
