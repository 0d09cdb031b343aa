//! Validation of environment variables and their references.

use serde_json::Value;

use super::volumes::Volumes;
use crate::{
    validate::{Errors, Path, fields, names, no_backsteps, required_text},
    value::{get, has, text},
};

const MULTIPLE_SOURCES: &str = "may not have more than one field specified at a time";

/// The way in which the downward API gives a value to a container.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Exposure {
    Variable,
    File,
}

/// `env` and `envFrom` of a container.
pub(super) fn env(errors: &mut Errors, path: &Path<'_>, container: &Value, volumes: &Volumes<'_>) {
    fields::each(errors, path, container, "env", |errors, at, variable| {
        fields::name(errors, at, variable, "name", names::env_var);
        if let Some(source) = get(variable, "valueFrom") {
            value_from(
                errors,
                &at.field("valueFrom"),
                source,
                text(variable, "value"),
                volumes,
            );
        }
    });
    fields::each(errors, path, container, "envFrom", |errors, at, source| {
        fields::name_or_empty(errors, at, source, "prefix", names::env_var);
        let found: Vec<&str> = ["configMapRef", "secretRef"]
            .into_iter()
            .filter(|f| has(source, f))
            .collect();
        match found.as_slice() {
            [] => errors.invalid(
                &path.field("envFrom"),
                "",
                "must specify one of: `configMapRef` or `secretRef`",
            ),
            [_] => {}
            _ => errors.invalid(&path.field("envFrom"), "", MULTIPLE_SOURCES),
        }
        for field in found {
            if let Some(reference) = get(source, field) {
                fields::name(
                    errors,
                    &at.field(field),
                    reference,
                    "name",
                    names::subdomain_prefix,
                );
            }
        }
    });
}

fn value_from(errors: &mut Errors, path: &Path<'_>, source: &Value, value: &str, volumes: &Volumes<'_>) {
    let mut found = 0;
    if let Some(field) = get(source, "fieldRef") {
        found += 1;
        field_ref(errors, &path.field("fieldRef"), field, Exposure::Variable);
    }
    if let Some(resource) = get(source, "resourceFieldRef") {
        found += 1;
        resource_ref(
            errors,
            &path.field("resourceFieldRef"),
            resource,
            Exposure::Variable,
        );
    }
    for field in ["configMapKeyRef", "secretKeyRef"] {
        if let Some(reference) = get(source, field) {
            found += 1;
            let at = path.field(field);
            fields::formatted(errors, &at, reference, "name", names::dns1123_subdomain);
            fields::name(errors, &at, reference, "key", names::config_key);
        }
    }
    if let Some(reference) = get(source, "fileKeyRef") {
        found += 1;
        file_key_ref(errors, &path.field("fileKeyRef"), reference, volumes);
    }
    if found == 0 {
        errors.invalid(
            path,
            "",
            "must specify one of: `fieldRef`, `resourceFieldRef`, `configMapKeyRef`, `secretKeyRef` or `fileKeyRef`",
        );
    } else if !value.is_empty() {
        errors.invalid(path, "", "may not be specified when `value` is not empty");
    } else if found > 1 {
        errors.invalid(path, "", MULTIPLE_SOURCES);
    }
}

fn file_key_ref(errors: &mut Errors, path: &Path<'_>, reference: &Value, volumes: &Volumes<'_>) {
    fields::name(errors, path, reference, "key", names::env_var);
    if required_text(errors, path, reference, "path") {
        no_backsteps(errors, &path.field("path"), text(reference, "path"));
    }
    fields::name(errors, path, reference, "volumeName", names::dns1123_label);
    let at = path.field("volumeName");
    match text(reference, "volumeName") {
        name if !volumes.contains(name) => errors.not_found(&at, name),
        name if !volumes.is_empty_dir(name) => {
            errors.invalid(&at, name, "referenced volume must be of type emptyDir")
        }
        _ => {}
    }
}

/// The fields that environment variables may expose.
const ENV_FIELDS: &[&str] = &[
    "metadata.name",
    "metadata.namespace",
    "metadata.uid",
    "spec.nodeName",
    "spec.serviceAccountName",
    "status.hostIP",
    "status.hostIPs",
    "status.podIP",
    "status.podIPs",
];

