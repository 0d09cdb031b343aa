//! Names and messages of scale to zero. Nodes report activity when the leader asks, and push demand to any
//! server.

mod footprint;
mod reason;
mod settings;

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

pub use footprint::{FOOTPRINT, Footprint};
pub use reason::Reason;
pub use settings::{DEFAULT_WAKE_TIMEOUT, InvalidSetting, MAX_WAKE_TIMEOUT, Monitors, Settings};

/// Annotation of a Service: the idle time after which its workloads scale to zero, such as `10m`.
pub const SLEEP_AFTER: &str = "skiff.dev/sleep-after";
/// Annotation of a Service: the longest time for which a connection is held.
pub const WAKE_TIMEOUT: &str = "skiff.dev/wake-timeout";
/// Annotation of a Service: the addresses and CIDRs of [`Monitors`], separated by commas.
pub const IGNORE_SOURCES: &str = "skiff.dev/sleep-ignore-sources";
/// Annotation of a Service: the namespaces whose pods are [`Monitors`], separated by commas.
pub const IGNORE_NAMESPACES: &str = "skiff.dev/sleep-ignore-namespaces";
/// Annotation of a Service: the exact paths that [`Monitors`] request, separated by commas.
pub const IGNORE_PATHS: &str = "skiff.dev/sleep-ignore-paths";
/// Annotation of a Service: case-insensitive parts of the `User-Agent` of [`Monitors`], separated by commas.
pub const IGNORE_USER_AGENTS: &str = "skiff.dev/sleep-ignore-user-agents";
/// Annotation of a workload that sleep scaled to zero: the number of replicas to restore.
pub const SAVED_REPLICAS: &str = "skiff.dev/sleeping-replicas";
/// The type of the Service's sleep condition. Its status is `True` while the Service is asleep, and its
/// [`Reason`] is the state.
pub const CONDITION: &str = "skiff.dev/Sleeping";
/// Annotation of an EndpointSlice whose endpoints are withdrawn: the ID of that attempt to sleep.
pub const WITHDRAWAL: &str = "skiff.dev/withdrawal";

/// The path on a server to which a node posts a [`Demand`]. The response is a [`DemandResponse`].
pub const WAKE_PATH: &str = "/skiff/v1/wake";
/// The path on a node to which the leader posts a list of Service UIDs. The response maps each to its
/// [`Activity`]. A missing Service is not idle.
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
    /// The source address that NetworkPolicies would see, or `None` on a path to which they do not apply. A
    /// route has the address of its [`Identity`](crate::ingress::identity::Identity).
    pub client: Option<IpAddr>,
}

/// The response to a [`Demand`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", tag = "verdict")]
pub enum DemandResponse {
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
    /// The time since the last connection or request ended, or since the node began to count. `None` while
    /// one is open or held.
    pub idle_millis: Option<u64>,
    /// The [`WITHDRAWAL`] that all of the node's paths had applied before it counted.
    pub withdrawal: Option<String>,
}
