//! A local copy of all objects of one kind.

use std::{collections::BTreeMap, fmt::Debug};

use futures::{StreamExt as _, stream::BoxStream};
use kube::{
    Api, Client, Resource, ResourceExt as _,
    runtime::watcher::{self, Event},
};
use serde::de::DeserializeOwned;

/// Holds a summary `V` of each object, by `namespace/name` or by name. The watch starts at the first call of
/// [`Self::changed`].
pub(crate) struct Mirror<K, V> {
    events: BoxStream<'static, Event<K>>,
    summarize: fn(K) -> V,
    listing: BTreeMap<String, V>,
    /// `None` until the first list is complete.
    pub objects: Option<BTreeMap<String, V>>,
}

impl<K, V: PartialEq> Mirror<K, V>
where
    K: Resource<DynamicType = ()> + Clone + DeserializeOwned + Debug + Send + 'static,
{
    pub fn new(client: Client, summarize: fn(K) -> V) -> Self {
        Self {
            events: skiff_node_client::retry::watch(Api::all(client), watcher::Config::default()),
            summarize,
            listing: BTreeMap::new(),
            objects: None,
        }
    }

    /// Returns when a summary has changed. Cancel-safe.
    pub async fn changed(&mut self) {
        while let Some(event) = self.events.next().await {
            if self.apply(event) {
                return;
            }
        }
        std::future::pending().await
    }

    fn apply(&mut self, event: Event<K>) -> bool {
        let key = |object: &K| match object.namespace() {
            Some(namespace) => format!("{namespace}/{}", object.name_any()),
            None => object.name_any(),
        };
        match event {
            Event::Init => self.listing.clear(),
            Event::InitApply(object) => {
                self.listing.insert(key(&object), (self.summarize)(object));
            }
            Event::InitDone => {
                self.objects = Some(std::mem::take(&mut self.listing));
                return true;
            }
            Event::Apply(object) => {
                let key = key(&object);
                let objects = self.objects.get_or_insert_default();
                let new = (self.summarize)(object);
                // An equal summary is not replaced, because readers detect changes by pointer.
                if objects.get(&key) != Some(&new) {
                    objects.insert(key, new);
                    return true;
                }
            }
            Event::Delete(object) => {
                let objects = self.objects.get_or_insert_default();
                return objects.remove(&key(&object)).is_some();
            }
        }
        false
    }
}
