//! Publishes a pod's status to the API. The latest status wins, and failures are retried with backoff.
//!
//! A status is sent again if a later write changes its state. The node controller does that while the node is
//! unreachable. So does a patch of our own that seemed to fail, when a slow server applies it after its
//! successor.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use k8s_openapi::{
    api::core::v1::{Container, ContainerState, ContainerStatus, Pod, PodStatus, ResourceRequirements},
    apimachinery::pkg::api::resource::Quantity,
};
use kube::{
    Api,
    api::{DeleteParams, Patch, PatchParams, Preconditions},
};
use serde::Deserialize;
use serde_json::{Map, Value, json};
use skiff_node_client::retry;
use skiff_objects::{Conditions as _, PodFacts as _};
use skiff_pod_spec::pod::{container_statuses, name, namespace, uid};
use tokio::sync::watch;
use tracing::{Instrument as _, debug, warn};

use crate::{context::Context, debounce, model::RESIZE_PENDING, status};

/// The status that the API should show.
#[derive(Clone, Debug, Default)]
pub(crate) struct DesiredStatus {
    /// The pod and its status, or `None` before the first status is known.
    pub status: Option<(Arc<Pod>, PodStatus)>,
    /// Whether to delete the object once the status is published.
    pub finalize: bool,
    /// See [`crate::plan::is_replacing`].
    pub is_replacing: bool,
}

/// The conditions that the agent sets only while they are true, and so must delete.
const RESIZE_CONDITIONS: [&str; 2] = [RESIZE_PENDING, status::RESIZE_IN_PROGRESS];
/// The fields that the agent may set and later remove.
const REMOVABLE_FIELDS: [&str; 7] = [
    "reason",
    "message",
    "podIP",
    "podIPs",
    "containerStatuses",
    "initContainerStatuses",
    "ephemeralContainerStatuses",
];

/// The publisher's knowledge of the status in the API, from which the next patch starts.
enum PublishedStatus {
    /// The API has the status that the watch shows.
    Observed,
    /// The API has accepted this status.
    Accepted(AcceptedStatus),
    /// A patch has failed, but the server may have applied it and lost only the response.
    Unknown,
}

impl PublishedStatus {
    /// Returns the patch of the status that makes the API show `wanted`, or `None` if it does so already.
    fn patch_to(&self, observed: &Value, wanted: &Value) -> Option<Value> {
        match self {
            Self::Observed if shows(observed, wanted) && stale_conditions(observed, wanted).is_empty() => {
                None
            }
            Self::Observed => Some(patch(observed, wanted)),
            Self::Accepted(sent) => {
                // This process has serialized the text. Without it, the whole status would be sent.
                let before: Value = serde_json::from_str(&sent.status).unwrap_or_default();
                (before != *wanted).then(|| patch(&before, wanted))
            }
            Self::Unknown => Some(patch(&fullest_status(wanted), wanted)),
        }
    }
}

/// The last status that the API accepted.
struct AcceptedStatus {
    /// The status as JSON text, which takes a tenth of the memory of its tree.
    status: Box<str>,
    /// The pod's resource version with that status.
    version: u64,
}

impl AcceptedStatus {
    /// Returns whether a later write has changed the pod's state. Earlier versions are only the watch's lag.
    fn is_overwritten(&self, observed: &Pod) -> bool {
        version(observed) > self.version
            && serde_json::from_str(&self.status).is_ok_and(|status| differs(observed, &status))
    }
}

