//! Events that nobody has written for an hour go, as in Kubernetes (`--event-ttl`).
//!
//! There may be more of them than of all else. So they have no cache: now and then all are looked through, some at a time, in the bytes
//! that the store has.

use std::time::Duration;

use futures::{StreamExt as _, stream};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::{api::core::v1::Event, apimachinery::pkg::apis::meta::v1::ObjectMeta};
use serde::Deserialize;

use crate::{
    DeleteOptions, WatchEvent,
    machinery::{self, Client, ROUND, Worker, resource_of},
};

/// How long an event is kept after it was last written.
const KEPT: SignedDuration = SignedDuration::from_hours(1);
/// A full look this often.
const PERIOD: Duration = Duration::from_secs(5 * 60);
/// Events deleted at the same time: they share log writes.
const PARALLEL: usize = 32;

/// The controller.
pub struct Controller {
    client: Client,
}

impl machinery::Controller for Controller {
    async fn run(&self, _worker: &Worker) {
        loop {
            self.look().await;
            tokio::time::sleep(PERIOD).await;
        }
    }
}

impl Controller {
    /// Needs no listeners.
    pub fn new(client: Client) -> Self {
        Self { client }
    }

    async fn look(&self) {
        let mut events = self.client.api.watch(resource_of::<Event>(), |_| true);
        while let Some(batch) = events.next().await {
            let before = self.client.now() - KEPT;
            let listed = batch.iter().filter_map(|event| match event {
                WatchEvent::Applied(json) => metadata(json),
                _ => None,
            });
            let expired: Vec<_> = listed.filter(|m| last_write(m) <= Some(before)).collect();
            let deletes = stream::iter(expired);
            deletes
                .for_each_concurrent(PARALLEL, |event| self.delete(event))
                .await;
            if batch.iter().any(|event| matches!(event, WatchEvent::Synced)) {
                return;
            }
            // Nobody waits for this.
            tokio::time::sleep(ROUND).await;
        }
    }

    async fn delete(&self, event: ObjectMeta) {
        let (namespace, name) = (
            event.namespace.unwrap_or_default(),
            event.name.unwrap_or_default(),
        );
        // Whoever has written it meanwhile has changed its revision.
        let options = DeleteOptions {
            uid: event.uid,
            resource_version: event.resource_version,
            ..DeleteOptions::default()
        };
        let resource = resource_of::<Event>();
        if let Err(error) = self
            .client
            .api
            .delete(resource, &namespace, &name, &options)
            .await
        {
            tracing::debug!(namespace, name, %error, "expired event not deleted");
        }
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

/// By the clock of the API server: what an event itself says of its times, in one form or the other, is by that of a node.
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
