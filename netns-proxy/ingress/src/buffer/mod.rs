//! Request bodies that are read before a backend is chosen: a small one in memory, a larger one in a file
//! without a name.
//!
//! A [`Writer`] takes the body from the client, and turns into a [`Reader`] for the backend. The [`Disk`]
//! decides whether there is room.

mod disk;

use std::{
    collections::VecDeque,
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use skiff_socket::budget::Holder;
use tokio_util::task::AbortOnDropHandle;
use tracing::debug;

pub(crate) use self::disk::Disk;
use self::disk::{BodyFile, Owner};
use crate::{downstream::Client, refusal::Refusal};

/// The largest body that stays in memory, and the size of a read from a file.
pub(crate) const MEMORY_BYTES: usize = 64 * 1024;

/// Collects a body.
pub(crate) struct Writer<'a> {
    client: &'a Client,
    namespace: &'a str,
    /// The client whose share of the disk the body counts against. It may be behind a trusted proxy.
    sender: Holder,
    /// The length that the client has declared.
    declared: Option<u64>,
    file: Option<BodyFile>,
    /// The data that follows that of the file.
    memory: Vec<u8>,
    /// The data after `memory` for which there was no room.
    excess: Bytes,
}

impl<'a> Writer<'a> {
    pub fn new(client: &'a Client, namespace: &'a str, sender: Holder, declared: Option<u64>) -> Self {
        Self {
            client,
            namespace,
            sender,
            declared,
            file: None,
            memory: Vec::with_capacity(Self::memory_for(declared)),
            excess: Bytes::new(),
        }
    }

    /// Returns the memory that a writer holds for a body of this length.
    pub fn memory_for(declared: Option<u64>) -> usize {
        declared.map_or(MEMORY_BYTES, |length| length.min(MEMORY_BYTES as u64) as usize)
    }

    /// Appends `data`. After an error the writer takes no more, and its reader still has all the data,
    /// including this.
    pub async fn push(&mut self, data: Bytes) -> Result<(), Refusal> {
        if self.memory.len() + data.len() <= MEMORY_BYTES {
            self.memory.extend_from_slice(&data);
            return Ok(());
        }
        self.excess = data;
        self.flush().await?;
        self.memory.clear();
        self.excess.clear();
        Ok(())
    }

    /// Copies `memory` and `excess` to the file.
    async fn flush(&mut self) -> Result<(), Refusal> {
        let file = match &mut self.file {
            Some(file) => file,
            absent @ None => {
                let proxy = self.client.proxy();
                let descriptor = proxy.admission.admit(self.client.holder, 1);
                let descriptor = descriptor.map_err(|_| Refusal::Overloaded)?;
                let owner = Owner {
                    namespace: self.namespace.into(),
                    client: self.sender,
                };
                let created = proxy.disk.create(owner, descriptor, self.declared.unwrap_or(0));
                absent.insert(created.await.map_err(refusal)?)
            }
        };
        let memory = Arc::new(std::mem::take(&mut self.memory));
        let appended = file.append(Arc::clone(&memory), self.excess.clone()).await;
        self.memory = Arc::unwrap_or_clone(memory);
        appended.map_err(refusal)
    }

    pub fn into_reader(self) -> Reader {
        let parts = [self.memory.into(), self.excess];
        Reader {
            file: self.file,
            offset: 0,
            reading: None,
            memory: parts.into_iter().filter(|part| !part.is_empty()).collect(),
        }
    }
}

fn refusal(error: io::Error) -> Refusal {
    debug!(%error, "cannot buffer a request body");
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Refusal::BufferFull,
        kind => Refusal::BufferFailed(kind),
    }
}

/// Yields a collected body. It gives up its file as soon as that has been read.
pub(crate) struct Reader {
    file: Option<BodyFile>,
    /// The number of bytes of the file that have been yielded.
    offset: u64,
    reading: Option<AbortOnDropHandle<io::Result<Vec<u8>>>>,
    /// The data that follows that of the file.
    memory: VecDeque<Bytes>,
}

impl Reader {
    /// Returns the number of bytes that have not been yielded.
    pub fn remaining(&self) -> u64 {
        let in_memory: usize = self.memory.iter().map(Bytes::len).sum();
        self.file.as_ref().map_or(0, |file| file.length() - self.offset) + in_memory as u64
    }

    /// Returns the next data, which is empty only at the end.
    pub fn poll_data(&mut self, cx: &mut Context<'_>) -> Poll<Result<Bytes, Refusal>> {
        let Some(file) = self.file.as_ref().filter(|file| self.offset < file.length()) else {
            return Poll::Ready(Ok(self.memory.pop_front().unwrap_or_default()));
        };
        let reading = self.reading.get_or_insert_with(|| {
            AbortOnDropHandle::new(tokio::spawn(file.read(self.offset, MEMORY_BYTES)))
        });
        let read = ready!(Pin::new(reading).poll(cx));
        self.reading = None;
        let data = read.map_err(io::Error::other).flatten().map_err(refusal)?;
        self.offset += data.len() as u64;
        if self.offset == file.length() {
            self.file = None;
        }
        Poll::Ready(Ok(data.into()))
    }
}
