//! Default tolerations and priority (Kubernetes, `DefaultTolerationSeconds` and `Priority`), and the size and
//! host ports of a pod.

use std::sync::Arc;

use serde_json::{Value, json};
use skiff_objects::PodFacts as _;

use super::attributes::Attributes;
use crate::{
    status::Status,
    storage::{Storage, meta},
};

const CRITICAL: [(&str, i64); 2] = [
    ("system-cluster-critical", 2_000_000_000),
    ("system-node-critical", 2_000_001_000),
];

/// Refuses a pod, a workload or a budget that grows beyond one of skiff's limits.
pub(super) fn check_size(attributes: &Attributes<'_>, object: &Value) -> Result<(), Status> {
    match attributes.resource.exceeded_limit(object, attributes.old) {
        Some(why) => Err(attributes.forbidden(object, &why)),
        None => Ok(()),
    }
}

/// Refuses a new pod with a host port in the range of node ports. Any Service may get that number on all
/// nodes, and one of the two would then get the other's clients. A `hostNetwork` pod binds its ports itself.
pub(super) fn check_host_ports(attributes: &Attributes<'_>, pod: &Value) -> Result<(), Status> {
    if !attributes.resource.is("", "pods") || attributes.old.is_some() || pod.uses_host_network() {
        return Ok(());
    }
    let mut numbers = pod
        .pod_ports()
        .filter_map(|port| u16::try_from(port["hostPort"].as_u64()?).ok());
    let range = attributes.storage.profile().node_ports;
    let Some(number) = numbers.find(|number| range.contains(*number)) else {
        return Ok(());
    };
    let why = format!(
        "the hostPort {number} is in the range of node ports, {range}; choose another, or publish the \
         pod with a Service that has the nodePort {number}"
    );
    Err(attributes.forbidden(pod, &why))
}

/// Adds the tolerations that evict a pod from a lost node after five minutes, unless it has its own.
pub(super) fn add_default_tolerations(pod: &mut Value) {
    let tolerations = meta::child_list(meta::child(pod, "spec"), "tolerations");
    for key in ["node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable"] {
        let covered = tolerations.iter().any(|t| {
            let effect = t["effect"].as_str().unwrap_or_default();
            let own = t["key"].as_str().unwrap_or_default();
            (own == key || own.is_empty()) && matches!(effect, "" | "NoExecute")
        });
        if !covered {
            tolerations.push(json!({"key": key, "operator": "Exists", "effect": "NoExecute",
                "tolerationSeconds": 300}));
        }
    }
}

/// Returns the PriorityClasses with `globalDefault`. The first one has the lowest value, and is the default.
fn default_classes(storage: &Storage) -> Result<Vec<Arc<Value>>, Status> {
    let row = storage.built_in("scheduling.k8s.io", "priorityclasses")?;
    // An unreadable class is not the default, because it must not stop the creation of all pods.
    let mut classes = storage.all(row, "")?;
    classes.retain(|class| class["globalDefault"] == true);
    classes.sort_by_key(|class| class["value"].as_i64().unwrap_or(0));
    Ok(classes)
}

/// Refuses a PriorityClass that would become a second default.
pub(super) fn check_single_default(attributes: &Attributes<'_>, object: &Value) -> Result<(), Status> {
    if !attributes.resource.is("scheduling.k8s.io", "priorityclasses")
        || object["globalDefault"] != true
        || attributes.old.is_some_and(|old| old["globalDefault"] == true)
    {
        return Ok(());
    }
    let defaults = default_classes(attributes.storage)?;
    let other = defaults
        .iter()
        .map(|class| meta::name(class))
        .find(|name| *name != meta::name(object));
    let Some(other) = other else { return Ok(()) };
    let why = format!("PriorityClass {other} is already marked as default. Only one default can exist");
    Err(Status::forbidden(attributes.resource, meta::name(object), &why))
}

