//! Detects changes to the entries of directories (inotify(7)).

use std::{os::fd::OwnedFd, path::Path, time::Duration};

use rustix::fs::inotify::{self, CreateFlags, WatchFlags};

/// The interval of rescans when the user's inotify instances or watches are used up, or a directory is
/// missing.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// A watch for one change. Add each directory before reading it, so that no change is missed.
/// After any failure of inotify, the watch has no descriptor and waits for a fixed time instead.
#[derive(Debug)]
pub struct DirWatch(Option<OwnedFd>);

impl Default for DirWatch {
    fn default() -> Self {
        Self(inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK).ok())
    }
}

impl DirWatch {
    /// Adds `dir` to the watch. Blocks.
    pub fn add(&mut self, dir: &Path) {
        let events = WatchFlags::CREATE
            | WatchFlags::DELETE
            | WatchFlags::MOVE
            | WatchFlags::CLOSE_WRITE
            | WatchFlags::DELETE_SELF
            | WatchFlags::MOVE_SELF;
        if let Some(fd) = &self.0
            && inotify::add_watch(fd, dir, events).is_err()
        {
            self.0 = None;
        }
    }

    /// Waits until something may have changed.
    pub async fn changed(self) {
        let fd = self.0.map(skiff_tasks::watch_readable);
        match fd {
            Some(Ok(fd)) if fd.readable().await.is_ok() => {
                // The watch is dropped on a blocking thread, because closing an inotify instance takes the
                // kernel several milliseconds.
                let _ = tokio::task::spawn_blocking(move || drop(fd)).await;
            }
            _ => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}
