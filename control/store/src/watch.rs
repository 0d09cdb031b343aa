//! Watches: positions in the shared history, woken by topic.
//!
//! A watcher owns no queue. It keeps the revision up to which it has seen everything, and continues from
//! there in the shared history. So a slow watcher costs nothing, and one that falls off the history gets
//! `Compacted`.
//!
//! Watchers are woken by **topic** (`topic.rs`): their index term, key or filter, or else their prefix up to
//! its last `/`.
//!
//! A quiet watcher is not woken by other topics, so its position stays where it was while the history moves
//! on. The watcher is left behind only if a change *of its topic* was forgotten:
//! `Topic::forgotten > position`. By the same rule a watch may start before the history, if other watchers
//! have kept its topic.
//!
//! A watcher **in rounds** is woken together with the others of its topic, and reads up to the same revision
//! as they do, so that they can share the work on those events. The pause between rounds grows with their
//! number (see `rounds.rs`).
//!
//! Why no change is missed:
//! 1. A topic is registered under the state's read lock, changes are made and noted in `Topic::last` under
//!    its write lock: a change is either in the history when the watcher first reads, or it finds the topic.
//! 2. A watcher marks the topic's signal as seen *before* it reads the history, and the signal is sent after
//!    the change is in the history: a change that its reading missed wakes it again.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::RwLock;
use tokio::sync::watch;

use crate::{
    Error, Event, Revision,
    state::State,
    topic::{Name, Topic, Topics},
};

/// The most events in a batch, except to complete a transaction. A watcher with a slow client holds one batch
/// in memory.
const BATCH_EVENTS: usize = 128;
/// The most bytes of values in a batch, except to complete a transaction.
const BATCH_BYTES: usize = 1 << 20;

/// The state and its watchers.
#[derive(Default)]
pub(crate) struct WatchedState {
    pub state: RwLock<State>,
    pub topics: Topics,
}

impl WatchedState {
    /// Unpacks the changes after `revision` under `prefix` ahead of reading them, and lets writes in between
    /// the blocks.
    pub fn unpack(&self, mut revision: Revision, prefix: &[u8]) {
        loop {
            let history = &self.state.read().history;
            if revision < history.floor {
                return;
            }
            match history.unpack_next(revision, prefix) {
                Some(next) => revision = next,
                None => return,
            }
        }
    }
}

/// The time at which a watcher learns of a change.
pub(crate) enum Delivery {
    AtOnce,
    /// In the next round of the watcher's topic.
    InRounds,
}

/// The channel by which a watcher is woken.
enum Wake {
    /// The watcher is woken at once, on each change.
    AtOnce(watch::Receiver<()>),
    /// With the others of its topic. Changes up to `bound` may be read.
    InRounds {
        announced: watch::Receiver<Revision>,
        bound: Revision,
    },
}

impl Wake {
    fn mark_seen(&mut self) {
        match self {
            Self::AtOnce(signal) => signal.mark_unchanged(),
            Self::InRounds { announced, bound } => *bound = (*bound).max(*announced.borrow_and_update()),
        }
    }

    async fn changed(&mut self) {
        // The topic, which holds the sender, lives as long as its watches.
        match self {
            Self::AtOnce(signal) => signal.changed().await.ok(),
            Self::InRounds { announced, .. } => announced.changed().await.ok(),
        };
    }

    fn bound(&self) -> Revision {
        match self {
            Self::AtOnce(_) => Revision::MAX,
            Self::InRounds { bound, .. } => *bound,
        }
    }
}

/// A running watch. Dropping it ends it.
pub struct Watch {
    watched: Arc<WatchedState>,
    topic: Arc<Topic>,
    topic_name: Name,
    wake: Wake,
    prefix: Bytes,
    /// Every change up to here has been returned.
    position: Revision,
}

impl std::fmt::Debug for Watch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Watch")
            .field("prefix", &self.prefix)
            .field("position", &self.position)
            .finish()
    }
}

impl Watch {
    pub(crate) fn begin(
        watched: &Arc<WatchedState>,
        prefix: &[u8],
        after: Revision,
        delivery: Delivery,
    ) -> Result<Self, Error> {
        let topic_name = Name::Prefix(Bytes::copy_from_slice(crate::key::folder(prefix)));
        Self::on_topic(watched, topic_name, prefix, after, delivery)
    }

    /// Starts watching the keys of a topic that have `prefix`.
    pub(crate) fn on_topic(
        watched: &Arc<WatchedState>,
        topic_name: Name,
        prefix: &[u8],
        after: Revision,
        delivery: Delivery,
    ) -> Result<Self, Error> {
        watched.unpack(after, prefix);
        let prefix = Bytes::copy_from_slice(prefix);
        let state = watched.state.read();
        if let Some(reason) = &state.closed {
            return Err(Error::Closed(reason.clone()));
        }
        let topic = watched
            .topics
            .join(&topic_name, state.history.floor, state.revision);
        if !(topic.forgotten()..=state.revision).contains(&after)
            && let Err(error) = state.check(after)
        {
            watched.topics.leave(&topic_name);
            return Err(error);
        }
        let wake = match delivery {
            Delivery::AtOnce => Wake::AtOnce(topic.signal.subscribe()),
            Delivery::InRounds => Wake::InRounds {
                announced: topic.rounds.join(),
                bound: state.revision,
            },
        };
        drop(state);
        Ok(Self {
            watched: watched.clone(),
            topic,
            topic_name,
            wake,
            prefix,
            position: after,
        })
    }

