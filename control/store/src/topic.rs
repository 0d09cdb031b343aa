//! Topics: the sets of keys by which watchers are woken.
//!
//! A topic is a prefix that ends in `/`, or a term of the secondary index. A change to
//! `/registry/core/pods/ns/a` wakes the topics that are such a prefix of it, at most six look-ups, and those
//! of its terms before and after. A single key and a [`Filter`] are topics too, because each node watches its
//! own Node and a few fields of all others.
//!
//! A topic lists where its changes are in the history, so that its watchers do not read through the changes
//! of other topics.

use std::{
    collections::{HashMap, VecDeque},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;

use crate::{Event, Revision, history::weight, rounds::Rounds, state::Note};

/// The weight of changes that a filter's topic keeps for each watcher after they have left the history, which
/// a busy server turns over in seconds. The more watchers there are, the further they lag, and the more it
/// would cost if all of them listed again.
const KEPT_BYTES_PER_WATCHER: usize = 4 << 10;

/// Selects the changes that matter to many watchers, so that other changes wake none of them.
#[derive(Clone, Debug)]
pub struct Filter {
    /// The name of the filter's topic. Filters with the same name must be identical.
    pub name: Bytes,
    /// The prefix of the keys that the filter looks at.
    pub prefix: Bytes,
    /// Selects an event. The function runs under the store's write lock, so it must be quick, and it must
    /// depend only on the event.
    pub passes: fn(&Event) -> bool,
}

impl Filter {
    pub(crate) fn selects(&self, event: &Event) -> bool {
        event.entry.key.starts_with(&self.prefix) && (self.passes)(event)
    }
}

/// The name of a topic.
#[derive(Clone, Debug)]
pub(crate) enum Name {
    Prefix(Bytes),
    Term(Bytes),
    Key(Bytes),
    Filter(Arc<Filter>),
}

/// The watchers of one [`Name`].
pub(crate) struct Topic {
    filter: Option<Arc<Filter>>,
    /// The newest revision that changed a key of the topic.
    last: AtomicU64,
    /// The newest revision that changed a key of the topic and can no longer be read: a watcher that has not
    /// seen it never will.
    forgotten: AtomicU64,
    /// Whether it is in the list of topics to wake.
    is_due: AtomicBool,
    /// Written only under the state's write lock, so that it agrees with the history.
    pub changes: RwLock<Changes>,
    pub signal: watch::Sender<()>,
    pub rounds: Arc<Rounds>,
}

/// Every change of a topic that is later than `since` and still in the history.
pub(crate) struct Changes {
    since: Revision,
    /// The revision of each, and its number in the history.
    numbers: VecDeque<(Revision, u64)>,
    /// The changes between `Topic::forgotten` and the history.
    kept: VecDeque<Event>,
    kept_bytes: usize,
}

impl Changes {
    fn since(since: Revision) -> Self {
        Self {
            since,
            numbers: VecDeque::new(),
            kept: VecDeque::new(),
            kept_bytes: 0,
        }
    }

    /// Keeps a change that leaves the history, within `limit` bytes. Returns the newest revision that is
    /// dropped to make room.
    fn keep(&mut self, event: &Event, limit: usize) -> Option<Revision> {
        self.kept_bytes += weight(event);
        self.kept.push_back(event.clone());
        let mut dropped = None;
        while self.kept_bytes > limit
            && let Some(oldest) = self.kept.pop_front()
        {
            self.kept_bytes -= weight(&oldest);
            dropped = Some(oldest.revision);
        }
        dropped
    }

    /// Returns the changes after `revision` that precede the history.
    pub fn kept_after(&self, revision: Revision) -> impl Iterator<Item = &Event> {
        self.kept
            .range(self.kept.partition_point(|event| event.revision <= revision)..)
    }

    /// Returns the numbers of the changes after `revision`; `None` if the topic did not exist then.
    pub fn after(&self, revision: Revision) -> Option<impl Iterator<Item = u64>> {
        let from = self.numbers.partition_point(|(at, _)| *at <= revision);
        (revision >= self.since).then(|| self.numbers.range(from..).map(|(_, number)| *number))
    }
}

impl Topic {
    pub fn last(&self) -> Revision {
        self.last.load(Ordering::Relaxed)
    }

    pub fn forgotten(&self) -> Revision {
        self.forgotten.load(Ordering::Relaxed)
    }

    fn note(self: &Arc<Self>, note: &Note<'_>, watchers: usize, wake: &mut Vec<Arc<Self>>) {
        let revision = note.event.revision;
        let mut changes = self.changes.write();
        if note.is_forgotten {
            let dropped = match self.filter {
                Some(_) => changes.keep(note.event, watchers * KEPT_BYTES_PER_WATCHER),
                None => Some(revision),
            };
            if let Some(revision) = dropped {
                self.forgotten.store(revision, Ordering::Relaxed);
            }
            changes.numbers.pop_front_if(|(_, number)| *number == note.number);
            return;
        }
        self.last.store(revision, Ordering::Relaxed);
        changes.numbers.push_back((revision, note.number));
        self.rounds.note();
        if !self.is_due.swap(true, Ordering::Relaxed) {
            wake.push(self.clone());
        }
    }
}

/// Topics with their number of watchers.
type Table = HashMap<Bytes, (Arc<Topic>, usize)>;

#[derive(Default)]
struct Tables {
    prefixes: Table,
    terms: Table,
    keys: Table,
    filters: Table,
}

impl Tables {
    fn table_for<'a>(&mut self, name: &'a Name) -> (&mut Table, &'a Bytes) {
        match name {
            Name::Prefix(prefix) => (&mut self.prefixes, prefix),
            Name::Term(term) => (&mut self.terms, term),
            Name::Key(key) => (&mut self.keys, key),
            Name::Filter(filter) => (&mut self.filters, &filter.name),
        }
    }

    fn all(&self) -> impl Iterator<Item = &(Arc<Topic>, usize)> {
        [&self.prefixes, &self.terms, &self.keys, &self.filters]
            .into_iter()
            .flat_map(Table::values)
    }
}

