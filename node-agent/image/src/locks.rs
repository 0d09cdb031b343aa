//! Locks on single layers, between the processes that share a store: the agents of a local cluster, and
//! commands.
//!
//! Each is an open file description lock on one byte of `layers.lock`, so it ends with its process.

use std::{
    collections::HashMap,
    fs::File,
    io,
    os::unix::{ffi::OsStrExt as _, fs::OpenOptionsExt as _},
    path::{Path, PathBuf},
    sync::Arc,
};

use nix::{
    errno::Errno,
    fcntl::{FcntlArg, fcntl},
    libc::{F_RDLCK, F_UNLCK, F_WRLCK, flock},
};
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};

/// The two locks of a layer.
#[derive(Clone, Copy)]
pub enum Purpose {
    /// The lock that the layer's holders share, and that its removal takes exclusively.
    Use,
    /// The lock that the layer's download takes exclusively.
    Fetch,
}

#[derive(Debug)]
pub struct Locks {
    path: PathBuf,
    file: File,
    /// The number of this process's leases on each layer.
    pub leases: Mutex<HashMap<PathBuf, usize>>,
}

fn open(path: &Path) -> io::Result<File> {
    File::options()
        .read(true)
        .append(true)
        .create(true)
        .mode(0o600)
        .open(path)
}

fn byte(layer: &Path, purpose: Purpose, kind: i32) -> flock {
    let hash = Sha256::digest(layer.file_name().unwrap_or_default().as_bytes());
    flock {
        l_type: kind as _,
        l_whence: 0,
        l_start: hash[..7]
            .iter()
            .fold(purpose as i64, |start, byte| start << 8 | i64::from(*byte)),
        l_len: 1,
        l_pid: 0,
    }
}

impl Locks {
    pub fn open(dir: &Path) -> io::Result<Arc<Self>> {
        let path = dir.join("layers.lock");
        Ok(Arc::new(Self {
            file: open(&path)?,
            path,
            leases: Mutex::default(),
        }))
    }

    /// Protects layers from removal, including those not yet unpacked. Waits only for the renames of a
    /// removal under way.
    pub fn lease(self: &Arc<Self>, layers: Vec<PathBuf>) -> LayerLease {
        let mut leases = self.leases.lock();
        for layer in &layers {
            *leases.entry(layer.clone()).or_default() += 1;
            // On a filesystem without locks, the count still protects the layer from this process.
            let shared = byte(layer, Purpose::Use, F_RDLCK);
            while fcntl(&self.file, FcntlArg::F_OFD_SETLKW(&shared)) == Err(Errno::EINTR) {}
        }
        LayerLease {
            locks: self.clone(),
            layers,
        }
    }

    /// Locks all of these layers exclusively until the file is closed; `None` if one is locked.
    pub fn try_exclusive(&self, layers: &[PathBuf], purpose: Purpose) -> io::Result<Option<File>> {
        let file = open(&self.path)?;
        for layer in layers {
            match fcntl(&file, FcntlArg::F_OFD_SETLK(&byte(layer, purpose, F_WRLCK))) {
                Ok(_) => {}
                Err(Errno::EAGAIN | Errno::EACCES) => return Ok(None),
                // The filesystem has no such locks, so no other process has one either.
                Err(Errno::EINVAL | Errno::EOPNOTSUPP | Errno::ENOSYS) => {}
                Err(errno) => return Err(errno.into()),
            }
        }
        Ok(Some(file))
    }
}

/// Protects layers from removal while it lives.
#[derive(Debug)]
pub struct LayerLease {
    locks: Arc<Locks>,
    layers: Vec<PathBuf>,
}

impl PartialEq for LayerLease {
    fn eq(&self, other: &Self) -> bool {
        self.layers == other.layers
    }
}

impl Eq for LayerLease {}

impl Drop for LayerLease {
    fn drop(&mut self) {
        let mut leases = self.locks.leases.lock();
        for layer in &self.layers {
            match leases.get_mut(layer) {
                Some(count @ 2..) => *count -= 1,
                _ => {
                    leases.remove(layer);
                    let unlock = byte(layer, Purpose::Use, F_UNLCK);
                    // A lock that stays only protects its layer until this process exits.
                    let _ = fcntl(&self.locks.file, FcntlArg::F_OFD_SETLK(&unlock));
                }
            }
        }
    }
}
