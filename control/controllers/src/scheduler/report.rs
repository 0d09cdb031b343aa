//! Writes the outcome of a failed attempt: the pod's `PodScheduled` condition and nominated node, then the
//! deletion of its victims.
//!
//! The nomination comes first, so that a new leader keeps the room that the victims free.

use std::{collections::HashMap, sync::Arc, time::Duration};

use futures::future::join_all;
use k8s_openapi::api::core::v1::{Pod, PodCondition};
use skiff_objects::{Conditions as _, PodFacts as _};
use skiff_support::chain;
use skiff_tasks::shares::{Limiter, Limits};

use super::{NAME, nominations::recorded_node, write::modify};
use crate::{
    DeleteOptions,
    machinery::{Client, Error, Object, Severity, pods},
};

/// Reports without victims written at the same time.
const PARALLEL: usize = 16;
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);

/// The status that a pending pod is to have, and the pods to preempt for it.
pub struct Report {
    pub pod: Arc<Pod>,
    /// `Unschedulable` or `SchedulerError`.
    pub reason: &'static str,
    pub message: String,
    pub nominated: Option<String>,
    pub victims: Vec<Arc<Pod>>,
}

/// The result of writing a [`Report`].
pub struct ReportOutcome {
    /// UID of the pending pod.
    pub uid: String,
    /// UIDs of the victims, unless all were deleted.
    pub spared: Vec<String>,
}

impl Report {
    fn is_shown_by(&self, pod: &Pod) -> bool {
        let condition = pod.condition_if("PodScheduled", "False");
        condition.is_some_and(|c| c.message.as_ref() == Some(&self.message))
            && recorded_node(pod) == self.nominated.as_deref()
    }

    /// Returns the pod with the report in its status, or `None` if it no longer waits for a node.
    fn apply_to(&self, pod: &Pod, client: &Client) -> Option<Pod> {
        if !pod.node_name().is_empty() || pod.is_terminating() {
            return None;
        }
        let since = pod.condition_if("PodScheduled", "False");
        let since = since.and_then(|c| c.last_transition_time.clone());
        let mut new = pod.clone();
        let status = new.status.get_or_insert_default();
        status.nominated_node_name.clone_from(&self.nominated);
        let conditions = status.conditions.get_or_insert_default();
        conditions.retain(|c| c.type_ != "PodScheduled");
        conditions.push(PodCondition {
            type_: "PodScheduled".to_owned(),
            status: "False".to_owned(),
            reason: Some(self.reason.to_owned()),
            message: Some(self.message.clone()),
            observed_generation: pod.metadata.generation,
            last_transition_time: Some(since.unwrap_or_else(|| client.time())),
            ..PodCondition::default()
        });
        Some(new)
    }

    /// Returns whether the pod still waited, and so the victims were deleted.
    async fn write(&self, client: &Client) -> Result<bool, Error> {
        if !modify(client, &*self.pod, "status", |pod| self.apply_to(pod, client)).await? {
            return Ok(false);
        }
        let deletions = join_all(self.victims.iter().map(|victim| self.preempt(victim, client)));
        deletions
            .await
            .into_iter()
            .collect::<Result<(), _>>()
            .map(|()| true)
    }

    async fn preempt(&self, victim: &Pod, client: &Client) -> Result<(), Error> {
        let mark = |pod: &Pod| {
            let mut new = pod.clone();
            let message = format!("{NAME}: preempting to accommodate a higher priority pod");
            pods::set_disruption_target(&mut new, "PreemptionByScheduler", &message, client.time());
            (!pod.has_ended()).then_some(new)
        };
        if modify(client, victim, "status", mark).await? {
            client.delete(victim, DeleteOptions::default()).await?;
            let node = self.nominated.as_deref().unwrap_or_default();
            let text = format!("Preempted by pod {} on node {node}", self.pod.uid());
            client.event(victim, Severity::Normal, "Preempted", text);
        }
        Ok(())
    }
}

/// Orders the writes of reports: one at a time for each pod, and of those that queue up only the last.
pub struct Reporter {
    client: Client,
    permits: Limiter,
    /// UIDs of the pods with a write under way, and the report to write next.
    writing: HashMap<String, Option<Report>>,
}

impl Reporter {
    /// Creates an idle reporter.
    pub fn new(client: Client) -> Self {
        Self {
            client,
            permits: Limiter::new(Limits::new(PARALLEL)),
            writing: HashMap::new(),
        }
    }

    /// Returns the task that writes the report, unless it is queued or there is nothing to write.
    pub fn submit(&mut self, mut report: Report) -> Option<impl Future<Output = ReportOutcome> + use<>> {
        let uid = report.pod.uid().to_owned();
        if let Some(next) = self.writing.get_mut(&uid) {
            report
                .victims
                .extend(next.take().into_iter().flat_map(|next| next.victims));
            *next = Some(report);
            return None;
        }
        let current = self.client.caches.pods.get_key(&report.pod.key());
        if report.victims.is_empty() && current.is_none_or(|pod| report.is_shown_by(&pod)) {
            return None;
        }
        self.writing.insert(uid.clone(), None);
        let client = self.client.clone();
        let permits = self.permits.clone();
        Some(async move {
            // A preemption does not wait behind the conditions of other pods.
            let _permit = if report.victims.is_empty() {
                Some(permits.acquire(report.pod.namespace()).await)
            } else {
                None
            };
            let written = tokio::time::timeout(WRITE_TIMEOUT, report.write(&client)).await;
            if let Ok(Err(error)) = &written {
                tracing::debug!(pod = %report.pod.key(), error = chain(error), "scheduling failure not written");
            }
            let spared = match written {
                Ok(Ok(true)) => Vec::new(),
                _ => report.victims.iter().map(|pod| pod.uid().to_owned()).collect(),
            };
            ReportOutcome { uid, spared }
        })
    }

    /// Notes that a pod's write has ended, and returns its queued report.
    pub fn finish(&mut self, uid: &str) -> Option<Report> {
        self.writing.remove(uid)?
    }
}
