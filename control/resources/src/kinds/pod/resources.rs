//! Sums over the resources of a pod.

use std::collections::BTreeMap;

use serde_json::Value;
use skiff_objects::pod_resources;

use crate::{
    quantity::Quantity,
    value::{entries, get, get_mut, make_object},
};

/// Amounts by resource name.
pub type Amounts = BTreeMap<String, Quantity>;

/// Rounds every amount in the resource lists at `paths` up to thousandths, and puts it into canonical form.
pub(crate) fn canonicalize(owner: &mut Value, paths: &[&str]) {
    for path in paths {
        let list = get_mut(owner, path).and_then(Value::as_object_mut);
        for amount in list.into_iter().flat_map(|list| list.values_mut()) {
            if let Ok(quantity) = Quantity::from_value(amount) {
                *amount = Value::String(quantity.round_up_milli().to_string());
            }
        }
    }
}

/// Copies the amounts of the resource list `from` that the list `to` lacks.
pub(crate) fn copy_missing(owner: &mut Value, from: &str, to: &str) {
    let amounts = get(owner, from).cloned().unwrap_or_default();
    for (name, amount) in entries(&amounts, "") {
        if let Some(target) = make_object(owner, to) {
            target.entry(name).or_insert_with(|| amount.clone());
        }
    }
}

/// Returns the total of the requests of a pod's containers, without overhead and pod-level requests.
pub fn pod_requests(spec: &Value) -> Amounts {
    total(spec, "requests")
}

/// Sums a pod's limits, as [`pod_requests`] sums its requests.
pub fn pod_limits(spec: &Value) -> Amounts {
    total(spec, "limits")
}

/// Replaces the containers' sums with the pod-level CPU and memory at `path`.
pub fn with_pod_level(mut sums: Amounts, spec: &Value, path: &str) -> Amounts {
    let whole = amounts(get(spec, path)).into_iter();
    sums.extend(whole.filter(|(name, _)| matches!(name.as_str(), "cpu" | "memory")));
    sums
}

fn total(spec: &Value, field: &str) -> Amounts {
    pod_resources::total(spec, |container| amounts(container["resources"].get(field)))
}

/// Parses a resource list, and skips entries that are not quantities.
pub fn amounts(list: Option<&Value>) -> Amounts {
    list.into_iter()
        .flat_map(|l| entries(l, ""))
        .filter_map(|(name, amount)| Some((name.to_owned(), Quantity::from_value(amount).ok()?)))
        .collect()
}

/// Formats amounts as a resource list.
pub fn to_value(amounts: &Amounts) -> Value {
    let entries = amounts.iter();
    entries
        .map(|(name, amount)| (name.as_str(), amount.to_string()))
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn container(cpu: &str, sidecar: bool) -> Value {
        let mut c = json!({"resources": {"requests": {"cpu": cpu}}});
        if sidecar {
            c["restartPolicy"] = "Always".into();
        }
        c
    }

    #[test]
    fn init_containers_count_when_they_need_more_than_all_others_together() {
        let cpu = |spec: &Value| pod_requests(spec)["cpu"].to_string();
        let both = [container("1", false), container("1", false)];
        assert_eq!(cpu(&json!({"containers": both})), "2");
        assert_eq!(
            cpu(&json!({"containers": both, "initContainers": [container("3", false)]})),
            "3"
        );
        let init = [container("500m", true), container("3", false)];
        assert_eq!(cpu(&json!({"containers": both, "initContainers": init})), "3500m");
        let init = [container("3", false), container("500m", true)];
        assert_eq!(cpu(&json!({"containers": both, "initContainers": init})), "3");
    }
}
