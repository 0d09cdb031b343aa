//! Injects the faults of a disk into a log. The store's tests use this module too.

use std::{
    io::{self, ErrorKind},
    sync::{Arc, Mutex},
    time::Duration,
};

use skiff_raft::{
    Position,
    core::{Log, LogDisk, LogError, Record},
    eraftpb::{Entry, HardState},
};

/// A fault that affects every write.
#[derive(Clone, Copy)]
#[allow(dead_code, reason = "each of the two test crates uses some of the faults")]
pub enum Fault {
    /// The disk has no space.
    Full,
    /// The kernel has made the disk read-only.
    ReadOnly,
    /// The data is written, but its fsync fails.
    FailedSync,
    /// A write takes this much longer.
    Slow(Duration),
}

/// Sets the fault of the logs that it has wrapped.
#[derive(Clone, Default)]
pub struct FaultSwitch(Arc<Mutex<Option<Fault>>>);

impl FaultSwitch {
    pub fn set(&self, fault: Fault) {
        *self.0.lock().unwrap() = Some(fault);
    }

    pub fn clear(&self) {
        *self.0.lock().unwrap() = None;
    }

    /// Returns the layer to pass to `open_layered`.
    pub fn layer(&self) -> impl FnOnce(Log) -> FaultyLog + Send + use<> {
        let switch = self.clone();
        move |log| FaultyLog { log, switch }
    }
}

/// A log whose writes have the fault that its switch is set to.
pub struct FaultyLog {
    log: Log,
    switch: FaultSwitch,
}

impl FaultyLog {
    fn write(&self, write: impl FnOnce(&Log) -> Result<(), LogError>) -> Result<(), LogError> {
        let fault = *self.switch.0.lock().unwrap();
        match fault {
            None => write(&self.log),
            Some(Fault::Full) => Err(LogError::NoSpace),
            Some(Fault::ReadOnly) => {
                let error = io::Error::from(ErrorKind::ReadOnlyFilesystem);
                Err(LogError::Write(error.into()))
            }
            Some(Fault::FailedSync) => {
                write(&self.log)?;
                Err(LogError::Sync("fault injected".into()))
            }
            Some(Fault::Slow(delay)) => {
                std::thread::sleep(delay);
                write(&self.log)
            }
        }
    }
}

impl LogDisk for FaultyLog {
    fn hard_state(&self) -> Result<Option<HardState>, LogError> {
        self.log.hard_state()
    }

    fn base(&self) -> Result<Option<Position>, LogError> {
        self.log.base()
    }

    fn span(&self) -> Option<(u64, u64)> {
        self.log.span()
    }

    fn entries(&self, low: u64, high: u64, max_bytes: Option<u64>) -> Result<Vec<Entry>, LogError> {
        self.log.entries(low, high, max_bytes)
    }

    fn term(&self, index: u64) -> Result<Option<u64>, LogError> {
        self.log.term(index)
    }

    fn append(&self, record: &Record) -> Result<(), LogError> {
        self.write(|log| log.append(record))
    }

    fn reset(&self, base: &Position, hard: &HardState) -> Result<(), LogError> {
        self.write(|log| log.reset(base, hard))
    }

    fn compact(&self, base: &Position) -> Result<(), LogError> {
        self.write(|log| log.compact(base))
    }
}
