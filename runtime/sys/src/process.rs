//! Creating, signalling and preparing processes.

use std::{
    fs, io,
    os::{
        fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd},
        unix::process::CommandExt as _,
    },
    process::Command,
    ptr,
    sync::atomic::{AtomicBool, Ordering},
};

use crate::check;

/// The first descriptor that a program gets beside its standard streams. Source: sd_listen_fds(3),
/// `SD_LISTEN_FDS_START`.
const LISTEN_FDS_START: RawFd = 3;

/// A process made by [`clone3`] or [`fork`].
#[derive(Debug)]
pub struct Child {
    /// The child's process id in the caller's PID namespace.
    pub pid: u32,
    /// The child's pidfd, close-on-exec.
    pub pidfd: OwnedFd,
}

/// Which side of a fork the caller is on.
#[derive(Debug)]
pub enum Forked {
    /// The caller, with the new process.
    Parent(Child),
    /// The new process.
    Child,
}

/// Number of threads of the calling process.
///
/// # Errors
/// When `/proc` is not mounted.
pub fn thread_count() -> io::Result<usize> {
    // A directory's links are its own two and one of each directory in it, which is a thread here. Source:
    // Linux, fs/proc/base.c, proc_task_getattr.
    let found = rustix::fs::stat("/proc/self/task")?;
    Ok((found.st_nlink as usize).saturating_sub(2))
}

/// The start time, parent and zombie state of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Life {
    /// Start time in clock ticks since boot. With the PID, it identifies the process uniquely.
    pub started: u64,
    /// The parent's PID.
    pub parent: u32,
    /// Whether the process has ended and waits to be reaped (a zombie).
    pub ended: bool,
}

/// Reads the start time and state of process `pid`. Source: proc_pid_stat(5).
///
/// # Errors
/// `NotFound` if there is no such process; otherwise errors from reading `/proc`.
pub fn life(pid: u32) -> io::Result<Life> {
    let path = format!("/proc/{pid}/stat");
    let stat = fs::read(&path).map_err(|e| match e.raw_os_error() {
        // The process exited between the open and the read.
        Some(libc::ESRCH) => io::ErrorKind::NotFound.into(),
        _ => e,
    })?;
    // The kernel cuts the name after 15 bytes, even inside a character.
    parse_life(&String::from_utf8_lossy(&stat))
        .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, path))
}

/// Start time of process `pid`; `None` when there is none or it has ended. The result is also `None` if
/// `/proc` cannot be read, so use [`life`] before removing what a process may still use.
pub fn alive_since(pid: u32) -> Option<u64> {
    life(pid).ok().filter(|life| !life.ended).map(|life| life.started)
}

/// Fields 3, 4 and 22; the name in field 2 may hold spaces and parentheses.
fn parse_life(stat: &str) -> Option<Life> {
    let mut fields = stat.rsplit_once(')')?.1.split_ascii_whitespace();
    let state = fields.next()?;
    Some(Life {
        parent: fields.next()?.parse().ok()?,
        started: fields.nth(17)?.parse().ok()?,
        ended: matches!(state, "Z" | "X"),
    })
}

/// Arranges for a command's process to be killed when the thread that starts it ends. Source:
/// PR_SET_PDEATHSIG(2const); a program that changes its user undoes it.
pub fn end_with_thread(command: &mut Command) {
    // SAFETY: between fork and exec the closure makes one system call with integers, and neither allocates
    // nor locks.
    unsafe {
        command.pre_exec(|| {
            rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::KILL))
                .map_err(io::Error::from)
        });
    }
}

/// Arranges for a command to run in a new user namespace, where the caller's user and group have the IDs
/// `uid` and `gid`. Spawning fails if the kernel refuses the namespace. Source: user_namespaces(7).
pub fn run_with_ids(command: &mut Command, uid: u32, gid: u32) {
    use rustix::{
        fs::{Mode, OFlags},
        process::{getegid, geteuid},
    };
    let files = [
        (c"/proc/self/setgroups", "deny".to_owned()),
        (c"/proc/self/uid_map", format!("{uid} {} 1", geteuid().as_raw())),
        (c"/proc/self/gid_map", format!("{gid} {} 1", getegid().as_raw())),
    ];
    // SAFETY: between fork and exec the closure makes system calls with integers and with strings that were
    // built before, and neither allocates nor locks.
    unsafe {
        command.pre_exec(move || {
            check(libc::unshare(libc::CLONE_NEWUSER))?;
            for (path, text) in &files {
                let file = rustix::fs::open(*path, OFlags::WRONLY | OFlags::CLOEXEC, Mode::empty())?;
                rustix::io::write(file, text.as_bytes())?;
            }
            Ok(())
        });
    }
}

