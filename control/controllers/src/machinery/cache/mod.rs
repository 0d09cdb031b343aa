//! The shared cache of one resource: objects with indexes, fed by a watch and by own writes.
//!
//! Own writes go in at once, so that the next plan sees them. That raises three questions about order,
//! answered by the one revision counter of the store:
//! - a watch event older than the cached object is ignored;
//! - the result of an own write is ignored when the watch has already passed its revision (the object may
//!   have been deleted since);
//! - an own write which the watch never confirms (the object vanished while the watch was re-listing) is
//!   checked with a live read by [`Cache::feed`].
//!
//! A delete returns no object, so it is remembered by uid ([`Cache::mark_deleting`]) until the watch shows
//! it.
//!
//! An object that cannot be decoded is reported, and keeps its last decodable version: it exists, so no
//! listener may see it deleted.
//!
//! An object is kept as the store's own JSON bytes and decoded on demand; recently decoded ones stay so
//! ([`entry`]). A cluster of 100 000 pods is thus not held three times in memory.

mod entry;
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
use skiff_formats::decode::Undecodable;
use tokio::{sync::watch, time::Instant};

use super::{
    COALESCE_DELAY, Key, Meta, Object, events::report_undecodable, pods::Summary, resource_of,
    selector::Labels,
};
use crate::{Api, WatchEvent};
use entry::{DecodedObjects, Entry, decode};
use index::{Indexes, Keys, label_terms, owner_term};

/// Called after each change with the object before and after.
type Listener<T> = Box<dyn Fn(Option<&Arc<T>>, Option<&Arc<T>>) + Send + Sync>;

/// An own write or delete that the watch has not shown for this long is checked with a live read.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(10);

/// All objects of one resource.
pub struct Cache<T> {
    state: RwLock<State<T>>,
    listeners: RwLock<Vec<Listener<T>>>,
    synced: watch::Sender<bool>,
    /// Filters objects by their JSON; the others are never decoded.
    wanted: fn(&str) -> bool,
    /// The pause after each batch of watch events, in which changes coalesce.
    coalesce_delay: Duration,
}

/// The facts about an object that need no decoding.
pub struct Member {
    pub key: Arc<Key>,
    pub labels: Arc<Labels>,
    /// Of a pod; the default for other kinds.
    pub summary: Summary,
    /// See [`Cache::is_deleting`].
    pub is_deleting: bool,
}

