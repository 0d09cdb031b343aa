//! Writes the statuses of Gateway API objects, each update once. Namespaces are served round robin.

use std::{collections::HashMap, fmt, sync::Arc};

use parking_lot::Mutex;
use serde_json::json;
use skiff_gateway::Update;

use super::resource;
use crate::{
    Api,
    machinery::{Key, Outcome, Queue, Worker, client::api_error, queue::QueueKey},
};

const PARALLEL: usize = 8;

/// An object whose status is to be written.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Target {
    group: String,
    key: Key,
    uid: String,
}

impl QueueKey for Target {
    fn tenant(&self) -> &str {
        &self.key.namespace
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.key.fmt(f)
    }
}

/// Writes the updates that it is given, in groups that their sources replace as a whole.
#[derive(Default)]
pub struct Writer {
    queue: Queue<Target>,
    /// The updates by group and UID. An update stays in the resolution until the watch shows its result, and
    /// forever if an older CRD prunes one of its fields. Therefore only a changed update is written again.
    groups: Mutex<HashMap<String, HashMap<String, Arc<Update>>>>,
}

impl Writer {
    pub fn set(&self, group: &str, updates: impl IntoIterator<Item = Arc<Update>>) {
        let mut groups = self.groups.lock();
        let before = groups.remove(group).unwrap_or_default();
        let mut after = HashMap::new();
        for update in updates {
            let meta = &update.meta;
            if before.get(&meta.uid) != Some(&update) {
                self.queue.add(Target {
                    group: group.to_owned(),
                    key: Key::new(&meta.namespace, &meta.name),
                    uid: meta.uid.clone(),
                });
            }
            after.insert(meta.uid.clone(), update);
        }
        if !after.is_empty() {
            groups.insert(group.to_owned(), after);
        }
    }

    /// Drops the updates of the groups for which `exists` is false.
    pub fn retain(&self, exists: impl Fn(&str) -> bool) {
        self.groups.lock().retain(|group, _| exists(group));
    }

    /// Writes until the future is dropped.
    pub async fn run(&self, worker: &Worker, api: &dyn Api) {
        worker
            .process(&self.queue, PARALLEL, Vec::new, |target| self.write(api, target))
            .await;
    }

    async fn write(&self, api: &dyn Api, target: Target) -> Outcome {
        let update = self
            .groups
            .lock()
            .get(&target.group)
            .and_then(|group| group.get(&target.uid).cloned());
        let Some(Update { kind, meta, status }) = update.as_deref() else {
            return Ok(None);
        };
        let resource = resource(*kind);
        let namespace = &meta.namespace;
        let name = &meta.name;
        let patch = json!({"metadata": {"resourceVersion": meta.resource_version}, "status": status});
        match api.patch(resource, namespace, name, "status", &patch).await {
            // After a conflict or a deletion, a new resolution follows, so no retry is needed.
            Err(error) if !matches!(error.code, 404 | 409) => {
                Err(api_error("patch", resource, namespace, name)(error))
            }
            _ => Ok(None),
        }
    }
}
