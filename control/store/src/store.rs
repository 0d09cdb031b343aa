//! The store's handle: commits, reads and watches.

use std::{ops::Bound, sync::Arc, time::Duration};

use bytes::Bytes;
use parking_lot::RwLockWriteGuard;
use skiff_raft::{
    Alone, FinalCheckpoint, FirstStart, Group, Leadership, NO_SPACE, ReserveConfig, Stats, Transport,
    core::{Log, LogDisk},
};
use tokio::sync::watch;

use crate::{
    Committed, Config, Entry, Error, Op, OpenError, Page, Range, Revision, StoredEntry, Txn,
    codec::encode_txn,
    directory::{Directory, check_not_gone, log_failed},
    index::{Index, IndexDefinition},
    machine::{Machine, NoCheckpoints},
    map::prefix_end,
    reserve,
    snapshot::Snapshot,
    topic::Name,
    watch::{Delivery, Watch, WatchedState},
};

/// The number of keys below which a range is read under the lock.
const SHORT_RANGE: usize = 64;

/// The store of one member. Cheap to clone; all clones are one store, which ends with the last of them.
#[derive(Clone)]
pub struct Store {
    inner: Arc<Inner>,
}

struct Inner {
    watched: Arc<WatchedState>,
    group: Group<Result<Committed, Error>>,
    max_txn_bytes: usize,
    max_objects: usize,
    max_bytes: usize,
}

impl std::fmt::Debug for Store {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Store")
            .field("revision", &self.revision())
            .finish_non_exhaustive()
    }
}

impl Store {
    /// Opens the store, replays what is on disk and joins its Raft group. Needs a running tokio runtime.
    ///
    /// When it returns, everything that was ever acknowledged is applied: a read sees it without a barrier.
    ///
    /// # Errors
    /// See [`OpenError`]; none of them alters what is on disk.
    pub async fn open(config: Config) -> Result<Self, OpenError> {
        Self::open_with(config, Alone).await
    }

    /// Opens the store like [`Store::open`], with a transport to the other members. In a larger group a
    /// member shows the state of its last checkpoint until it has heard from the leader, so reads need a
    /// barrier.
    ///
    /// # Errors
    /// As [`Store::open`].
    pub async fn open_with<T: Transport>(config: Config, transport: T) -> Result<Self, OpenError> {
        Self::open_layered(config, transport, |log| log).await
    }

    /// Opens the store like [`Store::open_with`], and uses its log through the [`LogDisk`] that `layer`
    /// builds around it.
    ///
    /// # Errors
    /// As [`Store::open`].
    pub async fn open_layered<D: LogDisk>(
        config: Config,
        transport: impl Transport,
        layer: impl FnOnce(Log) -> D + Send + 'static,
    ) -> Result<Self, OpenError> {
        let member = config.member;
        let span = tracing::info_span!("open_store", dir = ?config.dir);
        let opened = tokio::task::spawn_blocking(move || {
            let _span = span.entered();
            if config.first_start == FirstStart::Past {
                check_not_gone(&config.dir)?;
            }
            let directory = Directory::open(&config.dir)?;
            let log = directory.log();
            let watched = Arc::new(WatchedState::default());
            let checkpoint = directory.read_checkpoint()?;
            let machine = Machine::new(config.clone(), watched.clone(), Arc::new(directory), checkpoint);
            let raft = skiff_raft::Config {
                first_start: config.first_start,
                reserve: config.reserve.then(|| ReserveConfig {
                    path: config.dir.join("reserve"),
                    bytes: reserve::BYTES,
                }),
                ..skiff_raft::Config::new(log, config.member)
            };
            let dir = raft.dir.clone();
            let group = Group::open_layered(raft, machine, transport, layer).map_err(log_failed(&dir))?;
            Ok::<_, OpenError>(Self::new(&config, watched, group))
        });
        let store = opened.await.map_err(|_| OpenError::Failed)??;
        // The log's tail is applied once this member leads, which a sole member does at once. Wait for that:
        // an open store must not show less than was acknowledged. But the tail may add other members; then
        // reads go through them, and there is nothing to wait for here.
        let mut members = store.members();
        let replayed = tokio::select! {
            replayed = store.inner.group.read_index() => replayed,
            among_others = members.wait_for(|members| !members.is_only(member)) => {
                drop(among_others);
                Ok(())
            }
        };
        match replayed {
            Err(error) if members.borrow().is_only(member) => Err(OpenError::Start(error.into())),
            _ => Ok(store),
        }
    }

