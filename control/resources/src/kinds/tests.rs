//! Rules of several kinds that are easy to miss in Kubernetes.

use serde_json::{Value, json};

use crate::{
    Part, Resource, find_kind,
    value::{set, text},
};

fn row(kind: &str) -> &'static Resource {
    crate::table().iter().find(|row| row.kind == kind).unwrap()
}

/// Sets one field of a partial object, and returns the paths of the errors that this adds.
fn added_faults(kind: &str, old: &Value, field: &str, value: Value) -> String {
    let mut new = old.clone();
    set(&mut new, field, value);
    let part = if field.starts_with("status") {
        Part::Status
    } else {
        Part::Main
    };
    let errors = row(kind).validate_update(part, &new, old);
    Vec::from_iter(errors.into_iter().map(|error| error.field)).join(" ")
}

#[test]
fn an_established_definition_refuses_a_bad_bundle_and_a_bad_root() {
    let versions = |schema: Value| json!([{"name": "v1", "storage": true, "subresources": {"status": {}}, "schema": {"openAPIV3Schema": schema}}]);
    let old = json!({"status": {"conditions": [{"type": "Established", "status": "True"}]}, "spec": {
        "versions": versions(json!({"type": "object"})),
        "conversion": {"strategy": "Webhook", "webhook": {"clientConfig": {"url": "https://example.com"}}}}});
    let faults = |field: &str, value: Value| {
        added_faults("CustomResourceDefinition", &old, field, value)
            .replace("spec.validation.openAPIV3Schema", "root")
    };
    assert_eq!(
        faults("spec.conversion.webhook.clientConfig.caBundle", json!("YQ==")),
        "spec.conversion.webhookClientConfig.caBundle"
    );
    let undeclared = json!({"type": "object", "not": {"properties": {"a": {}}}});
    assert_eq!(
        faults("spec.versions", versions(undeclared)),
        "root root.properties[a]"
    );
}

#[test]
fn a_volume_may_gain_a_secret_for_expansion_but_not_lose_its_attributes_class() {
    let old = json!({"spec": {"csi": {"driver": "a"}, "volumeAttributesClassName": "a"}});
    let faults = |field: &str, value: Value| added_faults("PersistentVolume", &old, field, value);
    let secret = json!({"name": "a", "namespace": "a"});
    let class = "spec.volumeAttributesClassName";
    assert_eq!(faults("spec.csi.controllerExpandSecretRef", secret), "");
    assert_eq!(faults(class, Value::Null), class);
}

#[test]
fn a_quota_status_may_have_a_bad_name_only_from_its_spec() {
    let hard = json!({"storage": "1"});
    let faults = |old: Value| added_faults("ResourceQuota", &old, "status.hard", hard.clone());
    assert_eq!(faults(json!({})), "status.hard[storage]");
    assert_eq!(faults(json!({"spec": {"hard": hard}})), "");
}

#[test]
fn a_health_check_port_is_a_port_number() {
    let old = json!({"spec": {"type": "LoadBalancer", "externalTrafficPolicy": "Local"}});
    let field = "spec.healthCheckNodePort";
    assert_eq!(added_faults("Service", &old, field, json!(-1)), field);
}

#[test]
fn a_service_account_keeps_only_the_names_of_its_secrets() {
    let mut account = json!({"secrets": [{"name": "a", "namespace": "b"}]});
    row("ServiceAccount").strategy.prepare_create(&mut account);
    assert_eq!(account["secrets"], json!([{"name": "a"}]));
}

#[test]
fn an_autoscaler_annotation_has_the_bytes_that_go_writes() {
    let strategy = &find_kind("autoscaling/v1", "HorizontalPodAutoscaler")
        .unwrap()
        .strategy;
    let mut object = json!({"status": {"currentCPUUtilizationPercentage": 1}});
    strategy.to_storage(&mut object);
    strategy.from_storage(&mut object);
    assert_eq!(
        text(
            &object["metadata"]["annotations"]["autoscaling.alpha.kubernetes.io/current-metrics"],
            ""
        ),
        r#"[{"type":"Resource","resource":{"name":"cpu","currentAverageUtilization":1,"currentAverageValue":"0"}}]"#
    );
}

#[test]
fn a_definition_with_a_stored_fault_can_gain_a_version() {
    let version = |name: &str, storage: bool, schema: &Value| json!({"name": name, "storage": storage, "schema": {"openAPIV3Schema": schema}});
    let faulty = json!({"type": "object", "$schema": "x"});
    let valid = json!({"type": "object"});
    let old = json!({"spec": {"versions": [version("v1", true, &faulty)]}});
    let versions = json!([version("v1", false, &faulty), version("v2", true, &valid)]);
    assert_eq!(
        added_faults("CustomResourceDefinition", &old, "spec.versions", versions),
        ""
    );
}

#[test]
fn a_source_in_another_namespace_does_not_become_a_local_one() {
    let mut claim =
        json!({"spec": {"dataSourceRef": {"kind": "PersistentVolumeClaim", "name": "a", "namespace": "b"}}});
    let resource = row("PersistentVolumeClaim");
    assert_eq!(resource.strategy.warnings_before_create(&claim).len(), 1);
    resource.strategy.prepare_create(&mut claim);
    assert_eq!(claim["spec"], json!({}));
}
