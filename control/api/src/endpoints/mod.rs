//! Streams to each node the EndpointSlices that it has asked for. `skiff_protocol::endpoints` describes the
//! lines.
//!
//! ```text
//! store ─► hub (one watch) ─► index (key ─► slices, outboxes) ─► outbox ─► response
//! ```

mod hub;
mod index;
mod line;
#[cfg(test)]
mod tests;

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{Stream, StreamExt as _, stream};
use http::{Method, Response};
use skiff_protocol::endpoints::{HEARTBEAT, Subscription};
use tokio::time::timeout;

pub(crate) use self::hub::Hub;
use self::{index::Batch, line::Line};
use crate::{
    request::{Call, body},
    response::{self, Body, gzip},
    status::Status,
};

/// The longest wait for a quorum. After it, old endpoints are better than none.
const BARRIER_TIMEOUT: Duration = Duration::from_secs(1);
/// The approximate chunk size, so that a slow client pins little memory.
const CHUNK_BYTES: usize = 32 << 10;

/// Answers a node's subscription with a stream of changes.
pub(crate) async fn answer(hub: &Hub, call: Call) -> Result<Response<Body>, Status> {
    let Some(node) = call.user.node() else {
        return Err(Status::denied("only nodes may subscribe to endpoints"));
    };
    if call.request.method() != Method::POST {
        return Err(Status::method_not_allowed());
    }
    let subscription: Subscription = serde_json::from_slice(&body::read(call.request.into_body()).await?)
        .map_err(|error| Status::bad_request(format!("invalid subscription: {error}")))?;
    let store = hub.storage.store().clone();
    let barrier = hub.storage.fresh(None);
    match subscription.revision {
        Some(seen) if seen <= store.revision() => {
            // This member is as current as the node, so it can serve the node without a quorum.
            let _ = timeout(BARRIER_TIMEOUT, barrier).await;
        }
        _ => barrier.await?,
    }
    let subscriber = hub.subscribe(node, subscription).await;
    let subscriber = subscriber.ok_or_else(|| Status::unavailable("the store cannot be watched"))?;
    let batches = stream::unfold(subscriber, async |mut subscriber| {
        let batch = timeout(HEARTBEAT, subscriber.inbox.next())
            .await
            .unwrap_or_else(|_| Some(Default::default()))?;
        Some((batch, subscriber))
    });
    let end = tokio::time::sleep(response::stream_lifetime());
    let chunks = batches.flat_map(move |batch| stream::iter(chunks(batch, store.revision())));
    Ok(response::stream(
        encode(chunks.take_until(end)),
        "application/json",
        true,
    ))
}

/// The lines that are sent together.
#[derive(Default)]
struct Chunk {
    /// The additions, which other streams share.
    added: Vec<Arc<Line>>,
    /// The removals, and the commit if the batch ends here.
    own: String,
}

/// Cuts a batch and its commit into chunks.
fn chunks(batch: Batch, revision: u64) -> impl Iterator<Item = Chunk> {
    let mut rest = Some(batch.into_iter());
    std::iter::from_fn(move || {
        let mut chunk = Chunk::default();
        let mut added_bytes = 0;
        for (id, line) in rest.as_mut()? {
            match line {
                Some(line) => {
                    added_bytes += line.slice_bytes();
                    chunk.added.push(line);
                }
                None => chunk.own += &format!("{{\"remove\":{id}}}\n"),
            }
            if added_bytes + chunk.own.len() >= CHUNK_BYTES {
                return Some(chunk);
            }
        }
        rest = None;
        chunk.own += &format!("{{\"commit\":{revision}}}\n");
        Some(chunk)
    })
}

/// Returns the compressed body of a response.
fn encode(chunks: impl Stream<Item = Chunk>) -> impl Stream<Item = Bytes> {
    let mut gzip = gzip::Stream::default();
    chunks.map(Some).chain(stream::iter([None])).map(move |chunk| {
        let Some(chunk) = chunk else {
            return std::mem::take(&mut gzip).end();
        };
        let mut out = Vec::new();
        for line in &chunk.added {
            out.extend_from_slice(&gzip.add(line.compressed()));
        }
        out.extend_from_slice(&gzip.add_plain(chunk.own.as_bytes()));
        out.into()
    })
}
