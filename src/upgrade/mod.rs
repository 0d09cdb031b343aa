//! The part of a server or an agent in `skiff upgrade`. [`Daemon::answer`] is the main path.
//!
//! A *daemon* is a running server or agent. Its *program* is the file at the path from which it was started.
//! An upgrade replaces the program, and then restarts the daemon. Binaries are identified by their SHA-256.
//!
//! The command (`src/commands/upgrade`) posts each operation to `servers/ID/OPERATION` or
//! `nodes/NAME/OPERATION` below `/skiff/v1/admin/upgrade`. The API server authorizes it, and passes it to
//! that member or over that node's reverse connection. The binary travels in small requests, because those
//! take the paths that servers and nodes already have, and each can be repeated at another server.
//!
//! A server guards the quorum itself before it restarts. A program is taken for a package's by its directory,
//! because asking dpkg and rpm would miss every other package manager.

mod program;
pub mod protocol;
pub mod trial;

use std::{
    fmt,
    os::unix::process::CommandExt as _,
    path::{Path, PathBuf},
    process::Command,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Instant,
};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use nix::sys::signal::{Signal, kill};
use serde_json::Value;
use skiff_health::StopImpact;
use skiff_support::{atomic_file::directory_of, temporary};
use tokio::sync::SetOnce;

pub use self::program::CHECK_COMMAND;
use self::{
    program::{Digests, Upload},
    protocol::{Operation, Restart, SILENCE_TIMEOUT, Status},
};
use crate::{
    health::{self, Announcement},
    monitor::notify,
    output::error_chain,
    paths::Paths,
    process,
    settings::{GivenSettings, Start},
};

/// The service's status text while an upgrade waits for its program. `packaging/scripts/postinst` restarts no
/// service that has it.
const WAITING: &str = "Waiting for skiff upgrade";
/// The binary of the running process, even if its file was replaced.
const RUNNING: &str = "/proc/self/exe";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Server,
    Agent,
}

/// This process, as an upgrade sees it. Its clones share their state.
#[derive(Clone)]
pub struct Daemon(Arc<Shared>);

struct Shared {
    role: Role,
    paths: Paths,
    program: PathBuf,
    config_file: PathBuf,
    /// Whether the machine's owner lets upgrades replace the program.
    is_allowed: bool,
    can_restart: bool,
    instance: u32,
    is_ready: AtomicBool,
    restarting: SetOnce<()>,
    digests: Digests,
    /// Only one operation changes anything at a time.
    progress: Mutex<Progress>,
}

/// The state of an upgrade that is under way.
#[derive(Default)]
struct Progress {
    upload: Option<Upload>,
    /// The time at which the upgrade counts as abandoned; `None` if there is none.
    deadline: Option<Instant>,
    /// It is kept until the server has ended.
    announcement: Option<Announcement>,
}

impl Daemon {
    /// Describes the calling process. It must not have entered any mount namespace yet. Reads no file.
    pub fn new(role: Role, paths: &Paths, start: &Start, given: &GivenSettings, can_restart: bool) -> Self {
        Self(Arc::new(Shared {
            role,
            paths: paths.clone(),
            program: trial::program_of(&process::own_program(), role),
            config_file: given.config_path().to_owned(),
            is_allowed: start.settings.node.allow_upgrades,
            can_restart,
            instance: rand::random(),
            is_ready: AtomicBool::new(false),
            restarting: SetOnce::new(),
            digests: Digests::default(),
            progress: Mutex::default(),
        }))
    }

    /// Records that the process serves, which ends the trial of a new binary.
    pub fn set_ready(&self) {
        // The previous binary has another path, so its readiness ends no trial.
        trial::end(&process::own_program(), self.0.role);
        if self.0.is_allowed {
            // The previous process may have been killed while a binary was arriving.
            temporary::sweep(directory_of(&self.0.program));
        }
        self.0.is_ready.store(true, Relaxed);
    }

    /// Waits until an upgrade tells a server to end.
    pub async fn restarting(&self) {
        self.0.restarting.wait().await;
    }

    /// Replaces the process by its program, with the same arguments. Returns only on failure.
    pub fn start_again(&self) -> anyhow::Error {
        set_status("");
        exec(&self.0.program)
    }

    fn answer(&self, operation: Operation, body: &[u8]) -> Result<Status> {
        let shared = &self.0;
        match operation {
            Operation::Status => {}
            Operation::Hold => {
                self.extend(&mut shared.progress())?;
                set_status(WAITING);
            }
            Operation::Write { offset } => {
                if let Some(obstacle) = program::obstacle(&shared.program, shared.is_allowed) {
                    bail!("{:?} cannot be replaced, because {obstacle}", shared.program);
                }
                let mut progress = shared.progress();
                self.extend(&mut progress)?;
                let upload = progress.upload.take();
                let upload = upload.map_or_else(|| Upload::beside(&shared.program), Ok)?;
                // After a failure the upload is dropped, which frees the disk that it may have filled.
                upload.write(offset, body)?;
                progress.upload = Some(upload);
            }
            Operation::Restart => {
                shared.restart(&serde_json::from_slice(body).context("parse the request")?)?
            }
        }
        shared.status()
    }

