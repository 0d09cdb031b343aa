//! One thin safe function per system call that `nix` and `rustix` do not offer safely: the only crate with
//! `unsafe`.
//!
//! Calls that those crates do offer safely (the new mount API, `pivot_root`, `setns`, `pidfd_open`,
//! `SCM_RIGHTS`) are used from there directly; [`mod@file`], [`idmap`], [`mount_table`], [`path`] and
//! [`tree`] add helpers that several crates need around them.
//!
//! There is no main path: each module stands alone. Every container starts with [`process::clone3`] in
//! `process.rs`.

pub mod bpf;
pub mod descriptors;
pub mod device;
pub mod file;
pub mod idmap;
pub mod keyring;
pub mod mount;
pub mod mount_point;
pub mod mount_table;
pub mod names;
pub mod net;
pub mod notify;
pub mod path;
pub mod process;
pub mod pty;
pub mod random;
pub mod range;
pub mod schedule;
pub mod seccomp;
pub mod sockopt;
pub mod title;
pub mod tree;

/// Turns the -1 of a failed C call into the error in `errno`.
fn check<T: PartialEq + From<i8>>(result: T) -> std::io::Result<T> {
    if result == T::from(-1) {
        return Err(std::io::Error::last_os_error());
    }
    Ok(result)
}
