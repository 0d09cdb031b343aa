//! A test's requirements on the machine.

use std::{
    path::{Path, PathBuf},
    process::Command,
};

/// An unmet requirement: the test is skipped, or fails where all must be met (`CI=true`).
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct UnmetNeed(pub String);

/// Requires a program, and returns its path.
///
/// # Errors
/// [`UnmetNeed`] if the program is not in `PATH`.
pub fn need(program: &str) -> Result<PathBuf, UnmetNeed> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    // Debian keeps some outside an ordinary user's PATH.
    let folders = std::env::split_paths(&path).chain(["/usr/sbin".into(), "/sbin".into()]);
    folders
        .map(|folder| folder.join(program))
        .find(|file| file.is_file())
        .ok_or_else(|| UnmetNeed(format!("the program {program} is not installed")))
}

/// Requires the distribution's Python with its gRPC library, and returns the interpreter's path.
///
/// # Errors
/// [`UnmetNeed`] if the library cannot be imported.
pub fn need_grpc_python() -> Result<&'static str, UnmetNeed> {
    const PYTHON: &str = "/usr/bin/python3";
    match crate::run(Command::new(PYTHON).args(["-c", "import grpc"])) {
        Ok(output) if output.code == 0 => Ok(PYTHON),
        _ => Err(UnmetNeed("python3-grpcio is not installed".into())),
    }
}

/// Requires root.
///
/// # Errors
/// [`UnmetNeed`] for any other user.
pub fn need_root() -> Result<(), UnmetNeed> {
    if rustix::process::geteuid().is_root() {
        return Ok(());
    }
    Err(UnmetNeed("this needs root".into()))
}

/// Requires free space on a directory's disk: with less, a node reports disk pressure and accepts no pods.
///
/// # Errors
/// [`UnmetNeed`] with the free and the required space.
pub fn need_disk(folder: &Path) -> Result<(), UnmetNeed> {
    // The margin leaves room for the tests' own files, on top of the 5% that a node keeps free.
    const MARGIN: u64 = 2 << 30;
    let stat = rustix::fs::statvfs(folder).map_err(|error| {
        UnmetNeed(format!(
            "the disk of {} can't be asked: {error}",
            folder.display()
        ))
    })?;
    let free = stat.f_bavail * stat.f_frsize;
    let whole = stat.f_blocks * stat.f_frsize;
    let needed = whole / 20 + MARGIN;
    if free >= needed {
        return Ok(());
    }
    Err(UnmetNeed(format!(
        "the disk of {} has {} MiB free, and a node that takes pods needs {} MiB (a twentieth of the disk, and 2 GiB for the tests)",
        folder.display(),
        free >> 20,
        needed >> 20
    )))
}
