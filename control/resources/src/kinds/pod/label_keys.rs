//! `matchLabelKeys` and `mismatchLabelKeys` of affinity terms and topology spread constraints.

use std::collections::{HashMap, HashSet};

use serde_json::{Value, json};

use super::{PREFERRED, REQUIRED};
use crate::{
    TolerableRule,
    validate::{Errors, Path, fields, names},
    value::{entries, get_mut, has, list, list_mut, set, text},
};

const MATCH: &str = "matchLabelKeys";
const MISMATCH: &str = "mismatchLabelKeys";
const EXPRESSIONS: &str = "labelSelector.matchExpressions";
/// Bounds the growth of a pod that has not been validated yet. With this many expressions it is too large to
/// store.
const MAX_MERGED: usize = 1 << 17;

/// Adds a new pod's values for the label keys of each term to that term's `labelSelector`.
///
/// The merge is idempotent, because a create is prepared again when its generated name is taken.
pub(super) fn merge(pod: &mut Value) {
    if !has(pod, "spec.affinity") && !has(pod, "spec.topologySpreadConstraints") {
        return;
    }
    let labels = pod["metadata"]["labels"].clone();
    let mut room = MAX_MERGED;
    let mut merge = |term: &mut Value| {
        let added: Vec<Value> = expressions(term, &labels).take(room).collect();
        room -= added.len();
        if has(term, "labelSelector") && !list(term, EXPRESSIONS).ends_with(&added) {
            let all: Value = list(term, EXPRESSIONS).iter().cloned().chain(added).collect();
            set(term, EXPRESSIONS, all);
        }
    };
    list_mut(pod, "spec.topologySpreadConstraints")
        .iter_mut()
        .for_each(&mut merge);
    for field in ["spec.affinity.podAffinity", "spec.affinity.podAntiAffinity"] {
        let Some(affinity) = get_mut(pod, field) else {
            continue;
        };
        list_mut(affinity, REQUIRED).iter_mut().for_each(&mut merge);
        let weighted = list_mut(affinity, PREFERRED).iter_mut();
        weighted
            .filter_map(|term| get_mut(term, "podAffinityTerm"))
            .for_each(&mut merge);
    }
}

fn keys<'a>(term: &'a Value, field: &str) -> impl Iterator<Item = &'a str> {
    list(term, field).iter().map(|key| text(key, ""))
}

fn expressions(term: &Value, labels: &Value) -> impl Iterator<Item = Value> {
    let with = |field, operator| keys(term, field).map(move |key| (key, operator));
    with(MATCH, "In")
        .chain(with(MISMATCH, "NotIn"))
        .filter_map(|(key, operator)| {
            let value = labels[key]
                .as_str()
                .filter(|value| value.len() <= names::LABEL_MAX)?;
            Some(json!({"key": key, "operator": operator, "values": [value]}))
        })
}

/// Validates the keys of a term, which for a pod have been merged.
pub(super) fn validate(errors: &mut Errors, path: &Path<'_>, term: &Value) {
    if !has(term, "labelSelector") {
        fields::forbid(
            errors,
            path,
            term,
            &[MATCH, MISMATCH],
            "must not be specified when labelSelector is not set",
        );
        return;
    }
    for field in [MATCH, MISMATCH] {
        fields::each_name(errors, path, term, field, names::qualified_name);
    }
    let matched: HashMap<&str, usize> = keys(term, MATCH).zip(0..).collect();
    // A key may appear once in the selector, because the merge put it there.
    let mut selected: HashSet<&str> = entries(term, "labelSelector.matchLabels")
        .map(|(key, _)| key)
        .collect();
    for key in list(term, EXPRESSIONS)
        .iter()
        .map(|expression| text(expression, "key"))
    {
        if let Some(&i) = matched.get(key)
            && !selected.insert(key)
        {
            errors.under_rule(TolerableRule::DuplicateLabelKey, |errors| {
                errors.invalid(
                    &path.index(i),
                    key,
                    "exists in both matchLabelKeys and labelSelector",
                );
            });
        }
    }
    for key in keys(term, MISMATCH) {
        if let Some(&i) = matched.get(key) {
            errors.invalid(
                &path.field(MATCH).index(i),
                key,
                "exists in both matchLabelKeys and mismatchLabelKeys",
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_merge_adds_nothing() {
        let constraint = json!({"labelSelector": {}, "matchLabelKeys": ["a"]});
        let mut pod =
            json!({"metadata": {"labels": {"a": "b"}}, "spec": {"topologySpreadConstraints": [constraint]}});
        merge(&mut pod);
        merge(&mut pod);
        assert_eq!(
            list(&pod["spec"]["topologySpreadConstraints"][0], EXPRESSIONS).len(),
            1
        );
    }
}
