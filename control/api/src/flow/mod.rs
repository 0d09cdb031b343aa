//! API Priority and Fairness.
//!
//! A FlowSchema assigns each request to a priority level and a flow (`config`). The request then waits for
//! seats of its level, in a queue that is served fairly with the others (`seats`), or is refused with 429.
//!
//! Source: Kubernetes, "API Priority and Fairness".

mod config;
mod heartbeat;
mod metrics;
mod seats;

use std::{
    hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher},
    sync::{Arc, OnceLock},
    time::Duration,
};

use arc_swap::ArcSwapOption;
use http::{HeaderMap, HeaderValue};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::{
    request::Call,
    selector::Selector,
    status::Status,
    storage::{self, Storage},
};
use config::{Config, Schema};
use metrics::Metrics;
use seats::{Admission, Seats, Ticket};

/// The longest time for which a changed FlowSchema or priority level is not in effect.
const CONFIG_MAX_AGE: Duration = Duration::from_secs(1);
/// How long a request may wait in a queue. Kubernetes: 15 s.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(15);
/// A list takes one seat for this many objects that it has to read.
const OBJECTS_PER_SEAT: usize = 100;

/// The priority levels of a server.
#[derive(Default)]
pub(crate) struct FlowControl {
    config: Arc<ArcSwapOption<Config>>,
    /// When `config` was last compared with the store.
    checked: Mutex<Option<Instant>>,
    sources: config::Sources,
    heartbeats: heartbeat::Seats,
    seats: Arc<Mutex<Seats>>,
    metrics: OnceLock<Metrics>,
}

/// The FlowSchema and priority level of a request.
pub(crate) struct Class(Arc<Schema>);

impl Class {
    /// Names both in the headers of a response.
    pub(crate) fn label(&self, headers: &mut HeaderMap) {
        let uids: [(_, &HeaderValue); 2] = [
            ("x-kubernetes-pf-flowschema-uid", &self.0.uid),
            ("x-kubernetes-pf-prioritylevel-uid", &self.0.level_uid),
        ];
        for (name, uid) in uids {
            headers.insert(name, uid.clone());
        }
    }
}

/// A place in a queue, or the seats of a running request. Dropping it gives them up.
pub(crate) struct Permit(PermitKind);

enum PermitKind {
    Level(Arc<Mutex<Seats>>, Ticket),
    Heartbeat(heartbeat::Seats, heartbeat::Seat),
}

impl Drop for Permit {
    fn drop(&mut self) {
        match &self.0 {
            PermitKind::Level(seats, ticket) => seats.lock().leave(ticket),
            PermitKind::Heartbeat(seats, seat) => seats.leave(seat),
        }
    }
}

impl FlowControl {
    /// Classifies a request. `None` if no FlowSchema matches, as before the built-in ones are created.
    pub(crate) fn classify(&self, storage: &Storage, call: &Call) -> Option<Class> {
        self.refresh(storage);
        let config = self.config.load();
        config
            .as_ref()?
            .classify(&call.user, &call.info)
            .cloned()
            .map(Class)
    }

    fn refresh(&self, storage: &Storage) {
        let Some(mut checked) = self.checked.try_lock() else {
            return;
        };
        if checked.is_some_and(|at| at.elapsed() < CONFIG_MAX_AGE) {
            return;
        }
        if let Some(config) = self.sources.changed(storage, self.config.load().as_deref()) {
            self.seats.lock().configure(&config.levels);
            self.metrics(storage);
            self.config.store(Some(Arc::new(config)));
        }
        *checked = Some(Instant::now());
    }

    fn metrics(&self, storage: &Storage) -> &Metrics {
        self.metrics
            .get_or_init(|| Metrics::register(storage, &self.config, self.seats.clone()))
    }

    /// Waits for the seats of a request. `None` if it is exempt.
    ///
    /// # Errors
    /// 429 when its queue is full, its level does not queue, or it has waited too long.
    pub(crate) async fn admit(
        &self,
        storage: &Storage,
        call: &Call,
        Class(schema): &Class,
    ) -> Result<Option<Permit>, Status> {
        if schema.is_exempt || is_always_exempt(call) {
            return Ok(None);
        }
        let metrics = self.metrics(storage);
        if let Some(seat) = self.heartbeats.enter(call) {
            metrics.dispatched(schema);
            return Ok(Some(Permit(PermitKind::Heartbeat(self.heartbeats.clone(), seat))));
        }
        let refuse = |reason| {
            metrics.rejected(schema, reason);
            let message = format!(
                "too many requests at the priority level {:?}; try again later",
                schema.level
            );
            Status::new(429, "TooManyRequests", message).retry_after(1)
        };
        let flow = schema.flow(&call.user, &call.info);
        let width = width(storage, call);
        let tenant = tenant(call);
        let admission = self.seats.lock().enter(&schema.level, flow, tenant, width);
        let permit = |ticket| Permit(PermitKind::Level(self.seats.clone(), ticket));
        let permit = match admission {
            Admission::Exempt => return Ok(None),
            Admission::Refused(reason) => return Err(refuse(reason)),
            Admission::Seated(ticket) => permit(ticket),
            Admission::Queued(ticket, seated) => {
                let permit = permit(ticket);
                let queued = Instant::now();
                let waited = tokio::time::timeout(QUEUE_TIMEOUT, seated).await;
                metrics.waited(schema, queued.elapsed());
                if !matches!(waited, Ok(Ok(()))) {
                    return Err(refuse("time-out"));
                }
                permit
            }
        };
        metrics.dispatched(schema);
        Ok(Some(permit))
    }
}

/// Returns the hash of the tenant that a request is made for. A node works for the namespaces of its pods.
fn tenant(call: &Call) -> u64 {
    let hasher = BuildHasherDefault::<DefaultHasher>::default();
    match call.user.node() {
        Some(_) => hasher.hash_one(("nodes", &call.info.namespace)),
        None => hasher.hash_one(crate::budget::tenant(&call.user)),
    }
}

/// Whether a request is never limited, whatever the FlowSchemas say.
fn is_always_exempt(call: &Call) -> bool {
    // The administrator must be able to repair the configuration.
    call.user.is_in("system:masters")
        // These paths carry Raft, joins, wakes and node tunnels.
        || call.info.path.starts_with("/skiff/")
        // These last as long as their client wants.
        || crate::images::is_distribution(&call.info.path)
        || call.info.is_node_stream()
}

/// Estimates the seats of a request by the number of objects that it reads.
fn width(storage: &Storage, call: &Call) -> usize {
    let info = &call.info;
    let (Some(resource), "list" | "deletecollection") = (&call.row, info.verb) else {
        return 1;
    };
    let selector = |name| call.query.get(name).unwrap_or_default();
    // The handler refuses an invalid selector before it reads any object.
    let Ok(selector) = Selector::parse(selector("labelSelector"), selector("fieldSelector"), resource) else {
        return 1;
    };
    if storage::selected_node(resource, &selector).is_some() {
        return 1;
    }
    let stored = storage
        .store()
        .count(&storage::narrowed(resource, &info.namespace, &selector));
    let limit = call.query.get("limit").and_then(|limit| limit.parse().ok());
    let read = match limit {
        Some(limit @ 1..) if selector.is_empty() => stored.min(limit),
        _ => stored,
    };
    read.div_ceil(OBJECTS_PER_SEAT).max(1)
}
