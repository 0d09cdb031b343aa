//! The files below the base of a repository.

mod directory;

use std::{ops::Range, time::Duration};

use bytes::Bytes;

use self::directory::Directory;
use crate::{
    Error, Location, MARKER, MARKER_VERSION, MAX_RECORD_BYTES, Marker, Operation,
    s3::{Client, Upload},
};

/// Returns the permit for an operation. An upload to a bucket also names its checksum.
pub type Permits = Box<dyn Fn(&Operation, Option<&str>) -> Result<String, Error> + Send + Sync>;

/// A directory or bucket. It must not be used or dropped in an async task.
pub struct Store {
    name: String,
    medium: Medium,
    permits: Permits,
}

enum Medium {
    Directory(Directory),
    Bucket(Client),
}

/// The depth of a listing.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Depth {
    /// Lists files and subdirectories.
    Shallow,
    /// Lists the files of subdirectories in place of their names, as for a claim's packs.
    Deep,
}

impl Depth {
    pub(crate) fn max_entries(self) -> usize {
        if self == Self::Deep { 4 << 20 } else { 100_000 }
    }
}

impl Store {
    /// Opens the base, and never creates it. A directory needs no permits, but asks for one before each
    /// change, so that a fenced owner stops.
    pub fn open(location: &Location, permits: Permits) -> Result<Self, Error> {
        let medium = match location {
            Location::Directory(path) => Medium::Directory(Directory::open(path)?),
            Location::S3 { bucket, ca, .. } => Medium::Bucket(Client::open(bucket, ca.as_deref())?),
        };
        Ok(Self {
            name: location.to_string(),
            medium,
            permits,
        })
    }

    /// See [`Client::retry_for`].
    pub fn retry_for(&mut self, time: Duration) {
        if let Medium::Bucket(bucket) = &mut self.medium {
            bucket.retry_for(time);
        }
    }

    pub(crate) fn is_bucket(&self) -> bool {
        matches!(self.medium, Medium::Bucket(_))
    }

    /// Creates the directories that `restic init` does. restic would otherwise create a missing one for its
    /// own user, such as root.
    pub fn create_layout(&self, claim_dir: &str) -> Result<(), Error> {
        let Medium::Directory(directory) = &self.medium else {
            return Ok(());
        };
        (self.permits)(&Operation::Write(format!("{claim_dir}/config")), None)?;
        directory.create_dirs(
            claim_dir,
            ["data", "index", "keys", "locks", "snapshots"].map(String::from),
        )?;
        directory.create_dirs(
            &format!("{claim_dir}/data"),
            (0..=u8::MAX).map(|byte| format!("{byte:02x}")),
        )
    }

    pub(crate) fn marker(&self) -> Result<Marker, Error> {
        let text = match self.read(MARKER, MAX_RECORD_BYTES) {
            Err(Error::Missing(_)) => return Err(Error::NoMarker(self.name.clone())),
            text => text?,
        };
        let marker = serde_json::from_slice::<Marker>(&text).ok();
        marker
            .filter(|marker| marker.version == MARKER_VERSION)
            .ok_or_else(|| Error::InvalidMarker(self.name.clone()))
    }

    /// Checks that this is the expected repository, with the expected password.
    pub fn check_marker(&self, expected: &Marker) -> Result<(), Error> {
        match self.marker()? {
            found if found.id != expected.id => Err(Error::OtherRepository(self.name.clone())),
            found if found.check != expected.check => Err(Error::WrongPassword(self.name.clone())),
            _ => Ok(()),
        }
    }

    /// Reads a file of at most `limit` bytes.
    pub fn read(&self, path: &str, limit: u64) -> Result<Bytes, Error> {
        let bytes = self.read_range(path, 0..limit + 1)?;
        if bytes.len() as u64 > limit {
            return Err(Error::TooLarge(path.into()));
        }
        Ok(bytes)
    }

    /// Reads a range that is not empty, or less at the end of the file.
    pub fn read_range(&self, path: &str, range: Range<u64>) -> Result<Bytes, Error> {
        let found = match &self.medium {
            Medium::Directory(directory) => directory.read(path, range),
            Medium::Bucket(bucket) => bucket.read(&self.permits, path, range),
        };
        found?.ok_or_else(|| Error::Missing(path.into()))
    }

    /// Writes a file atomically and durably.
    pub fn write(&self, path: &str, bytes: Bytes) -> Result<(), Error> {
        let operation = Operation::Write(path.into());
        match &self.medium {
            Medium::Directory(directory) => {
                (self.permits)(&operation, None).and_then(|_| directory.write(path, &bytes))
            }
            Medium::Bucket(bucket) => bucket.write(&self.permits, path, &Upload::Bytes(bytes)),
        }
    }

    /// Deletes a file durably, if it exists.
    pub fn delete(&self, path: &str) -> Result<(), Error> {
        let operation = Operation::Delete(path.into());
        match &self.medium {
            Medium::Directory(directory) => {
                (self.permits)(&operation, None).and_then(|_| directory.delete(path))
            }
            Medium::Bucket(bucket) => bucket.delete(&self.permits, path),
        }
    }

    /// Returns the names and sizes in a directory, which may be absent.
    pub fn list(&self, dir: &str, depth: Depth) -> Result<Vec<(String, u64)>, Error> {
        match &self.medium {
            Medium::Directory(directory) => directory.list(dir, depth),
            Medium::Bucket(bucket) => bucket.list(&self.permits, dir, depth),
        }
    }
}
