//! Names and messages of scale to zero. Nodes report activity when the leader asks, and push demand to any server.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

/// On a Service: the idle time after which its workloads scale to zero, such as `10m`.
pub const SLEEP_AFTER: &str = "skiff.dev/sleep-after";
/// On a Service: the longest time for which a connection is held.
pub const WAKE_TIMEOUT: &str = "skiff.dev/wake-timeout";
/// The type of the Service's condition. It is `True` while asleep, and its reason is the state.
pub const CONDITION: &str = "skiff.dev/Sleeping";
/// On an EndpointSlice whose endpoints are withdrawn: the id of that attempt to sleep.
pub const WITHDRAWAL: &str = "skiff.dev/withdrawal";

/// On a server: a node posts a [`Demand`], and gets a [`Verdict`].
pub const WAKE_PATH: &str = "/skiff/v1/wake";
/// On a node: the leader posts a list of Service UIDs, and gets a map to their [`Activity`]. A missing Service is not idle.
pub const ACTIVITY_PATH: &str = "/skiff/activity";

/// A connection or request that waits for a backend.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Demand {
    /// The Service's namespace.
    pub namespace: String,
    /// The Service's name.
    pub name: String,
    /// The Service's TCP port.
    pub port: u16,
    /// The source address that NetworkPolicies would see, or `None` on a path to which they do not apply.
    pub client: Option<IpAddr>,
}

/// The response to a [`Demand`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", tag = "verdict")]
pub enum Verdict {
    /// The workloads are awake or waking. The node holds the client, and repeats the demand while it waits.
    Hold,
    /// A NetworkPolicy denies the client, or it is an excluded monitor. Nothing was woken.
    Denied,
    /// No backend will come.
    Unavailable {
        /// The cause, for logs.
        message: String,
    },
}

/// One node's use of a Service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Activity {
    /// The time since the last connection or request ended, or since the node began to count. `None` while one is open or held.
    pub idle_millis: Option<u64>,
    /// The [`WITHDRAWAL`] that all of the node's paths had applied before it counted.
    pub withdrawal: Option<String>,
}
