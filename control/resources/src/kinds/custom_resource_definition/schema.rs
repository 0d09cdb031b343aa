//! Checks that an `openAPIV3Schema` is structural, and that its extensions, patterns, rules and defaults are
//! valid.

use std::collections::HashSet;

use serde_json::Value;
use skiff_cel::RuleScope;
use skiff_schema::structural::Node;

use super::resource_schema;
use crate::{
    Part,
    custom::validate::{
        RULES, Validator,
        rules::{self, Correlation},
    },
    validate::{Errors, Path},
    value::{entries, flag, get, has, list, text},
};

const PRESERVE: &str = "x-kubernetes-preserve-unknown-fields";
pub(super) const EMBEDDED: &str = "x-kubernetes-embedded-resource";
pub(super) const INT_OR_STRING: &str = "x-kubernetes-int-or-string";
pub(super) const LIST_TYPE: &str = "x-kubernetes-list-type";
pub(super) const LIST_KEYS: &str = "x-kubernetes-list-map-keys";
pub(super) const MAP_TYPE: &str = "x-kubernetes-map-type";
const AT_ROOT: &str = "at the root";
const ONE_ITEM_SCHEMA: &str = "items must be a schema object and not an array";
const TYPES: [&str; 6] = ["array", "boolean", "integer", "number", "object", "string"];
const UNSUPPORTED: [&str; 6] = [
    "$ref",
    "additionalItems",
    "definitions",
    "dependencies",
    "id",
    "patternProperties",
];
/// Keywords that shape a value, and so may not appear in `allOf`, `anyOf`, `oneOf` or `not`.
const STRUCTURAL: [&str; 13] = [
    "additionalProperties",
    "default",
    "description",
    "nullable",
    "title",
    "type",
    PRESERVE,
    EMBEDDED,
    INT_OR_STRING,
    LIST_TYPE,
    LIST_KEYS,
    MAP_TYPE,
    RULES,
];

/// Validates the schema of a version.
pub(super) fn root(errors: &mut Errors, path: &Path<'_>, schema: &Value) {
    if !matches!(text(schema, "type"), "" | "object") {
        errors.invalid(
            &path.field("type"),
            text(schema, "type"),
            "must be object at the root",
        );
    }
    if flag(schema, "nullable") {
        errors.forbidden(&path.field("nullable"), "nullable cannot be true at the root");
    }
    if has(schema, "additionalProperties") {
        errors.forbidden(
            &path.field("additionalProperties"),
            "must not be used at the root",
        );
    }
    let metadata = &schema["properties"]["metadata"];
    let allowed = ["type", "properties", "default", "example", "externalDocs"];
    if entries(metadata, "").any(|(keyword, _)| !allowed.contains(&keyword))
        || entries(metadata, "properties").any(|(name, _)| name != "name" && name != "generateName")
    {
        let why = "must not specify anything other than name and generateName, but metadata is implicitly specified";
        errors.forbidden(&path.field("properties").key("metadata"), why);
    }
    if let Some(default) = get(schema, "default") {
        for field in ["apiVersion", "kind"] {
            crate::validate::required_text(errors, &path.field("default"), default, field);
        }
    }
    resource_schema::forbid_schema_keyword(errors, path, schema);
    resource_schema::complete(errors, path, schema);
    node(errors, path, schema, AT_ROOT, Correlation::Possible, Some(1));
}

