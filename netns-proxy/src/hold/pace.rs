//! Paces the dials of released clients.
//!
//! A burst that overflows a server's listen backlog is answered with SYN cookies. Those connections look
//! established, but wait for retransmissions, some for minutes.

use std::{sync::Arc, time::Duration};

use tokio::{
    sync::{Mutex, OwnedSemaphorePermit, Semaphore},
    time::{sleep, timeout},
};

/// The number of concurrent dials. It is below the common backlog of 5, so this many clients need no pacing.
pub(super) const WINDOW: usize = 4;
const MIN_INTERVAL: Duration = Duration::from_millis(1);
/// The interval between dials while the window is full, so that dials which hang do not stop the others.
const MAX_INTERVAL: Duration = Duration::from_millis(20);

/// The queue of one Service's released clients.
pub(super) struct Pacer {
    head: Mutex<()>,
    window: Arc<Semaphore>,
}

impl Pacer {
    pub fn new() -> Self {
        Self {
            head: Mutex::default(),
            window: Arc::new(Semaphore::new(WINDOW)),
        }
    }

    /// Waits for the caller's turn, in the order of arrival. Keep the result until the dial has ended.
    pub async fn turn(&self) -> Option<OwnedSemaphorePermit> {
        let _head = self.head.lock().await;
        sleep(MIN_INTERVAL).await;
        let permit = Arc::clone(&self.window).acquire_owned();
        timeout(MAX_INTERVAL - MIN_INTERVAL, permit).await.ok()?.ok()
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn dials_slow_down_while_earlier_ones_hang() {
        let pacer = Pacer::new();
        let mut dials = Vec::new();
        for _ in 0..2 {
            for interval in [MIN_INTERVAL; WINDOW].into_iter().chain([MAX_INTERVAL; 2]) {
                let start = Instant::now();
                dials.push(pacer.turn().await);
                assert_eq!(start.elapsed(), interval);
            }
            dials.clear();
        }
    }
}
