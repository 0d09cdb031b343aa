//! QoS classes and the cgroup tree:
//! `<node>/kubepods/{burstable,besteffort}/pod<uid>/<container>`, with Guaranteed pods directly below
//! `kubepods`. No I/O, except in [`Support::find`].

pub mod swap;

use std::{fs, path::Path};

use k8s_openapi::api::core::v1::{Container, Pod, ResourceRequirements};
use serde_json::{Value, json};
use skiff_objects::PodFacts as _;
use skiff_pod_spec::pod::{self, Kind, is_critical};
use skiff_pod_spec::resources::{Bound, amount, inherit_limits, pod_level, qos, request, requested, sum};
use skiff_pod_spec::{Capacity, huge_pages, quantity};

use crate::context::USE_A_ROOT_NODE;

/// The cgroup features that are available on this node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Support {
    /// Whether cgroups can be created.
    pub any: bool,
    /// The controllers that are enforced.
    pub controllers: Vec<String>,
    /// The host has cgroup v2.
    pub v2: bool,
    /// The host has cgroup v1, and its kernel accounts for swap.
    pub has_memsw: bool,
    /// Containers have `memory.swap.max` of cgroup v2.
    pub has_swap_max: bool,
    /// The node's swap behaviour is `LimitedSwap`, and not `NoSwap`.
    pub limited_swap: bool,
    /// The reason that cgroups or a controller are unavailable.
    pub reason: Option<String>,
}

impl Support {
    /// Detects the support through the runtime.
    pub fn find(limited_swap: bool) -> Self {
        let available = skiff_runtime::cgroups_available();
        // The root cgroup has the file only in a cgroup namespace.
        let root = Path::new("/sys/fs/cgroup");
        // A host whose cgroups cannot be listed counts as one without swap limits.
        let children = fs::read_dir(root).into_iter().flatten().flatten();
        let mut cgroups = children.map(|child| child.path()).chain([root.to_owned()]);
        Self {
            has_swap_max: available.has("memory") && cgroups.any(|dir| dir.join("memory.swap.max").exists()),
            limited_swap,
            any: available.version != skiff_runtime::Version::None,
            controllers: available.controllers,
            v2: available.version == skiff_runtime::Version::V2,
            has_memsw: Path::new("/sys/fs/cgroup/memory/memory.memsw.limit_in_bytes").exists(),
            reason: available.reason,
        }
    }

    /// Returns the controllers out of `cpu`, `memory` and `pids` that cgroups lack here.
    pub fn missing(&self) -> Vec<&'static str> {
        ["cpu", "memory", "pids"]
            .into_iter()
            .filter(|wanted| !self.has(wanted))
            .collect()
    }

    pub(crate) fn has(&self, controller: &str) -> bool {
        self.controllers.iter().any(|have| have == controller)
    }

    fn grants_swap(&self) -> bool {
        self.limited_swap && self.has_swap_max
    }
}

/// Returns a pod's cgroup, relative to skiff's root cgroup. Each node on a machine has its own tree, named
/// after its run directory.
pub fn pod_path(run_dir: &Path, pod: &Pod) -> String {
    let node = run_dir.to_string_lossy().trim_matches('/').replace('/', "-");
    let uid = pod.metadata.uid.as_deref().unwrap_or_default();
    match qos(pod) {
        "Guaranteed" => format!("{node}/kubepods/pod{uid}"),
        "Burstable" => format!("{node}/kubepods/burstable/pod{uid}"),
        _ => format!("{node}/kubepods/besteffort/pod{uid}"),
    }
}

/// OCI `linux.resources` of a container.
pub fn container_resources(support: &Support, own: &ResourceRequirements) -> Value {
    let limit = |name| amount(Some(own), Bound::Limit, name);
    resources(support, request(Some(own), "cpu"), limit("cpu"), limit("memory"))
}