/// Validates a schema and all below it. `place` completes the message about a missing type. `count` is the
/// most values of this schema in one object, if the lists and maps around it have limits.
fn node(
    errors: &mut Errors,
    path: &Path<'_>,
    schema: &Value,
    place: &str,
    correlation: Correlation,
    count: Option<u64>,
) {
    let count_within = |limit: &str| Some(count?.saturating_mul(schema[limit].as_u64()?));
    let kind = text(schema, "type");
    if kind.is_empty() && !flag(schema, INT_OR_STRING) && !flag(schema, PRESERVE) {
        errors.required(&path.field("type"), &format!("must not be empty {place}"));
    }
    errors.empty_or_one_of(&path.field("type"), kind, &TYPES);
    if place == AT_ROOT || flag(schema, EMBEDDED) {
        resource_schema::meta_fields(errors, path, schema, place == AT_ROOT);
    }
    extensions(errors, path, schema);
    for (index, rule) in list(schema, RULES).iter().enumerate() {
        let scope = RuleScope {
            schema,
            is_root: place == AT_ROOT,
            optional_old_self: flag(rule, "optionalOldSelf"),
        };
        rules::check(errors, &path.field(RULES).index(index), rule, scope, correlation);
        rules::check_cost(errors, &path.field(RULES).index(index), rule, scope, count);
    }
    constraints(errors, path, schema, Position::Outside);
    for (name, property) in entries(schema, "properties") {
        node(
            errors,
            &path.field("properties").key(name),
            property,
            "for specified object fields",
            correlation,
            count,
        );
    }
    if let Some(additional) = schema
        .get("additionalProperties")
        .filter(|additional| **additional != true)
    {
        if entries(schema, "properties").next().is_some() {
            errors.forbidden(
                &path.field("additionalProperties"),
                "additionalProperties and properties are mutual exclusive",
            );
        } else if additional.is_object() {
            node(
                errors,
                &path.field("additionalProperties"),
                additional,
                "for specified object fields",
                correlation,
                count_within("maxProperties"),
            );
        }
    }
    match schema.get("items") {
        Some(items @ Value::Object(_)) => node(
            errors,
            &path.field("items"),
            items,
            "for specified array items",
            if schema[LIST_TYPE] == "map" {
                correlation
            } else {
                Correlation::Impossible
            },
            count_within("maxItems"),
        ),
        Some(_) => errors.forbidden(&path.field("items"), ONE_ITEM_SCHEMA),
        None if kind == "array" => errors.required(&path.field("items"), "must be specified"),
        None => {}
    }
    if let Some(value) = schema.get("default").filter(|value| !value.is_null()) {
        default(errors, &path.field("default"), schema, value);
    }
}

/// The position of a schema among `allOf`, `anyOf`, `oneOf` and `not`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Position {
    Outside,
    /// The first item in the `allOf` of a schema whose position is `Outside`.
    FirstOfAll,
    /// Any other position, where not even `anyOf: [{type: integer}, {type: string}]` may name types.
    Inside,
}

fn is_int_or_string(alternatives: &[Value]) -> bool {
    let is_only =
        |schema: &Value, kind: &str| text(schema, "type") == kind && entries(schema, "").count() == 1;
    matches!(alternatives, [first, second] if is_only(first, "integer") && is_only(second, "string"))
}

/// Validates the keywords that only constrain a value.
fn constraints(errors: &mut Errors, path: &Path<'_>, schema: &Value, position: Position) {
    for keyword in UNSUPPORTED.into_iter().filter(|keyword| has(schema, keyword)) {
        errors.forbidden(&path.field(keyword), &format!("{keyword} is not supported"));
    }
    if flag(schema, "uniqueItems") {
        errors.forbidden(
            &path.field("uniqueItems"),
            "uniqueItems cannot be set to true since the runtime complexity becomes quadratic",
        );
    }
    if let Some(source) = schema["pattern"].as_str()
        && let Err(why) = skiff_cel::pattern::check(source)
    {
        errors.invalid(
            &path.field("pattern"),
            source,
            &format!("must be a valid regular expression, but isn't: {why}"),
        );
    }
    for keyword in ["allOf", "anyOf", "oneOf"] {
        if keyword == "anyOf" && position != Position::Inside && is_int_or_string(list(schema, keyword)) {
            continue;
        }
        for (index, alternative) in list(schema, keyword).iter().enumerate() {
            let position = match (position, keyword, index) {
                (Position::Outside, "allOf", 0) => Position::FirstOfAll,
                _ => Position::Inside,
            };
            nested(errors, &path.field(keyword).index(index), alternative, position);
        }
    }
    if let Some(negated) = schema.get("not") {
        nested(errors, &path.field("not"), negated, Position::Inside);
    }
}

