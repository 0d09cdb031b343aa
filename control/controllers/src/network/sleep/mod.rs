//! Scale to zero: puts idle Services to sleep, and follows their wakes.
//!
//! A reconcile gives the facts from `observe` to the state machine of `skiff-sleep-plan`, and commits its
//! step. Once the idle time has passed, it runs an `attempt` for the Service's `group`: the Services and
//! workloads that share its pods. A *withdrawal* empties the group's EndpointSlices before its pods are
//! deleted, and a *survey* asks all nodes for their activity.
//!
//! A Service goes to sleep in these steps:
//!
//! 1. The idle time passes without a pod starting, ending or changing readiness. A new leader counts from its
//!    election.
//! 2. The leader surveys the nodes. A node that does not answer is not idle.
//! 3. The Service becomes Draining, and its endpoints are withdrawn. A demand returns it to Awake.
//! 4. Every node must report that it has applied this withdrawal, and is still idle.
//! 5. The Service becomes Asleep, and the replicas are saved and set to zero.
//! 6. The withdrawal ends once all pods terminate, because such pods are neither ready nor serving.
//!
//! Each transition is one transaction, conditional on the revisions of the Services and workloads. So a crash
//! cannot separate the state from the replicas, and a deposed leader's write fails. A leader abandons a drain
//! that it did not start. Any server can wake a Service (`control/api/src/sleep`).

mod attempt;
mod claims;
mod group;
mod observe;
pub mod service;
mod survey;
mod tracker;
mod workload;
pub mod writers;

use std::{sync::Arc, time::Duration};

use futures::FutureExt as _;
use k8s_openapi::api::core::v1::Service;
use skiff_protocol::sleep::Reason;
use tokio::time::Instant;

use crate::machinery::{
    self, Client, Key, Object, Outcome, Severity, Worker, client::api_error, resource_of,
};
use attempt::{Attempt, AttemptFailure};
use group::Blocker;
use observe::ObservedState;
use survey::Survey;
use tracker::{SleepState, Tracker, Work};

/// The most concurrent reconciles. The number is high because an attempt mostly waits for nodes.
const PARALLEL: usize = 256;
/// The minimum delay between attempts. It limits the requests to nodes that a short idle time can cause.
const MIN_RETRY: Duration = Duration::from_millis(100);
const MAX_BUSY_BACKOFF: Duration = Duration::from_secs(2);
const MAX_BLOCKED_RETRY: Duration = Duration::from_secs(30);
/// The pause between searches for abandoned workloads, which read a whole namespace.
const SEARCH_PAUSE: Duration = Duration::from_millis(200);

pub struct Controller {
    client: Client,
    tracker: Arc<Tracker>,
    survey: Survey,
}

impl machinery::Controller for Controller {
    async fn run(&self, worker: &Worker) {
        let all = || {
            self.tracker
                .keys()
                .into_iter()
                .map(Work::Service)
                .chain([Work::Abandoned(String::new())])
                .collect()
        };
        let process = worker.process(&self.tracker.queue, PARALLEL, all, |work| match work {
            Work::Service(key) => self.reconcile(key).boxed(),
            Work::Abandoned(namespace) => self.restore_abandoned(namespace).boxed(),
        });
        tokio::join!(process, self.survey.run(&self.client));
    }
}

impl Controller {
    pub fn new(client: Client) -> Self {
        Self {
            tracker: Tracker::listening(&client.caches),
            client,
            survey: Survey::default(),
        }
    }

    async fn reconcile(&self, key: Key) -> Outcome {
        let client = &self.client;
        let Some(service) = client.caches.services.get_key(&key) else {
            return Ok(None);
        };
        // A key whose memory lags the cache is skipped: the listener queues it again once it has seen this
        // state.
        let is_current =
            |memory: &SleepState| !memory.is_claimed && memory.reason == service::reason(&service);
        let Some(memory) = self.tracker.get(&key).filter(is_current) else {
            return Ok(None);
        };
        let observed = ObservedState::read(client, &service, &memory);
        self.tracker
            .queue
            .pace(&Work::Service(key.clone()), observed.pods.len());
        let step = skiff_sleep_plan::step(&observed.facts());
        let detail = step.reason.and_then(|reason| observed.detail(reason));
        let transition = step.transition(&key.name, service.revision(), observed.record.clone(), detail);
        let change = &transition.services[0];
        let stored = service::condition(&service).map(|condition| (&*condition.reason, &*condition.message));
        if step.restores
            || change.record != observed.record
            || stored != step.reason.map(|reason| (reason.as_str(), change.message()))
        {
            let committed = attempt::commit(client, &key.namespace, &transition).await;
            let failure = match &committed {
                Ok(_) if step.reason == Some(Reason::WakeFailed) => change.detail.clone(),
                Err(_) if client.caches.services.get_key(&key).is_none() => return Ok(None),
                Err(error) if step.restores && !matches!(error.code, 404 | 409) => {
                    Some(format!("cannot restore the replicas: {}", error.message))
                }
                _ => None,
            };
            if let Some(message) = failure {
                client.event(&*service, Severity::Warning, "WakeFailed", message);
            }
            committed.map_err(api_error(
                "update",
                resource_of::<Service>(),
                &key.namespace,
                &key.name,
            ))?;
        } else if matches!(step.reason, Some(Reason::Awake | Reason::Blocked)) {
            return Ok(self.sleep_if_due(&service, &memory).await);
        }
        Ok(step.again)
    }

    /// Makes an attempt, or returns the time until the next one.
    async fn sleep_if_due(&self, service: &Arc<Service>, memory: &SleepState) -> Option<Duration> {
        let due = memory
            .retry
            .unwrap_or(memory.changed + service::sleep_after(service)?);
        if due > Instant::now() {
            return Some(due - Instant::now());
        }
        let attempt = Attempt {
            client: &self.client,
            survey: &self.survey,
            tracker: &self.tracker,
            service,
        };
        let (delay, blocker) = match attempt.run().await.err()? {
            AttemptFailure::Busy(left) => (
                left.max((memory.changed.elapsed() / 16).min(MAX_BUSY_BACKOFF)),
                None,
            ),
            AttemptFailure::Changed => (MIN_RETRY, None),
            AttemptFailure::Blocked(blocker @ Blocker::Refused(_)) => (MAX_BLOCKED_RETRY, Some(blocker)),
            AttemptFailure::Blocked(blocker) => (
                (memory.changed.elapsed() / 4).min(MAX_BLOCKED_RETRY),
                Some(blocker),
            ),
        };
        self.tracker.update(&service.key(), |current| {
            if current.changed == memory.changed {
                current.retry = Some(Instant::now() + delay.max(MIN_RETRY));
                current.blocker = blocker.map(|blocker| blocker.to_string());
            }
        });
        None
    }

    async fn restore_abandoned(&self, namespace: String) -> Outcome {
        let restored = self.client.api.restore_abandoned(&namespace).await;
        restored.map_err(api_error(
            "restore the workloads of",
            resource_of::<Service>(),
            &namespace,
            "*",
        ))?;
        tokio::time::sleep(SEARCH_PAUSE).await;
        Ok(None)
    }
}
