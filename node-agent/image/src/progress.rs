//! Progress of a pull or an import.

use std::{
    io::{self, Read},
    sync::Arc,
};

use parking_lot::Mutex;

/// Counts the bytes of the layers that a pull or an import has to read. Clones share the count.
#[derive(Clone, Debug, Default)]
pub struct Progress(Arc<Mutex<(u64, u64)>>);

impl Progress {
    /// Bytes read and bytes expected. Both are 0 until the layers are known, and start again for each phase
    /// or image.
    pub fn bytes(&self) -> (u64, u64) {
        *self.0.lock()
    }

    /// Starts a phase of `total` bytes.
    pub fn start(&self, total: u64) {
        *self.0.lock() = (0, total);
    }

    /// Counts `bytes` as read.
    pub fn advance(&self, bytes: u64) {
        let (done, total) = &mut *self.0.lock();
        *done = done.saturating_add(bytes).min(*total);
    }

    /// Wraps a reader whose bytes count as progress.
    pub(crate) fn counting(&self, reader: impl Read) -> impl Read {
        CountingReader(reader, self)
    }
}

struct CountingReader<'a, R>(R, &'a Progress);

impl<R: Read> Read for CountingReader<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.0.read(buffer)?;
        self.1.advance(length as u64);
        Ok(length)
    }
}
