//! Follows a resource, and keeps a summary of each object.

use std::collections::BTreeMap;

use futures::{StreamExt as _, stream::BoxStream};
use serde_json::Value;
use skiff_control_client::WatchEvent;
use skiff_formats::json::text;

/// Namespace and name.
pub type Key = (String, String);

pub struct Mirror<T> {
    pub objects: BTreeMap<Key, T>,
    /// Whether `objects` is complete.
    pub is_synced: bool,
    events: BoxStream<'static, Vec<WatchEvent>>,
    summarize: fn(&Value) -> Option<T>,
}

impl<T: PartialEq> Mirror<T> {
    pub fn new(events: BoxStream<'static, Vec<WatchEvent>>, summarize: fn(&Value) -> Option<T>) -> Self {
        Self {
            objects: BTreeMap::new(),
            is_synced: false,
            events: events.fuse().boxed(),
            summarize,
        }
    }

    /// Waits until a summary or `is_synced` has changed. Cancel-safe.
    pub async fn changed(&mut self) {
        while let Some(batch) = self.events.next().await {
            let mut has_changed = false;
            for event in batch {
                has_changed |= self.apply(&event);
            }
            if has_changed {
                return;
            }
        }
        std::future::pending().await
    }

    fn apply(&mut self, event: &WatchEvent) -> bool {
        match event {
            WatchEvent::Listing => {
                self.objects.clear();
                self.is_synced = false;
            }
            WatchEvent::Synced => self.is_synced = true,
            WatchEvent::Applied(json) | WatchEvent::Deleted(json) => {
                // The API server sends only valid JSON.
                let object: Value = serde_json::from_slice(json).unwrap_or_default();
                let key: Key = ["metadata.namespace", "metadata.name"]
                    .map(|path| text(&object, path).to_owned())
                    .into();
                let summary = match event {
                    WatchEvent::Applied(_) => (self.summarize)(&object),
                    _ => None,
                };
                if self.objects.get(&key) == summary.as_ref() {
                    return false;
                }
                match summary {
                    Some(summary) => self.objects.insert(key, summary),
                    None => self.objects.remove(&key),
                };
            }
        }
        true
    }
}
