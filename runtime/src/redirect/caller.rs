//! The descriptor table of a thread that waits in a call. Source: proc_pid_fdinfo(5).

use std::{
    collections::BTreeSet,
    fs,
    io::{self, Read as _},
    os::fd::{AsFd, OwnedFd, RawFd},
    time::Instant,
};

use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, pidfd_getfd, pidfd_open};
use skiff_sys::{descriptors, notify::Call};

/// Bounds the search for a socket's duplicates and epoll sets, which costs two calls per descriptor because
/// the kernel does not say who refers to a file. Between full searches, only the likely numbers are searched:
/// the kernel always assigns the lowest free one.
#[derive(Default)]
pub(super) struct Search {
    next_full: Option<Instant>,
    /// The numbers at which epoll sets were found.
    sets: BTreeSet<RawFd>,
}

impl Search {
    const FIRST: RawFd = 256;
    const NEAR: RawFd = 32;
    /// The pause after a full search, as a multiple of its duration.
    const PAUSE: u32 = 20;

    fn likely(&self, fd: RawFd) -> BTreeSet<RawFd> {
        let near = (fd - Self::NEAR).max(0)..=fd.saturating_add(Self::NEAR);
        (0..Self::FIRST)
            .chain(near)
            .chain(self.sets.iter().copied())
            .collect()
    }
}

pub(super) struct Caller {
    thread: i32,
    pidfd: OwnedFd,
}

impl Caller {
    pub fn open(thread: i32) -> io::Result<Self> {
        let open = |pid, flags| -> io::Result<_> {
            let pid = Pid::from_raw(pid).ok_or(io::ErrorKind::NotFound)?;
            Ok(pidfd_open(pid, PidfdFlags::from_bits_retain(flags))?)
        };
        // Before Linux 6.9, only processes have pidfds.
        let pidfd = open(thread, libc::PIDFD_THREAD).or_else(|_| open(status(thread, "Tgid:")?, 0))?;
        Ok(Self { thread, pidfd })
    }

    pub fn file(&self, fd: RawFd) -> io::Result<OwnedFd> {
        // rustix panics on a negative descriptor.
        if fd < 0 {
            return Err(rustix::io::Errno::BADF.into());
        }
        Ok(pidfd_getfd(&self.pidfd, fd, PidfdGetfdFlags::empty())?)
    }

    /// Puts `new` wherever the caller has `old`, which is its descriptor `fd`. Returns the numbers of `fd`
    /// and its duplicates.
    pub fn replace(
        &self,
        call: &Call<'_>,
        fd: RawFd,
        old: &OwnedFd,
        new: &OwnedFd,
        search: &mut Search,
    ) -> io::Result<Vec<RawFd>> {
        let mut numbers = Vec::new();
        let mut others = Vec::new();
        let size = status(self.thread, "FDSize:")?;
        let began = Instant::now();
        let is_large = size > Search::FIRST;
        let is_partial = is_large && search.next_full.is_some_and(|next| began < next);
        let candidates = if is_partial {
            Vec::from_iter(search.likely(fd))
        } else {
            Vec::from_iter(0..size)
        };
        for other in candidates.into_iter().filter(|other| *other != fd) {
            match descriptors::are_same(self.thread, fd, other) {
                Ok(true) => numbers.push(other),
                Ok(false) => others.push(other),
                // The descriptor was closed meanwhile, or cannot be compared. It is left alone.
                Err(_) => (),
            }
        }
        // `fd` is replaced last, so that an interrupted call finds the old socket when it is restarted.
        numbers.push(fd);
        let inode = rustix::fs::fstat(old)?.st_ino;
        for &number in &numbers {
            let mut sets = Vec::new();
            for &set in others
                .iter()
                .filter(|set| descriptors::watches(self.thread, **set, number))
            {
                let info = self.info(set)?;
                let Some(entry) = info.lines().find_map(|line| epoll_entry(line, number, inode)) else {
                    continue;
                };
                search.sets.insert(set);
                let set = self.file(set)?;
                match descriptors::watch_as(set.as_fd(), new.as_fd(), number, Some(entry)) {
                    Ok(()) => sets.push(set),
                    // The epoll set has several descriptors, and already got the entry through another one.
                    Err(error) if error.kind() == io::ErrorKind::AlreadyExists => (),
                    Err(error) => return Err(error),
                }
            }
            let flags = field(&self.info(number)?, "flags:", 8).ok_or(io::ErrorKind::InvalidData)?;
            call.install(new.as_fd(), number, flags & libc::O_CLOEXEC as u64 != 0)?;
            for set in sets {
                // A forked process may keep the old socket open, and so in the set.
                let _ = descriptors::watch_as(set.as_fd(), old.as_fd(), number, None);
            }
        }
        if is_large && !is_partial {
            search.next_full = Some(began + began.elapsed() * Search::PAUSE);
        }
        Ok(numbers)
    }

    fn info(&self, fd: RawFd) -> io::Result<String> {
        read(&format!("/proc/{}/fdinfo/{fd}", self.thread))
    }
}

fn status(thread: i32, name: &str) -> io::Result<i32> {
    let text = read(&format!("/proc/{thread}/status"))?;
    // The first line has the thread's name, which can be anything.
    let value = text
        .lines()
        .skip(1)
        .find_map(|line| field(line, name, 10)?.try_into().ok());
    Ok(value.ok_or(io::ErrorKind::InvalidData)?)
}

fn read(path: &str) -> io::Result<String> {
    let mut bytes = Vec::with_capacity(4096);
    fs::File::open(path)?.read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Returns the events and the data of an epoll set's fdinfo line, if the line is about this descriptor and
/// inode.
fn epoll_entry(line: &str, fd: RawFd, inode: u64) -> Option<(u32, u64)> {
    let (number, rest) = line.strip_prefix("tfd:")?.trim_ascii_start().split_once(' ')?;
    if number.parse() != Ok(fd) || field(rest, "ino:", 16)? != inode {
        return None;
    }
    Some((field(rest, "events:", 16)? as u32, field(rest, "data:", 16)?))
}

/// Returns the number after `name`.
fn field(text: &str, name: &str, radix: u32) -> Option<u64> {
    u64::from_str_radix(text.split_once(name)?.1.split_ascii_whitespace().next()?, radix).ok()
}
