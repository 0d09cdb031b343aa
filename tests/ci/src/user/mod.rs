//! The users that clusters run as.

mod ordinary;

use std::{
    ffi::OsStr,
    fs,
    os::unix::fs::{PermissionsExt, chown},
    path::{Path, PathBuf},
    process::Command,
    sync::Arc,
};

use anyhow::{Context, Result, ensure};
use rustix::process::geteuid;

use crate::{UnmetNeed, kept::Kept, need};

/// The user that owns a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum User {
    /// UID 0; available only when the tests run as root.
    Root,
    /// The user who runs the tests or, if that is root, another one with a range in `/etc/subuid`.
    Ordinary,
}

impl User {
    /// Checks that clusters can be started as this user.
    ///
    /// # Errors
    /// [`UnmetNeed`] with the reason.
    pub fn available(self) -> Result<(), UnmetNeed> {
        match self {
            Self::Root => crate::need_root(),
            Self::Ordinary => {
                need("newuidmap")?;
                self.name().map(|_| ())
            }
        }
    }

    /// Name of the user.
    ///
    /// # Errors
    /// [`UnmetNeed`] when there is no ordinary user and none can be made.
    pub fn name(self) -> Result<String, UnmetNeed> {
        match self {
            Self::Root => Ok("root".into()),
            Self::Ordinary if !geteuid().is_root() => Ok(geteuid().as_raw().to_string()),
            Self::Ordinary => ordinary::name()
                .ok_or_else(|| UnmetNeed("there is no ordinary user with a range in /etc/subuid".into())),
        }
    }

    /// A command run as this user, in `/`.
    ///
    /// # Errors
    /// As [`Self::name`].
    pub fn command(self, program: impl AsRef<OsStr>) -> Result<Command, UnmetNeed> {
        let mut command = if self == Self::Ordinary && geteuid().is_root() {
            let name = self.name()?;
            let mut command = Command::new(need("setpriv")?);
            command
                .args(["--reuid", &name, "--regid", &name, "--init-groups", "--"])
                .arg(program);
            command
        } else {
            Command::new(program)
        };
        command.current_dir("/");
        Ok(command)
    }

    /// Makes this user the owner of a file or directory.
    pub fn own(self, path: &Path) -> Result<()> {
        if self == Self::Ordinary && geteuid().is_root() {
            let name = self.name()?;
            let user = nix::unistd::User::from_name(&name)?.with_context(|| format!("user {name}"))?;
            chown(path, Some(user.uid.as_raw()), Some(user.gid.as_raw()))
                .with_context(|| format!("give {path:?} to {name}"))?;
        }
        Ok(())
    }
}

/// The program under test, where the user can execute it.
#[derive(Clone, Debug)]
pub(crate) struct Program {
    path: PathBuf,
}

/// The folder with the copy for a user who cannot access the original.
static COPY: Kept<tempfile::TempDir> = Kept::new();

impl Program {
    /// Returns `$SKIFF_BIN` or the debug build, or a copy if this user cannot access it.
    pub fn find(user: User) -> Result<Self> {
        let path = skiff_binary();
        ensure!(
            path.is_file(),
            "{path:?} is not there: build it with `cargo build --bin skiff`, or set SKIFF_BIN"
        );
        let path = fs::canonicalize(path)?;
        let reachable = user
            .command("test")?
            .arg("-x")
            .arg(&path)
            .status()
            .context("run test")?
            .success();
        if reachable {
            return Ok(Self { path });
        }
        let copy = COPY.get_or_start(|| {
            let copy = tempfile::Builder::new().prefix("skiff-bin-").tempdir()?;
            fs::set_permissions(copy.path(), fs::Permissions::from_mode(0o755))?;
            // A child makes the copy: a program cannot be executed while another thread's fork still has it
            // open for writing.
            let mut install = Command::new("install");
            crate::run(install.arg(&path).arg(copy.path().join("skiff")))?.succeeds()?;
            Ok(copy)
        })?;
        Ok(Self {
            path: copy.path().join("skiff"),
        })
    }

    /// Removes the folder with the copy, for the caller to drop.
    pub fn take_copy() -> Option<Arc<tempfile::TempDir>> {
        COPY.take()
    }

    /// Returns the path of the binary.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

/// The binary under test: `$SKIFF_BIN`, or the debug build.
pub fn skiff_binary() -> PathBuf {
    std::env::var_os("SKIFF_BIN").map_or_else(|| target_dir().join("debug/skiff"), PathBuf::from)
}

/// Cargo's target folder.
pub fn target_dir() -> PathBuf {
    match std::env::var_os("CARGO_TARGET_DIR") {
        Some(dir) => dir.into(),
        None => Path::new(env!("CARGO_MANIFEST_DIR")).join("../../target"),
    }
}