/// Returns whether the API shows another phase, readiness, address, resize, allocation or container state
/// than `status`. A pod that has ended in the API never differs, because its phase is final.
pub(crate) fn differs(observed: &Pod, status: &PodStatus) -> bool {
    #[expect(clippy::disallowed_fields, reason = "the status belongs to no pod yet")]
    fn pod_state(status: &PodStatus, with_amounts: bool) -> impl PartialEq {
        let resize_reasons = RESIZE_CONDITIONS.map(|kind| Some(&status.condition_if(kind, "True")?.reason));
        let amounts = if with_amounts {
            amounts(&status.allocated_resources, &status.resources)
        } else {
            amounts(&None, &None)
        };
        let containers: Vec<_> = container_statuses(status).map(container_state).collect();
        (
            &status.phase,
            status.is_ready(),
            resize_reasons,
            amounts,
            &status.pod_ip,
            containers,
        )
    }

    // The state has no times, because they lose their fraction on the wire.
    fn container_state(status: &ContainerStatus) -> impl PartialEq {
        let state = status.state.as_ref();
        let waiting = state.and_then(|state| state.waiting.as_ref()?.reason.as_ref());
        let exit_code = state.and_then(|state| Some(state.terminated.as_ref()?.exit_code));
        let amounts = amounts(&status.allocated_resources, &status.resources);
        (status.ready, status.restart_count, waiting, exit_code, amounts)
    }

    // An empty map equals an absent one, because the server drops empty maps.
    fn amounts<'s>(
        allocated: &'s Option<BTreeMap<String, Quantity>>,
        applied: &'s Option<ResourceRequirements>,
    ) -> [Option<&'s BTreeMap<String, Quantity>>; 3] {
        let requests = applied.as_ref().and_then(|applied| applied.requests.as_ref());
        let limits = applied.as_ref().and_then(|applied| applied.limits.as_ref());
        [allocated.as_ref(), requests, limits].map(|map| map.filter(|map| !map.is_empty()))
    }

    let Some(shown) = &observed.status else {
        return true;
    };
    // A server that emulates a version before 1.36 drops the amounts of the pod as a whole.
    let with_amounts = shown.allocated_resources.is_some() || shown.resources.is_some();
    !observed.has_ended() && pod_state(shown, with_amounts) != pod_state(status, with_amounts)
}

/// Returns the resource version, or 0, which is never later than a write of this agent.
fn version(pod: &Pod) -> u64 {
    let text = pod.metadata.resource_version.as_deref();
    text.and_then(|text| text.parse().ok()).unwrap_or_default()
}

/// Reads the resource version from a response, and skips the rest.
fn version_in(response: &str) -> Option<u64> {
    #[derive(Deserialize)]
    struct Object {
        metadata: Metadata,
    }
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Metadata {
        resource_version: String,
    }
    let object: Object = serde_json::from_str(response).ok()?;
    object.metadata.resource_version.parse().ok()
}

/// The shortest time that the status is held back after a container's image has changed. It is the kubelet's
/// relist period.
const REPLACEMENT_DEBOUNCE: Duration = Duration::from_secs(1);
/// How much longer the status waits for the new container. The wait is bounded, because Services still send
/// traffic to the pod.
const REPLACEMENT_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause after a correction, which limits the writes of a fight with a client that insists on another
/// status.
const CORRECTION_PAUSE: Duration = Duration::from_secs(1);

impl DesiredStatus {
    fn containers(&self) -> impl Iterator<Item = &Container> {
        self.status
            .iter()
            .flat_map(|(pod, _)| pod.init_and_main_containers())
    }

    #[expect(clippy::disallowed_fields, reason = "the status belongs to no pod yet")]
    fn phase(&self) -> Option<&str> {
        self.status.as_ref()?.1.phase.as_deref()
    }

    /// Returns the images that the pod's spec names.
    fn images(&self) -> impl Iterator<Item = &String> {
        self.containers().filter_map(|container| container.image.as_ref())
    }

    fn has_readiness_probe(&self) -> bool {
        self.containers()
            .any(|container| container.readiness_probe.is_some())
    }

    fn belongs_to_job(&self) -> bool {
        let mut owners = self
            .status
            .iter()
            .flat_map(|(pod, _)| pod.metadata.owner_references.iter().flatten());
        owners.any(|owner| owner.kind == "Job")
    }

    /// Returns whether the pod is running, and ends when its containers do.
    fn may_finish(&self) -> bool {
        let spec = self.status.as_ref().and_then(|(pod, _)| pod.spec.as_ref());
        let policy = spec.and_then(|spec| spec.restart_policy.as_deref());
        self.phase() == Some("Running") && matches!(policy, Some("Never" | "OnFailure"))
    }

