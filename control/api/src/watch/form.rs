//! Renders changes for one watcher: applies its selectors and view, and encodes JSON or protobuf.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use serde_json::Value;
use skiff_resources::Resource;
use skiff_store::{Entry, Event, Revision};

use super::shared::{FeedKey, FrameKey, SharedWatchCache};
use crate::{
    redact,
    request::{accept::Shape, protobuf, query::ListOptions},
    selector::Selector,
    status::Status,
    storage::{Storage, unreadable::Location},
    table::{Bookmark, Columns, View},
};

/// The form of a watch's frames.
pub(super) struct Form {
    storage: Storage,
    shared: Arc<SharedWatchCache>,
    resource: Arc<Resource>,
    selector: Selector,
    view: View,
    /// Frames in protobuf, else lines of JSON.
    protobuf: bool,
    /// A table has its column definitions in its first frame.
    columns: Columns,
}

impl Form {
    pub(super) fn new(
        storage: Storage,
        shared: Arc<SharedWatchCache>,
        resource: Arc<Resource>,
        selector: Selector,
        view: View,
        protobuf: bool,
    ) -> Self {
        Self {
            storage,
            shared,
            resource,
            selector,
            view,
            protobuf,
            columns: Columns::Defined,
        }
    }

    /// Returns the feed of watchers with identical frames, if they can be shared. Tables cannot, because they
    /// contain ages.
    pub(super) fn feed(&self, prefix: &Bytes, options: &ListOptions) -> Option<FeedKey> {
        (matches!(self.view.shape, Shape::Object) && !self.is_custom()).then(|| FeedKey {
            resource: self.row(),
            protobuf: self.protobuf,
            redacted: self.view.redacted,
            prefix: prefix.clone(),
            labels: options.label_selector.clone(),
            fields: options.field_selector.clone(),
        })
    }

    pub(super) fn is_custom(&self) -> bool {
        self.resource.custom.is_some()
    }

    /// Converts changes of custom objects to the watched version. Only a selector looks into the previous
    /// state.
    pub(super) async fn present(&self, events: &mut [Event]) -> Result<(), Status> {
        let mut entries = Vec::new();
        for event in events {
            entries.push(&mut event.entry);
            if !self.selector.is_empty() {
                entries.extend(event.previous.as_mut());
            }
        }
        self.storage.present(&self.resource, entries).await
    }

    fn row(&self) -> usize {
        Arc::as_ptr(&self.resource).addr()
    }

    /// Appends the frame for an object of the initial state. An unreadable one is left out, as in a list.
    pub(super) fn initial(&mut self, out: &mut BytesMut, entry: &Entry) {
        let codec = self.storage.codec();
        let Ok(bytes) = codec.bytes(&self.resource, entry, entry.mod_revision) else {
            return;
        };
        let parsed = || codec.verified_value(entry, entry.mod_revision);
        if self.selector.matches(&self.resource, &bytes, parsed) {
            let value = || (*parsed()).clone();
            let object = self.view.object(&self.resource, &bytes, value, self.columns);
            self.columns = Columns::Omitted;
            self.frame(out, "ADDED", &object);
        }
    }

