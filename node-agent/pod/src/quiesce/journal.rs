//! The journal of the steps that resume a pod, each written before the step that it undoes. The file's lock
//! keeps the watchdog of an earlier agent from resuming a pod that the next has paused. The file is not
//! synced, because a reboot ends the pod.

use std::{
    fs::{self, File, TryLockError},
    io::{self, Read as _, Seek as _, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::Path,
    thread,
    time::{Duration, Instant},
};

use rustix::process::Signal;
use serde::{Deserialize, Serialize};
use skiff_runtime::supervisor::Exec;
use tracing::warn;

use super::{error::Cause, freezer::Freezer, hook, signals::Process};

/// The journal's name in the pod's run directory. The file is empty between pauses.
const FILE: &str = "resume.json";
/// The longest time that resuming a pod takes.
pub(super) const UNDO_TIMEOUT: Duration = hook::POST_TIMEOUT.saturating_add(Duration::from_secs(5));
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(5);

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Undo {
    Thaw(Freezer),
    Continue(Process),
    PostHook(Box<Exec>),
}

pub(super) struct Journal<'a> {
    dir: &'a Path,
    file: File,
}

impl<'a> Journal<'a> {
    /// Locks the journal of the pod with this run directory, and carries out the steps that are left in it.
    pub fn open(dir: &'a Path) -> Result<Self, Cause> {
        let path = dir.join(FILE);
        let file = File::options()
            .read(true)
            .append(true)
            .create(true)
            .mode(0o600)
            .open(&path)
            .map_err(Cause::at(&path))?;
        let start = Instant::now();
        while let Err(error) = file.try_lock() {
            match error {
                TryLockError::Error(error) => return Err(Cause::at(&path)(error)),
                TryLockError::WouldBlock if start.elapsed() > UNDO_TIMEOUT => return Err(Cause::Busy),
                TryLockError::WouldBlock => thread::sleep(LOCK_POLL_INTERVAL),
            }
        }
        let mut journal = Self { dir, file };
        journal.undo()?;
        Ok(journal)
    }

    pub fn record(&mut self, step: &Undo) -> Result<(), Cause> {
        let text = serde_json::to_vec(step).map_err(io::Error::from)?;
        self.file
            .write_all(&text)
            .map_err(Cause::at(&self.dir.join(FILE)))
    }

    /// Tries every step, last first.
    pub fn undo(&mut self) -> Result<(), Cause> {
        let mut text = Vec::new();
        self.file.rewind()?;
        self.file.read_to_end(&mut text)?;
        // A torn record belongs to a step that was not taken.
        let steps: Vec<Undo> = serde_json::Deserializer::from_slice(&text)
            .into_iter()
            .map_while(Result::ok)
            .collect();
        let mut resumed = Ok(());
        let mut hooked = Ok(());
        for step in steps.iter().rev() {
            match step {
                Undo::Thaw(freezer) => resumed = resumed.and(freezer.thaw()),
                Undo::Continue(process) => resumed = resumed.and(process.signal(Signal::CONT)),
                Undo::PostHook(post) => hooked = hook::run_post(self.dir, post),
            }
        }
        // After a failure to thaw or continue, the steps stay for another attempt. A failed hook does not
        // keep them, because a wrong command would outlast its correction.
        if resumed.is_ok() {
            self.file.set_len(0)?;
        }
        resumed
            .and(hooked)
            .map_err(|cause| Cause::NotResumed(cause.into()))
    }
}

/// Returns whether the journal may have steps. If that cannot be told, opening it reports the error.
pub(super) fn has_steps(dir: &Path) -> bool {
    match fs::metadata(dir.join(FILE)) {
        Ok(file) => file.len() > 0,
        Err(error) => !skiff_support::absence::is_absent(&error),
    }
}

/// Resumes the pod with this run directory if it is paused, after waiting for a watchdog that is alive.
/// Blocks.
pub(crate) fn recover(dir: &Path) {
    if has_steps(dir)
        && let Err(error) = Journal::open(dir)
    {
        warn!(?dir, %error, "failed to resume a paused pod");
    }
}