/// Returns the settings of a container that a resize can change: [`container_resources`] with the pod-level
/// limits, and swap.
pub(crate) fn resizable_resources(
    support: &Support,
    capacity: &Capacity,
    pod: &Pod,
    container: &Container,
) -> Value {
    let own = inherit_limits(container.resources.as_ref(), &pod_level(pod));
    let mut resources = container_resources(support, &own);
    if support.has_swap_max {
        resources["unified"]["memory.swap.max"] =
            swap::limit(support, capacity, pod, container).to_string().into();
    }
    resources
}

/// Returns [`resizable_resources`] with the settings that never change. On cgroup v2 an OOM kill ends all
/// processes of the container, as with the kubelet's default `singleProcessOOMKill: false`.
pub(crate) fn initial_resources(
    support: &Support,
    capacity: &Capacity,
    pod: &Pod,
    container: &Container,
) -> Value {
    let mut resources = resizable_resources(support, capacity, pod, container);
    if support.v2 && support.has("memory") {
        resources["unified"]["memory.oom.group"] = json!("1");
    }
    let whole = pod_level(pod);
    with_huge_pages(support, capacity, resources, |name| {
        let mut levels = container.resources.iter().chain([&whole]);
        quantity::value(levels.find_map(|level| level.limits.as_ref()?.get(name))?)
    })
}

/// Returns [`pod_resources`] with the settings that never change.
pub(crate) fn initial_pod_resources(support: &Support, capacity: &Capacity, pod: &Pod) -> Value {
    with_huge_pages(support, capacity, pod_resources(support, pod), |name| {
        sum(pod, Bound::Request, name)
    })
}

/// Adds a limit for each size of huge pages. A cgroup gets no pages of a resource for which `bytes` returns
/// `None`.
fn with_huge_pages(
    support: &Support,
    capacity: &Capacity,
    mut resources: Value,
    bytes: impl Fn(&str) -> Option<i64>,
) -> Value {
    if support.has("hugetlb") {
        let limits = capacity.huge_pages.iter().map(|pool| {
            // The kernel writes 2Mi as 2MB.
            let size = quantity::binary(pool.page_size).replace('i', "B");
            json!({"pageSize": size, "limit": bytes(&pool.resource()).unwrap_or(0)})
        });
        resources["hugepageLimits"] = limits.collect();
    }
    resources
}

/// Returns the OCI `linux.resources` of the pod's cgroup: the pod-level resources, or else the sum over its
/// containers. The sum has a limit only if every container has one.
pub fn pod_resources(support: &Support, pod: &Pod) -> Value {
    resources(
        support,
        sum(pod, Bound::Request, "cpu"),
        sum(pod, Bound::Limit, "cpu"),
        sum(pod, Bound::Limit, "memory"),
    )
}

/// Turns resources into an update: absent limits are lifted, and a memory limit below the current usage is
/// refused.
pub(crate) fn as_update(support: &Support, mut resources: Value) -> Value {
    if resources["cpu"]["quota"].is_null() {
        resources["cpu"]["quota"] = json!(-1);
    }
    if resources["memory"]["limit"].is_null() {
        resources["memory"]["limit"] = json!(-1);
    }
    resources["memory"]["checkBeforeUpdate"] = json!(true);
    without_missing(support, resources)
}

/// Removes the settings of those controllers that the node's cgroups lack, because they have no file to be
/// written to.
fn without_missing(support: &Support, mut resources: Value) -> Value {
    if support.any
        && let Some(sections) = resources.as_object_mut()
    {
        for controller in support.missing() {
            sections.remove(controller);
        }
    }
    resources
}

