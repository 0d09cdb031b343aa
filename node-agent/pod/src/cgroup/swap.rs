//! The swap that containers may use, with the kubelet's `NoSwap` and `LimitedSwap`. Source: Kubernetes,
//! `pkg/kubelet/kuberuntime/kuberuntime_container_linux.go`.

use k8s_openapi::api::core::v1::{Container, Pod};
use skiff_objects::PodFacts as _;
use skiff_pod_spec::{
    Capacity,
    pod::is_critical,
    resources::{Bound, amount, qos, request},
};

use super::Support;
use crate::resize::Change;

/// Returns the warning for a node on which `LimitedSwap` cannot be honoured.
pub fn warning(support: &Support, capacity: &Capacity) -> Option<&'static str> {
    if !support.limited_swap {
        None
    } else if !support.has_swap_max {
        Some("LimitedSwap has no effect: it needs the memory controller of cgroup v2, with swap accounting")
    } else if capacity.swap == 0 {
        Some("LimitedSwap has no effect: the machine had no swap when the agent started")
    } else {
        None
    }
}

fn memory_request(container: &Container) -> Option<i64> {
    request(container.resources.as_ref(), "memory")
}

fn may_swap(support: &Support, pod: &Pod, container: &Container) -> bool {
    support.grants_swap()
        && !is_critical(pod)
        && qos(pod) == "Burstable"
        && memory_request(container) != amount(container.resources.as_ref(), Bound::Limit, "memory")
}

/// Returns a container's bytes of swap: the same share of the machine's swap as it requests of its memory.
pub(super) fn limit(support: &Support, capacity: &Capacity, pod: &Pod, container: &Container) -> i128 {
    match memory_request(container) {
        Some(bytes) if bytes <= capacity.memory && may_swap(support, pod, container) => {
            i128::from(bytes) * i128::from(capacity.swap) / i128::from(capacity.memory)
        }
        _ => 0,
    }
}

/// Returns whether a resize changes the memory request of a container with swap without restarting it, which
/// the kubelet refuses.
pub(crate) fn forbids_resize(support: &Support, before: &Pod, after: &Pod) -> bool {
    let change = Change {
        cpu: false,
        memory: true,
    };
    before
        .init_and_main_containers()
        .zip(after.init_and_main_containers())
        .any(|(old, new)| {
            memory_request(old) != memory_request(new)
                && !change.restarts(old)
                && (may_swap(support, before, old) || may_swap(support, after, new))
        })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn support(limited_swap: bool, has_swap_max: bool) -> Support {
        Support {
            limited_swap,
            has_swap_max,
            ..Support::default()
        }
    }

    fn pod(request: &str, limit: &str, priority: i32, policy: &str) -> Pod {
        let container = json!({"name": "c", "resizePolicy": [{"resourceName": "memory", "restartPolicy": policy}],
            "resources": {"requests": {"memory": request}, "limits": {"memory": limit}}});
        serde_json::from_value(json!({"spec": {"priority": priority, "containers": [container]}}))
            .expect("pod")
    }

    #[test]
    fn only_a_container_that_can_burst_gets_a_share_of_the_swap() {
        let capacity = Capacity {
            memory: 64 << 30,
            swap: 16 << 30,
            ..Capacity::default()
        };
        for (request, most, priority, expected) in [
            ("8Gi", "9Gi", 0, 2 << 30),
            ("8Gi", "0", 0, 2 << 30),
            ("8Gi", "8Gi", 0, 0),
            ("0", "8Gi", 0, 0),
            ("0", "0", 0, 0),
            ("65Gi", "0", 0, 0),
            ("8Gi", "9Gi", 2_000_000_000, 0),
        ] {
            let pod = pod(request, most, priority, "NotRequired");
            let container = pod.init_and_main_containers().next().expect("container");
            assert_eq!(limit(&support(true, true), &capacity, &pod, container), expected);
            assert_eq!(limit(&support(false, true), &capacity, &pod, container), 0);
        }
        assert_eq!(warning(&support(true, true), &capacity), None);
        assert_eq!(warning(&support(false, false), &capacity), None);
        assert!(warning(&support(true, false), &capacity).is_some());
        assert!(warning(&support(true, true), &Capacity::default()).is_some());
    }

    #[test]
    fn the_memory_request_of_a_container_with_swap_changes_only_with_a_restart() {
        for (request, policy, expected) in [
            ("1Gi", "NotRequired", false),
            ("3Gi", "NotRequired", true),
            ("3Gi", "RestartContainer", false),
        ] {
            let old = pod("1Gi", "2Gi", 0, policy);
            let new = pod(request, "3Gi", 0, policy);
            assert_eq!(forbids_resize(&support(true, true), &old, &new), expected);
            assert_eq!(forbids_resize(&support(true, true), &new, &old), expected);
            assert!(!forbids_resize(&support(false, true), &old, &new));
        }
    }
}
