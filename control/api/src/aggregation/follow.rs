//! Lists and watches a resource of an extension API server, for the garbage collector.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::{SinkExt as _, Stream, StreamExt as _, channel::mpsc, stream};
use http::Method;
use http_body_util::BodyExt as _;
use serde_json::{Value, json};
use skiff_auth::User;
use skiff_resources::value::{list, text};
use skiff_support::Backoff;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::client::{ExtensionResource, Extensions, read};
use crate::{dialer::Limit, request::query::percent_encode, status::Status, storage::Change};

const LIST_TIMEOUT: Duration = Duration::from_secs(60);
/// The largest event of a watch.
const MAX_EVENT: Limit = Limit::mebibytes(8);
/// A watch is opened again after this long, because a dead connection looks like an idle one.
const WATCH_TIMEOUT: Duration = Duration::from_secs(300);
const MIN_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(30);

struct Follower {
    extensions: Extensions,
    user: User,
    resource: ExtensionResource,
    changes: mpsc::Sender<Vec<Change>>,
}

impl Extensions {
    /// Follows the metadata of all objects of a resource as `user`, listing again after every failure. Never
    /// ends. Yields nothing for a resource that cannot be watched.
    pub fn follow(
        &self,
        user: User,
        resource: ExtensionResource,
    ) -> impl Stream<Item = Vec<Change>> + Send + use<> {
        let (changes, received) = mpsc::channel(0);
        let follower = Follower {
            extensions: self.clone(),
            user,
            resource,
            changes,
        };
        // Polled by the same stream, so dropping that closes the watch.
        stream::select(
            received,
            stream::once(follower.run()).filter_map(std::future::ready),
        )
    }
}

impl Follower {
    async fn run(mut self) -> Option<Vec<Change>> {
        if !self.resource.is_watchable {
            return std::future::pending().await;
        }
        let mut backoff = Backoff::new(MIN_BACKOFF, MAX_BACKOFF);
        loop {
            let started = Instant::now();
            if let Err(error) = self.list_and_watch().await {
                let ExtensionResource { group, plural, .. } = &self.resource;
                tracing::debug!(group, plural, %error, "following an aggregated resource failed");
            }
            if started.elapsed() > MAX_BACKOFF {
                backoff.reset();
            }
            sleep(backoff.next_delay()).await;
        }
    }

    async fn list_and_watch(&mut self) -> Result<(), Status> {
        let listed = timeout(LIST_TIMEOUT, async { read(self.get("").await?).await }).await;
        let listed = listed.map_err(|_| Status::unavailable("the list timed out"))??;
        let mut version = text(&listed, "metadata.resourceVersion").to_owned();
        let mut changes = vec![Change::Listing];
        changes.extend(list(&listed, "items").iter().map(metadata).map(Change::Applied));
        changes.push(Change::Synced);
        drop(listed);
        self.changes.send(changes).await.map_err(Status::internal)?;
        loop {
            let earliest = Instant::now() + MIN_BACKOFF;
            let watched = timeout(WATCH_TIMEOUT, self.watch(&mut version)).await;
            watched.unwrap_or(Ok(()))?;
            sleep_until(earliest).await;
        }
    }

    /// Passes on events from `version` on, and keeps that current, until the server ends the watch.
    async fn watch(&mut self, version: &mut String) -> Result<(), Status> {
        let query = format!(
            "?watch=true&allowWatchBookmarks=true&resourceVersion={}",
            percent_encode(version)
        );
        let response = self.get(&query).await?;
        if !response.status().is_success() {
            return Err(Status::unavailable(format!("watch: {}", response.status())));
        }
        let mut body = response.into_body();
        let mut pending = BytesMut::new();
        while let Some(frame) = body.frame().await {
            let data = frame.map_err(Status::internal)?.into_data().unwrap_or_default();
            pending.extend_from_slice(&data);
            MAX_EVENT.check_length(pending.len()).map_err(Status::internal)?;
            let mut changes = Vec::new();
            while let Some(end) = memchr::memchr(b'\n', &pending) {
                let event = MAX_EVENT
                    .parse(&pending.split_to(end + 1))
                    .map_err(Status::internal)?;
                let object = &event["object"];
                match text(&event, "type") {
                    "ADDED" | "MODIFIED" => changes.push(Change::Applied(metadata(object))),
                    "DELETED" => changes.push(Change::Deleted(metadata(object))),
                    "BOOKMARK" => {}
                    _ => return Err(Status::unavailable(text(object, "message"))),
                }
                text(object, "metadata.resourceVersion").clone_into(version);
            }
            self.changes.send(changes).await.map_err(Status::internal)?;
        }
        Ok(())
    }

    async fn get(&self, query: &str) -> Result<http::Response<hyper::body::Incoming>, Status> {
        let service = self.extensions.service(&self.resource)?;
        let path = self.resource.path("", "")? + query;
        self.extensions
            .send(&self.user, &service, Method::GET, &path, None)
            .await
    }
}

fn metadata(object: &Value) -> Bytes {
    json!({"metadata": object["metadata"]}).to_string().into()
}
