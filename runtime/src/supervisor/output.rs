//! Copies a container's output to its log and to attached clients.

use std::{io, os::fd::OwnedFd};

use super::log::{Lines, Log};

/// Bytes that an attached client may lag before it is dropped, so that it neither blocks the container nor
/// grows our memory.
const MAX_BACKLOG_BYTES: usize = 256 * 1024;

/// One stream of a container.
#[derive(Debug)]
pub(super) struct Stream {
    /// The read end; for a terminal, its master.
    pub fd: OwnedFd,
    pub channel: Channel,
    lines: Lines,
}

/// One of the two output streams of a process.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Channel {
    Stdout,
    Stderr,
}

impl Stream {
    /// Takes over the reading end of a stream.
    pub fn new(fd: OwnedFd, channel: Channel) -> io::Result<Self> {
        rustix::io::ioctl_fionbio(&fd, true)?;
        let lines = match channel {
            Channel::Stdout => Lines::new("stdout"),
            Channel::Stderr => Lines::new("stderr"),
        };
        Ok(Stream { fd, channel, lines })
    }
}

/// An attached client.
#[derive(Debug)]
pub(super) struct Sink {
    /// The write end.
    pub fd: OwnedFd,
    /// The stream that the client receives.
    pub channel: Channel,
    /// The epoll token of `fd`.
    pub token: u64,
    waiting: Vec<u8>,
}

impl Sink {
    /// Takes over a writing end.
    pub fn new(fd: OwnedFd, channel: Channel, token: u64) -> io::Result<Self> {
        rustix::io::ioctl_fionbio(&fd, true)?;
        Ok(Sink {
            fd,
            channel,
            token,
            waiting: Vec::new(),
        })
    }

    /// Whether output is buffered.
    pub fn is_behind(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Writes as much as possible without blocking. Returns false if the sink must be dropped.
    pub fn write(&mut self, bytes: &[u8]) -> bool {
        if !self.waiting.is_empty() {
            self.waiting.extend_from_slice(bytes);
            return self.flush() && self.waiting.len() <= MAX_BACKLOG_BYTES;
        }
        let mut left = bytes;
        while !left.is_empty() {
            match rustix::io::write(&self.fd, left) {
                Ok(n) => left = &left[n..],
                Err(rustix::io::Errno::INTR) => (),
                Err(rustix::io::Errno::AGAIN) => break,
                Err(_) => return false,
            }
        }
        self.waiting.extend_from_slice(left);
        self.waiting.len() <= MAX_BACKLOG_BYTES
    }

    /// Writes buffered output. Returns false if the sink must be dropped.
    pub fn flush(&mut self) -> bool {
        let waiting = std::mem::take(&mut self.waiting);
        self.write(&waiting)
    }
}

/// The outcome of reading a stream.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Read {
    /// Nothing more for now.
    Empty,
    End,
    /// More data is available, but other streams get their turn first.
    More,
}

/// Copies a stream's available data to the log and the sinks; sinks that fail are dropped. `rounds` bounds
/// the work.
pub(super) fn pump(
    stream: &mut Stream,
    log: &mut Option<Log>,
    sinks: &mut Vec<Sink>,
    buffer: &mut [u8],
    rounds: usize,
) -> Read {
    let mut entries = Vec::new();
    let mut result = Read::More;
    for _ in 0..rounds {
        match rustix::io::read(&stream.fd, &mut *buffer) {
            Ok(n @ 1..) => {
                let bytes = &buffer[..n];
                if log.is_some() {
                    stream.lines.feed(bytes, &super::log::now(), &mut entries);
                }
                sinks.retain_mut(|sink| sink.channel != stream.channel || sink.write(bytes));
            }
            Err(rustix::io::Errno::INTR) => (),
            Err(rustix::io::Errno::AGAIN) => {
                result = Read::Empty;
                break;
            }
            // A terminal whose last slave is closed gives EIO.
            Ok(_) | Err(_) => {
                result = Read::End;
                break;
            }
        }
    }
    if let Some(log) = log {
        if result == Read::End {
            stream.lines.finish(&super::log::now(), &mut entries);
        }
        log.write(&entries);
    }
    result
}

/// A pipe: reading and writing end, both close-on-exec.
pub(super) fn pipe() -> io::Result<(OwnedFd, OwnedFd)> {
    Ok(rustix::pipe::pipe_with(rustix::pipe::PipeFlags::CLOEXEC)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_attached_reader_that_does_not_read_is_dropped_and_the_log_goes_on() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        let mut log = Some(Log::open(&path, 0, 1).unwrap());
        let (read, write) = pipe().unwrap();
        let (_idle, sink) = pipe().unwrap();
        let mut sinks = vec![Sink::new(sink, Channel::Stdout, 1).unwrap()];
        let mut stream = Stream::new(read, Channel::Stdout).unwrap();
        let line = [b"z".repeat(4095), b"\n".to_vec()].concat();
        let mut buffer = vec![0; 16 * 1024];
        let mut written = 0;
        while !sinks.is_empty() {
            written += rustix::io::write(&write, &line).unwrap();
            pump(&mut stream, &mut log, &mut sinks, &mut buffer, 16);
            // With 64 KiB pages, the pipe alone holds 1 MiB.
            assert!(written < 2 << 20, "the reader was never dropped");
        }
        drop(write);
        assert_eq!(
            pump(&mut stream, &mut log, &mut sinks, &mut buffer, 16),
            Read::End
        );
        let lines = std::fs::read_to_string(&path).unwrap().lines().count();
        assert_eq!(lines, written / 4096);
    }
}
