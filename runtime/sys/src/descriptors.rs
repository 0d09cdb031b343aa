//! The descriptors and epoll sets of another process. Source: kcmp(2), epoll(7).

use std::{
    io,
    os::fd::{AsRawFd, BorrowedFd, RawFd},
};

use libc::c_long;

use crate::{check, process::thread_count};

/// The comparison types of kcmp(2). Source: linux/kcmp.h.
const KCMP_FILE: c_long = 0;
const KCMP_EPOLL_TFD: c_long = 7;

/// Whether two descriptors of `thread` are the same open file.
///
/// # Errors
/// `EBADF` if one is not open; `EPERM` without the right to trace; `ENOSYS` without `CONFIG_KCMP`.
pub fn are_same(thread: i32, one: RawFd, other: RawFd) -> io::Result<bool> {
    let [thread, one, other] = [thread, one, other].map(c_long::from);
    // SAFETY: the arguments are integers.
    let order = unsafe { libc::syscall(libc::SYS_kcmp, thread, thread, KCMP_FILE, one, other) };
    Ok(check(order as i32)? == 0)
}

/// Whether the descriptor `epoll` of `thread` is an epoll set with an entry under the number `fd`.
pub fn watches(thread: i32, epoll: RawFd, fd: RawFd) -> bool {
    let slot = [epoll, fd, 0];
    let [thread, fd] = [thread, fd].map(c_long::from);
    // SAFETY: `slot` has the layout of `struct kcmp_epoll_slot`, and lives through the call, which only reads
    // it.
    unsafe { libc::syscall(libc::SYS_kcmp, thread, thread, KCMP_EPOLL_TFD, fd, slot.as_ptr()) >= 0 }
}

/// Adds `file` to an epoll set with an `entry` of events and data, or without one removes it, as if it were
/// the descriptor `number`. Entries are keyed by file and number, so a process that has the file at `number`
/// can change the entry.
///
/// # Errors
/// As epoll_ctl(2); `Other` if more than one thread runs.
pub fn watch_as(
    epoll: BorrowedFd<'_>,
    file: BorrowedFd<'_>,
    number: RawFd,
    entry: Option<(u32, u64)>,
) -> io::Result<()> {
    if thread_count()? != 1 {
        return Err(io::Error::other("another thread may use the descriptor"));
    }
    let operation = entry.map_or(libc::EPOLL_CTL_DEL, |_| libc::EPOLL_CTL_ADD);
    let (events, data) = entry.unwrap_or_default();
    let control = |epoll: RawFd| {
        let mut event = libc::epoll_event { events, u64: data };
        // SAFETY: the event lives through the call.
        check(unsafe { libc::epoll_ctl(epoll, operation, number, &raw mut event) }).map(drop)
    };
    let copy = rustix::io::fcntl_dupfd_cloexec(file, number)?;
    if copy.as_raw_fd() == number {
        return control(epoll.as_raw_fd());
    }
    // SAFETY: `number` is open, or the copy would have got it, and no other thread can close it.
    let taken = unsafe { BorrowedFd::borrow_raw(number) };
    let flags = rustix::io::fcntl_getfd(taken)?;
    let saved = taken.try_clone_to_owned()?;
    let epoll = epoll.try_clone_to_owned()?;
    // SAFETY: the owner of `number` cannot run before it has its file back.
    check(unsafe { libc::dup2(copy.as_raw_fd(), number) })?;
    let done = control(epoll.as_raw_fd());
    // SAFETY: this call gives `number` its file back. Between open descriptors of a single thread, dup2
    // cannot fail.
    unsafe { libc::dup2(saved.as_raw_fd(), number) };
    rustix::io::fcntl_setfd(taken, flags)?;
    done
}
