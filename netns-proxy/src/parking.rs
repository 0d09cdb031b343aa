//! Connections that were dialled for a client whose own handshake has not completed yet.

use std::{
    collections::{HashMap, VecDeque},
    hash::Hash,
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use tokio::sync::oneshot;

/// How long a parked connection waits for its client; covers one lost packet of the handshake.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(3);

/// A parked value, and the sender whose drop tells its ticket that it was claimed.
type ParkedValue<V> = (V, oneshot::Sender<()>);

/// Keeps values until the listener claims them or their [`Ticket`] is dropped. Values of one key are claimed
/// oldest first.
pub struct Parking<K, V>(Arc<Mutex<HashMap<K, VecDeque<ParkedValue<V>>>>>);

impl<K, V> Default for Parking<K, V> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<K: Copy + Eq + Hash + Send + 'static, V: Send + 'static> Parking<K, V> {
    /// Parks `value` for as long as the ticket lives.
    pub fn park(&self, key: K, value: V) -> Ticket {
        let (sender, claimed) = oneshot::channel();
        self.0.lock().entry(key).or_default().push_back((value, sender));
        let parked = Arc::clone(&self.0);
        let sweep = move || {
            let mut parked = parked.lock();
            if let Some(queue) = parked.get_mut(&key) {
                queue.retain(|(_, ticket)| !ticket.is_closed());
                if queue.is_empty() {
                    parked.remove(&key);
                }
            }
        };
        Ticket {
            claimed,
            sweep: Some(Box::new(sweep)),
        }
    }

    /// Takes the oldest value of `key`.
    pub fn claim(&self, key: K) -> Option<V> {
        let mut parked = self.0.lock();
        let queue = parked.get_mut(&key)?;
        let oldest = queue.pop_front();
        if queue.is_empty() {
            parked.remove(&key);
        }
        oldest.map(|(value, _)| value)
    }
}

/// Keeps a parked value alive. Dropping the ticket drops the value unless it was claimed.
pub struct Ticket {
    claimed: oneshot::Receiver<()>,
    sweep: Option<Box<dyn FnOnce() + Send>>,
}

impl Ticket {
    /// Waits until the value is claimed, for three seconds at most.
    pub async fn wait(mut self) {
        if tokio::time::timeout(CLAIM_TIMEOUT, &mut self.claimed)
            .await
            .is_ok()
        {
            self.sweep = None;
        }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.claimed.close();
        if let Some(sweep) = self.sweep.take() {
            sweep();
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_value_is_parked_until_it_is_claimed_dropped_or_timed_out() {
        let parking = Parking::default();
        let [dropped, claimed, late] = ["dropped", "claimed", "late"].map(|value| parking.park(1, value));
        drop(dropped);
        assert_eq!((parking.claim(2), parking.claim(1)), (None, Some("claimed")));
        let start = Instant::now();
        claimed.wait().await;
        assert_eq!(start.elapsed(), Duration::ZERO);
        late.wait().await;
        assert!(start.elapsed() >= CLAIM_TIMEOUT);
        assert!(parking.0.lock().is_empty());
    }
}
