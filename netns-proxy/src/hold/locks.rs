//! Tells an agent which Services its draining predecessors still use.
//!
//! A predecessor holds a read lock on one byte of an empty file for each Service that it uses. The kernel
//! releases the locks however a process ends, and they outlast a successor that crashes. The offsets are part
//! of the protocol between releases.

use std::{
    collections::HashSet,
    fs::File,
    io,
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
};

use nix::fcntl::{FcntlArg, fcntl};

/// The byte that stands for every Service.
const ALL: i64 = 0;

/// Returns a Service's byte, from the FNV-1a hash of its name. A collision only delays sleep.
fn offset(service: &str) -> i64 {
    let step = |hash: u32, byte: u8| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
    1 + i64::from(service.bytes().fold(0x811c_9dc5, step))
}

fn byte(kind: i32, offset: i64) -> libc::flock {
    libc::flock {
        l_type: kind as i16,
        l_whence: libc::SEEK_SET as i16,
        l_start: offset,
        l_len: 1,
        l_pid: 0,
    }
}

/// The locks of a retired process.
pub(super) struct Locks {
    file: File,
    locked: HashSet<i64>,
}

impl Locks {
    /// Locks the byte that stands for every Service.
    pub fn all(path: &Path) -> io::Result<Self> {
        let file = File::options()
            .read(true)
            .append(true)
            .create(true)
            .mode(0o600)
            .open(path)?;
        fcntl(&file, FcntlArg::F_OFD_SETLK(&byte(libc::F_RDLCK, ALL)))?;
        Ok(Self {
            file,
            locked: [ALL].into(),
        })
    }

    /// Locks the bytes of these Services, and then unlocks the others.
    pub fn set<'a>(&mut self, services: impl Iterator<Item = &'a str>) -> io::Result<()> {
        let wanted: HashSet<_> = services.map(offset).collect();
        let added = wanted.difference(&self.locked).map(|at| byte(libc::F_RDLCK, *at));
        let removed = self.locked.difference(&wanted).map(|at| byte(libc::F_UNLCK, *at));
        for change in added.chain(removed) {
            fcntl(&self.file, FcntlArg::F_OFD_SETLK(&change))?;
        }
        self.locked = wanted;
        Ok(())
    }
}

/// Tests the locks of all predecessors.
pub(super) struct Reader(io::Result<File>);

impl Reader {
    pub fn open(path: Option<&PathBuf>) -> Self {
        Self(path.map_or(Err(io::ErrorKind::NotFound.into()), File::open))
    }

    /// Whether a predecessor may have a client of `service`.
    pub fn uses(&self, service: &str) -> bool {
        match &self.0 {
            Ok(file) => [ALL, offset(service)].into_iter().any(|at| {
                let mut probe = byte(libc::F_WRLCK, at);
                fcntl(file, FcntlArg::F_OFD_GETLK(&mut probe)).is_err()
                    || i32::from(probe.l_type) != libc::F_UNLCK
            }),
            Err(error) => error.kind() != io::ErrorKind::NotFound,
        }
    }
}
