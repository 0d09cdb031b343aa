//! Checks a pod's node selector, required node affinity and tolerations against a Node. No I/O.
//! Source: Kubernetes, "Assigning Pods to Nodes" and "Taints and Tolerations".

use k8s_openapi::api::core::v1::{Node, NodeSelector, NodeSelectorRequirement, NodeSelectorTerm, Pod, Taint};
use kube::ResourceExt as _;

/// Returns whether the Node satisfies `nodeSelector` and the required node affinity.
pub fn selects(pod: &Pod, node: &Node) -> bool {
    let Some(spec) = &pod.spec else { return true };
    let mut selector = spec.node_selector.iter().flatten();
    let required = spec.affinity.as_ref().and_then(|affinity| {
        let affinity = affinity.node_affinity.as_ref()?;
        affinity
            .required_during_scheduling_ignored_during_execution
            .as_ref()
    });
    selector.all(|(key, value)| node.labels().get(key) == Some(value))
        && required.is_none_or(|required| matches(required, node))
}

/// Returns whether the Node satisfies one of the selector's terms.
pub fn matches(selector: &NodeSelector, node: &Node) -> bool {
    selector
        .node_selector_terms
        .iter()
        .any(|term| satisfies(node, term))
}

/// An empty term selects no node.
fn satisfies(node: &Node, term: &NodeSelectorTerm) -> bool {
    let labels = term
        .match_expressions
        .iter()
        .flatten()
        .map(|one| (one, node.labels().get(&one.key)));
    // Validation allows no field but `metadata.name`.
    let fields = term
        .match_fields
        .iter()
        .flatten()
        .map(|one| (one, node.metadata.name.as_ref()));
    let mut all = labels.chain(fields).peekable();
    all.peek().is_some() && all.all(|(requirement, value)| holds(requirement, value))
}

fn holds(requirement: &NodeSelectorRequirement, value: Option<&String>) -> bool {
    let values = requirement.values.as_deref().unwrap_or_default();
    skiff_protocol::placement::requirement_matches(&requirement.operator, values, value.map(String::as_str))
}

/// Returns whether one of the pod's tolerations covers the taint.
pub fn tolerates(pod: &Pod, taint: &Taint) -> bool {
    fn text(field: &Option<String>) -> &str {
        field.as_deref().unwrap_or_default()
    }
    let taint = skiff_protocol::placement::Taint {
        key: &taint.key,
        value: text(&taint.value),
        effect: &taint.effect,
    };
    let mut tolerations = pod.spec.iter().flat_map(|spec| spec.tolerations.iter().flatten());
    tolerations.any(|toleration| {
        let toleration = skiff_protocol::placement::Toleration {
            key: text(&toleration.key),
            operator: text(&toleration.operator),
            value: text(&toleration.value),
            effect: text(&toleration.effect),
        };
        toleration.tolerates(taint)
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn pod(mut spec: Value) -> Pod {
        spec["containers"] = json!([]);
        serde_json::from_value(json!({"spec": spec})).unwrap()
    }

    #[test]
    fn selector_and_affinity_must_both_match() {
        let node = json!({"metadata": {"name": "n", "labels": {"disk": "ssd", "cores": "8"}}});
        let node: Node = serde_json::from_value(node).unwrap();
        let label = |key, operator, values: &[&str]| json!({"matchExpressions": [{"key": key, "operator": operator, "values": values}]});
        let name =
            |name| json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": [name]}]});
        for (terms, expected) in [
            (json!([label("disk", "In", &["hdd", "ssd"])]), true),
            (json!([label("disk", "NotIn", &["ssd"])]), false),
            (json!([label("gpu", "NotIn", &["a"])]), true),
            (json!([label("gpu", "Exists", &[])]), false),
            (json!([label("gpu", "DoesNotExist", &[])]), true),
            (json!([label("cores", "Gt", &["4"])]), true),
            (json!([label("cores", "Lt", &["8"])]), false),
            (json!([name("other"), name("n")]), true),
            (json!([name("other"), {}]), false),
        ] {
            let required =
                json!({"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": terms}});
            let with =
                |disk| pod(json!({"nodeSelector": {"disk": disk}, "affinity": {"nodeAffinity": required}}));
            assert_eq!(selects(&with("ssd"), &node), expected, "{terms}");
            assert!(!selects(&with("hdd"), &node));
        }
    }

    #[test]
    fn a_toleration_matches_key_value_and_effect() {
        let taint: Taint =
            serde_json::from_value(json!({"key": "k", "value": "5", "effect": "NoExecute"})).unwrap();
        for (toleration, expected) in [
            (json!({"operator": "Exists"}), true),
            (json!({"key": "k", "value": "5"}), true),
            (json!({"key": "k", "operator": "Gt", "value": "4"}), true),
            (json!({"key": "k", "value": "6"}), false),
            (json!({"key": "other", "operator": "Exists"}), false),
            (
                json!({"key": "k", "operator": "Exists", "effect": "NoSchedule"}),
                false,
            ),
        ] {
            assert_eq!(
                tolerates(&pod(json!({"tolerations": [toleration]})), &taint),
                expected,
                "{toleration}"
            );
        }
    }
}
