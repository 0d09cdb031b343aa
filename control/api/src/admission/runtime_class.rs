//! Gives a new pod the overhead, node selector and tolerations of its RuntimeClass (Kubernetes,
//! `RuntimeClass` admission).

use serde_json::Value;
use skiff_resources::{
    Resource,
    quantity::Quantity,
    value::{entries, get, int, list, text},
};

use super::attributes::name_or_prefix;
use crate::{
    earlier_releases::is_same_overhead,
    status::Status,
    storage::{Storage, meta},
};

/// The reason why a pod is refused, with Kubernetes' text.
#[derive(Debug, thiserror::Error)]
enum Rejection {
    #[error("pod rejected: RuntimeClass {0:?} not found")]
    NotFound(String),
    #[error("pod rejected: Pod's Overhead doesn't match RuntimeClass's defined Overhead")]
    OverheadDiffers,
    #[error("pod rejected: Pod Overhead set without corresponding RuntimeClass defined Overhead")]
    OverheadWithoutClass,
    #[error(
        "conflict: runtimeClass.scheduling.nodeSelector[{key}] = {class}; pod.spec.nodeSelector[{key}] = {pod}"
    )]
    SelectorConflict { key: String, class: String, pod: String },
}

/// Applies the pod's RuntimeClass. Idempotent.
pub(super) fn admit(storage: &Storage, resource: &Resource, pod: &mut Value) -> Result<(), Status> {
    let applied = match text(pod, "spec.runtimeClassName") {
        "" => apply(&Value::Null, pod),
        name => match storage.try_peek("node.k8s.io", "runtimeclasses", "", name)? {
            Some(class) => apply(&class, pod),
            None => Err(Rejection::NotFound(name.to_owned())),
        },
    };
    applied.map_err(|why| Status::forbidden(resource, name_or_prefix(pod), &why.to_string()))
}

fn apply(class: &Value, pod: &mut Value) -> Result<(), Rejection> {
    set_overhead(class, pod)?;
    for (key, value) in entries(class, "scheduling.nodeSelector") {
        let selector = meta::child(&mut pod["spec"], "nodeSelector");
        let own = selector.entry(key).or_insert_with(|| value.clone());
        if own != value {
            return Err(Rejection::SelectorConflict {
                key: key.to_owned(),
                class: value.as_str().unwrap_or_default().to_owned(),
                pod: own.as_str().unwrap_or_default().to_owned(),
            });
        }
    }
    if get(class, "scheduling").is_some() {
        let merged = merge(
            list(pod, "spec.tolerations"),
            list(class, "scheduling.tolerations"),
        );
        meta::child(pod, "spec").insert("tolerations".into(), merged.into());
    }
    Ok(())
}

fn set_overhead(class: &Value, pod: &mut Value) -> Result<(), Rejection> {
    // Amounts in a pod are rounded up to thousandths.
    let amounts = |object: &Value, path: &str| -> serde_json::Map<_, _> {
        let rounded = |amount| Quantity::from_value(amount).map(|q| q.round_up_milli().to_string());
        let amounts =
            entries(object, path).map(|(name, amount)| (name.to_owned(), rounded(amount).ok().into()));
        amounts.collect()
    };
    let wanted = amounts(class, "overhead.podFixed");
    let own = amounts(pod, "spec.overhead");
    let has_amount = |(name, amount): (&String, &Value)| {
        own.get(name)
            .is_some_and(|own| is_same_overhead(name, own, amount))
    };
    match (wanted.is_empty(), own.is_empty()) {
        (true, true) => {}
        (true, false) => return Err(Rejection::OverheadWithoutClass),
        (false, true) => {
            meta::child(pod, "spec").insert("overhead".into(), wanted.into());
        }
        (false, false) if own.len() == wanted.len() && wanted.iter().all(has_amount) => {}
        (false, false) => return Err(Rejection::OverheadDiffers),
    }
    Ok(())
}

/// Adds each toleration that none of the pod's covers, in place of those that it covers.
fn merge(own: &[Value], added: &[Value]) -> Vec<Value> {
    let mut merged = own.to_vec();
    for toleration in added {
        if !merged.iter().any(|kept| covers(kept, toleration)) {
            merged.retain(|kept| !covers(toleration, kept));
            merged.push(toleration.clone());
        }
    }
    merged
}

/// Whether `wide` tolerates every taint that `narrow` does, for at least as long.
fn covers(wide: &Value, narrow: &Value) -> bool {
    let is_same = |field| text(wide, field) == text(narrow, field);
    let is_any = |toleration| text(toleration, "operator") == "Exists";
    let seconds = |toleration| int(toleration, "tolerationSeconds").unwrap_or(i64::MAX);
    let covers_value = if is_any(wide) {
        is_same("key") || text(wide, "key").is_empty()
    } else {
        is_same("key") && is_same("value") && !is_any(narrow)
    };
    covers_value && (is_same("effect") || text(wide, "effect").is_empty()) && seconds(wide) >= seconds(narrow)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn class() -> Value {
        json!({
            "overhead": {"podFixed": {"cpu": "100u", "memory": "1Ki"}},
            "scheduling": {"nodeSelector": {"x": "y"}, "tolerations": [{"key": "a", "operator": "Exists"}]},
        })
    }

    #[test]
    fn a_pod_gets_overhead_selector_and_the_widest_tolerations_once() {
        let tolerations = json!([{"key": "a", "value": "b"}, {"key": "z"}]);
        let mut pod = json!({"spec": {"nodeSelector": {"own": "1"}, "tolerations": tolerations}});
        let expected = json!({
            "overhead": {"cpu": "1m", "memory": "1Ki"},
            "nodeSelector": {"own": "1", "x": "y"},
            "tolerations": [{"key": "z"}, {"key": "a", "operator": "Exists"}],
        });
        for _ in 0..2 {
            apply(&class(), &mut pod).unwrap();
            assert_eq!(pod["spec"], expected);
        }
    }

    #[test]
    fn a_pod_may_repeat_its_class_but_not_contradict_it() {
        let result = |class: &Value, spec: Value| apply(class, &mut json!({"spec": spec}));
        assert!(result(&class(), json!({"overhead": {"cpu": "1m", "memory": "1024"}})).is_ok());
        let overhead = json!({"overhead": {"cpu": "1m"}});
        assert!(matches!(
            result(&class(), overhead.clone()),
            Err(Rejection::OverheadDiffers)
        ));
        assert!(matches!(
            result(&Value::Null, overhead),
            Err(Rejection::OverheadWithoutClass)
        ));
        assert_eq!(
            result(&class(), json!({"nodeSelector": {"x": "z"}}))
                .unwrap_err()
                .to_string(),
            "conflict: runtimeClass.scheduling.nodeSelector[x] = y; pod.spec.nodeSelector[x] = z"
        );
    }
}
