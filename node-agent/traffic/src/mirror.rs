//! Local copies of the objects that a watch reports.

use std::collections::BTreeMap;

use futures::{StreamExt as _, stream::BoxStream};
use kube::{
    Api, Client, ResourceExt as _,
    runtime::watcher::{Config, Event},
};
use skiff_node_client::{items::Watched, retry};

/// Holds a summary of each object of a watch. No I/O.
pub(crate) struct Store<Key, V> {
    pub objects: BTreeMap<Key, V>,
    /// Whether the first list is complete.
    pub is_listed: bool,
    /// A list that is not complete yet.
    listing: BTreeMap<Key, V>,
}

impl<Key: Ord, V: PartialEq> Store<Key, V> {
    pub fn new() -> Self {
        Self {
            objects: BTreeMap::new(),
            is_listed: false,
            listing: BTreeMap::new(),
        }
    }

    /// Returns the summaries, or `None` until the first list is complete.
    pub fn listed(&self) -> Option<&BTreeMap<Key, V>> {
        self.is_listed.then_some(&self.objects)
    }

    /// Applies an event, and returns whether anything has changed. An object without a summary is left out.
    /// An equal summary is not replaced, because readers detect changes by pointer.
    pub fn apply<K>(
        &mut self,
        event: Event<K>,
        key: impl Fn(&K) -> Key,
        summarize: impl Fn(K) -> Option<V>,
    ) -> bool {
        match event {
            Event::Init => self.listing.clear(),
            Event::InitApply(object) => self.listing.extend(Some(key(&object)).zip(summarize(object))),
            Event::InitDone => {
                let new = std::mem::take(&mut self.listing);
                if self.listed() != Some(&new) {
                    self.objects = new;
                    self.is_listed = true;
                    return true;
                }
            }
            Event::Apply(object) => {
                let key = key(&object);
                let Some(new) = summarize(object) else {
                    return self.objects.remove(&key).is_some();
                };
                if self.objects.get(&key) != Some(&new) {
                    self.objects.insert(key, new);
                    return true;
                }
            }
            Event::Delete(object) => return self.objects.remove(&key(&object)).is_some(),
        }
        false
    }
}

/// A watch with its store, whose keys are `namespace/name` or a name. The watch starts at the first call of
/// [`Self::changed`], and ends when the mirror is dropped.
pub(crate) struct Mirror<K, V> {
    events: BoxStream<'static, Event<K>>,
    summarize: Box<dyn Fn(K) -> Option<V> + Send>,
    pub store: Store<String, V>,
}

impl<K: Watched, V: PartialEq + 'static> Mirror<K, V> {
    /// Mirrors all objects of a kind.
    pub fn all(client: Client, summarize: fn(K) -> V) -> Self {
        let events = retry::watch(Api::all(client), Config::default());
        Self::new(events, move |object| Some(summarize(object)))
    }

    /// Mirrors those objects of a watch that have a summary.
    pub fn new(
        events: BoxStream<'static, Event<K>>,
        summarize: impl Fn(K) -> Option<V> + Send + 'static,
    ) -> Self {
        Self {
            events,
            summarize: Box::new(summarize),
            store: Store::new(),
        }
    }

    /// Returns when a summary has changed. Cancel-safe.
    pub async fn changed(&mut self) {
        let key = |object: &K| match object.namespace().filter(|namespace| !namespace.is_empty()) {
            Some(namespace) => format!("{namespace}/{}", object.name_any()),
            None => object.name_any(),
        };
        while let Some(event) = self.events.next().await {
            if self.store.apply(event, key, &self.summarize) {
                return;
            }
        }
        std::future::pending().await
    }
}
