//! The shared cache of one resource: objects with indexes, fed by a watch and by own writes.
//!
//! Own writes go in at once, so that the next plan sees them. That raises three questions about order, answered by
//! the one revision counter of the store:
//! - a watch event older than the cached object is ignored;
//! - the result of an own write is ignored when the watch has already passed its revision (the object may have
//!   been deleted since);
//! - an own write which the watch never confirms (the object vanished while the watch was re-listing) is checked
//!   with a live read by [`Cache::feed`].
//!
//! A delete returns no object, so it is remembered by uid ([`Cache::mark_deleting`]) until the watch shows it.
//!
//! An object is kept as the JSON that the store has anyway, and decoded when somebody asks for it; those of late stay decoded
//! ([`held`]). So a cluster of 1 000 pods has them all at hand, and one of 100 000 is not held three times in memory.

mod held;
mod index;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, HashMap},
    ops::Bound,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures::StreamExt as _;
use parking_lot::RwLock;
use serde_json::Value;
use tokio::{sync::watch, time::Instant};

use super::{Key, Meta, Object, ROUND, pods::Summary, resource_of, selector::Labels};
use crate::{Api, WatchEvent};
use held::{Held, Recent, decode};
use index::{Indexes, Keys, label_terms, owner_term};

/// Called after each change with the object before and after.
type Listener<T> = Box<dyn Fn(Option<&Arc<T>>, Option<&Arc<T>>) + Send + Sync>;

/// An own write or delete that the watch has not shown for this long is checked with a live read.
const UNCONFIRMED: Duration = Duration::from_secs(10);

/// All objects of one resource.
pub struct Cache<T> {
    state: RwLock<State<T>>,
    listeners: RwLock<Vec<Listener<T>>>,
    synced: watch::Sender<bool>,
    /// Which objects to hold, by their JSON; the others are never decoded.
    wanted: fn(&str) -> bool,
    /// How long changes gather after those before.
    rest: Duration,
}

/// An object as it is known without decoding it.
pub struct Member {
    pub key: Arc<Key>,
    pub labels: Arc<Labels>,
    /// Of a pod; the default for other kinds.
    pub summary: Summary,
    /// See [`Cache::is_deleting`].
    pub is_deleting: bool,
}

struct State<T> {
    objects: BTreeMap<Arc<Key>, Held<T>>,
    recent: Recent<T>,
    indexes: Indexes<T>,
    summarize: fn(&T) -> Summary,
    /// The highest revision the watch has delivered.
    seen: u64,
    /// Number of the last listing.
    listing: u32,
    unconfirmed: HashMap<Key, (u64, Instant)>,
    deleting: HashMap<String, Instant>,
}

impl<T: Object> Default for Cache<T> {
    fn default() -> Self {
        Self::new(|_| true)
    }
}

impl<T: Object> Cache<T> {
    /// An empty cache that holds the objects whose JSON is `wanted` (see [`Api::watch`]), by what never changes in them.
    pub fn new(wanted: fn(&str) -> bool) -> Self {
        Self {
            state: RwLock::new(State {
                objects: BTreeMap::new(),
                recent: Recent::default(),
                indexes: Indexes::default(),
                summarize: |_| Summary::default(),
                seen: 0,
                listing: 0,
                unconfirmed: HashMap::new(),
                deleting: HashMap::new(),
            }),
            listeners: RwLock::new(Vec::new()),
            synced: watch::Sender::new(false),
            wanted,
            rest: Duration::ZERO,
        }
    }

    /// The same for what nobody waits for: changes that follow each other quickly are looked at together.
    pub fn in_rounds(self) -> Self {
        Self { rest: ROUND, ..self }
    }

    /// Keeps all objects decoded, for a kind that is often read whole.
    pub fn always_decoded(mut self) -> Self {
        self.state.get_mut().recent.keep_all();
        self
    }

    /// Adds the index behind [`on_node`](Self::on_node).
    pub fn indexed_by_node(mut self, node: fn(&T) -> Option<&str>) -> Self {
        self.state.get_mut().indexes.node = node;
        self
    }

    /// Adds the index behind [`with_all`](Self::with_all) and [`with_any`](Self::with_any), of an object's labels or its selector.
    pub fn indexed_by_labels(mut self, labels: fn(&T) -> Option<&Labels>) -> Self {
        self.state.get_mut().indexes.labels = labels;
        self
    }

