//! Protects the runtime's binary from containers (CVE-2019-5736).
//!
//! A container can replace its entrypoint with a script whose interpreter is `/proc/self/exe`. It then runs
//! our binary, keeps it open, and could overwrite it once no process executes it. So `create`, `run` and
//! `exec` first re-execute the binary from a place that cannot be written. In order of cost:
//!
//! 1. A detached read-only mount of the file. Once its descriptor is closed it belongs to no mount namespace,
//!    so the kernel lets no one remount or clone it.
//! 2. The same mount, created by a helper in a new user namespace, when we may not mount.
//! 3. A sealed memfd copy, when user namespaces are unavailable too.

use std::{
    fs::File,
    io,
    os::{
        fd::{AsRawFd, OwnedFd},
        unix::process::CommandExt,
    },
    path::Path,
    process::Command,
};

use nix::sched::CloneFlags;
use rustix::fs::{Access, AtFlags, CWD, MemfdFlags, SealFlags, StatVfsMountFlags};

use crate::{
    error::Context,
    rootfs::{self, read_only_mount},
};

const OWN_BINARY: &str = "/proc/self/exe";

/// Re-executes the binary read-only, with the same arguments. Returns if that has happened already, or if
/// none of our containers could write the binary anyway. Call it first, while the process has one thread.
pub(super) fn reexec_read_only() -> io::Result<()> {
    if !is_exposed()? {
        return Ok(());
    }
    let program = read_only_mount(Path::new(OWN_BINARY))
        .or_else(|_| rootless_mount())
        .or_else(|_| sealed_copy())
        .context(|| "create a read-only copy of the runtime binary".into())?;
    let mut args = std::env::args_os();
    let mut command = Command::new(format!("/proc/self/fd/{}", program.as_raw_fd()));
    command.arg0(args.next().unwrap_or_default()).args(args);
    Err(command.exec()).context(|| "re-execute the read-only copy of the runtime binary".into())
}

/// Whether one of our containers could write the binary.
fn is_exposed() -> io::Result<bool> {
    if is_protected()? {
        // The kernel has named this process after a file descriptor number. The name is only for process
        // lists.
        let _ = rustix::thread::set_name(c"skiff-oci");
        return Ok(false);
    }
    is_writable()
}

/// Whether this process runs from a read-only mount or a sealed memfd. The check inspects the file itself,
/// which a caller cannot fake.
fn is_protected() -> io::Result<bool> {
    let place = rustix::fs::readlink(OWN_BINARY, Vec::new()).context(|| format!("read {OWN_BINARY}"))?;
    Ok(match place.to_bytes() {
        // The file is the root of a detached mount.
        b"/" => rustix::fs::statvfs(OWN_BINARY)?
            .f_flag
            .contains(StatVfsMountFlags::RDONLY),
        place if place.starts_with(b"/memfd:") => {
            rustix::fs::fcntl_get_seals(File::open(OWN_BINARY)?).is_ok_and(|seals| seals.contains(SEALS))
        }
        _ => false,
    })
}

/// Whether our containers have write permission: rootless ones can write what their user can, and root's can
/// write anything.
fn is_writable() -> io::Result<bool> {
    // Only a refusal shows that the binary is safe. After any other error it is protected as a writable one.
    let may_write = || {
        use rustix::io::Errno;
        let access = rustix::fs::accessat(CWD, OWN_BINARY, Access::WRITE_OK, AtFlags::EACCESS);
        !matches!(access, Err(Errno::ACCESS | Errno::PERM | Errno::ROFS))
    };
    let is_owner = rustix::fs::stat(OWN_BINARY)?.st_uid == rustix::process::geteuid().as_raw();
    Ok(is_owner || may_write())
}

fn rootless_mount() -> io::Result<OwnedFd> {
    // The helper cannot clone the mount behind `/proc/self/exe`, which is in our mount namespace, so it goes
    // by path.
    let path = std::fs::read_link(OWN_BINARY)?;
    let mount = rootfs::prepared::mount_in_helper(|| {
        nix::sched::unshare(CloneFlags::CLONE_NEWUSER | CloneFlags::CLONE_NEWNS)?;
        read_only_mount(&path)
    })?;
    let own = rustix::fs::stat(OWN_BINARY)?;
    let mounted = rustix::fs::fstat(&mount)?;
    if (own.st_dev, own.st_ino) != (mounted.st_dev, mounted.st_ino) {
        return Err(io::Error::other(format!("{path:?} has been replaced")));
    }
    Ok(mount)
}

const SEALS: SealFlags = SealFlags::SEAL
    .union(SealFlags::SHRINK)
    .union(SealFlags::GROW)
    .union(SealFlags::WRITE);

fn sealed_copy() -> io::Result<OwnedFd> {
    let make = |flags| rustix::fs::memfd_create(c"skiff-oci", flags);
    let flags = MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING;
    // Before Linux 6.3 there was no such flag, and no need for it.
    let mut copy = File::from(make(flags | MemfdFlags::EXEC).or_else(|_| make(flags))?);
    io::copy(&mut File::open(OWN_BINARY)?, &mut copy)?;
    rustix::fs::fcntl_add_seals(&copy, SEALS)?;
    Ok(copy.into())
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn the_fallback_copy_is_complete_and_immutable() {
        let mut copy = File::from(sealed_copy().unwrap());
        let length = std::fs::metadata(OWN_BINARY).unwrap().len();
        assert_eq!(copy.metadata().unwrap().len(), length);
        assert_eq!(rustix::io::pwrite(&copy, b"x", 0), Err(rustix::io::Errno::PERM));
        assert!(copy.write_all(b"x").is_err());
        assert!(copy.set_len(0).is_err());
    }
}
