//! Limits the number and the memory of the connections that have not made an authenticated request yet.
//!
//! At a limit, the oldest connection is closed. Refusing the new one instead would let an unauthenticated
//! client lock all others out, whereas a real client authenticates long before it is the oldest.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use crate::response::Body;

/// The bytes that a connection holds without counting. They cover a TLS handshake and a usual request.
const ALLOWANCE: usize = 16 << 10;
/// The bytes that all connections may hold beyond their allowances.
const MAX_BYTES: usize = 32 << 20;
/// The memory of an unsent response besides its body.
const RESPONSE_BYTES: usize = 2 << 10;

/// The anonymous connections of a listener.
pub(crate) struct AnonymousConnections {
    limit: usize,
    open: Mutex<OpenConnections>,
}

#[derive(Default)]
struct OpenConnections {
    /// The number of the latest connection.
    latest: u64,
    /// The tokens that close the connections, by number.
    all: BTreeMap<u64, CancellationToken>,
    /// The bytes beyond the allowance, of each connection that has any.
    large: BTreeMap<u64, usize>,
    /// The sum of `large`.
    bytes: usize,
}

impl OpenConnections {
    fn remove(&mut self, number: u64) -> Option<CancellationToken> {
        self.bytes -= self.large.remove(&number).unwrap_or(0);
        self.all.remove(&number)
    }

    fn evict(&mut self, number: u64) {
        if let Some(evicted) = self.remove(number) {
            evicted.cancel();
        }
    }

    /// Records what a connection holds beyond its allowance, and makes room for it.
    fn set_excess(&mut self, number: u64, excess: usize) {
        self.bytes -= self.large.remove(&number).unwrap_or(0);
        if excess > 0 && self.all.contains_key(&number) {
            self.large.insert(number, excess);
            self.bytes += excess;
        }
        while self.bytes > MAX_BYTES
            && let Some(&oldest) = self.large.keys().next()
        {
            self.evict(oldest);
        }
    }
}

/// Counts a connection as anonymous until it is dropped.
pub(crate) struct Slot(Arc<Meter>);

/// Counts the memory of one connection, while that has its [`Slot`].
pub(crate) struct Meter {
    anonymous: Arc<AnonymousConnections>,
    number: u64,
    has_slot: AtomicBool,
    usage: Mutex<Usage>,
}

#[derive(Default)]
struct Usage {
    /// The bytes that have been read since a request last began.
    input: usize,
    /// The most that `input` has been. The buffers of TLS and HTTP keep that size.
    buffers: usize,
    /// The bytes of responses that have not been sent.
    unsent: usize,
}

impl Usage {
    fn excess(&self) -> usize {
        (self.buffers + self.unsent).saturating_sub(ALLOWANCE)
    }
}

impl AnonymousConnections {
    pub(crate) fn new(limit: usize) -> Arc<Self> {
        Arc::new(Self {
            limit,
            open: Mutex::default(),
        })
    }

    /// Adds a connection. The token is cancelled if it has to make room for another.
    pub(crate) fn add(self: &Arc<Self>) -> (Slot, CancellationToken) {
        let mut open = self.open.lock();
        if open.all.len() >= self.limit
            && let Some(&oldest) = open.all.keys().next()
        {
            open.evict(oldest);
        }
        open.latest += 1;
        let number = open.latest;
        let evicted = CancellationToken::new();
        open.all.insert(number, evicted.clone());
        let meter = Meter {
            anonymous: self.clone(),
            number,
            has_slot: AtomicBool::new(true),
            usage: Mutex::default(),
        };
        (Slot(Arc::new(meter)), evicted)
    }
}

impl Slot {
    pub(crate) fn meter(&self) -> Arc<Meter> {
        self.0.clone()
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.0.has_slot.store(false, Ordering::Relaxed);
        self.0.anonymous.open.lock().remove(self.0.number);
    }
}

impl Meter {
    pub(crate) fn is_anonymous(&self) -> bool {
        self.has_slot.load(Ordering::Relaxed)
    }

    /// Counts bytes from the socket.
    pub(crate) fn receive(&self, bytes: usize) {
        self.update(|usage| {
            usage.input += bytes;
            usage.buffers = usage.buffers.max(usage.input);
        });
    }

    /// Notes that a request has begun, so that the input so far has left the buffers.
    pub(crate) fn settle(&self) {
        self.update(|usage| usage.input = 0);
    }

    /// Counts a buffered response until it has been sent.
    pub(crate) fn count_unsent(self: &Arc<Self>, body: &mut Body) {
        if self.is_anonymous()
            && let Body::Full(Some(bytes)) = body
        {
            let unsent = UnsentCharge(self.clone(), RESPONSE_BYTES + bytes.len());
            self.update(|usage| usage.unsent += unsent.1);
            body.keep_until_sent(unsent);
        }
    }

    fn update(&self, change: impl FnOnce(&mut Usage)) {
        if !self.is_anonymous() {
            return;
        }
        let mut usage = self.usage.lock();
        let before = usage.excess();
        change(&mut usage);
        if usage.excess() != before {
            self.anonymous.open.lock().set_excess(self.number, usage.excess());
        }
    }
}

/// The bytes of one response in [`Usage::unsent`].
struct UnsentCharge(Arc<Meter>, usize);

impl Drop for UnsentCharge {
    fn drop(&mut self) {
        self.0.update(|usage| usage.unsent -= self.1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_connection_that_is_still_anonymous_makes_room() {
        let anonymous = AnonymousConnections::new(2);
        let (slot, authenticated) = anonymous.add();
        drop(slot);
        let open = [(); 3].map(|()| anonymous.add());
        assert!(!authenticated.is_cancelled());
        assert_eq!(open.map(|(_, token)| token.is_cancelled()), [true, false, false]);
    }

    #[test]
    fn the_oldest_connection_with_much_input_or_unsent_output_makes_room() {
        let anonymous = AnonymousConnections::new(10);
        let open = [(); 5].map(|()| anonymous.add());
        let [prober, authenticated, reader, sender, newest] = open.each_ref().map(|(slot, _)| slot.meter());
        let [(_prober, spared), (slot, left), rest @ ..] = open;
        for _ in 0..100_000 {
            prober.receive(1000);
            prober.settle();
            prober.count_unsent(&mut Body::full("ok"));
        }
        authenticated.receive(MAX_BYTES / 2);
        drop(slot);
        authenticated.receive(MAX_BYTES);
        let mut unread = Body::full(vec![0; MAX_BYTES / 2]);
        reader.count_unsent(&mut unread);
        sender.receive(MAX_BYTES / 2);
        sender.settle();
        let evicted = || rest.each_ref().map(|(_, token)| token.is_cancelled());
        assert_eq!(evicted(), [false; 3]);
        newest.receive(MAX_BYTES / 4);
        assert_eq!(evicted(), [true, false, false]);
        assert!(!spared.is_cancelled() && !left.is_cancelled());
        drop((unread, rest));
        assert_eq!(anonymous.open.lock().bytes, 0);
    }
}