/// The fields that files may expose.
const FILE_FIELDS: &[&str] = &[
    "metadata.annotations",
    "metadata.labels",
    "metadata.name",
    "metadata.namespace",
    "metadata.uid",
];

/// Validates a reference to a field of the pod, in a variable or a file.
pub(super) fn field_ref(errors: &mut Errors, path: &Path<'_>, reference: &Value, exposure: Exposure) {
    if !required_text(errors, path, reference, "apiVersion") {
        return;
    }
    let field = text(reference, "fieldPath");
    let at = path.field("fieldPath");
    if field.is_empty() {
        errors.required(&at, "");
        return;
    }
    let version = text(reference, "apiVersion");
    if version != "v1" {
        let detail = format!("error converting fieldPath: unsupported pod version: {version}");
        errors.invalid(&at, field, &detail);
        return;
    }
    if let Some((map, key)) = field
        .split_once("['")
        .and_then(|(m, rest)| Some((m, rest.strip_suffix("']")?)))
    {
        match map {
            "metadata.annotations" => {
                errors.invalid_each(&at, key, names::qualified_name(&key.to_lowercase()));
            }
            "metadata.labels" => errors.invalid_each(&at, key, names::qualified_name(key)),
            _ => errors.invalid(&at, field, "does not support subscript"),
        }
        return;
    }
    let supported = match exposure {
        Exposure::Variable => ENV_FIELDS,
        Exposure::File => FILE_FIELDS,
    };
    // `spec.host` is the former name of `spec.nodeName`.
    let field = if field == "spec.host" {
        "spec.nodeName"
    } else {
        field
    };
    let unexposed = ["spec.restartPolicy", "spec.schedulerName", "status.phase"];
    if ![ENV_FIELDS, FILE_FIELDS, &unexposed]
        .iter()
        .any(|known| known.contains(&field))
    {
        errors.invalid(
            &at,
            field,
            &format!("error converting fieldPath: field label not supported: {field}"),
        );
    } else if !supported.contains(&field) {
        errors.not_supported(&at, field, supported);
    }
}

/// The resources that may be exposed.
const RESOURCES: &[&str] = &[
    "limits.cpu",
    "limits.ephemeral-storage",
    "limits.memory",
    "requests.cpu",
    "requests.ephemeral-storage",
    "requests.memory",
];

/// Validates a reference to a container's resource, in a variable or a file.
pub(super) fn resource_ref(errors: &mut Errors, path: &Path<'_>, reference: &Value, exposure: Exposure) {
    if exposure == Exposure::File && text(reference, "containerName").is_empty() {
        errors.required(&path.field("containerName"), "");
        return;
    }
    let resource = text(reference, "resource");
    if resource.is_empty() {
        errors.required(&path.field("resource"), "");
        return;
    }
    let huge = resource.starts_with("limits.hugepages-") || resource.starts_with("requests.hugepages-");
    if !RESOURCES.contains(&resource) && !huge {
        errors.not_supported(&path.field("resource"), resource, RESOURCES);
        return;
    }
    let divisor = text(reference, "divisor");
    let fitting: &[&str] = if resource.ends_with(".cpu") {
        &["1m", "1"]
    } else {
        &[
            "1", "1k", "1M", "1G", "1T", "1P", "1E", "1Ki", "1Mi", "1Gi", "1Ti", "1Pi", "1Ei",
        ]
    };
    if !matches!(divisor, "" | "0") && !fitting.contains(&divisor) {
        let kind = resource.split_once('.').map_or(resource, |(_, name)| name);
        let text = if kind == "cpu" {
            "only divisor's values 1m and 1 are supported with the cpu resource".to_owned()
        } else {
            format!(
                "only divisor's values 1, 1k, 1M, 1G, 1T, 1P, 1E, 1Ki, 1Mi, 1Gi, 1Ti, 1Pi, 1Ei are supported with the {kind} resource"
            )
        };
        errors.invalid(&path.field("divisor"), divisor, &text);
    }
}
