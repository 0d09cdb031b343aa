//! `restartPolicy` and `restartPolicyRules` of containers.

use serde_json::Value;
use skiff_objects::PodFacts as _;

use crate::{
    validate::{Errors, Path, fields},
    value::{get, list, text},
};

const MAX_RULES: usize = 20;
const MAX_EXIT_CODES: usize = 255;
const RESTART_ALL: &str = "RestartAllContainers";

/// Validates the policy and the rules of a container or an init container.
pub(super) fn policy(errors: &mut Errors, path: &Path<'_>, container: &Value) {
    let policy = text(container, "restartPolicy");
    let rules = list(container, "restartPolicyRules");
    let at = path.field("restartPolicy");
    if policy.is_empty() && !rules.is_empty() {
        errors.required(&at, "must specify restartPolicy when restart rules are used");
    }
    errors.enumerated(
        &at,
        get(container, "restartPolicy"),
        &["Always", "Never", "OnFailure"],
    );
    let at = path.field("restartPolicyRules");
    if rules.len() > MAX_RULES {
        errors.too_long(&at, MAX_RULES);
    }
    for (i, rule) in rules.iter().enumerate() {
        let at = at.index(i);
        fields::supported(errors, &at, rule, "action", &["Restart", RESTART_ALL]);
        let at = at.field("exitCodes");
        let Some(codes) = get(rule, "exitCodes") else {
            errors.required(&at, "must be specified");
            continue;
        };
        fields::supported(errors, &at, codes, "operator", &["In", "NotIn"]);
        fields::at_most(errors, &at, codes, "values", MAX_EXIT_CODES);
    }
}

/// Returns the names of the containers that may run again in a pod with `restartPolicy: Never`.
pub(super) fn restartable(pod: &Value) -> Vec<&str> {
    let main = list(pod, "spec.containers");
    let restarts_all = pod
        .init_and_main_containers()
        .flat_map(|container| list(container, "restartPolicyRules"))
        .any(|rule| text(rule, "action") == RESTART_ALL);
    let restarts = |container: &&Value| {
        restarts_all
            || matches!(text(container, "restartPolicy"), "Always" | "OnFailure")
            || !list(container, "restartPolicyRules").is_empty()
    };
    main.iter()
        .filter(restarts)
        .map(|container| text(container, "name"))
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn rules_need_a_policy_an_action_and_exit_codes() {
        let fields = |container: Value| -> Vec<String> {
            let mut errors = Errors::new();
            policy(&mut errors, &Path::root(""), &container);
            errors.into_vec().into_iter().map(|error| error.field).collect()
        };
        let rule = json!({"action": RESTART_ALL, "exitCodes": {"operator": "NotIn", "values": [0]}});
        assert!(fields(json!({"restartPolicy": "Never", "restartPolicyRules": [rule]})).is_empty());
        assert_eq!(fields(json!({"restartPolicy": "Often"})), ["restartPolicy"]);
        assert_eq!(
            fields(json!({"restartPolicyRules": vec![rule; 21]})),
            ["restartPolicy", "restartPolicyRules"]
        );
        assert_eq!(
            fields(json!({"restartPolicy": "Never", "restartPolicyRules": [{"action": "Stop"}]})),
            ["restartPolicyRules[0].action", "restartPolicyRules[0].exitCodes"]
        );
    }
}
