//! List and watch of one collection, as objects or as table rows. kube's watcher cannot ask for tables.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::{AsyncBufReadExt as _, StreamExt as _};
use serde_json::Value;
use tokio::time::Instant;

use super::{Feed, RETRY_INTERVAL};
use crate::{
    api::{Api, Failure, JSON, url},
    object::Object as _,
};

const PAGE_SIZE: &str = "500";
const WATCH_SECONDS: u64 = 300;
/// Between lists of a collection that is forbidden or not served.
const RECHECK_INTERVAL: Duration = Duration::from_secs(15);
/// The shortest time between lists of a table that shows seconds, and of any other table.
const TABLE_INTERVAL: Duration = Duration::from_secs(2);
const SLOW_TABLE_INTERVAL: Duration = Duration::from_secs(30);
/// The pause between lists of a table is at least this multiple of the time that one takes.
const TABLE_PAUSE_FACTOR: u32 = 20;

/// The form in which the server sends the objects of a collection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Representation {
    /// Whole objects.
    Objects,
    /// Only their metadata.
    Metadata,
    /// The rows that `kubectl get` prints.
    Table,
}

impl Representation {
    /// Returns the `Accept` header of a list.
    pub(super) fn for_list(self) -> &'static str {
        match self {
            Self::Objects => JSON,
            Self::Metadata => "application/json;as=PartialObjectMetadataList;v=v1;g=meta.k8s.io",
            Self::Table => "application/json;as=Table;v=v1;g=meta.k8s.io,application/json",
        }
    }

    fn for_watch(self) -> &'static str {
        match self {
            Self::Metadata => "application/json;as=PartialObjectMetadata;v=v1;g=meta.k8s.io",
            other => other.for_list(),
        }
    }
}

/// The objects of one list and watch.
#[derive(Clone, Default)]
pub struct Collection {
    /// Column definitions, if this is a table. Each object is then `{metadata, cells}`.
    pub columns: Vec<Value>,
    /// The objects by `namespace/name`, which is the order of the server's lists.
    objects: BTreeMap<String, Arc<Value>>,
}

impl Collection {
    /// Iterates in the order in which `kubectl get` prints.
    pub fn iter(&self) -> impl Iterator<Item = &Value> {
        self.objects.values().map(|object| &**object)
    }

    /// Iterates over one namespace, or over all for an empty one.
    pub(crate) fn within(&self, namespace: &str) -> impl Iterator<Item = &Arc<Value>> {
        let prefix = if namespace.is_empty() {
            String::new()
        } else {
            format!("{namespace}/")
        };
        let rest = self.objects.range(prefix.clone()..);
        rest.take_while(move |(key, _)| key.starts_with(&prefix))
            .map(|(_, object)| object)
    }

    /// Finds an object. The namespace of a cluster-scoped object is empty.
    pub fn get(&self, namespace: &str, name: &str) -> Option<&Arc<Value>> {
        self.objects.get(&format!("{namespace}/{name}"))
    }

    /// Adds or replaces an object, without its `managedFields`.
    fn insert(&mut self, mut object: Value) {
        if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
            metadata.remove("managedFields");
        }
        self.objects.insert(object.key(), Arc::new(object));
    }

    /// Whether a cell of this table has a duration that ends in seconds, such as `5m3s` or `2 (9s ago)`.
    fn shows_seconds(&self) -> bool {
        let cells = self
            .iter()
            .flat_map(|row| row.items("cells"))
            .filter_map(Value::as_str);
        let mut words = cells.flat_map(|cell| cell.split(' '));
        words.any(|word| {
            word.strip_suffix('s')
                .is_some_and(|rest| rest.ends_with(|c: char| c.is_ascii_digit()))
        })
    }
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
    pub representation: Representation,
}

impl Source {
    /// Keeps the feed current. A collection that can be listed but not watched ends up being polled.
    pub(super) async fn run(&self, feed: &Feed<Collection>) {
        loop {
            let mut pause = RETRY_INTERVAL;
            let started = Instant::now();
            match self.list().await {
                Ok((collection, version)) => {
                    let list_time = started.elapsed();
                    feed.update(|data| *data = collection);
                    tokio::select! {
                        () = self.follow(feed, version) => {}
                        () = outdated(feed, list_time), if self.representation == Representation::Table => continue,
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

    /// Applies changes until the collection must be listed again.
    async fn follow(&self, feed: &Feed<Collection>, mut version: String) {
        let limit = Duration::from_secs(WATCH_SECONDS + 10);
        while let Ok(Some(())) = tokio::time::timeout(limit, self.watch(feed, &mut version)).await {
            // The server ends a watch when the columns change.
            if self.representation == Representation::Table {
                return;
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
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
            let mut page = self
                .api
                .get_as(&url(&self.path, query), self.representation.for_list())
                .await?;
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
        let mut lines = self
            .api
            .stream(&path, self.representation.for_watch())
            .await
            .ok()?
            .lines();
        while let Some(line) = lines.next().await {
            let mut event: Value = serde_json::from_str(&line.ok()?).ok()?;
            let mut object = take(&mut event, "object");
            let objects = if is_table(&object) {
                let columns = object.items("columnDefinitions");
                if !columns.is_empty() && columns != feed.peek().columns {
                    return None;
                }
                take_objects(&mut object)
            } else {
                vec![object]
            };
            for object in objects {
                object.text("metadata.resourceVersion").clone_into(version);
                match event.text("type") {
                    "ADDED" | "MODIFIED" => feed.update(|data| data.insert(object)),
                    "DELETED" => feed.update(|data| {
                        data.objects.remove(&object.key());
                    }),
                    "BOOKMARK" => {}
                    _ => return None,
                }
            }
        }
        (!version.is_empty()).then_some(())
    }
}

/// Waits until a table is due to be listed again. The server prints ages and durations into the cells, and
/// sends no event when they advance.
async fn outdated(feed: &Feed<Collection>, list_time: Duration) {
    let listed = Instant::now();
    loop {
        tokio::time::sleep(TABLE_INTERVAL.max(list_time * TABLE_PAUSE_FACTOR)).await;
        if listed.elapsed() >= SLOW_TABLE_INTERVAL || feed.peek().shows_seconds() {
            return;
        }
    }
}
