//! Detects that a log file grew or was rotated: by inotify(7), or by polling when the user's instances or
//! watches are used up.

use std::{io, os::fd::OwnedFd, path::Path, time::Duration};

use rustix::fs::inotify::{self, CreateFlags, WatchFlags};
use tokio::io::{Interest, unix::AsyncFd};

/// The interval at which a log is read without inotify.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Changes in the directory of a log file, which holds the logs of one container only.
pub struct Changes {
    /// `None` while polling.
    inotify: Option<AsyncFd<OwnedFd>>,
}

impl Changes {
    /// Starts watching the directory of `path`. Blocks.
    pub fn watch(path: &Path) -> Self {
        let inotify = watch(path.parent().unwrap_or(Path::new("/")))
            .inspect_err(|error| tracing::debug!(?path, %error, "polling a log, because inotify failed"))
            .ok();
        Self { inotify }
    }

    /// Resolves when the log may have changed. Cancel safe: unread events are read next time.
    pub async fn next(&mut self) {
        match &self.inotify {
            None => tokio::time::sleep(POLL_INTERVAL).await,
            Some(inotify) => {
                if events(inotify).await.is_err() {
                    self.inotify = None;
                }
            }
        }
    }
}

fn watch(dir: &Path) -> io::Result<AsyncFd<OwnedFd>> {
    let fd = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?;
    let events = WatchFlags::MODIFY | WatchFlags::CREATE | WatchFlags::MOVED_TO | WatchFlags::CLOSE_WRITE;
    inotify::add_watch(&fd, dir, events)?;
    skiff_tasks::watch_readable(fd)
}

/// Waits for one or more events, and discards them.
async fn events(inotify: &AsyncFd<OwnedFd>) -> io::Result<()> {
    let discard = |fd: &OwnedFd| Ok(rustix::io::read(fd, &mut [0_u8; 4096])?);
    inotify.async_io(Interest::READABLE, discard).await.map(drop)
}
