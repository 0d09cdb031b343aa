//! Deletes Events an hour after their last write, as Kubernetes does (`--event-ttl`).
//!
//! Events may outnumber all other objects, so they have no cache: a periodic sweep reads the store's bytes in
//! batches.

use std::{fmt, sync::Arc, time::Duration};

use futures::StreamExt as _;
use jiff::Timestamp;
use k8s_openapi::{api::core::v1::Event, apimachinery::pkg::apis::meta::v1::ObjectMeta};
use serde::Deserialize;
use skiff_tasks::retention;

use crate::{
    DeleteOptions, WatchEvent,
    machinery::{self, COALESCE_DELAY, Client, Key, Outcome, Queue, Worker, queue::QueueKey, resource_of},
};

/// How long an event is kept after it was last written.
const EVENT_TTL: Duration = Duration::from_hours(1);
/// The interval between sweeps.
const PERIOD: Duration = Duration::from_secs(5 * 60);
/// Events deleted at the same time: they share log writes.
const PARALLEL: usize = 32;

/// An Event to delete, unless it has been written since.
#[derive(PartialEq, Eq, Hash)]
struct ExpiredEvent {
    key: Key,
    uid: Option<String>,
    resource_version: Option<String>,
}

impl QueueKey for Arc<ExpiredEvent> {
    fn tenant(&self) -> &str {
        &self.key.namespace
    }
}

impl fmt::Display for ExpiredEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.key.fmt(f)
    }
}

pub struct Controller {
    client: Client,
    queue: Queue<Arc<ExpiredEvent>>,
}

impl machinery::Controller for Controller {
    async fn run(&self, worker: &Worker) {
        let sweeps = async {
            loop {
                self.sweep().await;
                tokio::time::sleep(retention::lifetime(PERIOD)).await;
            }
        };
        tokio::join!(
            sweeps,
            worker.process(&self.queue, PARALLEL, Vec::new, |event| self.delete(event))
        );
    }
}

impl Controller {
    /// Needs no listeners.
    pub fn new(client: Client) -> Self {
        Self {
            client,
            queue: Queue::default(),
        }
    }

    async fn sweep(&self) {
        let mut events = self.client.api.watch(resource_of::<Event>(), |_| true);
        while let Some(batch) = events.next().await {
            let before = self.client.now() - retention::lifetime(EVENT_TTL);
            let listed = batch.iter().filter_map(|event| match event {
                WatchEvent::Applied(json) => metadata(json),
                _ => None,
            });
            for event in listed.filter(|event| last_write(event) <= Some(before)) {
                self.queue.add(Arc::new(ExpiredEvent {
                    key: Key::new(
                        event.namespace.unwrap_or_default(),
                        event.name.unwrap_or_default(),
                    ),
                    uid: event.uid,
                    resource_version: event.resource_version,
                }));
            }
            if batch.iter().any(|event| matches!(event, WatchEvent::Synced)) {
                return;
            }
            // The sweep is not urgent, so it pauses between batches.
            tokio::time::sleep(COALESCE_DELAY).await;
        }
    }

    /// Deletes an Event. If that fails, the next sweep tries again.
    async fn delete(&self, event: Arc<ExpiredEvent>) -> Outcome {
        let options = DeleteOptions {
            uid: event.uid.clone(),
            resource_version: event.resource_version.clone(),
            ..DeleteOptions::default()
        };
        let api = &self.client.api;
        let Key { namespace, name } = &event.key;
        if let Err(error) = api
            .delete(resource_of::<Event>(), namespace, name, &options)
            .await
        {
            tracing::debug!(%error, "expired event not deleted");
        }
        Ok(None)
    }
}

fn metadata(json: &[u8]) -> Option<ObjectMeta> {
    #[derive(Deserialize)]
    struct Object {
        metadata: ObjectMeta,
    }
    let object = serde_json::from_slice::<Object>(json);
    let object = object.inspect_err(|error| tracing::warn!(%error, "event can't be decoded"));
    object.ok().map(|object| object.metadata)
}

/// Returns the time of the last write by the API server's clock. The timestamps in either form of Event come
/// from a node's clock.
fn last_write(metadata: &ObjectMeta) -> Option<Timestamp> {
    let managed = metadata.managed_fields.iter().flatten();
    let writes = managed.filter_map(|fields| fields.time.as_ref());
    writes
        .chain(&metadata.creation_timestamp)
        .map(|time| time.0)
        .max()
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::ConfigMap;
    use serde_json::json;

    use super::*;
    use crate::{machinery::Object as _, testing::Cluster};

    const MINUTE: Duration = Duration::from_secs(60);

    #[tokio::test(start_paused = true)]
    async fn an_event_goes_an_hour_after_its_last_write_in_either_form() {
        let mut cluster = Cluster::new();
        for name in ["once", "counted", "series"] {
            cluster.api.put::<Event>(
                json!({"metadata": {"namespace": "default", "name": name}, "involvedObject": {}}),
            );
        }
        cluster
            .api
            .put::<ConfigMap>(json!({"metadata": {"namespace": "default", "name": "no-event"}}));
        cluster.start();
        let names = || {
            let events = cluster.api.all::<Event>().into_iter();
            events.map(|e| e.name().to_owned()).collect::<Vec<_>>()
        };
        tokio::time::sleep(40 * MINUTE).await;
        cluster
            .api
            .change::<Event>("default", "counted", |e| e["count"] = json!(2));
        cluster.api.change::<Event>("default", "series", |e| {
            e["series"] = json!({"count": 2, "lastObservedTime": "2000-01-01T00:00:00.000000Z"});
        });
        tokio::time::sleep(19 * MINUTE).await;
        assert_eq!(names(), ["counted", "once", "series"]);
        tokio::time::sleep(7 * MINUTE).await;
        assert_eq!(names(), ["counted", "series"]);
        tokio::time::sleep(33 * MINUTE).await;
        assert_eq!(names(), ["counted", "series"]);
        tokio::time::sleep(7 * MINUTE).await;
        assert!(names().is_empty());
        assert!(cluster.api.one::<ConfigMap>("default", "no-event").is_some());
        cluster.stop().await;
    }
}
