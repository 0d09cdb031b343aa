//! Tells nodes when to read the TLS Secrets of Ingresses again. `skiff_protocol::ingress::secret_changes`
//! describes the stream.

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use http::Response;
use serde_json::json;
use skiff_protocol::ingress::secret_changes::{GROUP, RESOURCE, VERSION, bucket};
use skiff_store::{Revision, Watch};

use crate::{
    app::App,
    request::{Call, RequestInfo},
    response::{self, Body},
    status::Status,
};

/// The longest silence. A line without changes moves the client's revision on, so that it can resume after a
/// compaction.
const BOOKMARK_INTERVAL: Duration = Duration::from_secs(60);
/// The least time between two lines, which bounds what a busy cluster sends to each node.
const MIN_INTERVAL: Duration = Duration::from_millis(200);

/// Whether a request asks for the stream of Secret changes.
pub(crate) fn is_ours(info: &RequestInfo) -> bool {
    (&*info.group, &*info.version, &*info.resource, info.verb) == (GROUP, VERSION, RESOURCE, "watch")
        && info.namespace.is_empty()
        && info.name.is_empty()
}

/// Streams the changes of Secrets to a node.
pub(crate) async fn answer(app: &App, call: Call) -> Result<Response<Body>, Status> {
    let after = call.query.number("resourceVersion")?;
    app.registry.fresh(None).await?;
    let store = app.registry.store();
    let prefix = skiff_store::key::prefix("", "secrets", None);
    let now = store.revision();
    // A revision from the future is that of a store which has since been restored.
    // If the watch cannot resume, the first line names no buckets, and the node reads its Secrets again.
    let resumed = after
        .filter(|after| *after <= now)
        .and_then(|after| Some((after, store.watch(&prefix, after).ok()?)));
    let (first, watch) = match resumed {
        Some((after, watch)) => (line(after, Some(BTreeSet::new())), watch),
        None => (line(now, None), store.watch(&prefix, now)?),
    };
    let changes = stream::unfold((watch, prefix.len()), async |(mut watch, skip)| {
        let line = next_line(&mut watch, skip).await?;
        Some((line, (watch, skip)))
    });
    let end = tokio::time::timeout(response::stream_lifetime(), app.stop.clone().cancelled_owned());
    let lines = stream::iter([first]).chain(changes).take_until(end);
    Ok(response::json_lines(lines))
}

/// Waits for changes. `skip` is the length of a key before its namespace. Returns `None` if the watch cannot
/// go on.
async fn next_line(watch: &mut Watch, skip: usize) -> Option<Bytes> {
    tokio::time::sleep(MIN_INTERVAL).await;
    let mut buckets = BTreeSet::new();
    if let Ok(changed) = tokio::time::timeout(BOOKMARK_INTERVAL, watch.changed()).await {
        changed.ok()?;
        loop {
            let events = watch.read(usize::MAX).ok()?;
            if events.is_empty() {
                break;
            }
            let keys = events.iter().filter_map(|event| event.entry.key.get(skip..));
            buckets.extend(keys.map(|key| bucket(&String::from_utf8_lossy(key))));
            tokio::task::coop::consume_budget().await;
        }
    }
    Some(line(watch.progress(), Some(buckets)))
}

fn line(revision: Revision, buckets: Option<BTreeSet<u16>>) -> Bytes {
    let line = match buckets {
        Some(buckets) => json!({"revision": revision, "buckets": buckets}),
        None => json!({"revision": revision}),
    };
    format!("{line}\n").into()
}