    /// Moves the deadline of the upgrade, after which a thread removes its traces.
    fn extend(&self, progress: &mut Progress) -> Result<()> {
        if progress.deadline.is_none() {
            let shared = self.0.clone();
            let thread = std::thread::Builder::new().name("upgrade".into());
            thread
                .spawn(move || shared.forget_after_silence())
                .context("start a thread")?;
        }
        progress.deadline = Some(Instant::now() + SILENCE_TIMEOUT);
        Ok(())
    }
}

impl Shared {
    fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn forget_after_silence(&self) {
        loop {
            let mut progress = self.progress();
            // A retired agent may still run, and must not change the status of its successor's service.
            if self.restarting.initialized() {
                return;
            }
            let left = progress
                .deadline
                .and_then(|end| end.checked_duration_since(Instant::now()));
            let Some(left) = left else {
                *progress = Progress::default();
                set_status("");
                return;
            };
            drop(progress);
            std::thread::sleep(left);
        }
    }

    fn status(&self) -> Result<Status> {
        Ok(Status {
            version: env!("CARGO_PKG_VERSION").into(),
            architecture: std::env::consts::ARCH.into(),
            program: self.program.to_string_lossy().into_owned(),
            running: self
                .digests
                .get(RUNNING.as_ref())?
                .context("find the running binary")?,
            installed: self.digests.get(&self.program)?,
            obstacle: program::obstacle(&self.program, self.is_allowed).map(str::to_owned),
            can_restart: self.can_restart,
            instance: self.instance,
            is_ready: self.is_ready.load(Relaxed),
            is_restarting: self.restarting.initialized(),
        })
    }

    /// Puts the binary in place unless it is there, and ends the process gracefully. A refusal changes
    /// nothing.
    #[tracing::instrument(name = "upgrade", skip_all, fields(sha256 = request.digest))]
    fn restart(&self, request: &Restart) -> Result<()> {
        let mut progress = self.progress();
        let status = self.status()?;
        if status.is_restarting || status.running == request.digest {
            return Ok(());
        }
        ensure!(self.can_restart, "the process cannot restart itself");
        let upload = progress.upload.take();
        let upload = match upload {
            _ if status.installed.as_ref() == Some(&request.digest) => None,
            Some(upload) => Some(upload.verify(&request.digest, request.size)?),
            None => bail!("{:?} is another binary, and none has arrived", self.program),
        };
        let binary = upload.as_ref().map_or_else(|| self.program.clone(), Upload::path);
        program::check(&binary, &self.paths, &self.config_file)?;
        let announcement = match self.role {
            Role::Server => Some(self.announce_stop(request.may_lose_quorum)?),
            Role::Agent => None,
        };
        self.install(&binary, &status)?;
        progress.announcement = announcement;
        drop(upload);
        tracing::info!("restarting for an upgrade");
        // The lock on the progress keeps anyone else from setting it.
        let _ = self.restarting.set(());
        if self.role == Role::Agent {
            kill(nix::unistd::getpid(), Signal::SIGTERM).context("make the agent retire")?;
        }
        Ok(())
    }

    /// Fails unless the quorum survives this server's restart, even if others are being stopped right now.
    fn announce_stop(&self, may_lose_quorum: bool) -> Result<Announcement> {
        let announcement = Announcement::new(&[&self.paths]).context("announce the stop")?;
        match health::stop_impact(&self.paths, &[&self.paths]) {
            Ok(StopImpact::LosesQuorum { .. }) if may_lose_quorum => Ok(announcement),
            Ok(StopImpact::NoQuorum) => bail!("the server has no contact with a quorum"),
            impact => health::warning(impact).map_or(Ok(announcement), |warning| Err(anyhow!(warning))),
        }
    }

    /// Makes `binary` the program, and begins its trial. A program that skiff may not replace gets no trial.
    fn install(&self, binary: &Path, status: &Status) -> Result<()> {
        if status.obstacle.is_some() {
            ensure!(binary == self.program, "{:?} cannot be replaced", self.program);
            return Ok(());
        }
        trial::begin(&self.program, self.role, RUNNING.as_ref(), binary)?;
        program::replace(&self.program, binary)
    }
}

impl skiff_node_agent::Upgrades for Daemon {
    fn carry_out(&self, operation: &str, body: &[u8]) -> Result<Value, String> {
        let answer =
            || -> Result<Value> { Ok(serde_json::to_value(self.answer(operation.parse()?, body)?)?) };
        answer().map_err(|error| error_chain(&error))
    }
}

impl fmt::Debug for Daemon {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_tuple("Daemon").field(&self.0.role).finish()
    }
}

fn set_status(text: &str) {
    // The text matters only under systemd, which always listens.
    let _ = notify::status(text);
}

/// Replaces the process by `program`, with the same arguments. Returns only on failure.
fn exec(program: &Path) -> anyhow::Error {
    let error = Command::new(program).args(std::env::args_os().skip(1)).exec();
    anyhow::Error::new(error).context(format!("run {program:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_packages_know_the_status_of_a_waiting_service() {
        let script = include_str!("../../packaging/scripts/postinst");
        assert!(script.contains(&format!("'{WAITING}'")));
    }
}