    /// Starts an empty store of one member that touches no file, and ends with the process.
    ///
    /// # Errors
    /// A thread cannot be created.
    pub async fn in_memory() -> Result<Self, OpenError> {
        // A checkpoint costs nothing here, and frees the log.
        let config = Config {
            checkpoint_log_bytes: 1 << 20,
            ..Config::new("")
        };
        let watched = Arc::new(WatchedState::default());
        let machine = Machine::new(config.clone(), watched.clone(), Arc::new(NoCheckpoints), None);
        let group = Group::in_memory(machine).map_err(OpenError::Log)?;
        let store = Self::new(&config, watched, group);
        store.read_barrier().await.map_err(OpenError::Start)?;
        Ok(store)
    }

    fn new(config: &Config, watched: Arc<WatchedState>, group: Group<Result<Committed, Error>>) -> Self {
        let inner = Inner {
            watched,
            group,
            max_txn_bytes: config.max_txn_bytes,
            max_objects: config.max_objects,
            max_bytes: config.max_bytes,
        };
        Self {
            inner: Arc::new(inner),
        }
    }

    pub(crate) fn group(&self) -> &Group<Result<Committed, Error>> {
        &self.inner.group
    }

    /// Commits a transaction: returns when a majority has it on disk and this member has applied it.
    /// Cancelling the future does not undo the write.
    ///
    /// # Errors
    /// `Conflict`: a condition did not hold, nothing was written. `TooLarge`, `Full`: the same. `Unavailable`
    /// and `Closed`: unknown, the write may or may not have happened.
    pub async fn commit(&self, txn: Txn) -> Result<Committed, Error> {
        let data = encode_txn(&txn);
        if data.len() > self.inner.max_txn_bytes {
            return Err(Error::TooLarge {
                size: data.len(),
                limit: self.inner.max_txn_bytes,
            });
        }
        self.check_room(&txn)?;
        if self.inner.group.is_on_reserve() && !reserve::frees_space(&txn, |key| self.get(key).is_some()) {
            let reason = format!("{NO_SPACE}; only deletions are accepted");
            return Err(skiff_raft::Error::Unavailable(reason).into());
        }
        self.inner.group.propose(data.into()).await?
    }

    /// Checks the size limits. The check happens before proposing, not on apply: the limits may differ
    /// between members and versions, and the applied state must not.
    fn check_room(&self, txn: &Txn) -> Result<(), Error> {
        let state = self.inner.watched.state.read();
        let Inner {
            max_objects,
            max_bytes,
            ..
        } = *self.inner;
        let objects = state.map.len();
        let bytes = state.live_bytes;
        if objects < max_objects && bytes < max_bytes {
            return Ok(());
        }
        let grows = txn.ops.iter().any(|op| match op {
            Op::Put(key, value) => match state.map.get(key) {
                None => true,
                Some(now) => bytes >= max_bytes && value.bytes.len() > now.value_len(),
            },
            Op::Delete(..) => false,
        });
        if !grows {
            return Ok(());
        }
        Err(Error::Full {
            objects,
            bytes,
            max_objects,
            max_bytes,
        })
    }

    /// Waits until everything acknowledged by the group before this call is applied here, and returns the
    /// revision (ReadIndex; on one member at once). After it, `get` and `range` are linearizable.
    ///
    /// # Errors
    /// `Unavailable` without a leader or quorum.
    pub async fn read_barrier(&self) -> Result<Revision, Error> {
        self.inner.group.read_index().await?;
        Ok(self.revision())
    }

