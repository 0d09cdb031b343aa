//! Validation of a CustomResourceDefinition, apart from its schemas.

use std::collections::HashSet;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde_json::Value;

use super::{resource_schema, schema};
use crate::{
    Part,
    custom::{is_established, validate::rules},
    validate::{
        Errors, Path, fields,
        meta::{self as metadata, Scope},
        names, required_text, webhook,
    },
    value::{flag, get, has, list, text},
};

const APPROVAL: &str = "api-approved.kubernetes.io";
const CA_BUNDLE: &str = "spec.conversion.webhook.clientConfig.caBundle";
const MAX_SELECTABLE_FIELDS: usize = 8;

pub(super) fn create(errors: &mut Errors, crd: &Value) {
    let expected = format!("{}.{}", text(crd, "spec.names.plural"), text(crd, "spec.group"));
    for field in ["metadata.generateName", "metadata.name"] {
        let name = text(crd, field);
        if !name.is_empty() && name != expected {
            errors.invalid(
                &Path::root(field),
                name,
                "must be spec.names.plural+\".\"+spec.group",
            );
        }
    }
    definition(errors, crd, None);
}

/// Validates a new definition, or a changed one. Schemas that `old` has too are not checked again.
fn definition(errors: &mut Errors, crd: &Value, old: Option<&Value>) {
    metadata::extension_object(errors, crd, Scope::Cluster, names::dns1123_subdomain);
    group_and_name(errors, crd);
    let scope = text(crd, "spec.scope");
    errors.one_of(&Path::root("spec.scope"), scope, &["Cluster", "Namespaced"]);
    for field in ["plural", "singular", "kind", "listKind"] {
        required_text(errors, &Path::root("spec.names"), &crd["spec"]["names"], field);
    }
    resource_names(errors, &Path::root("spec.names"), &crd["spec"]["names"]);
    if flag(crd, "spec.preserveUnknownFields") {
        let why = "cannot set to true, set x-kubernetes-preserve-unknown-fields to true in spec.versions[*].schema instead";
        errors.invalid(&Path::root("spec.preserveUnknownFields"), true, why);
    }
    let path = Path::root("spec.versions");
    let versions = list(crd, "spec.versions");
    let names: Vec<&str> = versions.iter().map(|version| text(version, "name")).collect();
    if let Some(first) = names.first().filter(|name| !name.is_empty()) {
        errors.invalid_each(&Path::root("spec.version"), first, names::dns1035_label(first));
    }
    if names.iter().collect::<HashSet<_>>().len() < names.len() {
        errors.invalid(&path, names.clone(), "must contain unique version names");
    }
    if versions.iter().filter(|version| flag(version, "storage")).count() != 1 {
        errors.invalid(
            &path,
            names,
            "must have exactly one version marked as storage version",
        );
    }
    // Kubernetes reports a field that all versions share under the path that it had in `v1beta1`.
    let mut shared = vec![
        "schema",
        "subresources",
        "additionalPrinterColumns",
        "selectableFields",
    ];
    shared.retain(|field| versions.windows(2).all(|pair| pair[0][field] == pair[1][field]));
    let known = old.map_or(&[][..], |old| list(old, "spec.versions"));
    let schemas: HashSet<_> = known
        .iter()
        .map(|item| (&item["schema"], &item["subresources"]))
        .collect();
    for (index, item) in versions
        .iter()
        .enumerate()
        .filter(|(_, item)| !known.contains(item))
    {
        // A stored schema is not checked again: the path of its errors changes when another version is added,
        // so ratcheting would miss them.
        let is_stored = schemas.contains(&(&item["schema"], &item["subresources"]));
        version(errors, &path.index(index), item, &shared, is_stored);
    }
    conversion(errors, &crd["spec"]["conversion"]);
    stored_versions(errors, crd);
}

pub(super) fn update(errors: &mut Errors, part: Part, new: &Value, old: &Value) {
    metadata::update(errors, new, old);
    if part == Part::Status {
        resource_names(
            errors,
            &Path::root("status.acceptedNames"),
            &new["status"]["acceptedNames"],
        );
        return;
    }
    // Ratcheting passes the stored object as both `new` and `old` to learn its errors, which must include
    // those of its schemas.
    definition(errors, new, (!std::ptr::eq(new, old)).then_some(old));
    for field in ["spec.group", "spec.names.plural"] {
        errors.immutable_field(field, new, old);
    }
    if is_established(old) {
        if has_unusable_bundle(new) && !has_unusable_bundle(old) {
            let why = "unable to load root certificates: unable to parse bytes as PEM block";
            errors.invalid(
                &Path::root("spec.conversion.webhookClientConfig.caBundle"),
                text(new, CA_BUNDLE),
                why,
            );
        }
        for field in ["spec.scope", "spec.names.kind"] {
            errors.immutable_field(field, new, old);
        }
    }
}

