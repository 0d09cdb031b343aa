//! Resources of pods and nodes as numbers.

use std::collections::BTreeMap;

use k8s_openapi::{
    api::core::v1::{Container, ContainerStatus, Pod, ResourceRequirements},
    apimachinery::pkg::api::resource::Quantity,
};
use skiff_objects::{
    Conditions as _,
    pod_resources::{self, Amount},
};

use crate::machinery::pods;

/// The request that scoring assumes for a pod without one, so that such pods spread too.
const DEFAULT_CPU_MILLI: i64 = 100;
const DEFAULT_MEMORY: i64 = 200 << 20;

/// Amounts by resource.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Amounts {
    /// Thousandths of a core.
    pub cpu_milli: i64,
    /// Bytes.
    pub memory: i64,
    /// Bytes.
    pub ephemeral: i64,
    /// Extended resources and huge pages, in units.
    pub other: BTreeMap<String, i64>,
}

/// The cap on a pod's request, 256 TiB. It keeps the sum of a node's pods exact, even with pods that named
/// the node and can never run there.
const MAX_REQUEST: i64 = 1 << 48;

impl Amounts {
    /// Converts a resource list.
    pub fn from_list(list: Option<&BTreeMap<String, Quantity>>) -> Self {
        let mut amounts = Self::default();
        for (name, quantity) in list.into_iter().flatten() {
            // The API server has validated the quantities.
            let Ok(quantity) = quantity.0.parse::<skiff_resources::quantity::Quantity>() else {
                continue;
            };
            match name.as_str() {
                "cpu" => amounts.cpu_milli = quantity.to_milli(),
                "memory" => amounts.memory = quantity.to_units(),
                "ephemeral-storage" => amounts.ephemeral = quantity.to_units(),
                "pods" => {}
                _ => {
                    amounts.other.insert(name.clone(), quantity.to_units());
                }
            }
        }
        amounts
    }

    pub fn subtract(&mut self, other: &Self) {
        self.combine(other, i64::saturating_sub);
    }

    fn combine(&mut self, other: &Self, f: fn(i64, i64) -> i64) {
        self.cpu_milli = f(self.cpu_milli, other.cpu_milli);
        self.memory = f(self.memory, other.memory);
        self.ephemeral = f(self.ephemeral, other.ephemeral);
        for (name, amount) in &other.other {
            let own = self.other.entry(name.clone()).or_default();
            *own = f(*own, *amount);
        }
    }

    /// Whether any amount is larger than in `other`.
    pub fn exceeds(&self, other: &Self) -> bool {
        let is_larger =
            |(name, amount): (&String, &i64)| *amount > other.other.get(name).copied().unwrap_or(0);
        self.cpu_milli > other.cpu_milli
            || self.memory > other.memory
            || self.ephemeral > other.ephemeral
            || self.other.iter().any(is_larger)
    }

    /// Returns CPU and memory for scoring, with defaults for missing requests.
    pub fn for_score(&self) -> (i64, i64) {
        let or = |value, default| if value == 0 { default } else { value };
        (
            or(self.cpu_milli, DEFAULT_CPU_MILLI),
            or(self.memory, DEFAULT_MEMORY),
        )
    }
}

impl Amount for Amounts {
    const ZERO: Self = Self {
        cpu_milli: 0,
        memory: 0,
        ephemeral: 0,
        other: BTreeMap::new(),
    };

    fn add(&mut self, other: &Self) {
        self.combine(other, i64::saturating_add);
    }

    fn raise(&mut self, other: &Self) {
        self.combine(other, i64::max);
    }
}

