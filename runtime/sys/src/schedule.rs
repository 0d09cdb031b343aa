//! Scheduling and memory policies of this process.

use std::io;

use crate::check;

/// Sets policy and parameters of this process. Source: sched_setattr(2).
///
/// # Errors
/// `EPERM` without CAP_SYS_NICE for what needs it, `EINVAL` for values that do not belong together.
pub fn set_scheduler(mut attributes: libc::sched_attr) -> io::Result<()> {
    attributes.size = size_of_val(&attributes) as u32;
    // SAFETY: `attributes` is a live sched_attr that says its own size; 0 is the caller.
    let done = unsafe { libc::syscall(libc::SYS_sched_setattr, 0, &raw const attributes, 0) };
    check(done).map(drop)
}

/// Sets the I/O priority of this process: class 1 to 3, level 0 to 7. Source: ioprio_set(2).
///
/// # Errors
/// `EPERM` for the real-time class without privilege.
pub fn set_io_priority(class: u32, level: u32) -> io::Result<()> {
    // SAFETY: the arguments are three integers; IOPRIO_WHO_PROCESS (1) with 0 is the caller.
    let done = unsafe { libc::syscall(libc::SYS_ioprio_set, 1, 0, (class << 13) | level) };
    check(done).map(drop)
}

/// Sets the memory policy of this process: `mode` is `MPOL_*` with `MPOL_F_*`, `nodes` the bits of the nodes.
/// Source: set_mempolicy(2).
///
/// # Errors
/// `EINVAL` for nodes that do not exist or do not fit the mode, `ENOSYS` on a kernel without NUMA.
pub fn set_memory_policy(mode: i32, nodes: &[u64]) -> io::Result<()> {
    let (mask, bits) = match nodes {
        [] => (std::ptr::null(), 0),
        // The kernel reads one bit less than it is told.
        _ => (nodes.as_ptr(), nodes.len() as u64 * 64 + 1),
    };
    // SAFETY: the mask is null or points to live words with as many bits as are read (whole words of
    // `bits - 1`).
    let done = unsafe { libc::syscall(libc::SYS_set_mempolicy, mode, mask, bits) };
    check(done).map(drop)
}