    /// Keeps a summary of each object for [`members`](Self::members).
    pub fn summarized(mut self, summarize: fn(&T) -> Summary) -> Self {
        self.state.get_mut().summarize = summarize;
        self
    }

    /// Registers a listener. It runs on whichever task made the change, and must only note what changed.
    pub fn listen(&self, listener: impl Fn(Option<&Arc<T>>, Option<&Arc<T>>) + Send + Sync + 'static) {
        self.listeners.write().push(Box::new(listener));
    }

    /// Waits until everything that existed at the start is here.
    pub async fn synced(&self) {
        let mut synced = self.synced.subscribe();
        // An error means that the sender is gone, which `self` holds.
        let _ = synced.wait_for(|s| *s).await;
    }

    /// One object.
    pub fn get(&self, namespace: &str, name: &str) -> Option<Arc<T>> {
        self.get_key(&Key::new(namespace, name))
    }

    /// One object.
    pub fn get_key(&self, key: &Key) -> Option<Arc<T>> {
        let state = self.state.read();
        state.objects.get(key).and_then(|held| state.decoded(held))
    }

    /// All objects, ordered by key. For resources of which there are few.
    pub fn all(&self) -> Vec<Arc<T>> {
        let state = self.state.read();
        let all = state.objects.values();
        all.filter_map(|held| state.decoded(held)).collect()
    }

    /// All keys, in order.
    pub fn keys(&self) -> Vec<Key> {
        let state = self.state.read();
        state.objects.keys().map(|key| (**key).clone()).collect()
    }

    /// Returns the UID and key of every object.
    pub fn uids(&self) -> HashMap<String, Key> {
        let state = self.state.read();
        let objects = state.objects.iter();
        objects
            .map(|(key, held)| (held.uid.to_string(), (**key).clone()))
            .collect()
    }

    /// How many objects.
    #[cfg(test)]
    pub fn len(&self) -> usize {
        self.state.read().objects.len()
    }

    /// The objects of a namespace, ordered by name.
    pub fn in_namespace(&self, namespace: &str) -> Vec<Arc<T>> {
        self.labelled(namespace, |_| true)
    }

    /// The objects of a namespace with such labels, ordered by name.
    pub fn labelled(&self, namespace: &str, wanted: impl Fn(&Labels) -> bool) -> Vec<Arc<T>> {
        let start = Key::new(namespace, "");
        let state = self.state.read();
        let range = (Bound::Included(&start), Bound::Unbounded);
        let objects = state.objects.range::<Key, _>(range);
        objects
            .take_while(|(key, _)| key.namespace == namespace)
            .filter(|(_, held)| wanted(&held.labels))
            .filter_map(|(_, held)| state.decoded(held))
            .collect()
    }

    /// Returns the objects of a namespace that have all these labels, at least one, ordered by name.
    pub fn with_all(&self, namespace: &str, wanted: &Labels) -> Vec<Arc<T>> {
        let state = self.state.read();
        let candidates = label_terms(namespace, wanted).map(|term| state.indexes.by_label.get(&term));
        let fewest = candidates.min_by_key(|keys| keys.map(Keys::len)).flatten();
        state.resolve(fewest, |labels| super::selector::matches_map(wanted, labels))
    }

    /// Returns the objects of a namespace that are indexed under any of these labels, ordered by name.
    pub fn with_any(&self, namespace: &str, labels: &Labels) -> Vec<Arc<T>> {
        let state = self.state.read();
        let found = label_terms(namespace, labels).filter_map(|term| state.indexes.by_label.get(&term));
        state.resolve(Some(&found.flatten().cloned().collect()), |_| true)
    }

    /// Like [`owned_by`](Self::owned_by), but decodes nothing.
    pub fn members(&self, uid: &str) -> Vec<Member> {
        let state = self.state.read();
        let keys = state.indexes.by_owner.get(uid).into_iter().flatten();
        let member = |key: &Arc<Key>| {
            let held = state.objects.get(key)?;
            Some(Member {
                key: key.clone(),
                labels: held.labels.clone(),
                summary: held.summary,
                is_deleting: held.is_terminating || state.deleting.contains_key(&*held.uid),
            })
        };
        keys.filter_map(member).collect()
    }

    /// The objects whose controller has this uid.
    pub fn owned_by(&self, uid: &str) -> Vec<Arc<T>> {
        let state = self.state.read();
        state.resolve(state.indexes.by_owner.get(uid), |_| true)
    }

