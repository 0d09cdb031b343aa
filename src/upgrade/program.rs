//! Receives, verifies and installs a binary in the place of a daemon's program.

use std::{
    fs::{self, File, Permissions},
    io::{self, Read as _},
    os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::{Mutex, PoisonError},
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use rustix::fs::{Access, MemfdFlags, SealFlags, access, fcntl_add_seals, memfd_create};
use sha2::{Digest as _, Sha256};
use skiff_support::{
    Temporary,
    atomic_file::{directory_of, rename_synced},
};

use super::protocol::MAX_BINARY_BYTES;
use crate::{
    paths::{Paths, if_present},
    process::Process,
    settings::CONFIG_VARIABLE,
};

/// The first argument with which a daemon runs a new binary. The daemon's data directory, its run directory
/// and its own arguments follow.
pub const CHECK_COMMAND: &str = "check-start";
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_CHECK_OUTPUT_BYTES: usize = 1 << 16;

/// Returns the clause that says why skiff must not or cannot replace a program.
pub fn obstacle(program: &Path, is_allowed: bool) -> Option<&'static str> {
    // Source: Filesystem Hierarchy Standard 3.0, section 4.9.
    if program.starts_with("/usr") && !program.starts_with("/usr/local") {
        Some("it belongs to a package")
    } else if !is_allowed {
        Some("the machine lacks the setting --allow-upgrades")
    } else if access(directory_of(program), Access::WRITE_OK).is_err() {
        Some("skiff's user cannot write to its directory")
    } else {
        None
    }
}

/// Returns the SHA-256 of a newly opened file, in hexadecimal digits.
fn digest_of(mut file: &File) -> io::Result<String> {
    let mut hasher = Sha256::new();
    let mut buffer = vec![0; 1 << 16];
    while let length @ 1.. = file.read(&mut buffer)? {
        hasher.update(&buffer[..length]);
    }
    Ok(hex::encode(hasher.finalize()))
}

/// The device, inode, size and change time of a file, of which one changes with its content.
type FileVersion = (u64, u64, u64, i64, i64);

/// The digests of the last two files, because an upgrade keeps asking for those of the running binary and of
/// the program.
#[derive(Default)]
pub struct Digests(Mutex<Vec<(FileVersion, String)>>);

impl Digests {
    /// Returns the digest of a file; `None` if it is missing.
    pub fn get(&self, path: &Path) -> Result<Option<String>> {
        let failed = || format!("read {path:?}");
        let Some(file) = if_present(File::open(path)).with_context(failed)? else {
            return Ok(None);
        };
        let found = file.metadata().with_context(failed)?;
        let version = (
            found.dev(),
            found.ino(),
            found.size(),
            found.ctime(),
            found.ctime_nsec(),
        );
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let digest = match known.iter().position(|(other, _)| *other == version) {
            Some(index) => known.remove(index).1,
            None => digest_of(&file).with_context(failed)?,
        };
        known.insert(0, (version, digest.clone()));
        known.truncate(2);
        Ok(Some(digest))
    }
}

/// A binary that is arriving. It lies in a private directory beside the program, so that a rename installs
/// it, and no other user can run it before. Dropping it removes it.
pub struct Upload(Temporary);

impl Upload {
    pub fn beside(program: &Path) -> Result<Self> {
        let parent = directory_of(program);
        let dir = Temporary::dir(parent).with_context(|| format!("create a directory in {parent:?}"))?;
        Ok(Self(dir))
    }

    pub fn path(&self) -> PathBuf {
        self.0.path().join("skiff")
    }

    /// Stores a part. The file is closed in between, because one that is open for writing cannot be run.
    pub fn write(&self, offset: u64, bytes: &[u8]) -> Result<()> {
        ensure!(
            offset.saturating_add(bytes.len() as u64) <= MAX_BINARY_BYTES,
            "the binary is larger than {MAX_BINARY_BYTES} bytes"
        );
        let mut options = File::options();
        options.create(true).truncate(false).write(true).mode(0o700);
        let path = self.path();
        let written = options
            .open(&path)
            .and_then(|file| file.write_all_at(bytes, offset));
        written.with_context(|| format!("write {path:?}"))
    }

    /// Fails unless the file has this digest. An abandoned upgrade may have written more than `size` bytes.
    pub fn verify(self, digest: &str, size: u64) -> Result<Self> {
        let opened = File::options().read(true).write(true).open(self.path());
        let found = opened.and_then(|file| {
            file.set_len(size.min(file.metadata()?.len()))?;
            digest_of(&file)
        });
        ensure!(
            found.context("read the new binary")? == digest,
            "the binary that has arrived does not match its checksum"
        );
        Ok(self)
    }
}

