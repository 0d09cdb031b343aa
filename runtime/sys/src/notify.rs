//! The listener of a seccomp filter. Source: seccomp_unotify(2).

use std::{
    io, mem,
    os::fd::{AsRawFd, BorrowedFd, RawFd},
};

use crate::check;

/// `SECCOMP_USER_NOTIF_FD_SYNC_WAKE_UP` (linux/seccomp.h).
const SYNC_WAKE_UP: u64 = 1;

/// Makes caller and listener wake each other on the same CPU.
///
/// # Errors
/// `EINVAL` before Linux 6.6.
pub fn wake_synchronously(listener: BorrowedFd<'_>) -> io::Result<()> {
    let request = libc::SECCOMP_IOCTL_NOTIF_SET_FLAGS;
    // SAFETY: the argument of this request is an integer.
    check(unsafe { libc::ioctl(listener.as_raw_fd(), request, SYNC_WAKE_UP) }).map(drop)
}

/// A system call that waits for its answer. The methods fail with `ENOENT` once a signal has ended the wait.
#[derive(Debug)]
pub struct Call<'a> {
    listener: BorrowedFd<'a>,
    id: u64,
    /// The calling thread, in the listener's PID namespace.
    pub thread: i32,
    /// The number of the call (`SYS_*`).
    pub number: libc::c_long,
    /// The argument registers of the call.
    pub args: [u64; 6],
}

impl<'a> Call<'a> {
    /// Waits for the next call.
    pub fn receive(listener: BorrowedFd<'a>) -> io::Result<Self> {
        // SAFETY: the struct has only integers.
        let mut call: libc::seccomp_notif = unsafe { mem::zeroed() };
        // SAFETY: the request encodes the size of `call`, which lives through it.
        check(unsafe {
            libc::ioctl(
                listener.as_raw_fd(),
                libc::SECCOMP_IOCTL_NOTIF_RECV,
                &raw mut call,
            )
        })?;
        Ok(Self {
            listener,
            id: call.id,
            thread: call.pid.cast_signed(),
            number: call.data.nr.into(),
            args: call.data.args,
        })
    }

    /// Succeeds while the call waits, which proves that the thread's id has not been reused.
    pub fn check_waiting(&self) -> io::Result<()> {
        let request = libc::SECCOMP_IOCTL_NOTIF_ID_VALID;
        // SAFETY: the kernel reads a u64, which lives through the request.
        check(unsafe { libc::ioctl(self.listener.as_raw_fd(), request, &raw const self.id) }).map(drop)
    }

    /// Makes `file` the caller's descriptor `number`, as dup3(2) would.
    pub fn install(&self, file: BorrowedFd<'_>, number: RawFd, close_on_exec: bool) -> io::Result<()> {
        let added = libc::seccomp_notif_addfd {
            id: self.id,
            flags: libc::SECCOMP_ADDFD_FLAG_SETFD as u32,
            srcfd: file.as_raw_fd().cast_unsigned(),
            newfd: number.cast_unsigned(),
            newfd_flags: if close_on_exec { libc::O_CLOEXEC as u32 } else { 0 },
        };
        let request = libc::SECCOMP_IOCTL_NOTIF_ADDFD;
        // SAFETY: the kernel reads `added`, which lives through the request, and changes only the other
        // process's descriptors.
        check(unsafe { libc::ioctl(self.listener.as_raw_fd(), request, &raw const added) }).map(drop)
    }

    /// Fails the call with `errno`, or without one lets the kernel carry it out.
    pub fn answer(self, errno: Option<i32>) -> io::Result<()> {
        let mut answer = libc::seccomp_notif_resp {
            id: self.id,
            val: 0,
            error: -errno.unwrap_or(0),
            flags: errno.map_or(libc::SECCOMP_USER_NOTIF_FLAG_CONTINUE as u32, |_| 0),
        };
        let request = libc::SECCOMP_IOCTL_NOTIF_SEND;
        // SAFETY: the request encodes the size of `answer`, which lives through it.
        check(unsafe { libc::ioctl(self.listener.as_raw_fd(), request, &raw mut answer) }).map(drop)
    }
}
