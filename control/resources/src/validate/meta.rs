//! `metadata`.

use std::collections::HashSet;

use serde_json::Value;

use super::{Errors, Path, labels, names};
use crate::value::{entries, flag, get, has, int, list, same, text};

/// The largest size of all annotations of an object, in bytes.
pub const MAX_ANNOTATIONS: usize = 256 * 1024;

const NO_PATH: &str = "name is neither a standard finalizer name nor is it fully qualified";

/// The scope of a kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// In a namespace.
    Namespaced,
    /// In the cluster.
    Cluster,
}

/// The form of names of a kind.
pub type NameRule = fn(&str) -> Vec<String>;

/// `metadata` of a whole object of a built-in kind, whose finalizers need a path.
pub fn object(errors: &mut Errors, object: &Value, scope: Scope, rule: NameRule) {
    extension_object(errors, object, scope, rule);
    let path = Path::root("metadata.finalizers");
    for (index, name) in finalizers_without_path(object) {
        errors.invalid(&path.index(index), name, NO_PATH);
    }
}

/// Validates the `metadata` of a custom object, or of one of the few built-in kinds whose finalizers may be
/// bare names such as `finalizers.example.com`.
pub fn extension_object(errors: &mut Errors, object: &Value, scope: Scope, rule: NameRule) {
    let root = Path::root("metadata");
    let metadata = get(object, "metadata").unwrap_or(&Value::Null);
    let generate = text(metadata, "generateName");
    if !generate.is_empty() {
        errors.invalid_each(&root.field("generateName"), generate, name_prefix(generate, rule));
    }
    match text(metadata, "name") {
        "" => errors.required(&root.field("name"), "name or generateName is required"),
        name => errors.invalid_each(&root.field("name"), name, rule(name)),
    }
    let namespace = text(metadata, "namespace");
    match scope {
        Scope::Namespaced if namespace.is_empty() => errors.required(&root.field("namespace"), ""),
        Scope::Namespaced => {
            errors.invalid_each(
                &root.field("namespace"),
                namespace,
                names::dns1123_label(namespace),
            );
        }
        Scope::Cluster if !namespace.is_empty() => {
            errors.forbidden(&root.field("namespace"), "not allowed on this type");
        }
        Scope::Cluster => {}
    }
    super::counter(errors, &root, metadata, "generation");
    attachments(errors, &root, metadata);
}

/// Checks a `generateName`, which may end in a dash. Kubernetes masks the byte before that dash too.
fn name_prefix(prefix: &str, rule: NameRule) -> Vec<String> {
    let kept = prefix
        .strip_suffix('-')
        .and_then(|rest| rest.get(..rest.len().checked_sub(1)?));
    let wrong = kept.map_or_else(|| rule(prefix), |kept| rule(&format!("{kept}a")));
    if wrong.is_empty() || wrong == names::path_segment(prefix) {
        return path_prefix(prefix);
    }
    wrong
}

/// Checks the start of a path segment, which may be `.` or `..`. This rule holds for the `generateName` of
/// every kind.
pub(crate) fn path_prefix(prefix: &str) -> Vec<String> {
    names::path_segment(&format!("{prefix}a"))
}

/// The labels, annotations, owners and finalizers in `metadata`.
pub fn attachments(errors: &mut Errors, root: &Path<'_>, metadata: &Value) {
    labels_and_annotations(errors, root, Some(metadata));
    owners(
        errors,
        &root.field("ownerReferences"),
        list(metadata, "ownerReferences"),
    );
    let path = root.field("finalizers");
    let finalizers = list(metadata, "finalizers");
    for name in finalizers.iter().map(|name| name.as_str().unwrap_or_default()) {
        errors.invalid_each(&path, name, names::qualified_name(name));
    }
    let opposites = ["orphan", "foregroundDeletion"];
    if opposites
        .iter()
        .all(|name| finalizers.iter().any(|found| found == name))
    {
        errors.invalid(
            &path,
            opposites.to_vec(),
            "finalizer orphan and foregroundDeletion cannot be both set",
        );
    }
}

/// The valid finalizers of an object that have no path and are not Kubernetes' own, with their indexes.
fn finalizers_without_path(object: &Value) -> impl Iterator<Item = (usize, &str)> {
    let names = list(object, "metadata.finalizers")
        .iter()
        .map(|name| name.as_str().unwrap_or_default());
    names.enumerate().filter(|(_, name)| lacks_path(name))
}

fn lacks_path(finalizer: &str) -> bool {
    !finalizer.contains('/')
        && !matches!(finalizer, "kubernetes" | "orphan" | "foregroundDeletion")
        && names::qualified_name(finalizer).is_empty()
}

