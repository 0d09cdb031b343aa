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
    // SAFETY: the three are open from the start of every program on, since the standard library sees to that, and nobody closes them.
    [0, 1, 2].map(|number| unsafe { BorrowedFd::borrow_raw(number) })
}

/// The names in a directory.
///
/// # Errors
/// The kernel's.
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

/// What one of them holds. They have no length to go by, so a reader who does not know how short they are asks for a few
/// bytes at first, and looks at the file before that.
///
/// # Errors
/// The kernel's, and `InvalidData` for what is no UTF-8.
pub fn read(path: impl AsRef<Path>) -> io::Result<String> {
    read_at(CWD, path)
}

/// The same, with a path that begins at an open directory.
///
/// # Errors
/// As [`read`].
pub fn read_at(directory: impl AsFd, path: impl AsRef<Path>) -> io::Result<String> {
    let flags = OFlags::RDONLY | OFlags::CLOEXEC;
    let file = rustix::fs::openat(directory, path.as_ref(), flags, Mode::empty())?;
    let mut buffer = [0; 4096];
    let mut bytes = Vec::new();
    loop {
        match rustix::io::read(&file, &mut buffer) {
            Ok(0) => break,
            Ok(count) => bytes.extend_from_slice(&buffer[..count]),
            Err(rustix::io::Errno::INTR) => (),
            Err(e) => return Err(e.into()),
        }
    }
    String::from_utf8(bytes).map_err(|e| io::Error::new(io::ErrorKind::InvalidData, e))
}