/// Whether the conversion webhook has a `caBundle` without any certificate. A definition may start with such
/// a placeholder.
fn has_unusable_bundle(crd: &Value) -> bool {
    // A bundle that does not decode has no certificate.
    let bundle = STANDARD.decode(text(crd, CA_BUNDLE)).unwrap_or_default();
    let blocks = pem::parse_many(&bundle).unwrap_or_default();
    !bundle.is_empty()
        && !blocks.iter().any(|block| {
            block.tag() == "CERTIFICATE" && x509_parser::parse_x509_certificate(block.contents()).is_ok()
        })
}

fn group_and_name(errors: &mut Errors, crd: &Value) {
    let [name, group, plural] =
        ["metadata.name", "spec.group", "spec.names.plural"].map(|field| text(crd, field));
    // Its objects would share their keys with the built-in ones.
    if crate::table().iter().any(|resource| resource.is(group, plural)) {
        errors.invalid(
            &Path::root("metadata.name"),
            name,
            "is the name of a built-in resource",
        );
    }
    if group.is_empty() {
        errors.required(&Path::root("spec.group"), "");
    } else if let Some(why) = names::dns1123_subdomain(group).first() {
        errors.invalid(&Path::root("spec.group"), group, why);
    } else if !group.contains('.') {
        errors.invalid(
            &Path::root("spec.group"),
            group,
            "should be a domain with at least one dot",
        );
    }
    if [".k8s.io", ".kubernetes.io"]
        .iter()
        .any(|protected| format!(".{group}").ends_with(protected))
    {
        let annotations = Path::root("metadata.annotations");
        let why = format!("protected groups must have approval annotation \"{APPROVAL}\"");
        match crd["metadata"]["annotations"][APPROVAL]
            .as_str()
            .unwrap_or_default()
        {
            "" => errors.required(&annotations.key(APPROVAL), &why),
            note if note.starts_with("unapproved") || note.contains("://") => {}
            note => errors.invalid(
                &annotations.key(APPROVAL),
                note,
                &format!("{why} with either a URL or a reason starting with \"unapproved\""),
            ),
        }
    }
}

fn resource_names(errors: &mut Errors, path: &Path<'_>, all: &Value) {
    for (field, may_be_mixed) in [
        ("plural", false),
        ("singular", false),
        ("kind", true),
        ("listKind", true),
    ] {
        match text(all, field) {
            "" => {}
            name if may_be_mixed => {
                for message in names::dns1035_label(&name.to_ascii_lowercase()) {
                    errors.invalid(
                        &path.field(field),
                        name,
                        &format!("may have mixed case, but should otherwise match: {message}"),
                    );
                }
            }
            name => errors.invalid_each(&path.field(field), name, names::dns1035_label(name)),
        }
    }
    if !text(all, "kind").is_empty() && all["kind"] == all["listKind"] {
        errors.invalid(
            &path.field("listKind"),
            text(all, "listKind"),
            "kind and listKind may not be the same",
        );
    }
    for field in ["shortNames", "categories"] {
        for (index, name) in list(all, field).iter().filter_map(Value::as_str).enumerate() {
            errors.invalid_each(&path.field(field).index(index), name, names::dns1035_label(name));
        }
    }
}

fn version(errors: &mut Errors, path: &Path<'_>, version: &Value, shared: &[&str], is_schema_stored: bool) {
    let spec = Path::root("spec");
    let owner = |field| if shared.contains(&field) { &spec } else { path };
    let name = text(version, "name");
    errors.invalid_each(&path.field("name"), name, names::dns1035_label(name));
    if let Some(warning) = version["deprecationWarning"].as_str() {
        let at = path.field("deprecationWarning");
        if !flag(version, "deprecated") {
            errors.invalid(&at, warning, "can only be set for deprecated versions");
        } else if warning.is_empty() {
            errors.invalid(&at, warning, "must not be an empty string");
        } else if warning.len() > 256 || warning.contains(char::is_control) {
            errors.invalid(&at, warning, "must be at most 256 printable characters");
        }
    }
    let at = path.field("schema.openAPIV3Schema");
    let root = &version["schema"]["openAPIV3Schema"];
    if !root.is_object() {
        errors.required(&at, "");
    } else if !is_schema_stored {
        let at = if shared.contains(&"schema") {
            spec.field("validation.openAPIV3Schema")
        } else {
            at
        };
        if has(version, "subresources.status") {
            resource_schema::separable_status(errors, &at, root);
        }
        schema::root(errors, &at, root);
    }
    if let Some(scale) = get(version, "subresources.scale") {
        scale_paths(errors, &owner("subresources").field("subresources.scale"), scale);
    }
    for (index, column) in list(version, "additionalPrinterColumns").iter().enumerate() {
        printer_column(
            errors,
            &owner("additionalPrinterColumns")
                .field("additionalPrinterColumns")
                .index(index),
            column,
        );
    }
    selectable_fields(
        errors,
        &owner("selectableFields").field("selectableFields"),
        list(version, "selectableFields"),
        root,
    );
}

