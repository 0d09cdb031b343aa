//! Requests, limits and QoS classes of pods, and the capacity of a node.

use std::collections::BTreeMap;

use k8s_openapi::{
    api::core::v1::{Container, Pod, PodSpec, ResourceRequirements},
    apimachinery::pkg::api::resource::Quantity,
};
pub use skiff_objects::pod_resources::Bound;
use skiff_objects::{PodFacts as _, pod_resources};

use crate::{huge_pages::Pool, quantity};

/// The resources of the machine.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Capacity {
    /// Millicores.
    pub cpu_milli: i64,
    /// Bytes, with those of the huge pages.
    pub memory: i64,
    /// Bytes of swap space.
    pub swap: i64,
    /// One pool for each page size that the kernel supports.
    pub huge_pages: Vec<Pool>,
    /// Bytes of the data directory's file system.
    pub storage: i64,
    /// Pods.
    pub pods: u32,
}

impl Capacity {
    /// Returns the bytes of memory that are not set aside as huge pages.
    pub fn allocatable_memory(&self) -> i64 {
        let set_aside: i64 = self.huge_pages.iter().map(|pool| pool.bytes).sum();
        (self.memory - set_aside).max(0)
    }

    /// Returns the amounts that pods can request, by resource name.
    pub fn amounts(&self) -> BTreeMap<String, i64> {
        let all = [
            ("cpu", self.cpu_milli),
            ("memory", self.allocatable_memory()),
            ("ephemeral-storage", self.storage),
            ("pods", self.pods.into()),
        ];
        let pools = self.huge_pages.iter().map(|pool| (pool.resource(), pool.bytes));
        pools
            .chain(all.map(|(name, amount)| (name.to_owned(), amount)))
            .collect()
    }
}

/// Returns `Guaranteed`, `Burstable` or `BestEffort`.
pub fn qos(pod: &Pod) -> &'static str {
    let Some(spec) = &pod.spec else {
        return "BestEffort";
    };
    let containers = pod
        .init_and_main_containers()
        .map(|container| container.resources.as_ref());
    pod_resources::qos_class(spec.resources.as_ref(), containers, &0, effective)
}

/// Returns a limit or request that is set and not zero, in millicores or bytes.
pub fn amount(resources: Option<&ResourceRequirements>, bound: Bound, name: &str) -> Option<i64> {
    positive(stated(resources, bound, name)?, name)
}

/// Returns a request that is not zero. An absent one defaults to the limit; an explicit zero does not.
pub fn request(resources: Option<&ResourceRequirements>, name: &str) -> Option<i64> {
    effective(resources, Bound::Request, name).filter(|value| *value > 0)
}

/// Returns a limit or request, which may be zero. An absent request defaults to the limit.
fn effective(resources: Option<&ResourceRequirements>, bound: Bound, name: &str) -> Option<i64> {
    let quantity = stated(resources, bound, name).or_else(|| stated(resources, Bound::Limit, name))?;
    number(quantity, name)
}

fn stated<'a>(resources: Option<&'a ResourceRequirements>, bound: Bound, name: &str) -> Option<&'a Quantity> {
    match bound {
        Bound::Request => resources?.requests.as_ref()?.get(name),
        Bound::Limit => resources?.limits.as_ref()?.get(name),
    }
}

/// Returns `spec.resources`, which is empty for most pods.
pub fn pod_level(pod: &Pod) -> ResourceRequirements {
    pod.spec
        .as_ref()
        .and_then(|spec| spec.resources.clone())
        .unwrap_or_default()
}

/// Returns a container's resources with the pod-level CPU and memory limits where it has none, so that
/// programs find them in their own cgroup.
pub fn inherit_limits(
    own: Option<&ResourceRequirements>,
    pod_level: &ResourceRequirements,
) -> ResourceRequirements {
    let mut resources = own.cloned().unwrap_or_default();
    for (name, limit) in pod_level.limits.iter().flatten() {
        if matches!(name.as_str(), "cpu" | "memory") && amount(own, Bound::Limit, name).is_none() {
            resources
                .limits
                .get_or_insert_default()
                .insert(name.clone(), limit.clone());
        }
    }
    resources
}

/// Returns the memory limit of the pod as a whole in bytes, if it has one.
pub fn memory_limit(pod: &Pod) -> Option<i64> {
    sum(pod, Bound::Limit, "memory")
}

/// Returns a pod's request: millicores of `cpu`, or whole units of any other resource.
pub fn requested(pod: &Pod, name: &str) -> i64 {
    sum(pod, Bound::Request, name).unwrap_or(0)
}

/// Returns all requests of a pod in canonical form: the pod-level ones, and for other resources the peak sum
/// of the containers. The overhead is left out, because the scheduler adds it to this sum.
pub fn total_requests(pod: &Pod) -> BTreeMap<String, Quantity> {
    let Some(spec) = &pod.spec else {
        return BTreeMap::new();
    };
    let requests = |resources: &Option<ResourceRequirements>| -> BTreeMap<_, _> {
        let stated = resources.iter().flat_map(|all| all.requests.iter().flatten());
        stated
            .filter_map(|(name, amount)| Some((name.clone(), quantity::parse(amount)?)))
            .collect()
    };
    let mut total = pod_resources::total(spec, |container| requests(&container.resources));
    total.extend(requests(&spec.resources));
    total
        .into_iter()
        .map(|(name, amount)| (name, quantity::canonical(amount)))
        .collect()
}

/// Returns the pod's limit or request with the overhead of its RuntimeClass; `None` unless all containers
/// have such a limit.
pub fn sum(pod: &Pod, bound: Bound, name: &str) -> Option<i64> {
    let spec = pod.spec.as_ref()?;
    let overhead = spec
        .overhead
        .as_ref()
        .and_then(|all| positive(all.get(name)?, name));
    Some(workload(spec, bound, name)?.saturating_add(overhead.unwrap_or(0)))
}

/// Returns the pod-level limit or request, or else the peak sum of containers that run at once. `None`: not
/// all have such a limit.
fn workload(spec: &PodSpec, bound: Bound, name: &str) -> Option<i64> {
    let read = |resources: Option<&ResourceRequirements>| match bound {
        Bound::Limit => amount(resources, bound, name),
        Bound::Request => request(resources, name),
    };
    if let Some(whole) = read(spec.resources.as_ref()) {
        return Some(whole);
    }
    let read_container = |container: &Container| match read(container.resources.as_ref()) {
        None if bound == Bound::Request => Some(0),
        amount => amount,
    };
    pod_resources::total(spec, read_container)
}

fn positive(quantity: &Quantity, name: &str) -> Option<i64> {
    number(quantity, name).filter(|value| *value > 0)
}

/// Returns millicores of `cpu`, or whole units of any other resource.
fn number(quantity: &Quantity, name: &str) -> Option<i64> {
    if name == "cpu" {
        quantity::milli(quantity)
    } else {
        quantity::value(quantity)
    }
}