/// Converts CPU in millicores and memory in bytes to OCI `linux.resources`. Source: Kubernetes' conversion to
/// shares (1024 per core, at least 2) and quota (period 100 ms, at least 1 ms). Unless the node grants
/// [`swap`], a cgroup with a memory limit gets none, because it would be used up before the limit is noticed.
fn resources(
    support: &Support,
    cpu_request: Option<i64>,
    cpu_limit: Option<i64>,
    memory_limit: Option<i64>,
) -> Value {
    let shares = cpu_request.map_or(2, |milli| (milli.saturating_mul(1024) / 1000).clamp(2, 262_144));
    let mut value = json!({ "cpu": { "shares": shares } });
    if let Some(milli) = cpu_limit {
        value["cpu"]["period"] = json!(100_000);
        value["cpu"]["quota"] = json!(milli.saturating_mul(100).max(1000));
    }
    if let Some(bytes) = memory_limit {
        value["memory"] = json!({ "limit": bytes });
        if (support.v2 || support.has_memsw) && !support.grants_swap() {
            value["memory"]["swap"] = json!(bytes);
        }
    }
    without_missing(support, value)
}

/// The reason of the event with [`unenforced_warning`].
pub(crate) const LIMITS_NOT_ENFORCED: &str = "LimitsNotEnforced";

/// Returns the warning for a pod with limits that this node cannot enforce.
pub(crate) fn unenforced_warning(pod: &Pod, support: &Support) -> Option<String> {
    let names = unenforced(pod, support);
    let (pages, others): (Vec<&str>, Vec<&str>) = names
        .iter()
        .partition(|name| name.starts_with(huge_pages::PREFIX));
    let mut sentences = Vec::new();
    if !others.is_empty() {
        let reason = support
            .reason
            .as_deref()
            .unwrap_or("the controllers are not available");
        sentences.push(format!(
            "Limits of {} are not enforced on this node: {reason}; `skiff check` there prints the commands that \
             turn limits on",
            others.join(" and ")
        ));
    }
    if !pages.is_empty() {
        sentences.push(format!(
            "Limits of {} are not enforced on this node: it lacks the cgroup controller hugetlb, which systemd \
             does not delegate; {USE_A_ROOT_NODE}",
            pages.join(" and ")
        ));
    }
    (!sentences.is_empty()).then(|| sentences.join(". "))
}

/// Names the limits a pod asks for that are not enforced here. Without a cgroup, [`crate::memory_limit`]
/// enforces those of memory.
fn unenforced<'a>(pod: &'a Pod, support: &Support) -> Vec<&'a str> {
    let containers = pod
        .init_and_main_containers()
        .map(|container| &container.resources);
    let all = Vec::from_iter(containers.chain(pod.spec.iter().map(|spec| &spec.resources)));
    let mut names = Vec::new();
    if !support.has("cpu") {
        names.push("cpu");
    }
    if !support.has("hugetlb") {
        names.extend(huge_pages::named_by(pod));
    }
    names.retain(|name| {
        all.iter()
            .any(|level| amount(level.as_ref(), Bound::Limit, name).is_some())
    });
    names
}

/// Returns the `oom_score_adj` of a container. Source: Kubernetes, `pkg/kubelet/qos/policy.go`.
pub(crate) fn oom_score_adj(pod: &Pod, container: &Container, node_memory: i64) -> i64 {
    let class = pod
        .spec
        .as_ref()
        .and_then(|spec| spec.priority_class_name.as_deref());
    match qos(pod) {
        _ if class == Some("system-node-critical") && is_critical(pod) => -997,
        "Guaranteed" => -997,
        "BestEffort" => 1000,
        _ => {
            let memory = credited_memory(pod, container);
            (1000 - memory.saturating_mul(1000) / node_memory.max(1)).clamp(3, 999)
        }
    }
}

