//! A queue of keys: each at most once, never while it is being worked on, again later after a failure.
//!
//! Namespaces are served round robin, and one whose reconciles hang leaves workers for the others.
//! [`skiff_tasks::shares`] has the rule.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    hash::Hash,
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use rand::RngExt;
use skiff_tasks::shares::{FairQueue, Limits};
use tokio::{sync::Notify, time::Instant};

use super::{Key, metrics::QueueMetrics, runner::RESYNC};

const BACKOFF_START: Duration = Duration::from_millis(10);
const BACKOFF_CAP: Duration = Duration::from_secs(60);
/// The pause after a run, per object that the run had to read.
const PAUSE_PER_OBJECT: Duration = Duration::from_micros(100);
/// Runs that read fewer objects have no pause.
const PACED_FROM: u32 = 200;
const MAX_PAUSE: Duration = Duration::from_secs(5);

/// Returns the time of a delayed run. A delay above [`RESYNC`] is shortened, and the run must ask for the
/// rest. Otherwise the key of a deleted object would stay until its time, which may be years away.
fn due_after(delay: Duration) -> Instant {
    Instant::now() + delay.min(RESYNC)
}

pub trait QueueKey: Clone + Eq + Hash {
    /// Returns the namespace whose share of the workers the key uses. All keys without one have a single
    /// share.
    fn tenant(&self) -> &str;
}

impl QueueKey for Key {
    fn tenant(&self) -> &str {
        &self.namespace
    }
}

impl QueueKey for Arc<Key> {
    fn tenant(&self) -> &str {
        &self.namespace
    }
}

/// A `String` key is the name of a namespace or of an API group.
impl QueueKey for String {
    fn tenant(&self) -> &str {
        self
    }
}

/// A `&str` key is the only key of its controller.
impl QueueKey for &str {
    fn tenant(&self) -> &str {
        ""
    }
}

/// The queue of one controller; one consumer.
pub struct Queue<K> {
    state: Mutex<State<K>>,
    changed: Notify,
}

struct State<K> {
    /// With the time at which each was queued.
    ready: FairQueue<(K, Instant)>,
    queued: HashSet<K>,
    /// The running keys, each with the tenant whose worker it holds.
    active: HashMap<K, Arc<str>>,
    /// Added while active: to run once more afterwards.
    dirty: HashSet<K>,
    later: BTreeMap<(Instant, u64), K>,
    due: HashMap<K, (Instant, u64)>,
    ticket: u64,
    failures: HashMap<K, u32>,
    /// Keys that do not run before a time.
    paused: HashMap<K, Instant>,
    /// Overrides [`QueueKey::tenant`] for the keys for which it returns a namespace.
    owner: Box<OwnerLookup<K>>,
    metrics: Option<QueueMetrics>,
}

type OwnerLookup<K> = dyn Fn(&K) -> Option<String> + Send;

impl<K: QueueKey> Default for Queue<K> {
    fn default() -> Self {
        Self {
            state: Mutex::new(State {
                ready: FairQueue::new(Limits::new(usize::MAX)),
                queued: HashSet::new(),
                active: HashMap::new(),
                dirty: HashSet::new(),
                later: BTreeMap::new(),
                due: HashMap::new(),
                ticket: 0,
                failures: HashMap::new(),
                paused: HashMap::new(),
                owner: Box::new(|_| None),
                metrics: None,
            }),
            changed: Notify::new(),
        }
    }
}

impl<K: QueueKey> Queue<K> {
    /// Creates a queue that runs at most `limit` keys of one namespace at a time.
    pub fn with_namespace_limit(limit: usize) -> Self {
        let queue = Self::default();
        queue.state.lock().ready.limits.per_tenant = limit;
        queue
    }

    /// Creates a queue for objects that have no namespace but belong to one. `owner` is called each time that
    /// a key is queued.
    pub fn with_owners(owner: impl Fn(&K) -> Option<String> + Send + 'static) -> Self {
        let queue = Self::default();
        queue.state.lock().owner = Box::new(owner);
        queue
    }

    /// Asks for a run of `key`.
    pub fn add(&self, key: K) {
        if self.state.lock().add(key) {
            self.changed.notify_one();
        }
    }

    /// Delays the next run of a key whose current run reads many objects. Otherwise each change of one of its
    /// n pods would cost a run over all n.
    pub fn pace(&self, key: &K, objects: usize) {
        let objects = u32::try_from(objects).unwrap_or(u32::MAX);
        if objects >= PACED_FROM {
            self.pause(key, (PAUSE_PER_OBJECT * objects).min(MAX_PAUSE));
        }
    }

