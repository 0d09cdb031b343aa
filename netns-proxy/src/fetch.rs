//! Endpoints that a node of a large cluster does not have yet. The first client asks for them, and all
//! clients wait.
//!
//! | client | waits | after the timeout |
//! | --- | --- | --- |
//! | TCP from a pod | before its handshake | refused |
//! | TCP to a node port | after accept(2) | reset |
//! | UDP | in the socket's buffer | dropped |
//! | request to an Ingress or Gateway | before a backend is picked | 503 |
//! | query for a name of a headless Service | in the DNS server | SERVFAIL |
//! | PTR query for a pod's or node's address | in the DNS server | answered from the known Services |
//!
//! These first connections and UDP flows stay on the userspace path.

use std::{
    fmt,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use crate::succession::{self, Phase};

/// How long connections, requests and datagrams wait for endpoints. It outlasts an election.
const TIMEOUT: Duration = Duration::from_secs(10);

/// One request for endpoints, which is made when a client first waits for it.
pub struct Fetch {
    ask: Box<dyn Fn() + Send + Sync>,
    asked: OnceLock<Instant>,
    has_arrived: AtomicBool,
    has_warned: AtomicBool,
    released: CancellationToken,
}

impl Fetch {
    /// Creates a request that calls `ask` once at most. `ask` must not block.
    pub fn new(ask: impl Fn() + Send + Sync + 'static) -> Arc<Self> {
        Arc::new(Self {
            ask: Box::new(ask),
            asked: OnceLock::new(),
            has_arrived: AtomicBool::new(false),
            has_warned: AtomicBool::new(false),
            released: CancellationToken::new(),
        })
    }

    /// Records that the next [`Proxy::set`](crate::Proxy::set) has the real backends.
    pub fn arrive(&self) {
        self.has_arrived.store(true, Relaxed);
    }

    pub(crate) fn has_arrived(&self) -> bool {
        self.has_arrived.load(Relaxed)
    }

    /// Lets the clients go on. Call it once every path has the endpoints.
    pub fn release(&self) {
        self.released.cancel();
    }

    /// Whether the clients have been released.
    pub fn is_released(&self) -> bool {
        self.released.is_cancelled()
    }

    /// Asks for the endpoints, and waits for the release; returns false on a timeout, or if this process
    /// drains. Cancel-safe.
    pub async fn wait(&self) -> bool {
        self.wait_for(TIMEOUT).await
    }

    /// Waits like [`Self::wait`]. The timeout counts from the first client, so that clients do not pile up
    /// while no server answers.
    pub(crate) async fn wait_for(&self, timeout: Duration) -> bool {
        tokio::select! {
            biased;
            () = self.released.cancelled() => true,
            () = succession::reached(Phase::Draining) => false,
            () = sleep_until(self.ask() + timeout) => {
                if !self.has_warned.swap(true, Relaxed) {
                    tracing::warn!("no server has sent the endpoints that a first client waits for");
                }
                false
            }
        }
    }

    /// Asks for the endpoints unless that has been done, and returns the time of the request.
    pub(crate) fn ask(&self) -> Instant {
        *self.asked.get_or_init(|| {
            (self.ask)();
            Instant::now()
        })
    }
}

impl fmt::Debug for Fetch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Fetch")
            .field("asked", &self.asked)
            .finish_non_exhaustive()
    }
}

impl PartialEq for Fetch {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self, other)
    }
}

impl Eq for Fetch {}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn clients_share_one_request_and_one_deadline() {
        let (sender, asked) = std::sync::mpsc::channel();
        let fetch = Fetch::new(move || sender.send(()).unwrap());
        let start = Instant::now();
        assert_eq!(asked.try_iter().count(), 0);
        assert!(!fetch.wait().await && !fetch.wait().await);
        assert_eq!((asked.try_iter().count(), start.elapsed()), (1, TIMEOUT));
        fetch.release();
        assert!(fetch.wait().await);
    }
}
