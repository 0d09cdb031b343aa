//! List and watch of one collection, as objects or as table rows. kube's watcher cannot ask for tables.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::{AsyncBufReadExt as _, StreamExt as _};
use serde_json::Value;
use tokio::time::Instant;

use super::{Feed, Lookup, RETRY_INTERVAL, lookup::Indexes};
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
    indexes: Indexes,
}

impl Collection {
    /// Iterates in the order in which `kubectl get` prints.
    pub fn iter(&self) -> impl Iterator<Item = &Value> {
        self.objects.values().map(|object| &**object)
    }

    /// Iterates over one namespace, or over all for an empty one.
    pub(crate) fn within<'a>(&'a self, namespace: &str) -> impl Iterator<Item = &'a Arc<Value>> + use<'a> {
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

    /// Iterates over the matching objects of a namespace, in the order of [`Self::iter`]. Only for
    /// [`Lookup::All`] does an empty namespace stand for all.
    pub fn find<'a>(&'a self, namespace: &str, lookup: Lookup) -> impl Iterator<Item = &'a Arc<Value>> {
        let candidates: Box<dyn Iterator<Item = &'a Arc<Value>> + 'a> = match lookup {
            Lookup::Named(name) => Box::new(self.get(namespace, name).into_iter()),
            _ => self
                .indexes
                .candidates(namespace, lookup, self.objects.values())
                .unwrap_or_else(|| Box::new(self.within(namespace))),
        };
        candidates.filter(move |object| lookup.matches(object))
    }

    /// Whether [`Self::find`] finds an object.
    pub(crate) fn has(&self, namespace: &str, lookup: Lookup) -> bool {
        self.find(namespace, lookup).next().is_some()
    }

    /// Adds or replaces an object, without its `managedFields`.
    fn insert(&mut self, mut object: Value) {
        if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
            metadata.remove("managedFields");
        }
        self.objects.insert(object.key(), Arc::new(object));
        self.indexes = Indexes::default();
    }

    fn remove(&mut self, object: &Value) {
        self.objects.remove(&object.key());
        self.indexes = Indexes::default();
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
                    "DELETED" => feed.update(|data| data.remove(&object)),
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

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn names(collection: &Collection, lookup: Lookup) -> Vec<String> {
        Vec::from_iter(collection.find("n", lookup).map(|object| object.name().into()))
    }

    #[test]
    fn an_index_finds_what_a_scan_finds_in_the_same_order() {
        let labels = [
            json!(null),
            json!({"a": "2"}),
            json!({"a": "1"}),
            json!({"a": "1", "b": ""}),
            json!({"b": "1"}),
        ];
        let expression = |operator, values: &[&str]| {
            let expression = json!({"key": "a", "operator": operator, "values": values});
            json!({"matchExpressions": [expression]})
        };
        let mut selectors = vec![
            json!(null),
            expression("In", &["1", "2", "1"]),
            expression("In", &[]),
            expression("NotIn", &["1"]),
            expression("Exists", &[]),
            expression("DoesNotExist", &[]),
        ];
        selectors.extend(labels.iter().map(|labels| json!({"matchLabels": labels})));
        let services = labels.clone().map(|labels| json!({"spec": {"selector": labels}}));
        let mut collection = Collection::default();
        for namespace in ["m", "n", "n-2"] {
            for (name, (selector, labels)) in selectors.iter().zip(labels.iter().cycle()).enumerate() {
                let metadata = json!({"namespace": namespace, "name": name.to_string(), "labels": labels});
                let spec = json!({"selector": selector, "template": {"metadata": metadata}});
                collection.insert(json!({"metadata": metadata, "spec": spec}));
            }
        }
        let lookups = (selectors.iter().map(Lookup::SelectedBy))
            .chain(labels.iter().map(Lookup::Selecting))
            .chain(services.iter().map(Lookup::PodsBehind))
            .chain(services.iter().map(Lookup::WorkloadsBehind));
        for (number, lookup) in lookups.enumerate() {
            let scanned = collection.within("n").filter(|object| lookup.matches(object));
            let expected = Vec::from_iter(scanned.map(|object| object.name()));
            assert_eq!(names(&collection, lookup), expected, "lookup {number}");
        }
    }

    #[test]
    fn an_index_follows_the_changes_of_its_collection() {
        let pod = |name, app| json!({"metadata": {"namespace": "n", "name": name, "labels": {"app": app}}});
        let lookup = Lookup::Labelled("app", "web");
        let mut collection = Collection::default();
        collection.insert(pod("a", "web"));
        collection.insert(pod("b", "db"));
        assert_eq!(names(&collection, lookup), ["a"]);
        collection.insert(pod("b", "web"));
        assert_eq!(names(&collection, lookup), ["a", "b"]);
        collection.remove(&pod("a", "web"));
        assert_eq!(names(&collection, lookup), ["b"]);
    }
}