    /// Keeps a key from running again within `pause` from now.
    pub fn pause(&self, key: &K, pause: Duration) {
        let now = Instant::now();
        let paused = &mut self.state.lock().paused;
        paused.retain(|_, until| *until > now);
        paused.insert(key.clone(), now + pause);
    }

    /// Asks for a run of `key` after `delay`, or earlier if that was asked for already.
    pub fn add_after(&self, key: K, delay: Duration) {
        self.state.lock().add_at(key, due_after(delay));
        self.changed.notify_one();
    }

    /// Sets the number of workers, starts to count into `metrics`, and queues again the keys that a previous
    /// consumer left unfinished.
    pub(super) fn attach(&self, workers: usize, metrics: &QueueMetrics) {
        let mut state = self.state.lock();
        state.ready.limits.total = workers;
        // The queues of one controller share a gauge, so the depth is added and not set.
        if state.metrics.replace(metrics.clone()).is_none() {
            metrics.depth.inc_by(state.depth());
        }
        for (key, tenant) in std::mem::take(&mut state.active) {
            state.ready.finish(&tenant);
            state.add(key);
        }
    }

    /// The next key; [`Queue::done`] must follow. Nothing is lost when the future is dropped.
    pub async fn next(&self) -> K {
        loop {
            let wake = {
                let mut state = self.state.lock();
                let now = Instant::now();
                while let Some(entry) = state.later.first_entry() {
                    if entry.key().0 > now {
                        break;
                    }
                    let key = entry.remove();
                    state.due.remove(&key);
                    state.add(key);
                }
                if let Some((tenant, (key, queued))) = state.ready.start() {
                    if let Some(metrics) = &state.metrics {
                        metrics.depth.dec();
                        metrics.waited.observe((now - queued).as_secs_f64());
                    }
                    state.queued.remove(&key);
                    state.active.insert(key.clone(), tenant);
                    return key;
                }
                state.later.keys().next().map(|(at, _)| *at)
            };
            match wake {
                Some(at) => tokio::select! {
                    () = self.changed.notified() => {}
                    () = tokio::time::sleep_until(at) => {}
                },
                None => self.changed.notified().await,
            }
        }
    }

    /// Ends a run that succeeded, to run again after `again`.
    pub fn done(&self, key: K, again: Option<Duration>) {
        let mut state = self.state.lock();
        state.failures.remove(&key);
        if let Some(delay) = again {
            state.add_at(key.clone(), due_after(delay));
        }
        state.finish(key);
        drop(state);
        self.changed.notify_one();
    }

    /// Ends a run that failed: it will run again after a delay that doubles with each failure in a row.
    /// Returns how many there were.
    pub fn failed(&self, key: K) -> u32 {
        let mut state = self.state.lock();
        let count = {
            let count = state.failures.entry(key.clone()).or_default();
            *count += 1;
            *count
        };
        state.add_at(key.clone(), Instant::now() + backoff(count));
        // A change that arrived meanwhile must not bypass the backoff.
        state.dirty.remove(&key);
        state.finish(key);
        drop(state);
        self.changed.notify_one();
        count
    }

    /// How many keys wait to run now.
    pub fn depth(&self) -> usize {
        self.state.lock().ready.waiting()
    }
}

impl<K> State<K> {
    fn depth(&self) -> i64 {
        i64::try_from(self.ready.waiting()).unwrap_or(i64::MAX)
    }
}

impl<K> Drop for State<K> {
    /// A server that no longer leads has nothing queued.
    fn drop(&mut self) {
        if let Some(metrics) = &self.metrics {
            metrics.depth.dec_by(self.depth());
        }
    }
}

impl<K: QueueKey> State<K> {
    /// Queues a key. Returns whether the consumer must be woken.
    fn add(&mut self, key: K) -> bool {
        if self.active.contains_key(&key) {
            self.dirty.insert(key);
            return false;
        }
        if let Some(&until) = self.paused.get(&key).filter(|until| **until > Instant::now()) {
            let is_earlier = self.due.get(&key).is_none_or(|(at, _)| *at > until);
            self.add_at(key, until);
            return is_earlier;
        }
        let new = self.queued.insert(key.clone());
        if new {
            let owner = (self.owner)(&key);
            let tenant = owner.as_deref().unwrap_or(key.tenant());
            self.ready.push(tenant, (key.clone(), Instant::now()));
            if let Some(metrics) = &self.metrics {
                metrics.depth.inc();
                metrics.adds.inc();
            }
        }
        new
    }

