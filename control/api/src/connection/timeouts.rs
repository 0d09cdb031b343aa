//! The timeouts of client connections.
//!
//! A connection has one deadline. It is suspended while an authorized request of a known user is open, and
//! starts again when the last one ends. Nothing else moves it: not bytes, not pings, not anonymous or refused
//! requests. So a connection without credentials lasts at most `handshake + idle + linger`, unless RBAC lets
//! anonymous users have the resource that it asks for.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

use super::anonymous::Slot;
use crate::{
    budget::{Budget, Pool, Reservation},
    status::Status,
};

/// Timeouts of client connections. None of them limits a watch, a followed log or an upgraded stream whose
/// client reads.
#[derive(Clone, Copy, Debug)]
pub struct Timeouts {
    /// For the TLS handshake. Default: 10 s.
    pub handshake: Duration,
    /// For the head of an HTTP/1 request. Default: 30 s.
    pub request_head: Duration,
    /// At shutdown, a connection that is younger than this may still send its first request. Default: 1 s.
    pub first_request: Duration,
    /// For the whole body of a request, unless it is proxied; then the answer is 408. Default: 60 s.
    pub request_body: Duration,
    /// A connection without an authenticated request for this long takes no more requests. Default: 60 s.
    pub idle: Duration,
    /// After `idle`, the time left to finish requests and read responses. Default: 30 s.
    pub linger: Duration,
    /// A connection is closed when its client reads nothing of a large response for this long. Default: 60 s.
    pub unread: Duration,
}

impl Default for Timeouts {
    fn default() -> Self {
        Self {
            handshake: Duration::from_secs(10),
            request_head: Duration::from_secs(30),
            first_request: Duration::from_secs(1),
            request_body: Duration::from_secs(60),
            idle: Duration::from_secs(60),
            linger: Duration::from_secs(30),
            unread: Duration::from_secs(60),
        }
    }
}

/// The authenticated use of one connection.
pub(crate) struct Activity(Mutex<State>);

struct State {
    open: usize,
    idle_since: Instant,
    /// The connection's place among the anonymous ones, until the first authenticated request.
    anonymous: Option<Slot>,
    /// The connection's place in the budget of the user who made the first authenticated request.
    reservation: Reservation,
}

impl Activity {
    pub(crate) fn new(anonymous: Option<Slot>) -> Arc<Self> {
        Arc::new(Self(Mutex::new(State {
            open: 0,
            idle_since: Instant::now(),
            anonymous,
            reservation: Reservation::default(),
        })))
    }

    /// Returns once no request has been open for `period`, counted from this call at the earliest.
    pub(crate) async fn idle_for(&self, period: Duration) {
        let mut deadline = Instant::now() + period;
        loop {
            // Polled rather than notified: a request then costs no wakeup.
            sleep_until(deadline).await;
            let state = self.0.lock();
            let now = Instant::now();
            deadline = if state.open > 0 { now } else { state.idle_since } + period;
            if state.open == 0 && deadline <= now {
                return;
            }
        }
    }
}

/// One request's claim on its connection. It counts from [`RequestGuard::engage`] until it is dropped.
pub(crate) struct RequestGuard {
    activity: Arc<Activity>,
    engaged: bool,
}

impl RequestGuard {
    pub(crate) fn new(activity: Arc<Activity>) -> Self {
        Self {
            activity,
            engaged: false,
        }
    }

    /// Counts the request as open. The first such request also counts the connection against its user's
    /// budget.
    ///
    /// # Errors
    /// 429 if the user has too many connections.
    pub(crate) fn engage(&mut self, budget: &Budget) -> Result<(), Status> {
        let mut state = self.activity.0.lock();
        if state.anonymous.is_some() {
            let mut reservation = budget.reservation(Pool::Connections);
            reservation.try_reserve(1)?;
            state.anonymous = None;
            state.reservation = reservation;
        }
        if !self.engaged {
            self.engaged = true;
            state.open += 1;
        }
        Ok(())
    }
}

impl Drop for RequestGuard {
    fn drop(&mut self) {
        if self.engaged {
            let mut state = self.activity.0.lock();
            state.open -= 1;
            state.idle_since = Instant::now();
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_deadline_runs_from_the_end_of_the_last_engaged_request() {
        let activity = Activity::new(None);
        let start = Instant::now();
        let _anonymous = RequestGuard::new(activity.clone());
        let mut watch = RequestGuard::new(activity.clone());
        watch.engage(&Budget::default()).unwrap();
        let request = async move {
            sleep(Duration::from_secs(250)).await;
            drop(watch);
        };
        tokio::join!(request, activity.idle_for(Duration::from_secs(60)));
        assert_eq!(start.elapsed().as_secs(), 310);
    }
}
