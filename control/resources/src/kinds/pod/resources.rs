//! Sums over the resources of a pod.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::{
    quantity::Quantity,
    value::{entries, list, text},
};

/// Amounts by resource name.
pub type Amounts = BTreeMap<String, Quantity>;

/// Rounds every amount of a resource list up to thousandths and puts it into canonical form.
pub(crate) fn canonicalize(amounts: &mut Value) {
    if let Some(map) = amounts.as_object_mut() {
        for amount in map.values_mut() {
            if let Ok(quantity) = Quantity::from_value(amount) {
                *amount = Value::String(quantity.round_up_milli().to_string());
            }
        }
    }
}

/// Returns a pod's requests: the sum over its containers and sidecars or, if larger, the peak of an init container with
/// the sidecars started before it. Excludes overhead and pod-level requests. Source: Kubernetes documentation, "Sidecar
/// Containers", resource sharing within containers.
pub fn pod_requests(spec: &Value) -> Amounts {
    total(spec, "requests")
}

/// The same over limits.
pub fn pod_limits(spec: &Value) -> Amounts {
    total(spec, "limits")
}

fn total(spec: &Value, field: &str) -> Amounts {
    let mut sum = Amounts::new();
    for container in list(spec, "containers") {
        add(&mut sum, &of(container, field));
    }
    let (mut sidecars, mut peak) = (Amounts::new(), Amounts::new());
    for container in list(spec, "initContainers") {
        let own = of(container, field);
        // Only the resources that this container names can reach a new peak.
        let beside = own
            .keys()
            .filter_map(|name| Some((name.clone(), *sidecars.get(name)?)));
        let mut now: Amounts = beside.collect();
        add(&mut now, &own);
        raise(&mut peak, &now);
        if text(container, "restartPolicy") == "Always" {
            add(&mut sidecars, &own);
            add(&mut sum, &own);
        }
    }
    raise(&mut sum, &peak);
    sum
}

fn of(container: &Value, field: &str) -> Amounts {
    amounts(container["resources"].get(field))
}

/// Parses a resource list, and skips entries that are not quantities.
pub(crate) fn amounts(list: Option<&Value>) -> Amounts {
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

/// Adds `more`, name by name.
pub(crate) fn add(to: &mut Amounts, more: &Amounts) {
    for (name, amount) in more {
        let total = to.entry(name.clone()).or_insert(Quantity::ZERO);
        *total = *total + *amount;
    }
}

/// Takes the maximum, name by name.
pub(crate) fn raise(to: &mut Amounts, at_least: &Amounts) {
    for (name, amount) in at_least {
        let current = to.entry(name.clone()).or_insert(*amount);
        *current = (*current).max(*amount);
    }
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