/// Returns a pod's effective requests: the total of its containers, or else its pod-level requests, plus the
/// overhead. During a resize, a container or pod counts as the maximum of its request and its node's
/// allocation.
pub fn requests(pod: &Pod) -> Amounts {
    let Some(spec) = &pod.spec else {
        return Amounts::default();
    };
    let status = pod.status.as_ref();
    let resize = pod.condition("PodResizePending");
    let is_infeasible = resize.is_some_and(|c| c.reason.as_deref() == Some("Infeasible"));
    let of_container = |container: &Container| {
        let mut amounts = requested(container.resources.as_ref());
        let own_status = pods::container_statuses(pod).find(|s| s.name == container.name);
        match own_status.and_then(allocated) {
            // The node never grants an infeasible resize, so it needs no room.
            Some(allocated) if is_infeasible => amounts = allocated,
            Some(allocated) => amounts.raise(&allocated),
            None => {}
        }
        amounts
    };
    let mut running = pod_resources::total(spec, of_container);
    if let Some(list) = spec.resources.as_ref().and_then(|r| r.requests.as_ref()) {
        let mut whole = Amounts::from_list(status.and_then(|s| s.allocated_resources.as_ref()));
        whole.raise(&requested(status.and_then(|s| s.resources.as_ref())));
        if is_infeasible {
            // The status lacks a request that the resize adds.
            whole.raise(&running);
        } else {
            whole.raise(&Amounts::from_list(Some(list)));
        }
        if list.contains_key("cpu") {
            running.cpu_milli = whole.cpu_milli;
        }
        if list.contains_key("memory") {
            running.memory = whole.memory;
        }
        running.other.extend(whole.other);
    }
    running.add(&Amounts::from_list(spec.overhead.as_ref()));
    let amounts = [
        &mut running.cpu_milli,
        &mut running.memory,
        &mut running.ephemeral,
    ];
    for amount in amounts.into_iter().chain(running.other.values_mut()) {
        *amount = MAX_REQUEST.min(*amount);
    }
    running
}

fn requested(resources: Option<&ResourceRequirements>) -> Amounts {
    Amounts::from_list(resources.and_then(|r| r.requests.as_ref()))
}

/// Returns the larger of what the node has admitted for a container and what the container runs with.
fn allocated(status: &ContainerStatus) -> Option<Amounts> {
    if status.allocated_resources.is_none() && status.resources.is_none() {
        return None;
    }
    let mut amounts = Amounts::from_list(status.allocated_resources.as_ref());
    amounts.raise(&requested(status.resources.as_ref()));
    Some(amounts)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_pod_asks_for_the_larger_of_running_and_starting() {
        let requests_of = |spec| {
            let pod: Pod = serde_json::from_value(json!({"metadata": {}, "spec": spec})).unwrap();
            requests(&pod).cpu_milli
        };
        let container = |cpu: &str| json!({"name": "c", "resources": {"requests": {"cpu": cpu}}});
        let mut sidecar = container("200m");
        sidecar["restartPolicy"] = json!("Always");
        assert_eq!(
            requests_of(json!({"containers": [container("1"), container("500m")]})),
            1500
        );
        let spec =
            json!({"containers": [container("1")], "initContainers": [container("3"), container("2")]});
        assert_eq!(requests_of(spec), 3000);
        let spec = json!({"containers": [container("1")], "initContainers": [sidecar, container("500m")]});
        assert_eq!(requests_of(spec), 1200);
        let spec = json!({"containers": [container("1")], "overhead": {"cpu": "50m"}});
        assert_eq!(requests_of(spec), 1050);
        let spec = json!({"containers": [container("9E"), container("9E")]});
        assert_eq!(requests_of(spec), MAX_REQUEST);
    }

    #[test]
    fn a_pod_level_resize_counts_as_the_largest_feasible_amount() {
        for (wanted, granted, applied, reason, expected) in [
            ("3", "1", "1", "Deferred", 3000),
            ("3", "1", "1", "Infeasible", 1000),
            ("1", "2", "1", "", 2000),
            ("1", "1", "2", "", 2000),
        ] {
            let pod = json!({
                "spec": {"containers": [], "resources": {"requests": {"cpu": wanted}}},
                "status": {
                    "allocatedResources": {"cpu": granted}, "resources": {"requests": {"cpu": applied}},
                    "conditions": [{"type": "PodResizePending", "status": "True", "reason": reason}],
                },
            });
            assert_eq!(
                requests(&serde_json::from_value(pod).unwrap()).cpu_milli,
                expected
            );
        }
    }
}