/// Fails unless a binary is a release of skiff that runs on this machine, and that understands this process's
/// settings.
pub fn check(binary: &Path, paths: &Paths, config_file: &Path) -> Result<()> {
    // A pipe would stay open in any process that a foreign program leaves behind.
    let output = File::from(memfd_create(
        "output",
        MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING,
    )?);
    output.set_len(MAX_CHECK_OUTPUT_BYTES as u64)?;
    fcntl_add_seals(&output, SealFlags::GROW)?;
    let mut child = Command::new(binary)
        .arg(CHECK_COMMAND)
        .args([&paths.data, &paths.run])
        .args(std::env::args_os().skip(1))
        .env(CONFIG_VARIABLE, config_file)
        .stdin(Stdio::null())
        .stdout(output.try_clone()?)
        .stderr(output.try_clone()?)
        .spawn()
        .context("the new binary does not run on this machine")?;
    if Process::from_child(&child).is_some_and(|process| !process.wait(CHECK_TIMEOUT)) {
        child.kill()?;
    }
    let status = child.wait()?;
    let mut bytes = vec![0; MAX_CHECK_OUTPUT_BYTES];
    let length = output.read_at(&mut bytes, 0)?;
    let text = String::from_utf8_lossy(&bytes[..length]);
    let line = text.split(['\n', '\0']).next().unwrap_or_default();
    ensure!(
        !line.contains(CHECK_COMMAND) && (!status.success() || line.starts_with("skiff ")),
        "the new binary is not skiff 0.6.0 or later"
    );
    ensure!(
        status.success(),
        "the new binary would not start here ({status}): {line}"
    );
    Ok(())
}

/// Renames a binary to `program`, with that file's owner and permissions. Does nothing if the two are the
/// same path.
pub fn replace(program: &Path, binary: &Path) -> Result<()> {
    if binary == program {
        return Ok(());
    }
    let rename = || {
        let mut mode = 0o755;
        if let Some(old) = if_present(fs::metadata(program))? {
            mode = old.mode() & 0o777;
            // An ordinary user cannot give a file away.
            let _ = std::os::unix::fs::chown(binary, Some(old.uid()), Some(old.gid()));
        }
        fs::set_permissions(binary, Permissions::from_mode(mode))?;
        File::open(binary)?.sync_all()?;
        rename_synced(binary, program)
    };
    rename().with_context(|| format!("replace {program:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const DIGEST_OF_ABC: &str = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";

    fn program_in(dir: &Path) -> PathBuf {
        let program = dir.join("skiff");
        fs::write(&program, "old").unwrap();
        fs::set_permissions(&program, Permissions::from_mode(0o750)).unwrap();
        program
    }

    #[test]
    fn only_an_allowed_program_outside_the_packages_directories_is_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let program = program_in(dir.path());
        assert_eq!(obstacle(&program, true), None);
        assert!(obstacle(&program, false).unwrap().contains("--allow-upgrades"));
        assert!(
            obstacle("/usr/bin/skiff".as_ref(), true)
                .unwrap()
                .contains("package")
        );
        assert!(
            obstacle(&dir.path().join("gone/skiff"), true)
                .unwrap()
                .contains("write")
        );
    }

    #[test]
    fn parts_may_arrive_in_any_order_and_twice() {
        let dir = tempfile::tempdir().unwrap();
        let program = program_in(dir.path());
        let digests = Digests::default();
        assert_ne!(digests.get(&program).unwrap().unwrap(), DIGEST_OF_ABC);
        let upload = Upload::beside(&program).unwrap();
        for (offset, part) in [(0, "abandoned"), (2, "c"), (0, "ab"), (2, "c")] {
            upload.write(offset, part.as_bytes()).unwrap();
        }
        replace(&program, &upload.verify(DIGEST_OF_ABC, 3).unwrap().path()).unwrap();
        assert_eq!(digests.get(&program).unwrap().unwrap(), DIGEST_OF_ABC);
        assert_eq!(fs::metadata(&program).unwrap().mode() & 0o7777, 0o750);
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 1);
    }

    #[test]
    fn a_damaged_or_oversized_binary_leaves_nothing_behind() {
        let dir = tempfile::tempdir().unwrap();
        let upload = Upload::beside(&program_in(dir.path())).unwrap();
        for offset in [MAX_BINARY_BYTES, u64::MAX] {
            assert!(upload.write(offset, b"c").is_err());
        }
        upload.write(2, b"c").unwrap();
        assert!(upload.verify(DIGEST_OF_ABC, 3).is_err());
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 1);
    }

    #[test]
    fn another_program_is_refused_whatever_its_exit_code() {
        for program in ["/bin/true", "/bin/false", "/bin/echo", "/etc/passwd"] {
            assert!(
                check(
                    program.as_ref(),
                    &Paths::new("/d".into(), "/r".into()),
                    "/dev/null".as_ref()
                )
                .is_err(),
                "{program}"
            );
        }
    }
}