    /// Whether this member leads a group of one, so that its state is current and a barrier returns at once.
    pub fn is_alone(&self) -> bool {
        self.inner.group.is_alone()
    }

    /// The revision last applied here.
    pub fn revision(&self) -> Revision {
        self.inner.watched.state.read().revision
    }

    /// The oldest revision that `range` and `watch` accept.
    pub fn oldest(&self) -> Revision {
        self.inner.watched.state.read().history.floor
    }

    /// The entry under `key`, as applied here.
    pub fn get(&self, key: &[u8]) -> Option<Entry> {
        self.inner
            .watched
            .state
            .read()
            .map
            .get(key)
            .map(StoredEntry::to_entry)
    }

    /// Reads a range, as applied here or as of an older retained revision.
    ///
    /// # Errors
    /// `Compacted` or `Future` for a revision that is not retained.
    pub fn range(&self, range: &Range) -> Result<Page, Error> {
        Ok(self.stored_range(range)?.map(StoredEntry::into_entry))
    }

    /// Reads a range as [`range`](Self::range) does, but leaves compressed values as they are. A reader of
    /// many Events can then expand them one at a time.
    ///
    /// # Errors
    /// As [`range`](Self::range).
    pub fn stored_range(&self, range: &Range) -> Result<Page<StoredEntry>, Error> {
        if let Some(revision) = range.revision {
            self.inner.watched.unpack(revision, &range.prefix);
        }
        let (map, revision) = {
            let state = self.inner.watched.state.read();
            if range.revision.is_some_and(|revision| revision != state.revision) {
                return state.range(range);
            }
            // A clone of the map is read without the lock, but makes a concurrent write copy the list of all
            // leaves. Every write reads several short ranges: webhooks, policies, quotas.
            let found = state.map.from(&range.prefix).take(SHORT_RANGE);
            match found
                .take_while(|entry| entry.key.starts_with(&range.prefix))
                .count()
            {
                0 => {
                    return Ok(Page {
                        revision: state.revision,
                        entries: Vec::new(),
                        remaining: 0,
                    });
                }
                1..SHORT_RANGE => return state.range(range),
                _ => {}
            }
            (state.map.clone(), state.revision)
        };
        Ok(crate::state::page(&map, range, revision))
    }

    /// Builds the secondary index and keeps it current. Call it before any indexed read or watch; a store has
    /// one index.
    pub fn set_index(&self, definition: IndexDefinition) {
        let mut state = self.inner.watched.state.write();
        state.index = Some(Index::build(definition, &state.map));
    }

    /// Reads the entries that have this prefix and this term of the index, as applied here.
    pub fn indexed(&self, prefix: &Bytes, term: &[u8]) -> Page {
        let state = self.inner.watched.state.read();
        let keys = state.index.iter().flat_map(|index| index.keys(term, prefix));
        Page {
            revision: state.revision,
            entries: keys
                .filter_map(|key| state.map.get(key).map(StoredEntry::to_entry))
                .collect(),
            remaining: 0,
        }
    }

    /// Yields the entries of [`indexed`](Self::indexed) lazily, for a search that may stop early. Each entry
    /// is read when it is asked for, so together they show no single revision.
    pub fn scan_indexed<'a>(&'a self, prefix: Bytes, term: &'a [u8]) -> impl Iterator<Item = Entry> + 'a {
        let mut start = Bound::Included(prefix.clone());
        std::iter::from_fn(move || {
            let state = self.inner.watched.state.read();
            let key = state
                .index
                .as_ref()?
                .first_key(term, start.as_ref())
                .filter(|key| key.starts_with(&prefix))?;
            start = Bound::Excluded(key.clone());
            state.map.get(key).map(StoredEntry::to_entry)
        })
    }

