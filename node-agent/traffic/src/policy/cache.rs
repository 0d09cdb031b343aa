//! A watch with a cache of its objects.

use std::{collections::BTreeMap, fmt::Debug};

use futures::{StreamExt as _, stream::BoxStream};
use kube::{
    Api, Resource, ResourceExt as _,
    runtime::watcher::{Config, Event},
};
use serde::de::DeserializeOwned;

/// Returns the value to cache for an object, if any.
type Summarize<K, V> = Box<dyn Fn(&K) -> Option<V> + Send>;

/// The cached objects of one kind, by namespace and name. Dropping the cache ends the watch.
pub(super) struct WatchCache<K, V> {
    events: BoxStream<'static, Event<K>>,
    pub objects: BTreeMap<String, V>,
    listing: BTreeMap<String, V>,
    pub is_listed: bool,
    keep: Summarize<K, V>,
}

impl<K, V: PartialEq> WatchCache<K, V>
where
    K: Resource<DynamicType = ()> + Clone + DeserializeOwned + Debug + Send + 'static,
{
    pub fn watch(api: Api<K>, config: Config, keep: impl Fn(&K) -> Option<V> + Send + 'static) -> Self {
        Self::of(skiff_node_client::retry::watch(api, config), keep)
    }

    pub fn of(events: BoxStream<'static, Event<K>>, keep: impl Fn(&K) -> Option<V> + Send + 'static) -> Self {
        Self {
            events,
            objects: BTreeMap::new(),
            listing: BTreeMap::new(),
            is_listed: false,
            keep: Box::new(keep),
        }
    }

    /// Applies the next event, and returns whether the cache changed. Cancel-safe.
    pub async fn next(&mut self) -> bool {
        let key = |object: &K| match object.namespace().filter(|namespace| !namespace.is_empty()) {
            Some(namespace) => format!("{namespace}/{}", object.name_any()),
            None => object.name_any(),
        };
        let Some(event) = self.events.next().await else {
            return std::future::pending().await;
        };
        match event {
            Event::Init => {
                self.listing.clear();
                false
            }
            Event::InitApply(object) => {
                self.listing
                    .extend((self.keep)(&object).map(|kept| (key(&object), kept)));
                false
            }
            Event::InitDone => {
                let new = std::mem::take(&mut self.listing);
                let changed = !self.is_listed || new != self.objects;
                self.objects = new;
                self.is_listed = true;
                changed
            }
            Event::Apply(object) => {
                let key = key(&object);
                match (self.keep)(&object) {
                    Some(kept) if self.objects.get(&key) == Some(&kept) => false,
                    Some(kept) => {
                        self.objects.insert(key, kept);
                        true
                    }
                    None => self.objects.remove(&key).is_some(),
                }
            }
            Event::Delete(object) => self.objects.remove(&key(&object)).is_some(),
        }
    }
}