/// Returns the bytes that protect a Burstable container from the OOM killer: its request, and an equal share
/// of the pod-level request that no container claims. A sidecar counts as no smaller than the smallest main
/// container, so that it is not killed first.
fn credited_memory(pod: &Pod, container: &Container) -> i64 {
    let memory = |container: &Container| request(container.resources.as_ref(), "memory").unwrap_or(0);
    let mut own = memory(container);
    let Some(spec) = &pod.spec else { return own };
    if pod::container(pod, &container.name).is_some_and(|(kind, _)| kind == Kind::Sidecar) {
        own = own.max(spec.containers.iter().map(memory).min().unwrap_or(0));
    }
    let Some(whole) = request(spec.resources.as_ref(), "memory") else {
        return own;
    };
    let mut containers_only = pod.clone();
    if let Some(spec) = &mut containers_only.spec {
        spec.resources = None;
        spec.overhead = None;
    }
    let unclaimed = whole.saturating_sub(requested(&containers_only, "memory")).max(0);
    own.saturating_add(unclaimed / pod.init_and_main_containers().count().max(1) as i64)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(resources: Value) -> Pod {
        serde_json::from_value(json!({
            "metadata": {"uid": "u"},
            "spec": {"containers": [{"name": "a", "resources": resources}]}
        }))
        .expect("pod")
    }

    #[test]
    fn qos_follows_requests_and_limits() {
        assert_eq!(qos(&pod(json!({}))), "BestEffort");
        assert_eq!(qos(&pod(json!({"requests": {"cpu": "1"}}))), "Burstable");
        assert_eq!(
            qos(&pod(json!({"limits": {"cpu": "1", "memory": "1Gi"}}))),
            "Guaranteed"
        );
        let unequal = json!({"limits": {"cpu": "1", "memory": "1Gi"}, "requests": {"cpu": "500m"}});
        assert_eq!(qos(&pod(unequal)), "Burstable");
    }

    #[test]
    fn cgroups_follow_the_quality_of_service() {
        let run = Path::new("/run/skiff/agent");
        assert_eq!(
            pod_path(run, &pod(json!({}))),
            "run-skiff-agent/kubepods/besteffort/podu"
        );
        assert_eq!(
            pod_path(run, &pod(json!({"limits": {"cpu": "1", "memory": "1"}}))),
            "run-skiff-agent/kubepods/podu"
        );
    }

    #[test]
    fn limits_become_quota_and_shares() {
        let pod = pod(json!({"limits": {"cpu": "500m", "memory": "64Mi"}, "requests": {"cpu": "250m"}}));
        let container = &pod.spec.as_ref().expect("spec").containers[0];
        assert_eq!(
            container_resources(
                &Support::default(),
                container.resources.as_ref().expect("resources")
            ),
            json!({"cpu": {"shares": 256, "period": 100_000, "quota": 50_000}, "memory": {"limit": 67_108_864}})
        );
        for v2 in [true, false] {
            let support = Support {
                v2,
                has_memsw: !v2,
                ..Support::default()
            };
            assert_eq!(
                pod_resources(&support, &pod)["memory"],
                json!({"limit": 67_108_864, "swap": 67_108_864})
            );
        }
    }

    #[test]
    fn an_init_container_runs_beside_the_sidecars_before_it() {
        let with = |name: &str, memory: &str, policy: Option<&str>| json!({"name": name, "restartPolicy": policy, "resources": {"limits": {"memory": memory}}});
        let spec = json!({
            "initContainers": [with("s", "10", Some("Always")), with("i", "50", None), with("t", "20", Some("Always"))],
            "containers": [with("a", "25", None)],
        });
        let mut pod: Pod = serde_json::from_value(json!({"metadata": {}, "spec": spec})).expect("pod");
        let limit = |pod: &Pod| pod_resources(&Support::default(), pod)["memory"]["limit"].clone();
        assert_eq!(limit(&pod), 60);
        assert_eq!(requested(&pod, "memory"), 60);
        // Pod-level resources take precedence.
        pod.spec.as_mut().expect("spec").resources =
            serde_json::from_value(json!({"limits": {"memory": "40", "cpu": "1"}})).expect("resources");
        assert_eq!(limit(&pod), 40);
        assert_eq!(requested(&pod, "memory"), 40);
        assert_eq!(qos(&pod), "Guaranteed");
    }

    #[test]
    fn the_oom_score_follows_priority_sidecars_and_pod_level_requests() {
        let scores = |mut spec: Value| -> Vec<i64> {
            let with = |name: &str, memory: &str| json!({"name": name, "resources": {"requests": {"memory": memory}}});
            spec["initContainers"] = json!([{"name": "i"}, {"name": "s", "restartPolicy": "Always"}]);
            spec["containers"] = json!([with("a", "100"), with("b", "300")]);
            let pod: Pod = serde_json::from_value(json!({"metadata": {}, "spec": spec})).expect("pod");
            let score = |container| oom_score_adj(&pod, container, 1000);
            pod.init_and_main_containers().map(score).collect()
        };
        assert_eq!(scores(json!({})), [999, 900, 900, 700]);
        let pod_level = json!({"resources": {"requests": {"memory": "600"}}});
        assert_eq!(scores(pod_level), [950, 850, 850, 650]);
        let class = |name| json!({"priorityClassName": name, "priority": 2_000_001_000});
        assert_eq!(scores(class("system-node-critical")), [-997; 4]);
        assert_eq!(scores(class("system-cluster-critical")), [999, 900, 900, 700]);
    }

    #[test]
    fn missing_controllers_name_the_limits_they_would_enforce() {
        let both = pod(json!({"limits": {"cpu": "1", "memory": "64Mi"}}));
        assert_eq!(unenforced(&both, &Support::default()), ["cpu"]);
        let warning = unenforced_warning(&both, &Support::default()).expect("warning");
        let pod = pod(json!({"limits": {"memory": "64Mi"}}));
        assert!(warning.contains("`skiff check`"), "{warning}");
        let memory = Support {
            any: true,
            controllers: vec!["memory".into()],
            ..Support::default()
        };
        assert!(unenforced(&pod, &memory).is_empty());
        // The pod starts and resizes without the missing controller.
        let resources = pod_resources(&memory, &pod);
        assert_eq!(resources, json!({"memory": {"limit": 67_108_864}}));
        assert!(as_update(&memory, resources).get("cpu").is_none());
    }

    #[test]
    fn huge_pages_are_limited_to_the_request_or_else_warned_about() {
        let capacity = Capacity {
            huge_pages: [2 << 20, 1 << 30]
                .map(|page_size| huge_pages::Pool { page_size, bytes: 0 })
                .into(),
            ..Capacity::default()
        };
        let support = Support {
            controllers: vec!["hugetlb".into()],
            ..Support::default()
        };
        let limits = |pod: &Pod| {
            let own = |container: &Container| initial_resources(&support, &capacity, pod, container);
            let first = pod.init_and_main_containers().next().expect("container");
            let other = Container::default();
            [
                own(first),
                own(&other),
                initial_pod_resources(&support, &capacity, pod),
            ]
            .map(|all| all["hugepageLimits"].clone())
        };
        let mebibytes =
            |n: i64| json!([{"pageSize": "2MB", "limit": n << 20}, {"pageSize": "1GB", "limit": 0}]);
        let mut pod = pod(json!({"limits": {"hugepages-2Mi": "4Mi"}}));
        assert_eq!(limits(&pod), [4, 0, 4].map(mebibytes));
        pod.spec.as_mut().expect("spec").resources =
            serde_json::from_value(json!({"limits": {"hugepages-2Mi": "8Mi"}})).expect("resources");
        assert_eq!(limits(&pod), [4, 8, 8].map(mebibytes));
        assert!(unenforced(&pod, &support).is_empty());
        assert_eq!(unenforced(&pod, &Support::default()), ["hugepages-2Mi"]);
        let warning = unenforced_warning(&pod, &Support::default()).expect("warning");
        assert!(warning.ends_with(USE_A_ROOT_NODE), "{warning}");
    }

    #[test]
    fn an_oom_kill_ends_the_whole_container_where_the_kernel_can() {
        let group = |v2, controller: &str| {
            let controllers = vec![controller.to_owned()];
            let support = Support {
                v2,
                controllers,
                ..Support::default()
            };
            initial_resources(
                &support,
                &Capacity::default(),
                &Pod::default(),
                &Container::default(),
            )["unified"]
                .clone()
        };
        assert_eq!(group(true, "memory"), json!({"memory.oom.group": "1"}));
        assert!(group(true, "pids").is_null() && group(false, "memory").is_null());
    }
}