    /// Returns whether the pod is starting without any error.
    fn is_starting(&self) -> bool {
        let is_creating = |state: &ContainerState| {
            let reason = state
                .waiting
                .as_ref()
                .and_then(|waiting| waiting.reason.as_deref());
            matches!(reason, Some("ContainerCreating" | "PodInitializing"))
        };
        let all = self.status.iter().flat_map(|(_, status)| {
            status
                .container_statuses
                .iter()
                .chain(&status.init_container_statuses)
                .flatten()
        });
        !self.finalize
            && self.phase() == Some("Pending")
            && all
                .filter_map(|container| container.state.as_ref())
                .all(is_creating)
    }
}

/// Starts the publisher of one pod. The publisher ends when the sender is dropped.
pub(crate) fn start(context: Arc<Context>) -> watch::Sender<DesiredStatus> {
    let (sender, mut receiver) = watch::channel(DesiredStatus::default());
    let publisher = async move {
        let mut published = PublishedStatus::Observed;
        let mut images: Vec<String> = Vec::new();
        let mut backoff = retry::backoff(Duration::from_secs(10));
        while receiver.changed().await.is_ok() {
            let mut is_correction = false;
            loop {
                if receiver.borrow_and_update().is_starting() {
                    // The policies of other nodes refuse the pod until they learn its address.
                    let is_urgent = context.traffic.has_policies();
                    let (starting, running) = if receiver.borrow().belongs_to_job() && !is_urgent {
                        (&debounce::JOB_STARTING, &debounce::JOB_RUN)
                    } else {
                        (&debounce::STARTING, &debounce::SHORT_RUN)
                    };
                    // Most containers are running a moment later, so one patch suffices.
                    let started = async { drop(receiver.wait_for(|wanted| !wanted.is_starting()).await) };
                    Box::pin(context.debouncer.wait(starting, is_urgent, started)).await;
                    let finished = async { drop(receiver.wait_for(|wanted| !wanted.may_finish()).await) };
                    Box::pin(context.debouncer.wait(running, is_urgent, finished)).await;
                }
                if receiver.borrow().images().ne(&images) {
                    let before =
                        std::mem::replace(&mut images, receiver.borrow().images().cloned().collect());
                    if !before.is_empty() {
                        Box::pin(await_replacement(&mut receiver)).await;
                    }
                }
                let wanted = receiver.borrow_and_update().clone();
                let Some((pod, status)) = wanted.status else { break };
                if matches!(&published, PublishedStatus::Accepted(sent) if sent.is_overwritten(&pod)) {
                    published = PublishedStatus::Observed;
                    is_correction = true;
                }
                // The future is boxed, so that the task is small while it waits.
                match Box::pin(send(&context, &pod, &status, &mut published, wanted.finalize)).await {
                    Ok(()) => {
                        backoff.reset();
                        if is_correction {
                            tokio::time::sleep(CORRECTION_PAUSE).await;
                        }
                        break;
                    }
                    // The pod is gone, and a server may refuse its status for ever.
                    Err(_) if receiver.has_changed().is_err() => return,
                    Err(error) => {
                        warn!(%error, "failed to publish pod status");
                        tokio::time::sleep(backoff.next_jittered()).await;
                    }
                }
            }
        }
    };
    tokio::spawn(publisher.in_current_span());
    sender
}

/// Waits while a container with a changed image is replaced. The kubelet stops, pulls and starts within one
/// sync, during which only probes change the status. So a pod without a readiness probe stays ready, and a
/// conformance test relies on that.
async fn await_replacement(receiver: &mut watch::Receiver<DesiredStatus>) {
    tokio::time::sleep(REPLACEMENT_DEBOUNCE).await;
    let replaced = receiver.wait_for(|wanted| !wanted.is_replacing || wanted.has_readiness_probe());
    let _ = tokio::time::timeout(REPLACEMENT_TIMEOUT, replaced).await;
}

