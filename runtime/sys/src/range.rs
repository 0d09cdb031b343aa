//! Writeback and cloning of ranges of a file. A length of 0 reaches to the end of the file.

use std::{
    io,
    os::fd::{AsRawFd, BorrowedFd},
};

use crate::check;

/// Starts writing the dirty pages of a range. Source: sync_file_range(2).
pub fn start_writeback(file: BorrowedFd<'_>, offset: u64, length: u64) -> io::Result<()> {
    sync(file, offset, length, libc::SYNC_FILE_RANGE_WRITE)
}

/// Writes all dirty pages of a range and waits for them. The pages are then clean, but not durable. Source:
/// sync_file_range(2).
pub fn write_back(file: BorrowedFd<'_>, offset: u64, length: u64) -> io::Result<()> {
    let wait = libc::SYNC_FILE_RANGE_WAIT_BEFORE | libc::SYNC_FILE_RANGE_WAIT_AFTER;
    sync(file, offset, length, libc::SYNC_FILE_RANGE_WRITE | wait)
}

fn sync(file: BorrowedFd<'_>, offset: u64, length: u64, flags: libc::c_uint) -> io::Result<()> {
    // SAFETY: the descriptor is open while borrowed, and the other arguments are integers.
    check(unsafe { libc::sync_file_range(file.as_raw_fd(), offset as i64, length as i64, flags) }).map(drop)
}

/// Makes a range of `to` share the storage of the same range of `from`. Source: ioctl_ficlonerange(2).
pub fn reflink(from: BorrowedFd<'_>, to: BorrowedFd<'_>, offset: u64, length: u64) -> io::Result<()> {
    let range = libc::file_clone_range {
        src_fd: from.as_raw_fd().into(),
        src_offset: offset,
        src_length: length,
        dest_offset: offset,
    };
    // SAFETY: both descriptors are open while borrowed, and the argument points to a live structure of the
    // request's type.
    check(unsafe { libc::ioctl(to.as_raw_fd(), libc::FICLONERANGE, &raw const range) }).map(drop)
}
