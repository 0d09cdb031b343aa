//! Runs the previous binary if a new one does not start.
//!
//! A *trial* lasts from the restart of a daemon until the new binary is ready. Two files beside the program
//! record it: a copy of the previous binary, and the count of the new one's starts. The new binary does the
//! counting, so no process has to outlive the restart, and any supervisor will do.
//!
//! The program itself is never put back. The machine's other daemon may run it, and have stored data that the
//! previous release cannot read.

use std::{
    fs::{File, Permissions},
    io,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result};
use nix::unistd::geteuid;
use serde::{Deserialize, Serialize};
use skiff_support::{AtomicFile, versioned::Format};

use super::Role;
use crate::{
    output::error_chain,
    paths::{if_present, remove_stale},
    process,
};

/// A binary has failed its trial after this many starts. A single one may end for other reasons, such as a
/// kill.
const MAX_STARTS: u8 = 3;
const FORMAT: Format = Format {
    version: 1,
    remedy: "delete it",
};

#[derive(Deserialize, Serialize)]
struct Record {
    /// The inode of the new binary. The trial is void if the owner has installed yet another one.
    inode: u64,
    starts: u8,
}

/// Returns the paths of the record and of the previous binary.
fn files(program: &Path, role: Role) -> [PathBuf; 2] {
    let name = program.file_name().unwrap_or_default().to_string_lossy();
    let role = match role {
        Role::Server => "server",
        Role::Agent => "agent",
    };
    ["trial", "previous"].map(|kind| program.with_file_name(format!(".{name}.{role}.{kind}")))
}

/// Returns the program of a daemon that runs `binary`, which is that program or its previous binary.
pub(super) fn program_of(binary: &Path, role: Role) -> PathBuf {
    let name = binary.file_name().unwrap_or_default().to_string_lossy();
    let stem = name
        .strip_prefix('.')
        .and_then(|rest| rest.rsplitn(3, '.').nth(2));
    match stem.map(|stem| binary.with_file_name(stem)) {
        Some(program) if files(&program, role)[1] == binary => program,
        _ => binary.to_owned(),
    }
}

fn inode_of(file: &Path) -> Result<u64> {
    let (_, inode) = process::inode(file).with_context(|| format!("inspect {file:?}"))?;
    Ok(inode)
}

fn save(path: &Path, record: &Record) -> Result<()> {
    let written = AtomicFile::new(path)
        .private()
        .shared()
        .write(FORMAT.encode(record));
    written.with_context(|| format!("write {path:?}"))
}

/// Begins the trial of the binary `new`, which is the program or is about to be renamed to it.
pub(super) fn begin(program: &Path, role: Role, running: &Path, new: &Path) -> Result<()> {
    let [record, previous] = files(program, role);
    let copy = |file: &mut File| {
        io::copy(&mut File::open(running)?, file)?;
        file.set_permissions(Permissions::from_mode(0o755))
    };
    let copied = AtomicFile::new(&previous).private().shared().write_with(copy);
    copied.with_context(|| format!("write {previous:?}"))?;
    let inode = inode_of(new)?;
    save(&record, &Record { inode, starts: 0 })
}

/// Ends the trial, if there is one.
pub(super) fn end(program: &Path, role: Role) {
    for file in files(program, role) {
        remove_stale(&file);
    }
}

/// Counts this start of a daemon, and continues as the previous binary if this one has failed its trial. Call
/// it before anything else can fail.
pub fn count_start(role: Role) {
    let program = process::own_program();
    let error = match count(&program, role) {
        Ok(None) => return,
        Ok(Some(previous)) => {
            eprintln!(
                "skiff: this binary has failed to start {MAX_STARTS} times after an upgrade; running the previous one until \
                 the next upgrade"
            );
            super::exec(&previous)
        }
        Err(error) => error,
    };
    // The trial is a safety net, and a fault in it must not be the reason why a daemon does not start.
    eprintln!(
        "skiff: warning: cannot follow the upgrade: {}",
        error_chain(&error)
    );
}

/// Whether this is a regular file of this user. The program may lie in a directory such as `/tmp`, where
/// another user could leave a binary to go back to.
fn is_own(path: &Path) -> Result<bool> {
    let found = if_present(path.symlink_metadata()).with_context(|| format!("inspect {path:?}"))?;
    Ok(found.is_some_and(|found| found.is_file() && found.uid() == geteuid().as_raw()))
}

/// Counts a start, and returns the previous binary if that is to run instead.
fn count(program: &Path, role: Role) -> Result<Option<PathBuf>> {
    let [path, previous] = files(program, role);
    if !is_own(&path)? || !is_own(&previous)? {
        return Ok(None);
    }
    let Some(mut record) = FORMAT.read::<Record>(&path)? else {
        return Ok(None);
    };
    if record.inode != inode_of(program)? {
        end(program, role);
        return Ok(None);
    }
    if record.starts >= MAX_STARTS {
        return Ok(Some(previous));
    }
    record.starts += 1;
    save(&path, &record)?;
    Ok(None)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::{super::program, *};

    /// Returns a directory whose program has just been upgraded from `old` to `new`.
    fn upgraded() -> (tempfile::TempDir, PathBuf) {
        let dir = tempfile::tempdir().unwrap();
        let [program, new] = ["skiff", "new"].map(|name| dir.path().join(name));
        fs::write(&program, "old").unwrap();
        fs::write(&new, "new").unwrap();
        begin(&program, Role::Server, &program, &new).unwrap();
        program::replace(&program, &new).unwrap();
        (dir, program)
    }

    fn start(program: &Path, role: Role) -> String {
        let binary = count(program, role).unwrap().unwrap_or(program.into());
        assert_eq!(program_of(&binary, role), program);
        fs::read_to_string(binary).unwrap()
    }

    #[test]
    fn a_binary_that_never_gets_ready_gives_way_to_the_previous_one() {
        let (_dir, program) = upgraded();
        let started = [(); 5].map(|()| start(&program, Role::Server));
        assert_eq!(started, ["new", "new", "new", "old", "old"]);
        assert_eq!(start(&program, Role::Agent), "new");
        begin(
            &program,
            Role::Server,
            &files(&program, Role::Server)[1],
            &program,
        )
        .unwrap();
        assert_eq!([(); 5].map(|()| start(&program, Role::Server)), started);
    }

    #[test]
    fn a_binary_that_was_ready_once_stays() {
        let (dir, program) = upgraded();
        start(&program, Role::Server);
        end(&program, Role::Server);
        assert_eq!([(); 5].map(|()| start(&program, Role::Server)), ["new"; 5]);
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 1);
    }

    #[test]
    fn the_files_of_another_user_are_no_trial() {
        if !geteuid().is_root() {
            skiff_test_skip::unavailable("only root can give a file away");
            return;
        }
        for index in 0..2 {
            let (_dir, program) = upgraded();
            std::os::unix::fs::chown(&files(&program, Role::Server)[index], Some(1), None).unwrap();
            assert_eq!([(); 5].map(|()| start(&program, Role::Server)), ["new"; 5]);
        }
    }

    #[test]
    fn a_binary_that_the_owner_has_installed_meanwhile_stays() {
        let (dir, program) = upgraded();
        let own = dir.path().join("own");
        fs::write(&own, "own").unwrap();
        fs::rename(&own, &program).unwrap();
        assert_eq!([(); 5].map(|()| start(&program, Role::Server)), ["own"; 5]);
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 1);
    }
}
