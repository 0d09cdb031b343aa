//! The real `docker` or `podman` behind the link.

use std::{
    env,
    ffi::OsStr,
    os::unix::process::CommandExt as _,
    path::PathBuf,
    process::{Command, Stdio},
    sync::OnceLock,
};

use anyhow::{Context as _, Result};
use serde_json::Value;

use crate::{args::Engine, paths, process};

pub struct RealEngine {
    pub kind: Engine,
    path: Option<PathBuf>,
    identity: OnceLock<String>,
}

impl RealEngine {
    pub fn find(kind: Engine) -> Self {
        Self {
            kind,
            path: paths::find_real_program(kind.program()),
            identity: OnceLock::new(),
        }
    }

    /// Returns the program's name and the address of its daemon, which variables and contexts choose.
    pub fn identity(&self) -> &str {
        self.identity.get_or_init(|| {
            let daemon = match self.kind {
                // A client that cannot tell is taken to have one daemon.
                Engine::Docker => {
                    let host = self.ask(&["context", "inspect", "--format={{.Endpoints.docker.Host}}"]);
                    host.unwrap_or_default()
                }
                Engine::Podman => String::from_iter(
                    ["CONTAINER_HOST", "CONTAINER_CONNECTION"]
                        .into_iter()
                        .flat_map(env::var),
                ),
            };
            format!("{} {}", self.kind.program(), daemon.trim())
        })
    }

    pub fn is_installed(&self) -> bool {
        self.path.is_some()
    }

    pub fn command(&self, words: &[impl AsRef<OsStr>]) -> Result<Command> {
        let name = self.kind.program();
        let path = self.path.as_ref().with_context(|| {
            format!(
                "this {name} is a link to skiff, which answers only for kind's nodes and their network, and \
                 PATH has no real {name} for the rest"
            )
        })?;
        let mut command = Command::new(path);
        command.args(words);
        Ok(command)
    }

    /// Replaces this process with the program. Returns only if that fails.
    pub fn pass_on(&self, words: &[impl AsRef<OsStr>]) -> Result<i32> {
        let mut command = self.command(words)?;
        Err(command.exec()).with_context(|| format!("run {:?}", command.get_program()))
    }

    /// Runs the program with this process's streams, and returns its exit code.
    pub fn run(&self, words: &[impl AsRef<OsStr>]) -> Result<i32> {
        let status = self.command(words)?.status();
        let status = status.with_context(|| format!("run {}", self.kind.program()))?;
        Ok(status.code().unwrap_or(1))
    }

    /// Returns the program's output. Its message is the error if it fails.
    pub fn ask(&self, words: &[impl AsRef<OsStr>]) -> Result<String> {
        let output = self.command(words)?.stdin(Stdio::null()).output();
        process::stdout_of(&output.with_context(|| format!("run {}", self.kind.program()))?)
    }

    /// Describes a network if `kind` says so, or else any object with this name, containers first.
    pub fn inspect(&self, kind: Option<&str>, name: &str) -> Result<Value> {
        let output = match kind {
            Some("network") => self.ask(&["network", "inspect", name])?,
            _ => self.ask(&["inspect", name])?,
        };
        let found: Vec<Value> =
            serde_json::from_str(&output).with_context(|| format!("read the description of {name:?}"))?;
        let found = found.into_iter().next();
        found.with_context(|| format!("No such object: {name}"))
    }
}
