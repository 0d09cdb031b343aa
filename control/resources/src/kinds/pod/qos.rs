//! The quality-of-service class of a pod.

use serde_json::Value;
use skiff_objects::containers::init_and_main;
use skiff_objects::pod_resources::{self, Bound};

use crate::{earlier_releases::whole_bytes, quantity::Quantity};

/// Returns `Guaranteed`, `Burstable` or `BestEffort`.
pub fn qos_class(pod: &Value) -> &'static str {
    let spec = &pod["spec"];
    let containers = init_and_main(spec);
    pod_resources::qos_class(spec, containers, &Quantity::ZERO, |owner, bound, name| {
        let field = match bound {
            Bound::Request => "requests",
            Bound::Limit => "limits",
        };
        let amount = Quantity::from_value(owner["resources"][field].get(name)?).ok()?;
        Some(whole_bytes(name, amount))
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn pod(resources: &[Value]) -> Value {
        let containers: Vec<Value> = resources.iter().map(|r| json!({"resources": r})).collect();
        json!({"spec": {"containers": containers}})
    }

    #[test]
    fn the_class_follows_requests_and_limits() {
        let both = json!({"cpu": "1", "memory": "1Gi"});
        let full = json!({"requests": both, "limits": both});
        let some = json!({"requests": {"cpu": "1"}});
        assert_eq!(qos_class(&pod(&[json!({})])), "BestEffort");
        assert_eq!(qos_class(&pod(std::slice::from_ref(&full))), "Guaranteed");
        assert_eq!(qos_class(&pod(&[full.clone(), json!({})])), "Burstable");
        assert_eq!(qos_class(&pod(&[some])), "Burstable");
        assert_eq!(
            qos_class(&pod(&[json!({"limits": {"example.com/gpu": "1"}})])),
            "BestEffort"
        );
        let mut whole = pod(&[json!({})]);
        whole["spec"]["resources"] = full;
        assert_eq!(qos_class(&whole), "Guaranteed");
    }
}
