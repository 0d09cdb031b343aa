//! Computes how many pods of a budget may be evicted.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use jiff::Timestamp;
use k8s_openapi::{
    api::{
        core::v1::Pod,
        policy::v1::{PodDisruptionBudget, PodDisruptionBudgetSpec, PodDisruptionBudgetStatus},
    },
    apimachinery::pkg::{apis::meta::v1::Time, util::intstr::IntOrString},
};
use skiff_objects::Conditions as _;
use skiff_resources::kinds::pod_disruption_budget::update_condition;

use super::owners::OwnerError;
use crate::machinery::{
    Object, Severity,
    amounts::{Round, scaled},
    seconds,
};

/// An evicted pod that is not terminating after this time is assumed to stay. Kubernetes: `DeletionTimeout`.
const DELETION_TIMEOUT: Duration = Duration::from_secs(120);

/// The state that a plan is computed from.
pub struct ObservedState<'a> {
    pub budget: &'a PodDisruptionBudget,
    /// Pods its selector selects.
    pub pods: Vec<Arc<Pod>>,
    /// The sum of the desired replicas of the pods' controllers; an error if a controller is unknown.
    pub wanted: Result<i32, OwnerError>,
}

/// The status and events to write.
pub struct Plan {
    pub status: PodDisruptionBudgetStatus,
    /// The time until the next evicted pod times out.
    pub again: Option<Duration>,
    /// Type, reason and message of the events to record if the status changes.
    pub events: Vec<(Severity, &'static str, String)>,
}

/// Plans the status of a budget. Source: `pkg/controller/disruption/disruption.go`.
pub fn plan(observed: &ObservedState<'_>, now: Timestamp) -> serde_json::Result<Plan> {
    let budget = observed.budget;
    let spec = budget.spec.clone().unwrap_or_default();
    let before = budget.status.clone().unwrap_or_default();
    let (evicted, again) = pending_evictions(&before, &observed.pods, now);
    let mut events = selection_events(&spec, &observed.pods);
    let (expected, desired) = match expectations(&spec, &observed.pods, &observed.wanted) {
        Ok(both) => both,
        Err(why) => {
            // No disruption is the safe answer to a budget that can't be computed.
            let mut status = before;
            status.disruptions_allowed = Some(0);
            let message = format!("Failed to calculate the number of expected pods: {why}");
            events.push((Severity::Warning, "CalculateExpectedPodCountFailed", message));
            return Ok(Plan {
                status: with_condition(&status, Some(&why.to_string()), now)?,
                again,
                events,
            });
        }
    };
    let is_healthy = |p: &&Arc<Pod>| !p.is_terminating() && !evicted.contains_key(p.name()) && p.is_ready();
    let healthy = i32::try_from(observed.pods.iter().filter(is_healthy).count()).unwrap_or(i32::MAX);
    let allowed = if expected > 0 {
        (healthy - desired).max(0)
    } else {
        0
    };
    let status = PodDisruptionBudgetStatus {
        conditions: before.conditions,
        current_healthy: Some(healthy),
        desired_healthy: Some(desired),
        disrupted_pods: (!evicted.is_empty()).then_some(evicted),
        disruptions_allowed: Some(allowed),
        expected_pods: Some(expected),
        observed_generation: budget.metadata.generation,
    };
    Ok(Plan {
        status: with_condition(&status, None, now)?,
        again,
        events,
    })
}

/// Reports a budget that selects no pods, or that needs the scale of a controller for pods that have none.
fn selection_events(
    spec: &PodDisruptionBudgetSpec,
    pods: &[Arc<Pod>],
) -> Vec<(Severity, &'static str, String)> {
    let needs_scale =
        spec.max_unavailable.is_some() || matches!(spec.min_available, Some(IntOrString::String(_)));
    if pods.is_empty() {
        vec![(Severity::Normal, "NoPods", "No matching pods found".into())]
    } else if needs_scale && pods.iter().any(|pod| pod.controller().is_none()) {
        let message = "Pods selected by this PodDisruptionBudget were found to be unmanaged and are not counted as \
                       expected pods; set .spec.minAvailable to an integer to account for them";
        vec![(Severity::Warning, "UnmanagedPods", message.into())]
    } else {
        Vec::new()
    }
}

/// Returns the evicted pods whose deletion has not been seen yet, and when the first of them times out.
fn pending_evictions(
    status: &PodDisruptionBudgetStatus,
    pods: &[Arc<Pod>],
    now: Timestamp,
) -> (BTreeMap<String, Time>, Option<Duration>) {
    let mut evicted = BTreeMap::new();
    let mut again = None::<Duration>;
    for (name, time) in status.disrupted_pods.iter().flatten() {
        let Some(pod) = pods.iter().find(|p| p.name() == name) else {
            continue;
        };
        let Ok(left) = Duration::try_from((time.0 + DELETION_TIMEOUT).duration_since(now)) else {
            continue;
        };
        if !pod.is_terminating() && !left.is_zero() {
            evicted.insert(name.clone(), time.clone());
            again = Some(again.map_or(left, |a| a.min(left)));
        }
    }
    (evicted, again)
}

/// Expected pods and how many must be healthy.
fn expectations(
    spec: &PodDisruptionBudgetSpec,
    pods: &[Arc<Pod>],
    wanted: &Result<i32, OwnerError>,
) -> Result<(i32, i32), OwnerError> {
    if let Some(most) = &spec.max_unavailable {
        let wanted = wanted.clone()?;
        return Ok((wanted, (wanted - scaled(most, wanted, Round::Up)).max(0)));
    }
    match &spec.min_available {
        Some(least @ IntOrString::String(_)) => {
            let wanted = wanted.clone()?;
            Ok((wanted, scaled(least, wanted, Round::Up)))
        }
        Some(IntOrString::Int(least)) => Ok((i32::try_from(pods.len()).unwrap_or(i32::MAX), *least)),
        // A budget that expects no pods allows no disruption.
        None => Ok((0, 0)),
    }
}

/// Returns the status with the condition that belongs to it.
fn with_condition(
    status: &PodDisruptionBudgetStatus,
    failure: Option<&str>,
    now: Timestamp,
) -> serde_json::Result<PodDisruptionBudgetStatus> {
    let mut status = serde_json::to_value(status)?;
    update_condition(&mut status, failure, &seconds(now).0.to_string());
    serde_json::from_value(status)
}
