//! The first process of a pod's shared PID namespace.

use std::{
    io,
    os::fd::{AsFd, OwnedFd},
    path::Path,
};

use skiff_sys::process::{Child, Forked};

use crate::{
    container::{self, create, exec, fork::fork_after},
    error::{Context, Failure},
    supervisor::users,
    wire,
};

pub(super) struct Pause {
    pub child: Child,
    pub start_time: u64,
    pub namespace: OwnedFd,
}

/// Starts PID 1 of a shared PID namespace, which only reaps orphans. The pod's containers see it, and one
/// with CAP_SYS_PTRACE can inspect it, so it has no capabilities, no open files, and the directory `empty` as
/// its root. The pod's user namespace owns this PID namespace too.
pub(super) fn start(empty: &Path, users: Option<&OwnedFd>) -> io::Result<Pause> {
    let (ours, theirs) = wire::pair()?;
    let namespaces = (libc::CLONE_NEWPID | libc::CLONE_NEWNS) as u64;
    let forked = match users {
        Some(users) => fork_after(None, || users::join(users), namespaces, None),
        None => skiff_sys::process::clone3(namespaces, None).context(|| "clone3".into()),
    };
    let Forked::Parent(child) = forked? else {
        drop(ours);
        let done = wire::receive::<()>(&theirs).and_then(|_| {
            skiff_sys::title::set(c"pause")?;
            // The standard streams too: they are the host's /dev/null, whose mode could be changed through
            // /proc/1/fd.
            skiff_sys::process::close_from(0, &[theirs.as_fd()])?;
            container::drop_all_privileges(empty)
        });
        // The call fails only for an invalid signal.
        let _ = rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::KILL));
        // Process 1 of a namespace cannot see its parent. Only the socket shows that the parent has already
        // died.
        if wire::send(&theirs, &done.map_err(Failure::from), &[]).is_err() {
            skiff_sys::process::exit(1)
        }
        drop(theirs);
        skiff_sys::process::ignore_signal(libc::SIGCHLD);
        loop {
            nix::unistd::pause();
        }
    };
    drop(theirs);
    let prepare = || {
        // Open the namespace first: later, only the host's root may inspect the process.
        let namespace = container::open_namespace(child.pid, "pid")?;
        wire::send(&ours, &(), &[])?;
        wire::receive::<Result<(), Failure>>(&ours)?.0?;
        Ok((exec::start_time(child.pid)?, namespace))
    };
    match prepare() {
        Ok((start_time, namespace)) => Ok(Pause {
            child,
            start_time,
            namespace,
        }),
        Err(e) => {
            create::kill_and_reap(&child);
            Err(e)
        }
    }
}
