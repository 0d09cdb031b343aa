//! Says in an Event what an object waits for, so that no controller waits in silence.
//!
//! Each reconcile passes its object's current [`Wait`], or none, to [`Client::note_wait`]. Most waits end
//! within seconds and get no Event. One that lasts gets a Normal Event, and later a Warning, which is renewed
//! before it expires. A new leader starts the clocks again.

use std::{
    collections::HashMap,
    hash::{BuildHasher as _, RandomState},
    time::Duration,
};

use serde_json::Value;
use skiff_formats::json::{list, text};
use tokio::time::Instant;

use super::{
    Client, Error, Object as _, Queue, Severity, events::About, podcontrol::api_message, queue::QueueKey,
    replica::Replica, runner::RESYNC,
};
use crate::ResourceKind;

/// How long a wait lasts before its first Event.
const NOTICE_AFTER: Duration = Duration::from_secs(10);
/// How long a wait lasts before its Event is a Warning. The usual grace periods and image pulls are shorter.
const WARN_AFTER: Duration = Duration::from_secs(120);
/// The interval at which the Event is written again. Events expire after an hour.
const RENEWAL: Duration = Duration::from_secs(30 * 60);
/// A wait that no reconcile has confirmed for this long has ended with its object.
const FORGET_AFTER: Duration = RESYNC.saturating_mul(2);

/// The thing that keeps a controller from finishing its work on an object.
#[derive(Debug, PartialEq, Eq)]
pub struct Wait {
    reason: &'static str,
    /// A sentence that names the thing. When it changes, a new wait begins.
    message: String,
    /// The severity once the wait has lasted for [`WARN_AFTER`].
    severity: Severity,
    is_urgent: bool,
}

impl Wait {
    pub fn new(reason: &'static str, message: String) -> Self {
        Self {
            reason,
            message,
            severity: Severity::Warning,
            is_urgent: false,
        }
    }

    /// Marks a wait that will not end by itself, so that its first Event is already a Warning.
    pub fn urgent(self) -> Self {
        Self {
            is_urgent: true,
            ..self
        }
    }

    /// Marks a wait that the user has asked for, which never becomes a Warning.
    pub fn intended(self) -> Self {
        Self {
            severity: Severity::Normal,
            ..self
        }
    }

    /// A step, which `step` names after "Cannot", is retried for as long as it fails. A conflict only means
    /// that another writer came first.
    pub fn from_failure<T>(reason: &'static str, step: &str, result: &Result<T, Error>) -> Option<Self> {
        let error = result.as_ref().err().filter(|error| !error.is_conflict())?;
        Some(Self::new(
            reason,
            format!("Cannot {step}: {}", api_message(error)),
        ))
    }

    /// The deletion of an object waits for `holder`, which is a noun phrase.
    pub fn for_deletion(holder: &str) -> Self {
        Self::new("DeletionWaiting", format!("The deletion waits for {holder}."))
    }

    /// The deletion of a namespace or a definition waits for one of its objects. `failure` is the error of
    /// the request that was to delete them.
    pub fn for_content(kind: &ResourceKind, object: &Value, failure: Option<&Error>) -> Self {
        if let Some(error) = failure {
            return Self::for_deletion(&format!("objects that cannot be deleted: {}", api_message(error)));
        }
        let name = match (text(object, "metadata.namespace"), text(object, "metadata.name")) {
            ("", name) => name.to_owned(),
            (namespace, name) => format!("{namespace}/{name}"),
        };
        let finalizers = list(object, "metadata.finalizers").iter();
        match finalizers.filter_map(Value::as_str).next() {
            Some(finalizer) => Self::for_deletion(&format!(
                "{} {name}, which has the finalizer {finalizer}",
                kind.kind
            )),
            None => Self::for_deletion(&format!("{} {name} to be deleted", kind.kind)),
        }
    }

    /// A workload waits until `pods`, which is a noun phrase, does what `goal` says.
    pub fn for_pods(pods: &str, goal: &str) -> Self {
        Self::new("WaitingForPods", format!("Waiting for {pods} to {goal}."))
    }

    /// A rollout waits for the first of its replicas that is not ready, if there is one.
    pub fn for_replicas(replicas: &[&Replica]) -> Option<Self> {
        let replica = replicas.iter().find(|replica| !replica.ready)?;
        let goal = if replica.terminating {
            "terminate"
        } else {
            "become ready"
        };
        Some(Self::for_pods(&format!("pod {}", replica.pod.name()), goal))
    }
}

/// The waits of all controllers. It has an entry only for an object that waits.
#[derive(Default)]
pub(super) struct Waits {
    hasher: RandomState,
    /// The keys are hashes of a controller's name and an object's UID.
    current: HashMap<u64, Progress>,
    next_sweep: Option<Instant>,
}

struct Progress {
    /// The hash of the wait's message.
    message: u64,
    since: Instant,
    confirmed: Instant,
    /// The severity and the time of the latest Event.
    reported: Option<(Severity, Instant)>,
}

/// The Event and the timer that a wait needs now.
#[derive(Debug, Default, PartialEq, Eq)]
struct Step {
    report: Option<Severity>,
    /// The time until the next Event, unless the periodic reconcile is early enough for that.
    again: Option<Duration>,
}

impl Waits {
    fn observe(&mut self, controller: &str, uid: &str, wait: Option<&Wait>, now: Instant) -> Step {
        if self.next_sweep.is_none_or(|due| due <= now) {
            self.current
                .retain(|_, progress| now - progress.confirmed < FORGET_AFTER);
            self.current.shrink_to_fit();
            self.next_sweep = Some(now + RESYNC);
        }
        let key = self.hasher.hash_one((controller, uid));
        let Some(wait) = wait else {
            self.current.remove(&key);
            return Step::default();
        };
        let message = self.hasher.hash_one(&wait.message);
        let begin = || Progress {
            message,
            since: now,
            confirmed: now,
            reported: None,
        };
        let progress = self.current.entry(key).or_insert_with(begin);
        if progress.message != message {
            *progress = begin();
        }
        progress.confirmed = now;
        let age = now - progress.since;
        if age < NOTICE_AFTER {
            return Step {
                report: None,
                again: Some(NOTICE_AFTER - age),
            };
        }
        let (severity, again) = if age < WARN_AFTER && !wait.is_urgent {
            (Severity::Normal, Some(WARN_AFTER - age))
        } else {
            (wait.severity, None)
        };
        let is_reported = |(reported, at): (Severity, Instant)| reported == severity && now - at < RENEWAL;
        if progress.reported.is_some_and(is_reported) {
            return Step { report: None, again };
        }
        progress.reported = Some((severity, now));
        Step {
            report: Some(severity),
            again,
        }
    }
}

impl Client {
    /// Notes what an object waits for now, and records the Event that is due. It queues `key` again for the
    /// time of the next Event, so that only a wait which still holds is ever reported.
    pub fn note_wait<'a, K: QueueKey>(
        &self,
        queue: &Queue<K>,
        key: &K,
        about: impl Into<About<'a>>,
        wait: Option<Wait>,
    ) {
        let about = about.into();
        let waits = &self.recorder.waits;
        let step = waits
            .lock()
            .observe(self.name, about.uid, wait.as_ref(), Instant::now());
        if let Some(delay) = step.again {
            queue.add_after(key.clone(), delay);
        }
        if let (Some(severity), Some(wait)) = (step.report, wait) {
            self.recorder
                .record(self, about, severity, wait.reason, wait.message);
        }
    }
}

#[cfg(test)]
mod tests;
