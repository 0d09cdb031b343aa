//! List and watch of one collection, as objects or as table rows. kube's watcher cannot ask for tables.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::{AsyncBufReadExt as _, StreamExt as _};
use serde_json::Value;

use super::{Feed, RETRY_INTERVAL};
use crate::{
    api::{Api, Failure, url},
    object::Object as _,
};

const PAGE_SIZE: &str = "500";
const WATCH_SECONDS: u64 = 300;
/// Between lists of a collection that is forbidden or not served.
const RECHECK_INTERVAL: Duration = Duration::from_secs(15);

/// The objects of one list and watch.
#[derive(Clone, Default)]
pub struct Collection {
    /// Column definitions, if this is a table. Each object is then `{metadata, cells}`.
    pub columns: Vec<Value>,
    objects: BTreeMap<(String, String), Arc<Value>>,
}

impl Collection {
    /// Iterates by namespace, then name.
    pub fn iter(&self) -> impl Iterator<Item = &Value> {
        self.objects.values().map(|object| &**object)
    }

    /// Iterates over one namespace, or over all for an empty one.
    pub(crate) fn within(&self, namespace: &str) -> impl Iterator<Item = &Arc<Value>> {
        let rest = self.objects.range((namespace.to_owned(), String::new())..);
        rest.take_while(move |(key, _)| namespace.is_empty() || key.0 == namespace)
            .map(|(_, object)| object)
    }

    /// Finds an object. The namespace of a cluster-scoped object is empty.
    pub fn get(&self, namespace: &str, name: &str) -> Option<&Arc<Value>> {
        self.objects.get(&(namespace.to_owned(), name.to_owned()))
    }

    /// Adds or replaces an object, without its `managedFields`.
    fn insert(&mut self, mut object: Value) {
        if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
            metadata.remove("managedFields");
        }
        self.objects.insert(key(&object), Arc::new(object));
    }
}

fn key(object: &Value) -> (String, String) {
    (object.namespace().to_owned(), object.name().to_owned())
}

fn take(document: &mut Value, field: &str) -> Value {
    document.get_mut(field).map(Value::take).unwrap_or_default()
}

fn is_table(document: &Value) -> bool {
    document["kind"] == "Table" && document["apiVersion"] == "meta.k8s.io/v1"
}

/// Takes the objects out of a list or a table.
fn take_objects(document: &mut Value) -> Vec<Value> {
    let field = if is_table(document) { "rows" } else { "items" };
    let Value::Array(items) = take(document, field) else {
        return Vec::new();
    };
    if field == "items" {
        return items;
    }
    let flatten = |mut row: Value| {
        let metadata = take(&mut take(&mut row, "object"), "metadata");
        Value::from_iter([("metadata", metadata), ("cells", take(&mut row, "cells"))])
    };
    items.into_iter().map(flatten).collect()
}

pub struct Source {
    pub api: Api,
    pub path: String,
    pub fields: String,
    pub accept: &'static str,
}

impl Source {
    /// Keeps the feed current. A collection that can be listed but not watched ends up being polled.
    pub(super) async fn run(&self, feed: &Feed<Collection>) {
        loop {
            let mut pause = RETRY_INTERVAL;
            match self.list().await {
                Ok((collection, mut version)) => {
                    feed.update(|data| *data = collection);
                    let limit = Duration::from_secs(WATCH_SECONDS + 10);
                    while let Ok(Some(())) = tokio::time::timeout(limit, self.watch(feed, &mut version)).await
                    {
                        tokio::time::sleep(Duration::from_secs(1)).await;
                    }
                }
                Err(failure) => {
                    if matches!(failure, Failure::Forbidden(_) | Failure::NotFound(_)) {
                        pause = RECHECK_INTERVAL;
                    }
                    feed.fail(failure);
                }
            }
            tokio::time::sleep(pause).await;
        }
    }

    async fn list(&self) -> Result<(Collection, String), Failure> {
        let mut collection = Collection::default();
        let mut next = String::new();
        loop {
            let query = [
                ("fieldSelector", &*self.fields),
                ("limit", PAGE_SIZE),
                ("continue", &next),
            ];
            let mut page = self.api.get_as(&url(&self.path, query), self.accept).await?;
            if collection.columns.is_empty() {
                collection.columns = page.items("columnDefinitions").to_vec();
            }
            for object in take_objects(&mut page) {
                collection.insert(object);
            }
            next = page.text("metadata.continue").to_owned();
            if next.is_empty() {
                return Ok((collection, page.text("metadata.resourceVersion").to_owned()));
            }
        }
    }

    /// Applies events until the server ends the watch. `None` means that the collection must be listed again.
    async fn watch(&self, feed: &Feed<Collection>, version: &mut String) -> Option<()> {
        let query = [
            ("watch", "true"),
            ("allowWatchBookmarks", "true"),
            ("fieldSelector", &self.fields),
            ("resourceVersion", version),
            ("timeoutSeconds", &WATCH_SECONDS.to_string()),
        ];
        let path = url(&self.path, query);
        // Any failure ends the watch. The caller then lists again, and reports it if that fails too.
        let mut lines = self.api.stream(&path, self.accept).await.ok()?.lines();
        while let Some(line) = lines.next().await {
            let mut event: Value = serde_json::from_str(&line.ok()?).ok()?;
            let mut object = take(&mut event, "object");
            let objects = if is_table(&object) {
                take_objects(&mut object)
            } else {
                vec![object]
            };
            for object in objects {
                object.text("metadata.resourceVersion").clone_into(version);
                match event.text("type") {
                    "ADDED" | "MODIFIED" => feed.update(|data| data.insert(object)),
                    "DELETED" => feed.update(|data| {
                        data.objects.remove(&key(&object));
                    }),
                    "BOOKMARK" => {}
                    _ => return None,
                }
            }
        }
        (!version.is_empty()).then_some(())
    }
}