    fn add_at(&mut self, key: K, at: Instant) {
        if let Some(due) = self.due.get(&key).copied() {
            if due.0 <= at {
                return;
            }
            self.later.remove(&due);
        }
        self.ticket += 1;
        self.later.insert((at, self.ticket), key.clone());
        self.due.insert(key, (at, self.ticket));
    }

    fn finish(&mut self, key: K) {
        if let Some(tenant) = self.active.remove(&key) {
            self.ready.finish(&tenant);
        }
        if self.dirty.remove(&key) {
            self.add(key);
        }
    }
}

/// The delay after `failures` in a row: doubling from 10 ms to a minute, spread by a fifth to either side.
pub fn backoff(failures: u32) -> Duration {
    let delay = skiff_support::backoff::delay(BACKOFF_START, BACKOFF_CAP, failures.saturating_sub(1));
    delay.mul_f64(rand::rng().random_range(0.8..1.2))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_key_added_while_it_is_worked_on_runs_once_more_afterwards() {
        let queue = Queue::default();
        queue.add("a");
        queue.add("a");
        assert_eq!(queue.next().await, "a");
        queue.add("a");
        queue.add("a");
        assert_eq!(queue.depth(), 0);
        queue.done("a", None);
        assert_eq!(queue.next().await, "a");
        queue.done("a", None);
        assert_eq!(queue.depth(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_key_that_read_many_objects_waits_before_its_next_run() {
        let queue = Queue::default();
        let start = Instant::now();
        for (key, objects) in [("large", 10_000), ("small", 10)] {
            queue.add(key);
            assert_eq!(queue.next().await, key);
            queue.pace(&key, objects);
            queue.add(key);
            queue.done(key, None);
        }
        assert_eq!((queue.next().await, start.elapsed().as_secs()), ("small", 0));
        assert_eq!((queue.next().await, start.elapsed().as_secs()), ("large", 1));
    }

    #[tokio::test(start_paused = true)]
    async fn the_key_of_a_deleted_object_does_not_stay_for_its_delay() {
        let queue = Queue::default();
        let start = Instant::now();
        queue.add_after("a", 1000 * RESYNC);
        assert_eq!((queue.next().await, start.elapsed()), ("a", RESYNC));
        queue.done("a", Some(Duration::MAX));
        assert_eq!((queue.next().await, start.elapsed()), ("a", 2 * RESYNC));
        queue.done("a", None);
        let state = queue.state.lock();
        assert!(state.later.is_empty() && state.due.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn the_shorter_of_two_delays_counts() {
        let queue = Queue::default();
        let start = Instant::now();
        queue.add_after("a", Duration::from_secs(9));
        queue.add_after("a", Duration::from_secs(2));
        queue.add_after("a", Duration::from_secs(5));
        assert_eq!(queue.next().await, "a");
        assert_eq!(start.elapsed().as_secs(), 2);
        queue.done("a", None);
        assert!(
            tokio::time::timeout(Duration::from_secs(60), queue.next())
                .await
                .is_err()
        );
    }

    #[tokio::test(start_paused = true)]
    async fn failures_are_retried_ever_more_slowly_up_to_the_cap() {
        let queue = Queue::default();
        queue.add("a");
        let mut last = Instant::now();
        let mut delays = Vec::new();
        for _ in 0..20 {
            let key = queue.next().await;
            delays.push(last.elapsed());
            last = Instant::now();
            queue.failed(key);
        }
        assert!(delays[1] < Duration::from_millis(20), "{delays:?}");
        assert!(
            delays[19] > Duration::from_secs(40) && delays[19] < Duration::from_secs(80),
            "{delays:?}"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_tenant_whose_keys_hang_occupies_only_its_share() {
        let queue = Queue::with_namespace_limit(2);
        let key = |name: &str| Key::new(&name[..1], name);
        for name in ["a1", "a2", "a3", "b1"] {
            queue.add(key(name));
        }
        for name in ["a1", "b1", "a2"] {
            assert_eq!(queue.next().await, key(name));
        }
        assert!(tokio::time::timeout(BACKOFF_CAP, queue.next()).await.is_err());
        queue.done(key("a1"), None);
        assert_eq!(queue.next().await, key("a3"));
    }
}