/// Spawns a command with these file descriptors numbered from 3 up, as sd_listen_fds(3) expects. A failed
/// exec may show only as the child's exit, because one of them may have replaced the descriptor that reports
/// the error.
///
/// # Errors
/// Those of fork(2); `InvalidInput` unless their numbers ascend from 3 on: in any other order, one could take
/// another's place.
pub fn spawn_with(mut command: Command, descriptors: &[BorrowedFd<'_>]) -> io::Result<std::process::Child> {
    let numbers: Vec<RawFd> = descriptors.iter().map(AsRawFd::as_raw_fd).collect();
    if numbers.first().is_some_and(|first| *first < LISTEN_FDS_START) || !numbers.is_sorted_by(|a, b| a < b) {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    // SAFETY: between fork and exec the closure makes system calls with integers, and neither allocates nor
    // locks. The descriptors are open until the command has been started, which is done here and once. The
    // ones they replace belong to the child, which only calls exec.
    unsafe {
        command.pre_exec(move || {
            for (to, &from) in (LISTEN_FDS_START..).zip(&numbers) {
                let done = if from == to {
                    libc::fcntl(to, libc::F_SETFD, 0)
                } else {
                    libc::dup2(from, to)
                };
                check(done)?;
            }
            Ok(())
        });
    }
    command.spawn()
}

/// Takes ownership of the file descriptors that were passed to this process, with their names, and makes them
/// close-on-exec. Empty if they are meant for another process or were already taken. Source:
/// sd_listen_fds(3).
pub fn take_listen_fds() -> Vec<(String, OwnedFd)> {
    static TAKEN: AtomicBool = AtomicBool::new(false);
    let number = |name| std::env::var(name).ok()?.parse::<u32>().ok();
    if number("LISTEN_PID") != Some(std::process::id()) || TAKEN.swap(true, Ordering::Relaxed) {
        return Vec::new();
    }
    let count = number("LISTEN_FDS").unwrap_or(0) as usize;
    let names = std::env::var("LISTEN_FDNAMES").unwrap_or_default();
    let names = names.split(':').chain(std::iter::repeat(""));
    let taken = (LISTEN_FDS_START..)
        .zip(names)
        .take(count)
        .filter_map(|(fd, name)| {
            // SAFETY: fcntl accepts any descriptor number, even a closed one.
            let is_open = unsafe { libc::fcntl(fd, libc::F_SETFD, libc::FD_CLOEXEC) } != -1;
            // SAFETY: the descriptor has been open since before this program started, and is meant only for
            // the caller of this function; only the first call gets here.
            is_open.then(|| (name.to_owned(), unsafe { OwnedFd::from_raw_fd(fd) }))
        });
    taken.collect()
}

/// Creates a process with the new namespaces `namespaces` (`CLONE_NEW*`), directly in the cgroup v2 directory
/// `cgroup`.
///
/// The child gets a copy of the caller's memory and must end with an exec or [`exit`].
/// Source: clone3(2), Linux 5.7 for the cgroup.
///
/// # Errors
/// `Other` when the caller has more than one thread: the child would inherit locks that are never released.
/// Otherwise clone3's own errors, and `InvalidInput` for flags that are not namespaces.
pub fn clone3(namespaces: u64, cgroup: Option<BorrowedFd<'_>>) -> io::Result<Forked> {
    clone3_with(namespaces, cgroup, 0, libc::SIGCHLD as u64)
}

/// Like [`clone3`], but the new process is a child of the caller's parent. For a helper that enters a PID
/// namespace, which only a child can be in, on behalf of its parent.
///
/// # Errors
/// As [`clone3`].
pub fn clone3_sibling(namespaces: u64, cgroup: Option<BorrowedFd<'_>>) -> io::Result<Forked> {
    // A sibling inherits the exit signal of the process that makes it.
    clone3_with(namespaces, cgroup, libc::CLONE_PARENT as u64, 0)
}

fn clone3_with(
    namespaces: u64,
    cgroup: Option<BorrowedFd<'_>>,
    flags: u64,
    exit_signal: u64,
) -> io::Result<Forked> {
    let mut pidfd: libc::c_int = -1;
    let mut args = clone_arguments(namespaces, cgroup, flags, exit_signal, &mut pidfd)?;
    let threads = thread_count()?;
    if threads != 1 {
        return Err(io::Error::other(format!(
            "clone3: the process has {threads} threads, not one"
        )));
    }
    // SAFETY: `args` is a live clone_args of the size given and `pidfd` outlives the call. Without CLONE_VM
    // the child has its own copy of memory and stack (stack is 0), so it returns here like the parent. The
    // process has one thread, so no lock is held by a thread that the child lacks.
    let pid = unsafe { libc::syscall(libc::SYS_clone3, &raw mut args, size_of::<libc::clone_args>()) };
    match check(pid)? {
        0 => Ok(Forked::Child),
        pid => Ok(Forked::Parent(Child {
            pid: pid as u32,
            // SAFETY: the kernel has just created this descriptor, and nothing else owns it.
            pidfd: unsafe { OwnedFd::from_raw_fd(pidfd) },
        })),
    }
}

/// Builds the arguments of clone3, which stores the new process's pidfd in `pidfd`.
fn clone_arguments(
    namespaces: u64,
    cgroup: Option<BorrowedFd<'_>>,
    flags: u64,
    exit_signal: u64,
    pidfd: &mut libc::c_int,
) -> io::Result<libc::clone_args> {
    const NAMESPACES: u64 = (libc::CLONE_NEWUSER
        | libc::CLONE_NEWNS
        | libc::CLONE_NEWPID
        | libc::CLONE_NEWNET
        | libc::CLONE_NEWIPC
        | libc::CLONE_NEWUTS
        | libc::CLONE_NEWCGROUP
        | libc::CLONE_NEWTIME) as u64;
    if namespaces & !NAMESPACES != 0 {
        return Err(io::Error::new(
            io::ErrorKind::InvalidInput,
            "clone3: not a namespace flag",
        ));
    }
    // SAFETY: all-zero is a valid value of this struct of integers.
    let mut args: libc::clone_args = unsafe { std::mem::zeroed() };
    args.flags = namespaces | flags | libc::CLONE_PIDFD as u64;
    args.pidfd = ptr::from_mut(pidfd) as u64;
    args.exit_signal = exit_signal;
    if let Some(cgroup) = cgroup {
        args.flags |= libc::CLONE_INTO_CGROUP;
        args.cgroup = cgroup.as_raw_fd() as u64;
    }
    Ok(args)
}

/// Creates a process that shares the caller's namespaces. See [`clone3`].
///
/// # Errors
/// As [`clone3`].
pub fn fork() -> io::Result<Forked> {
    clone3(0, None)
}

/// Ends the process at once: no destructors, no exit handlers, nothing flushed. For the child of a fork.
pub fn exit(code: i32) -> ! {
    // SAFETY: _exit takes any value and does not return.
    unsafe { libc::_exit(code) }
}

/// Sends any signal (also real-time ones and 0) to the process behind `pidfd`. Source: pidfd_send_signal(2).
///
/// # Errors
/// `ESRCH` when it has been reaped, `EPERM` when it is not ours, `EINVAL` for an unknown signal.
pub fn pidfd_signal(pidfd: BorrowedFd<'_>, signal: i32) -> io::Result<()> {
    // SAFETY: the descriptor is open for as long as it is borrowed; a null siginfo is allowed.
    let done = unsafe {
        libc::syscall(
            libc::SYS_pidfd_send_signal,
            pidfd.as_raw_fd(),
            signal,
            std::ptr::null::<libc::siginfo_t>(),
            0,
        )
    };
    check(done).map(drop)
}

/// Closes all descriptors from 3 up except those in `keep`, for a newly forked process that needs no others.
/// The values that owned the others must have been forgotten (they live in frames that never return).
///
/// # Errors
/// The error of the system call, or `Other` when more than one thread runs (another thread might own one of
/// them).
pub fn close_inherited(keep: &[BorrowedFd<'_>]) -> io::Result<()> {
    if thread_count()? != 1 {
        return Err(io::Error::other(
            "close_inherited: the process has more than one thread",
        ));
    }
    close_from(3, keep)
}

/// Like [`close_inherited`], for a process that is known to be single-threaded, may have lost access to its
/// `/proc`, and is about to exec. Below `first`, only close-on-exec descriptors are closed.
///
/// # Errors
/// As [`close_inherited`].
pub fn close_from(first: u32, keep: &[BorrowedFd<'_>]) -> io::Result<()> {
    let mut keep: Vec<u32> = keep.iter().map(|fd| fd.as_raw_fd() as u32).collect();
    keep.sort_unstable();
    for fd in (3..first).filter(|fd| !keep.contains(fd)) {
        // SAFETY: fcntl accepts any descriptor number, even a closed one.
        let flags = unsafe { libc::fcntl(fd as libc::c_int, libc::F_GETFD) };
        if flags != -1 && flags & libc::FD_CLOEXEC != 0 {
            close_range(fd, fd)?;
        }
    }
    let mut first = first;
    for fd in keep.into_iter().chain([u32::MAX]) {
        if fd > first {
            close_range(first, if fd == u32::MAX { fd } else { fd - 1 })?;
        }
        first = first.max(fd.saturating_add(1));
    }
    Ok(())
}

/// Closes a range of descriptors, one by one if a seccomp filter denies the call. Source: close_range(2),
/// Linux 5.9.
fn close_range(first: u32, last: u32) -> io::Result<()> {
    // SAFETY: the contract of `close_from`: the owners' frames are never returned to, so no destructor or use
    // can reach a closed (or reused) number.
    let done = unsafe { libc::syscall(libc::SYS_close_range, first, last, 0) };
    if done == 0 {
        return Ok(());
    }
    for name in crate::file::names("/proc/self/fd")? {
        if let Some(fd) = name.to_str().and_then(|name| name.parse::<u32>().ok())
            && (first..=last).contains(&fd)
        {
            // SAFETY: as above. The directory's own descriptor is already closed, so closing its number again
            // has no effect.
            unsafe { libc::close(fd as libc::c_int) };
        }
    }
    Ok(())
}

/// Resets every named signal and every ignored one to its default action, and unblocks all signals, as a new
/// program expects. The exec does the rest, because only ignored signals survive it.
pub fn reset_signals() {
    for signal in 1..=31 {
        if signal == libc::SIGKILL || signal == libc::SIGSTOP {
            continue;
        }
        // SAFETY: SIG_DFL is a valid action for any signal number; errors (numbers the C library keeps for
        // itself) change nothing.
        unsafe { libc::signal(signal, libc::SIG_DFL) };
    }
    // glibc's posix_spawn leaves signals 32 and 33 ignored, and its sigaction refuses to change them.
    for signal in 32..=64 {
        // The kernel's `struct sigaction` starts with the handler, and all-zero is the default action.
        let mut action = [0_usize; 5];
        let default = [0_usize; 5];
        let set_size = size_of::<u64>();
        // SAFETY: both arrays are live and at least as large as the kernel's structure; the other pointer may
        // be null.
        unsafe {
            let none = ptr::null_mut::<usize>();
            libc::syscall(
                libc::SYS_rt_sigaction,
                signal,
                none,
                action.as_mut_ptr(),
                set_size,
            );
            if action[0] == libc::SIG_IGN {
                libc::syscall(libc::SYS_rt_sigaction, signal, default.as_ptr(), none, set_size);
            }
        }
    }
    // SAFETY: all-zero is a valid and empty sigset_t, which is live; the old mask is not asked for.
    unsafe { libc::sigprocmask(libc::SIG_SETMASK, &std::mem::zeroed(), ptr::null_mut()) };
}

/// Makes the usual termination signals end this process even as PID 1 of a namespace, which receives only
/// signals that it handles. Lasts until [`reset_signals`] or an exec. Source: pid_namespaces(7).
pub fn end_by_signals() {
    extern "C" fn end(signal: libc::c_int) {
        exit(128 + signal)
    }
    let end: extern "C" fn(libc::c_int) = end;
    for signal in [
        libc::SIGHUP,
        libc::SIGINT,
        libc::SIGQUIT,
        libc::SIGABRT,
        libc::SIGTERM,
    ] {
        // SAFETY: `end` has the signature of a handler and calls nothing but _exit, which may be called at
        // any moment.
        unsafe { libc::signal(signal, end as libc::sighandler_t) };
    }
}

/// Ignores a signal. For SIGCHLD this also lets the kernel reap the children of this process by itself.
pub fn ignore_signal(signal: i32) {
    // SAFETY: SIG_IGN is a valid action for any signal; an unknown number changes nothing.
    unsafe { libc::signal(signal, libc::SIG_IGN) };
}

/// Raises this process's file descriptor limit as far as allowed, and returns it.
///
/// # Errors
/// Those of setrlimit(2).
pub fn raise_fd_limit() -> io::Result<u64> {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    if current != maximum {
        let current = maximum;
        setrlimit(Resource::Nofile, Rlimit { current, maximum })?;
    }
    // None is no limit.
    Ok(maximum.unwrap_or(u64::MAX))
}

/// Gives free heap memory back to the kernel.
pub fn trim_heap() {
    #[cfg(target_env = "gnu")]
    // SAFETY: malloc_trim takes any padding.
    unsafe {
        libc::malloc_trim(0);
    }
}

/// Drops the binary's clean pages (code, constants), which are faulted back in from the page cache, and the
/// stack pages of earlier, deeper calls. Both count towards the memory of a process that idles after heavy
/// work. Call [`trim_heap`] afterwards, not before, because this function reads a long text into the heap.
///
/// # Errors
/// When `/proc/self/smaps` cannot be read.
pub fn forget_unused_pages() -> io::Result<()> {
    let text = fs::read_to_string("/proc/self/smaps")?;
    let mut range = None;
    let here = (&raw const range) as usize;
    // SAFETY: sysconf takes no pointer, and this name cannot fail.
    let page_bytes = unsafe { libc::sysconf(libc::_SC_PAGESIZE) } as usize;
    for line in text.lines() {
        if let Some((start, end)) = line.ends_with("[stack]").then(|| mapping_range(line)).flatten()
            && (start..end).contains(&here)
        {
            // Only this function's callees use the stack below this frame, and they need far less than the
            // margin. madvise rounds a length up to whole pages, which would reach live frames.
            let unused = (here - 16 * 1024) & !(page_bytes - 1);
            if unused > start {
                // SAFETY: the stack of this, the only thread that uses it, grows downwards; below its lowest
                // live frame nothing is alive, and the pages come back zeroed when a deeper call touches
                // them.
                unsafe { libc::madvise(start as *mut libc::c_void, unused - start, libc::MADV_DONTNEED) };
            }
        } else if let Some(mapping) = clean_candidate(line) {
            range = mapping;
        } else if let Some(rest) = line.strip_prefix("Anonymous:")
            && let Some((start, end)) = range.take()
            // Pages that differ from the file (relocated tables that were made read-only) would be lost.
            && rest.trim() == "0 kB"
        {
            // SAFETY: a mapping of this process by its own account, private, backed by a file, not writable,
            // with no page that differs from the file: dropping its pages changes nothing that can be read
            // there.
            unsafe { libc::madvise(start as *mut libc::c_void, end - start, libc::MADV_DONTNEED) };
        }
    }
    Ok(())
}

/// For the first line of a mapping in smaps: its range when it is a private, unwritable mapping of a file.
/// `None` for other lines.
fn clean_candidate(line: &str) -> Option<Option<(usize, usize)>> {
    let range = mapping_range(line)?;
    let mut words = line.split_ascii_whitespace().skip(1);
    let permissions = words.next()?;
    let inode = words.nth(2)?;
    let fits = permissions.starts_with('r')
        && permissions.as_bytes().get(1) == Some(&b'-')
        && permissions.ends_with('p');
    Some((fits && inode != "0").then_some(range))
}

fn mapping_range(line: &str) -> Option<(usize, usize)> {
    let (start, end) = line.split_ascii_whitespace().next()?.split_once('-')?;
    Some((
        usize::from_str_radix(start, 16).ok()?,
        usize::from_str_radix(end, 16).ok()?,
    ))
}

/// Sets the execution domain of this process (`PER_LINUX`, `PER_LINUX32`). Source: personality(2).
///
/// # Errors
/// `EINVAL` when the kernel knows no such domain.
pub fn set_personality(domain: u64) -> io::Result<()> {
    // SAFETY: personality accepts any integer.
    let done = unsafe { libc::personality(domain) };
    check(done).map(drop)
}

/// Returns whether two processes have one address space, as a child of vfork(2) and its parent do. Source:
/// kcmp(2).
///
/// # Errors
/// `ESRCH` if one has exited; `EPERM` without the right to trace; `ENOSYS` without `CONFIG_KCMP`.
pub fn share_memory(one: u32, other: u32) -> io::Result<bool> {
    const KCMP_VM: libc::c_long = 1;
    let [one, other, unused] = [one, other, 0].map(libc::c_long::from);
    // SAFETY: the arguments are integers.
    let order = unsafe { libc::syscall(libc::SYS_kcmp, one, other, KCMP_VM, unused, unused) };
    Ok(check(order as i32)? == 0)
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsFd;

    use super::*;

    #[test]
    fn a_process_name_need_not_be_utf_8() {
        let inspect = || {
            fs::write("/proc/thread-self/comm", b"caf\xc3").unwrap();
            let link = fs::read_link("/proc/thread-self").unwrap();
            life(link.file_name().unwrap().to_str().unwrap().parse().unwrap())
        };
        assert!(!std::thread::spawn(inspect).join().unwrap().unwrap().ended);
    }

    #[test]
    fn only_unwritable_private_file_mappings_are_forgotten() {
        let line = |text: &str| clean_candidate(text);
        assert_eq!(
            line("1000-3000 r-xp 00000000 fe:00 77    /bin/x"),
            Some(Some((0x1000, 0x3000)))
        );
        assert_eq!(line("1000-3000 rw-p 00000000 fe:00 77    /bin/x"), Some(None));
        assert_eq!(line("1000-3000 r--s 00000000 fe:00 77    /bin/x"), Some(None));
        assert_eq!(line("1000-3000 r--p 00000000 00:00 0     [vvar]"), Some(None));
        assert_eq!(line("Rss:                   4 kB"), None);
        forget_unused_pages().unwrap();
    }

    #[test]
    fn a_command_has_the_descriptors_it_is_given_from_3_on() {
        let pipe = || rustix::pipe::pipe_with(rustix::pipe::PipeFlags::CLOEXEC).unwrap();
        let mut pipes = [pipe(), pipe()];
        pipes.sort_by_key(|(_, write)| write.as_raw_fd());
        let (reads, mut writes): (Vec<_>, Vec<_>) = pipes.into_iter().unzip();
        let start = |writes: &[OwnedFd]| {
            let mut command = Command::new("sh");
            command.args(["-c", "echo one >&3; echo two >&4"]);
            spawn_with(command, &writes.iter().map(AsFd::as_fd).collect::<Vec<_>>())
        };
        assert!(start(&writes).unwrap().wait().unwrap().success());
        writes.reverse();
        assert_eq!(start(&writes).unwrap_err().kind(), io::ErrorKind::InvalidInput);
        drop(writes);
        let said = reads
            .into_iter()
            .map(|read| io::read_to_string(fs::File::from(read)).unwrap());
        assert_eq!(said.collect::<Vec<_>>(), ["one\n", "two\n"]);
    }

    #[test]
    fn a_hostile_name_hides_neither_state_nor_start_time() {
        let rest = "7 7 0 -1 4194560 1 0 0 0 0 0 0 0 20 0 1 0 12345 1000 2";
        let life = |ended| {
            Some(Life {
                started: 12345,
                parent: 1,
                ended,
            })
        };
        assert_eq!(parse_life(&format!("7 (a) b (c) S 1 {rest}")), life(false));
        assert_eq!(parse_life(&format!("7 (a) S b) Z 1 {rest}")), life(true));
        assert_eq!(parse_life("7 (a) S 1"), None);
        assert!(alive_since(std::process::id()).is_some_and(|started| started > 0));
        assert_eq!(super::life(u32::MAX).unwrap_err().kind(), io::ErrorKind::NotFound);
    }

    #[test]
    fn clone3_refuses_a_process_with_threads() {
        // The test harness runs this on a second thread.
        assert!(thread_count().unwrap() > 1);
        assert!(clone3(0, None).unwrap_err().to_string().contains("threads"));
    }

    #[test]
    fn clone3_refuses_flags_that_are_not_namespaces() {
        assert_eq!(
            clone3(libc::CLONE_VM as u64, None).unwrap_err().kind(),
            io::ErrorKind::InvalidInput
        );
    }
}
