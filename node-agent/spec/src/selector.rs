//! Label selectors.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;

/// Returns whether `selector` matches `labels`. An empty selector matches everything.
pub fn selects(selector: &LabelSelector, labels: &BTreeMap<String, String>) -> bool {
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
