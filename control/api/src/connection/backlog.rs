//! Counts the bytes of a response until its connection has sent them, and finds clients that have stopped
//! reading.
//!
//! hyper does not poll the body of a stalled response, and keeps the frames that it has taken. So each frame
//! reports when it is dropped, and the only way to free a stalled response is to close its connection.

use std::{
    pin::Pin,
    sync::{Arc, Weak},
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use http::Response;
use http_body::{Frame, SizeHint};
use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    time::{Instant, sleep_until},
};

use super::timeouts::RequestGuard;
use crate::{
    budget::{Budget, Pool, Reservation, SMALL},
    response::Body,
    status::Status,
};

/// The size of the frames in which a buffered response is sent. Each sent frame counts as progress.
const FRAME: usize = 128 << 10;
/// The unsent bytes that a stream may have although its tenant's pool is full.
pub(crate) const STREAM_ALLOWANCE: usize = 64 << 10;
/// The memory of a stream without unsent bytes.
const IDLE_STREAM: usize = 4 << 10;

/// The unsent part of one response. It lives until the body and its last frame are dropped.
#[derive(Clone)]
struct Backlog(Arc<Mutex<State>>);

struct State {
    reservation: Reservation,
    /// Whether the reservation follows the frames. Otherwise it covers the whole response.
    is_stream: bool,
    /// The cost of an open stream.
    _idle: Reservation,
    /// The time at which a frame was last sent, or at which a stream began to have unsent frames.
    progress: Instant,
}

impl State {
    /// Returns the time since which the client has read nothing. A stream may pause, as a log in a pager
    /// does, until the pool is full.
    fn stalled_since(&self) -> Option<Instant> {
        let may_pause =
            self.is_stream && (self.reservation.amount() == 0 || !self.reservation.is_pool_full());
        (!may_pause).then_some(self.progress)
    }
}

impl Backlog {
    fn new(reservation: Reservation, idle: Option<Reservation>) -> Self {
        Self(Arc::new(Mutex::new(State {
            reservation,
            is_stream: idle.is_some(),
            _idle: idle.unwrap_or_default(),
            progress: Instant::now(),
        })))
    }

    fn track(&self, bytes: Bytes) -> Result<Bytes, BodyError> {
        let mut state = self.0.lock();
        if state.is_stream {
            let unsent = state.reservation.amount();
            if unsent + bytes.len() <= STREAM_ALLOWANCE {
                state.reservation.set(unsent + bytes.len());
            } else if state.reservation.try_reserve(unsent + bytes.len()).is_err() {
                return Err(BodyError::OverBudget);
            }
            if unsent == 0 {
                state.progress = Instant::now();
            }
        }
        Ok(Bytes::from_owner(TrackedFrame(bytes, self.clone())))
    }
}

/// A frame that reports when the connection has sent it.
struct TrackedFrame(Bytes, Backlog);

impl AsRef<[u8]> for TrackedFrame {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for TrackedFrame {
    fn drop(&mut self) {
        let mut state = self.1.0.lock();
        state.progress = Instant::now();
        if state.is_stream {
            let unsent = state.reservation.amount() - self.0.len();
            state.reservation.set(unsent);
        }
    }
}

/// Keeps a reservation until a response has been sent.
pub(crate) fn attach(response: &mut Response<Body>, reservation: Reservation) {
    response.extensions_mut().insert(Backlog::new(reservation, None));
}

/// Counts a response against a budget. With `is_list` a large response waits for room among the lists; any
/// other request has waited before it ran.
///
/// # Errors
/// 429 if there is no room for a list.
pub(crate) async fn charge(
    response: &mut Response<Body>,
    budget: &Budget,
    is_list: bool,
) -> Result<(), Status> {
    match (response.body(), response.extensions().get::<Backlog>()) {
        (Body::Full(Some(bytes)), Some(backlog)) => backlog.0.lock().reservation.set(bytes.len()),
        (Body::Full(Some(bytes)), None) if bytes.len() >= SMALL => {
            let size = bytes.len();
            let mut reservation = budget.reservation(if is_list { Pool::Lists } else { Pool::Responses });
            if is_list {
                Box::pin(reservation.reserve(size)).await?;
            } else {
                reservation.set(size);
            }
            attach(response, reservation);
        }
        (Body::Stream(_) | Body::Incoming(_) | Body::Rewritten(_), None) if !budget.is_unlimited() => {
            let mut idle = budget.reservation(Pool::Streams);
            idle.set(IDLE_STREAM);
            let backlog = Backlog::new(budget.reservation(Pool::Streams), Some(idle));
            response.extensions_mut().insert(backlog);
        }
        _ => {}
    }
    Ok(())
}

/// The counted responses of one connection.
#[derive(Default)]
pub(crate) struct Backlogs {
    open: Mutex<Vec<Weak<Mutex<State>>>>,
    is_used: Notify,
}

impl Backlogs {
    /// Prepares a response for sending on this connection. The response keeps `guard` until its body ends.
    pub(crate) fn send(&self, mut response: Response<Body>, guard: RequestGuard) -> Response<CountedBody> {
        let backlog = response.extensions_mut().remove::<Backlog>();
        if let Some(Backlog(state)) = &backlog {
            let mut open = self.open.lock();
            if open.is_empty() {
                self.is_used.notify_one();
            }
            open.retain(|state| state.strong_count() > 0);
            open.push(Arc::downgrade(state));
        }
        response.map(|body| CountedBody {
            body,
            backlog,
            _guard: guard,
        })
    }

