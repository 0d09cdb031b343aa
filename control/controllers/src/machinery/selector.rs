//! Label selectors on typed objects.

use std::collections::BTreeMap;

use k8s_openapi::{
    api::core::v1::Pod,
    apimachinery::pkg::apis::meta::v1::{LabelSelector, LabelSelectorRequirement},
};
pub use skiff_protocol::selector::{Labels, matches_map};

use super::Object as _;

/// Whether `labels` match. An empty selector matches everything, and an invalid expression nothing.
pub fn matches(selector: &LabelSelector, labels: &Labels) -> bool {
    let expressions = selector.match_expressions.iter().flatten();
    let expressions = expressions.map(|one| {
        (
            &*one.key,
            &*one.operator,
            one.values.as_deref().unwrap_or_default(),
        )
    });
    skiff_protocol::selector::matches(selector.match_labels.as_ref(), expressions, labels)
}

/// Whether the selector selects everything.
pub fn is_empty(selector: &LabelSelector) -> bool {
    selector.match_labels.as_ref().is_none_or(BTreeMap::is_empty)
        && selector.match_expressions.as_ref().is_none_or(Vec::is_empty)
}

/// Adds a requirement on the pod's value of the label `key`, if it has that label.
pub fn require_own_label(selector: &mut Option<LabelSelector>, key: &str, operator: &str, pod: &Pod) {
    if let (Some(selector), Some(value)) = (selector, pod.labels().get(key)) {
        let requirements = selector.match_expressions.get_or_insert_default();
        requirements.push(LabelSelectorRequirement {
            key: key.to_owned(),
            operator: operator.to_owned(),
            values: Some(vec![value.clone()]),
        });
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn selectors_match_as_documented() {
        let labels: Labels = serde_json::from_value(json!({"app": "web", "tier": "a"})).unwrap();
        let check = |selector, expected| {
            let selector: LabelSelector = serde_json::from_value(selector).unwrap();
            assert_eq!(matches(&selector, &labels), expected, "{selector:?}");
        };
        check(json!({}), true);
        check(json!({"matchLabels": {"app": "web"}}), true);
        check(json!({"matchLabels": {"app": "db"}}), false);
        check(
            json!({"matchExpressions": [{"key": "tier", "operator": "In", "values": ["a", "b"]}]}),
            true,
        );
        check(
            json!({"matchExpressions": [{"key": "x", "operator": "NotIn", "values": ["a"]}]}),
            true,
        );
        check(
            json!({"matchExpressions": [{"key": "app", "operator": "DoesNotExist"}]}),
            false,
        );
        check(
            json!({"matchExpressions": [{"key": "app", "operator": "Exists"}]}),
            true,
        );
    }
}