fn scale_paths(errors: &mut Errors, path: &Path<'_>, scale: &Value) {
    for (field, parents) in [
        ("specReplicasPath", &[".spec"][..]),
        ("statusReplicasPath", &[".status"]),
        ("labelSelectorPath", &[".spec", ".status"]),
    ] {
        match text(scale, field) {
            "" if parents.len() > 1 => {}
            "" => errors.required(&path.field(field), ""),
            value
                if parents
                    .iter()
                    .any(|parent| value.starts_with(&format!("{parent}."))) => {}
            value => errors.invalid(
                &path.field(field),
                value,
                &format!("should be a json path under {}", parents.join(" or ")),
            ),
        }
    }
}

fn printer_column(errors: &mut Errors, path: &Path<'_>, column: &Value) {
    required_text(errors, path, column, "name");
    required_text(errors, path, column, "type");
    for (field, supported) in [
        ("type", "boolean,date,integer,number,string"),
        ("format", "byte,date,date-time,double,float,int32,int64,password"),
    ] {
        let value = text(column, field);
        if !value.is_empty() && !supported.split(',').any(|known| known == value) {
            errors.invalid(&path.field(field), value, &format!("must be one of {supported}"));
        }
    }
    match text(column, "jsonPath") {
        "" => errors.required(&path.field("JSONPath"), ""),
        value if !value.starts_with('.') => errors.invalid(
            &path.field("JSONPath"),
            value,
            "must be a simple json path starting with .",
        ),
        _ => {}
    }
}

fn selectable_fields(errors: &mut Errors, path: &Path<'_>, fields: &[Value], root: &Value) {
    for (index, field) in fields.iter().enumerate() {
        let item = path.index(index);
        let value = text(field, "jsonPath");
        let at = item.field("jsonPath");
        let found = if value.contains('[') {
            None
        } else {
            rules::schema_at(root, value)
        };
        match found.map(|schema| text(schema, "type")) {
            _ if value.is_empty() => errors.required(&at, ""),
            _ if value.split('.').nth(1) == Some("metadata") => {
                errors.invalid(&at, value, "must not point to fields in metadata")
            }
            None => errors.invalid(&at, value, "is an invalid path: does not refer to a valid field"),
            Some("string" | "boolean" | "integer") if fields[..index].contains(field) => {
                errors.duplicate(&at, value)
            }
            Some("string" | "boolean" | "integer") => {}
            Some(_) => errors.invalid(
                &at,
                value,
                "must point to a field of type string, boolean or integer",
            ),
        }
    }
    if fields.len() > MAX_SELECTABLE_FIELDS {
        errors.too_many(path, fields.len(), MAX_SELECTABLE_FIELDS);
    }
}

fn conversion(errors: &mut Errors, conversion: &Value) {
    let path = Path::root("spec.conversion");
    fields::choice(errors, &path, conversion, "strategy", &["None", "Webhook"]);
    let config_at = path.field("webhookClientConfig");
    let config = get(conversion, "webhook.clientConfig");
    let versions_at = path.field("conversionReviewVersions");
    let versions = list(conversion, "webhook.conversionReviewVersions");
    if conversion["strategy"] == "Webhook" {
        match config {
            Some(config) => webhook::client_config(errors, &config_at, config),
            None => errors.required(&config_at, "required when strategy is set to Webhook"),
        }
        webhook::review_versions(errors, &versions_at, versions);
        return;
    }
    for (at, is_set) in [(config_at, config.is_some()), (versions_at, !versions.is_empty())] {
        if is_set {
            errors.forbidden(&at, "should not be set when strategy is not set to Webhook");
        }
    }
}

/// A version in which objects may be stored cannot be removed: they could not be read any more.
fn stored_versions(errors: &mut Errors, crd: &Value) {
    let path = Path::root("status.storedVersions");
    let stored = list(crd, "status.storedVersions");
    let versions = list(crd, "spec.versions");
    if stored.is_empty() {
        errors.invalid(&path, Value::Null, "must have at least one stored version");
        return;
    }
    if let Some(storage) = versions
        .iter()
        .find(|version| flag(version, "storage") && !stored.contains(&version["name"]))
    {
        errors.invalid(
            &path,
            stored,
            &format!("must have the storage version {}", text(storage, "name")),
        );
    }
    for (index, name) in stored.iter().enumerate() {
        if versions.iter().all(|version| version["name"] != *name) {
            let why = "missing from spec.versions; migrate the objects that are stored in this version, then remove it from status.storedVersions";
            errors.invalid(&path.index(index), name.clone(), why);
        }
    }
}