/// A schema inside `allOf`, `anyOf`, `oneOf` or `not`.
fn nested(errors: &mut Errors, path: &Path<'_>, schema: &Value, position: Position) {
    for keyword in STRUCTURAL {
        if has(schema, keyword) && (schema[keyword] != false || matches!(keyword, "default" | PRESERVE)) {
            errors.forbidden(&path.field(keyword), "must be empty to be structural");
        }
    }
    constraints(errors, path, schema, position);
    let properties = path.field("properties");
    for (name, property) in entries(schema, "properties") {
        if name == "metadata" {
            errors.forbidden(&properties.key(name), "must not be specified in a nested context");
        }
        nested(errors, &properties.key(name), property, Position::Inside);
    }
    match get(schema, "items") {
        Some(Value::Array(_)) => errors.forbidden(&path.field("items"), ONE_ITEM_SCHEMA),
        Some(items) => nested(errors, &path.field("items"), items, Position::Inside),
        None => {}
    }
}

/// Reports a keyword that is absent as required, and one with another value as invalid.
fn mismatch(errors: &mut Errors, path: &Path<'_>, schema: &Value, keyword: &str, why: &str) {
    match schema[keyword].as_str() {
        Some(value) => errors.invalid(&path.field(keyword), value, why),
        None => errors.required(&path.field(keyword), why),
    }
}

fn extensions(errors: &mut Errors, path: &Path<'_>, schema: &Value) {
    let kind = text(schema, "type");
    if schema[PRESERVE] == false {
        errors.invalid(&path.field(PRESERVE), false, "must be true or undefined");
    }
    for (extension, expected) in [(EMBEDDED, "object"), (MAP_TYPE, "object"), (LIST_TYPE, "array")] {
        if has(schema, extension) && schema[extension] != false && kind != expected {
            let why = format!("must be {expected} if {extension} is specified");
            mismatch(errors, path, schema, "type", &why);
        }
    }
    for extension in [PRESERVE, EMBEDDED] {
        if flag(schema, INT_OR_STRING) && flag(schema, extension) {
            errors.invalid(
                &path.field(extension),
                true,
                &format!("must be false if {INT_OR_STRING} is true"),
            );
        }
    }
    if flag(schema, EMBEDDED) && has(schema, "additionalProperties") {
        errors.forbidden(
            &path.field("additionalProperties"),
            &format!("must not be used if {EMBEDDED} is set"),
        );
    }
    if flag(schema, EMBEDDED) && !flag(schema, PRESERVE) && entries(schema, "properties").next().is_none() {
        errors.required(
            &path.field("properties"),
            &format!("must not be empty if {EMBEDDED} is true without {PRESERVE}"),
        );
    }
    errors.enumerated(
        &path.field(MAP_TYPE),
        get(schema, MAP_TYPE),
        &["atomic", "granular"],
    );
    errors.enumerated(
        &path.field(LIST_TYPE),
        get(schema, LIST_TYPE),
        &["atomic", "set", "map"],
    );
    list_type(errors, path, schema);
}

fn list_type(errors: &mut Errors, path: &Path<'_>, schema: &Value) {
    let kind = text(schema, LIST_TYPE);
    let items = &schema["items"];
    if matches!(kind, "map" | "set") && flag(items, "nullable") {
        errors.forbidden(
            &path.field("items.nullable"),
            &format!("cannot be nullable when {LIST_TYPE} is {kind}"),
        );
    }
    if kind == "map" {
        list_map(errors, path, schema);
    } else if !list(schema, LIST_KEYS).is_empty() {
        let why = format!("must be map if {LIST_KEYS} is non-empty");
        mismatch(errors, path, schema, LIST_TYPE, &why);
    }
    let keyword = match (kind, text(items, "type")) {
        ("set", "object") => MAP_TYPE,
        ("set", "array") if has(items, LIST_TYPE) => LIST_TYPE,
        _ => return,
    };
    if items[keyword] != "atomic" {
        let why = format!("must be atomic as item of a list with {LIST_TYPE}=set");
        errors.invalid(&path.field("items").field(keyword), items[keyword].clone(), &why);
    }
}

