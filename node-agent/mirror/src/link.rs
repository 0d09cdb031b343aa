//! One end of the stream. The ends write in turns, so no buffer size can deadlock them. The sender's turns
//! are short, so it soon learns of the receiver's progress or failure.

use std::{
    error::Error as _,
    io::{Read, Write},
    time::{Duration, Instant},
};

use crate::{
    Control, Error,
    error::Result,
    record::{Reader, Record, Writer},
};

const TURN_TIME: Duration = Duration::from_secs(1);
/// An upper bound on the size of one record with its payload.
pub const SLACK_BYTES: u64 = 2 << 20;
/// The most pages of its previous listing that a receiver offers.
pub const MAX_KNOWN_PAGES: usize = 200_000;
const MAX_MESSAGE_CHARS: usize = 1000;

/// The role of an end. The sender has the first turn.
#[derive(PartialEq)]
pub enum End {
    Sender,
    Receiver,
}

pub struct Link<'a> {
    pub input: Reader<&'a mut dyn Read>,
    pub output: Writer<&'a mut dyn Write>,
    pub control: &'a Control,
    /// The time and output position at which this end's turn began.
    turn: Option<(Instant, u64)>,
}

impl<'a> Link<'a> {
    pub fn new(input: &'a mut dyn Read, output: &'a mut dyn Write, end: End, control: &'a Control) -> Self {
        control.set_progress(0, 0);
        Self {
            input: Reader::new(input),
            output: Writer::new(output),
            control,
            turn: (end == End::Sender).then(|| (Instant::now(), 0)),
        }
    }

    pub fn read(&mut self) -> Result<Record> {
        let record = self.input.read()?;
        match &record {
            Record::Turn(_) => self.turn = Some((Instant::now(), self.output.position)),
            &Record::Failed(ref text, is_permanent) => {
                let text = String::from_utf8_lossy(text);
                let message = text
                    .chars()
                    .filter(|c| !c.is_control())
                    .take(MAX_MESSAGE_CHARS)
                    .collect();
                return Err(Error::Peer {
                    message,
                    is_permanent,
                });
            }
            _ => {}
        }
        Ok(record)
    }

    pub fn end_turn(&mut self) -> Result<()> {
        self.turn = None;
        self.output.write(&Record::Turn(self.control.bytes()))?;
        self.output.flush()
    }

    /// Expects the end of the peer's turn, and returns its progress.
    pub fn await_turn(&mut self) -> Result<u64> {
        match self.read()? {
            Record::Turn(bytes) => Ok(bytes),
            _ => Err(Error::Malformed),
        }
    }

    /// Writes a record of the sender, and gives the receiver a turn if one is due.
    pub fn send(&mut self, record: &Record, payload: &[u8]) -> Result<()> {
        self.control.check()?;
        self.output.write_with(record, payload)?;
        if self.turn.is_some_and(|(time, start)| {
            self.output.position - start >= self.control.limits.turn_bytes || time.elapsed() >= TURN_TIME
        }) {
            self.end_turn()?;
            self.control.set_bytes(self.await_turn()?);
        }
        Ok(())
    }

    /// Reads a record that the peer wrote with [`Self::send`].
    pub fn receive(&mut self) -> Result<Record> {
        loop {
            self.control.check()?;
            match self.read()? {
                Record::Turn(_) => self.end_turn()?,
                record => return Ok(record),
            }
        }
    }

    /// Tells the peer of an error as soon as the peer listens, and returns the error for the caller.
    pub fn fail(&mut self, error: Error) -> Error {
        match error {
            // A broken stream may be a cancellation, because callers cancel by breaking the streams too.
            Error::Stream(_) => return self.control.check().err().unwrap_or(error),
            Error::Peer { .. } => return error,
            Error::Cancelled | Error::Malformed => {}
            _ => {
                let limit = self.input.position + self.control.limits.turn_bytes + SLACK_BYTES;
                while self.turn.is_none()
                    && self.input.position < limit
                    && self.control.check().and_then(|()| self.read()).is_ok()
                {}
            }
        }
        if self.turn.is_some() {
            let message = error
                .source()
                .map_or_else(|| error.to_string(), |cause| format!("{error}: {cause}"));
            let record = Record::Failed(message.into(), error.is_permanent());
            // A peer that does not get the record sees the stream end.
            let _ = self.output.write(&record).and_then(|()| self.output.flush());
        }
        error
    }
}
