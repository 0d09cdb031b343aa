//! The receiving direction: reads many records at once, and decrypts each where it was read.

use std::{
    io,
    ops::Range,
    pin::Pin,
    task::{Context, Poll, ready},
};

use rustls::{AlertDescription, ContentType, Error, InvalidMessage};
use skiff_netns_proxy::batch::Batch;
use tokio::io::{AsyncRead, ReadBuf};

use super::{
    KEY_UPDATE, KEY_UPDATE_REQUEST,
    key::{HEADER_BYTES, KeySchedule, TrafficKey, record_length},
};

pub(super) struct Inbox {
    key: TrafficKey,
    /// The records that have not been delivered completely. The last may be incomplete.
    batch: Option<Batch>,
    /// The first record of `batch`, once it has been decrypted.
    current: Option<Record>,
    /// Whether the peer has sent `close_notify`.
    pub has_ended: bool,
    /// Whether the peer has asked for a new key in the other direction.
    pub wants_key_update: bool,
}

struct Record {
    length: usize,
    /// The application data that has yet to be delivered.
    data: Range<usize>,
}

impl Inbox {
    pub fn new(key: TrafficKey) -> Self {
        Self {
            key,
            batch: None,
            current: None,
            has_ended: false,
            wants_key_update: false,
        }
    }

    /// Fills `buffer` from the complete records that have been read.
    pub fn deliver(&mut self, schedule: &mut KeySchedule, buffer: &mut ReadBuf<'_>) -> Result<(), Error> {
        while buffer.remaining() > 0 && !self.has_ended {
            if self.current.is_none() {
                self.current = self.open_next(schedule)?;
            }
            let (Some(batch), Some(Record { length, data })) = (&mut self.batch, &mut self.current) else {
                break;
            };
            let count = buffer.remaining().min(data.len());
            buffer.put_slice(&batch.bytes()[data.start..][..count]);
            data.start += count;
            if data.start == data.end {
                batch.consume(*length);
                self.current = None;
            }
        }
        self.batch.take_if(|batch| batch.is_empty());
        Ok(())
    }

    /// Decrypts the first record if it is complete, and acts on it unless it is application data.
    fn open_next(&mut self, schedule: &mut KeySchedule) -> Result<Option<Record>, Error> {
        let bytes = self.batch.as_mut().map(Batch::bytes).unwrap_or_default();
        let Some(header) = bytes.first_chunk() else {
            return Ok(None);
        };
        let length = record_length(header)?;
        let Some(record) = bytes.get_mut(..length) else {
            return Ok(None);
        };
        let mut data = HEADER_BYTES..HEADER_BYTES;
        match self.key.open(record)? {
            (ContentType::ApplicationData, content) => data.end += content.len(),
            (ContentType::Handshake, message @ (KEY_UPDATE | KEY_UPDATE_REQUEST)) => {
                self.wants_key_update |= message == KEY_UPDATE_REQUEST;
                self.key = schedule.next_for_receiving()?;
            }
            (ContentType::Alert, &[_level, description]) => match description.into() {
                AlertDescription::CloseNotify => self.has_ended = true,
                description => return Err(Error::AlertReceived(description)),
            },
            _ => return Err(InvalidMessage::UnexpectedMessage("after the handshake").into()),
        }
        Ok(Some(Record { length, data }))
    }

    /// Reads from the socket once, after [`Self::deliver`] has run out of records.
    pub fn poll_receive(
        &mut self,
        cx: &mut Context<'_>,
        socket: Pin<&mut impl AsyncRead>,
    ) -> Poll<io::Result<()>> {
        let batch = self.batch.get_or_insert_with(Batch::take);
        let mut room = ReadBuf::new(batch.room());
        let polled = socket.poll_read(cx, &mut room);
        let count = room.filled().len();
        batch.commit(count);
        self.batch.take_if(|batch| batch.is_empty());
        ready!(polled)?;
        if count == 0 {
            let text = "the peer closed the connection without ending TLS";
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::UnexpectedEof, text)));
        }
        Poll::Ready(Ok(()))
    }
}
