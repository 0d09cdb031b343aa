//! Forks non-dumpable children: into another PID namespace, which a process can never enter itself, or into a
//! new user namespace.

use std::{
    io,
    os::fd::{AsFd, BorrowedFd, OwnedFd},
};

use oci_spec::runtime::Process;
use rustix::process::{DumpableBehavior, dumpable_behavior, set_dumpable_behavior};
use skiff_sys::{
    idmap::{IdRange, in_first_namespace, write_id_maps},
    process::{Child, Forked, clone3, clone3_sibling, exit, fork},
};

use super::{
    create::{kill_and_reap, reap},
    process,
};
use crate::{
    error::{Context, Failure},
    wire,
};

/// Makes this process non-dumpable until its exec. Only a process that may trace every process on the host
/// can then open its files, memory or binary through `/proc`; the same user, or full capabilities in its user
/// namespace, is not enough. Its own `/proc` files then belong to the host's root. Source: proc(5),
/// "/proc/pid"; ptrace(2), "Ptrace access mode checking".
pub(super) fn hide() -> io::Result<()> {
    set_dumpable_behavior(DumpableBehavior::NotDumpable).context(|| "make the process non-dumpable".into())
}

/// Whether the id maps of a new user namespace can be written while its process is non-dumpable.
fn may_hide(namespaces: u64) -> bool {
    namespaces & libc::CLONE_NEWUSER as u64 == 0
        || (rustix::process::geteuid().is_root() && in_first_namespace())
}

/// Calls clone3. The creator of a user namespace has all capabilities in it, as does every process of the
/// same user, even in a container. So a child there is non-dumpable from the start or, where that is
/// impossible, as soon as it has its id maps.
pub(crate) fn make_child(namespaces: u64, cgroup: Option<BorrowedFd<'_>>) -> io::Result<Forked> {
    let hides = namespaces & libc::CLONE_NEWUSER as u64 != 0
        && may_hide(namespaces)
        && dumpable_behavior()? == DumpableBehavior::Dumpable;
    if hides {
        hide()?;
    }
    let forked = clone3(namespaces, cgroup).context(|| "clone3".into());
    if hides && !matches!(forked, Ok(Forked::Child)) {
        set_dumpable_behavior(DumpableBehavior::Dumpable)?;
    }
    forked
}

/// Calls `clone` with the cgroup and, if that fails, without it, because not every kernel or cgroup supports
/// `CLONE_INTO_CGROUP`. Also returns whether the child starts in the cgroup.
pub(super) fn prefer_cgroup(
    cgroup: Option<OwnedFd>,
    clone: impl Fn(Option<BorrowedFd<'_>>) -> io::Result<Forked>,
) -> io::Result<(Forked, bool)> {
    if let Some(cgroup) = cgroup
        && let Ok(forked) = clone(Some(cgroup.as_fd()))
    {
        return Ok((forked, true));
    }
    Ok((clone(None)?, false))
}

/// Creates a user namespace with these UID and GID maps, and the namespaces `others` that it owns. A process
/// inside runs `work` and waits; it exits once the caller has collected what it needs with `take`.
pub(crate) fn user_namespace<T>(
    (uids, gids): (&[IdRange], &[IdRange]),
    others: u64,
    work: impl FnOnce() -> io::Result<()>,
    take: impl FnOnce(OwnedFd, &Child) -> io::Result<T>,
) -> io::Result<T> {
    let (ours, theirs) = wire::pair()?;
    let Forked::Parent(child) = make_child(libc::CLONE_NEWUSER as u64 | others, None)? else {
        drop(ours);
        let done = wire::receive::<()>(&theirs).and_then(|_| work());
        // If the creator is gone, nobody is left to tell.
        let _ = wire::send(&theirs, &done.map_err(Failure::from), &[]);
        // Until the creator closes its end, or has ended.
        let _ = rustix::io::read(&theirs, &mut [0_u8; 1]);
        exit(0)
    };
    drop(theirs);
    let prepare = || {
        write_id_maps(child.pid, uids, gids).context(|| "write the id maps of a user namespace".into())?;
        wire::send(&ours, &(), &[])?;
        wire::receive::<Result<(), Failure>>(&ours)?.0?;
        take(super::open_namespace(child.pid, "user")?, &child)
    };
    let taken = prepare();
    kill_and_reap(&child);
    taken
}

/// Clones a child after `enter`, which may change namespaces. `enter` runs in a helper that clones the child
/// as its sibling and exits, because entering and returning would need privilege over our own namespace,
/// which an ordinary user lacks. The child is visible to others at once, so it starts non-dumpable and with
/// the OOM score of `becomes`, which it could not set later.
pub(crate) fn fork_after(
    becomes: Option<&Process>,
    enter: impl FnOnce() -> io::Result<()>,
    namespaces: u64,
    cgroup: Option<BorrowedFd<'_>>,
) -> io::Result<Forked> {
    let (ours, theirs) = wire::pair()?;
    let Forked::Parent(helper) = fork().context(|| "fork".into())? else {
        drop(ours);
        let make = || {
            if may_hide(namespaces) {
                // If setting the OOM score fails, the child reports it.
                if let Some(process) = becomes {
                    let _ = process::oom_score(process);
                }
                hide()?;
            }
            enter()?;
            clone3_sibling(namespaces, cgroup).context(|| "clone3".into())
        };
        match make() {
            Ok(Forked::Child) => return Ok(Forked::Child),
            Ok(Forked::Parent(child)) => {
                let sent = wire::send(&theirs, &Ok::<_, Failure>(child.pid), &[child.pidfd.as_fd()]);
                exit(i32::from(sent.is_err()))
            }
            Err(e) => {
                // If the creator is gone, nobody is left to tell.
                let _ = wire::send(&theirs, &Err::<u32, _>(Failure::from(e)), &[]);
                exit(1)
            }
        }
    };
    drop(theirs);
    let answer = wire::receive::<Result<u32, Failure>>(&ours);
    reap(&helper);
    let (pid, fds) = answer.context(|| "enter a PID namespace".into())?;
    let pid = pid?;
    let pidfd = fds
        .into_iter()
        .next()
        .ok_or_else(|| io::Error::other("received no pidfd for the child process"))?;
    Ok(Forked::Parent(Child { pid, pidfd }))
}
