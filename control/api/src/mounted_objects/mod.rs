//! Tells each node which ConfigMaps and Secrets of its pods' volumes have changed.
//! `skiff_protocol::mounted_objects` describes the lines.
//!
//! ```text
//! store ─► Hub::run (two watches) ─► index (object ─► outboxes) ─► authorizer ─► response
//! ```
//!
//! A node may subscribe to any name, but is told only of objects that it may read at that moment. No change
//! is lost by that: a pod that is bound later reads its objects when it starts.

mod index;
#[cfg(test)]
mod tests;

use std::{convert::Infallible, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use http::{Method, Response};
use parking_lot::Mutex;
use skiff_auth::{Attributes, User};
use skiff_protocol::mounted_objects::{ABSENT, HEARTBEAT, Kind, MAX_OBJECTS, Object, Subscription};
use skiff_store::{Watch, key};
use tokio::{
    task::coop::consume_budget,
    time::{Instant, sleep, timeout, timeout_at},
};
use tokio_util::sync::CancellationToken;

use self::index::{Inbox, Index};
use crate::{
    request::{Call, body},
    response::{self, Body},
    status::Status,
    storage::Storage,
};

/// The pause after a round of changes. It bounds the wake-ups of the hub, and the lines of each stream.
const ROUND_PAUSE: Duration = Duration::from_millis(20);

/// The streams of all nodes. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Hub {
    storage: Storage,
    stop: CancellationToken,
    index: Arc<Mutex<Index>>,
}

impl Hub {
    pub(crate) fn new(storage: Storage, stop: CancellationToken) -> Self {
        Self {
            storage,
            stop,
            index: Arc::default(),
        }
    }

    /// Passes the store's changes to the streams, until the store closes.
    pub(crate) async fn run(self) {
        loop {
            let Err(error) = self.follow().await;
            if matches!(error, skiff_store::Error::Closed(_)) {
                return;
            }
            tracing::warn!(%error, "missed changes of mounted objects; nodes open their streams again");
            sleep(ROUND_PAUSE).await;
        }
    }

    async fn follow(&self) -> Result<Infallible, skiff_store::Error> {
        let store = self.storage.store();
        let watch = |kind| store.watch(&key::prefix("", plural(kind), None), store.revision());
        let mut config_maps = watch(Kind::ConfigMap)?;
        let mut secrets = watch(Kind::Secret)?;
        // A stream that is older than the watches may have missed a change.
        self.index.lock().end_streams();
        let mut delay = None;
        loop {
            tokio::select! {
                changed = config_maps.changed() => changed?,
                changed = secrets.changed() => changed?,
                () = sleep(delay.unwrap_or_default()), if delay.is_some() => {}
            }
            self.note_changes(Kind::ConfigMap, &mut config_maps).await?;
            self.note_changes(Kind::Secret, &mut secrets).await?;
            delay = self.index.lock().deliver();
            sleep(ROUND_PAUSE).await;
        }
    }

    async fn note_changes(&self, kind: Kind, watch: &mut Watch) -> Result<(), skiff_store::Error> {
        let prefix = key::prefix("", plural(kind), None);
        let now = self.storage.store().revision();
        while watch.progress() < now {
            for event in watch.read(usize::MAX)? {
                let path = String::from_utf8_lossy(&event.entry.key[prefix.len()..]);
                if let Some((namespace, name)) = path.split_once('/') {
                    self.index.lock().note(kind, namespace, name);
                }
            }
            consume_budget().await;
        }
        Ok(())
    }

    /// Answers a node's subscription with a stream of changes.
    pub(crate) async fn answer(&self, call: Call) -> Result<Response<Body>, Status> {
        let Some(node) = call.user.node() else {
            return Err(Status::denied("only nodes may subscribe to mounted objects"));
        };
        if call.request.method() != Method::POST {
            return Err(Status::method_not_allowed());
        }
        let subscription: Subscription = serde_json::from_slice(&body::read(call.request.into_body()).await?)
            .map_err(|error| Status::bad_request(format!("invalid subscription: {error}")))?;
        if subscription.len() > MAX_OBJECTS {
            let message = format!("a subscription may have at most {MAX_OBJECTS} objects");
            return Err(Status::bad_request(message));
        }
        self.storage.fresh(None).await?;
        // The stream joins before the revisions are compared, so that no change falls in between.
        let objects = subscription.iter().map(|(object, _)| object);
        let inbox = self.index.lock().join(node, objects);
        let subscriber = Subscriber {
            hub: self.clone(),
            user: Arc::clone(&call.user),
            inbox,
        };
        let outdated = subscription.into_iter().filter_map(|(object, held)| {
            let key = key::object("", plural(object.kind), &object.namespace, &object.name);
            let entry = self.storage.store().get(&key);
            (entry.map_or(ABSENT, |entry| entry.mod_revision) != held).then(|| Arc::new(object))
        });
        let first = line(&subscriber.readable(outdated.collect()).await);
        let changes = stream::unfold(subscriber, async |mut subscriber| {
            Some((subscriber.next_line().await?, subscriber))
        });
        let end = timeout(response::stream_lifetime(), self.stop.clone().cancelled_owned());
        let lines = stream::iter([first]).chain(changes).take_until(end);
        Ok(response::json_lines(lines))
    }
}

/// One stream's place in the index, until it is dropped.
struct Subscriber {
    hub: Hub,
    user: Arc<User>,
    inbox: Inbox,
}

impl Subscriber {
    /// Waits for changes or for the heartbeat. Returns `None` if the stream must end.
    async fn next_line(&mut self) -> Option<Bytes> {
        let heartbeat = Instant::now() + HEARTBEAT;
        while let Ok(changed) = timeout_at(heartbeat, self.inbox.next()).await {
            let objects = self.readable(changed?).await;
            if !objects.is_empty() {
                return Some(line(&objects));
            }
        }
        // The silence of a member that is cut off, or whose disk is full, must not pass for "no changes".
        self.hub.storage.fresh(None).await.ok()?;
        Some(line(&[]))
    }

    /// Returns those of `objects` that the node may read.
    async fn readable(&self, objects: Vec<Arc<Object>>) -> Vec<Object> {
        let mut readable = Vec::new();
        for object in objects {
            let what = Attributes {
                verb: "get",
                resource: plural(object.kind),
                namespace: &object.namespace,
                name: &object.name,
                ..Attributes::default()
            };
            if self.hub.storage.authorize(&self.user, &what).is_allowed() {
                readable.push(Arc::unwrap_or_clone(object));
            }
            consume_budget().await;
        }
        readable
    }
}

impl Drop for Subscriber {
    fn drop(&mut self) {
        self.hub.index.lock().leave(self.inbox.id);
    }
}

fn plural(kind: Kind) -> &'static str {
    match kind {
        Kind::ConfigMap => "configmaps",
        Kind::Secret => "secrets",
    }
}

fn line(objects: &[Object]) -> Bytes {
    format!("{}\n", serde_json::json!(objects)).into()
}
