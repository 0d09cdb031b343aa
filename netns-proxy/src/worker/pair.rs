//! A client and its backend, connected.

use std::{
    io,
    os::fd::{AsFd, OwnedFd},
};

use rustix::event::epoll::EventFlags;
use tracing::debug;

use super::{Entry, Side, Worker};
use crate::{
    metrics::add,
    port::ConnectionGuard,
    pump::{Direction, End, Progress, Readiness},
    relay::{abort, has_hung_up},
};

/// Both sockets and the bytes in transit between them.
pub(super) struct Pair {
    pub client: OwnedFd,
    pub backend: OwnedFd,
    ready: [Readiness; 2],
    /// Whether each socket has reported an error, such as a failed keepalive.
    has_failed: [bool; 2],
    forward: Direction,
    back: Direction,
    /// The backend has sent something.
    answered: bool,
    held: ConnectionGuard,
}

impl Pair {
    pub fn new(client: OwnedFd, backend: OwnedFd, held: ConnectionGuard) -> Self {
        // A client's first bytes have often arrived already; a backend's arrive with an event.
        let ready = |readable| Readiness {
            readable,
            writable: true,
            ending: false,
            urgent: false,
        };
        Self {
            client,
            backend,
            ready: [ready(true), ready(false)],
            has_failed: [false; 2],
            forward: Direction::default(),
            back: Direction::default(),
            answered: false,
            held,
        }
    }

    /// Updates the readiness of one socket from an epoll event.
    pub fn note(&mut self, side: Side, flags: EventFlags) {
        self.has_failed[side as usize] |= flags.contains(EventFlags::ERR);
        let ready = &mut self.ready[side as usize];
        let urgent = flags.contains(EventFlags::PRI);
        let ending = EventFlags::RDHUP | EventFlags::HUP | EventFlags::ERR | EventFlags::PRI;
        ready.urgent |= urgent;
        ready.readable |= flags.intersects(EventFlags::IN | ending);
        ready.writable |= flags.intersects(EventFlags::OUT | EventFlags::ERR);
        ready.ending |= flags.intersects(ending);
    }

    fn pump(&mut self) -> io::Result<Progress> {
        let mut received = 0;
        let mut sent = 0;
        let [client_ready, backend_ready] = &mut self.ready;
        let mut client = End {
            stream: self.client.as_fd(),
            ready: client_ready,
        };
        let mut backend = End {
            stream: self.backend.as_fd(),
            ready: backend_ready,
        };
        let forward = self.forward.pump(&mut client, &mut backend, &mut received);
        let back = self.back.pump(&mut backend, &mut client, &mut sent);
        let metrics = &self.held.port.metrics;
        if sent > 0 && !self.answered {
            self.answered = true;
            self.held.port.answered(&self.held.load);
        }
        add(&metrics.received, received);
        add(&metrics.sent, sent);
        Ok(match (forward?, back?) {
            (Progress::Closed, Progress::Closed) => Progress::Closed,
            // A socket is not read after its end of file, so no call would return its error while the other
            // side is silent.
            (Progress::Closed, _) if self.has_failed[Side::Client as usize] => Progress::Closed,
            (_, Progress::Closed) if self.has_failed[Side::Backend as usize] => Progress::Closed,
            (Progress::Again, _) | (_, Progress::Again) => Progress::Again,
            _ => Progress::Blocked,
        })
    }

    /// Tells the balancer if the backend has reset the connection without answering. The backend's socket is
    /// checked to find which side failed: the error may have come from either, and before any event.
    fn blame(&self) {
        if !self.answered && has_hung_up(&self.backend) {
            self.held.port.reset(self.held.load.address);
        }
    }
}

impl Worker {
    /// Moves as many bytes as possible on a connection, and removes it from the table when it has ended.
    pub(super) fn pump(&mut self, index: u32) {
        let Some((_, Entry::Pair(pair))) = self.entries.get_mut(index as usize) else {
            return;
        };
        match pair.pump() {
            Ok(Progress::Blocked) => {}
            Ok(Progress::Again) => self.again.push(index),
            Ok(Progress::Closed) => {
                self.remove(index);
            }
            Err(error) => {
                pair.blame();
                abort(&pair.client);
                abort(&pair.backend);
                debug!(service = %pair.held.port.service, backend = %pair.held.load.address, %error, "connection broke");
                self.remove(index);
            }
        }
    }
}
