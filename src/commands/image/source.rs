//! The inputs of `skiff image import`: a path, standard input or a container engine.

use std::{
    ffi::OsString,
    fs::File,
    io::{self, IsTerminal as _},
    os::fd::{AsFd as _, OwnedFd},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use anyhow::{Context as _, Result, bail, ensure};
use rustix::event::{PollFd, PollFlags, poll};
use skiff_image::{Archive, Progress};

use crate::{args::Engine, paths};

#[derive(Default)]
pub struct Source {
    path: PathBuf,
    stream: Option<File>,
    /// The engine that writes the stream.
    engine: Option<Child>,
    /// The name as the user knows it. podman's archive has it with `localhost/` in front.
    pub name: Option<String>,
}

impl Source {
    pub fn open(path: &Path, engine: Option<Engine>) -> Result<Self> {
        let mut source = Self {
            path: path.to_owned(),
            ..Self::default()
        };
        if let Some(engine) = engine {
            let program = paths::find_real_program(engine.program());
            let program = program.with_context(|| format!("there is no {} in PATH", engine.program()))?;
            let mut save = Command::new(program);
            save.args(["save", "--"])
                .arg(with_tag(path))
                .stdin(Stdio::null())
                .stdout(Stdio::piped());
            let mut child = save
                .spawn()
                .with_context(|| format!("run {}", engine.program()))?;
            let pipe = OwnedFd::from(child.stdout.take().context("read the engine's output")?);
            let mut output = [PollFd::new(&pipe, PollFlags::IN)];
            poll(&mut output, None)?;
            if !output[0].revents().contains(PollFlags::IN) {
                bail!("`{} save` wrote nothing ({})", engine.program(), child.wait()?);
            }
            source.stream = Some(pipe.into());
            source.engine = Some(child);
            source.name = path.to_str().filter(|name| !is_id(name)).map(str::to_owned);
        } else if path == Path::new("-") {
            ensure!(
                !io::stdin().is_terminal(),
                "standard input is a terminal; pipe an archive into this command"
            );
            source.stream = Some(io::stdin().as_fd().try_clone_to_owned()?.into());
        } else {
            ensure!(
                !matches!(path.try_exists(), Ok(false)),
                "there is no file or folder {path:?}; for an image of a container engine, add --from docker or --from podman"
            );
            source.path = std::path::absolute(path)?;
        }
        Ok(source)
    }

    /// Reads the archive. This call blocks.
    pub fn read(self, name: Option<&str>, spool: &Path, progress: &Progress) -> Result<Archive> {
        let archive = Archive::open(&self.path, self.stream, name, spool, progress);
        // The engine's exit status is ignored, because the digests show whether its output was complete.
        if let Some(mut engine) = self.engine {
            let _ = engine.wait();
        }
        Ok(archive?)
    }
}

/// Adds the default tag to a name that has none, for which `docker save` would write all tags.
fn with_tag(name: &Path) -> OsString {
    let mut tagged = name.as_os_str().to_owned();
    let has_tag = name
        .file_name()
        .is_some_and(|last| last.as_encoded_bytes().contains(&b':'));
    if !has_tag && !name.to_str().is_some_and(is_id) {
        tagged.push(":latest");
    }
    tagged
}

/// Whether a name is an image ID, or a prefix of one with at least 12 digits.
pub fn is_id(name: &str) -> bool {
    let hex = name.trim_start_matches("sha256:");
    hex.len() >= 12 && hex.bytes().all(|byte| byte.is_ascii_hexdigit())
}
