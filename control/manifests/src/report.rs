//! The report, in which the server leaves the result of its last attempt.

use std::{
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use serde::{Deserialize, Serialize};
use skiff_support::versioned::Format;

use crate::write_state;

const FORMAT: Format = Format {
    version: 1,
    remedy: "restart the server",
};
const MAX_ERRORS: usize = 20;
const MAX_ERROR_CHARS: usize = 500;
/// How long [`Report::wait`] waits for progress, as when a CRD is being established.
const STALL_TIMEOUT: Duration = Duration::from_secs(3);
const WAIT_INTERVAL: Duration = Duration::from_millis(20);

/// The result of the server's last attempt, which it leaves in a file for commands.
#[derive(PartialEq, Serialize, Deserialize)]
pub struct Report {
    /// The folder.
    pub dir: PathBuf,
    /// The number of objects that are applied.
    pub applied: usize,
    /// One line for each file or object that is not applied, up to a limit.
    pub errors: Vec<String>,
}

impl Report {
    pub(crate) fn new(dir: &Path, applied: usize, all: Vec<String>) -> Self {
        let line = |error: &String| {
            error
                .replace(char::is_control, " ")
                .chars()
                .take(MAX_ERROR_CHARS)
                .collect()
        };
        let mut errors: Vec<_> = all.iter().take(MAX_ERRORS).map(line).collect();
        if all.len() > MAX_ERRORS {
            errors.push(format!("and {} more", all.len() - MAX_ERRORS));
        }
        Self {
            dir: dir.to_owned(),
            applied,
            errors,
        }
    }

    pub(crate) fn save(&self, file: &Path) {
        if Self::load(file).as_ref() == Some(self) {
            return;
        }
        // Only the number of errors is logged, because they may quote a Secret.
        tracing::info!(
            applied = self.applied,
            errors = self.errors.len(),
            "applied the manifests folder"
        );
        if let Err(error) = write_state(file, &FORMAT.encode(self)) {
            tracing::warn!(
                error = skiff_support::chain(&error),
                "cannot record the state of the manifests"
            );
        }
    }

    /// Reads the report. Returns `None` if it is missing or unreadable.
    pub fn load(file: &Path) -> Option<Self> {
        FORMAT
            .read(file)
            .inspect_err(|error| tracing::debug!(%error, "cannot read the report of the manifests"))
            .ok()?
    }

    /// Removes the report of an earlier server.
    pub fn clear(file: &Path) {
        if let Err(error) = std::fs::remove_file(file)
            && error.kind() != std::io::ErrorKind::NotFound
        {
            tracing::warn!(%error, "cannot remove the previous report of the manifests");
        }
    }

    /// Waits until all objects are applied or there is no more progress. `None` if the first attempt outlasts
    /// `timeout`.
    pub fn wait(file: &Path, timeout: Duration) -> Option<Self> {
        let begin = Instant::now();
        let mut last = None;
        let mut changed = begin;
        loop {
            let report = Self::load(file);
            if report != last {
                last = report;
                changed = Instant::now();
            }
            let is_settled = |report: &Self| report.errors.is_empty() || changed.elapsed() > STALL_TIMEOUT;
            if last.as_ref().is_some_and(is_settled) || begin.elapsed() > timeout {
                return last;
            }
            std::thread::sleep(WAIT_INTERVAL);
        }
    }
}
