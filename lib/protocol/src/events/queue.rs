//! The way from a recorded Event to the API.

use std::{
    hash::{BuildHasher as _, Hash, RandomState},
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use skiff_support::backoff;
use skiff_tasks::shares::{Losses, Outbox, Outgoing, Reservation, WriteFailure};

use super::{Correlator, Occurrence, Write};

/// The help text of the metric of dropped Events. It omits those that the [`Correlator`] holds back.
pub const DROPPED_HELP: &str = "Events that were recorded and could not be written";

const FIRST_RETRY_DELAY: Duration = Duration::from_millis(250);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(5);

/// The reason why a request has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteError {
    /// The server has answered with this HTTP status.
    Status(u16),
    /// No answer has arrived. The server may have stored the Event all the same.
    NoAnswer,
}

/// The parts of an Event that a [`Write`] lacks, and the client that sends it.
pub trait Destination: Send + Sync {
    /// Creates the Event.
    fn create(&self, write: &Write) -> impl Future<Output = Result<(), WriteError>> + Send;

    /// Sets the count, the message and the latest time of the existing Event.
    fn update(&self, write: &Write) -> impl Future<Output = Result<(), WriteError>> + Send;
}

/// Filters, queues and writes the Events of a process.
#[derive(Debug)]
pub struct EventQueue<D> {
    /// Filters Events before the outbox, so that one object's flood does not crowd out those of others.
    correlator: Mutex<Correlator>,
    hasher: RandomState,
    outbox: Outbox<Unwritten<D>>,
}

#[derive(Debug)]
struct Unwritten<D> {
    write: Write,
    destination: D,
}

impl<D: Destination> EventQueue<D> {
    /// Creates an empty queue. [`Self::reserve`] waits while a namespace has `max_lag` Events to write.
    pub fn new(max_lag: usize, losses: Arc<Losses>) -> Self {
        Self {
            correlator: Mutex::default(),
            hasher: RandomState::new(),
            outbox: Outbox::new(max_lag, losses),
        }
    }

    /// Queues an Event unless the [`Correlator`] holds it back. Never waits.
    ///
    /// The Events of one object are written in their order, so that a count never falls and a watcher sees
    /// `Created` before `Started`.
    pub fn record(&self, event: &Occurrence<'_, impl Hash>, destination: impl FnOnce() -> D) {
        // The lock is held until the Event is queued, so that its counts are queued in order.
        let mut correlator = self.correlator.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(write) = correlator.observe(event) {
            let object = self.hasher.hash_one(&event.object);
            let destination = destination();
            self.outbox
                .push(event.namespace, object, Unwritten { write, destination });
        }
    }

    /// Waits until a namespace may record more Events, and holds room for `count` of them, as
    /// [`Outbox::reserve`] does.
    pub async fn reserve(&self, namespace: &str, count: usize) -> Reservation {
        self.outbox.reserve(namespace, count).await
    }

    /// Writes Events until the future is dropped. Call it once.
    pub async fn run(&self) {
        self.outbox.run().await;
    }
}

impl<D: Destination> Unwritten<D> {
    /// Updates the Event, or creates it if it is new or has expired.
    async fn store(&self) -> Result<(), WriteError> {
        if self.write.count > 1 {
            match self.destination.update(&self.write).await {
                Err(WriteError::Status(404)) => {}
                updated => return updated,
            }
        }
        match self.destination.create(&self.write).await {
            // The name is unique, so an earlier attempt has lost only its answer.
            Err(WriteError::Status(409)) => Ok(()),
            created => created,
        }
    }
}

impl<D: Destination> Outgoing for Unwritten<D> {
    async fn write(&self) -> Result<(), WriteFailure> {
        self.store().await.map_err(|error| match error {
            WriteError::NoAnswer | WriteError::Status(429 | 503 | 504) => WriteFailure::Unavailable,
            WriteError::Status(_) => WriteFailure::Refused,
        })
    }

    fn retry_delay(retries: u32) -> Duration {
        backoff::jittered(backoff::delay(FIRST_RETRY_DELAY, MAX_RETRY_DELAY, retries))
    }
}

#[cfg(test)]
mod tests {
    use std::{
        pin::pin,
        task::{Context, Poll, Waker},
    };

    use jiff::Timestamp;

    use super::*;

    /// A server that gives these answers to an update and to a create. `None` forbids the request.
    struct Answers([Option<Result<(), WriteError>>; 2]);

    impl Destination for Answers {
        async fn update(&self, _write: &Write) -> Result<(), WriteError> {
            self.0[0].expect("no update is needed")
        }

        async fn create(&self, _write: &Write) -> Result<(), WriteError> {
            self.0[1].expect("no create is needed")
        }
    }

    #[test]
    fn the_answers_of_the_server_decide_the_outcome_of_a_write() {
        let ok = Some(Ok(()));
        let status = |code| Some(Err(WriteError::Status(code)));
        let silence = Some(Err(WriteError::NoAnswer));
        for (count, answers, outcome) in [
            (1, [None, ok], Ok(())),
            (1, [None, status(409)], Ok(())),
            (1, [None, status(403)], Err(WriteFailure::Refused)),
            (1, [None, status(429)], Err(WriteFailure::Unavailable)),
            (1, [None, silence], Err(WriteFailure::Unavailable)),
            (2, [ok, None], Ok(())),
            (2, [status(404), ok], Ok(())),
            (2, [status(503), None], Err(WriteFailure::Unavailable)),
        ] {
            let write = Write {
                name: "event".into(),
                message: String::new(),
                count,
                first: Timestamp::UNIX_EPOCH,
                last: Timestamp::UNIX_EPOCH,
            };
            let destination = Answers(answers);
            let event = Unwritten { write, destination };
            let written = pin!(event.write()).poll(&mut Context::from_waker(Waker::noop()));
            assert_eq!(written, Poll::Ready(outcome), "{count} {answers:?}");
        }
    }
}
