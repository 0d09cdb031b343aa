//! The quota usage of pods.

use std::collections::{BTreeSet, HashMap};

use serde_json::{Value, json};
use skiff_objects::pod_resources::Amount as _;
use skiff_objects::{PodFacts as _, containers::init_and_main};

use crate::{
    age,
    kinds::pod::resources::{Amounts, amounts, pod_limits, pod_requests, to_value},
    quantity::Quantity,
    validate::quantity::is_standard_for_containers,
    value::{entries, get, int, list, text},
};

/// Whether pods count towards the quota resource `name`.
pub(super) fn tracks(name: &str) -> bool {
    match name.split_once('.') {
        Some(("requests", name)) => is_standard_for_containers(name) || is_extended(name),
        Some(("limits", name)) => matches!(name, "cpu" | "memory" | "ephemeral-storage"),
        _ => name == "pods" || is_standard_for_containers(name),
    }
}

fn is_extended(name: &str) -> bool {
    name.contains('/') && !name.contains("kubernetes.io/") && !name.contains(super::BY_CLASS)
}

/// The second since the epoch from which a pod that is stuck in deletion, on a lost node for example, no
/// longer counts.
pub fn released_at(pod: &Value) -> Option<i64> {
    let deleted = age::parse(get(pod, "metadata.deletionTimestamp")?.as_str()?)?;
    let grace = int(pod, "metadata.deletionGracePeriodSeconds")?;
    Some(deleted.saturating_add(grace).saturating_add(1))
}

/// Everything but `count/pods`, which also counts the pods that have ended.
pub(super) fn usage(pod: &Value, now: i64) -> Amounts {
    if pod.has_ended() || released_at(pod).is_some_and(|at| at <= now) {
        return Amounts::new();
    }
    let spec = json!({
        "containers": held(pod, "spec.containers", "status.containerStatuses"),
        "initContainers": held(pod, "spec.initContainers", "status.initContainerStatuses"),
    });
    let mut requests = pod_requests(&spec);
    let mut limits = pod_limits(&spec);
    apply_pod_level(&mut requests, pod, "resources.requests");
    apply_pod_level(&mut limits, pod, "resources.limits");
    let mut overhead = amounts(get(pod, "spec.overhead"));
    requests.add(&overhead);
    // Overhead does not give a limit to a pod that has none.
    overhead.retain(|name, _| limits.contains_key(name));
    limits.add(&overhead);

    let mut usage = Amounts::from([("pods".to_owned(), Quantity::units(1))]);
    for (name, amount) in requests {
        usage.insert(format!("requests.{name}"), amount);
        if is_standard_for_containers(&name) {
            usage.insert(name, amount);
        }
    }
    usage.extend(
        limits
            .into_iter()
            .map(|(name, amount)| (format!("limits.{name}"), amount)),
    );
    usage
}

/// Replaces the containers' sums with the pod-level amounts at `path`: until a resize is complete, the larger
/// of spec and status.
fn apply_pod_level(sums: &mut Amounts, pod: &Value, path: &str) {
    let applied = amounts(get(&pod["status"], path));
    for (name, wanted) in amounts(get(&pod["spec"], path)) {
        let mut conditions = list(pod, "status.conditions").iter();
        let is_unseen = int(pod, "status.observedGeneration")
            .is_some_and(|seen| Some(seen) < int(pod, "metadata.generation"));
        let is_resizing = is_unseen
            || conditions.any(|c| matches!(text(c, "type"), "PodResizePending" | "PodResizeInProgress"));
        // An amount that the resize adds does not bound the containers yet.
        let larger = match (applied.get(&name), sums.get(&name)) {
            (Some(held), _) => wanted.max(*held),
            (None, Some(sum)) if is_resizing => wanted.max(*sum),
            (None, _) => wanted,
        };
        sums.insert(name, larger);
    }
}

/// The containers with the resources that they hold: until a resize is complete, the larger of spec and
/// status.
fn held(pod: &Value, containers: &str, statuses: &str) -> Vec<Value> {
    let statuses = list(pod, statuses).iter();
    let statuses: HashMap<&str, &Value> = statuses.map(|status| (text(status, "name"), status)).collect();
    let held = |container: &Value| {
        let status = statuses.get(text(container, "name"));
        let larger = |path| {
            let mut larger = amounts(get(container, path));
            larger.raise(&amounts(status.and_then(|status| get(status, path))));
            to_value(&larger)
        };
        json!({
            "restartPolicy": container["restartPolicy"],
            "resources": {"requests": larger("resources.requests"), "limits": larger("resources.limits")},
        })
    };
    list(pod, containers).iter().map(held).collect()
}

/// Lists the CPU and memory names among `limited` that containers leave unset, as
/// `limits.cpu for: a,b; memory for: a`. A pod with pod-level resources need not set any.
pub(super) fn unspecified<'a>(pod: &Value, limited: impl Iterator<Item = &'a str>) -> Option<String> {
    let mut pod_level = entries(pod, "spec.resources.requests").chain(entries(pod, "spec.resources.limits"));
    if pod_level.next().is_some() {
        return None;
    }
    let describe = |name: &str| {
        let (field, resource) = name.split_once('.').unwrap_or(("requests", name));
        if !matches!(resource, "cpu" | "memory") {
            return None;
        }
        let containers = init_and_main(&pod["spec"]);
        let without = containers.filter(|container| container["resources"][field][resource].is_null());
        let without: BTreeSet<&str> = without.map(|container| text(container, "name")).collect();
        (!without.is_empty()).then(|| format!("{name} for: {}", Vec::from_iter(without).join(",")))
    };
    let missing: Vec<String> = BTreeSet::from_iter(limited)
        .into_iter()
        .filter_map(describe)
        .collect();
    (!missing.is_empty()).then(|| missing.join("; "))
}
