//! The stream by which a server tells a node that a ConfigMap or Secret of its pods' volumes has changed.
//!
//! A node posts a [`Subscription`] to [`PATH`], and reads one JSON array of [`Object`]s per line. The first
//! line names the objects whose revision is not the posted one, and later lines those that were created,
//! changed or deleted since. The node then reads them. To add an object it opens a new stream, on any server.
//!
//! Servers keep no session, so a broken connection, a failover and a restore all end in that first
//! comparison. Changes that have to wait for a rate limit are merged, so the last one always arrives.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The path of the stream. Only nodes may post to it.
pub const PATH: &str = "/skiff/v1/mounted-objects";

/// The longest time for which a stream sends nothing.
pub const HEARTBEAT: Duration = Duration::from_secs(60);

/// The most objects of a subscription.
pub const MAX_OBJECTS: usize = 4096;

/// The kind of an [`Object`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Kind {
    /// A ConfigMap.
    ConfigMap,
    /// A Secret.
    Secret,
}

/// Names an object, which need not exist.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Object {
    /// The object's kind.
    pub kind: Kind,
    /// The object's namespace.
    pub namespace: String,
    /// The object's name.
    pub name: String,
}

/// The `resourceVersion` of an object, or [`ABSENT`].
pub type Revision = u64;

/// The revision of an object that does not exist.
pub const ABSENT: Revision = 0;

/// The body of the request that opens a stream: objects, each with the revision that the node has.
pub type Subscription = Vec<(Object, Revision)>;
