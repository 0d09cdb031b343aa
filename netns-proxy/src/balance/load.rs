//! The counters of one backend, which its connections update without the balancer's lock.

use std::{
    net::SocketAddr,
    sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering::Relaxed},
};

/// The number of consecutive connections that a backend may reset without answering before it is paused. A
/// server that refuses one client, or that is restarting, resets fewer.
pub(super) const MAX_RESETS: u32 = 3;

/// The lock-free connection counters of one backend.
#[derive(Debug)]
pub(crate) struct Load {
    pub address: SocketAddr,
    /// Open connections (or UDP flows).
    pub in_flight: AtomicU32,
    /// The total of connections assigned. It breaks ties, so that short exchanges spread evenly too.
    pub(super) given: AtomicU64,
    /// The connections assigned since the address became a backend.
    pub connections: AtomicU64,
    /// The part of `connections` that a policy denied.
    pub denials: AtomicU64,
    /// Consecutive failures.
    pub(super) failures: AtomicU32,
    /// The consecutive connections that the backend accepted and reset without an answer.
    pub(super) resets: AtomicU32,
    /// The number of connections that the kernel had assigned to the backend at its last reset.
    given_at_reset: AtomicU64,
    /// Whether the backend was added during a wake, and has accepted no connection yet.
    pub(super) is_starting: AtomicBool,
}

impl Load {
    pub(super) fn new(address: SocketAddr, given: u64, is_starting: bool) -> Self {
        Self {
            address,
            in_flight: AtomicU32::new(0),
            given: AtomicU64::new(given),
            connections: AtomicU64::new(0),
            denials: AtomicU64::new(0),
            failures: AtomicU32::new(0),
            resets: AtomicU32::new(0),
            given_at_reset: AtomicU64::new(0),
            is_starting: AtomicBool::new(is_starting),
        }
    }

    /// Whether its last connection failed.
    pub fn has_failed(&self) -> bool {
        self.failures.load(Relaxed) > 0
    }

    /// Whether the backend is expected to accept the next connection.
    pub fn is_proven(&self) -> bool {
        !self.has_failed() && !self.is_starting.load(Relaxed)
    }

    /// Whether the backend resets the connections that it accepts.
    pub fn resets(&self) -> bool {
        self.resets.load(Relaxed) >= MAX_RESETS
    }

    /// Records that the backend sent data on a connection.
    pub fn answered(&self) {
        // The usual case only reads the counter, so its cache line stays shared between threads.
        if self.resets.load(Relaxed) > 0 {
            self.resets.store(0, Relaxed);
        }
    }

    /// Records a reset at a point when the kernel had assigned the backend `given` connections. If more than
    /// `between` were assigned since the last reset, the backend has answered some.
    pub fn reset_after(&self, given: u64, between: u64) {
        let before = self.given_at_reset.swap(given, Relaxed);
        if given.saturating_sub(before) > between {
            self.answered();
        }
    }

    /// Records the end of a connection counted by [`Balancer::pick`](super::Balancer::pick).
    pub fn finished(&self) {
        self.in_flight.fetch_sub(1, Relaxed);
    }
}
