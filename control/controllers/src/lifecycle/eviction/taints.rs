//! Decides which taints evict a pod, and when (Kubernetes, "Taint based evictions").

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Node, Pod, Taint, Toleration};
use skiff_objects::{Condition as _, Conditions as _};
use tokio::time::Instant;

use crate::machinery::Object as _;

/// Returns a node's NoExecute taints.
pub fn taints(node: &Node) -> impl Iterator<Item = &Taint> {
    node.spec
        .iter()
        .flat_map(|s| s.taints.iter().flatten())
        .filter(|t| t.effect == "NoExecute")
}

pub fn tolerates(toleration: &Toleration, taint: &Taint) -> bool {
    let toleration = skiff_protocol::placement::Toleration {
        key: toleration.key.as_deref().unwrap_or_default(),
        operator: toleration.operator.as_deref().unwrap_or_default(),
        value: toleration.value.as_deref().unwrap_or_default(),
        effect: toleration.effect.as_deref().unwrap_or_default(),
    };
    toleration.tolerates(skiff_protocol::placement::Taint {
        key: &taint.key,
        value: taint.value.as_deref().unwrap_or_default(),
        effect: &taint.effect,
    })
}

/// The time of a pod's eviction on the monotonic clock, so that a step of the wall clock does not move it.
pub struct Timer {
    /// The toleration periods that `due` was computed from.
    periods: Vec<Period>,
    pub due: Instant,
}

/// The start and the length of a toleration period.
type Period = (Option<Timestamp>, SignedDuration);

impl Timer {
    /// Returns `running` if its periods still apply, or else a new timer; `None` if no taint evicts the pod.
    pub fn update(running: Option<Self>, node: &Node, pod: &Pod, now: Timestamp) -> Option<Self> {
        let periods = periods(node, pod);
        let due = match running {
            Some(timer) if timer.periods == periods => timer.due,
            _ => Instant::now() + time_until_eviction(&periods, now)?,
        };
        Some(Self { periods, due })
    }
}

/// Returns the period of each taint that evicts a pod. It starts when the taint was added, or when the pod
/// came to the node if that is later.
fn periods(node: &Node, pod: &Pod) -> Vec<Period> {
    let bound = pod.condition("PodScheduled").and_then(|c| c.transition_time());
    let periods = taints(node).filter_map(|taint| {
        let added = taint.time_added.as_ref().map(|t| t.0);
        Some((added.max(pod.created_at()).max(bound), tolerated(pod, taint)?))
    });
    periods.collect()
}

/// Returns the time until a pod is evicted: zero if it is due, `None` if no taint evicts it.
fn time_until_eviction(periods: &[Period], now: Timestamp) -> Option<Duration> {
    // A start in the future comes from a clock that was ahead, and counts as now.
    let left = periods
        .iter()
        .map(|&(since, length)| length - now.duration_since(since.unwrap_or(now).min(now)));
    // An overdue eviction is negative, which a `Duration` cannot hold.
    left.min()
        .map(|left| Duration::try_from(left).unwrap_or_default())
}

