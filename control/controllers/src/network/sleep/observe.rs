//! Collects the facts from which the state machine decides, and the messages of its states.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Pod, Service};
use skiff_objects::Conditions as _;
use skiff_protocol::sleep::Reason;
use skiff_sleep_plan::{Facts, Record, Workload};

use super::{
    claims, service,
    tracker::SleepState,
    workload::{self, Tree},
};
use crate::machinery::{Client, Object, pods};

const MAX_MESSAGE_BYTES: usize = 1024;
/// The restarts after which a wake counts as failed. A first crash may only mean that a dependency is waking
/// too.
const FATAL_RESTARTS: i32 = 2;

pub struct ObservedState<'a> {
    client: &'a Client,
    service: &'a Service,
    memory: &'a SleepState,
    pub record: Option<Record>,
    workloads: Vec<Workload>,
    pub pods: Vec<Arc<Pod>>,
}

impl<'a> ObservedState<'a> {
    pub fn read(client: &'a Client, service: &'a Service, memory: &'a SleepState) -> Self {
        let record = service::record(service);
        let recorded = record.iter().flat_map(|record| &record.workloads);
        let workloads = recorded
            .filter_map(|reference| client.api.workload(service.namespace(), reference))
            .collect();
        Self {
            client,
            service,
            memory,
            record,
            workloads,
            pods: service::live_pods(&client.caches, service),
        }
    }

    fn trees(&self) -> impl Iterator<Item = Tree> {
        self.workloads
            .iter()
            .map(|top| Tree::read(self.client, top.clone()))
    }

    pub fn facts(&self) -> Facts {
        let Self {
            service,
            memory,
            record,
            pods,
            ..
        } = self;
        // A record without a condition counts as waking. Earlier releases let clients remove the condition,
        // and may have stored such a Service.
        let reason = service::reason(service).or(record.as_ref().map(|_| Reason::Waking));
        let is_withdrawn = record.as_ref().is_some_and(|record| record.withdrawal.is_some());
        let has_replicas = self.workloads.iter().any(|workload| workload.replicas > Some(0));
        let is_stopped = || match record {
            Some(_) if has_replicas => false,
            _ => workload::are_stopped(&self.client.caches, service)
                .unwrap_or(record.is_some() || matches!(reason, Some(Reason::Stopped | Reason::WakeFailed))),
        };
        let has_saved = self.workloads.iter().any(|workload| workload.saved.is_some());
        Facts {
            reason,
            elapsed: memory.entered.elapsed(),
            wake_timeout: service::settings(service).wake_timeout,
            resting: match (service::sleep_after(service), &memory.blocker) {
                (Some(_), None) => Some(Reason::Awake),
                (Some(_), Some(_)) => Some(Reason::Blocked),
                (None, _) => service::why_unsupported(service).map(|_| Reason::Unsupported),
            },
            is_withdrawn,
            must_wake: record.as_ref().is_some_and(|record| self.is_outdated(record)),
            has_saved,
            has_replicas,
            is_stopped: pods.is_empty() && !has_saved && is_stopped(),
            is_observed: is_withdrawn && self.trees().all(|tree| tree.is_observed()),
            has_pods: !pods.is_empty(),
            has_ready_pod: pods.iter().any(|pod| pod.is_ready()),
            cannot_start: !pods.is_empty()
                && pods
                    .iter()
                    .all(|pod| obstacle(pod).is_some_and(|(is_fatal, _)| is_fatal)),
        }
    }

    /// Whether the selector has changed, a volume needs its pod, or a Service that could not wake the pods
    /// would select them.
    fn is_outdated(&self, record: &Record) -> bool {
        let mut users = record
            .pods
            .iter()
            .flat_map(|pod| service::selecting(&self.client.caches, self.service.namespace(), &pod.labels));
        service::selector(self.service) != Some(&record.selector)
            || record
                .claims
                .iter()
                .any(|claim| claims::needs_pod(&self.client.caches, self.service.namespace(), claim))
            || users.any(|user| service::record(&user).is_none())
    }

    /// Returns the message of a state that has a cause.
    pub fn detail(&self, reason: Reason) -> Option<String> {
        let mut detail = match reason {
            Reason::Blocked => self.memory.blocker.clone()?,
            Reason::Unsupported => service::why_unsupported(self.service)?,
            Reason::WakeFailed => {
                // The recorded cause of a crash loop stays during its short runs. The cause of a slow start
                // ends with that start.
                let is_lasting = self.pods.iter().all(|pod| has_restarted(pod));
                let known = service::condition(self.service)
                    .filter(|known| is_lasting && known.reason == reason.as_str());
                (self
                    .pods
                    .iter()
                    .filter_map(|pod| obstacle(pod))
                    .max()
                    .map(|(_, cause)| cause))
                .or_else(|| self.trees().find_map(|tree| tree.creation_failure()))
                .or_else(|| known.map(|known| known.message.clone()))
                .or_else(|| {
                    self.pods
                        .first()
                        .map(|pod| format!("pod {} was not ready within the wake timeout", pod.name()))
                })
                .unwrap_or_else(|| {
                    "no pod was created within the wake timeout; see the workload's events".into()
                })
            }
            _ => return None,
        };
        detail.truncate(detail.floor_char_boundary(MAX_MESSAGE_BYTES));
        Some(detail)
    }
}

fn has_restarted(pod: &Pod) -> bool {
    pods::container_statuses(pod).any(|container| container.restart_count > 0)
}

/// Returns the obstacle that keeps a pod from running: whether it is fatal, and its description.
fn obstacle(pod: &Pod) -> Option<(bool, String)> {
    let describe = |reason: &Option<String>, message: &Option<String>| {
        [reason, message]
            .into_iter()
            .flatten()
            .fold(format!("pod {}", pod.name()), |text, part| text + ": " + part)
    };
    if let Some(unscheduled) = pod.condition_if("PodScheduled", "False") {
        return Some((false, describe(&unscheduled.reason, &unscheduled.message)));
    }
    let obstacles = pods::container_statuses(pod).filter_map(|container| {
        let waiting = container.state.as_ref()?.waiting.as_ref()?;
        let is_fatal = match waiting.reason.as_deref()? {
            "ImagePullBackOff" | "ErrImageNeverPull" | "InvalidImageName" | "CreateContainerConfigError" => {
                true
            }
            "PodInitializing" => return None,
            _ => container.restart_count >= FATAL_RESTARTS,
        };
        Some((is_fatal, describe(&waiting.reason, &waiting.message)))
    });
    obstacles.max()
}
