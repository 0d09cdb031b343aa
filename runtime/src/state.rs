//! State files: a reader sees the old or the new content, never a part.

use std::{
    fs, io,
    io::Write,
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};

use crate::{
    cgroup::Cgroup,
    error::Context,
    supervisor::{ContainerState, Redirect, Sandbox},
};

/// Replaces the content of `path` (mode 0600). The file is not synced: run directories do not survive a
/// reboot, and nor do the processes they describe.
pub(crate) fn replace(path: &Path, content: &[u8]) -> io::Result<()> {
    Draft::write(path, content)?.publish()
}

/// Replaces a PID file. Other programs read it, so its mode follows the umask.
pub(crate) fn write_pid_file(path: &Path, pid: u32) -> io::Result<()> {
    Draft::write_with(path, pid.to_string().as_bytes(), 0o666)?.publish()
}

/// Writes a file (mode 0600) that has no readers yet.
pub(crate) fn write(path: &Path, content: &[u8]) -> io::Result<()> {
    write_with(path, content, 0o600)
}

fn write_with(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    fs::OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(mode)
        .open(path)
        .and_then(|mut file| file.write_all(content))
}

/// Removes the file of a draft that has failed. The caller reports that failure, and not a second one here.
fn discard(draft: &Path) {
    let _ = fs::remove_file(draft);
}

/// Suffix of a draft's file name.
const UNPUBLISHED: &str = ".new";

/// The new content of a file, in a temporary file beside it.
#[derive(Debug)]
pub(crate) struct Draft {
    path: PathBuf,
    new: PathBuf,
}

impl Draft {
    pub fn write(path: &Path, content: &[u8]) -> io::Result<Self> {
        Self::write_with(path, content, 0o600)
    }

    fn write_with(path: &Path, content: &[u8], mode: u32) -> io::Result<Self> {
        let mut name = path.file_name().unwrap_or_default().to_owned();
        name.push(format!(".{}{UNPUBLISHED}", std::process::id()));
        let new = path.with_file_name(name);
        if let Err(e) = write_with(&new, content, mode) {
            discard(&new);
            return Err(e).context(|| format!("write {path:?}"));
        }
        Ok(Draft {
            path: path.to_owned(),
            new,
        })
    }

    /// Lists the drafts for `path` whose writers exited before publishing them.
    pub fn left_for(path: &Path) -> io::Result<Vec<PathBuf>> {
        let begin = path.file_name().unwrap_or_default().as_encoded_bytes();
        let Some(dir) = path.parent() else {
            return Ok(Vec::new());
        };
        let mut paths = skiff_support::absence::list(dir).context(|| format!("list {dir:?}"))?;
        paths.retain(|path| {
            let name = path.file_name().unwrap_or_default().as_encoded_bytes();
            name.starts_with(begin) && name.ends_with(UNPUBLISHED.as_bytes())
        });
        Ok(paths)
    }

    /// Renames the draft into place, which makes it visible to readers.
    pub fn publish(self) -> io::Result<()> {
        let renamed = fs::rename(&self.new, &self.path);
        if renamed.is_err() {
            discard(&self.new);
        }
        renamed.context(|| format!("write {:?}", self.path))
    }
}

/// `state.json` of a pod: enough to clean up after a dead supervisor.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct PodState {
    /// Layout of this file.
    pub version: u32,
    /// The supervisor's protocol version.
    #[serde(default = "crate::supervisor::protocol::first_version")]
    pub protocol: u32,
    /// Supervisor's process id.
    pub pid: u32,
    /// The supervisor's start time in clock ticks since boot.
    pub start_time: u64,
    pub sandbox: Sandbox,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub redirect: Option<Redirect>,
    pub cgroup: Option<Cgroup>,
    /// First process of the shared PID namespace, with its start time.
    pub pause: Option<(u32, u64)>,
    pub containers: Vec<SavedContainer>,
}

impl PodState {
    /// The layout that is written, and the only one that is read.
    pub const VERSION: u32 = 1;
}

/// A container in [`PodState`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SavedContainer {
    /// The state as reported to the agent.
    pub state: ContainerState,
    /// Start time of its first process.
    pub start_time: u64,
    pub cgroup: Option<Cgroup>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replaced_file_is_private_and_whole() {
        use std::os::unix::fs::PermissionsExt;
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state.json");
        replace(&path, b"old and long").unwrap();
        replace(&path, b"new").unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"new");
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
        let draft = Draft::write(&path, b"newer").unwrap();
        assert_eq!(Draft::left_for(&path).unwrap(), [draft.new]);
    }
}
