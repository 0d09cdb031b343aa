//! Checks a volume's node affinity against a Node.

use std::cmp::Ordering;

use k8s_openapi::api::core::v1::{Node, NodeSelector, NodeSelectorRequirement, NodeSelectorTerm};
use kube::ResourceExt as _;

pub(super) fn matches(required: &NodeSelector, node: &Node) -> bool {
    required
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
    let mut values = requirement.values.iter().flatten();
    match requirement.operator.as_str() {
        "In" => values.any(|one| Some(one) == value),
        "NotIn" => values.all(|one| Some(one) != value),
        "Exists" => value.is_some(),
        "DoesNotExist" => value.is_none(),
        operator => compares(value, operator, values.next()),
    }
}

/// Evaluates `Gt` and `Lt` on integers; false for anything else.
fn compares(left: Option<&String>, operator: &str, right: Option<&String>) -> bool {
    let number = |text: Option<&String>| text?.parse::<i64>().ok();
    let order = number(left)
        .zip(number(right))
        .map(|(left, right)| left.cmp(&right));
    matches!(
        (operator, order),
        ("Gt", Some(Ordering::Greater)) | ("Lt", Some(Ordering::Less))
    )
}
