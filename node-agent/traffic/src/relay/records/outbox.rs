//! The sending direction: encrypts many records in one buffer, and writes them at once.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    task::{Context, Poll, ready},
};

use rustls::{ContentType, Error};
use skiff_netns_proxy::batch::Batch;
use tokio::io::AsyncWrite;

use super::{
    CLOSE_NOTIFY, KEY_UPDATE,
    key::{HEADER_BYTES, KeySchedule, MAX_CONTENT_BYTES, OVERHEAD_BYTES, TrafficKey},
};

/// The records after which the next batch gets a new key. RFC 8446, section 5.5 allows AES-GCM almost three times as many.
const RECORDS_PER_KEY: u64 = 1 << 23;

pub(super) struct Outbox {
    key: TrafficKey,
    pub records_per_key: u64,
    /// The encrypted bytes that the socket has not taken. Records are added only after [`Self::poll_send`] has emptied it.
    batch: Option<Batch>,
    /// Whether `close_notify` has been queued.
    pub has_ended: bool,
}

impl Outbox {
    pub fn new(key: TrafficKey) -> Self {
        Self {
            key,
            records_per_key: RECORDS_PER_KEY,
            batch: None,
            has_ended: false,
        }
    }

    pub fn is_key_spent(&self) -> bool {
        self.key.records() >= self.records_per_key
    }

    pub fn update_key(&mut self, schedule: &mut KeySchedule) -> Result<(), Error> {
        self.queue(ContentType::Handshake, &[IoSlice::new(KEY_UPDATE)])?;
        self.key = schedule.next_for_sending()?;
        Ok(())
    }

    pub fn end(&mut self) -> Result<(), Error> {
        self.has_ended = true;
        self.queue(ContentType::Alert, &[IoSlice::new(CLOSE_NOTIFY)])?;
        Ok(())
    }

    /// Encrypts as much of `slices` as the batch has room for, and returns the number of those bytes.
    pub fn queue(&mut self, kind: ContentType, slices: &[IoSlice<'_>]) -> Result<usize, Error> {
        let batch = self.batch.get_or_insert_with(Batch::take);
        let mut taken = 0;
        while let room = batch.room()
            && room.len() > OVERHEAD_BYTES
        {
            let most = MAX_CONTENT_BYTES.min(room.len() - OVERHEAD_BYTES);
            let length = gather(slices, taken, &mut room[HEADER_BYTES..][..most]);
            if length == 0 {
                break;
            }
            let sealed = self.key.seal(kind, room, length)?;
            batch.commit(sealed);
            taken += length;
        }
        Ok(taken)
    }

    /// Writes all queued records.
    pub fn poll_send(
        &mut self,
        cx: &mut Context<'_>,
        mut socket: Pin<&mut impl AsyncWrite>,
    ) -> Poll<io::Result<()>> {
        while let Some(batch) = &mut self.batch
            && !batch.is_empty()
        {
            match ready!(socket.as_mut().poll_write(cx, batch.bytes()))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                count => batch.consume(count),
            }
        }
        self.batch = None;
        Poll::Ready(Ok(()))
    }
}

/// Fills `content` from `slices` without their first `skip` bytes, and returns the number of bytes copied.
fn gather(slices: &[IoSlice<'_>], mut skip: usize, content: &mut [u8]) -> usize {
    let mut length = 0;
    for slice in slices {
        let rest = slice.get(skip..).unwrap_or_default();
        skip = skip.saturating_sub(slice.len());
        let count = rest.len().min(content.len() - length);
        content[length..][..count].copy_from_slice(&rest[..count]);
        length += count;
    }
    length
}