fn list_map(errors: &mut Errors, path: &Path<'_>, schema: &Value) {
    let keys = list(schema, LIST_KEYS);
    let items = &schema["items"];
    if keys.is_empty() {
        errors.required(
            &path.field(LIST_KEYS),
            &format!("must not be empty if {LIST_TYPE} is map"),
        );
    }
    if items.is_null() {
        errors.required(
            &path.field("items"),
            &format!("must have a schema if {LIST_TYPE} is map"),
        );
        return;
    }
    if items["type"] != "object" {
        errors.invalid(
            &path.field("items.type"),
            text(items, "type"),
            &format!("must be object if parent array's {LIST_TYPE} is map"),
        );
        return;
    }
    if keys.iter().collect::<HashSet<_>>().len() < keys.len() {
        errors.invalid(&path.field(LIST_KEYS), keys, "must not contain duplicate entries");
    }
    let properties = path.field("items.properties");
    for key in keys.iter().filter_map(Value::as_str) {
        let Some(property) = items["properties"].get(key) else {
            errors.invalid(
                &path.field(LIST_KEYS),
                keys,
                "entries must all be names of item properties",
            );
            return;
        };
        if matches!(text(property, "type"), "array" | "object") {
            errors.invalid(
                &properties.key(key).field("type"),
                text(property, "type"),
                &format!("must be a scalar type if parent array's {LIST_TYPE} is map"),
            );
        }
        if flag(property, "nullable") {
            let why = format!("this property is in {LIST_KEYS}, so it cannot be nullable");
            errors.forbidden(&properties.key(key).field("nullable"), &why);
        }
        if !has(property, "default") && !list(items, "required").iter().any(|name| name == key) {
            let why = format!(
                "this property is in {LIST_KEYS}, so it must have a default or be a required property"
            );
            errors.required(&properties.key(key).field("default"), &why);
        }
    }
}

