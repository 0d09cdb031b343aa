//! Updates of objects that are stored but no longer valid.

use serde_json::{Value, json};

use crate::{
    Part,
    tests::{row, samples},
    value::set,
};

const CONTAINERS: &str = "spec.template.spec.containers";

fn stored(kind: &str, field: &str, value: Value) -> Value {
    let mut object = samples()
        .into_iter()
        .find(|object| object["kind"] == kind)
        .unwrap();
    set(&mut object, "metadata.finalizers", json!(["a.test/b"]));
    set(&mut object, field, value);
    row(&object).strategy.default(&mut object);
    assert_ne!(row(&object).strategy.validate(&object), []);
    object
}

fn accepts(old: &Value, field: &str, value: Value) -> bool {
    let mut new = old.clone();
    set(&mut new, field, value);
    row(old).strategy.default(&mut new);
    let part = if field.starts_with("status") {
        Part::Status
    } else {
        Part::Main
    };
    row(old).validate_update(part, &new, old).is_empty()
}

fn with_variables(names: &[&str]) -> Value {
    let env: Value = names.iter().map(|name| json!({"name": name})).collect();
    json!([{"name": "c", "image": "i", "env": env}])
}

#[test]
fn every_kind_keeps_a_stored_fault_and_refuses_a_new_one() {
    for sample in samples() {
        let kind = sample["kind"].as_str().unwrap();
        let old = stored(kind, "metadata.labels", json!({"a b": "c"}));
        assert!(accepts(&old, "metadata.finalizers", Value::Null), "{kind}");
        assert!(accepts(&old, "metadata.labels.d", json!("e")), "{kind}");
        assert!(!accepts(&old, "metadata.labels.d", json!("e f")), "{kind}");
        assert!(!accepts(&old, "metadata.uid", json!("other")), "{kind}");
    }
}

#[test]
fn a_stored_fault_may_move_in_its_list_but_not_change_or_multiply() {
    let old = stored("Deployment", CONTAINERS, with_variables(&["a="]));
    assert!(accepts(&old, CONTAINERS, with_variables(&["b", "a="])));
    assert!(!accepts(&old, CONTAINERS, with_variables(&["b="])));
    assert!(!accepts(&old, CONTAINERS, with_variables(&["a=", "a="])));
}

#[test]
fn a_value_that_the_message_hides_may_not_change() {
    let old = stored("ConfigMap", "metadata.annotations.a", json!("a".repeat(300_000)));
    assert!(accepts(&old, "data.a", json!("c")));
    assert!(!accepts(&old, "metadata.annotations.b", json!("more")));
}

#[test]
fn an_invalid_immutable_field_stays_immutable() {
    let old = stored("Pod", "spec.hostname", json!("A"));
    assert!(!accepts(&old, "spec.hostname", json!("a")));
    assert!(!accepts(&old, "spec.hostPID", json!(true)));
}

#[test]
fn many_stored_faults_hide_no_new_one() {
    let old = stored("Deployment", CONTAINERS, with_variables(&["a="; 200]));
    assert!(accepts(&old, "metadata.finalizers", Value::Null));
    assert!(accepts(&old, "spec.replicas", json!(0)));
    assert!(accepts(&old, "status.replicas", json!(1)));
    assert!(!accepts(&old, "spec.replicas", json!(-1)));
    assert!(!accepts(&old, "spec.minReadySeconds", json!(-1)));
    let old = stored("Pod", "spec.containers", with_variables(&["a="; 200]));
    assert!(accepts(&old, "metadata.finalizers", Value::Null));
    assert!(!accepts(&old, "spec.hostPID", json!(true)));
    assert!(!accepts(&old, "metadata.uid", json!("other")));
}

#[test]
fn a_changed_default_pull_policy_starts_no_rollout() {
    let mut manifest = samples()
        .into_iter()
        .find(|object| object["kind"] == "Deployment")
        .unwrap();
    let resource = row(&manifest);
    set(
        &mut manifest,
        CONTAINERS,
        json!([{"name": "c", "image": "<IMAGE>"}]),
    );
    let mut old = manifest.clone();
    old["spec"]["template"]["spec"]["containers"][0]["imagePullPolicy"] = json!("Always");
    resource.strategy.default(&mut old);
    resource.keep_former_defaults(&mut manifest, &old);
    resource.strategy.default(&mut manifest);
    assert_eq!(manifest, old);
}

#[test]
fn a_pod_inherits_the_faults_that_earlier_releases_ran() {
    let inherits = |field: &str, value: Value| {
        let mut owner = samples()
            .into_iter()
            .find(|object| object["kind"] == "ReplicaSet")
            .unwrap();
        set(&mut owner, "spec.template.metadata.labels.a", "b");
        set(&mut owner, &format!("spec.template.spec.{field}"), value);
        row(&owner).strategy.default(&mut owner);
        let mut pod = owner["spec"]["template"].clone();
        for (field, text) in [
            ("apiVersion", "v1"),
            ("kind", "Pod"),
            ("metadata.name", "a"),
            ("metadata.namespace", "a"),
        ] {
            set(&mut pod, field, text);
        }
        let pods = row(&pod);
        pods.strategy.default(&mut pod);
        pods.strategy.prepare_create(&mut pod);
        let errors = pods.strategy.validate(&pod);
        assert_ne!(errors, [], "{field}");
        pods.inherits_errors(&errors, row(&owner), &owner)
    };
    let spread = json!([{"maxSkew": 1, "topologyKey": "zone", "whenUnsatisfiable": "DoNotSchedule",
        "labelSelector": {"matchLabels": {"a": "b"}}, "matchLabelKeys": ["a"]}]);
    let source = json!({"secret": {"name": "a", "items": [{"key": "a", "path": "a"}]}});
    assert!(inherits("topologySpreadConstraints", spread));
    assert!(inherits(
        "volumes",
        json!([{"name": "v", "projected": {"sources": [source, source]}}])
    ));
    assert!(inherits("securityContext.fsGroupChangePolicy", json!("")));
    assert!(inherits("runtimeClassName", json!("")));
    assert!(!inherits("hostname", json!("../a: conflicting duplicate paths")));
    assert!(!inherits(
        "securityContext.seccompProfile",
        json!({"type": "Localhost", "localhostProfile": "/a"})
    ));
}
