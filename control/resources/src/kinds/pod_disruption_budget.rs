//! PodDisruptionBudget.

use serde_json::{Value, json};

use crate::{
    Column, Part, Strategy, meta,
    print::{self, AGE, NAME, column},
    validate::{
        Errors, Path, count_or_percent, counter, fields, labels,
        meta::{self as metadata, Scope},
        names,
    },
    value::{get, int, list, set},
};

const CONDITION: &str = "DisruptionAllowed";

/// Brings the condition `DisruptionAllowed` in line with the rest of a budget's status. Whoever changes
/// `disruptionsAllowed` calls this for the same write, so that no version of the budget contradicts itself.
///
/// `failure` is the reason why the budget cannot be computed, if there is one. `now` is a time in RFC 3339.
pub fn update_condition(status: &mut Value, failure: Option<&str>, now: &str) {
    let is_allowed = int(status, "disruptionsAllowed").is_some_and(|allowed| allowed > 0);
    let (value, reason) = match failure {
        Some(_) => ("False", "SyncFailed"),
        None if is_allowed => ("True", "SufficientPods"),
        None => ("False", "InsufficientPods"),
    };
    let mut condition = json!({
        "type": CONDITION,
        "status": value,
        "reason": reason,
        "message": failure.unwrap_or_default(),
        "lastTransitionTime": now,
    });
    if let Some(generation) = int(status, "observedGeneration") {
        condition["observedGeneration"] = json!(generation);
    }
    let mut conditions = list(status, "conditions").to_vec();
    match conditions.iter_mut().find(|old| old["type"] == CONDITION) {
        Some(old) => {
            if old["status"] == value {
                condition["lastTransitionTime"] = old["lastTransitionTime"].clone();
            }
            *old = condition;
        }
        None => conditions.push(condition),
    }
    set(status, "conditions", conditions);
}

pub(crate) struct PodDisruptionBudget;

impl Strategy for PodDisruptionBudget {
    fn prepare_create(&self, object: &mut Value) {
        set(
            object,
            "status",
            json!({"currentHealthy": 0, "desiredHealthy": 0, "disruptionsAllowed": 0, "expectedPods": 0}),
        );
        meta::first_generation(object);
    }

    fn prepare_update(&self, part: Part, new: &mut Value, old: &Value) {
        meta::separate_status(part, new, old);
        meta::count_changes(new, old, &["spec"]);
    }

    fn check_create(&self, errors: &mut Errors, object: &Value) {
        metadata::extension_object(errors, object, Scope::Namespaced, names::path_segment);
        let path = Path::root("spec");
        let least = get(object, "spec.minAvailable");
        let most = get(object, "spec.maxUnavailable");
        if least.is_some() && most.is_some() {
            errors.invalid(
                &path,
                get(object, "spec").cloned().unwrap_or_default(),
                "minAvailable and maxUnavailable cannot be both set",
            );
        }
        for (field, value) in [("minAvailable", least), ("maxUnavailable", most)] {
            count_or_percent(errors, &path.field(field), value);
            super::deployment::at_most_100_percent(errors, &path.field(field), value);
        }
        labels::selector(errors, &path.field("selector"), get(object, "spec.selector"));
        errors.enumerated(
            &path.field("unhealthyPodEvictionPolicy"),
            get(object, "spec.unhealthyPodEvictionPolicy"),
            &["AlwaysAllow", "IfHealthyBudget"],
        );
        let path = Path::root("status");
        let status = &object["status"];
        fields::standard_conditions(errors, &path, status);
        for field in [
            "disruptionsAllowed",
            "currentHealthy",
            "desiredHealthy",
            "expectedPods",
        ] {
            counter(errors, &path, status, field);
        }
    }

    fn columns(&self) -> &'static [Column] {
        const COLUMNS: &[Column] = &[
            NAME,
            column("Min Available", "string", "Pods that must stay available."),
            column("Max Unavailable", "string", "Pods that may be unavailable."),
            column("Allowed Disruptions", "integer", "Evictions allowed now."),
            AGE,
        ];
        COLUMNS
    }

    fn own_cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        let amount = |path| -> Value {
            print::int_or_text(object, path)
                .unwrap_or_else(|| "N/A".to_owned())
                .into()
        };
        vec![
            amount("spec.minAvailable"),
            amount("spec.maxUnavailable"),
            int(object, "status.disruptionsAllowed")
                .unwrap_or_default()
                .into(),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_condition_follows_the_allowance_and_keeps_the_time_of_its_transition() {
        let other = json!({"type": "Other"});
        let mut status = json!({"observedGeneration": 3, "conditions": [other]});
        for (allowed, failure, now, [value, reason, since]) in [
            (2, None, "t1", ["True", "SufficientPods", "t1"]),
            (1, None, "t2", ["True", "SufficientPods", "t1"]),
            (0, None, "t3", ["False", "InsufficientPods", "t3"]),
            (0, Some("why"), "t4", ["False", "SyncFailed", "t3"]),
        ] {
            status["disruptionsAllowed"] = json!(allowed);
            update_condition(&mut status, failure, now);
            let expected = json!({"type": CONDITION, "status": value, "reason": reason, "observedGeneration": 3,
                "message": failure.unwrap_or_default(), "lastTransitionTime": since});
            assert_eq!(status["conditions"], json!([other, expected]));
        }
    }
}