/// Fills in `spec.priority` from the class.
pub(super) fn resolve_priority(attributes: &Attributes<'_>, pod: &mut Value) -> Result<(), Status> {
    let Attributes { storage, ctx, .. } = *attributes;
    let class = meta::text(pod, "spec.priorityClassName").to_owned();
    let settings = |class: &Value| {
        (
            class["value"].as_i64().unwrap_or(0),
            class["preemptionPolicy"].clone(),
        )
    };
    let (value, policy) = if class.is_empty() {
        match default_classes(storage)?.into_iter().next() {
            Some(class) => {
                meta::child(pod, "spec")
                    .insert("priorityClassName".into(), class["metadata"]["name"].clone());
                settings(&class)
            }
            None => (0, Value::Null),
        }
    } else if let Some((_, value)) = CRITICAL.iter().find(|(name, _)| *name == class) {
        (*value, Value::Null)
    } else {
        let found = storage.try_peek("scheduling.k8s.io", "priorityclasses", "", &class)?;
        let Some(found) = found else {
            let why = format!("no PriorityClass with name {class} was found");
            return Err(attributes.forbidden(pod, &why));
        };
        settings(&found)
    };
    let spec = meta::child(pod, "spec");
    if let Some(given) = spec.get("priority").and_then(Value::as_i64)
        && given != value
    {
        let why = format!(
            "the integer value of priority ({given}) must not be provided in pod spec; priority admission controller \
             computed {value} from the given PriorityClass name"
        );
        return Err(attributes.forbidden(pod, &why));
    }
    spec.insert("priority".into(), json!(value));
    let policy = policy.as_str().unwrap_or("PreemptLowerPriority");
    match spec.get("preemptionPolicy").and_then(Value::as_str) {
        None => {
            spec.insert("preemptionPolicy".into(), policy.into());
        }
        // Earlier releases ran workloads whose template gives up preemption.
        Some(given) if given == policy || (given == "Never" && ctx.is_controller()) => {}
        Some(given) => {
            let why = format!(
                "the string value of PreemptionPolicy ({given}) must not be provided in pod spec; priority \
                 admission controller computed {policy} from the given PriorityClass name"
            );
            return Err(attributes.forbidden(pod, &why));
        }
    }
    Ok(())
}

/// Keeps the results of [`resolve_priority`] in an update that omits them, so that a pod can be replaced by
/// its manifest.
pub(super) fn keep_priority(new: &mut Value, old: &Value) {
    for path in ["spec.priority", "spec.preemptionPolicy"] {
        if !skiff_formats::json::has(new, path) {
            skiff_formats::json::carry(path, old, new);
        }
    }
}

/// Makes a node agent's status patch valid. Agents compute the QoS class themselves, and their patches merge
/// a new address into a list without deleting the one that it replaces.
pub(super) fn correct_agent_status(new: &mut Value, old: &Value) {
    skiff_formats::json::carry("status.qosClass", old, new);
    for field in ["status.podIPs", "status.hostIPs"] {
        if let Some(Value::Array(addresses)) = skiff_formats::json::get_mut(new, field) {
            let mut families = std::collections::BTreeSet::new();
            addresses
                .retain(|address| families.insert(skiff_formats::json::text(address, "ip").contains(':')));
        }
    }
    // A patch of a single address can leave the other family's address first, so the primary address is moved
    // to the front.
    let primary = new["status"]["hostIP"].clone();
    skiff_formats::json::list_mut(new, "status.hostIPs").sort_by_key(|address| address["ip"] != primary);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tolerations_are_added_once() {
        let mut pod =
            json!({"spec": {"tolerations": [{"key": "node.kubernetes.io/not-ready", "operator": "Exists"}]}});
        add_default_tolerations(&mut pod);
        add_default_tolerations(&mut pod);
        let tolerations = pod["spec"]["tolerations"].as_array().unwrap();
        assert_eq!(tolerations.len(), 2);
        assert_eq!(tolerations[1]["key"], "node.kubernetes.io/unreachable");
    }

    #[test]
    fn an_agent_replaces_the_address_of_a_family() {
        let old = json!({"status": {"qosClass": "Burstable"}});
        let mut new =
            json!({"status": {"podIPs": [{"ip": "10.0.0.2"}, {"ip": "10.0.0.1"}, {"ip": "fd00::1"}]}});
        correct_agent_status(&mut new, &old);
        assert_eq!(
            new["status"],
            json!({"qosClass": "Burstable", "podIPs": [{"ip": "10.0.0.2"}, {"ip": "fd00::1"}]})
        );
    }
}
