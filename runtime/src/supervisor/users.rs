//! The user namespace of a pod whose ids are mapped to other host ids ([`Sandbox::users`]).

use std::{
    io,
    os::fd::{AsFd, AsRawFd, OwnedFd},
};

use oci_spec::runtime::{LinuxNamespace, LinuxNamespaceType, Spec};
use rustix::thread::{
    LinkNameSpaceType, ThreadNameSpaceType as Ns, move_into_link_name_space, move_into_thread_name_spaces,
};
use skiff_sys::idmap::IdRange;

use super::{Sandbox, USERS, server::set_up};
use crate::{
    container::{Groups, become_root, fork::user_namespace},
    error::Context,
    spawner::namespaces,
};

/// Creates the user namespace as the owner of the pod's other namespaces, so that its root has privileges
/// over them; only that root may change some of their settings. Enters the other namespaces and returns the
/// user namespace.
pub(super) fn enter(sandbox: &Sandbox, first: u32) -> io::Result<OwnedFd> {
    let ids = [IdRange {
        inside: 0,
        outside: first,
        size: USERS,
    }];
    let work = || {
        become_root(None, Groups::Replace)?;
        if sandbox.net {
            skiff_sys::device::loopback_up().context(|| "bring up the loopback device".into())?;
        }
        set_up(sandbox)
    };
    user_namespace((&ids, &ids), namespaces(sandbox), work, |users, child| {
        let others = Ns::NETWORK | Ns::INTER_PROCESS_COMMUNICATION | Ns::HOST_NAME_AND_NIS_DOMAIN_NAME;
        move_into_thread_name_spaces(child.pidfd.as_fd(), others)
            .context(|| "join the pod's network, IPC and UTS namespaces".into())?;
        Ok(users)
    })
}

/// Moves the calling process into the user namespace.
pub(super) fn join(users: &OwnedFd) -> io::Result<()> {
    move_into_link_name_space(users.as_fd(), Some(LinkNameSpaceType::User))
        .context(|| "join the pod's user namespace".into())
}

/// Makes a container join the user namespace, and id-maps its bind mounts so that files keep their host
/// owners.
pub(super) fn adopt(spec: &mut Spec, users: &OwnedFd) {
    let mut namespace = LinuxNamespace::default();
    namespace.set_typ(LinuxNamespaceType::User);
    namespace.set_path(Some(format!("/proc/self/fd/{}", users.as_raw_fd()).into()));
    let linux = spec.linux_mut().get_or_insert_default();
    linux.namespaces_mut().get_or_insert_default().push(namespace);
    let mounts = spec.mounts_mut().iter_mut().flatten();
    for bind in mounts.filter(|mount| mount.typ().as_deref() == Some("bind")) {
        bind.options_mut()
            .get_or_insert_default()
            .push("idmap".to_owned());
    }
}
