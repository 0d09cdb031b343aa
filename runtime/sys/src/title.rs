//! The command line that other processes see.

use std::{ffi::CStr, io, ptr};

/// Overwrites the calling process's arguments, so that `/proc/PID/cmdline` shows only `title`, and sets its
/// name (`comm`).
///
/// Anyone who can see a process can read its command line, even if it is not dumpable. A title longer than
/// the original arguments is truncated. Afterwards [`std::env::args`] is meaningless. Source:
/// proc_pid_cmdline(5).
///
/// # Errors
/// If `/proc` is not mounted, or the process has more than one thread.
pub fn set(title: &CStr) -> io::Result<()> {
    edit_arguments(|bytes| bytes.copy_from_slice(&padded(title.to_bytes(), bytes.len())))?;
    Ok(rustix::thread::set_name(title)?)
}

/// Replaces every occurrence of `secret` in the calling process's arguments by asterisks.
///
/// # Errors
/// As [`set`].
pub fn mask(secret: &str) -> io::Result<()> {
    edit_arguments(|bytes| mask_in(bytes, secret.as_bytes()))
}

fn mask_in(bytes: &mut [u8], secret: &[u8]) {
    for start in 0..bytes.len() {
        if bytes[start..].starts_with(secret) {
            bytes[start..start + secret.len()].fill(b'*');
        }
    }
}

fn edit_arguments(edit: impl FnOnce(&mut [u8])) -> io::Result<()> {
    if crate::process::thread_count()? != 1 {
        return Err(io::Error::other("edit the command line: more than one thread"));
    }
    let (start, end) = argument_range(&crate::file::read("/proc/self/stat")?)
        .ok_or_else(|| io::Error::other("/proc/self/stat has no argument range"))?;
    let arguments = ptr::with_exposed_provenance_mut::<u8>(start);
    // SAFETY: the kernel put the arguments at `start..end` on the initial stack, which stays mapped and
    // writable. The standard library keeps only raw pointers to them, and neither another thread nor the two
    // `edit` functions of this module read through those. A string that loses its terminator ends with the
    // environment or the binary's name behind it.
    edit(unsafe { std::slice::from_raw_parts_mut(arguments, end - start) });
    Ok(())
}

/// Fields 48 and 49. Source: proc_pid_stat(5).
fn argument_range(stat: &str) -> Option<(usize, usize)> {
    let mut fields = stat.rsplit_once(')')?.1.split_ascii_whitespace().skip(45);
    let start = fields.next()?.parse().ok()?;
    let end = fields.next()?.parse().ok()?;
    (0 < start && start < end).then_some((start, end))
}

/// Pads or truncates `title` to `length` bytes, which must not be 0.
fn padded(title: &[u8], length: usize) -> Vec<u8> {
    let mut bytes = title[..title.len().min(length - 1)].to_vec();
    let has_padding = bytes.len() < length - 1;
    bytes.resize(length, 0);
    if has_padding {
        // If the last byte is not NUL, the kernel stops at the first NUL instead of showing the padding.
        // Source: Linux, fs/proc/base.c, get_mm_cmdline.
        bytes[length - 1] = b' ';
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_title_is_terminated_within_any_length() {
        assert_eq!(padded(b"pod", 1), b"\0");
        assert_eq!(padded(b"pod", 3), b"po\0");
        assert_eq!(padded(b"pod", 4), b"pod\0");
        assert_eq!(padded(b"pod", 6), b"pod\0\0 ");
    }

    #[test]
    fn every_occurrence_of_a_secret_is_masked() {
        let mut arguments = *b"--token\0K::1\0--token=K::1\0";
        mask_in(&mut arguments, b"K::1");
        assert_eq!(&arguments, b"--token\0****\0--token=****\0");
    }

    #[test]
    fn the_argument_range_covers_the_command_line() {
        let (start, end) = argument_range(&crate::file::read("/proc/self/stat").unwrap()).unwrap();
        assert_eq!(end - start, std::fs::read("/proc/self/cmdline").unwrap().len());
    }

    #[test]
    fn a_process_with_threads_is_refused() {
        // The test harness runs this on a second thread.
        assert!(set(c"title").unwrap_err().to_string().contains("thread"));
    }
}
