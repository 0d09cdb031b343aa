//! Streams to each node the EndpointSlices that it has asked for. `skiff_protocol::endpoints` describes the lines.
//!
//! ```text
//! store ─► hub (one watch) ─► index (key ─► slices, outboxes) ─► outbox ─► response
//! ```

mod hub;
mod index;
#[cfg(test)]
mod tests;

use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use http::{Method, Response};
use skiff_protocol::endpoints::{HEARTBEAT, SliceId, Subscription};
use tokio::time::timeout;

pub(crate) use self::hub::Hub;
use crate::{
    request::{Call, body},
    response::{self, Body},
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
    let (store, barrier) = (hub.storage.store().clone(), hub.storage.fresh(None));
    match subscription.revision {
        Some(seen) if seen <= store.revision() => {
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
    let lines = batches.flat_map(move |batch| stream::iter(chunks(batch.into_iter(), store.revision())));
    let end = tokio::time::sleep(response::stream_lifetime());
    Ok(response::json_lines(lines.take_until(end)))
}

/// Encodes a batch and its commit, without parsing the slices.
fn chunks(
    changes: impl Iterator<Item = (SliceId, Option<Bytes>)>,
    revision: u64,
) -> impl Iterator<Item = Bytes> {
    let mut rest = Some(changes);
    std::iter::from_fn(move || {
        let mut out = Vec::new();
        for (id, json) in rest.as_mut()? {
            match json {
                Some(json) => {
                    for part in [format!(r#"{{"add":[{id},"#).as_bytes(), &json, b"]}\n"] {
                        out.extend_from_slice(part);
                    }
                }
                None => out.extend_from_slice(format!("{{\"remove\":{id}}}\n").as_bytes()),
            }
            if out.len() >= CHUNK_BYTES {
                return Some(out.into());
            }
        }
        rest = None;
        out.extend_from_slice(format!("{{\"commit\":{revision}}}\n").as_bytes());
        Some(out.into())
    })
}
