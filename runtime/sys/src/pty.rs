//! Pseudo-terminals of a given devpts instance.

use std::{
    io,
    os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd},
};

use crate::check;

/// Unlocks the terminal whose master is `controller` and opens its slave, whatever is mounted at `/dev/pts`.
/// Source: ioctl_tty(2), TIOCSPTLCK and TIOCGPTPEER (Linux 4.13).
///
/// # Errors
/// `ENOTTY` if `controller` is not a terminal master.
pub fn open_peer(controller: BorrowedFd<'_>) -> io::Result<OwnedFd> {
    let unlock: libc::c_int = 0;
    // SAFETY: the descriptor is open while borrowed and the argument points to a live int.
    check(unsafe { libc::ioctl(controller.as_raw_fd(), libc::TIOCSPTLCK, &raw const unlock) })?;
    let flags = libc::O_RDWR | libc::O_NOCTTY | libc::O_CLOEXEC;
    // SAFETY: the descriptor is open while borrowed; the argument is open flags, an integer.
    let fd = check(unsafe { libc::ioctl(controller.as_raw_fd(), libc::TIOCGPTPEER, flags) })?;
    // SAFETY: the kernel has just created this descriptor, and nothing else owns it.
    Ok(unsafe { OwnedFd::from_raw_fd(fd) })
}