    /// The objects of a namespace without a controller and with such labels.
    pub fn orphans(&self, namespace: &str, wanted: impl Fn(&Labels) -> bool) -> Vec<Arc<T>> {
        let state = self.state.read();
        state.resolve(state.indexes.by_owner.get(&format!("/{namespace}")), wanted)
    }

    /// The objects of a node. To be looked at one by one: there may be many.
    pub fn on_node(&self, node: &str) -> Vec<Arc<Key>> {
        let state = self.state.read();
        state
            .indexes
            .by_node
            .get(node)
            .into_iter()
            .flatten()
            .cloned()
            .collect()
    }

    /// The nodes that have objects.
    pub fn nodes(&self) -> Vec<String> {
        self.state.read().indexes.by_node.terms().cloned().collect()
    }

    /// Whether its deletion has begun, as far as the API has shown or was asked for by us.
    pub fn is_deleting(&self, object: &T) -> bool {
        object.is_terminating() || self.state.read().deleting.contains_key(object.uid())
    }

    /// Remembers that this object was deleted by us, until the watch shows it.
    pub fn mark_deleting(&self, uid: &str) {
        self.state.write().deleting.insert(uid.to_owned(), Instant::now());
    }

    /// Takes in the result of an own write. Returns it decoded.
    pub fn written(&self, value: &Value) -> Result<Arc<T>, serde_json::Error> {
        let json = value.to_string();
        let is_wanted = (self.wanted)(&json);
        let json = Bytes::from(json);
        let object = decode::<T>(&json)?;
        if is_wanted {
            let key = object.key();
            let revision = object.revision();
            let old = {
                let mut state = self.state.write();
                let current = state.objects.get(&key);
                if revision <= state.seen || current.is_some_and(|held| held.revision >= revision) {
                    return Ok(object);
                }
                state.unconfirmed.insert(key, (revision, Instant::now()));
                state.insert(json, &object)
            };
            self.notify(old.as_ref(), Some(&object));
        }
        Ok(object)
    }

    fn applied(&self, json: Bytes) {
        let meta = match Meta::of(&json) {
            Ok(meta) => meta,
            Err(error) => return tracing::warn!(kind = T::KIND, %error, "object can't be decoded"),
        };
        let key = Key::new(&*meta.namespace, &*meta.name);
        let revision = meta.revision();
        let (old, object) = {
            let mut state = self.state.write();
            state.seen = state.seen.max(revision);
            if state.unconfirmed.get(&key).is_some_and(|(r, _)| *r <= revision) {
                state.unconfirmed.remove(&key);
            }
            if meta.is_terminating() {
                state.deleting.remove(&*meta.uid);
            }
            let listing = state.listing;
            if let Some(held) = state.objects.get_mut(&key)
                && held.revision >= revision
            {
                held.listing = listing;
                if held.revision == revision {
                    // An own write: these are the bytes that the store has.
                    held.json = json;
                }
                return;
            }
            match decode::<T>(&json) {
                Ok(object) => (state.insert(json, &object), object),
                Err(error) => {
                    tracing::warn!(kind = T::KIND, %key, %error, "object can't be decoded");
                    return;
                }
            }
        };
        self.notify(old.as_ref(), Some(&object));
    }

    fn removed(&self, json: &Bytes) {
        let Ok(meta) = Meta::of(json) else { return };
        let revision = meta.revision();
        {
            let mut state = self.state.write();
            state.seen = state.seen.max(revision);
        }
        self.forget(&Key::new(&*meta.namespace, &*meta.name), &meta.uid);
    }

    /// Drops an object that is gone, if it is still the one with this uid.
    pub fn forget(&self, key: &Key, uid: &str) {
        let old = {
            let mut state = self.state.write();
            state.deleting.remove(uid);
            if state.objects.get(key).is_none_or(|held| *held.uid != *uid) {
                return;
            }
            state.remove(key)
        };
        self.notify(old.as_ref(), None);
    }