    /// Appends the frame for a change, if it is visible. An unreadable object matches no selector.
    pub(super) fn change(&mut self, out: &mut BytesMut, event: &Event) {
        let codec = self.storage.codec();
        let read = codec.bytes(&self.resource, &event.entry, event.revision);
        let is_readable = read.is_ok();
        let now = read.unwrap_or_default();
        let parse_now = || codec.verified_value(&event.entry, event.revision);
        let before = event.previous.as_ref();
        let (is, was) = if self.selector.is_empty() && is_readable {
            (!event.deleted, before.is_some())
        } else {
            let is = is_readable && !event.deleted && self.selector.matches(&self.resource, &now, parse_now);
            let was = before.is_some_and(|entry| {
                let parsed = || codec.verified_value(entry, entry.mod_revision);
                let bytes = codec.bytes(&self.resource, entry, entry.mod_revision);
                match bytes {
                    Ok(bytes) => self.selector.matches(&self.resource, &bytes, parsed),
                    // A node keeps an unreadable pod until it sees the deletion.
                    Err(_) => {
                        let may_match = |at: Location<'_>| self.selector.may_match(at.namespace, at.name);
                        event.deleted
                            && self.resource.is("", "pods")
                            && Location::parse(&entry.key).is_some_and(may_match)
                    }
                }
            });
            (is, was)
        };
        let is_hidden = |before: &Entry| {
            let old = codec.bytes(&self.resource, before, before.mod_revision);
            old.is_ok_and(|old| redact::hides_change(&self.resource, &old, &now))
        };
        let (kind, bytes, value): (_, Bytes, Option<Arc<Value>>) = match (is, was) {
            (true, false) => ("ADDED", now, None),
            (true, true) if self.view.redacted && before.is_some_and(is_hidden) => return,
            (true, true) => ("MODIFIED", now, None),
            (false, true) if event.deleted && is_readable => ("DELETED", now, None),
            (false, true) => {
                // It left the selection: the last state that was in it, at the revision of the change.
                let Some(Ok(last)) = before.map(|entry| codec.value(entry, entry.mod_revision)) else {
                    return;
                };
                let mut value = (*last).clone();
                value["metadata"]["resourceVersion"] = event.revision.to_string().into();
                (
                    "DELETED",
                    crate::storage::wire(&self.resource, value.clone()),
                    Some(Arc::new(value)),
                )
            }
            (false, false) => return,
        };
        if self.protobuf && self.view.is_plain() && value.is_none() {
            // Feeds with other selectors or prefixes share this frame. The frame of an object that left the
            // selection is not shared, because it is specific to this feed.
            let key = FrameKey {
                resource: self.row(),
                kind,
                revision: event.revision,
                key: event.entry.key.clone(),
            };
            let frame = self.shared.frame(key, || frame(self.protobuf, kind, &bytes));
            out.extend_from_slice(&frame);
            return;
        }
        let parsed = || (*value.unwrap_or_else(parse_now)).clone();
        let object = self.view.object(&self.resource, &bytes, parsed, self.columns);
        self.columns = Columns::Omitted;
        self.frame(out, kind, &object);
    }

    /// Builds a bookmark at this watcher's position.
    pub(super) fn bookmark(&self, revision: Revision, kind: Bookmark) -> Bytes {
        let object = self.view.bookmark(&self.resource, revision, kind);
        frame(self.protobuf, "BOOKMARK", object.to_string().as_bytes())
    }

    /// Builds the last frame of a failed watch.
    pub(super) fn error(&self, status: &Status) -> Bytes {
        frame(self.protobuf, "ERROR", status.to_bytes().trim_ascii_end())
    }

    fn frame(&self, out: &mut BytesMut, kind: &str, object: &[u8]) {
        append_frame(self.protobuf, out, kind, object);
    }
}

fn frame(protobuf: bool, kind: &str, object: &[u8]) -> Bytes {
    let mut out = BytesMut::new();
    append_frame(protobuf, &mut out, kind, object);
    out.freeze()
}

/// Appends a frame for an object that is given as JSON.
fn append_frame(protobuf: bool, out: &mut BytesMut, kind: &str, object: &[u8]) {
    if protobuf {
        // The JSON is a verified object or was written by this server, so it parses.
        let value = serde_json::from_slice(object).unwrap_or_default();
        let frame = protobuf::frame(kind, &value).or_else(|error| {
            tracing::error!(%error, "a stored object has no protobuf form");
            protobuf::frame("ERROR", &Status::internal(error).to_value())
        });
        out.extend_from_slice(&frame.unwrap_or_default());
        return;
    }
    out.reserve(object.len() + 40);
    out.extend_from_slice(b"{\"type\":\"");
    out.extend_from_slice(kind.as_bytes());
    out.extend_from_slice(b"\",\"object\":");
    out.extend_from_slice(object);
    out.extend_from_slice(b"}\n");
}
