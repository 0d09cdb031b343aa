//! The stream of the EndpointSlices that a node has asked for.
//!
//! A node posts a [`Subscription`] to [`PATH`], and reads one [`Message`] per line. To change its keys it
//! opens a new stream, on any server. The first batch is the difference between the slices that it holds and
//! a consistent read.

use std::{collections::BTreeSet, net::IpAddr, sync::Arc, time::Duration};

use serde::{Deserialize, Serialize};

/// The path of the stream. Only nodes may post to it.
pub const PATH: &str = "/skiff/v1/endpoints";

/// The longest time for which a stream sends nothing.
pub const HEARTBEAT: Duration = Duration::from_secs(60);

/// Identifies one revision of one slice. Opaque to nodes.
pub type SliceId = u64;

/// The body of the request that opens a stream.
#[derive(Debug, Serialize, Deserialize)]
pub struct Subscription {
    /// The keys that select slices. Each is the `namespace/name` of a Service, a [`node_key`] or an
    /// [`address_key`].
    pub keys: Arc<BTreeSet<String>>,
    /// The slices that the node has.
    pub held: Vec<SliceId>,
    /// The revision of the last [`Message::Commit`] that the node has received. A server that has reached it
    /// may answer without a quorum.
    pub revision: Option<u64>,
}

/// One line of the response. A changed slice is removed and added in one batch.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Message<Slice> {
    /// A slice that the keys select.
    Add(SliceId, Slice),
    /// A slice that is gone, or no longer selected.
    Remove(SliceId),
    /// The end of a batch, which may be empty. The batch has no change later than this revision.
    Commit(u64),
}

/// Returns the key of the slices that have an endpoint on a node.
pub fn node_key(node: &str) -> String {
    format!("node:{node}")
}

/// Returns the key of the slices of headless Services that have an address.
pub fn address_key(address: IpAddr) -> String {
    format!("address:{address}")
}
