//! Random numbers from the kernel. They keep no state in the process, so forked processes get different ones.

use std::io;

/// Returns 64 unpredictable bits. Blocks only early in boot. Source: getrandom(2).
///
/// # Errors
/// `ENOSYS` or `EPERM` under a seccomp filter that denies the call.
pub fn number() -> io::Result<u64> {
    let mut bytes = [0_u8; 8];
    // Reads of up to 256 bytes are never short.
    // SAFETY: the buffer is live, writable and of the length given.
    crate::check(unsafe { libc::getrandom(bytes.as_mut_ptr().cast(), bytes.len(), 0) })?;
    Ok(u64::from_ne_bytes(bytes))
}
