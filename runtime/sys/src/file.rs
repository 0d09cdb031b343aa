//! Reading the small files of `/proc` and of control groups.

use std::{
    ffi::OsString,
    io,
    os::{
        fd::{AsFd, BorrowedFd},
        unix::ffi::OsStringExt,
    },
    path::Path,
};

use rustix::fs::{CWD, Mode, OFlags};

/// Standard input, output and error of this process.
pub fn standard_streams() -> [BorrowedFd<'static>; 3] {
    // SAFETY: the standard library ensures that all three are open from program start, and nothing closes
    // them.
    [0, 1, 2].map(|number| unsafe { BorrowedFd::borrow_raw(number) })
}

/// Lists the names in a directory.
///
/// # Errors
/// Any error from the kernel.
pub fn names(path: impl AsRef<Path>) -> io::Result<Vec<OsString>> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let directory = rustix::fs::open(path.as_ref(), flags, Mode::empty())?;
    let mut names = Vec::new();
    for entry in rustix::fs::Dir::new(directory)? {
        let name = entry?.file_name().to_bytes().to_vec();
        if name != b"." && name != b".." {
            names.push(OsString::from_vec(name));
        }
    }
    Ok(names)
}

/// Reads a small file. Kernel files report no length, so a generic reader would stat them first and then
/// start with reads of a few bytes.
///
/// # Errors
/// Any error from the kernel, and `InvalidData` if the content is not UTF-8.
pub fn read(path: impl AsRef<Path>) -> io::Result<String> {
    read_at(CWD, path)
}

/// Like [`read`], with a path relative to an open directory.
///
/// # Errors
/// As [`read`].
pub fn read_at(directory: impl AsFd, path: impl AsRef<Path>) -> io::Result<String> {
    let flags = OFlags::RDONLY | OFlags::CLOEXEC;
    let file = rustix::fs::openat(directory, path.as_ref(), flags, Mode::empty())?;
    let mut buffer = [0; 4096];
    let mut bytes = Vec::new();
    loop {
        match rustix::io::retry_on_intr(|| rustix::io::read(&file, &mut buffer))? {
            0 => break,
            count => bytes.extend_from_slice(&buffer[..count]),
        }
    }
    String::from_utf8(bytes).map_err(|e| io::Error::new(io::ErrorKind::InvalidData, e))
}
