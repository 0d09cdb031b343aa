//! The system calls that change files, and the seccomp filter that reports them.

use std::{
    ffi::{CStr, OsStr},
    fs::{self, File},
    os::unix::{ffi::OsStrExt as _, fs::FileExt as _},
    path::PathBuf,
};

use nix::libc;
use skiff_sys::notify::Call;

use self::{
    Effect::{Changes, Creates, Removes, Writes},
    Operand::{At, Descriptor, Path},
};

/// The effect of a system call on its file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Makes a name.
    Creates,
    /// Needs space for content.
    Writes,
    /// Changes the mode or the owner.
    Changes,
    /// Removes a name.
    Removes,
}

/// A system call that was about to change a file.
#[derive(Clone, Debug)]
pub struct Operation {
    /// The name of the system call.
    pub call: &'static str,
    /// The effect.
    pub effect: Effect,
    /// The file; for a rename or a link, the new name.
    pub path: PathBuf,
}

impl Operation {
    /// Whether a full disk can fail the call.
    pub fn needs_space(&self) -> bool {
        matches!(self.effect, Creates | Writes)
    }
}

impl std::fmt::Display for Operation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {}", self.call, self.path.display())
    }
}

/// The argument that names the file, by its position.
#[derive(Clone, Copy)]
enum Operand {
    Descriptor(usize),
    Path(usize),
    /// A directory's descriptor, which a path follows.
    At(usize),
}

const CALLS: &[(libc::c_long, &str, Effect, Operand)] = &[
    (libc::SYS_openat, "openat", Creates, At(0)),
    (libc::SYS_openat2, "openat2", Creates, At(0)),
    (libc::SYS_mkdirat, "mkdirat", Creates, At(0)),
    (libc::SYS_mknodat, "mknodat", Creates, At(0)),
    (libc::SYS_symlinkat, "symlinkat", Creates, At(1)),
    (libc::SYS_linkat, "linkat", Creates, At(2)),
    (libc::SYS_renameat2, "renameat2", Creates, At(2)),
    (libc::SYS_write, "write", Writes, Descriptor(0)),
    (libc::SYS_writev, "writev", Writes, Descriptor(0)),
    (libc::SYS_pwrite64, "pwrite64", Writes, Descriptor(0)),
    (libc::SYS_pwritev, "pwritev", Writes, Descriptor(0)),
    (libc::SYS_pwritev2, "pwritev2", Writes, Descriptor(0)),
    (
        libc::SYS_copy_file_range,
        "copy_file_range",
        Writes,
        Descriptor(2),
    ),
    (libc::SYS_splice, "splice", Writes, Descriptor(2)),
    (libc::SYS_fallocate, "fallocate", Writes, Descriptor(0)),
    (libc::SYS_ftruncate, "ftruncate", Writes, Descriptor(0)),
    (libc::SYS_fsync, "fsync", Writes, Descriptor(0)),
    (libc::SYS_fdatasync, "fdatasync", Writes, Descriptor(0)),
    (libc::SYS_syncfs, "syncfs", Writes, Descriptor(0)),
    (libc::SYS_fsetxattr, "fsetxattr", Writes, Descriptor(0)),
    (libc::SYS_lsetxattr, "lsetxattr", Writes, Path(0)),
    (libc::SYS_fchmod, "fchmod", Changes, Descriptor(0)),
    (libc::SYS_fchmodat, "fchmodat", Changes, At(0)),
    (libc::SYS_fchown, "fchown", Changes, Descriptor(0)),
    (libc::SYS_fchownat, "fchownat", Changes, At(0)),
    (libc::SYS_unlinkat, "unlinkat", Removes, At(0)),
];

/// The calls whose numbers only some architectures have.
#[cfg(target_arch = "x86_64")]
const OWN_CALLS: &[(libc::c_long, &str, Effect, Operand)] = &[
    (libc::SYS_open, "open", Creates, Path(0)),
    (libc::SYS_mkdir, "mkdir", Creates, Path(0)),
    (libc::SYS_symlink, "symlink", Creates, Path(1)),
    (libc::SYS_link, "link", Creates, Path(1)),
    (libc::SYS_rename, "rename", Creates, Path(1)),
    (libc::SYS_renameat, "renameat", Creates, At(2)),
    (libc::SYS_sendfile, "sendfile", Writes, Descriptor(0)),
    (libc::SYS_chmod, "chmod", Changes, Path(0)),
    (libc::SYS_chown, "chown", Changes, Path(0)),
    (libc::SYS_lchown, "lchown", Changes, Path(0)),
    (libc::SYS_unlink, "unlink", Removes, Path(0)),
    (libc::SYS_rmdir, "rmdir", Removes, Path(0)),
];
/// The numbers are those of `asm-generic/unistd.h`.
#[cfg(not(target_arch = "x86_64"))]
const OWN_CALLS: &[(libc::c_long, &str, Effect, Operand)] = &[
    (38, "renameat", Creates, At(2)),
    (71, "sendfile", Writes, Descriptor(0)),
];

