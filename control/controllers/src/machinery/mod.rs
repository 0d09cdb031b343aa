//! The parts that all controllers share: one cache per resource, a keyed queue, a write-through client, and
//! Events.
//!
//! The path of a change: [`cache`] (fed by the watch and by own writes) → listeners → [`queue`] → [`runner`]
//! (never two runs for one key) → a controller's `plan` and `act` → [`client`] → API and, at once, the cache
//! again. Because a controller reads its own writes, it does not need Kubernetes' expectations.

pub mod amounts;
pub mod cache;
mod caches;
pub mod client;
mod clock;
mod controller;
pub mod events;
pub mod history;
pub mod listen;
mod meta;
mod metrics;
pub mod object;
mod object_controller;
pub mod ownership;
pub mod podcontrol;
pub mod pods;
pub mod queue;
pub mod replica;
pub mod runner;
mod scalable;
pub mod selector;
mod waits;

use std::time::Duration;

pub use caches::{Cached, Caches, NODE_LEASES};
pub use client::{Client, Error};
pub use clock::{Clock, remaining, seconds};
pub use controller::{Controller, supervise, supervise_loop};
pub use events::{About, Recorder};
pub use meta::Meta;
pub use metrics::Metrics;
pub use object::{Key, Object, resource_of};
pub use object_controller::{Context, ObjectController};
pub use queue::Queue;
pub use runner::{Outcome, Worker};
pub use scalable::Scalable;
pub use skiff_protocol::events::Severity;
pub use waits::Wait;

/// How long changes coalesce where latency does not matter. The first change after a quiet period is handled
/// at once.
pub const COALESCE_DELAY: Duration = Duration::from_millis(20);
