//! Takes an assumed pod to its node: waits for its claims, binds it, and requeues it if either fails.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use skiff_objects::PodFacts as _;
use skiff_support::chain;
use skiff_tasks::shares;
use tokio::time::Instant;
use tracing::Instrument as _;

use super::{
    choose::Choice,
    report::Report,
    reservations::{BIND_TIMEOUT, BindError, Reservation},
    work::{Work, WriteOutcome, is_ours},
    write::modify,
};
use crate::{
    ApiError, Binding,
    machinery::{Client, Object, Severity},
};

/// Pods bound in one call.
const BATCH: usize = 256;

/// The result of a call of bind.
pub struct BindOutcome {
    pods: Vec<(Arc<Pod>, String)>,
    results: Vec<Result<(), ApiError>>,
    /// The room for the pods' Events.
    _room: Option<shares::Reservation>,
}

/// The result of writing a reservation.
pub struct ReservationOutcome {
    reservation: Reservation,
    result: Result<(), BindError>,
}

impl Work {
    /// Queues the pod's binding, or first reserves its volumes.
    pub fn start_binding(&mut self, pod: Arc<Pod>, Choice { node, assignments }: Choice, now: Instant) {
        if assignments.is_empty() {
            self.add_to_batch(pod, node);
            return;
        }
        let reservation = Reservation {
            pod,
            node,
            assignments,
            deadline: now + BIND_TIMEOUT,
            is_written: false,
        };
        self.reservations.insert(reservation.clone());
        let client = self.client.clone();
        let write = async move {
            let (result, ()) = tokio::join!(reservation.write(&client), nominate(&client, &reservation));
            WriteOutcome::Reserved(ReservationOutcome { reservation, result })
        };
        self.tasks.spawn(write.in_current_span());
    }

    /// Starts to wait for the claims of a reservation that has been written.
    pub fn finish_reservation(&mut self, ReservationOutcome { reservation, result }: ReservationOutcome) {
        let uid = reservation.pod.uid();
        let now = Instant::now();
        let current = self.reservations.get_mut(uid);
        let Some(current) = current.filter(|current| current.deadline == reservation.deadline) else {
            return;
        };
        current.is_written = true;
        let state = result.and_then(|()| current.check(&self.client.caches, now));
        self.advance(uid, state, now);
    }

    /// Checks the reservations that have timed out, or `all` of them.
    pub fn check_reservations(&mut self, all: bool, now: Instant) {
        let due = self.reservations.iter().filter(|r| all || r.deadline <= now);
        let states = due.map(|r| (r.pod.clone(), r.check(&self.client.caches, now)));
        for (pod, state) in states.collect::<Vec<_>>() {
            self.advance(pod.uid(), state, now);
        }
    }

    /// Acts on the result of [`Reservation::check`].
    fn advance(&mut self, uid: &str, state: Result<bool, BindError>, now: Instant) {
        if matches!(state, Ok(false)) {
            return;
        }
        let Some(Reservation { pod, node, .. }) = self.reservations.remove(uid) else {
            return;
        };
        let Err(error) = state else {
            self.add_to_batch(pod, node);
            return;
        };
        self.unassume(&pod, now);
        self.fail(Report {
            pod,
            reason: "SchedulerError",
            message: format!("running PreBind plugin \"VolumeBinding\": binding volumes: {error}"),
            nominated: None,
            victims: Vec::new(),
        });
    }

    fn add_to_batch(&mut self, pod: Arc<Pod>, node: String) {
        let batch = self.batches.entry(pod.namespace().to_owned()).or_default();
        batch.push((pod, node));
        if batch.len() == BATCH {
            let full = std::mem::take(batch);
            self.bind(full);
        }
    }

    /// Binds the queued pods, in one call for each namespace.
    pub fn flush_batches(&mut self) {
        for batch in std::mem::take(&mut self.batches).into_values() {
            if !batch.is_empty() {
                self.bind(batch);
            }
        }
    }

    /// Binds pods of one namespace, of which there must be at least one.
    fn bind(&mut self, pods: Vec<(Arc<Pod>, String)>) {
        let api = self.client.api.clone();
        let recorder = self.client.recorder.clone();
        let bindings = pods.iter().map(|(pod, node)| Binding {
            namespace: pod.namespace().to_owned(),
            name: pod.name().to_owned(),
            uid: pod.uid().to_owned(),
            node: node.clone(),
        });
        let bindings: Vec<Binding> = bindings.collect();
        self.tasks.spawn(async move {
            // Binding a batch is faster than writing its Events one by one.
            let _room = recorder.reserve(&bindings[0].namespace, bindings.len()).await;
            let results = api.bind(&bindings).await;
            WriteOutcome::Bound(BindOutcome { pods, results, _room })
        });
    }

    /// Records an event for each bound pod, and requeues the others.
    pub fn finish_binding(&mut self, bound: BindOutcome) {
        let mut results = bound.results.into_iter();
        for (pod, node) in bound.pods {
            match results.next() {
                Some(Ok(())) => {
                    let text = format!("Successfully assigned {} to {node}", pod.key());
                    self.client.event(&*pod, Severity::Normal, "Scheduled", text);
                }
                result => {
                    tracing::debug!(pod = %pod.key(), ?result, "binding failed");
                    self.unassume(&pod, Instant::now());
                    // A pod that is gone or already bound needs no report.
                    if let Some(Err(error)) = result
                        && !matches!(error.code, 404 | 409)
                    {
                        let message = format!("Binding to {node} was refused: {}", error.message);
                        self.client
                            .event(&*pod, Severity::Warning, "FailedScheduling", message);
                    }
                }
            }
        }
    }

    /// Frees an assumed pod's room. The pod's current state decides the next step.
    pub fn unassume(&mut self, pod: &Pod, now: Instant) {
        let uid = pod.uid();
        let Some(assumed) = self.assumed.remove(uid) else {
            return;
        };
        self.forget(uid, now);
        if let Some(current) = self.current(uid, &pod.key())
            && is_ours(&current)
            && current.node_name().is_empty()
        {
            self.pending.requeue(&current, assumed.attempts, now);
        }
        self.pending.wake();
    }
}

/// Records the node of a pod that waits for its claims, so that a cluster autoscaler keeps that node and a
/// new leader tries it first. The binding clears the record. A failure does not hold the pod back.
async fn nominate(client: &Client, Reservation { pod, node, .. }: &Reservation) {
    let nominated = |current: &Pod| {
        if !current.node_name().is_empty() {
            return None;
        }
        let mut new = current.clone();
        new.status.get_or_insert_default().nominated_node_name = Some(node.clone());
        Some(new)
    };
    if let Err(error) = modify(client, &**pod, "status", nominated).await {
        tracing::debug!(pod = %pod.key(), error = chain(&error), "nominated node not written");
    }
}