struct State<T> {
    objects: BTreeMap<Arc<Key>, Entry<T>>,
    recent: DecodedObjects<T>,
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
    /// Creates an empty cache of the objects whose JSON passes `wanted` (see [`Api::watch`]). The filter must
    /// test only immutable fields.
    pub fn new(wanted: fn(&str) -> bool) -> Self {
        Self {
            state: RwLock::new(State {
                objects: BTreeMap::new(),
                recent: DecodedObjects::default(),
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
            coalesce_delay: Duration::ZERO,
        }
    }

    /// Coalesces changes in quick succession, for a kind whose latency does not matter.
    pub fn coalescing(self) -> Self {
        Self {
            coalesce_delay: COALESCE_DELAY,
            ..self
        }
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

    /// Adds the index behind [`with_all`](Self::with_all) and [`with_any`](Self::with_any), of an object's
    /// labels or its selector.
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

    /// Waits until the initial list is complete.
    pub async fn synced(&self) {
        let mut synced = self.synced.subscribe();
        // An error means that the sender is gone, which `self` holds.
        let _ = synced.wait_for(|s| *s).await;
    }

    pub fn is_synced(&self) -> bool {
        *self.synced.borrow()
    }

    /// Empties the cache of a kind that is no longer served.
    pub fn clear(&self) {
        self.synced.send_replace(false);
        for (uid, key) in self.uids() {
            self.forget(&key, &uid);
        }
    }

    pub fn get(&self, namespace: &str, name: &str) -> Option<Arc<T>> {
        self.get_key(&Key::new(namespace, name))
    }

    pub fn get_key(&self, key: &Key) -> Option<Arc<T>> {
        let state = self.state.read();
        state.objects.get(key).and_then(|entry| state.decoded(entry))
    }

    /// All objects, ordered by key. For resources of which there are few.
    pub fn all(&self) -> Vec<Arc<T>> {
        let state = self.state.read();
        let all = state.objects.values();
        all.filter_map(|entry| state.decoded(entry)).collect()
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
            .map(|(key, entry)| (entry.uid.to_string(), (**key).clone()))
            .collect()
    }

    /// Returns the number of objects.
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
            .filter(|(_, entry)| wanted(&entry.labels))
            .filter_map(|(_, entry)| state.decoded(entry))
            .collect()
    }

    /// Returns the objects of a namespace that have all these labels, at least one, ordered by name.
    pub fn with_all(&self, namespace: &str, wanted: &Labels) -> Vec<Arc<T>> {
        self.with_all_where(namespace, wanted, |_| true)
    }

    /// Like [`with_all`](Self::with_all), and decodes only the objects whose summary passes.
    pub fn with_all_where(
        &self,
        namespace: &str,
        wanted: &Labels,
        passes: fn(&Summary) -> bool,
    ) -> Vec<Arc<T>> {
        let state = self.state.read();
        let candidates = label_terms(namespace, wanted).map(|term| state.indexes.by_label.get(&term));
        let fewest = candidates.min_by_key(|keys| keys.map(Keys::len)).flatten();
        state.resolve(fewest, |entry| {
            passes(&entry.summary) && super::selector::matches_map(wanted, &entry.labels)
        })
    }

    /// Returns the objects of a namespace that are indexed under any of these labels, ordered by name.
    pub fn with_any(&self, namespace: &str, labels: &Labels) -> Vec<Arc<T>> {
        let state = self.state.read();
        let found = label_terms(namespace, labels).filter_map(|term| state.indexes.by_label.get(&term));
        state.resolve(Some(&found.flatten().cloned().collect()), |_| true)
    }

    /// Like [`owned_by`](Self::owned_by), but decodes nothing.
    pub fn members(&self, namespace: &str, uid: &str) -> Vec<Member> {
        let state = self.state.read();
        let entries = state.entries(state.indexes.by_owner.get(uid));
        entries
            .filter(|(key, _)| key.namespace == namespace)
            .map(|(key, entry)| Member {
                key: key.clone(),
                labels: entry.labels.clone(),
                summary: entry.summary,
                is_deleting: entry.is_terminating || state.deleting.contains_key(&*entry.uid),
            })
            .collect()
    }

    /// The objects whose controller is in this namespace and has this uid. A reference from another namespace
    /// counts for nothing, because a tenant can name any uid as an owner.
    pub fn owned_by(&self, namespace: &str, uid: &str) -> Vec<Arc<T>> {
        let mut objects = self.naming_controller(uid);
        objects.retain(|object| object.namespace() == namespace);
        objects
    }

    /// The objects of all namespaces that name this uid as their controller. They must not affect that
    /// controller.
    pub fn naming_controller(&self, uid: &str) -> Vec<Arc<T>> {
        let state = self.state.read();
        state.resolve(state.indexes.by_owner.get(uid), |_| true)
    }

    /// The objects of a namespace without a controller and with such labels.
    pub fn orphans(&self, namespace: &str, wanted: impl Fn(&Labels) -> bool) -> Vec<Arc<T>> {
        let state = self.state.read();
        state.resolve(state.indexes.by_owner.get(&format!("/{namespace}")), |entry| {
            wanted(&entry.labels)
        })
    }

    /// Returns the keys of a node's objects, which may be too many to decode at once.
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

    /// Whether the object is terminating, or a controller has requested its deletion.
    pub fn is_deleting(&self, object: &T) -> bool {
        object.is_terminating() || self.state.read().deleting.contains_key(object.uid())
    }

    /// Remembers that a controller has deleted this object, until the watch shows it.
    pub fn mark_deleting(&self, uid: &str) {
        self.state.write().deleting.insert(uid.to_owned(), Instant::now());
    }

    /// Stores the result of a controller's write, and returns it decoded.
    pub fn written(&self, value: &Value) -> Result<Arc<T>, serde_json::Error> {
        self.written_json(value.to_string().into())
    }

    /// Like [`Self::written`], for compact JSON.
    pub fn written_json(&self, json: Bytes) -> Result<Arc<T>, serde_json::Error> {
        let meta = Meta::parse(&json)?;
        let key = Key::new(&*meta.namespace, &*meta.name);
        let revision = meta.revision();
        let watched = {
            let state = self.state.read();
            let same = state.objects.get(&key).filter(|entry| entry.revision == revision);
            same.and_then(|entry| state.decoded(entry))
        };
        if let Some(object) = watched {
            return Ok(object);
        }
        let object = decode::<T>(&json, &meta)?;
        if str::from_utf8(&json).is_ok_and(self.wanted) {
            let old = {
                let mut state = self.state.write();
                let current = state.objects.get(&key);
                if revision <= state.seen || current.is_some_and(|entry| entry.revision >= revision) {
                    return Ok(object);
                }
                state.unconfirmed.insert(key, (revision, Instant::now()));
                state.insert(json, &object)
            };
            self.notify(old.as_ref(), Some(&object));
        }
        Ok(object)
    }

    /// Stores an object from the watch. Returns the object if it cannot be decoded.
    fn applied(&self, json: Bytes) -> Option<Undecodable> {
        let error = self.try_apply(json.clone()).err()?;
        // The metadata only names the object in the report of the first error.
        let object: Value = serde_json::from_slice(&json).unwrap_or_default();
        Some(Undecodable::new(
            T::API_VERSION,
            T::KIND,
            &object["metadata"],
            error,
        ))
    }

    fn try_apply(&self, json: Bytes) -> Result<(), serde_json::Error> {
        let meta = Meta::parse(&json)?;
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
            if let Some(entry) = state.objects.get_mut(&key) {
                if entry.revision >= revision || *entry.uid == *meta.uid {
                    entry.listing = listing;
                }
                if entry.revision == revision {
                    // This is the event of our own write, so the entry only switches to the store's bytes.
                    entry.json = json;
                    return Ok(());
                }
                if entry.revision > revision {
                    return Ok(());
                }
            }
            let object = decode::<T>(&json, &meta)?;
            (state.insert(json, &object), object)
        };
        self.notify(old.as_ref(), Some(&object));
        Ok(())
    }

    fn removed(&self, json: &Bytes) {
        // An object without metadata was never inserted, and was reported then.
        let Ok(meta) = Meta::parse(json) else { return };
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
            if state.objects.get(key).is_none_or(|entry| *entry.uid != *uid) {
                return;
            }
            state.remove(key)
        };
        self.notify(old.as_ref(), None);
    }