fn default(errors: &mut Errors, path: &Path<'_>, schema: &Value, value: &Value) {
    let node = Node::new(schema);
    let mut pruned = value.clone();
    if node.prune(&mut pruned).is_ok_and(|unknown| unknown.is_empty()) {
        let validator = Validator::new(&node);
        validator.validate(errors, path, &pruned, None);
        validator.validate_extensions(errors, Part::Main, path, &pruned, None);
    } else {
        errors.invalid(path, value.clone(), "must not have unknown fields");
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn faulty_fields(property: Value) -> Vec<String> {
        let mut errors = Errors::new();
        root(
            &mut errors,
            &Path::root("s"),
            &json!({"type": "object", "properties": {"p": property}}),
        );
        errors
            .into_vec()
            .into_iter()
            .map(|error| error.field.replace("s.properties[p].", ""))
            .collect()
    }

    #[test]
    fn a_schema_that_is_not_structural_is_refused_at_its_fault() {
        let keyed = json!({"type": "object", "properties": {"k": {"type": "string"}}});
        for (property, field) in [
            (json!({}), "type"),
            (json!({"type": "array"}), "items"),
            (
                json!({"type": "string", RULES: [{"rule": "self =="}]}),
                "x-kubernetes-validations[0].rule",
            ),
            (
                json!({"type": "array", "maxItems": 9, "items": {"type": "string", RULES: [{"rule": "self == oldSelf"}]}}),
                "items.x-kubernetes-validations[0].rule",
            ),
            (
                json!({"type": "string", RULES: [{"rule": "self"}]}),
                "x-kubernetes-validations[0].rule",
            ),
            (
                json!({"type": "object", RULES: [{"rule": "has(self.kind)"}]}),
                "x-kubernetes-validations[0].rule",
            ),
            (
                json!({"type": "integer", RULES: [{"rule": "true", "messageExpression": "self"}]}),
                "x-kubernetes-validations[0].messageExpression",
            ),
            (json!({"type": "string", "$schema": "x"}), "s"),
            (
                json!({"type": "object", RULES: [{"rule": "true", "fieldPath": ".a"}]}),
                "x-kubernetes-validations[0].fieldPath",
            ),
            (json!({INT_OR_STRING: true, PRESERVE: true}), PRESERVE),
            (
                json!({INT_OR_STRING: true, "oneOf": [{"type": "string"}]}),
                "oneOf[0].type",
            ),
            (
                json!({"type": "object", EMBEDDED: true, "properties": {"kind": {"type": "integer"}}}),
                "properties[kind].type",
            ),
            (
                json!({"type": "array", LIST_TYPE: "set", "items": {"type": "string", "nullable": true}}),
                "items.nullable",
            ),
            (json!({"type": "string", "$ref": "x"}), "$ref"),
            (json!({"type": "string", "pattern": "("}), "pattern"),
            (
                json!({"type": "string", "anyOf": [{"type": "string"}]}),
                "anyOf[0].type",
            ),
            (json!({"type": "integer", "minimum": 1, "default": 0}), "default"),
            (json!({"type": "object", "default": {"unknown": 1}}), "default"),
            (json!({"type": "object", EMBEDDED: true}), "properties"),
            (
                json!({"type": "array", LIST_TYPE: "map", LIST_KEYS: ["k"], "items": keyed}),
                "items.properties[k].default",
            ),
        ] {
            assert_eq!(faulty_fields(property), [field]);
        }
        let map = json!({"type": "object", "additionalProperties": keyed, RULES: [{"rule": "true", "fieldPath": r"['a.\'b'].k"}]});
        assert_eq!(faulty_fields(map), [""; 0]);
        let quantity = json!({INT_OR_STRING: true, "anyOf": [{"type": "integer"}, {"type": "string"}], "default": "1Gi"});
        assert_eq!(faulty_fields(quantity), [""; 0]);
    }

    #[test]
    fn a_rule_is_refused_until_limits_bound_its_cost() {
        let rules = json!([{"rule": "self.all(s, s == 'a constant')"}]);
        let inner = json!({"type": "array", "items": {"type": "string"}, RULES: rules});
        let mut outer = json!({"type": "array", "items": inner});
        let refused = ["items.x-kubernetes-validations[0].rule"];
        assert_eq!(faulty_fields(outer.clone()), refused);
        outer["maxItems"] = json!(100);
        assert_eq!(faulty_fields(outer.clone()), refused);
        outer["items"]["maxItems"] = json!(100);
        assert_eq!(faulty_fields(outer), [""; 0]);
    }

    #[test]
    fn the_keywords_that_kubernetes_forbids_are_refused() {
        let text = json!({"type": "string"});
        for (keyword, value, field) in [
            ("$ref", json!("x"), "$ref"),
            ("$schema", json!("x"), "s"),
            ("additionalItems", json!(true), "additionalItems"),
            ("definitions", json!({"a": text}), "definitions"),
            ("dependencies", json!({"a": ["b"]}), "dependencies"),
            ("id", json!("x"), "id"),
            ("patternProperties", json!({"a": text}), "patternProperties"),
            ("uniqueItems", json!(true), "uniqueItems"),
        ] {
            assert_eq!(faulty_fields(json!({"type": "string", keyword: value})), [field]);
        }
    }

    #[test]
    fn an_update_may_keep_a_stored_rule_that_no_longer_passes() {
        let with_rules = |rules: &[&str]| {
            let rules: Vec<_> = rules.iter().map(|rule| json!({"rule": rule})).collect();
            json!({"spec": {"versions": [{"schema": {"openAPIV3Schema": {"type": "object", RULES: rules}}}]}})
        };
        let row = crate::find_kind("apiextensions.k8s.io/v1", "CustomResourceDefinition").unwrap();
        let stored = with_rules(&["size(1) == 1"]);
        for (added, errors) in [("true", 0), ("size(2) == 1", 1)] {
            let found = row.validate_update(Part::Main, &with_rules(&[added, "size(1) == 1"]), &stored);
            assert_eq!(found.len(), errors, "{found:?}");
        }
    }
}
