//! The check that keeps listeners off host ports that have another owner, and the record of the host's
//! listeners that have closed.

use std::{
    collections::HashMap,
    io,
    net::{IpAddr, SocketAddr},
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use skiff_tasks::retention;

use crate::Protocol;

/// How long a closed listener is remembered. That is far longer than a client keeps a connection that it has
/// not used yet.
const CLOSED_MEMORY: Duration = Duration::from_secs(3600);

/// A port that has another owner.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the port is reserved for {owner}")]
pub struct Reserved {
    /// The owner, in the words of an event.
    pub owner: String,
}

impl From<Reserved> for io::Error {
    fn from(error: Reserved) -> Self {
        Self::new(io::ErrorKind::AddrInUse, error)
    }
}

/// A guard's answer about one listener.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PortDecision {
    /// The listener may be open.
    Granted,
    /// The listener stays closed, and that is no fault. For example, its address is another machine's.
    Omitted,
    /// The listener would take another owner's port.
    Refused(Reserved),
}

/// Decides which listeners are allowed in the host namespace.
pub trait PortGuard: Send + Sync + 'static {
    /// Rules on one listener of the service or server with this name. An unspecified address stands for all.
    fn rule(&self, name: &str, protocol: Protocol, address: SocketAddr) -> PortDecision;

    /// Removes the addresses at which every listener of the service with this name would be omitted, so that
    /// they are not visited for each of its ports.
    fn retain_claimed(&self, _name: &str, _addresses: &mut Vec<IpAddr>) {}
}

/// The times at which TCP listeners on the host have closed. A connection outlives its listener, so a client
/// that must know who has accepted it needs these too.
#[derive(Debug, Default)]
pub struct ClosedListeners(Mutex<HashMap<SocketAddr, Instant>>);

impl ClosedListeners {
    /// Records that the listener at `address` has closed.
    pub fn note(&self, address: SocketAddr) {
        let mut closed = self.0.lock();
        let now = Instant::now();
        // Pruning only when the map is full keeps the cost of one call constant on average.
        if closed.len() == closed.capacity() {
            closed.retain(|_, at| now.duration_since(*at) < retention::lifetime(CLOSED_MEMORY));
        }
        closed.insert(address, now);
    }

    /// Whether a listener that served `to` has closed since that time.
    pub(crate) fn served(&self, to: SocketAddr, since: Instant) -> bool {
        let closed = self.0.lock();
        let mut times = serving_addresses(to).into_iter().filter_map(|at| closed.get(&at));
        times.any(|at| *at >= since)
    }
}

/// Returns the addresses of the listeners that could get a connection to the local address `to`.
pub(crate) fn serving_addresses(to: SocketAddr) -> [SocketAddr; 3] {
    [to, ([0_u8; 4], to.port()).into(), ([0_u16; 8], to.port()).into()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_closed_listener_counts_for_connections_that_began_before_it_closed() {
        let closed = ClosedListeners::default();
        let before = Instant::now();
        closed.note("[::]:80".parse().unwrap());
        closed.note("192.0.2.1:81".parse().unwrap());
        let served = |to: &str, since| closed.served(to.parse().unwrap(), since);
        assert!(served("127.0.0.1:80", before) && served("192.0.2.1:81", before));
        assert!(!served("127.0.0.1:81", before));
        assert!(!served("127.0.0.1:80", Instant::now() + Duration::from_secs(1)));
    }
}