    fn notify(&self, old: Option<&Arc<T>>, new: Option<&Arc<T>>) {
        for listener in self.listeners.read().iter() {
            // A listener belongs to one controller, whose fault must not reach the others. Its resync makes
            // up for the event.
            if std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| listener(old, new))).is_err() {
                tracing::error!(kind = T::KIND, "a controller's cache listener panicked");
            }
        }
    }

    /// Watches the resource until the future is dropped.
    #[tracing::instrument(name = "cache", skip_all, fields(kind = T::KIND))]
    pub async fn feed(&self, api: &Arc<dyn Api>) {
        let resource = resource_of::<T>();
        loop {
            let mut events = api.watch(resource, self.wanted);
            let mut check = tokio::time::interval(CONFIRM_TIMEOUT);
            loop {
                let batch = tokio::select! {
                    batch = events.next() => batch,
                    _ = check.tick() => {
                        self.check_unconfirmed(&**api).await;
                        continue;
                    }
                };
                let Some(batch) = batch else { break };
                for skipped in batch.into_iter().filter_map(|event| self.take(event)) {
                    report_undecodable(api, skipped);
                }
                if !self.is_synced() {
                    // The batches of a list are always ready, so the loop must yield to other tasks.
                    tokio::task::yield_now().await;
                } else if !self.coalesce_delay.is_zero() {
                    tokio::time::sleep(self.coalesce_delay).await;
                }
            }
            // The watch ends by itself only when the server stops; until we are stopped too, try again.
            tracing::warn!("watch ended");
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }

    /// Applies an event. Returns its object if that cannot be decoded.
    fn take(&self, event: WatchEvent) -> Option<Undecodable> {
        match event {
            WatchEvent::Listing => self.state.write().listing += 1,
            WatchEvent::Applied(json) => return self.applied(json),
            WatchEvent::Deleted(json) => self.removed(&json),
            WatchEvent::Synced => {
                self.drop_absent();
                self.synced.send_replace(true);
            }
        }
        None
    }

    /// Drops the objects that the last list did not include, unless they were written since.
    fn drop_absent(&self) {
        let is_absent = |state: &State<T>, key: &Key| {
            let entry = state.objects.get(key);
            entry.is_some_and(|entry| entry.listing != state.listing) && !state.unconfirmed.contains_key(key)
        };
        let absent: Vec<_> = {
            let state = self.state.read();
            let keys = state.objects.keys();
            keys.filter(|key| is_absent(&state, key)).cloned().collect()
        };
        for key in absent {
            let old = {
                let mut state = self.state.write();
                // The object may have been recreated meanwhile.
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
        let old = |since: &Instant| now.duration_since(*since) > CONFIRM_TIMEOUT;
        let suspects: Vec<(Key, String)> = {
            let mut state = self.state.write();
            state.deleting.retain(|_, since| !old(since));
            let suspects = state.unconfirmed.iter().filter(|(_, (_, since))| old(since));
            let suspects =
                suspects.filter_map(|(key, _)| Some((key.clone(), state.objects.get(key)?.uid.to_string())));
            suspects.collect()
        };
        for (key, uid) in suspects {
            match api.get(resource_of::<T>(), &key.namespace, &key.name).await {
                // An undecodable object is ignored here, because the watch reports it.
                Ok(value) => {
                    self.applied(value.to_string().into());
                }
                Err(error) if error.code == 404 => self.forget(&key, &uid),
                Err(error) => {
                    tracing::debug!(%key, %error, "cannot confirm a cached write; will retry");
                    continue;
                }
            }
            self.state.write().unconfirmed.remove(&key);
        }
    }
}

impl<T: Object> State<T> {
    fn decoded(&self, entry: &Entry<T>) -> Option<Arc<T>> {
        entry.decoded(&self.recent)
    }

    fn insert(&mut self, json: Bytes, object: &Arc<T>) -> Option<Arc<T>> {
        let key = object.key();
        let (key, old) = match self.objects.get_key_value(&key) {
            Some((key, entry)) => (key.clone(), entry.take_decoded()),
            None => (Arc::new(key), None),
        };
        // The objects of one controller mostly have the same labels.
        let siblings = self.indexes.by_owner.get(&owner_term(&**object));
        let sibling = siblings.and_then(|keys| self.objects.get(keys.first()?));
        let labels = sibling.filter(|entry| *entry.labels == *object.labels());
        let labels = labels.map_or_else(|| Arc::new(object.labels().clone()), |entry| entry.labels.clone());
        self.indexes.update(&key, old.as_deref(), Some(object));
        let summary = (self.summarize)(object);
        let entry = Entry::new(json, object, labels, summary, self.listing, &self.recent);
        self.objects.insert(key, entry);
        old
    }

    fn remove(&mut self, key: &Key) -> Option<Arc<T>> {
        self.unconfirmed.remove(key);
        let (key, entry) = self.objects.remove_entry(key)?;
        let old = entry.take_decoded()?;
        self.indexes.update(&key, Some(&old), None);
        Some(old)
    }

    /// Looks up the keys of an index. A workload's pods are mostly neighbours by name, so the next entry is
    /// tried before a search.
    fn entries<'a>(&'a self, keys: Option<&'a Keys>) -> impl Iterator<Item = (&'a Arc<Key>, &'a Entry<T>)> {
        let mut rest = self.objects.range::<Key, _>(..);
        keys.into_iter().flatten().filter_map(move |key| {
            rest.next()
                .filter(|(next, _)| Arc::ptr_eq(next, key))
                .or_else(|| {
                    rest = self.objects.range::<Key, _>(&**key..);
                    rest.next().filter(|(found, _)| *found == key)
                })
        })
    }

    fn resolve(&self, keys: Option<&Keys>, wanted: impl Fn(&Entry<T>) -> bool) -> Vec<Arc<T>> {
        self.entries(keys)
            .map(|(_, entry)| entry)
            .filter(|entry| wanted(entry))
            .filter_map(|entry| self.decoded(entry))
            .collect()
    }
}