/// Returns the BPF program that passes these calls to a listener, and allows all others.
pub fn filter() -> Vec<u8> {
    let instruction = |code: u32, if_false: u8, operand: u32| {
        [
            &(code as u16).to_ne_bytes()[..],
            &[0, if_false],
            &operand.to_ne_bytes(),
        ]
        .concat()
    };
    // The number of the call is the first field of `seccomp_data`.
    let mut program = instruction(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0);
    for (number, ..) in CALLS.iter().chain(OWN_CALLS) {
        program.extend(instruction(libc::BPF_JMP | libc::BPF_JEQ, 1, *number as u32));
        program.extend(instruction(libc::BPF_RET, 0, libc::SECCOMP_RET_USER_NOTIF));
    }
    program.extend(instruction(libc::BPF_RET, 0, libc::SECCOMP_RET_ALLOW));
    program
}

/// Describes a waiting call. Returns `None` if it would change nothing, as the removal of a missing file, or
/// if its caller has exited.
pub fn describe(call: &Call<'_>) -> Option<Operation> {
    let &(_, name, effect, operand) = CALLS.iter().chain(OWN_CALLS).find(|row| row.0 == call.number)?;
    let open_flags = match name {
        "open" => Some(call.args[1] as i32),
        "openat" => Some(call.args[2] as i32),
        // The flags are the first field of `open_how`.
        "openat2" => Some(u64::from_ne_bytes(*read(call, 2)?.first_chunk()?) as i32),
        _ => None,
    };
    const ALWAYS_WRITES: i32 = libc::O_TRUNC | (libc::O_TMPFILE & !libc::O_DIRECTORY);
    if open_flags.is_some_and(|flags| flags & (libc::O_CREAT | ALWAYS_WRITES) == 0) {
        return None;
    }
    let path = match operand {
        Descriptor(index) => opened(call, call.args[index] as i32)?,
        Path(index) => opened(call, libc::AT_FDCWD)?.join(text(call, index)?),
        At(index) => opened(call, call.args[index] as i32)?.join(text(call, index + 1)?),
    };
    let path = without_descriptor(call, &path).unwrap_or(path);
    let replaces = name.starts_with("rename") || open_flags.is_some_and(|flags| flags & ALWAYS_WRITES != 0);
    let is_futile = match effect {
        Creates => !replaces && path.symlink_metadata().is_ok(),
        Removes => path.symlink_metadata().is_err(),
        Writes | Changes => false,
    };
    if is_futile {
        return None;
    }
    Some(Operation {
        call: name,
        effect,
        path: path.components().collect(),
    })
}

/// Resolves a path that starts at one of the caller's descriptors.
fn without_descriptor(call: &Call<'_>, path: &std::path::Path) -> Option<PathBuf> {
    let mut rest = path.strip_prefix("/proc/self/fd").ok()?.iter();
    let descriptor = rest.next()?.to_str()?.parse().ok()?;
    Some(opened(call, descriptor)?.join(rest.as_path()))
}

/// Returns the path of one of the caller's descriptors.
fn opened(call: &Call<'_>, descriptor: i32) -> Option<PathBuf> {
    let link = match descriptor {
        libc::AT_FDCWD => format!("/proc/{}/cwd", call.thread),
        _ => format!("/proc/{}/fd/{descriptor}", call.thread),
    };
    fs::read_link(link).ok()
}

/// Returns the path to which an argument points.
fn text(call: &Call<'_>, index: usize) -> Option<PathBuf> {
    let bytes = read(call, index)?;
    Some(OsStr::from_bytes(CStr::from_bytes_until_nul(&bytes).ok()?.to_bytes()).into())
}

/// Returns the memory to which an argument points, up to the length of a path or the end of its mapping.
fn read(call: &Call<'_>, index: usize) -> Option<Vec<u8>> {
    let memory = File::open(format!("/proc/{}/mem", call.thread)).ok()?;
    let mut bytes = vec![0; libc::PATH_MAX as usize];
    let length = memory.read_at(&mut bytes, call.args[index]).ok()?;
    bytes.truncate(length);
    Some(bytes)
}