    fn notify(&self, old: Option<&Arc<T>>, new: Option<&Arc<T>>) {
        for listener in self.listeners.read().iter() {
            // A listener belongs to one controller, whose fault must not reach the others. Its resync makes up for the event.
            if std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| listener(old, new))).is_err() {
                tracing::error!(kind = T::KIND, "a controller's cache listener panicked");
            }
        }
    }

    /// Follows the resource until cancelled by being dropped.
    pub async fn feed(&self, api: &dyn Api) {
        let resource = resource_of::<T>();
        loop {
            let mut events = api.watch(resource, self.wanted);
            let mut check = tokio::time::interval(UNCONFIRMED);
            loop {
                let batch = tokio::select! {
                    batch = events.next() => batch,
                    _ = check.tick() => {
                        self.check_unconfirmed(api).await;
                        continue;
                    }
                };
                let Some(batch) = batch else { break };
                batch.into_iter().for_each(|event| self.take(event));
                if !self.rest.is_zero() {
                    tokio::time::sleep(self.rest).await;
                }
            }
            // The watch ends by itself only when the server stops; until we are stopped too, try again.
            tracing::warn!(kind = T::KIND, "watch ended");
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }

    fn take(&self, event: WatchEvent) {
        match event {
            WatchEvent::Listing => self.state.write().listing += 1,
            WatchEvent::Applied(json) => self.applied(json),
            WatchEvent::Deleted(json) => self.removed(&json),
            WatchEvent::Synced => {
                self.drop_absent();
                self.synced.send_replace(true);
            }
        }
    }

    /// What was not listed is gone, unless it was written since.
    fn drop_absent(&self) {
        let is_absent = |state: &State<T>, key: &Key| {
            let held = state.objects.get(key);
            held.is_some_and(|held| held.listing != state.listing) && !state.unconfirmed.contains_key(key)
        };
        let absent: Vec<_> = {
            let state = self.state.read();
            let keys = state.objects.keys();
            keys.filter(|key| is_absent(&state, key)).cloned().collect()
        };
        for key in absent {
            let old = {
                let mut state = self.state.write();
                // It may have been made anew meanwhile.
                if !is_absent(&state, &key) {
                    continue;
                }
                state.remove(&key)
            };
            self.notify(old.as_ref(), None);
        }
    }

    async fn check_unconfirmed(&self, api: &dyn Api) {
        let now = Instant::now();
        let old = |since: &Instant| now.duration_since(*since) > UNCONFIRMED;
        let suspects: Vec<(Key, String)> = {
            let mut state = self.state.write();
            state.deleting.retain(|_, since| !old(since));
            let suspects = state.unconfirmed.iter().filter(|(_, (_, since))| old(since));
            let suspects = suspects.filter_map(|(key, _)| {
                let object = state.decoded(state.objects.get(key)?)?;
                Some((key.clone(), object.uid().to_owned()))
            });
            suspects.collect()
        };
        for (key, uid) in suspects {
            match api.get(resource_of::<T>(), &key.namespace, &key.name).await {
                Ok(value) => self.applied(value.to_string().into()),
                Err(error) if error.code == 404 => self.forget(&key, &uid),
                Err(_) => continue,
            }
            self.state.write().unconfirmed.remove(&key);
        }
    }
}

impl<T: Object> State<T> {
    fn decoded(&self, held: &Held<T>) -> Option<Arc<T>> {
        held.decoded(&self.recent)
    }

    fn insert(&mut self, json: Bytes, object: &Arc<T>) -> Option<Arc<T>> {
        let key = object.key();
        let (key, old) = match self.objects.get_key_value(&key) {
            Some((key, held)) => (key.clone(), self.decoded(held)),
            None => (Arc::new(key), None),
        };
        // The objects of one controller mostly have the same labels.
        let siblings = self.indexes.by_owner.get(&owner_term(&**object));
        let sibling = siblings.and_then(|keys| self.objects.get(keys.first()?));
        let labels = sibling.filter(|held| *held.labels == *object.labels());
        let labels = labels.map_or_else(|| Arc::new(object.labels().clone()), |held| held.labels.clone());
        self.indexes.update(&key, old.as_deref(), Some(object));
        let summary = (self.summarize)(object);
        let held = Held::new(json, object, labels, summary, self.listing, &self.recent);
        self.objects.insert(key, held);
        old
    }

    fn remove(&mut self, key: &Key) -> Option<Arc<T>> {
        let (key, held) = self.objects.remove_entry(key)?;
        let old = self.decoded(&held)?;
        self.indexes.update(&key, Some(&old), None);
        Some(old)
    }

    fn resolve(&self, keys: Option<&Keys>, wanted: impl Fn(&Labels) -> bool) -> Vec<Arc<T>> {
        let held = keys.into_iter().flatten().filter_map(|key| self.objects.get(key));
        held.filter(|held| wanted(&held.labels))
            .filter_map(|held| self.decoded(held))
            .collect()
    }
}
