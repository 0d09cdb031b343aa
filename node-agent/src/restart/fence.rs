//! The fence: a seccomp filter that takes write access to the node from all threads of this process.
//!
//! A blocking call, such as the removal of a large volume, cannot be cancelled. Behind the fence it fails at
//! its next step, and leaves what a crash would have left. So the successor need not wait for it. The fence
//! is no sandbox: open files stay writable, and so do logs.

use std::io;

use libc::{BPF_ABS, BPF_JEQ, BPF_JMP, BPF_JSET, BPF_LD, BPF_RET, BPF_W, c_long};

/// The number of fchmodat2(2), which is the same on every architecture.
const FCHMODAT2: c_long = 452;
#[cfg(target_arch = "aarch64")]
const RENAMEAT: c_long = 38;
#[cfg(not(target_arch = "aarch64"))]
const RENAMEAT: c_long = libc::SYS_renameat;

const DENIED: &[c_long] = &[
    libc::SYS_execve,
    libc::SYS_fchmod,
    libc::SYS_fchmodat,
    FCHMODAT2,
    libc::SYS_fchown,
    libc::SYS_fchownat,
    libc::SYS_fsetxattr,
    libc::SYS_kill,
    libc::SYS_linkat,
    libc::SYS_lsetxattr,
    libc::SYS_mkdirat,
    libc::SYS_mknodat,
    libc::SYS_mount,
    libc::SYS_mount_setattr,
    libc::SYS_move_mount,
    libc::SYS_openat2,
    libc::SYS_pidfd_send_signal,
    RENAMEAT,
    libc::SYS_renameat2,
    libc::SYS_setxattr,
    libc::SYS_symlinkat,
    libc::SYS_umount2,
    libc::SYS_unlinkat,
];

#[cfg(target_arch = "x86_64")]
const DENIED_LEGACY: &[c_long] = &[
    libc::SYS_chmod,
    libc::SYS_chown,
    libc::SYS_creat,
    libc::SYS_lchown,
    libc::SYS_link,
    libc::SYS_mkdir,
    libc::SYS_mknod,
    libc::SYS_rename,
    libc::SYS_rmdir,
    libc::SYS_symlink,
    libc::SYS_unlink,
];
#[cfg(not(target_arch = "x86_64"))]
const DENIED_LEGACY: &[c_long] = &[];

const WRITES: i32 = libc::O_WRONLY | libc::O_RDWR | libc::O_CREAT | libc::O_TRUNC;

/// The calls that open files, with the index of their flags.
const OPENS: &[(c_long, u32)] = &[
    (libc::SYS_openat, 2),
    #[cfg(target_arch = "x86_64")]
    (libc::SYS_open, 1),
];

/// Encodes a `struct sock_filter` that skips `unless` instructions if its test fails.
fn instruction(code: u32, value: u32, unless: u8) -> Vec<u8> {
    [
        &(code as u16).to_ne_bytes()[..],
        &[0, unless],
        &value.to_ne_bytes(),
    ]
    .concat()
}

/// Returns the BPF program of the fence. Source: seccomp(2), `struct seccomp_data`, on a little-endian
/// machine.
fn filter() -> Vec<u8> {
    let load = |offset| instruction(BPF_LD | BPF_W | BPF_ABS, offset, 0);
    let is_call = |call: c_long, unless| instruction(BPF_JMP | BPF_JEQ, call as u32, unless);
    let deny = || instruction(BPF_RET, libc::SECCOMP_RET_ERRNO | libc::EROFS as u32, 0);
    let allow = || instruction(BPF_RET, libc::SECCOMP_RET_ALLOW, 0);
    let mut program = vec![load(0)];
    for &call in DENIED.iter().chain(DENIED_LEGACY) {
        program.extend([is_call(call, 1), deny()]);
    }
    let argument = |index: u32| load(16 + 8 * index);
    let test = |kind, value: i32| instruction(BPF_JMP | kind, value as u32, 1);
    for &(call, flags) in OPENS {
        program.extend([
            is_call(call, 6),
            argument(flags),
            test(BPF_JSET, libc::O_APPEND),
            allow(),
        ]);
        program.extend([test(BPF_JSET, WRITES), deny(), allow()]);
    }
    // Unix sockets are denied, because they lead to pods' supervisors.
    program.extend([
        is_call(libc::SYS_socket, 3),
        argument(0),
        test(BPF_JEQ, libc::AF_UNIX),
        deny(),
        allow(),
    ]);
    program.concat()
}

/// Makes the denied system calls fail with `EROFS` for the rest of the process's life.
pub(super) fn raise() -> io::Result<()> {
    rustix::thread::set_no_new_privs(true)?;
    let flags = libc::SECCOMP_FILTER_FLAG_TSYNC
        | libc::SECCOMP_FILTER_FLAG_TSYNC_ESRCH
        | libc::SECCOMP_FILTER_FLAG_SPEC_ALLOW;
    skiff_sys::seccomp::load_filter(&filter(), flags).map(drop)
}

#[cfg(test)]
mod tests {
    use std::{fs, path::Path, process::Command, sync::Barrier};

    use super::*;

    const FILE: &str = "SKIFF_TEST_FENCED_FILE";

    fn try_changes(file: &Path) {
        let other = file.with_extension("new");
        for outcome in [
            fs::write(file, ""),
            fs::rename(file, &other),
            fs::remove_file(file),
            fs::create_dir(&other),
        ] {
            assert_eq!(outcome.unwrap_err().kind(), io::ErrorKind::ReadOnlyFilesystem);
        }
        fs::read(file).unwrap();
        fs::File::options().append(true).create(true).open(file).unwrap();
        std::os::unix::net::UnixDatagram::unbound().unwrap_err();
        std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    }

    #[test]
    fn a_running_thread_can_read_and_serve_but_changes_no_file() {
        if let Some(file) = std::env::var_os(FILE) {
            let raised = Barrier::new(2);
            return std::thread::scope(|scope| {
                scope.spawn(|| {
                    raised.wait();
                    try_changes(file.as_ref());
                });
                let outcome = raise();
                raised.wait();
                outcome.unwrap();
            });
        }
        let file = tempfile::NamedTempFile::new().unwrap();
        let mut child = Command::new(std::env::current_exe().unwrap());
        let output = child
            .arg("restart::fence::tests")
            .env(FILE, file.path())
            .output()
            .unwrap();
        let report = String::from_utf8_lossy(&output.stdout);
        assert!(report.contains("1 passed"), "{report}");
    }
}
