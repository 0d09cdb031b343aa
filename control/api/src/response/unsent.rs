//! Holds the unsent part of a response, which may keep old revisions alive that nothing else needs.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};
use tokio_util::task::AbortOnDropHandle;

/// How long a client may read nothing before the rest of its response is dropped. Otherwise stalled clients
/// could pin any number of old revisions.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// A value that is consumed in chunks, and dropped when the consumer stalls.
pub(crate) struct UnsentValue<T> {
    held: Arc<Mutex<UnsentState<T>>>,
    _timer: AbortOnDropHandle<()>,
}

struct UnsentState<T> {
    rest: Option<T>,
    taken: Instant,
}

impl<T: Send + 'static> UnsentValue<T> {
    /// Needs a running tokio runtime.
    #[expect(clippy::disallowed_methods, reason = "the task is the timer of one response")]
    pub(crate) fn new(all: T) -> Self {
        let held = Arc::new(Mutex::new(UnsentState {
            rest: Some(all),
            taken: Instant::now(),
        }));
        let timer = tokio::spawn(drop_when_stalled(held.clone()));
        Self {
            held,
            _timer: AbortOnDropHandle::new(timer),
        }
    }

    /// Takes a chunk; `None` when the rest has been dropped.
    pub(crate) fn take<P>(&self, piece: impl FnOnce(&mut T) -> P) -> Option<P> {
        let mut held = self.held.lock();
        held.taken = Instant::now();
        held.rest.as_mut().map(piece)
    }
}

async fn drop_when_stalled<T>(held: Arc<Mutex<UnsentState<T>>>) {
    loop {
        let end = held.lock().taken + STALL_TIMEOUT;
        sleep_until(end).await;
        let mut held = held.lock();
        if held.taken + STALL_TIMEOUT <= Instant::now() {
            held.rest = None;
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn who_takes_nothing_for_a_minute_gets_no_more() {
        let all: Arc<[u32]> = Arc::new([1, 2, 3]);
        let rest = (all.clone(), 0..3);
        let unsent = UnsentValue::new(rest);
        let take = || unsent.take(|(all, places)| places.next().map(|place| all[place]));
        for expected in [1, 2] {
            tokio::time::sleep(STALL_TIMEOUT * 9 / 10).await;
            assert_eq!(take(), Some(Some(expected)));
        }
        tokio::time::sleep(STALL_TIMEOUT * 11 / 10).await;
        assert_eq!(Arc::strong_count(&all), 1);
        assert_eq!(take(), None);
    }
}
