//! The Service balancer for callers that balance requests instead of connections, such as the Ingress.

use std::{
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Instant,
};

use parking_lot::Mutex;

use crate::{
    Backend,
    balance::{Balancer, Load, Requester},
};

/// A balancer shared between threads, without session affinity.
#[derive(Debug, Default)]
pub struct SharedBalancer(Mutex<Balancer>);

/// One request in flight on a backend, counted until it is dropped.
#[derive(Debug)]
pub struct Lease(Arc<Load>);

impl SharedBalancer {
    /// Replaces the backends. Those that stay keep their counters.
    pub fn set(&self, backends: &[Backend]) {
        self.0.lock().set(backends, None);
    }

    /// Picks a backend that is not in `tried`: a ready one if possible, then an ejected one, then a
    /// terminating one.
    pub fn pick(&self, tried: &[SocketAddr], now: Instant) -> Option<Lease> {
        let asking = Requester {
            client: Ipv4Addr::UNSPECIFIED.into(),
            inside: false,
        };
        let mut random = rand::rng();
        self.0.lock().pick(asking, tried, now, &mut random).map(Lease)
    }

    /// Picks this backend, unless it is unknown, ejected or terminating.
    pub fn pick_address(&self, backend: SocketAddr, now: Instant) -> Option<Lease> {
        self.0.lock().pick_address(backend, now).map(Lease)
    }

    /// Ends the backend's ejection, if any.
    pub fn succeeded(&self, lease: &Lease) {
        if lease.0.has_failed() {
            self.0.lock().succeeded(&lease.0);
        }
    }

    /// Ejects the backend, for a time that doubles with each consecutive failure.
    pub fn failed(&self, lease: &Lease, now: Instant) {
        self.0.lock().failed(lease.address(), now);
    }
}

impl Lease {
    /// The backend's address.
    pub fn address(&self) -> SocketAddr {
        self.0.address
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.0.finished();
    }
}