/// Labels and annotations of `metadata`, also that of a template.
pub fn labels_and_annotations(errors: &mut Errors, root: &Path<'_>, metadata: Option<&Value>) {
    let Some(metadata) = metadata else {
        return;
    };
    labels::labels(errors, &root.field("labels"), get(metadata, "labels"));
    let path = root.field("annotations");
    let mut size = 0;
    for (key, value) in entries(metadata, "annotations") {
        errors.invalid_each(&path, key, names::qualified_name(&key.to_lowercase()));
        size += key.len() + value.as_str().map_or(0, str::len);
    }
    if size > MAX_ANNOTATIONS {
        errors.too_long(&path, MAX_ANNOTATIONS);
    }
}

/// The name of a finalizer: qualified, or one of the three that Kubernetes has itself.
pub fn finalizer(errors: &mut Errors, path: &Path<'_>, name: &str) {
    if lacks_path(name) {
        errors.invalid(path, name, NO_PATH);
    }
    errors.invalid_each(path, name, names::qualified_name(name));
}

fn owners(errors: &mut Errors, path: &Path<'_>, owners: &[Value]) {
    for owner in owners {
        let api_version = text(owner, "apiVersion");
        let version = api_version.rsplit('/').next().unwrap_or_default();
        if version.is_empty() || api_version.matches('/').count() > 1 {
            errors.invalid(
                &path.field("apiVersion"),
                api_version,
                "version must not be empty",
            );
        }
        for field in ["kind", "name", "uid"] {
            if text(owner, field).is_empty() {
                errors.invalid(&path.field(field), "", "must not be empty");
            }
        }
        if text(owner, "kind") == "Event" && matches!(api_version, "v1" | "events.k8s.io/v1") {
            errors.invalid(
                path,
                owner.clone(),
                &format!("{api_version}, Kind=Event is disallowed from being an owner"),
            );
        }
    }
    let mut controllers = owners.iter().filter(|owner| flag(owner, "controller"));
    if let (Some(first), Some(second)) = (controllers.next(), controllers.next()) {
        let first = text(first, "name");
        let second = text(second, "name");
        errors.invalid(
            path,
            owners.to_vec(),
            &format!(
                "Only one reference can have Controller set to true. Found \"true\" in references for {first} and {second}"
            ),
        );
    }
}

/// Refuses changes to the immutable fields of `metadata`.
pub fn update(errors: &mut Errors, new: &Value, old: &Value) {
    let root = Path::root("metadata");
    for field in [
        "name",
        "namespace",
        "uid",
        "creationTimestamp",
        "deletionTimestamp",
        "deletionGracePeriodSeconds",
    ] {
        let at = |object| get(object, "metadata").and_then(|m| get(m, field));
        errors.immutable(&root.field(field), at(new), at(old));
    }
    let generation = |object| int(object, "metadata.generation").unwrap_or_default();
    if generation(new) < generation(old) {
        errors.invalid(
            &root.field("generation"),
            generation(new),
            "must not be decremented",
        );
    }
    if has(old, "metadata.deletionTimestamp") {
        let before: HashSet<&Value> = list(old, "metadata.finalizers").iter().collect();
        let added: Vec<&str> = list(new, "metadata.finalizers")
            .iter()
            .filter(|f| !before.contains(f))
            .filter_map(Value::as_str)
            .collect();
        if !added.is_empty() {
            errors.forbidden(
                &root.field("finalizers"),
                &format!(
                    "no new finalizers can be added if the object is being deleted, found new finalizers []string{{{}}}",
                    added.iter().map(|f| format!("{f:?}")).collect::<Vec<_>>().join(", ")
                ),
            );
        }
    }
}

/// Validates the `metadata` in a write to the status of a namespaced kind. Such a write can also change
/// labels, annotations and finalizers.
pub(crate) fn status_update(errors: &mut Errors, new: &Value, old: &Value) {
    update(errors, new, old);
    object(errors, new, Scope::Namespaced, names::path_segment);
}

/// Validates the `metadata` of a template that may have only labels and annotations.
pub(crate) fn template(errors: &mut Errors, path: &Path<'_>, template: &Value) {
    let at = path.field("metadata");
    labels_and_annotations(errors, &at, get(template, "metadata"));
    for (field, value) in entries(template, "metadata") {
        if !matches!(field, "labels" | "annotations") && !same(Some(value), None) && value != "" {
            errors.forbidden(&at.field(field), "cannot be set");
        }
    }
}
