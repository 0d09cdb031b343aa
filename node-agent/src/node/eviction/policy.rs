//! Chooses the pod to evict and the pods to refuse under pressure. No I/O.
//! Source: Kubernetes, "Node-pressure Eviction".

use std::{cmp::Reverse, sync::Arc};

use k8s_openapi::api::core::v1::Pod;
use skiff_pod::model::NODE_WAS_LOW;
use skiff_pod_spec::{
    pod::{self, is_critical, priority},
    resources,
};

use super::{pressure::Observation, threshold::Signal};

/// A running pod and its usage of the scarce resource.
#[derive(Debug)]
pub(super) struct Candidate {
    pub pod: Arc<Pod>,
    pub usage: u64,
}

/// Returns the pod's request; inodes and PIDs cannot be requested.
fn request(pod: &Pod, signal: Signal) -> Option<u64> {
    let requested = || resources::requested(pod, signal.resource()).unsigned_abs();
    signal.is_bytes().then(requested)
}

/// Picks the pod to evict: first those above their request, then the lowest priority, then the furthest above
/// its request.
pub(super) fn victim<'a>(candidates: &'a [Candidate], low: &Observation) -> Option<&'a Candidate> {
    candidates
        .iter()
        .filter(|one| !is_critical(&one.pod) && one.usage >= low.threshold.negligible_usage())
        .min_by_key(|one| {
            let request = request(&one.pod, low.threshold.signal);
            let within_request = request.is_some_and(|request| one.usage <= request);
            let excess = i128::from(one.usage) - i128::from(request.unwrap_or(0));
            (within_request, priority(&one.pod), Reverse(excess))
        })
}

/// Returns the status message of an evicted pod.
pub(super) fn message(victim: &Candidate, low: &Observation) -> String {
    let signal = low.threshold.signal;
    let resource = signal.resource();
    let mut message = format!(
        "{NODE_WAS_LOW}{resource}. Threshold quantity: {}, available: {}. ",
        signal.format(low.level),
        signal.format(low.available),
    );
    if let Some(request) = request(&victim.pod, signal).filter(|request| victim.usage > *request) {
        message += &format!(
            "Pod {} was using {}, request is {}, has larger consumption of {resource}. ",
            pod::name(&victim.pod),
            signal.format(victim.usage),
            signal.format(request),
        );
    }
    message
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use skiff_pod_spec::pod::CRITICAL_PRIORITY;

    use super::*;
    use crate::node::eviction::{Thresholds, pressure::tests::observation};

    fn pod(name: &str, priority: i32, requests: Value) -> Pod {
        let spec =
            json!({"priority": priority, "containers": [{"name": "c", "resources": {"requests": requests}}]});
        serde_json::from_value(json!({"metadata": {"name": name}, "spec": spec})).unwrap()
    }

    fn candidates() -> Vec<Candidate> {
        let candidate = |name, priority, request: u32, usage| Candidate {
            pod: Arc::new(pod(name, priority, json!({"memory": request.to_string()}))),
            usage,
        };
        vec![
            candidate("critical", CRITICAL_PRIORITY, 0, 9000),
            candidate("within", -5, 800, 700),
            candidate("important", 10, 0, 5000),
            candidate("slightly-over", 0, 500, 600),
            candidate("far-over", 0, 100, 400),
        ]
    }

    fn order(low: &Observation) -> Vec<String> {
        let mut left = candidates();
        let mut order = Vec::new();
        while let Some(name) = victim(&left, low).map(|one| pod::name(&one.pod).to_owned()) {
            left.retain(|one| pod::name(&one.pod) != name);
            order.push(name);
        }
        order
    }

    #[test]
    fn pods_are_ranked_by_request_then_priority_then_usage() {
        let by_memory = order(&observation("memory.available<1Gi", 0));
        assert_eq!(by_memory, ["far-over", "slightly-over", "important", "within"]);
        let by_pids = order(&observation("pid.available<100", 0));
        assert_eq!(by_pids, ["within", "slightly-over", "far-over", "important"]);
    }

    #[test]
    fn only_default_disk_thresholds_spare_pods_that_use_next_to_nothing() {
        let mut low = observation("nodefs.available<1Gi", 0);
        assert_eq!(order(&low).len(), 4);
        low.threshold = Thresholds::default()
            .iter()
            .find(|one| one.signal == Signal::NodeBytes)
            .unwrap();
        assert!(order(&low).is_empty());
    }

    #[test]
    fn the_message_names_threshold_and_usage() {
        assert_eq!(
            message(&candidates()[4], &observation("memory.available<1Gi", 2048)),
            "The node was low on resource: memory. Threshold quantity: 1Gi, available: 2Ki. \
             Pod far-over was using 400, request is 100, has larger consumption of memory. "
        );
    }
}
