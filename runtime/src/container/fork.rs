//! Making children that nobody may look into: in another PID namespace, which a process itself can never enter, or in a new
//! user namespace.

use std::{
    io,
    os::fd::{AsFd, BorrowedFd, OwnedFd},
};

use oci_spec::runtime::Process;
use rustix::{
    fs::{Mode, OFlags},
    process::{DumpableBehavior, dumpable_behavior, set_dumpable_behavior},
};
use skiff_sys::{
    idmap::{IdRange, in_first_namespace, write_id_maps},
    process::{Child, Forked, clone3, clone3_sibling, exit, fork},
};

use super::{create::put_down, process};
use crate::{
    error::{Context, Failure},
    wire,
};

/// Until its exec nobody may open this process's files, memory or program through `/proc`, not even who is its user or has all
/// rights in its user namespace: only who may trace every process of the host. Its own files in `/proc` are the host's root's then.
/// Source: proc(5), "/proc/pid"; ptrace(2), "Ptrace access mode checking".
pub(super) fn hide() -> io::Result<()> {
    set_dumpable_behavior(DumpableBehavior::NotDumpable).context(|| "make the process non-dumpable".into())
}

/// The id maps of a new user namespace can be written though its process is hidden.
fn may_hide(namespaces: u64) -> bool {
    namespaces & libc::CLONE_NEWUSER as u64 == 0
        || (rustix::process::geteuid().is_root() && in_first_namespace())
}

/// clone3. Who makes a user namespace has all rights in it, and so has every process of the same user, in a container too: a child
/// there is hidden from its birth on. Where it can't be, it hides itself when it has its id maps.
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

/// Makes a user namespace with these maps of users and groups, and `others` that it owns. A process in them does `work` and waits; when
/// the caller has got what it wants to keep of them by `take`, it ends.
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
        let path = format!("/proc/{}/ns/user", child.pid);
        let namespace = rustix::fs::open(&path, OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty())
            .context(|| format!("open {path}"))?;
        take(namespace, &child)
    };
    let taken = prepare();
    put_down(&child);
    taken
}

/// Makes a child after `enter`, which may change namespaces: it runs in a helper that makes the child as its sibling and
/// ends. (To enter and come back would need privilege over our own namespace, which an ordinary user lacks.) Others may see the
/// child from its birth on, so it is hidden, and begins with the score of `becomes`, which it could not set any more.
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
                // If that fails the child says so.
                let _ = becomes.map_or(Ok(()), process::oom_score);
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
                let _ = wire::send(&theirs, &Err::<u32, _>(Failure::from(e)), &[]);
                exit(1)
            }
        }
    };
    drop(theirs);
    let answer = wire::receive::<Result<u32, Failure>>(&ours);
    let _ = rustix::process::waitid(
        rustix::process::WaitId::PidFd(helper.pidfd.as_fd()),
        rustix::process::WaitIdOptions::EXITED,
    );
    let (pid, fds) = answer.context(|| "enter a PID namespace".into())?;
    let pid = pid?;
    let pidfd = fds
        .into_iter()
        .next()
        .ok_or_else(|| io::Error::other("received no pidfd for the child process"))?;
    Ok(Forked::Parent(Child { pid, pidfd }))
}
