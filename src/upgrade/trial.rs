//! Puts the previous binary back if a new one does not start.
//!
//! A *trial* lasts from the restart of a daemon until its successor is ready. Two files beside the program
//! record it: a copy of the previous binary, and the count of the new one's starts. The new binary does the
//! counting, so no process has to outlive the restart, and any supervisor will do.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result};
use nix::unistd::geteuid;
use serde::{Deserialize, Serialize};
use skiff_support::{AtomicFile, versioned::Format};

use super::{Role, program};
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
    let copy = |file: &mut File| io::copy(&mut File::open(running)?, file).map(drop);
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
        Ok(false) => return,
        Ok(true) => {
            eprintln!(
                "skiff: the new binary has failed to start {MAX_STARTS} times; going back to the previous one"
            );
            super::exec(&program)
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

/// Counts a start, and returns whether the previous binary is the program again.
fn count(program: &Path, role: Role) -> Result<bool> {
    let [path, previous] = files(program, role);
    if !is_own(&path)? || !is_own(&previous)? {
        return Ok(false);
    }
    let Some(mut record) = FORMAT.read::<Record>(&path)? else {
        return Ok(false);
    };
    if record.inode != inode_of(program)? {
        end(program, role);
        return Ok(false);
    }
    if record.starts < MAX_STARTS {
        record.starts += 1;
        save(&path, &record)?;
        return Ok(false);
    }
    program::replace(program, &previous)?;
    // A record that stays is void, because the program has another inode now.
    let _ = fs::remove_file(&path);
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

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
        count(program, role).unwrap();
        fs::read_to_string(program).unwrap()
    }

    #[test]
    fn a_binary_that_never_gets_ready_gives_way_to_the_previous_one() {
        let (dir, program) = upgraded();
        assert_eq!(start(&program, Role::Agent), "new");
        let started = [(); 5].map(|()| start(&program, Role::Server));
        assert_eq!(started, ["new", "new", "new", "old", "old"]);
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 1);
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
