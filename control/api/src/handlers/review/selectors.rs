//! Reports the selectors of an access review that cannot be evaluated.

use serde_json::Value;
use skiff_formats::json::{list, text};
use skiff_resources::selector::{FieldSelector, LabelSelector};

/// Returns `status.evaluationError` for a review's `resourceAttributes`.
pub(super) fn evaluation_error(attributes: &Value) -> Option<String> {
    let field = ignored(
        attributes,
        "fieldSelector",
        |raw| FieldSelector::parse(raw).is_ok(),
        |requirement| {
            matches!(text(requirement, "operator"), "In" | "NotIn") && list(requirement, "values").len() == 1
        },
    );
    let label = ignored(
        attributes,
        "labelSelector",
        |raw| LabelSelector::parse(raw).is_ok(),
        |requirement| {
            matches!(
                text(requirement, "operator"),
                "In" | "NotIn" | "Exists" | "DoesNotExist"
            )
        },
    );
    field
        .into_iter()
        .chain(label)
        .reduce(|first, second| format!("{first}; {second}"))
}

fn ignored(
    attributes: &Value,
    name: &str,
    parses: fn(&str) -> bool,
    is_supported: fn(&Value) -> bool,
) -> Option<String> {
    let selector = attributes.get(name)?;
    let requirements = list(selector, "requirements");
    if parses(text(selector, "rawSelector")) && requirements.iter().all(is_supported) {
        return None;
    }
    let extent = if requirements.iter().any(is_supported) {
        "partially ignored"
    } else {
        "ignored"
    };
    Some(format!(
        "spec.resourceAttributes.{name} {extent} due to parse error"
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn selectors_are_reported_as_kube_apiserver_does() {
        let equal = json!({"key": "a", "operator": "In", "values": ["a"]});
        let sound =
            json!({"fieldSelector": {"requirements": [equal]}, "labelSelector": {"rawSelector": "a"}});
        assert_eq!(evaluation_error(&sound), None);
        let requirements = json!([equal, {"key": "a", "operator": "Exists"}]);
        let faulty =
            json!({"fieldSelector": {"requirements": requirements}, "labelSelector": {"rawSelector": "a b"}});
        assert_eq!(
            evaluation_error(&faulty).unwrap(),
            "spec.resourceAttributes.fieldSelector partially ignored due to parse error; \
             spec.resourceAttributes.labelSelector ignored due to parse error"
        );
    }
}