    /// Returns once the client has read nothing of one response for `timeout`.
    pub(crate) async fn stalled_for(&self, timeout: Duration) {
        loop {
            let now = Instant::now();
            let oldest = {
                let mut open = self.open.lock();
                open.retain(|state| state.strong_count() > 0);
                let since = |state: Arc<Mutex<State>>| state.lock().stalled_since().unwrap_or(now);
                open.iter().filter_map(Weak::upgrade).map(since).min()
            };
            match oldest {
                Some(since) if since + timeout <= now => return,
                Some(since) => sleep_until(since + timeout).await,
                None => self.is_used.notified().await,
            }
        }
    }
}

/// Why a response ends early.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BodyError {
    #[error("read a proxied response")]
    Upstream(#[from] hyper::Error),
    #[error("the client has too many unread streams")]
    OverBudget,
}

/// A response body whose frames are counted, with its request's [`RequestGuard`].
pub(crate) struct CountedBody {
    body: Body,
    backlog: Option<Backlog>,
    _guard: RequestGuard,
}

impl http_body::Body for CountedBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let Self { body, backlog, .. } = self.get_mut();
        let frame = match body {
            Body::Full(Some(bytes)) if backlog.is_some() && bytes.len() > FRAME => {
                Frame::data(bytes.split_to(FRAME))
            }
            _ => match ready!(Pin::new(body).poll_frame(cx)) {
                Some(frame) => frame?,
                None => return Poll::Ready(None),
            },
        };
        Poll::Ready(Some(match (backlog, frame.into_data()) {
            (Some(backlog), Ok(bytes)) => backlog.track(bytes).map(Frame::data),
            (None, Ok(bytes)) => Ok(Frame::data(bytes)),
            (_, Err(trailers)) => Ok(trailers),
        }))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use futures::stream;
    use http_body_util::BodyExt as _;
    use tokio::time::{sleep, timeout};

    use super::*;
    use crate::budget::{Budgets, POOL_BYTES, tests::budget};

    const MINUTE: Duration = Duration::from_secs(60);

    async fn sent(connection: &Backlogs, budget: &Budget, body: Body) -> CountedBody {
        let mut response = Response::new(body);
        charge(&mut response, budget, false).await.unwrap();
        connection
            .send(
                response,
                RequestGuard::new(super::super::timeouts::Activity::new(None)),
            )
            .into_body()
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_reader_is_served_and_one_that_stops_is_found() {
        let connection = Backlogs::default();
        let start = Instant::now();
        let mut body = sent(&connection, &Budget::default(), Body::full(vec![0; 4 * FRAME])).await;
        let reader = async {
            for _ in 0..3 {
                sleep(MINUTE / 2).await;
                body.frame().await.unwrap().unwrap();
            }
        };
        tokio::join!(reader, connection.stalled_for(MINUTE));
        assert_eq!(start.elapsed(), MINUTE * 5 / 2);
    }

    #[tokio::test(start_paused = true)]
    async fn a_stream_may_pause_until_its_tenants_pool_is_full() {
        let tenant = budget(&Budgets::new(1), "tenant");
        let connection = Backlogs::default();
        let frames = |size| Body::stream(stream::repeat(Bytes::from(vec![0; size])));
        let mut paused = sent(&connection, &tenant, frames(POOL_BYTES / 2)).await;
        let first = paused.frame().await;
        assert!(
            timeout(MINUTE * 10, connection.stalled_for(MINUTE))
                .await
                .is_err()
        );

        let second = paused.frame().await;
        assert!(matches!(paused.frame().await, Some(Err(BodyError::OverBudget))));
        let mut healthy = sent(&Backlogs::default(), &tenant, frames(STREAM_ALLOWANCE)).await;
        for _ in 0..3 {
            healthy.frame().await.unwrap().unwrap();
        }
        assert!(timeout(MINUTE * 2, connection.stalled_for(MINUTE)).await.is_ok());
        drop((first, second));
        assert!(tenant.room(Pool::Streams).await.is_ok());
    }
}
