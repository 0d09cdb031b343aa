use serde_json::{Value, json};

use super::*;

/// The fields at fault in an object with this `spec`.
fn faults(strategy: &dyn Strategy, spec: Value) -> Vec<String> {
    let mut object = json!({"metadata": {"name": "p"}});
    object["spec"] = spec;
    strategy.default(&mut object);
    strategy
        .validate(&object)
        .into_iter()
        .map(|error| error.field.replace("spec.", ""))
        .collect()
}

fn constraints(operation: &str) -> Value {
    json!({"resourceRules": [{"apiGroups": [""], "apiVersions": ["v1"], "operations": [operation], "resources": ["pods"]}]})
}

#[test]
fn each_expression_sees_only_the_variables_of_its_place() {
    let spec = json!({"matchConstraints": constraints("CREATE"),
        "matchConditions": [{"name": "a", "expression": "variables.a"}, {"name": "a", "expression": "true"}],
        "variables": [{"name": "a", "expression": "variables.b"}, {"name": "b", "expression": "variables.a"}, {"name": "in", "expression": "1"}],
        "validations": [{"expression": "params.x"}, {"expression": "1"}, {"expression": "Object{} == object"},
            {"expression": "variables.b", "messageExpression": "authorizer.path('/').check('get').reason()"}]});
    let expected = [
        "matchConditions[0].expression",
        "matchConditions[1].name",
        "variables[0].expression",
        "variables[2].name",
        "validations[0].expression",
        "validations[1].expression",
        "validations[2].expression",
        "validations[3].messageExpression",
    ];
    assert_eq!(faults(&Policy { mutating: false }, spec), expected);
}

#[test]
fn a_mutation_needs_the_field_of_its_patch_type() {
    let spec = json!({"matchConstraints": constraints("DELETE"), "mutations": [
        {"patchType": "JSONPatch", "applyConfiguration": {"expression": "Object{}"}},
        {"patchType": "JSONPatch", "jsonPatch": {"expression": "Object{}"}},
        {"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": "Object{}"}}, {}]});
    let expected = [
        "matchConstraints.resourceRules[0].operations[0]",
        "mutations[0].applyConfiguration",
        "mutations[0].jsonPatch",
        "mutations[1].jsonPatch.expression",
        "mutations[3].patchType",
        "reinvocationPolicy",
    ];
    assert_eq!(faults(&Policy { mutating: true }, spec), expected);
}

#[test]
fn a_binding_needs_a_policy_actions_and_one_way_to_find_parameters() {
    let binding = Binding { mutating: false };
    assert_eq!(faults(&binding, json!({})), ["policyName", "validationActions"]);
    let spec = json!({"policyName": "p", "validationActions": ["Deny", "Warn"], "paramRef": {"name": "a", "selector": {}}});
    let expected = [
        "paramRef.name",
        "paramRef.selector",
        "paramRef.parameterNotFoundAction",
        "validationActions",
    ];
    assert_eq!(faults(&binding, spec), expected);
}

#[test]
fn the_observed_generation_follows_the_spec() {
    let policy = Policy { mutating: false };
    let mut old = json!({"metadata": {"name": "p"}, "spec": {"failurePolicy": "Fail"}});
    policy.prepare_create(&mut old);
    let mut new = json!({"metadata": {"name": "p"}, "spec": {"failurePolicy": "Ignore"}});
    policy.prepare_update(Part::Main, &mut new, &old);
    assert_eq!(
        [&old, &new].map(|object| int(object, "status.observedGeneration")),
        [Some(1), Some(2)]
    );
}