    /// Like [`watch_in_rounds`](Self::watch_in_rounds), for the changes before or after which a key has this
    /// term of the index.
    ///
    /// # Errors
    /// As [`watch`](Self::watch).
    pub fn watch_indexed(&self, prefix: &[u8], term: &[u8], after: Revision) -> Result<Watch, Error> {
        let topic = Name::Term(Bytes::copy_from_slice(term));
        Watch::on_topic(&self.inner.watched, topic, prefix, after, Delivery::InRounds)
    }

    /// Watches the changes of one key, like [`watch_in_rounds`](Self::watch_in_rounds).
    ///
    /// # Errors
    /// As [`watch`](Self::watch).
    pub fn watch_key(&self, key: &Bytes, after: Revision) -> Result<Watch, Error> {
        let topic = Name::Key(key.clone());
        Watch::on_topic(&self.inner.watched, topic, key, after, Delivery::InRounds)
    }

    /// Watches the changes that a filter selects, like [`watch_in_rounds`](Self::watch_in_rounds). The rounds
    /// are throttled: with thousands of watchers, a lasting flow of changes is delayed by up to two seconds.
    ///
    /// # Errors
    /// As [`watch`](Self::watch).
    pub fn watch_filtered(&self, filter: crate::Filter, after: Revision) -> Result<Watch, Error> {
        let prefix = filter.prefix.clone();
        let topic = Name::Filter(filter.into());
        Watch::on_topic(&self.inner.watched, topic, &prefix, after, Delivery::InRounds)
    }

    /// Number of keys with this prefix now.
    pub fn count(&self, prefix: &[u8]) -> usize {
        let state = self.inner.watched.state.read();
        state.map.count(prefix, prefix_end(prefix).as_deref())
    }

    /// All changes with a revision greater than `after` to keys with `prefix`, in order, without gaps.
    ///
    /// # Errors
    /// `Compacted` when a change since `after` may have left the history, `Future` when it lies ahead,
    /// `Closed`.
    pub fn watch(&self, prefix: &[u8], after: Revision) -> Result<Watch, Error> {
        Watch::begin(&self.inner.watched, prefix, after, Delivery::AtOnce)
    }

    /// Starts a [`watch`](Self::watch) that is woken together with the other watchers of this prefix. With
    /// many watchers and frequent changes, that adds a delay of up to tens of milliseconds. Use it for
    /// watchers that write to a connection.
    ///
    /// # Errors
    /// As [`watch`](Self::watch).
    pub fn watch_in_rounds(&self, prefix: &[u8], after: Revision) -> Result<Watch, Error> {
        Watch::begin(&self.inner.watched, prefix, after, Delivery::InRounds)
    }

    /// Whether [`pack_history`](Self::pack_history) has work to do.
    pub fn can_pack_history(&self) -> bool {
        self.inner.watched.state.read().history.can_pack()
    }

    /// Compresses the history, which stays readable. Returns an upper bound on the bytes freed. The call may
    /// compute for a fraction of a second, without the lock on the state.
    pub fn pack_history(&self) -> usize {
        crate::history::pack(|| {
            RwLockWriteGuard::map(self.inner.watched.state.write(), |state| &mut state.history)
        })
    }

    /// Takes a snapshot of the state as applied here. It is cheap to take, and writing it blocks no other
    /// operation.
    pub fn snapshot(&self) -> Snapshot {
        Snapshot::from_state(&self.inner.watched.state.read())
    }

