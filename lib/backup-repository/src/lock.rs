//! restic's locks: files in `locks/` that name their holder. Source: restic's `doc/design.rst`, "Locks".

use std::{io::ErrorKind, time::Duration};

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::{ClaimKey, Error, Store, catalog::read_records};

/// The age at which restic calls a lock stale.
const LIFETIME: SignedDuration = SignedDuration::from_mins(30);
const REFRESH_PERIOD: SignedDuration = SignedDuration::from_mins(5);
/// The time for a bucket to list a lock that another client has just written.
const SETTLE_TIME: Duration = Duration::from_millis(200);
const USER: &str = "skiff";

#[derive(Serialize, Deserialize)]
struct Record {
    time: Timestamp,
    exclusive: bool,
    #[serde(default)]
    hostname: String,
    #[serde(default)]
    username: String,
    #[serde(default)]
    pid: i64,
}

/// The locks of one claim's repository, as the owner of a volume uses them.
#[derive(Clone, Copy)]
pub struct Locks<'a> {
    /// The storage.
    pub store: &'a Store,
    /// The claim's directory, `NAMESPACE/CLAIM`.
    pub claim_dir: &'a str,
    /// The claim's key.
    pub key: &'a ClaimKey,
    /// The name of the PersistentVolume. It runs one job at a time, so a lock with its name is from a job
    /// that was killed.
    pub volume: &'a str,
}

/// An exclusive lock. Dropping it removes its file.
pub struct Lock<'a> {
    locks: Locks<'a>,
    name: String,
    time: Timestamp,
}

impl<'a> Locks<'a> {
    /// Fails if another program holds an exclusive lock, as during `restic prune`. Removes the locks of
    /// killed jobs.
    pub fn check(&self) -> Result<(), Error> {
        self.check_others(None, |other| other.exclusive)
    }

    /// Takes an exclusive lock for this job, or fails if any other program uses the repository.
    pub fn take(self) -> Result<Lock<'a>, Error> {
        self.check_others(None, |_| true)?;
        let lock = self.write()?;
        if self.store.is_bucket() {
            std::thread::sleep(SETTLE_TIME);
        }
        self.check_others(Some(&lock.name), |_| true)?;
        Ok(lock)
    }

    fn dir(&self) -> String {
        format!("{}/locks", self.claim_dir)
    }

    fn write(self) -> Result<Lock<'a>, Error> {
        let time = Timestamp::now();
        let pid = std::process::id().into();
        let file = self.key.seal(&Record {
            time,
            exclusive: true,
            hostname: self.volume.into(),
            username: USER.into(),
            pid,
        });
        // The guard is created before the write, which may take effect although it fails.
        let lock = Lock {
            locks: self,
            name: hex::encode(Sha256::digest(&file)),
            time,
        };
        let path = format!("{}/{}", self.dir(), lock.name);
        self.store.write(&path, file.into())?;
        Ok(lock)
    }

    fn check_others(&self, own: Option<&str>, conflicts: impl Fn(&Record) -> bool) -> Result<(), Error> {
        let mut abandoned = Vec::new();
        let mut is_locked = false;
        let read = read_records(self.store, &self.dir(), self.key, |name, lock: Record| {
            if lock.username == USER && lock.hostname == self.volume {
                if Some(name) != own {
                    abandoned.push(name.to_owned());
                }
            } else {
                is_locked |= conflicts(&lock) && Timestamp::now().duration_since(lock.time) < LIFETIME;
            }
        });
        match read {
            // An unreadable lock belongs to a restic that runs as another user.
            Err(Error::File {
                action: "read",
                source,
                ..
            }) if source.kind() == ErrorKind::PermissionDenied => is_locked = true,
            read => {
                read?;
            }
        }
        abandoned
            .iter()
            .try_for_each(|name| self.store.delete(&format!("{}/{name}", self.dir())))?;
        if is_locked { Err(Error::Locked) } else { Ok(()) }
    }
}

impl Lock<'_> {
    /// Renews the lock when that is due.
    ///
    /// # Errors
    /// Fails if other programs may have taken the lock for stale, as after the machine has slept. The work
    /// must end then.
    pub fn refresh(&mut self) -> Result<(), Error> {
        match Timestamp::now().duration_since(self.time).abs() {
            age if age > LIFETIME - REFRESH_PERIOD => return Err(Error::Locked),
            age if age > REFRESH_PERIOD => *self = self.locks.write()?,
            _ => {}
        }
        Ok(())
    }
}

impl Drop for Lock<'_> {
    fn drop(&mut self) {
        // If the deletion fails, the volume's next job removes the lock.
        self.locks
            .store
            .delete(&format!("{}/{}", self.locks.dir(), self.name))
            .ok();
    }
}