/// The topics that have watchers.
#[derive(Default)]
pub(crate) struct Topics(Mutex<Tables>);

impl Topics {
    /// Adds a watcher. `last` and `forgotten` of a new topic begin at the ends of the history, which is right
    /// for every start within it.
    pub fn join(&self, name: &Name, floor: Revision, now: Revision) -> Arc<Topic> {
        let mut tables = self.0.lock();
        let (table, key) = tables.table_for(name);
        let (topic, watchers) = table.entry(key.clone()).or_insert_with(|| {
            let topic = Topic {
                filter: match name {
                    Name::Filter(filter) => Some(filter.clone()),
                    _ => None,
                },
                last: AtomicU64::new(now),
                forgotten: AtomicU64::new(floor),
                is_due: AtomicBool::new(false),
                changes: RwLock::new(Changes::since(now)),
                signal: watch::Sender::new(()),
                rounds: Arc::new(match name {
                    Name::Filter(_) => Rounds::throttled(),
                    _ => Rounds::default(),
                }),
            };
            (Arc::new(topic), 0)
        });
        *watchers += 1;
        topic.clone()
    }

    pub fn leave(&self, name: &Name) {
        let mut tables = self.0.lock();
        let (table, name) = tables.table_for(name);
        if let Some((_, watchers)) = table.get_mut(name) {
            *watchers -= 1;
            if *watchers == 0 {
                table.remove(name);
            }
        }
    }

    /// Records a change in its topics, and adds those to be woken once the lock on the state is released.
    pub fn note(&self, note: &Note<'_>, wake: &mut Vec<Arc<Topic>>) {
        let tables = self.0.lock();
        let key = &note.event.entry.key;
        let ends = (1..=key.len()).filter(|end| key[end - 1] == b'/');
        let by_prefix = std::iter::once(0).chain(ends);
        let by_prefix = by_prefix.filter_map(|end| tables.prefixes.get(&key[..end]));
        let index = if tables.terms.is_empty() { None } else { note.index };
        let terms = index.into_iter().flat_map(|index| index.touched(note.event));
        let by_term = terms.filter_map(|term| tables.terms.get(term));
        let selects = |filter: &Arc<Filter>| filter.selects(note.event);
        let by_filter = tables
            .filters
            .values()
            .filter(|(topic, _)| topic.filter.as_ref().is_some_and(selects));
        for (topic, watchers) in by_prefix
            .chain(by_term)
            .chain(tables.keys.get(key))
            .chain(by_filter)
        {
            topic.note(note, *watchers, wake);
        }
    }

    /// Number of watchers.
    pub fn watches(&self) -> usize {
        self.0.lock().all().map(|(_, watchers)| watchers).sum()
    }

    /// Every topic.
    pub fn all(&self) -> Vec<Arc<Topic>> {
        self.0.lock().all().map(|(topic, _)| topic.clone()).collect()
    }

    /// Records that the whole state was replaced by one whose history spans `floor` to `revision`. Returns
    /// the topics to wake.
    pub fn replaced(&self, floor: Revision, revision: Revision) -> Vec<Arc<Topic>> {
        let topics = self.all();
        for topic in &topics {
            topic.last.store(revision, Ordering::Relaxed);
            topic.forgotten.store(floor, Ordering::Relaxed);
            *topic.changes.write() = Changes::since(revision);
        }
        topics
    }
}

/// Wakes the watchers of topics. Call without the lock on the state.
pub(crate) fn wake(topics: &mut Vec<Arc<Topic>>) {
    for topic in topics.drain(..) {
        topic.is_due.store(false, Ordering::Relaxed);
        topic.signal.send_replace(());
        topic.rounds.changed(topic.last());
    }
}

/// Wakes the watchers of topics at once, including those in rounds, for the final notification when the store
/// closes.
pub(crate) fn wake_all(topics: &[Arc<Topic>]) {
    for topic in topics {
        topic.signal.send_replace(());
        topic.rounds.announce(topic.last());
    }
}
