//! The node's pressure conditions, and the pods that they refuse.
//! Source: Kubernetes, "Node-pressure Eviction".

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{Pod, Taint};
use skiff_pod_spec::{placement, pod::is_critical, resources};

/// A Node condition that reports a shortage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Condition {
    /// `MemoryPressure`.
    Memory,
    /// `DiskPressure`.
    Disk,
    /// `PIDPressure`.
    Pid,
}

impl Condition {
    /// Returns the condition's type in the Node status.
    pub fn name(self) -> &'static str {
        match self {
            Self::Memory => "MemoryPressure",
            Self::Disk => "DiskPressure",
            Self::Pid => "PIDPressure",
        }
    }
}

/// Returns why a new pod is refused under these conditions, if it is.
pub(crate) fn refusal(pod: &Pod, conditions: &BTreeSet<Condition>) -> Option<String> {
    if conditions.is_empty() || is_critical(pod) {
        return None;
    }
    if conditions.iter().eq([&Condition::Memory]) {
        let taint = Taint {
            key: "node.kubernetes.io/memory-pressure".into(),
            effect: "NoSchedule".into(),
            ..Taint::default()
        };
        if resources::qos(pod) != "BestEffort" || placement::tolerates(pod, &taint) {
            return None;
        }
    }
    let names: Vec<_> = conditions.iter().map(|condition| condition.name()).collect();
    Some(format!("The node had condition: [{}]. ", names.join(" ")))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use skiff_pod_spec::pod::CRITICAL_PRIORITY;

    use super::*;

    fn pod(name: &str, priority: i32, requests: Value) -> Pod {
        let spec =
            json!({"priority": priority, "containers": [{"name": "c", "resources": {"requests": requests}}]});
        serde_json::from_value(json!({"metadata": {"name": name}, "spec": spec})).unwrap()
    }

    #[test]
    fn memory_pressure_refuses_best_effort_pods_and_other_pressure_all_but_critical_ones() {
        let memory = [Condition::Memory].into();
        let both = [Condition::Memory, Condition::Disk].into();
        let mut best_effort = pod("p", 0, json!({}));
        let burstable = pod("p", 0, json!({"cpu": "1"}));
        assert_eq!(refusal(&best_effort, &BTreeSet::new()), None);
        assert!(refusal(&best_effort, &memory).is_some());
        assert_eq!(refusal(&burstable, &memory), None);
        assert_eq!(
            refusal(&burstable, &both).as_deref(),
            Some("The node had condition: [MemoryPressure DiskPressure]. ")
        );
        assert_eq!(refusal(&pod("p", CRITICAL_PRIORITY, json!({})), &both), None);
        best_effort.spec.as_mut().unwrap().tolerations =
            serde_json::from_value(json!([{"operator": "Exists"}])).unwrap();
        assert_eq!(refusal(&best_effort, &memory), None);
        assert!(refusal(&best_effort, &both).is_some());
    }
}
