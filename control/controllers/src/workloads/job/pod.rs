//! The pods of a Job: how they are built, and what their metadata and status mean to it.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::{
    batch::v1::{Job, JobSpec},
    core::v1::{ContainerStateTerminated, ContainerStatus, EnvVar, EnvVarSource, ObjectFieldSelector, Pod},
};
use skiff_objects::{Conditions as _, PodFacts as _};

use crate::machinery::{Object, podcontrol, pods};

/// Keeps a pod until its Job has counted it.
pub const FINALIZER: &str = "batch.kubernetes.io/job-tracking";
/// The annotation and label with the completion index.
pub const INDEX: &str = "batch.kubernetes.io/job-completion-index";
const FAILURES: &str = "batch.kubernetes.io/job-index-failure-count";
const IGNORED_FAILURES: &str = "batch.kubernetes.io/job-index-ignored-failure-count";
const INDEX_VARIABLE: &str = "JOB_COMPLETION_INDEX";
/// The longest `generateName` that the API server does not shorten.
const MAX_PREFIX: usize = 58;

/// One try of one completion index.
#[derive(Clone, Copy, Debug, Default)]
pub struct Attempt {
    /// The completion index.
    pub index: i64,
    /// Earlier failures of this index that count towards `backoffLimitPerIndex`.
    pub failures: u32,
    /// Earlier failures of this index that the pod failure policy ignored.
    pub ignored: u32,
}

impl Attempt {
    /// Reads a pod's annotations. `None` unless it has an index below `completions`.
    pub fn from_pod(spec: &JobSpec, pod: &Pod) -> Option<Self> {
        let number = |key| pod.annotations().get(key)?.parse::<u32>().ok();
        let index = i64::from(number(INDEX)?);
        (index < spec.completions?.into()).then(|| Self {
            index,
            // A pod without readable counts is the first attempt at its index.
            failures: number(FAILURES).unwrap_or_default(),
            ignored: number(IGNORED_FAILURES).unwrap_or_default(),
        })
    }

    /// The number of earlier attempts.
    pub fn earlier(self) -> usize {
        self.failures.saturating_add(self.ignored) as usize
    }
}

/// Builds a pod. `attempt` is `None` for a NonIndexed Job.
pub fn new(job: &Job, spec: &JobSpec, attempt: Option<Attempt>) -> Pod {
    let mut pod = podcontrol::from_template(job, &spec.template);
    pod.set_finalizer(FINALIZER, true);
    let Some(Attempt {
        index,
        failures,
        ignored,
    }) = attempt
    else {
        return pod;
    };
    let suffix = format!("-{index}-");
    let prefix: String = job.name().chars().take(MAX_PREFIX - suffix.len()).collect();
    pod.metadata.generate_name = Some(prefix + &suffix);
    pod.metadata
        .labels
        .get_or_insert_default()
        .insert(INDEX.into(), index.to_string());
    let annotations = pod.metadata.annotations.get_or_insert_default();
    annotations.insert(INDEX.into(), index.to_string());
    if spec.backoff_limit_per_index.is_some() {
        annotations.insert(FAILURES.into(), failures.to_string());
        if ignored > 0 {
            annotations.insert(IGNORED_FAILURES.into(), ignored.to_string());
        }
    }
    let pod_spec = pod.spec.get_or_insert_default();
    pod_spec.hostname = Some(format!("{}-{index}", job.name()));
    for container in pod_spec
        .init_containers
        .iter_mut()
        .flatten()
        .chain(&mut pod_spec.containers)
    {
        let env = container.env.get_or_insert_default();
        if env.iter().all(|variable| variable.name != INDEX_VARIABLE) {
            env.push(index_variable());
        }
    }
    pod
}

fn index_variable() -> EnvVar {
    EnvVar {
        name: INDEX_VARIABLE.into(),
        value: None,
        value_from: Some(EnvVarSource {
            field_ref: Some(ObjectFieldSelector {
                api_version: None,
                field_path: format!("metadata.labels['{INDEX}']"),
            }),
            ..EnvVarSource::default()
        }),
    }
}

/// Whether the pod has the tracking finalizer.
pub fn is_tracked(pod: &Pod) -> bool {
    pod.has_finalizer(FINALIZER)
}

/// Whether the pod has the tracking finalizer and no controller.
pub fn is_tracked_orphan(pod: &Pod) -> bool {
    pod.controller().is_none() && is_tracked(pod)
}

/// A copy without the tracking finalizer.
pub fn without_finalizer(pod: &Pod) -> Pod {
    let mut pod = pod.clone();
    let finalizers = pod.metadata.finalizers.take().into_iter().flatten();
    pod.metadata.finalizers =
        Some(finalizers.filter(|f| f != FINALIZER).collect::<Vec<_>>()).filter(|f| !f.is_empty());
    pod
}

/// Whether a terminating pod is replaced only once it has reached a terminal phase.
pub fn waits_for_termination(spec: &JobSpec) -> bool {
    spec.pod_replacement_policy.as_deref() == Some("Failed") || spec.pod_failure_policy.is_some()
}

/// Whether the Job treats the pod as failed.
pub fn has_failed(spec: &JobSpec, pod: &Pod) -> bool {
    match pod.phase() {
        "Failed" => true,
        "Succeeded" => false,
        _ => pod.is_terminating() && !waits_for_termination(spec),
    }
}

pub fn terminated(container: &ContainerStatus) -> Option<&ContainerStateTerminated> {
    container.state.as_ref()?.terminated.as_ref()
}

/// The time at which the last container ended or, if none has, the pod was deleted, became unready or was
/// created.
pub fn finish_time(pod: &Pod) -> Timestamp {
    let metadata = &pod.metadata;
    let ends = pods::container_statuses(pod).filter_map(|c| Some(terminated(c)?.finished_at.as_ref()?.0));
    let ended = if pod.has_ended() { ends.max() } else { None };
    let unready = if pod.is_ready() {
        None
    } else {
        pods::readiness_changed_at(pod)
    };
    let grace = SignedDuration::from_secs(metadata.deletion_grace_period_seconds.unwrap_or_default());
    ended
        .or_else(|| metadata.deletion_timestamp.as_ref()?.0.checked_sub(grace).ok())
        .or(unready)
        .or(pod.created_at())
        .unwrap_or_default()
}
