//! Passes requests and epoll events for streams and terminals to the container that they concern.

use std::{io, os::fd::OwnedFd};

use rustix::event::epoll::EventFlags;

use super::{CHUNK, Tasks, not_found};
use crate::{
    error::invalid,
    supervisor::{protocol::StreamKinds, server::Poll},
};

/// Reads of one stream before others have their turn.
const ROUNDS: usize = 4;

impl Tasks<'_> {
    pub fn attach(&mut self, poll: &mut Poll, id: &str) -> io::Result<(StreamKinds, Vec<OwnedFd>)> {
        self.get(id)?.attach(poll)
    }

    /// Sets the size of a terminal.
    pub fn resize(&mut self, id: &str, exec: Option<u64>, columns: u16, rows: u16) -> io::Result<()> {
        let size = rustix::termios::Winsize {
            ws_col: columns,
            ws_row: rows,
            ws_xpixel: 0,
            ws_ypixel: 0,
        };
        let terminal = match exec {
            Some(number) => self.execs.get(&number).and_then(|e| e.console.as_ref()),
            None => {
                let task = self.tasks.get(id).ok_or_else(|| not_found(id))?;
                if task.terminal {
                    task.streams.first().map(|(_, stream)| &stream.fd)
                } else {
                    None
                }
            }
        };
        let terminal = terminal.ok_or_else(|| invalid("the process has no terminal"))?;
        Ok(rustix::termios::tcsetwinsize(terminal, size)?)
    }

    /// Handles a readable stream.
    pub fn output(&mut self, poll: &mut Poll, id: &str, token: u64, flags: EventFlags) {
        let Some(task) = self.tasks.get_mut(id) else {
            return;
        };
        if flags.contains(EventFlags::OUT) {
            task.flush_input(poll);
        }
        if flags.intersects(EventFlags::IN | EventFlags::HUP | EventFlags::ERR) {
            self.buffer.resize(CHUNK, 0);
            task.read(poll, token, &mut self.buffer, ROUNDS);
        }
    }

    pub fn sink(&mut self, poll: &mut Poll, id: &str, token: u64, flags: EventFlags) {
        if let Some(task) = self.tasks.get_mut(id) {
            task.sink(poll, token, flags);
        }
    }

    pub fn input(&mut self, poll: &mut Poll, id: &str, token: u64) {
        if let Some(task) = self.tasks.get_mut(id) {
            task.input(poll, token);
        }
    }
}