    /// Subscribes to this member's view of the leadership.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.inner.group.leadership()
    }

    /// Resolves with the reason when the store is closed, by a disk failure or on request.
    pub async fn closed(&self) -> Error {
        let group = &self.inner.group;
        // A closing group publishes its loss of leadership after it has set the reason.
        let mut leadership = group.leadership();
        loop {
            if let Some(error) = group.closed() {
                return error.into();
            }
            leadership.changed().await.ok();
        }
    }

    /// Returns why this member's disk prevents writes, if it does. Reads still work.
    pub fn write_error(&self) -> Option<String> {
        self.inner.group.write_error()
    }

    /// Returns statistics of the log since it was opened.
    pub fn log_stats(&self) -> Stats {
        self.inner.group.stats()
    }

    /// Returns statistics of the state.
    pub fn stats(&self) -> StoreStats {
        let state = self.inner.watched.state.read();
        StoreStats {
            revision: state.revision,
            oldest: state.history.floor,
            keys: state.map.len(),
            live_bytes: state.live_bytes,
            history_bytes: state.history.bytes(),
            watches: self.inner.watched.topics.watches(),
            term: self.leadership().borrow().term,
            election_timeout: self.inner.group.stats().election_timeout,
        }
    }

    /// Writes a checkpoint and stops. Later writes and watches fail with `Closed`; reads return the last
    /// state.
    ///
    /// # Errors
    /// `Closed` when it was closed already, or when the checkpoint failed (nothing is lost: the log is kept).
    pub async fn close(&self) -> Result<(), Error> {
        Ok(self.inner.group.close(FinalCheckpoint::Write).await?)
    }
}

/// Statistics of the state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreStats {
    /// The revision last applied.
    pub revision: Revision,
    /// The oldest revision that can be read or watched from.
    pub oldest: Revision,
    /// Number of keys.
    pub keys: usize,
    /// Bytes of keys and values as they are now.
    pub live_bytes: usize,
    /// An upper bound on the history's bytes; it includes values shared with the current state.
    pub history_bytes: usize,
    /// Running watches.
    pub watches: usize,
    /// This member's minimum election timeout, as adapted to measurements.
    pub election_timeout: Duration,
    /// The Raft term of this member.
    pub term: u64,
}

/// The memory that a key takes in addition to its bytes: its entry, its slot in a leaf, and allocator
/// overhead.
const OBJECT_OVERHEAD: usize = 250;

impl StoreStats {
    /// Bytes of memory that an object takes on average, without the history; 0 when there is none.
    pub fn memory_per_object(&self) -> usize {
        self.live_bytes
            .checked_div(self.keys)
            .map_or(0, |bytes| bytes + OBJECT_OVERHEAD)
    }
}

impl From<skiff_raft::Error> for Error {
    fn from(error: skiff_raft::Error) -> Self {
        match error {
            skiff_raft::Error::Unavailable(reason) => Self::Unavailable(reason),
            skiff_raft::Error::Closed(reason) => Self::Closed(reason),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Value, snapshot::Offline};

    #[tokio::test]
    async fn an_entry_of_unknown_format_closes_the_store_and_everybody_is_told_why() {
        let is_told = |error: &dyn std::error::Error| {
            let why = "entry 4 of the log can't be applied: format 9 is not supported by this version";
            let told = skiff_support::chain(error);
            assert!(told.contains(why), "{told}");
        };
        let dir = tempfile::tempdir().expect("a directory");
        let store = Store::open(Config::new(dir.path())).await.expect("opens");
        let value = Value {
            bytes: Bytes::from_static(b"v"),
            revision_at: None,
        };
        let put = Txn {
            compare: vec![],
            ops: vec![Op::Put(Bytes::from_static(b"/a"), value)],
        };
        store.commit(put.clone()).await.expect("commits");
        let mut watch = store.watch(b"/", 2).expect("watches");
        let foreign = store.inner.group.propose(Bytes::from_static(&[9, 9, 9]));
        is_told(&foreign.await.expect_err("refused"));
        is_told(&watch.next().await.expect_err("the end"));
        is_told(&store.commit(put).await.expect_err("refused"));
        is_told(&store.closed().await);
        assert!(store.get(b"/a").is_some());
        drop((store, watch));
        // The entry is not skipped at the next start either, or in an offline snapshot.
        let reopened = Store::open(Config::new(dir.path())).await;
        is_told(&reopened.expect_err("refused"));
        is_told(&Offline::open(dir.path(), 1).map(drop).expect_err("refused"));
    }
}
