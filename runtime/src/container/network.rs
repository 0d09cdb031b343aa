//! Creates a container's network namespace concurrently with its process.
//!
//! Creating a network namespace takes as long as all other namespaces and half of the mounts together. So the
//! creator, which would otherwise wait, creates it while the new process sets up the mounts that do not
//! depend on it.

use std::{io, os::fd::OwnedFd};

use nix::sched::CloneFlags;
use oci_spec::runtime::LinuxNamespaceType;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use super::Plan;
use crate::error::Context;

/// The caller's own network namespace, to which it can return.
#[derive(Debug)]
pub(super) struct OriginalNetns(OwnedFd);

impl OriginalNetns {
    /// Returns `None` if the namespace must be created with the process (its user namespace must own it, or
    /// host devices move into it), or if we lack the privilege to return.
    pub fn for_plan(plan: &Plan) -> Option<Self> {
        const NEW: u64 = (libc::CLONE_NEWNET | libc::CLONE_NEWUSER) as u64;
        let joins_user = plan.join.iter().any(|j| j.kind == LinuxNamespaceType::User);
        let linux = plan.spec.linux().as_ref();
        let takes_devices = linux.is_some_and(|l| l.net_devices().as_ref().is_some_and(|d| !d.is_empty()));
        if plan.new & NEW != libc::CLONE_NEWNET as u64 || joins_user || takes_devices {
            return None;
        }
        // A process that could not return to its namespace leaves the new one for the clone to create.
        let home = OriginalNetns(current().ok()?);
        enter(&home.0).ok()?;
        Some(home)
    }

    /// Creates a namespace, optionally brings loopback up, and returns to the original one.
    pub fn make(&self, with_loopback: bool) -> io::Result<OwnedFd> {
        nix::sched::unshare(CloneFlags::CLONE_NEWNET).context(|| "create a network namespace".into())?;
        let configured = if with_loopback { loopback_up() } else { Ok(()) };
        let made = configured.and_then(|()| current());
        enter(&self.0).context(|| "return to the original network namespace".into())?;
        made
    }
}

/// Brings loopback up in the calling thread's network namespace.
pub(super) fn loopback_up() -> io::Result<()> {
    skiff_sys::device::loopback_up().context(|| "bring up the loopback device".into())
}

/// Moves the calling thread into a network namespace.
pub(super) fn enter(namespace: &OwnedFd) -> io::Result<()> {
    Ok(move_into_link_name_space(
        std::os::fd::AsFd::as_fd(namespace),
        Some(LinkNameSpaceType::Network),
    )?)
}

/// Opens the calling thread's network namespace.
pub(super) fn current() -> io::Result<OwnedFd> {
    super::open_namespace("thread-self", "net")
}
