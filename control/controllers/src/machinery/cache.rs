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
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    ops::Bound,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures::StreamExt as _;
use parking_lot::RwLock;
use serde_json::Value;
use tokio::{sync::watch, time::Instant};

use super::{Key, Meta, Object, ROUND, resource_of, selector::Labels};
use crate::{Api, WatchEvent};
use held::{Held, Recent, decode};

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
    /// The node an object belongs to, for the index by node.
    node: fn(&T) -> Option<&str>,
    /// How long changes gather after those before.
    rest: Duration,
}

type Keys = BTreeSet<Arc<Key>>;

struct State<T> {
    objects: BTreeMap<Arc<Key>, Held<T>>,
    recent: Recent<T>,
    /// Controller uid → objects; objects without a controller under `/namespace`.
    by_owner: HashMap<String, Keys>,
    by_node: HashMap<String, Keys>,
    /// The highest revision the watch has delivered.
    seen: u64,
    /// Number of the last listing.
    listing: u32,
    unconfirmed: HashMap<Key, (u64, Instant)>,
    deleting: HashMap<String, Instant>,
}

impl<T: Object> Default for Cache<T> {
    fn default() -> Self {
        Self::new(|_| true, |_| None)
    }
}

impl<T: Object> Cache<T> {
    /// An empty cache that holds the objects whose JSON is `wanted` (see [`Api::watch`]), by what never changes in them, with an index by
    /// `node`.
    pub fn new(wanted: fn(&str) -> bool, node: fn(&T) -> Option<&str>) -> Self {
        Self {
            state: RwLock::new(State {
                objects: BTreeMap::new(),
                recent: Recent::default(),
                by_owner: HashMap::new(),
                by_node: HashMap::new(),
                seen: 0,
                listing: 0,
                unconfirmed: HashMap::new(),
                deleting: HashMap::new(),
            }),
            listeners: RwLock::new(Vec::new()),
            synced: watch::Sender::new(false),
            wanted,
            node,
            rest: Duration::ZERO,
        }
    }

    /// The same for what nobody waits for: changes that follow each other quickly are looked at together.
    pub fn in_rounds(self) -> Self {
        Self { rest: ROUND, ..self }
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

    /// The objects whose controller has this uid.
    pub fn owned_by(&self, uid: &str) -> Vec<Arc<T>> {
        let state = self.state.read();
        state.resolve(state.by_owner.get(uid), |_| true)
    }

    /// The objects of a namespace without a controller and with such labels.
    pub fn orphans(&self, namespace: &str, wanted: impl Fn(&Labels) -> bool) -> Vec<Arc<T>> {
        let state = self.state.read();
        state.resolve(state.by_owner.get(&format!("/{namespace}")), wanted)
    }

    /// The objects of a node. To be looked at one by one: there may be many.
    pub fn on_node(&self, node: &str) -> Vec<Arc<Key>> {
        let state = self.state.read();
        state.by_node.get(node).into_iter().flatten().cloned().collect()
    }

    /// The nodes that have objects.
    pub fn nodes(&self) -> Vec<String> {
        self.state.read().by_node.keys().cloned().collect()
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
                state.insert(json, &object, self.node)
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
                Ok(object) => (state.insert(json, &object, self.node), object),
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
            let current = state.objects.get(key).and_then(|held| state.decoded(held));
            if current.is_none_or(|current| current.uid() != uid) {
                return;
            }
            state.remove(key, self.node)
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
                state.remove(&key, self.node)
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

    fn insert(&mut self, json: Bytes, object: &Arc<T>, node: fn(&T) -> Option<&str>) -> Option<Arc<T>> {
        let key = Arc::new(object.key());
        let old = self.remove(&key, node);
        let siblings = self.by_owner.entry(owner_key(&**object)).or_default();
        // Those of one controller mostly have the same.
        let sibling = siblings.first().and_then(|key| self.objects.get(key));
        let labels = sibling.filter(|held| *held.labels == *object.labels());
        let labels = labels.map_or_else(|| Arc::new(object.labels().clone()), |held| held.labels.clone());
        siblings.insert(key.clone());
        if let Some(node) = node(object) {
            self.by_node
                .entry(node.to_owned())
                .or_default()
                .insert(key.clone());
        }
        let held = Held::new(json, object, labels, self.listing, &self.recent);
        self.objects.insert(key, held);
        old
    }

    fn remove(&mut self, key: &Key, node: fn(&T) -> Option<&str>) -> Option<Arc<T>> {
        let held = self.objects.remove(key)?;
        let old = self.decoded(&held)?;
        remove_from(&mut self.by_owner, &owner_key(&*old), key);
        if let Some(node) = node(&old) {
            remove_from(&mut self.by_node, node, key);
        }
        Some(old)
    }

    fn resolve(&self, keys: Option<&Keys>, wanted: impl Fn(&Labels) -> bool) -> Vec<Arc<T>> {
        let held = keys.into_iter().flatten().filter_map(|key| self.objects.get(key));
        held.filter(|held| wanted(&held.labels))
            .filter_map(|held| self.decoded(held))
            .collect()
    }
}

fn owner_key<T: Object>(object: &T) -> String {
    match object.controller() {
        Some(owner) => owner.uid.clone(),
        None => format!("/{}", object.namespace()),
    }
}

fn remove_from(index: &mut HashMap<String, Keys>, entry: &str, key: &Key) {
    if let Some(keys) = index.get_mut(entry) {
        keys.remove(key);
        if keys.is_empty() {
            index.remove(entry);
        }
    }
}