/// Returns how long a pod tolerates a taint, by its first matching toleration; `None` means forever.
fn tolerated(pod: &Pod, taint: &Taint) -> Option<SignedDuration> {
    let mut tolerations = pod.spec.iter().flat_map(|s| s.tolerations.iter().flatten());
    let Some(first) = tolerations.find(|t| tolerates(t, taint)) else {
        return Some(SignedDuration::ZERO);
    };
    let seconds = first.toleration_seconds?;
    Some(SignedDuration::from_secs(seconds.clamp(0, 10 * 365 * 86_400)))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn tolerations_match_as_documented() {
        let check = |toleration: Value, taint: Value, expected: bool| {
            let t = serde_json::from_value(toleration.clone()).unwrap();
            assert_eq!(
                tolerates(&t, &serde_json::from_value(taint.clone()).unwrap()),
                expected,
                "{toleration} {taint}"
            );
        };
        let taint = json!({"key": "k", "value": "v", "effect": "NoSchedule"});
        check(json!({"operator": "Exists"}), taint.clone(), true);
        check(json!({"key": "k", "operator": "Exists"}), taint.clone(), true);
        check(json!({"key": "k", "value": "v"}), taint.clone(), true);
        check(json!({"key": "k", "value": "w"}), taint.clone(), false);
        check(
            json!({"key": "k", "value": "v", "effect": "NoExecute"}),
            taint.clone(),
            false,
        );
        check(json!({"key": "x", "operator": "Exists"}), taint, false);
    }

    #[test]
    fn the_first_matching_toleration_counts_from_the_taint_or_the_pods_arrival() {
        let node = |taints: Value| serde_json::from_value(json!({"spec": {"taints": taints}})).unwrap();
        let at = |second: i64| Timestamp::from_second(1_767_225_600 + second).unwrap();
        let pod = |tolerations: Value| {
            let made = at(0).to_string();
            serde_json::from_value(json!({"metadata": {"creationTimestamp": made}, "spec": {"containers": [], "tolerations": tolerations}})).unwrap()
        };
        let taint = json!([{"key": "k", "effect": "NoExecute", "timeAdded": at(10).to_string()}, {"key": "x", "effect": "NoSchedule"}]);
        let tolerated =
            |seconds: Value| json!({"key": "k", "operator": "Exists", "tolerationSeconds": seconds});
        let stay = |taints: &Value, tolerations: Value, now| {
            time_until_eviction(&periods(&node(taints.clone()), &pod(tolerations)), at(now))
                .map(|left| left.as_secs())
        };
        assert_eq!(stay(&json!([]), json!([]), 10), None);
        assert_eq!(stay(&taint, json!([]), 10), Some(0));
        assert_eq!(stay(&taint, json!([tolerated(json!(null))]), 10), None);
        let both = json!([tolerated(json!(30)), tolerated(json!(20))]);
        assert_eq!(stay(&taint, both.clone(), 15), Some(25));
        assert_eq!(stay(&taint, json!([tolerated(json!(null)), both[0]]), 99), None);
        let mut late: Pod = pod(both.clone());
        let bound =
            json!({"type": "PodScheduled", "status": "True", "lastTransitionTime": at(99).to_string()});
        late.status = serde_json::from_value(json!({"conditions": [bound]})).unwrap();
        assert_eq!(
            time_until_eviction(&periods(&node(taint.clone()), &late), at(99)),
            Some(Duration::from_secs(30))
        );
        assert_eq!(stay(&taint, both.clone(), 99), Some(0));
        // An old taint that is tolerated forever does not shorten the period of a new one.
        let old = json!({"key": "old", "effect": "NoExecute", "timeAdded": at(5).to_string()});
        let with_old = json!([old, taint[0]]);
        let mut tolerations = both;
        assert_eq!(stay(&with_old, tolerations.clone(), 15), Some(0));
        tolerations[0] = json!({"key": "old", "operator": "Exists"});
        assert_eq!(stay(&with_old, tolerations.clone(), 15), Some(15));
        tolerations[0]["tolerationSeconds"] = json!(14);
        assert_eq!(stay(&with_old, tolerations, 15), Some(4));
    }

    #[test]
    fn a_step_of_the_clock_does_not_move_an_eviction() {
        let hour = |hour: i64| Timestamp::from_second(hour * 3600).unwrap();
        let taint = json!({"key": "k", "effect": "NoExecute", "timeAdded": hour(5).to_string()});
        let node: Node = serde_json::from_value(json!({"spec": {"taints": [taint]}})).unwrap();
        let pod = |seconds: i64| -> Pod {
            let toleration = json!({"operator": "Exists", "tolerationSeconds": seconds});
            serde_json::from_value(json!({"spec": {"containers": [], "tolerations": [toleration]}})).unwrap()
        };
        let mut timer = Timer::update(None, &node, &pod(300), hour(5)).unwrap();
        let due = timer.due;
        for now in [hour(9), hour(0)] {
            timer = Timer::update(Some(timer), &node, &pod(300), now).unwrap();
            assert_eq!(timer.due, due);
        }
        // A changed toleration counts, and its period does not start in the future.
        assert!(Timer::update(Some(timer), &node, &pod(1), hour(0)).unwrap().due < due);
    }
}