    /// The next batch of changes (never empty), in order. Cancel safe. The changes of one transaction are
    /// never split over two batches.
    ///
    /// # Errors
    /// `Compacted` when this watcher is so slow that the history left it behind; `Closed` at shutdown.
    pub async fn next(&mut self) -> Result<Vec<Event>, Error> {
        loop {
            self.changed().await?;
            let events = self.read(BATCH_BYTES)?;
            if !events.is_empty() {
                return Ok(events);
            }
        }
    }

    /// Waits until there may be something to [`read`](Self::read). Cancel safe.
    ///
    /// # Errors
    /// As [`next`](Self::next).
    pub async fn changed(&mut self) -> Result<(), Error> {
        loop {
            self.wake.mark_seen();
            {
                let state = self.watched.state.read();
                if self.may_read(&state)? {
                    return Ok(());
                }
                if self.is_caught_up() {
                    self.position = self.position.max(state.revision);
                }
            }
            self.wake.changed().await;
        }
    }

    /// Every change up to this revision has been returned.
    pub fn position(&self) -> Revision {
        self.position
    }

    /// Continues after `position`, when the caller has received the changes up to there by other means.
    pub fn skip_to(&mut self, position: Revision) {
        self.position = self.position.max(position);
    }

    /// Every change up to this revision has been returned by `next` (for bookmarks).
    pub fn progress(&self) -> Revision {
        let state = self.watched.state.read();
        if self.is_caught_up() {
            state.revision.max(self.position)
        } else {
            self.position
        }
    }

    /// Whether nothing changed since `position`; only meaningful under the lock on the state.
    fn is_caught_up(&self) -> bool {
        self.topic.last() <= self.position
    }

    /// Whether there may be something to read in this state.
    fn may_read(&self, state: &State) -> Result<bool, Error> {
        if !self.is_caught_up() {
            if self.position < self.topic.forgotten() {
                return Err(Error::Compacted {
                    requested: self.position,
                    oldest: state.history.floor,
                });
            }
            if self.position < self.wake.bound() {
                return Ok(true);
            }
        }
        match &state.closed {
            Some(reason) => Err(Error::Closed(reason.clone())),
            None => Ok(false),
        }
    }

    /// Returns the next changes like [`next`](Self::next), without waiting; empty when there are none. Stops
    /// after the change that exceeds `bytes` of values.
    ///
    /// # Errors
    /// As [`next`](Self::next).
    pub fn read(&mut self, bytes: usize) -> Result<Vec<Event>, Error> {
        self.read_until(Revision::MAX, bytes)
    }

    /// As [`read`](Self::read), and no further than revision `last`, which is not before the position.
    ///
    /// # Errors
    /// As [`next`](Self::next).
    pub fn read_until(&mut self, last: Revision, bytes: usize) -> Result<Vec<Event>, Error> {
        let mut events: Vec<Event> = Vec::new();
        let state = self.watched.state.read();
        if !self.may_read(&state)? {
            return Ok(events);
        }
        let mut size = 0;
        let mut seen = state.revision.min(self.wake.bound()).min(last);
        let changes = self.topic.changes.read();
        let listed = changes.after(self.position);
        // The history before the topic existed has to be searched.
        let searched = listed
            .is_none()
            .then(|| state.history.under(self.position, &self.prefix));
        let searched = searched
            .into_iter()
            .flatten()
            .filter(|event| self.is_in_topic(&state, event));
        let listed = listed
            .into_iter()
            .flatten()
            .filter_map(|number| state.history.get(number));
        for event in changes.kept_after(self.position).chain(listed).chain(searched) {
            if event.revision > seen {
                break;
            }
            if let Some(last) = events.last()
                && (events.len() >= BATCH_EVENTS || size >= bytes)
                && last.revision != event.revision
            {
                seen = last.revision;
                break;
            }
            if event.entry.key.starts_with(&self.prefix) {
                size += event.entry.value.len();
                events.push(event.clone());
            }
        }
        self.position = seen;
        Ok(events)
    }

    fn is_in_topic(&self, state: &State, event: &Event) -> bool {
        match &self.topic_name {
            Name::Prefix(prefix) => event.entry.key.starts_with(prefix),
            Name::Key(key) => event.entry.key == key,
            Name::Filter(filter) => filter.selects(event),
            Name::Term(term) => {
                let index = state.index.as_ref();
                index.is_some_and(|index| index.definition.touched(event).contains(&term.as_ref()))
            }
        }
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.watched.topics.leave(&self.topic_name);
    }
}