async fn send(
    context: &Context,
    pod: &Pod,
    status: &PodStatus,
    published: &mut PublishedStatus,
    finalize: bool,
) -> Result<(), kube::Error> {
    let api: Api<Pod> = Api::namespaced(context.node.client.clone(), namespace(pod));
    let wanted = serde_json::to_value(status).map_err(kube::Error::SerdeError)?;
    let observed = serde_json::to_value(&pod.status).map_err(kube::Error::SerdeError)?;
    if let Some(patch) = published.patch_to(&observed, &wanted) {
        let body = json!({ "metadata": { "uid": uid(pod) }, "status": patch });
        let request = kube::core::Request::new(api.resource_url())
            .patch_subresource(
                "status",
                name(pod),
                &PatchParams::default(),
                &Patch::Strategic(body),
            )
            .map_err(kube::Error::BuildRequest)?;
        *published = PublishedStatus::Unknown;
        let version = match context.node.client.request_text(request).await {
            Ok(response) => {
                debug!(phase = wanted["phase"].as_str(), "status published");
                version_in(&response).unwrap_or_else(|| version(pod))
            }
            // The pod is gone, so there is nothing to correct.
            Err(kube::Error::Api(answer)) if answer.code == 404 || is_other_uid(&answer) => u64::MAX,
            Err(error) => return Err(error),
        };
        let status = wanted.to_string().into();
        *published = PublishedStatus::Accepted(AcceptedStatus { status, version });
    }
    if finalize {
        let parameters = DeleteParams {
            grace_period_seconds: Some(0),
            preconditions: Some(Preconditions {
                uid: Some(uid(pod).into()),
                resource_version: None,
            }),
            ..DeleteParams::default()
        };
        match api.delete(name(pod), &parameters).await {
            Ok(_) => {}
            Err(kube::Error::Api(answer)) if answer.code == 404 || answer.code == 409 => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Returns whether a pod of the same name has replaced ours.
fn is_other_uid(answer: &kube::core::Status) -> bool {
    let mut causes = answer.details.iter().flat_map(|details| &details.causes);
    answer.code == 422 && causes.any(|cause| cause.field == "metadata.uid")
}

/// Returns whether the observed status contains all of the wanted one.
fn shows(observed: &Value, wanted: &Value) -> bool {
    match (observed, wanted) {
        (Value::Object(observed), Value::Object(wanted)) => wanted
            .iter()
            .all(|(key, value)| shows(observed.get(key).unwrap_or(&Value::Null), value)),
        (Value::Array(observed), Value::Array(wanted)) => {
            observed.len() >= wanted.len()
                && wanted
                    .iter()
                    .all(|item| observed.iter().any(|other| shows(other, item)))
        }
        (Value::Null, wanted) => wanted.is_null() || wanted.as_object().is_some_and(Map::is_empty),
        (observed, wanted) => observed == wanted,
    }
}

/// Returns our conditions that are present but no longer true. Those of other controllers are never removed.
fn stale_conditions(before: &Value, wanted: &Value) -> Vec<&'static str> {
    let has = |status: &Value, kind: &str| {
        let conditions = status["conditions"].as_array();
        conditions
            .into_iter()
            .flatten()
            .any(|condition| condition["type"] == kind)
    };
    let mut ours = RESIZE_CONDITIONS.to_vec();
    ours.retain(|kind| has(before, kind) && !has(wanted, kind));
    ours
}

/// Returns a status with everything that an earlier patch may have set. A patch from it removes whatever
/// `wanted` lacks.
fn fullest_status(wanted: &Value) -> Value {
    let conditions = wanted["conditions"].as_array().into_iter().flatten();
    let kinds = conditions
        .filter_map(|condition| condition["type"].as_str())
        .chain(RESIZE_CONDITIONS);
    let mut status = Value::from_iter(REMOVABLE_FIELDS.map(|field| (field, "")));
    status["conditions"] = kinds
        .map(|kind| json!({"type": kind, "reason": "", "message": ""}))
        .collect();
    status
}

/// Returns the strategic merge patch from one status to another; removed fields become null. The server
/// merges conditions and addresses by key, so the conditions of other controllers stay.
fn patch(before: &Value, wanted: &Value) -> Value {
    let mut patch = wanted.clone();
    let Some(fields) = patch.as_object_mut() else {
        return patch;
    };
    for (key, old) in before.as_object().into_iter().flatten() {
        if REMOVABLE_FIELDS.contains(&key.as_str()) && !old.is_null() && !fields.contains_key(key) {
            fields.insert(key.clone(), Value::Null);
        }
    }
    if let Some(conditions) = fields.get_mut("conditions").and_then(Value::as_array_mut) {
        let gone = stale_conditions(before, wanted).into_iter();
        conditions.extend(gone.map(|kind| json!({"$patch": "delete", "type": kind})));
    }
    let old_conditions = before["conditions"].as_array().cloned().unwrap_or_default();
    for condition in fields
        .get_mut("conditions")
        .and_then(Value::as_array_mut)
        .into_iter()
        .flatten()
    {
        let old = old_conditions.iter().find(|old| old["type"] == condition["type"]);
        let (Some(old), None) = (old, condition.get("$patch")) else {
            continue;
        };
        for key in ["reason", "message"] {
            if old[key].is_string() && condition.get(key).is_none() {
                condition[key] = Value::Null;
            }
        }
    }
    patch
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_status_waits_for_a_replacement_within_bounds() {
        for (probe, takes_s, waits_s) in [
            (Value::Null, 0, 1),
            (Value::Null, 5, 5),
            (Value::Null, 60, 11),
            (json!({}), 5, 1),
        ] {
            let pod = json!({"spec": {"containers": [{"name": "c", "readinessProbe": probe}]}});
            let (sender, mut receiver) = watch::channel(DesiredStatus {
                status: Some((
                    Arc::new(serde_json::from_value(pod).expect("pod")),
                    PodStatus::default(),
                )),
                finalize: false,
                is_replacing: true,
            });
            let worker = sender.clone();
            tokio::spawn(async move {
                tokio::time::sleep(Duration::from_secs(takes_s)).await;
                worker.send_modify(|wanted| wanted.is_replacing = false);
            });
            let begun = tokio::time::Instant::now();
            await_replacement(&mut receiver).await;
            assert_eq!(begun.elapsed().as_secs(), waits_s);
        }
    }

    #[test]
    fn fields_that_are_gone_become_null_and_those_of_others_are_left_alone() {
        let before = json!({
            "phase": "Pending", "message": "m", "nominatedNodeName": "n",
            "conditions": [{"type": "Ready", "status": "False", "reason": "R"}]
        });
        let wanted = json!({"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]});
        assert_eq!(
            patch(&before, &wanted),
            json!({
                "phase": "Running", "message": null,
                "conditions": [{"type": "Ready", "status": "True", "reason": null}]
            })
        );
    }

    #[test]
    fn a_resize_that_is_over_takes_its_condition_away() {
        let before = json!({"conditions": [{"type": "PodResizePending", "status": "True"}, {"type": "Others", "status": "True"}]});
        let wanted = json!({"conditions": [{"type": "Ready", "status": "True"}]});
        assert_eq!(
            patch(&before, &wanted),
            json!({"conditions": [{"type": "Ready", "status": "True"}, {"$patch": "delete", "type": "PodResizePending"}]})
        );
    }

    #[test]
    fn after_a_lost_response_the_next_patch_removes_whatever_the_lost_one_may_have_set() {
        let wanted = json!({"podIP": "10.0.0.1", "conditions": [{"type": "Ready", "status": "True"}]});
        // The watch lags, and so still shows the wanted status.
        assert_eq!(PublishedStatus::Observed.patch_to(&wanted, &wanted), None);
        let patch = PublishedStatus::Unknown.patch_to(&wanted, &wanted).unwrap();
        assert_eq!(
            patch["conditions"],
            json!([{"type": "Ready", "status": "True", "reason": null, "message": null},
                {"$patch": "delete", "type": "PodResizePending"}, {"$patch": "delete", "type": "PodResizeInProgress"}])
        );
        assert_eq!(patch.get("message"), Some(&Value::Null));
        assert_eq!(patch["podIP"], "10.0.0.1");
    }

    fn running() -> Value {
        json!({
            "phase": "Running", "podIP": "10.0.0.1", "message": "ours",
            "conditions": [{"type": "Ready", "status": "True", "lastTransitionTime": "2026-01-01T00:00:05Z"}],
            "containerStatuses": [{"name": "c", "ready": true, "restartCount": 1,
                "state": {"running": {"startedAt": "2026-01-01T00:00:05.7Z"}}}]
        })
    }

    /// Whether `running`, sent in version 9, is overwritten by a version with one other field.
    fn is_overwritten(version: u64, field: &str, value: Value) -> bool {
        let mut observed = running();
        *observed.pointer_mut(field).unwrap() = value;
        let pod = json!({"metadata": {"resourceVersion": version.to_string()}, "status": observed});
        let sent = AcceptedStatus {
            status: running().to_string().into(),
            version: 9,
        };
        sent.is_overwritten(&serde_json::from_value(pod).unwrap())
    }

    #[test]
    fn only_a_later_write_of_another_state_overwrites_a_status() {
        let unready =
            json!({"type": "Ready", "status": "False", "lastTransitionTime": "2026-01-01T00:00:01Z"});
        let ready_and = |kind| json!([running()["conditions"][0], {"type": kind, "status": "True"}]);
        for (field, value) in [
            ("/phase", json!("Pending")),
            ("/podIP", Value::Null),
            ("/conditions/0", unready),
            ("/conditions", ready_and(RESIZE_PENDING)),
            ("/conditions", ready_and(status::RESIZE_IN_PROGRESS)),
            ("/containerStatuses/0/ready", json!(false)),
            ("/containerStatuses/0/restartCount", json!(0)),
            (
                "/containerStatuses/0/state",
                json!({"waiting": {"reason": "ContainerCreating"}}),
            ),
            (
                "/containerStatuses/0/state",
                json!({"terminated": {"exitCode": 0}}),
            ),
        ] {
            assert!(is_overwritten(10, field, value.clone()), "{field}");
            assert!(
                !is_overwritten(9, field, value.clone()),
                "{field} in our own write"
            );
            assert!(!is_overwritten(8, field, value), "{field} before it");
        }
    }

    #[test]
    fn a_late_patch_that_differs_only_in_a_resize_overwrites_a_status() {
        let resizing = |reason, pod_cpu, allocated_cpu, applied_cpu| {
            json!({"conditions": [{"type": RESIZE_PENDING, "status": "True", "reason": reason}], "allocatedResources": {"cpu": pod_cpu},
                "containerStatuses": [{"name": "c", "allocatedResources": {"cpu": allocated_cpu}, "resources": {"limits": {"cpu": applied_cpu}}}]})
        };
        let sent = resizing("Deferred", "1", "1", "1");
        let differs_from_sent = |observed: &Value| {
            let pod = serde_json::from_value(json!({"status": observed})).unwrap();
            differs(&pod, &serde_json::from_value(sent.clone()).unwrap())
        };
        assert!(!differs_from_sent(&sent));
        for late in [
            resizing("Infeasible", "1", "1", "1"),
            resizing("Deferred", "2", "1", "1"),
            resizing("Deferred", "1", "2", "1"),
            resizing("Deferred", "1", "1", "2"),
        ] {
            assert!(differs_from_sent(&late), "{late}");
        }
    }

    #[test]
    fn times_messages_and_a_final_phase_overwrite_nothing() {
        for (field, value) in [
            (
                "/containerStatuses/0/state/running/startedAt",
                "2026-01-01T00:00:05Z",
            ),
            ("/message", "theirs"),
            ("/phase", "Failed"),
        ] {
            assert!(!is_overwritten(10, field, json!(value)), "{field}");
        }
    }

    #[test]
    fn the_version_of_a_write_is_read_from_its_response() {
        let response = r#"{"kind": "Pod", "metadata": {"name": "p", "resourceVersion": "12"}, "spec": {}}"#;
        assert_eq!(version_in(response), Some(12));
        assert_eq!(version_in("{}"), None);
    }

    #[test]
    fn a_status_that_is_there_already_is_not_sent_again() {
        let observed =
            json!({"phase": "Running", "conditions": [{"type": "A", "status": "True", "x": 1}], "y": 1});
        assert!(shows(
            &observed,
            &json!({"phase": "Running", "conditions": [{"type": "A", "status": "True"}]})
        ));
        assert!(!shows(
            &observed,
            &json!({"phase": "Running", "podIP": "10.0.0.1"})
        ));
    }

    #[test]
    fn a_replaced_pod_is_recognized_by_the_refused_field() {
        let is_replaced = |code: u16, field: &str| {
            let status = json!({"code": code, "message": "squid", "details": {"causes": [{"field": field}]}});
            is_other_uid(&serde_json::from_value(status).unwrap())
        };
        assert!(is_replaced(422, "metadata.uid"));
        assert!(!is_replaced(422, "status.podIP"));
        assert!(!is_replaced(409, ""));
    }
}
