//! The recursive and embedded types of CustomResourceDefinitions and admission configurations.

use serde_json::{Value, json};

use crate::request::protobuf::{Error, decode, encode};

const VERSION: &str = "apiextensions.k8s.io/v1";
const KIND: &str = "CustomResourceDefinition";
const SCHEMA: &str = "/spec/versions/0/schema/openAPIV3Schema";

fn definition(schema: &Value) -> Value {
    let version =
        json!({"name": "v1", "subresources": {"status": {}}, "schema": {"openAPIV3Schema": schema}});
    json!({"apiVersion": VERSION, "kind": KIND, "spec": {"versions": [version]}})
}

fn through_protobuf(schema: &Value) -> Result<Value, Error> {
    let read = decode(&encode(&definition(schema))?, VERSION, KIND)?;
    assert_eq!(read["spec"]["versions"][0]["subresources"], json!({"status": {}}));
    Ok(read.pointer(SCHEMA).unwrap().clone())
}

#[test]
fn every_alternative_of_a_schema_reads_back() {
    let schema = json!({"$schema": "s", "$ref": "", "x-kubernetes-preserve-unknown-fields": false,
        "x-kubernetes-validations": [{"rule": "true"}], "additionalItems": false, "additionalProperties": {},
        "dependencies": {"a": ["b"], "b": {"minimum": -0.25}}, "items": [{"type": "string"}, {}]});
    assert_eq!(through_protobuf(&schema).unwrap(), schema);
}

/// The expected form is the answer of kube-apiserver 1.34 to the same schema under strict field validation.
#[test]
fn nested_schemas_are_stored_as_kubernetes_stores_them() {
    let mut given = json!({"type": "object", "properties": {
        "list": {"type": "array", "items": {"type": "object", "default": {}, "description": "", "required": [],
            "unknown": 1, "nullable": false}},
        "map": {"type": "object", "additionalProperties":
            {"type": "string", "default": "", "minLength": 0, "format": "", "nullable": true, "enum": ["", null]}},
        "open": {"type": "object", "additionalProperties": true}}});
    given["properties"]["list"]["items"]["properties"] = json!({
        "on": {"type": "boolean", "default": false, "nullable": true},
        "n": {"type": "number", "minimum": 0, "maximum": 2.0, "multipleOf": 0.5, "exclusiveMinimum": false, "default": null}});
    let expected = json!({"type": "object", "properties": {
        "list": {"type": "array", "items": {"type": "object", "default": {}, "properties": {
            "on": {"type": "boolean", "default": false, "nullable": true},
            "n": {"type": "number", "minimum": 0, "maximum": 2, "multipleOf": 0.5}}}},
        "map": {"type": "object", "additionalProperties":
            {"type": "string", "default": "", "minLength": 0, "nullable": true, "enum": ["", null]}},
        "open": {"type": "object", "additionalProperties": true}}});

    let ty = skiff_schema::lookup(VERSION, KIND).unwrap();
    let json = |schema: &Value| skiff_schema::decode(definition(schema).to_string().as_bytes(), Some(ty));
    let (mut read, strict) = json(&given).unwrap();
    assert!(strict.is_empty());
    skiff_schema::canonicalize(&mut read, ty);
    assert!(skiff_schema::is_canonical(&read, ty));
    assert_eq!(read.pointer(SCHEMA), Some(&expected));
    assert_eq!(through_protobuf(&given).unwrap(), expected);
    assert!(json(&json!({"items": {"minimum": "0"}})).is_err());
    assert!(json(&json!({"additionalProperties": 1})).is_err());
}

#[test]
fn recursion_is_bounded() {
    let nested =
        |field: &str, depth: usize| (0..depth).fold(json!({}), |inner, _| Value::from_iter([(field, inner)]));
    for field in ["not", "items"] {
        assert!(through_protobuf(&nested(field, 100)).is_ok());
        assert_eq!(through_protobuf(&nested(field, 130)), Err(Error::Depth));
    }
}

#[test]
fn embedded_rules_and_service_references_read_back() {
    let rule = json!({"resourceNames": ["a"], "operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"],
        "resources": ["pods"], "scope": "*"});
    let policy = json!({"matchConstraints": {"resourceRules": [rule]}});
    let service = json!({"service": {"name": "s", "port": 443}, "caBundle": "AAEC", "groupPriorityMinimum": 1, "versionPriority": 2});
    for (version, kind, spec) in [
        (
            "admissionregistration.k8s.io/v1",
            "ValidatingAdmissionPolicy",
            &policy,
        ),
        (
            "admissionregistration.k8s.io/v1",
            "MutatingAdmissionPolicy",
            &policy,
        ),
        ("apiregistration.k8s.io/v1", "APIService", &service),
    ] {
        let mut object = json!({"apiVersion": version, "kind": kind, "spec": spec});
        skiff_schema::canonicalize(&mut object, skiff_schema::lookup(version, kind).unwrap());
        assert_eq!(decode(&encode(&object).unwrap(), version, kind).unwrap(), object);
    }
}
